//! The storage of a list: a ring buffer of elements.
//!
//! Layout, version 1: header number 0 is the slot of the first value, and the value at index `i` is in slot
//! `(first + i) % SLOTS`. The name of a slot's element is its number as six decimal digits.
//!
//! A deleted cell stays stored until its history expires. Reusing slots bounds the number of such cells in a queue.
//!
//! A list that outgrows its slots is *unrolled*, without moving a value. Header number 0 is then the signed position of
//! the first value, which no longer wraps, and number 1 is one more than the first slot at that time. The [`SLOTS`]
//! positions from that slot on keep their names. Any other is named `w` and 19 decimal digits: the position plus 2^62.
//! Such a list is larger than a row, so it overflows, and its deleted cells leave nothing behind.

use std::ops::{Bound, Range};

use bytes::Bytes;

use crate::{
    reply::Error,
    store::{Collection, Context, Kind},
};

const SLOTS: u64 = 1 << 17;
/// Positions are handled with this offset, which makes them positive. It is a multiple of [`SLOTS`].
const ORIGIN: u64 = 1 << 62;
const FIRST_NUMBER: usize = 0;
const UNROLLED_NUMBER: usize = 1;
/// The number of values that a search reads first. Each further read is twice as long.
const SEARCH_VALUES_MIN: u64 = 32;
/// The approximate size of a cell's change in a commit, without its value.
const CHANGE_BYTES: u64 = 80;

const CORRUPT: Error = Error::fixed("ERR the list is corrupt: a value is missing; delete the key");

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The end at index 0.
    Left,
    /// The end at the last index.
    Right,
}

/// An open list. All indexes and ranges must be within its length.
pub(super) struct Ring<'a> {
    elements: Collection<'a>,
    /// The position of the first value.
    first: u64,
    /// In an unrolled list, the first position that is stored in a slot.
    slots_start: Option<u64>,
    len: u64,
}

impl<'a> Ring<'a> {
    /// Opens a list, which is empty if the key does not exist.
    pub fn open(context: &'a mut Context, key: &[u8]) -> Result<Self, Error> {
        let mut elements = context.collection(key, Kind::List)?;
        let first = ORIGIN.checked_add_signed(elements.number(FIRST_NUMBER)).ok_or(CORRUPT)?;
        let slots_start = (elements.number(UNROLLED_NUMBER) as u64).checked_sub(1).map(|slot| ORIGIN + slot % SLOTS);
        let len = elements.len()?;
        if len > SLOTS && slots_start.is_none() { Err(CORRUPT) } else { Ok(Self { elements, first, slots_start, len }) }
    }

    /// Returns the number of values.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the value at an index.
    pub fn get(&mut self, index: u64) -> Result<Bytes, Error> {
        let (name, _) = self.locate(index);
        self.elements.get(name.as_bytes())?.ok_or(CORRUPT)
    }

    /// Replaces the value at an index.
    pub fn set(&mut self, index: u64, value: Bytes) -> Result<(), Error> {
        let (name, _) = self.locate(index);
        self.elements.put(name.as_bytes(), value).map(drop)
    }

    /// Returns the values in a range of indexes.
    pub fn values(&mut self, range: Range<u64>) -> Result<Vec<Bytes>, Error> {
        if range.end - range.start == 1 {
            return Ok(vec![self.get(range.start)?]);
        }
        let mut values = Vec::new();
        let mut index = range.start;
        while index < range.end {
            let (first, run) = self.locate(index);
            let count = run.min(range.end - index);
            index += count;
            let (last, _) = self.locate(index - 1);
            let elements = self.elements.scan(Bound::Included(first.as_bytes()), count as usize)?;
            if elements.get(count as usize - 1).is_none_or(|(name, _)| *name != last) {
                return Err(CORRUPT);
            }
            values.extend(elements.into_iter().map(|(_, value)| value));
        }
        Ok(values)
    }

    /// Returns the indexes of up to `count` occurrences of `value` among the `within` values nearest to `from`, nearest
    /// first.
    pub fn find(&mut self, value: &[u8], from: End, within: u64, count: u64) -> Result<Vec<u64>, Error> {
        let (mut found, mut searched, within) = (Vec::new(), 0, within.min(self.len));
        while searched < within && (found.len() as u64) < count {
            let next = within.min(2 * searched + SEARCH_VALUES_MIN);
            let range = if from == End::Left { searched..next } else { self.len - next..self.len - searched };
            let values = range.clone().zip(self.values(range)?);
            let mut indexes: Vec<_> = values.filter(|(_, other)| *other == value).map(|(index, _)| index).collect();
            if from == End::Right {
                indexes.reverse();
            }
            found.append(&mut indexes);
            searched = next;
        }
        found.truncate(count.min(self.len) as usize);
        Ok(found)
    }

    /// Adds a value at one end.
    pub fn push(&mut self, end: End, value: Bytes) -> Result<(), Error> {
        if self.len == SLOTS {
            self.unroll();
        }
        self.len += 1;
        if end == End::Left {
            self.set_first(self.first.checked_sub(1).ok_or(CORRUPT)?);
        }
        self.set(if end == End::Left { 0 } else { self.len - 1 }, value)
    }

    /// Removes up to `count` values from one end, and returns them, nearest first.
    pub fn pop(&mut self, end: End, count: u64) -> Result<Vec<Bytes>, Error> {
        let count = count.min(self.len);
        let range = if end == End::Left { 0..count } else { self.len - count..self.len };
        let mut values = self.values(range.clone())?;
        if count == self.len && count > 1 {
            self.clear();
        } else if count > 0 {
            for index in range {
                let (name, _) = self.locate(index);
                self.elements.remove(name.as_bytes())?;
            }
            self.len -= count;
            if end == End::Left {
                self.set_first(self.first + count);
            }
        }
        if end == End::Right {
            values.reverse();
        }
        Ok(values)
    }

    /// Replaces a range with `values`, and moves the shorter of the two remaining sides.
    pub fn splice(&mut self, range: Range<u64>, values: Vec<Bytes>) -> Result<(), Error> {
        if range.start < self.len - range.end {
            let before = self.pop(End::Left, range.end)?.into_iter().take(range.start as usize);
            before.chain(values).rev().try_for_each(|value| self.push(End::Left, value))
        } else {
            let after_len = self.len - range.end;
            let after = self.pop(End::Right, self.len - range.start)?.into_iter().take(after_len as usize);
            values.into_iter().chain(after.rev()).try_for_each(|value| self.push(End::Right, value))
        }
    }

    /// Removes all values outside `range` from a list that is not empty. As in Redis, this is always a write.
    pub fn trim(&mut self, range: Range<u64>) -> Result<(), Error> {
        let retained = range.end - range.start;
        if retained < self.len - retained {
            let values = self.values(range.clone())?;
            let rewrite_bytes: u64 = values.iter().map(|value| value.len() as u64 + CHANGE_BYTES).sum();
            if rewrite_bytes < (self.len - retained) * CHANGE_BYTES {
                self.clear();
                return values.into_iter().try_for_each(|value| self.push(End::Right, value));
            }
        }
        self.pop(End::Right, self.len - range.end)?;
        self.pop(End::Left, range.start)?;
        self.set_first(self.first);
        Ok(())
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.first = ORIGIN;
        self.slots_start = None;
        self.len = 0;
    }

    /// Returns the name of the element at an index, and the number of indexes from it on whose names are consecutive.
    fn locate(&self, index: u64) -> (String, u64) {
        let position = self.first + index;
        let slot = position % SLOTS;
        match self.slots_start {
            None => (format!("{slot:06}"), SLOTS - slot),
            Some(start) if position < start => (format!("w{position:019}"), start - position),
            Some(start) if position >= start + SLOTS => (format!("w{position:019}"), u64::MAX),
            Some(start) => (format!("{slot:06}"), (SLOTS - slot).min(start + SLOTS - position)),
        }
    }

    fn unroll(&mut self) {
        if self.slots_start.is_none() {
            self.set_first(self.first);
            self.slots_start = Some(self.first);
            self.elements.set_number(UNROLLED_NUMBER, (self.first % SLOTS + 1) as i64);
        }
    }

    fn set_first(&mut self, position: u64) {
        self.first = if self.slots_start.is_some() { position } else { ORIGIN + position % SLOTS };
        self.elements.set_number(FIRST_NUMBER, self.first.wrapping_sub(ORIGIN) as i64);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_layout_is_stable() {
        let mut context = Context::empty();
        let mut list = Ring::open(&mut context, b"k").unwrap();
        list.push(End::Right, "b".into()).unwrap();
        list.push(End::Left, "a".into()).unwrap();
        let stored = list.elements.scan(Bound::Unbounded, 9).unwrap();
        assert_eq!(stored, [("000000".into(), "b".into()), ("131071".into(), "a".into())]);
        assert_eq!(list.elements.number(0), 131_071);
    }

    #[test]
    fn a_list_that_fills_its_slots_is_unrolled() {
        let mut context = Context::empty();
        let mut list = Ring::open(&mut context, b"k").unwrap();
        list.push(End::Left, "a".into()).unwrap();
        list.len = SLOTS;
        list.push(End::Right, "b".into()).unwrap();
        list.push(End::Left, "c".into()).unwrap();
        assert_eq!([list.elements.number(0), list.elements.number(1)], [131_070, 131_072]);
        for (index, name, run) in [
            (0, "w4611686018427518974", 1),
            (1, "131071", 1),
            (2, "000000", SLOTS - 1),
            (SLOTS, "131070", 1),
            (SLOTS + 1, "w4611686018427650047", u64::MAX),
        ] {
            assert_eq!(list.locate(index), (name.to_owned(), run));
        }
        assert_eq!(list.values(0..2).unwrap(), ["c", "a"]);
        assert_eq!(list.get(SLOTS + 1).unwrap(), "b");
    }

    #[test]
    fn a_missing_value_is_an_error() {
        let mut context = Context::empty();
        let mut list = Ring::open(&mut context, b"k").unwrap();
        (0..4).for_each(|_| list.push(End::Right, "a".into()).unwrap());
        list.elements.remove(b"000001").unwrap();
        assert!(list.values(0..2).is_err() && list.values(0..4).is_err() && list.get(1).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_ring_behaves_like_a_vector(
            steps in prop::collection::vec((0..8, 0..200_usize, 0..200_usize, prop::collection::vec(0..4_u8, 0..40)), 1..30),
        ) {
            let (mut context, mut model) = (Context::empty(), Vec::new());
            for (operation, a, b, values) in steps {
                let mut list = Ring::open(&mut context, b"k").unwrap();
                let values: Vec<Bytes> = values.into_iter().map(|value| vec![value].into()).collect();
                if operation == 7 {
                    list.unroll();
                }
                let start = a % (model.len() + 1);
                let end = if operation < 2 { model.len().min(start + b) } else { model.len().min(start + b % 4) };
                if operation == 0 && !model.is_empty() {
                    list.trim(start as u64..end as u64).unwrap();
                    model = model[start..end].to_vec();
                } else {
                    list.splice(start as u64..end as u64, values.clone()).unwrap();
                    model.splice(start..end, values);
                }

                let mut list = Ring::open(&mut context, b"k").unwrap();
                prop_assert_eq!(&list.values(0..list.len()).unwrap(), &model);
                let zeros = (0..model.len()).rev().take(a).filter(|i| model[*i][0] == 0).take(b).map(|i| i as u64);
                prop_assert_eq!(list.find(&[0], End::Right, a as u64, b as u64).unwrap(), zeros.collect::<Vec<_>>());
            }
        }
    }
}
