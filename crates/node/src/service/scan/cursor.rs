//! Cursors of paged scans. All integers are big-endian.
//!
//! ```text
//! player scan   order u8 (1 forward, 2 backward) | event_time u64 | seq u64
//! game scan     order u8 (3 forward, 4 backward) | (start token u64 | end token u64, exclusive | seq u64) ...
//! ```
//!
//! A cursor holds a logical position, so it stays valid when chunks and segments are rewritten. A game cursor lists the
//! token ranges in progress, in scan order, each with the last sequence number returned. Earlier ranges are complete
//! and later ones are not started. It therefore survives splits: each shard resumes at the position of the range that
//! contains it.

use std::collections::VecDeque;

use galoo_proto::{Seq, TokenRange};
use galoo_storage::{Error, engine::Direction};

use crate::NodeError;

/// The direction of a player scan, which encodes and parses its cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order(pub(super) Direction);

fn number(bytes: &[u8]) -> Result<u64, NodeError> {
    Ok(bytes.try_into().map(u64::from_be_bytes).map_err(|_| Error::Cursor)?)
}

impl Order {
    fn byte(self) -> u8 {
        match self.0 {
            Direction::Forward => 1,
            Direction::Backward => 2,
        }
    }

    /// Encodes the cursor that resumes after the event with this time and sequence number.
    pub(super) fn cursor(self, (time, seq): (u64, u64)) -> Vec<u8> {
        [&[self.byte()][..], &time.to_be_bytes(), &seq.to_be_bytes()].concat()
    }

    /// Parses a cursor of a scan in this direction. An empty cursor means the start of the scan and yields `None`.
    pub(super) fn parse(self, cursor: &[u8]) -> Result<Option<(u64, u64)>, NodeError> {
        match cursor {
            [] => Ok(None),
            [order, position @ ..] if *order == self.byte() => {
                let (time, seq) = position.split_at_checked(8).ok_or(Error::Cursor)?;
                Ok(Some((number(time)?, number(seq)?)))
            }
            _ => Err(Error::Cursor.into()),
        }
    }
}

/// The position of a game scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GameScanPosition {
    direction: Direction,
    /// The token ranges in progress and their last sequence numbers, in scan order. Empty before the first event.
    begun: Vec<(TokenRange, Seq)>,
}

impl GameScanPosition {
    /// Parses a cursor of a scan in `direction`.
    pub(super) fn parse(direction: Direction, cursor: &[u8]) -> Result<Self, NodeError> {
        let Some((order, positions)) = cursor.split_first() else { return Ok(Self { direction, begun: Vec::new() }) };
        let (positions, rest) = positions.as_chunks::<24>();
        if *order != game_byte(direction) || positions.is_empty() || !rest.is_empty() {
            return Err(Error::Cursor.into());
        }
        let parse_position = |bytes: &[u8; 24]| {
            let start = number(&bytes[..8])?;
            let end = number(&bytes[8..16])?;
            Ok((TokenRange { start, end }, Seq(number(&bytes[16..])?)))
        };
        Ok(Self { direction, begun: positions.iter().map(parse_position).collect::<Result<_, NodeError>>()? })
    }

    /// Returns the unfinished shards in scan order, each with the sequence number to resume after.
    pub(super) fn left<S>(&self, shards: Vec<S>, range: impl Fn(&S) -> TokenRange) -> VecDeque<(S, Option<Seq>)> {
        let mut shards: Vec<_> = shards.into_iter().map(|shard| (range(&shard), shard)).collect();
        shards.sort_unstable_by_key(|(range, _)| range.start);
        if self.direction == Direction::Backward {
            shards.reverse();
        }
        let is_done = |range: &TokenRange| match (self.begun.first(), self.direction) {
            (None, _) => false,
            (Some((first, _)), Direction::Forward) => range.start < first.start,
            (Some((first, _)), Direction::Backward) => first.end != 0 && range.start >= first.end,
        };
        let after = |range: &TokenRange| {
            let holds = |outer: &TokenRange| outer.start <= range.start && outer.holds_end_of(range);
            self.begun.iter().find(|(outer, _)| holds(outer)).map(|(_, seq)| *seq)
        };
        let left = shards.into_iter().filter(|(range, _)| !is_done(range));
        left.map(|(range, shard)| (shard, after(&range))).collect()
    }

    /// Encodes the cursor that resumes after the event `read`. `left` holds the shards that remain after the current
    /// one.
    pub(super) fn cursor<S>(
        direction: Direction,
        read: (TokenRange, Seq),
        left: &VecDeque<(S, Option<Seq>)>,
        range: impl Fn(&S) -> TokenRange,
    ) -> Vec<u8> {
        let begun = left.iter().filter_map(|(shard, after)| Some((range(shard), (*after)?)));
        let positions = std::iter::once(read).chain(begun);
        let bytes = positions.flat_map(|(range, seq)| [range.start, range.end, seq.0]).flat_map(u64::to_be_bytes);
        std::iter::once(game_byte(direction)).chain(bytes).collect()
    }
}

fn game_byte(direction: Direction) -> u8 {
    match direction {
        Direction::Forward => 3,
        Direction::Backward => 4,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_cursor_is_valid_only_for_its_own_order() {
        let orders = [Order(Direction::Forward), Order(Direction::Backward)];
        for order in orders {
            let position = ((-5i64).cast_unsigned(), 1 << 40 | 7);
            let cursor = order.cursor(position);
            for other in orders {
                let read = other.parse(&cursor);
                assert_eq!(read.ok(), (other == order).then_some(Some(position)), "{other:?} of {order:?}");
            }
            assert!((1..cursor.len()).all(|end| order.parse(&cursor[..end]).is_err()));
            assert!(order.parse(&[cursor.as_slice(), &[0]].concat()).is_err());
            assert!(GameScanPosition::parse(order.0, &cursor).is_err());
            assert_eq!(order.parse(&[]).expect("the start"), None);
        }
    }

    /// A shard's range and its events as `(token, seq)`, in sequence order.
    type Shard = (TokenRange, Vec<(u64, u64)>);

    /// Reads a page as the service does. Returns it with the next cursor, which is empty at the end.
    fn page(shards: &[Shard], direction: Direction, cursor: &[u8], limit: usize) -> (Vec<(u64, u64)>, Vec<u8>) {
        let position = GameScanPosition::parse(direction, cursor).expect("a cursor");
        let mut left = position.left(shards.to_vec(), |(range, _)| *range);
        let mut page = Vec::new();
        while let Some(((range, mut events), after)) = left.pop_front() {
            match direction {
                Direction::Forward => events.retain(|(_, seq)| after.is_none_or(|after| *seq > after.0)),
                Direction::Backward => {
                    events.retain(|(_, seq)| after.is_none_or(|after| *seq < after.0));
                    events.reverse();
                }
            }
            for event in events {
                page.push(event);
                if page.len() == limit {
                    return (
                        page,
                        GameScanPosition::cursor(direction, (range, Seq(event.1)), &left, |(range, _)| *range),
                    );
                }
            }
        }
        (page, Vec::new())
    }

    proptest! {
        /// Each event is returned exactly once, however shards are split between pages.
        #[test]
        fn a_cursor_stays_valid_when_shards_are_split(
            events in prop::collection::vec(0u64..100, 0..60), splits in prop::collection::vec(1u64..100, 0..8),
            limit in 1usize..9, backward: bool,
        ) {
            let direction = if backward { Direction::Backward } else { Direction::Forward };
            let all: Vec<_> = events.into_iter().zip(1..).collect();
            let mut shards: Vec<Shard> = vec![(TokenRange::FULL, all.clone())];
            let mut found = Vec::new();
            let mut cursor = Vec::new();
            let mut splits = splits.into_iter();
            loop {
                let (events, next) = page(&shards, direction, &cursor, limit);
                found.extend(events);
                if next.is_empty() {
                    break;
                }
                cursor = next;
                if let Some(at) = splits.next()
                    && let Some(index) = shards.iter().position(|(range, _)| range.start < at && range.contains(galoo_proto::Token(at)))
                {
                    let (range, events) = shards.swap_remove(index);
                    let (lower, upper) = events.into_iter().partition(|(token, _)| *token < at);
                    shards.push((TokenRange { end: at, ..range }, lower));
                    shards.push((TokenRange { start: at, ..range }, upper));
                }
            }
            found.sort_unstable_by_key(|(_, seq)| *seq);
            prop_assert_eq!(found, all);
        }
    }
}
