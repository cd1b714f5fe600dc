//! A hash, list, set or sorted set: named elements, numbered pages and a few numbers.

use std::ops::Bound;

use bytes::Bytes;

use super::{Context, Kind, entry::Layer, layout, overlay::next_qualifier};
use crate::reply::Error;

/// The number of header numbers of a collection.
pub(crate) const NUMBERS: usize = 4;
/// Maximum number of elements of a collection.
const LEN_MAX: u64 = 1 << 24;

/// The names and values of elements.
type Elements = Vec<(Bytes, Bytes)>;

/// A handle to a collection, from [`Context::collection`]. All state is in the context, so reopening it is cheap.
///
/// The key does not exist until the collection has an element. If it has none when the command ends, the key is deleted
/// with its pages, numbers and expiry. Reads see earlier changes. Stored cells that were read once are cached.
///
/// All keys of a player together hold at most 100,000 elements and pages, and 16 MiB, besides those that
/// [overflow](super::overflow). A collection has at most [`LEN_MAX`] elements. A name and its value together have at
/// most 1 MiB, and so has a page. A field of a hash has at most 1 KiB.
/// The store enforces these limits, and that of a commit.
pub(crate) struct Collection<'a> {
    pub(super) context: &'a mut Context,
    pub(super) key: usize,
    pub(super) kind: Kind,
}

impl Collection<'_> {
    /// Returns the number of elements, which the store maintains. For a hash, this may read all elements.
    pub fn len(&mut self) -> Result<u64, Error> {
        let counted = self.context.header(self.key).map_or(0, |header| header.len);
        Ok(counted + if self.is_public() { self.ordinary_cells(usize::MAX)?.len() as u64 } else { 0 })
    }

    /// Estimates the size of all elements from the first `samples` of each family.
    pub(super) fn estimate_bytes(&mut self, samples: usize) -> Result<u64, Error> {
        let mut cells = self.ordinary_cells(samples)?;
        if self.has_overflow() {
            let context = &mut *self.context;
            let overflow = context.entries[self.key].layer(Layer::Overflow);
            cells.extend(overflow.scan(&mut context.source, layout::element_range(false), samples)?);
        }
        let bytes: usize = cells.iter().map(|(qualifier, value)| qualifier.len() + value.len()).sum();
        Ok(self.len()? * bytes as u64 / cells.len().max(1) as u64)
    }

    /// Returns the cells of the first `count` elements outside the overflow family.
    fn ordinary_cells(&mut self, count: usize) -> Result<Vec<(String, Bytes)>, Error> {
        let range = layout::element_range(self.is_public());
        let context = &mut *self.context;
        context.entries[self.key].overlay(self.kind).scan(&mut context.source, range, count)
    }

    /// Returns whether there is no element, which means that the key does not exist. This is always cheap.
    pub fn is_empty(&mut self) -> Result<bool, Error> {
        self.context.is_empty(self.key, self.kind)
    }

    /// Returns the header number at `index`, which is below [`NUMBERS`]. The numbers of a new collection are 0.
    pub fn number(&self, index: usize) -> i64 {
        self.context.header(self.key).and_then(|header| header.numbers.get(index).copied()).unwrap_or(0)
    }

    /// Sets the header number at `index`, which is below [`NUMBERS`].
    pub fn set_number(&mut self, index: usize, value: i64) {
        debug_assert!(index < NUMBERS);
        let numbers = &mut self.context.header_mut(self.key, self.kind).numbers;
        numbers.resize(numbers.len().max(index + 1), 0);
        numbers[index] = value;
    }

    /// Returns the value of an element.
    pub fn get(&mut self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let qualifier = layout::element_qualifier(name, self.is_public());
        let value = self.context.cell(self.key, self.kind, &qualifier)?;
        value.map(|value| Ok(layout::element(&qualifier, value, self.is_public())?.1)).transpose()
    }

    /// Sets an element, and returns whether it is new. The name and the value are arbitrary bytes and may be empty.
    ///
    /// This is a write even if the value is the same, and it aborts transactions that watch the key.
    pub fn put(&mut self, name: &[u8], value: Bytes) -> Result<bool, Error> {
        let qualifier = layout::element_qualifier(name, self.is_public());
        let is_new = self.context.cell(self.key, self.kind, &qualifier)?.is_none();
        if is_new && self.context.header(self.key).is_some_and(|header| header.len >= LEN_MAX) {
            return Err(Error::new(format_args!("the key has reached the limit of {LEN_MAX} elements")));
        }
        let value = layout::element_cell(name, value, self.is_public());
        self.context.set_cell(self.key, self.kind, qualifier, Some(value))?;
        if is_new && !self.is_public() {
            self.context.header_mut(self.key, self.kind).len += 1;
        }
        Ok(is_new)
    }

    /// Removes an element and returns its value. Removing a missing element is not a write.
    pub fn remove(&mut self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(value) = self.get(name)? else { return Ok(None) };
        self.context.set_cell(self.key, self.kind, layout::element_qualifier(name, self.is_public()), None)?;
        if !self.is_public() {
            let header = self.context.header_mut(self.key, self.kind);
            header.len = header.len.saturating_sub(1);
        }
        Ok(Some(value))
    }

    /// Returns the first `count` (name, value) pairs from `start` on. Fewer are returned only at the end, so
    /// `scan(Bound::Unbounded, usize::MAX)` returns everything.
    ///
    /// The order is the byte order of the names if they have at most 256 bytes, except in a hash. Otherwise it is
    /// unspecified but stable. The start need not exist. In a large hash, set or sorted set, this reads all elements.
    pub fn scan(&mut self, start: Bound<&[u8]>, count: usize) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let is_public = self.is_public();
        let (first, end) = layout::element_range(is_public);
        let from = match start {
            Bound::Unbounded => first.to_owned(),
            Bound::Included(name) => layout::element_qualifier(name, is_public),
            Bound::Excluded(name) => next_qualifier(&layout::element_qualifier(name, is_public)),
        };
        let cells = self.context.cells(self.key, self.kind, (&from, end), count)?;
        self.elements(cells)
    }

    /// Returns whether some elements may be in an [overflow family](super::overflow).
    pub fn has_overflow(&self) -> bool {
        self.context.has_overflow(self.key)
    }

    /// Returns all elements outside the overflow family. An element may move there, but never back.
    pub fn ordinary_elements(&mut self) -> Result<Elements, Error> {
        let cells = self.ordinary_cells(usize::MAX)?;
        self.elements(cells)
    }

    /// Returns about `count` elements from the overflow family of a hash, set or sorted set, and the position of the
    /// rest. The first position is 0, and that of an element never changes.
    pub fn overflow_elements(&mut self, position: u32, count: usize) -> Result<(Elements, Option<u32>), Error> {
        if !self.has_overflow() {
            return Ok((Vec::new(), None));
        }
        let (cells, next) = self.context.overflow_page(self.key, self.kind, position, count)?;
        Ok((self.elements(cells)?, next))
    }

    /// Fails if changing `count` elements certainly exceeds the limit of a command. This saves reading them first.
    pub fn check_change_count(&mut self, count: u64) -> Result<(), Error> {
        self.context.check_cell_count(count)
    }

    /// Returns an auxiliary page. Pages are not elements. Only sets, sorted sets and streams have them.
    pub fn page(&mut self, id: u64) -> Result<Option<Bytes>, Error> {
        self.context.cell(self.key, self.kind, &layout::page_qualifier(id))
    }

    /// Sets an auxiliary page.
    pub fn put_page(&mut self, id: u64, page: Bytes) -> Result<(), Error> {
        self.context.set_cell(self.key, self.kind, layout::page_qualifier(id), Some(page))
    }

    /// Removes all elements and pages and resets the numbers, at constant cost. The expiry stays if the command adds
    /// elements again.
    pub fn clear(&mut self) {
        if self.context.header(self.key).is_some() {
            self.context.clear(self.key, self.kind);
            let header = self.context.header_mut(self.key, self.kind);
            (header.len, header.numbers) = (0, Vec::new());
        }
    }

    fn elements(&self, cells: Vec<(String, Bytes)>) -> Result<Elements, Error> {
        let is_public = self.is_public();
        cells.into_iter().map(|(qualifier, value)| layout::element(&qualifier, value, is_public)).collect()
    }

    fn is_public(&self) -> bool {
        self.context.is_public(self.key, self.kind)
    }
}
