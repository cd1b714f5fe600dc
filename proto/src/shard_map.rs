//! Token ranges, and the mapping from a token to the shard that owns it.
//!
//! The shards of a game cover the whole ring `[0, 2^64)` without gaps or overlaps (INV-M1). Lookup is a binary search.

use std::{fmt, ops::RangeInclusive};

use crate::{ShardId, ids::Token};

/// A half-open token range `[start, end)`. An `end` of 0 means 2^64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TokenRange {
    /// The first token.
    pub start: u64,
    /// The exclusive end. 0 means 2^64.
    pub end: u64,
}

impl TokenRange {
    /// The whole ring.
    pub const FULL: Self = Self { start: 0, end: 0 };

    /// Returns whether the range contains a token.
    pub fn contains(&self, token: Token) -> bool {
        self.start <= token.0 && (self.end == 0 || token.0 < self.end)
    }

    /// Returns whether the range contains all of `tokens`.
    pub fn holds(&self, tokens: &RangeInclusive<u64>) -> bool {
        self.contains(Token(*tokens.start())) && self.contains(Token(*tokens.end()))
    }

    /// Returns whether the range contains the last token of `other`.
    pub fn holds_end_of(&self, other: &Self) -> bool {
        self.contains(Token(other.end.wrapping_sub(1)))
    }

    /// Returns whether the range overlaps `tokens`.
    pub fn meets(&self, tokens: &RangeInclusive<u64>) -> bool {
        self.start <= *tokens.end() && (self.end == 0 || *tokens.start() < self.end)
    }

    /// Returns the tokens that both ranges contain. The result may contain none.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let last = self.end.wrapping_sub(1).min(other.end.wrapping_sub(1));
        Self { start: self.start.max(other.start), end: last.wrapping_add(1) }
    }

    /// Partitions the ring into `count` ranges whose lengths differ by at most one token.
    ///
    /// Panics if `count` is 0.
    pub fn cut(count: u32) -> Vec<Self> {
        assert!(count >= 1, "the token ring needs at least one range");
        let bound = |i: u32| ((u128::from(i) << 64) / u128::from(count)) as u64;
        (0..count).map(|i| Self { start: bound(i), end: if i + 1 == count { 0 } else { bound(i + 1) } }).collect()
    }
}

impl fmt::Display for TokenRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:016x}, {:016x})", self.start, self.end)
    }
}

impl From<TokenRange> for crate::command::TokenRange {
    fn from(range: TokenRange) -> Self {
        Self { start: range.start, end: range.end }
    }
}

impl From<crate::command::TokenRange> for TokenRange {
    fn from(range: crate::command::TokenRange) -> Self {
        Self { start: range.start, end: range.end }
    }
}

/// The shards of one game in token order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRanges(Vec<(TokenRange, ShardId)>);

impl ShardRanges {
    /// Sorts a game's shards by token. Returns `None` unless they cover the ring exactly once.
    pub fn new(mut shards: Vec<(TokenRange, ShardId)>) -> Option<Self> {
        shards.sort_unstable();
        let first = shards.first()?.0.start == 0;
        let last = shards.last()?.0.end == 0;
        let joined = shards.windows(2).all(|pair| pair[0].0.end == pair[1].0.start && pair[0].0.end != 0);
        (first && last && joined).then_some(Self(shards))
    }

    /// Returns the shard that owns a token, and its range.
    pub fn find(&self, token: Token) -> (ShardId, TokenRange) {
        self.at(self.position(token))
    }

    /// Returns the index, in token order, of the shard that owns a token.
    #[inline]
    pub fn position(&self, token: Token) -> usize {
        let position = self.0.partition_point(|(range, _)| range.start <= token.0) - 1;
        let (range, shard) = self.0[position];
        assert!(range.contains(token), "INV-M1: {range} of {shard} does not contain {token}");
        position
    }

    /// Returns the shard at a [position](Self::position), and its range.
    #[inline]
    pub fn at(&self, position: usize) -> (ShardId, TokenRange) {
        let (range, shard) = self.0[position];
        (shard, range)
    }

    /// Returns the shards in token order.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, TokenRange)> + '_ {
        self.0.iter().map(|(range, shard)| (*shard, *range))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_partitioned_ring_covers_every_token_once(count in 1u32..200, token: u64) {
            let ranges = TokenRange::cut(count);
            prop_assert_eq!(ranges.iter().filter(|range| range.contains(Token(token))).count(), 1);
            let shards = (0..).map(ShardId);
            let map = ShardRanges::new(ranges.into_iter().zip(shards).collect()).expect("covers the ring");
            prop_assert!(map.find(Token(token)).1.contains(Token(token)));
        }

        #[test]
        fn an_intersection_contains_the_tokens_of_both_ranges(bounds in [0u64..6, 0..6, 0..6, 0..6]) {
            let left = TokenRange { start: bounds[0], end: bounds[1] };
            let right = TokenRange { start: bounds[2], end: bounds[3] };
            for token in (0..7).chain([u64::MAX]).map(Token) {
                let is_in_both = left.contains(token) && right.contains(token);
                prop_assert_eq!(left.intersection(&right).contains(token), is_in_both);
            }
        }
    }

    #[test]
    fn gaps_and_overlaps_are_refused() {
        let range = |start, end| TokenRange { start, end };
        assert!(ShardRanges::new(vec![]).is_none());
        assert!(ShardRanges::new(vec![(range(0, 5), ShardId(1)), (range(6, 0), ShardId(2))]).is_none());
        assert!(ShardRanges::new(vec![(range(0, 7), ShardId(1)), (range(6, 0), ShardId(2))]).is_none());
        assert!(ShardRanges::new(vec![(range(0, 0), ShardId(1)), (range(0, 0), ShardId(2))]).is_none());
        assert!(ShardRanges::new(vec![(range(5, 0), ShardId(2)), (range(0, 5), ShardId(1))]).is_some());
    }
}
