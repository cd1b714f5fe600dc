//! Totals: integer measures by day and group, which can be added and subtracted exactly.
//!
//! [`Totals`] collect amounts in any order. They are stored, cached and read as [`Packed`] totals, which take a seventh
//! of the memory and are added by merging.
//!
//! ```text
//! day      for each group, in order: length varint | group | each measure as a zigzag varint of up to 128 bits
//! ```

use std::{
    cmp::Ordering,
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use crate::{Error, Result};

/// The approximate memory usage of a group, without its key and its measures.
const GROUP_BYTES: usize = 96;

type Groups = HashMap<Vec<u8>, Vec<i128>, foldhash::fast::RandomState>;

/// The measures of each group on a range of days. Additions to other days are ignored.
#[derive(Debug)]
pub(super) struct Totals {
    range: Range<i64>,
    /// The number of measures in a row.
    width: usize,
    /// The groups of each day, by days since 1970-01-01.
    days: BTreeMap<i64, Groups>,
    memory_bytes: usize,
}

impl Totals {
    pub(super) fn new(range: Range<i64>, width: usize) -> Self {
        Self { range, width, days: BTreeMap::new(), memory_bytes: 0 }
    }

    /// Returns the range of days.
    pub(super) fn range(&self) -> &Range<i64> {
        &self.range
    }

    /// Returns the approximate memory usage in bytes. It never decreases.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Adds amounts, each with the index of its measure, to a row.
    pub(super) fn add(&mut self, day: i64, group: &[u8], amounts: &[(usize, i128)]) {
        if !self.range.contains(&day) {
            return;
        }
        let add_to = |measures: &mut [i128]| {
            for (index, amount) in amounts {
                measures[*index] = measures[*index].wrapping_add(*amount);
            }
        };
        let groups = self.days.entry(day).or_default();
        if let Some(measures) = groups.get_mut(group) {
            add_to(measures.as_mut_slice());
            return;
        }
        let mut measures = vec![0; self.width];
        add_to(measures.as_mut_slice());
        self.memory_bytes += GROUP_BYTES + group.len() + self.width * size_of::<i128>();
        groups.insert(group.to_vec(), measures);
    }

    /// Encodes the rows that are not all zeros.
    pub(super) fn pack(self) -> Packed {
        let mut packed = Packed::new(self.width);
        for (day, groups) in self.days {
            let mut groups: Vec<_> = groups.into_iter().collect();
            groups.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
            let mut encoded = Vec::new();
            groups.iter().for_each(|(group, measures)| push_row(&mut encoded, group, measures));
            packed.set(day, encoded);
        }
        packed
    }
}

/// Encoded totals. They have no row that is all zeros, and no day without a row.
#[derive(Clone, Debug)]
pub struct Packed {
    width: usize,
    days: BTreeMap<i64, Vec<u8>>,
    memory_bytes: usize,
}

impl Packed {
    pub(super) fn new(width: usize) -> Self {
        Self { width, days: BTreeMap::new(), memory_bytes: 0 }
    }

    /// Returns the approximate memory usage in bytes. It never decreases.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Calls `visit` with the day, the group and the measures of each row, in that order.
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(i64, &'a [u8], &[i128]) -> Result<()>) -> Result<()> {
        let mut measures = vec![0; self.width];
        for (day, encoded) in &self.days {
            let mut rest = encoded.as_slice();
            while !rest.is_empty() {
                let group = take_group(&mut rest)?;
                measures.fill(0);
                add_measures(&mut rest, &mut measures)?;
                visit(*day, group, &measures)?;
            }
        }
        Ok(())
    }

    /// Returns the days in `range` with their encodings.
    pub(super) fn days(&self, range: Range<i64>) -> impl Iterator<Item = (i64, &[u8])> {
        let days = self.days.iter().filter(move |(day, _)| range.contains(*day));
        days.map(|(day, encoded)| (*day, encoded.as_slice()))
    }

    /// Adds the days in `range` of other totals.
    pub(super) fn add(&mut self, other: &Self, range: Range<i64>) -> Result<()> {
        other.days(range).try_for_each(|(day, encoded)| self.add_day(day, encoded))
    }

    /// Adds an encoded day.
    pub(super) fn add_day(&mut self, day: i64, encoded: &[u8]) -> Result<()> {
        let sum = match self.days.remove(&day) {
            Some(own) => merge_days(self.width, &own, encoded)?,
            None => encoded.to_vec(),
        };
        self.set(day, sum);
        Ok(())
    }

    fn set(&mut self, day: i64, encoded: Vec<u8>) {
        if !encoded.is_empty() {
            self.memory_bytes += GROUP_BYTES + encoded.len();
            self.days.insert(day, encoded);
        }
    }
}

/// Returns the sum of two encoded days, which is empty if all its measures are zero.
pub(super) fn merge_days<'a>(width: usize, mut left: &'a [u8], mut right: &'a [u8]) -> Result<Vec<u8>> {
    let mut sum = Vec::with_capacity(left.len() + right.len());
    let mut measures = vec![0; width];
    while !left.is_empty() && !right.is_empty() {
        let (mut left_rest, mut right_rest) = (left, right);
        let group = take_group(&mut left_rest)?;
        let (side, mut rest) = match group.cmp(take_group(&mut right_rest)?) {
            Ordering::Less => (&mut left, left_rest),
            Ordering::Greater => (&mut right, right_rest),
            Ordering::Equal => {
                measures.fill(0);
                add_measures(&mut left_rest, &mut measures)?;
                add_measures(&mut right_rest, &mut measures)?;
                push_row(&mut sum, group, &measures);
                (left, right) = (left_rest, right_rest);
                continue;
            }
        };

        // Only one side has the group, so its row is copied.
        add_measures(&mut rest, &mut measures)?;
        sum.extend_from_slice(&side[..side.len() - rest.len()]);
        *side = rest;
    }
    sum.extend_from_slice(left);
    sum.extend_from_slice(right);
    Ok(sum)
}

/// Appends a row, unless it is all zeros.
fn push_row(out: &mut Vec<u8>, group: &[u8], measures: &[i128]) {
    if measures.iter().any(|measure| *measure != 0) {
        push_wide(out, group.len() as u128);
        out.extend_from_slice(group);
        measures.iter().for_each(|measure| push_wide(out, ((measure << 1) ^ (measure >> 127)).cast_unsigned()));
    }
}

fn malformed() -> Error {
    Error::row("summary", "malformed")
}

fn take_group<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take_wide(bytes).and_then(|length| usize::try_from(length).ok()).ok_or_else(malformed)?;
    bytes.split_off(..length).ok_or_else(malformed)
}

/// Adds the measures at the front of `bytes`, and advances past them.
fn add_measures(bytes: &mut &[u8], measures: &mut [i128]) -> Result<()> {
    for measure in measures {
        let zigzag = take_wide(bytes).ok_or_else(malformed)?;
        *measure = measure.wrapping_add((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
    }
    Ok(())
}

/// Appends a varint of up to 128 bits.
fn push_wide(out: &mut Vec<u8>, mut value: u128) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Decodes a varint of up to 128 bits from the front of `bytes` and advances past it.
fn take_wide(bytes: &mut &[u8]) -> Option<u128> {
    if let [digit @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(u128::from(*digit));
    }
    let last = bytes.iter().take(19).position(|byte| *byte < 0x80)?;
    let (digits, rest) = bytes.split_at(last + 1);
    *bytes = rest;
    Some(digits.iter().rev().fold(0, |value: u128, digit| (value << 7) | u128::from(digit & 0x7f)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_day_has_its_documented_layout() {
        let mut totals = Totals::new(0..9, 2);
        totals.add(3, b"b", &[(0, -1), (1, 64)]);
        totals.add(3, b"a", &[(1, 1)]);
        totals.add(3, b"cancelled", &[(0, 5), (0, -5)]);
        totals.add(4, b"cancelled", &[(0, 5), (0, -5)]);
        totals.add(9, b"outside", &[(0, 1)]);
        let days: Vec<_> = totals.pack().days(0..99).map(|(day, encoded)| (day, hex::encode(encoded))).collect();
        assert_eq!(days, [(3, concat!("01610002", "0162018001").to_owned())]);
    }

    #[test]
    fn extreme_measures_survive_encoding_and_truncated_rows_fail() {
        let mut totals = Totals::new(0..9, 2);
        totals.add(1, b"", &[(0, i128::MIN), (1, i128::MAX)]);
        let mut packed = totals.pack();
        let mut rows = Vec::new();
        let collect = |_, _, measures: &[i128]| {
            rows.push(measures.to_vec());
            Ok(())
        };
        packed.for_each(collect).expect("decodes");
        assert_eq!(rows, [[i128::MIN, i128::MAX]]);

        packed.days.values_mut().for_each(|encoded| encoded.truncate(encoded.len() - 1));
        assert!(packed.for_each(|_, _, _| Ok(())).is_err());
    }

    proptest! {
        #[test]
        fn adding_packed_totals_equals_packing_their_sum(
            amounts in prop::collection::vec((any::<bool>(), 0_i64..3, "[ab]{0,2}", 0_usize..2, -2_i128..3), 0..40),
        ) {
            let [mut left, mut right, mut both] = [(); 3].map(|()| Totals::new(0..3, 2));
            for (is_left, day, group, index, amount) in amounts {
                for totals in [if is_left { &mut left } else { &mut right }, &mut both] {
                    totals.add(day, group.as_bytes(), &[(index, amount * 50)]);
                }
            }
            let mut sum = left.pack();
            sum.add(&right.pack(), 0..3).expect("decodes");
            prop_assert_eq!(sum.days, both.pack().days);
        }
    }
}
