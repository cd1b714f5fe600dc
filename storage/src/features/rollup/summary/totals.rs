//! Totals: integer measures by day and group, which can be added and subtracted exactly.
//!
//! ```text
//! day      for each group, in order: length varint | group | each measure as a zigzag varint of up to 128 bits
//! ```

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use crate::{Error, Result};

/// The approximate memory usage of a group, without its key and its measures.
const GROUP_BYTES: usize = 96;

type Groups = HashMap<Vec<u8>, Vec<i128>, foldhash::fast::RandomState>;

/// The measures of each group on a range of days. Additions to other days are ignored.
#[derive(Debug)]
pub struct Totals {
    range: Range<i64>,
    /// The number of measures in a row.
    width: usize,
    /// The groups of each day, by days since 1970-01-01.
    days: BTreeMap<i64, Groups>,
    memory_bytes: usize,
}

fn is_zero(measures: &[i128]) -> bool {
    measures.iter().all(|measure| *measure == 0)
}

impl Totals {
    pub(super) fn new(range: Range<i64>, width: usize) -> Self {
        Self { range, width, days: BTreeMap::new(), memory_bytes: 0 }
    }

    /// Returns the range of days.
    pub fn range(&self) -> &Range<i64> {
        &self.range
    }

    /// Returns the day, the group and the measures of each row that is not all zeros, in the order of days.
    pub fn rows(&self) -> impl Iterator<Item = (i64, &[u8], &[i128])> {
        let all = self.days.iter().flat_map(|(day, groups)| {
            groups.iter().map(move |(group, measures)| (*day, group.as_slice(), measures.as_slice()))
        });
        all.filter(|(_, _, measures)| !is_zero(measures))
    }

    /// Returns the measures of a row.
    pub(super) fn get(&self, day: i64, group: &[u8]) -> Option<&[i128]> {
        self.days.get(&day)?.get(group).map(Vec::as_slice)
    }

    /// Returns the approximate memory usage in bytes. It never decreases.
    pub fn memory_bytes(&self) -> usize {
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

    /// Returns the days that have a row, in order.
    pub(super) fn changed_days(&self) -> Vec<i64> {
        let mut days: Vec<i64> = self.rows().map(|(day, ..)| day).collect();
        days.dedup();
        days
    }

    /// Removes a day and returns its encoding, which is empty if all its measures are zero.
    pub(super) fn take_encoded(&mut self, day: i64) -> Vec<u8> {
        let mut groups: Vec<_> = self.days.remove(&day).unwrap_or_default().into_iter().collect();
        groups.retain(|(_, measures)| !is_zero(measures));
        groups.sort_unstable();
        let mut row = Vec::new();
        for (group, measures) in groups {
            push_wide(&mut row, group.len() as u128);
            row.extend_from_slice(&group);
            for measure in measures {
                push_wide(&mut row, ((measure << 1) ^ (measure >> 127)).cast_unsigned());
            }
        }
        row
    }

    /// Adds the result of [`Self::take_encoded`] to a day.
    pub(super) fn add_encoded(&mut self, day: i64, mut row: &[u8]) -> Result<()> {
        let malformed = || Error::row("summary", "malformed");
        let mut amounts = Vec::with_capacity(self.width);
        while !row.is_empty() {
            let length = take_wide(&mut row).and_then(|length| usize::try_from(length).ok()).ok_or_else(malformed)?;
            let (group, rest) = row.split_at_checked(length).ok_or_else(malformed)?;
            row = rest;
            amounts.clear();
            for index in 0..self.width {
                let zigzag = take_wide(&mut row).ok_or_else(malformed)?;
                amounts.push((index, (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed()));
            }
            self.add(day, group, &amounts);
        }
        Ok(())
    }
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
    let last = bytes.iter().take(19).position(|byte| *byte < 0x80)?;
    let (digits, rest) = bytes.split_at(last + 1);
    *bytes = rest;
    Some(digits.iter().rev().fold(0, |value: u128, digit| (value << 7) | u128::from(digit & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_its_documented_layout() {
        let mut totals = Totals::new(0..9, 2);
        totals.add(3, b"b", &[(0, -1), (1, 64)]);
        totals.add(3, b"a", &[(1, 1)]);
        totals.add(3, b"cancelled", &[(0, 5), (0, -5)]);
        totals.add(9, b"outside", &[(0, 1)]);
        assert_eq!(totals.changed_days(), [3]);
        assert_eq!(hex::encode(totals.take_encoded(3)), concat!("01610002", "0162018001"));
    }

    #[test]
    fn extreme_measures_survive_encoding_and_truncated_rows_fail() {
        let mut totals = Totals::new(0..9, 2);
        totals.add(1, b"", &[(0, i128::MIN), (1, i128::MAX)]);
        let row = totals.take_encoded(1);
        totals.add_encoded(2, &row).expect("decodes");
        let measures: Vec<Vec<i128>> = totals.rows().map(|(_, _, measures)| measures.to_vec()).collect();
        assert_eq!(measures, [[i128::MIN, i128::MAX]]);
        assert!(totals.add_encoded(2, &row[..row.len() - 1]).is_err());
    }
}
