//! The cursor of a subscription to state changes: a position for each token range that it follows.
//!
//! Its text is the protobuf encoding of [`Encoded`] and the big-endian CRC-32 of that, in URL-safe base64 without
//! padding. It names token ranges instead of shards, so a child shard continues at the position of its parent's range.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use galoo_proto::{Token, TokenRange};
use galoo_storage::changes::ChangePosition;
use prost::Message;

const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint64, tag = "2")]
    origin: u64,
    #[prost(message, repeated, tag = "3")]
    ranges: Vec<EncodedRange>,
}

#[derive(Clone, PartialEq, Message)]
struct EncodedRange {
    #[prost(fixed64, tag = "1")]
    start: u64,
    #[prost(fixed64, tag = "2")]
    end: u64,
    #[prost(uint64, tag = "3")]
    seq: u64,
    #[prost(bytes = "vec", optional, tag = "4")]
    snapshot: Option<Vec<u8>>,
}

/// The positions of disjoint token ranges.
pub(super) type Positions = BTreeMap<TokenRange, ChangePosition>;

/// Returns the value of the range that contains all of `range`.
pub(super) fn containing<T>(values: &BTreeMap<TokenRange, T>, range: TokenRange) -> Option<&T> {
    let (outer, value) = values.range(..=TokenRange { start: range.start, end: u64::MAX }).next_back()?;
    (outer.contains(Token(range.start)) && outer.holds_end_of(&range)).then_some(value)
}

/// How far a subscriber has read a game.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Identifies the cluster and the game's history. It changes when the game is dropped or restored.
    pub(super) origin: u64,
    pub(super) positions: Positions,
}

impl Cursor {
    /// Returns `None` unless the text comes from [`Self::encode`].
    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (message, crc) = bytes.split_last_chunk::<4>()?;
        if crc32fast::hash(message) != u32::from_be_bytes(*crc) {
            return None;
        }
        let encoded = Encoded::decode(message).ok().filter(|encoded| encoded.version == VERSION)?;
        let positions = encoded.ranges.into_iter().map(|EncodedRange { start, end, seq, snapshot }| {
            (TokenRange { start, end }, ChangePosition { seq, snapshot })
        });
        Some(Self { origin: encoded.origin, positions: positions.collect() })
    }

    pub(super) fn encode(&self) -> String {
        let ranges = self.positions.iter().map(|(range, position)| EncodedRange {
            start: range.start,
            end: range.end,
            seq: position.seq,
            snapshot: position.snapshot.clone(),
        });
        let mut bytes = Encoded { version: VERSION, origin: self.origin, ranges: ranges.collect() }.encode_to_vec();
        let crc = crc32fast::hash(&bytes);
        bytes.extend(crc.to_be_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Replaces the positions within `range`.
    pub(super) fn replace(&mut self, range: TokenRange, positions: Positions) {
        let later = self.positions.range(TokenRange { start: range.start, end: 0 }..).map(|(inner, _)| *inner);
        let replaced: Vec<_> = later.take_while(|inner| range.contains(Token(inner.start))).collect();
        for inner in replaced {
            self.positions.remove(&inner);
        }
        self.positions.extend(positions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u64, end: u64) -> TokenRange {
        TokenRange { start, end }
    }

    #[test]
    fn a_cursor_has_a_stable_form_and_any_change_of_its_text_is_noticed() {
        let position = ChangePosition { seq: 5, snapshot: Some(Vec::new()) };
        let cursor = Cursor { origin: 7, positions: Positions::from([(range(1, 0), position)]) };
        let text = cursor.encode();
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        assert_eq!(bytes[..bytes.len() - 4], [8, 1, 16, 7, 26, 13, 9, 1, 0, 0, 0, 0, 0, 0, 0, 24, 5, 34, 0]);
        assert_eq!(Cursor::parse(&text), Some(cursor));
        for at in 0..text.len() {
            let other = if text.as_bytes()[at] == b'A' { 'B' } else { 'A' };
            assert_eq!(Cursor::parse(&text[..at]), None);
            assert_eq!(Cursor::parse(&format!("{}{other}{}", &text[..at], &text[at + 1..])), None);
        }
    }

    #[test]
    fn a_part_of_a_range_inherits_its_position() {
        let positions = |all: &[(u64, u64, u64)]| -> Positions {
            all.iter().map(|&(start, end, seq)| (range(start, end), ChangePosition::after(seq))).collect()
        };
        let mut cursor = Cursor { origin: 1, positions: positions(&[(10, 20, 1), (30, 0, 2)]) };
        let seq_of = |start, end| containing(&cursor.positions, range(start, end)).map(|position| position.seq);
        assert_eq!([seq_of(10, 20), seq_of(15, 20), seq_of(30, 40), seq_of(40, 0)], [1, 1, 2, 2].map(Some));
        assert_eq!([seq_of(0, 10), seq_of(10, 30), seq_of(20, 30), seq_of(10, 0)], [None; 4]);

        cursor.replace(range(30, 0), positions(&[(30, 40, 3), (50, 0, 4)]));
        cursor.replace(range(30, 0), positions(&[(50, 0, 5)]));
        assert_eq!(cursor.positions, positions(&[(10, 20, 1), (50, 0, 5)]));
    }
}
