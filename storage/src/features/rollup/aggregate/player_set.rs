//! Exact distinct player counts: the set of the players' tokens, at 8 bytes per player.
//!
//! A union does not depend on the order of its sets, and counts a player once even if a split has left the player in
//! the cells of two shards. Two players with the same token count as one, which happens in about one of 37 million sets
//! of a million players.
//!
//! ```text
//! set   count varint | token u64 ... (little-endian, ascending)
//! ```

use std::collections::BTreeSet;

use super::cell::{push_varint, take_varint};

/// The maximum number of tokens that an insertion moves.
const SHIFTED_MAX: usize = 1_024;
/// Tokens are added individually while they number at most `1 / SMALL_SHARE` of the set, and otherwise by a merge.
const SMALL_SHARE: usize = 8;

/// A set of players of any size.
#[derive(Clone, Debug, Default)]
pub struct PlayerSet {
    /// Distinct tokens in ascending order.
    sorted: Vec<u64>,
    /// The other tokens. More than [`SHIFTED_MAX`] tokens of `sorted` follow each of them.
    #[allow(clippy::box_collection, reason = "every accumulator of every cell is as large as the largest variant")]
    buffered: Option<Box<BTreeSet<u64>>>,
}

impl PartialEq for PlayerSet {
    fn eq(&self, other: &Self) -> bool {
        self.count() == other.count() && other.tokens().all(|token| self.contains(token))
    }
}

impl PlayerSet {
    /// Returns the number of players.
    pub(super) fn count(&self) -> usize {
        self.sorted.len() + self.buffered_count()
    }

    fn buffered_count(&self) -> usize {
        self.buffered.as_ref().map_or(0, |buffered| buffered.len())
    }

    /// Iterates over the tokens in arbitrary order.
    pub(super) fn tokens(&self) -> impl Iterator<Item = u64> {
        self.sorted.iter().chain(self.buffered.as_deref().into_iter().flatten()).copied()
    }

    fn contains(&self, token: u64) -> bool {
        self.sorted.binary_search(&token).is_ok()
            || self.buffered.as_ref().is_some_and(|buffered| buffered.contains(&token))
    }

    /// Adds a player.
    pub(super) fn add(&mut self, token: u64) {
        let Err(position) = self.sorted.binary_search(&token) else { return };
        if self.sorted.len() - position <= SHIFTED_MAX {
            self.sorted.insert(position, token);
            return;
        }

        // A chunk has its players in any order, so inserting each in place would take quadratic time.
        self.buffered.get_or_insert_default().insert(token);
        if self.buffered_count() > self.sorted.len() / SMALL_SHARE {
            self.sort();
        }
    }

    /// Adds all players of another set.
    pub(super) fn merge(&mut self, other: &Self) {
        // Shards own adjacent token ranges, so a read that visits them in order only appends.
        if other.buffered.is_none() && self.sorted.last() < other.sorted.first() {
            self.sorted.extend_from_slice(&other.sorted);
        } else if other.count() <= self.sorted.len() / SMALL_SHARE {
            other.tokens().for_each(|token| self.add(token));
        } else {
            self.sorted.extend(other.tokens());
            self.sort();
        }
    }

    /// Moves the buffered tokens to `sorted`, and restores its order.
    fn sort(&mut self) {
        if let Some(buffered) = self.buffered.take() {
            self.sorted.extend(*buffered);
        }
        // The stable sort merges a few ascending runs in linear time.
        self.sorted.sort();
        self.sorted.dedup();
    }

    /// Returns the approximate heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        (self.sorted.capacity() + 2 * self.buffered_count()) * size_of::<u64>()
    }

    /// Appends the encoding described in the module documentation.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if self.buffered.is_some() {
            let mut set = self.clone();
            set.sort();
            return set.encode(out);
        }
        push_varint(out, self.sorted.len() as u64);
        out.extend(self.sorted.iter().flat_map(|token| token.to_le_bytes()));
    }

    /// Decodes a set from the front of `bytes` and advances past it.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let count = usize::try_from(take_varint(bytes)?).ok()?;
        let (tokens, rest) = bytes.split_at_checked(count.checked_mul(size_of::<u64>())?)?;
        *bytes = rest;
        let sorted: Vec<u64> = tokens.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes).collect();
        sorted.is_sorted_by(|previous, next| previous < next).then_some(Self { sorted, buffered: None })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use galoo_proto::Token;

    use super::*;

    fn token(player: usize) -> u64 {
        Token::of(&format!("player-{player}")).0
    }

    /// Adds each player twice.
    fn of(players: Range<usize>) -> PlayerSet {
        let mut set = PlayerSet::default();
        players.clone().chain(players).for_each(|player| set.add(token(player)));
        set
    }

    fn encoded(set: &PlayerSet) -> Vec<u8> {
        let mut bytes = Vec::new();
        set.encode(&mut bytes);
        bytes
    }

    #[test]
    fn a_union_is_exact_in_any_order_and_round_trips() {
        for (left, right) in [(0..0, 0..3_000), (0..100, 50..300), (0..9_000, 8_900..9_100), (0..9_000, 4_000..20_000)]
        {
            let expected = of(0..right.end);
            for (first, second) in [(&left, &right), (&right, &left)] {
                let mut merged = of(first.clone());
                merged.merge(&of(second.clone()));
                assert_eq!(merged.count(), right.end, "{first:?} and {second:?}");
                assert_eq!(merged, expected);

                let bytes = encoded(&merged);
                assert_eq!(bytes, encoded(&expected));
                assert_eq!(PlayerSet::decode(&mut bytes.as_slice()), Some(merged));
            }
        }
        assert_ne!(of(0..2_000), of(1..2_001));
    }

    #[test]
    fn the_sets_of_shards_add_up() {
        let mut all = PlayerSet::default();
        for shard in [0, 1, 3, 2, 3] {
            let mut set = PlayerSet::default();
            (0..10_000).map(token).filter(|token| token >> 62 == shard).for_each(|token| set.add(token));
            all.merge(&PlayerSet::decode(&mut encoded(&set).as_slice()).expect("valid"));
        }
        assert_eq!(all, of(0..10_000));
    }

    #[test]
    fn the_encoding_is_fixed_and_validated() {
        let mut set = PlayerSet::default();
        set.add(0x0201);
        set.add(7);
        let golden = [2, 7, 0, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0];
        assert_eq!(encoded(&set), golden);

        let repeated = [2, 7, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0];
        let too_many = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        for mut invalid in [&golden[..16], &repeated[..], &too_many[..]] {
            assert_eq!(PlayerSet::decode(&mut invalid), None);
        }
    }
}
