//! The storage of a list: a ring buffer of elements.
//!
//! Layout, version 1: header number 0 is the slot of the first value, and the value at index `i` is in slot
//! `(first + i) % SLOTS`. The name of a slot's element is its number as six decimal digits.
//!
//! A deleted cell occupies its row until its history expires. Reusing slots bounds the number of such cells in a queue.

use std::ops::{Bound, Range};

use bytes::Bytes;

use crate::{
    reply::Error,
    store::{Collection, Context, Kind},
};

/// Maximum number of values in a list.
const LEN_MAX: u64 = 100_000;
const SLOTS: u64 = LEN_MAX.next_power_of_two();
const FIRST_SLOT_NUMBER: usize = 0;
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

fn name(slot: u64) -> String {
    format!("{:06}", slot % SLOTS)
}

/// An open list. All indexes and ranges must be within its length.
pub(super) struct Ring<'a> {
    elements: Collection<'a>,
    first_slot: u64,
    len: u64,
}

impl<'a> Ring<'a> {
    /// Opens a list, which is empty if the key does not exist.
    pub fn open(context: &'a mut Context, key: &[u8]) -> Result<Self, Error> {
        let mut elements = context.collection(key, Kind::List)?;
        let (first_slot, len) = (elements.number(FIRST_SLOT_NUMBER) as u64 % SLOTS, elements.len()?);
        if len > LEN_MAX { Err(CORRUPT) } else { Ok(Self { elements, first_slot, len }) }
    }

    /// Returns the number of values.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the value at an index.
    pub fn get(&mut self, index: u64) -> Result<Bytes, Error> {
        self.elements.get(name(self.first_slot + index).as_bytes())?.ok_or(CORRUPT)
    }

    /// Replaces the value at an index.
    pub fn set(&mut self, index: u64, value: Bytes) -> Result<(), Error> {
        self.elements.put(name(self.first_slot + index).as_bytes(), value).map(drop)
    }

    /// Returns the values in a range of indexes.
    pub fn values(&mut self, range: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let (slot, count) = ((self.first_slot + range.start) % SLOTS, range.end - range.start);
        if count == 1 {
            return Ok(vec![self.get(range.start)?]);
        }
        let before_wrap = count.min(SLOTS - slot);
        let mut values = Vec::new();
        for (slot, count) in [(slot, before_wrap), (0, count - before_wrap)] {
            if count > 0 {
                let elements = self.elements.scan(Bound::Included(name(slot).as_bytes()), count as usize)?;
                let is_last = |(last, _): &(Bytes, Bytes)| *last == name(slot + count - 1);
                if !elements.get(count as usize - 1).is_some_and(is_last) {
                    return Err(CORRUPT);
                }
                values.extend(elements.into_iter().map(|(_, value)| value));
            }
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
        found.truncate(count.min(LEN_MAX) as usize);
        Ok(found)
    }

    /// Adds a value at one end.
    pub fn push(&mut self, end: End, value: Bytes) -> Result<(), Error> {
        if self.len == LEN_MAX {
            return Err(Error::new(format_args!("the list has reached the limit of {LEN_MAX} elements")));
        }
        self.len += 1;
        if end == End::Left {
            self.set_first_slot(self.first_slot + SLOTS - 1);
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
            range.into_iter().try_for_each(|i| self.elements.remove(name(self.first_slot + i).as_bytes()).map(drop))?;
            self.len -= count;
            if end == End::Left {
                self.set_first_slot(self.first_slot + count);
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
        self.set_first_slot(self.first_slot);
        Ok(())
    }

    fn clear(&mut self) {
        self.elements.clear();
        (self.first_slot, self.len) = (0, 0);
    }

    fn set_first_slot(&mut self, slot: u64) {
        self.first_slot = slot % SLOTS;
        self.elements.set_number(FIRST_SLOT_NUMBER, self.first_slot as i64);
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
    fn a_full_list_refuses_a_value() {
        let mut context = Context::empty();
        let mut list = Ring::open(&mut context, b"k").unwrap();
        list.len = LEN_MAX;
        assert!(list.push(End::Left, "a".into()).unwrap_err().to_string().contains("limit of 100000"));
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
