//! A quantile sketch with a relative error below 1%. It counts values per range, independent of their order.
//!
//! It is a DDSketch (Masson, Rim and Lee, "DDSketch: a fast and fully-mergeable quantile sketch with relative-error
//! guarantees", 2019) whose ranges follow the bits of a float. Each power of two is divided into 64 ranges of equal
//! width, so a value differs from its range's midpoint by at most 1/128 (0.8%). No logarithm is computed, so every
//! machine gives the same result.
//!
//! Above `RANGES_MAX` ranges, those nearest to zero are collapsed into the zero range. The remaining ranges are the
//! occupied ones furthest from zero, which is also independent of order. They span at least 31 powers of two on each
//! side, so only values 10^9 times smaller than others lose precision and are treated as zero.
//!
//! ```text
//! sketch   ranges varint | range ... (ascending)
//! range    number varint (zigzag for the first, else the difference from the previous) | values varint
//! ```

use std::collections::BTreeMap;

use super::cell::{push_varint, take_varint};

/// The maximum number of ranges in a sketch.
const RANGES_MAX: usize = 4_096;
/// The number of low fraction bits of a float that do not affect its range.
const SHIFT: u32 = 52 - 6;

/// A quantile sketch: the number of values in each range.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quantiles(BTreeMap<i32, u64>);

/// The number of the range that contains zero.
const ZERO: i32 = 0;

/// Returns the number of a value's range, which increases with the value. 0.0 and -0.0 share a range.
fn range_of(value: f64) -> i32 {
    let number = (value.abs().to_bits() >> SHIFT) as i32;
    if value < 0.0 { -number - 1 } else { number }
}

/// Returns the midpoint of a range.
fn middle(range: i32) -> f64 {
    let (number, sign) = if range < 0 { (-(range + 1), -1.0) } else { (range, 1.0) };
    if number == 0 {
        return 0.0;
    }
    let number = u64::from(number.unsigned_abs());
    let low = f64::from_bits(number << SHIFT);
    let high = f64::from_bits((number + 1) << SHIFT);
    // The highest range has no finite upper bound.
    sign * if high.is_finite() { low / 2.0 + high / 2.0 } else { low }
}

impl Quantiles {
    /// Adds a value.
    pub fn add(&mut self, value: f64) {
        *self.0.entry(range_of(value)).or_default() += 1;
        self.bound();
    }

    /// Adds all values of another sketch.
    pub fn merge(&mut self, other: &Self) {
        for (range, values) in &other.0 {
            *self.0.entry(*range).or_default() += values;
        }
        self.bound();
    }

    /// Subtracts the values of another sketch. Returns false if this sketch does not contain them, and is then partly
    /// modified.
    ///
    /// Values that are missing from their own range were collapsed, so they are subtracted from the zero range.
    pub fn subtract(&mut self, other: &Self) -> bool {
        let mut from_zero = 0;
        for (range, out) in &other.0 {
            let stored = self.0.get_mut(range).filter(|_| *range != ZERO);
            from_zero += stored.map_or(*out, |stored| {
                let taken = (*out).min(*stored);
                *stored -= taken;
                out - taken
            });
        }
        let zero = self.0.entry(ZERO).or_default();
        let rest = zero.checked_sub(from_zero);
        *zero = rest.unwrap_or(0);
        self.0.retain(|_, values| *values > 0);
        rest.is_some()
    }

    fn bound(&mut self) {
        while self.0.len() > RANGES_MAX {
            let positive = self.0.range(1..).next().map(|(range, _)| *range);
            let negative = self.0.range(..0).next_back().map(|(range, _)| *range);
            let is_nearer = |negative: &i32| positive.is_none_or(|positive| -(negative + 1) <= positive);
            let Some(nearest) = negative.filter(is_nearer).or(positive) else { break };
            let values = self.0.remove(&nearest).unwrap_or(0);
            *self.0.entry(ZERO).or_default() += values;
        }
    }

    /// Returns the approximate heap usage in bytes, assuming that B-tree nodes are two thirds full.
    pub fn heap_bytes(&self) -> usize {
        self.0.len() * size_of::<(i32, u64)>() * 3 / 2
    }

    /// Returns the approximate value at rank `quantile * (values - 1)`, rounded down, or `None` if the sketch is empty.
    #[expect(clippy::cast_precision_loss, clippy::cast_sign_loss, clippy::cast_possible_truncation, reason = "a rank")]
    pub fn value(&self, quantile: f64) -> Option<f64> {
        let count: u64 = self.0.values().sum();
        let rank = (quantile * count.checked_sub(1)? as f64) as u64;
        let mut cumulative = 0;
        let range = self.0.iter().find(|(_, values)| {
            cumulative += *values;
            cumulative > rank
        });
        range.map(|(range, _)| middle(*range))
    }

    /// Appends the encoding described in the module documentation.
    pub fn encode(&self, out: &mut Vec<u8>) {
        push_varint(out, self.0.len() as u64);
        let mut before: Option<i32> = None;
        for (range, values) in &self.0 {
            let number = match before {
                None => u64::from((range << 1 ^ range >> 31).cast_unsigned()),
                Some(before) => u64::from(range.abs_diff(before)),
            };
            push_varint(out, number);
            push_varint(out, *values);
            before = Some(*range);
        }
    }

    /// Decodes a sketch from the front of `bytes` and advances past it.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut rest = *bytes;
        let count = take_varint(&mut rest).filter(|count| *count <= RANGES_MAX as u64)?;
        let mut ranges = BTreeMap::new();
        let mut before = None;
        for _ in 0..count {
            let number = u32::try_from(take_varint(&mut rest)?).ok()?;
            let range = match before {
                None => (number >> 1).cast_signed() ^ -(number & 1).cast_signed(),
                Some(before) => i32::checked_add_unsigned(before, number).filter(|_| number > 0)?,
            };
            ranges.insert(range, take_varint(&mut rest)?);
            before = Some(range);
        }
        *bytes = rest;
        Some(Self(ranges))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(values: impl IntoIterator<Item = f64>) -> Quantiles {
        let mut sketch = Quantiles::default();
        values.into_iter().for_each(|value| sketch.add(value));
        sketch
    }

    #[test]
    fn reference_quantiles_are_within_the_error_bound() {
        let sketch = of((1..=1_000).map(f64::from));
        for (quantile, value) in [(0.0, 1.0), (0.5, 500.0), (0.95, 950.0), (0.999, 999.0), (1.0, 1_000.0)] {
            let found = sketch.value(quantile).expect("values");
            assert!((found - value).abs() <= value * 0.01, "{found} for {value}");
        }
        assert_eq!(of([]).value(0.5), None);
        assert_eq!(of([0.0, -0.0]).value(0.5), Some(0.0));
        assert_eq!(of([f64::MAX]).value(0.5).map(|found| found / f64::MAX > 0.99), Some(true));
    }

    /// Values near zero are collapsed regardless of order. The others keep their error bound, for both signs.
    #[test]
    fn too_many_ranges_fold_near_zero() {
        let powers = (-600..600).flat_map(|power| (0..8).map(move |n| (1.0 + f64::from(n) / 8.0) * 2f64.powi(power)));
        let values: Vec<f64> = powers.flat_map(|value| [value, -value]).collect();
        let (up, down) = (of(values.iter().copied()), of(values.iter().rev().copied()));
        let mut halves = of(values.iter().step_by(2).copied());
        halves.merge(&of(values.iter().skip(1).step_by(2).copied()));
        assert!(up == down && up == halves && up.0.len() == RANGES_MAX);
        let mut sorted = values.clone();
        sorted.sort_by(f64::total_cmp);
        for (quantile, position) in [(0.0, 0), (0.05, values.len() / 20 - 1), (1.0, values.len() - 1)] {
            let (found, value) = (up.value(quantile).expect("values"), sorted[position]);
            assert!((found - value).abs() <= value.abs() * 0.01, "{found} for {value}");
        }
        assert_eq!(up.value(0.5), Some(0.0));
        let mut rest = up.clone();
        assert!(rest.subtract(&of(values[1_000..].iter().copied())));
        assert_eq!(rest.0.values().sum::<u64>(), 1_000);
    }

    proptest! {
        /// Every quantile is within 1% of the exact value, for any order and grouping, and the sketch survives
        /// encoding.
        #[test]
        fn quantiles_are_those_of_the_sorted_values(
            mut values in prop::collection::vec(prop_oneof![-1e6..1e6, -1e300..1e300, Just(0.0)], 1..60),
            split_at in 0usize..60, quantile in 0.0..=1.0,
        ) {
            let split_at = split_at.min(values.len());
            let mut merged = of(values[split_at..].iter().copied());
            merged.merge(&of(values[..split_at].iter().copied()));
            prop_assert_eq!(&merged, &of(values.iter().copied()));
            let mut bytes = Vec::new();
            merged.encode(&mut bytes);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(Quantiles::decode(&mut rest), Some(merged.clone()));
            prop_assert!(rest.is_empty());
            let (mut rest, out) = (merged.clone(), of(values[..split_at].iter().copied()));
            prop_assert!(rest.subtract(&out));
            prop_assert_eq!(&rest, &of(values[split_at..].iter().copied()));
            prop_assert!(out.0.is_empty() || !rest.subtract(&merged));
            values.sort_by(f64::total_cmp);
            let exact = values[(quantile * (values.len() - 1) as f64) as usize];
            let found = merged.value(quantile).expect("values");
            prop_assert!((found - exact).abs() <= exact.abs() * 0.01, "{} for {}", found, exact);
        }
    }
}
