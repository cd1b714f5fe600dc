//! A shard's size, and the token that divides it in half.
//!
//! Events and topic records have exact sizes. Other rows are measured by the engine's files, so their size is that after
//! compression, and includes overwritten and deleted rows until a compaction drops them.

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::array::AsArray;
use galoo_proto::{Keyspace, Token, TokenRange};

use super::{Source, View};
use crate::{
    Result,
    engine::{Engine, Family},
    key::{self, RowKind, Size, TokenAt},
    rollup::Definition,
    scan::{Column, EventFilter},
    shard::row_ranges::StoredRows,
};

/// The approximate limit on the number of chunk events that are sampled. The newest chunks are sampled first.
const EVENTS_MAX: usize = 100_000;
/// Below this number of events, the midpoint of the token range is used, since tokens are uniformly distributed.
const EVENTS_MIN: u64 = 1_000;
/// The number of equal parts of the token range whose rows are measured separately.
const SLICES: u128 = 256;
/// A split by size is worthwhile only if the smaller side gets at least this percentage of the data.
const SMALLER_PERCENT_MIN: u128 = 10;

/// The bytes that a split would distribute. Rows that both shards would keep, such as idempotency keys, are left out:
/// no number of splits would make those smaller.
#[derive(Clone, Debug, Default)]
pub struct DivisibleSize {
    events: u64,
    /// The first token and the size of each part of the other data.
    rows: Vec<(u64, u64)>,
}

impl DivisibleSize {
    /// Returns the total size, in bytes.
    pub fn bytes(&self) -> u64 {
        self.events + self.row_bytes()
    }

    /// Returns the size without the events, in bytes.
    pub fn row_bytes(&self) -> u64 {
        self.rows.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// Returns the number of tokens in a range.
fn length(range: TokenRange) -> u128 {
    u128::from(range.end.wrapping_sub(range.start).wrapping_sub(1)) + 1
}

fn tokens_of(range: TokenRange) -> RangeInclusive<u64> {
    range.start..=range.end.wrapping_sub(1)
}

/// Divides a token range into at most [`SLICES`] parts.
fn slices(range: TokenRange) -> Vec<TokenRange> {
    let count = SLICES.min(length(range));
    // Truncation turns the end of the ring into 0, which is how a range stores it.
    #[expect(clippy::cast_possible_truncation, reason = "see above")]
    let bound = |index: u128| (u128::from(range.start) + length(range) * index / count) as u64;
    (0..count).map(|index| TokenRange { start: bound(index), end: bound(index + 1) }).collect()
}

/// Returns the keys of a token range. `from` returns those of all tokens from the given one on.
fn keys_of(range: TokenRange, from: impl Fn(Token) -> Range<Vec<u8>>) -> Range<Vec<u8>> {
    let Range { start, end } = from(Token(range.start));
    start..if range.end == 0 { end } else { from(Token(range.end)).start }
}

fn player_state_bytes(engine: &dyn Engine, keyspace: Keyspace, range: TokenRange) -> u64 {
    let keys = keys_of(range, |token| key::players_from(keyspace, token));
    engine.file_bytes(Family::Cells, &keys) + engine.file_bytes(Family::History, &keys)
}

/// Returns the first token and the size of the player state of each slice of `range`.
///
/// RocksDB attributes the whole of a file that holds only range tombstones to every range that overlaps it. Moves and
/// splits leave such files. If the slices were measured separately, each would count them again, and an empty shard
/// could seem too large after any number of splits. So each slice gets what it adds to the size of those before it.
fn player_state_by_slice(engine: &dyn Engine, keyspace: Keyspace, range: TokenRange) -> Vec<(u64, u64)> {
    let mut before = 0;
    let measure = |slice: TokenRange| {
        let through = player_state_bytes(engine, keyspace, TokenRange { start: range.start, end: slice.end });
        let bytes = through.saturating_sub(before);
        before += bytes;
        (slice.start, bytes)
    };
    slices(range).into_iter().map(measure).collect()
}

/// Returns the start of the part before which half of `parts` lies, unless the split would be too uneven.
fn balanced_start(mut parts: Vec<(u64, u64)>) -> Option<Token> {
    parts.sort_unstable();
    let total: u128 = parts.iter().map(|(_, bytes)| u128::from(*bytes)).sum();
    let mut before = 0;
    let candidates = parts.chunk_by(|left, right| left.0 == right.0).map(|same| {
        let smaller = u128::min(before, total - before);
        before += same.iter().map(|(_, bytes)| u128::from(*bytes)).sum::<u128>();
        (smaller, same[0].0)
    });
    let (smaller, start) = candidates.max()?;
    (smaller > 0 && smaller * 100 >= total * SMALLER_PERCENT_MIN).then_some(Token(start))
}

impl View {
    /// Estimates the size of all rows other than events, including those that are not flushed yet. `engine` must be the
    /// one that the view was opened from.
    pub fn state_bytes(&self, engine: &dyn Engine) -> u64 {
        let all = key::keyspace_range(self.keyspace);
        // The rows that have left in a split stay in the files for a while, and must not count twice.
        let batches = RowKind::PartitionBatch.all(self.keyspace);
        let own_batches = RowKind::PartitionBatch.range(self.keyspace, None, tokens_of(self.range()));
        let producers = [all.start.clone()..batches.start, own_batches, batches.end..all.end.clone()];

        player_state_bytes(engine, self.keyspace, self.range())
            + producers.iter().map(|keys| engine.file_bytes(Family::Producers, keys)).sum::<u64>()
            + engine.file_bytes(Family::Rollups, &all)
            + engine.file_bytes(Family::Meta, &all)
            + engine.unflushed_bytes(self.keyspace)
    }

    /// Measures the data that a split would distribute, without the state that is not flushed yet.
    pub fn divisible_size(&self, engine: &dyn Engine) -> Result<DivisibleSize> {
        let mut rows = player_state_by_slice(engine, self.keyspace, self.range());
        let mut spread = self.spread_bytes(engine)?;
        for (left, (_, bytes)) in (1..=rows.len() as u64).rev().zip(&mut rows) {
            *bytes += spread / left;
            spread -= spread / left;
        }
        for id in self.partitions()?.into_iter().filter_map(|partition| partition.id) {
            rows.push((id.token().0, self.partition_status(id)?.bytes));
        }

        // After a split, chunks and segments also hold the other shard's events until they are rewritten.
        let sources = self.sources()?;
        let stored_bytes: u128 = sources.iter().map(|source| u128::from(source.bytes())).sum();
        let stored_events: u128 = sources.iter().map(|source| u128::from(source.rows())).sum();
        let events = stored_bytes * u128::from(self.state.events).min(stored_events) / stored_events.max(1);
        Ok(DivisibleSize { events: events.try_into().unwrap_or(u64::MAX), rows })
    }

    /// Returns the size of the rows that count as evenly spread over the shard's tokens: the kinds that are measured by
    /// their files, and the rollups that are grouped by player.
    fn spread_bytes(&self, engine: &dyn Engine) -> Result<u64> {
        let range = self.range();
        let tokens = tokens_of(range);
        let stored = StoredRows::of(self);
        let mut bytes = 0;
        for kind in stored.kinds()?.into_iter().filter(|kind| kind.rules().size == Size::Files) {
            let ranges = stored.ranges(kind, &tokens)?;
            let mut of_kind: u128 =
                ranges.iter().map(|keys| u128::from(engine.file_bytes(Family::Producers, keys))).sum();
            // The outermost partitions of leaderboards may also hold players of the neighbouring shards.
            if kind.rules().token == TokenAt::Partition {
                let shared_bits = TokenAt::Partition.shared_bits();
                let covered = (tokens.end() | shared_bits) - (tokens.start() & !shared_bits);
                of_kind = of_kind * length(range) / (u128::from(covered) + 1);
            }
            bytes += u64::try_from(of_kind).unwrap_or(u64::MAX);
        }
        for rollup in self.rollups()?.iter() {
            let definition = Definition::of_row(rollup)?;
            for tier in (0..definition.tiers.len()).filter(|_| definition.groups_by_player()) {
                let keys = keys_of(range, |token| definition.cells_from(self.keyspace, tier, token));
                bytes += engine.file_bytes(Family::Rollups, &keys);
            }
        }
        Ok(bytes)
    }

    /// Returns a token that divides the shard's data into two roughly equal halves, or `None` if nearly all of it
    /// belongs to one player or topic partition.
    pub fn middle(&self, size: DivisibleSize) -> Result<Option<Token>> {
        if 2 * size.events >= size.bytes() {
            return self.middle_of_events().map(Some);
        }
        // The few events count as evenly spread.
        let slices = slices(self.range());
        let events = slices.iter().map(|slice| (slice.start, size.events / slices.len() as u64));
        Ok(balanced_start(size.rows.iter().copied().chain(events).collect()))
    }

    /// Returns a token in the shard's range that divides its events into two roughly equal halves.
    ///
    /// Segments contribute through their page indexes, so their pages are not read.
    fn middle_of_events(&self) -> Result<Token> {
        let mut weights: Vec<(u64, u64)> = Vec::new();
        let columns = Arc::from([Column::PlayerId]);
        let filter = Arc::new(EventFilter::default());
        let mut looked = 0;
        for source in self.sources()?.iter().rev().filter(|source| source.rows() > 0) {
            match source {
                Source::Segment(segment) => weights.extend(self.file(segment)?.token_pages()),
                Source::Chunk(_) => {
                    for batch in self.source_batches(source, &columns, &filter)? {
                        let batch = batch?;
                        let players = batch.column(0).as_string_view().iter().flatten();
                        weights.extend(players.map(|player| (Token::of(player).0, 1)));
                        looked += batch.num_rows();
                        if looked >= EVENTS_MAX {
                            break;
                        }
                    }
                }
            }
        }
        let range = self.range();
        weights.retain(|(token, _)| range.contains(Token(*token)));
        weights.sort_unstable();
        let all: u64 = weights.iter().map(|(_, events)| events).sum();
        let mut before = 0;
        let middle = weights.iter().find(|(_, events)| {
            before += events;
            before * 2 >= all
        });
        let middle = middle.filter(|(token, _)| all >= EVENTS_MIN && *token > range.start);
        Ok(middle.map_or_else(|| halfway(range), |(token, _)| Token(*token)))
    }

    /// Returns the middle of the shard's token range.
    pub fn middle_token(&self) -> Token {
        halfway(self.range())
    }
}

fn halfway(TokenRange { start, end }: TokenRange) -> Token {
    // The end of the token ring, 2^64, is stored as 0.
    let last = end.wrapping_sub(1);
    Token(start + (last - start) / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{
        WriteBatch,
        rocks::{Options, RocksEngine},
    };

    #[test]
    fn token_ranges_are_split_at_their_midpoint() {
        let of = |start, end| halfway(TokenRange { start, end }).0;
        assert_eq!([of(0, 0), of(4, 8), of(1 << 63, 0), of(7, 9)], [1 << 63, 6, 3 << 62, 8]);
    }

    #[test]
    fn slices_cover_their_range() {
        for range in [TokenRange::FULL, TokenRange { start: 7, end: 10 }, TokenRange { start: u64::MAX - 999, end: 0 }]
        {
            let slices = slices(range);
            assert_eq!((slices[0].start, slices[slices.len() - 1].end), (range.start, range.end));
            assert!(slices.windows(2).all(|pair| pair[0].end == pair[1].start && pair[0].start < pair[1].start));
        }
    }

    #[test]
    fn a_file_of_range_tombstones_counts_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = RocksEngine::open(dir.path(), &Options::default()).expect("opens");
        let keyspace = Keyspace(7);
        let store = |batch| {
            engine.write(batch).expect("writes");
            engine.flush().expect("flushes");
        };
        let measure = |range| {
            let parts = player_state_by_slice(&engine, keyspace, range);
            (parts.iter().map(|(_, bytes)| bytes).sum::<u64>(), balanced_start(parts))
        };

        // A replica that left the node and came back leaves such a file.
        let mut batch = WriteBatch::default();
        batch.delete_range(Family::Cells, key::keyspace_range(keyspace));
        store(batch);
        let file = player_state_bytes(&engine, keyspace, TokenRange::FULL);
        let narrow = TokenRange { start: 1 << 62, end: (1 << 62) + 1_000 };
        assert!(file > 0);
        assert_eq!(player_state_bytes(&engine, keyspace, narrow), file, "RocksDB counts it for every range");
        assert_eq!([measure(TokenRange::FULL), measure(narrow)], [(file, None); 2]);

        // Rows in the first quarter of the ring are still divided at their middle.
        let mut batch = WriteBatch::default();
        for player in 0..16_384_u64 {
            let value = (0..8).flat_map(|part| Token::of(&format!("{player} {part}")).0.to_be_bytes()).collect();
            batch.put(Family::Cells, key::players(keyspace, Token(player << 48)).start, value);
        }
        store(batch);
        let (bytes, middle) = measure(TokenRange::FULL);
        assert!(bytes.abs_diff(player_state_bytes(&engine, keyspace, TokenRange::FULL)) <= file, "{bytes}");
        assert!(middle.is_some_and(|middle| middle.0.abs_diff(1 << 61) <= 1 << 58), "{middle:?}");
    }

    #[test]
    fn a_shard_is_not_split_if_one_part_has_nearly_all_data() {
        let start = |parts: &[(u64, u64)]| balanced_start(parts.to_vec()).map(|token| token.0);
        assert_eq!(start(&[(30, 5), (0, 5), (10, 5), (20, 5)]), Some(20));
        assert_eq!(start(&[(0, 5), (10, 70), (20, 25)]), Some(20), "the large part is isolated");
        assert_eq!(start(&[(0, 5), (10, 90), (20, 5)]), None);
        assert_eq!(start(&[(0, 50), (0, 50), (20, 0)]), None);
        assert_eq!(start(&[(0, 0), (20, 0)]), None);
    }
}
