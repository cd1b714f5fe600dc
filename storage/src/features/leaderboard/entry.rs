//! Scores, and the sort key whose byte order is the order of a leaderboard.
//!
//! ```text
//! sort key   [partition text], nearest f64 (8 bytes), remainder i16, achieved_ms u48, player text, is_float u8
//! ```
//!
//! Only the keys of a partitioned leaderboard start with a partition, whose entries are therefore adjacent.
//!
//! The remainder is the difference between an integer and the nearest float, so that integers and floats compare
//! exactly. Both are encoded to preserve order, and inverted on a descending leaderboard.

use galoo_proto::{
    Hlc,
    data::LeaderboardEntry,
    value::{Leaderboard, Value, leaderboard::Order, value::Kind},
};
use prost::Message;

use crate::{
    Error, Result,
    key::{push_text, take_text, take_u64},
};

const SIGN: u64 = 1 << 63;
const REMAINDER_SIGN: u16 = 1 << 15;
/// The length of a sort key's score and time, in bytes.
pub(super) const FIXED_BYTES: usize = 16;
const TIME_BITS: u32 = 48;
const TIME_MASK: u128 = (1 << TIME_BITS) - 1;

/// An integer or a finite float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Score {
    Int(i64),
    Float(f64),
}

impl Score {
    /// Returns the score of a cell's value, or `None` if the value is not a finite number.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match value.kind {
            Some(Kind::Int(int)) => Some(Self::Int(int)),
            Some(Kind::Float(float)) if float.is_finite() => Some(Self::Float(float)),
            _ => None,
        }
    }

    pub(crate) fn value(self) -> Value {
        let kind = match self {
            Self::Int(int) => Kind::Int(int),
            Self::Float(float) => Kind::Float(float),
        };
        Value { kind: Some(kind) }
    }

    fn nearest(self) -> f64 {
        match self {
            Self::Int(int) => int as f64,
            // Zero has one position, whatever its sign.
            Self::Float(0.0) => 0.0,
            Self::Float(float) => float,
        }
    }

    /// Adds two scores. A sum of integers that overflows becomes a float, and a sum of floats saturates.
    pub(crate) fn plus(self, other: Self) -> Self {
        if let (Self::Int(left), Self::Int(right)) = (self, other)
            && let Some(sum) = left.checked_add(right)
        {
            return Self::Int(sum);
        }
        Self::Float((self.nearest() + other.nearest()).clamp(f64::MIN, f64::MAX))
    }

    /// Subtracts a score, with the overflow rules of [`Self::plus`].
    pub(crate) fn minus(self, other: Self) -> Self {
        if let (Self::Int(left), Self::Int(right)) = (self, other)
            && let Some(difference) = left.checked_sub(right)
        {
            return Self::Int(difference);
        }
        self.plus(Self::Float(-other.nearest()))
    }

    /// Returns a number that is lower for a better score. Its low 48 bits are 0.
    pub(crate) fn position(self, order: Order) -> u128 {
        let nearest = self.nearest();
        let remainder = match self {
            // Floats below 2^63 are at most 1,024 apart.
            Self::Int(int) => (i128::from(int) - nearest as i128) as i16,
            Self::Float(_) => 0,
        };
        let bits = nearest.to_bits();
        let bits = if bits & SIGN == 0 { bits | SIGN } else { !bits };
        let remainder = remainder.cast_unsigned() ^ REMAINDER_SIGN;
        directed((u128::from(bits) << 64) | (u128::from(remainder) << TIME_BITS), order)
    }

    fn at_position(position: u128, order: Order, is_float: bool) -> Self {
        let ascending = directed(position, order);
        let bits = (ascending >> 64) as u64;
        let remainder = (ascending >> TIME_BITS) as u16 ^ REMAINDER_SIGN;
        let nearest = f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN });
        if is_float {
            return Self::Float(nearest);
        }
        Self::Int((nearest as i128).saturating_add(remainder.cast_signed().into()) as i64)
    }
}

fn directed(position: u128, order: Order) -> u128 {
    match order {
        Order::Ascending => position & !TIME_MASK,
        Order::Descending => !position & !TIME_MASK,
    }
}

/// A score and the time at which a player reached it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Standing {
    pub(crate) score: Score,
    pub(crate) achieved_ms: u64,
}

impl Standing {
    /// Encodes a sort key. `partition` must be present exactly if the leaderboard is partitioned.
    pub(crate) fn sort_key(self, order: Order, partition: Option<&str>, player: &str) -> Vec<u8> {
        let mut key = partition_prefix(partition);
        key.reserve(FIXED_BYTES + player.len() + 3);
        key.extend_from_slice(&(self.score.position(order) | u128::from(self.achieved_ms)).to_be_bytes());
        push_text(&mut key, player.as_bytes());
        key.push(matches!(self.score, Score::Float(_)).into());
        key
    }
}

/// Returns the prefix of a partition's sort keys. Without a partition, it is the prefix of all keys.
pub(super) fn partition_prefix(partition: Option<&str>) -> Vec<u8> {
    let mut prefix = Vec::new();
    if let Some(partition) = partition {
        push_text(&mut prefix, partition.as_bytes());
    }
    prefix
}

/// A decoded sort key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SortKey {
    pub(crate) partition: Option<String>,
    pub(crate) standing: Standing,
    pub(crate) player: String,
}

impl SortKey {
    pub(crate) fn parse(mut key: &[u8], definition: &Leaderboard) -> Result<Self> {
        let malformed = || Error::row("leaderboard sort key", "malformed");
        let partition =
            if definition.is_partitioned() { Some(take_text(&mut key).ok_or_else(malformed)?) } else { None };
        let (fixed, mut rest) = key.split_first_chunk::<FIXED_BYTES>().ok_or_else(malformed)?;
        let fixed = u128::from_be_bytes(*fixed);
        let player = take_text(&mut rest).ok_or_else(malformed)?;
        let &[kind @ (0 | 1)] = rest else { return Err(malformed()) };
        let score = Score::at_position(fixed, definition.order(), kind == 1);
        Ok(Self { partition, standing: Standing { score, achieved_ms: (fixed & TIME_MASK) as u64 }, player })
    }
}

/// Identifies an entry within one period of a leaderboard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryId<'a> {
    pub(crate) player: &'a str,
    /// The qualifier of the score's cell if it is the partition, so that a player can have many entries.
    pub(crate) qualifier: Option<&'a str>,
}

impl<'a> EntryId<'a> {
    /// Returns the id of a player's entry in `partition`.
    pub(crate) fn new(definition: &Leaderboard, player: &'a str, partition: Option<&'a str>) -> Self {
        Self { player, qualifier: partition.filter(|_| definition.partition_by_qualifier) }
    }
}

/// Decodes the row of an entry's metadata.
pub(super) fn decode_metadata(row: &[u8]) -> Result<Value> {
    Value::decode(row).map_err(|error| Error::row("leaderboard metadata", error))
}

/// Converts a sort key to the entry that reads return, without its metadata.
pub(super) fn ranked(key: &[u8], definition: &Leaderboard, rank: u64) -> Result<LeaderboardEntry> {
    let SortKey { partition, standing: Standing { score, achieved_ms }, player } = SortKey::parse(key, definition)?;
    let score = Some(score.value());
    let achieved_ms = achieved_ms.cast_signed();
    Ok(LeaderboardEntry { rank, player_id: player, score, achieved_ms, partition, metadata: None })
}

/// A player's entry in one period. Its encoding is both the player's row and the key in the tree of expiries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The time from which the entry is invisible, or [`crate::cell::NEVER`].
    pub(crate) expires: Hlc,
    pub(crate) sort_key: Vec<u8>,
}

impl Entry {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.expires.0.to_be_bytes().as_slice(), self.sort_key.as_slice()].concat()
    }

    pub(crate) fn decode(mut row: &[u8]) -> Result<Self> {
        match take_u64(&mut row) {
            Some(expires) if row.len() > FIXED_BYTES => Ok(Self { expires: Hlc(expires), sort_key: row.to_vec() }),
            _ => Err(Error::row("leaderboard entry", "too short")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Score::*, *};

    #[test]
    fn sort_keys_order_integers_and_floats_exactly() {
        let exact = 1_i64 << 53;
        let rising = [
            Float(f64::MIN),
            Int(i64::MIN),
            Int(i64::MIN + 1),
            Float(-1.5),
            Int(-1),
            Int(0),
            Float(f64::MIN_POSITIVE),
            Float(exact as f64),
            Int(exact + 1),
            Float((exact + 2) as f64),
            Int(i64::MAX - 1),
            Int(i64::MAX),
            Float(i64::MAX as f64),
            Float(f64::MAX),
        ];
        for order in [Order::Ascending, Order::Descending] {
            let standings = rising.map(|score| Standing { score, achieved_ms: (1 << 48) - 1 });
            let keys = standings.map(|standing| standing.sort_key(order, None, "a\0b"));
            let definition = Leaderboard { order: order.into(), ..Leaderboard::default() };
            assert!(keys.windows(2).all(|pair| (pair[0] < pair[1]) == (order == Order::Ascending)), "{order:?}");
            for (standing, key) in standings.into_iter().zip(keys) {
                let expected = SortKey { partition: None, standing, player: "a\0b".to_owned() };
                assert_eq!(SortKey::parse(&key, &definition).expect("parses"), expected);
            }
            assert_eq!(Float(-0.0).position(order), Int(0).position(order));
        }
    }

    #[test]
    fn a_sort_key_has_its_documented_bytes() {
        let standing = Standing { score: Int(1), achieved_ms: 0x0102 };
        let key = standing.sort_key(Order::Descending, None, "a");
        assert_eq!(standing.sort_key(Order::Descending, Some("de"), "a"), [&b"de\0\x01"[..], &key[..]].concat());
        assert_eq!(key, b"\x40\x0f\xff\xff\xff\xff\xff\xff\x7f\xff\0\0\0\0\x01\x02a\0\x01\0");
    }

    #[test]
    fn sums_never_wrap() {
        assert_eq!(Int(2).plus(Int(-3)), Int(-1));
        assert_eq!(Int(2).plus(Float(0.5)), Float(2.5));
        assert_eq!(Int(2).minus(Int(3)), Int(-1));
        assert_eq!(Int(0).minus(Int(i64::MIN)), Float(i64::MAX as f64));
        assert_eq!(Int(i64::MAX).plus(Int(1)), Float(i64::MAX as f64));
        assert_eq!(Float(f64::MAX).plus(Float(f64::MAX)), Float(f64::MAX));
    }
}
