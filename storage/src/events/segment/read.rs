//! An open segment: its footer and the bounds of its runs and pages.
//!
//! | module | job |
//! |---|---|
//! | [`select`] | finds the rows of each run that pass a filter |
//! | [`stored`] | decodes the columns of those rows |
//! | [`output`] | converts them to the columns of a scan |

mod bloom;
mod decoded;
mod output;
mod select;
mod statistics;
mod stored;

use std::{
    collections::BTreeSet,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::{
    array::AsArray,
    datatypes::{DataType, Field, Schema},
};
use galoo_proto::{Keyspace, SegmentId, Token, record};
use parquet::{
    arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    file::metadata::{PageIndexPolicy, ParquetMetaData, ParquetStatisticsPolicy},
};

pub(crate) use self::output::SegmentScan;
pub(super) use self::{decoded::Decoded, select::StoredScan, stored::Wanted};
use super::{
    blocks::{Blocks, OnRead, Origin},
    cold::Object,
    column_names::fixed,
    footer::Contents,
};
use crate::{
    Result,
    scan::{Column, EventFilter},
};

/// The number of rows that a scan decodes at a time.
const BATCH_ROWS: usize = 8_192;
/// If a player spans at most this many pages of each run, a page of the player's events reads all of them.
const FULL_READ_PAGES_MAX: usize = 2;

/// The rows of one page of an integer column, counted from the start of its run, and the bounds of their values.
#[derive(Debug, PartialEq, Eq)]
struct Bounds<T> {
    rows: Range<usize>,
    values: RangeInclusive<T>,
}

/// A row group.
struct Run {
    /// Its rows, counted from the start of the file.
    rows: Range<usize>,
    /// The pages of the token column, in token order. The pages of the event time column have the same rows.
    tokens: Vec<Bounds<u64>>,
    times: Vec<Bounds<i64>>,
}

impl Run {
    /// Returns the event time bounds of the pages that may hold a token.
    fn times_of(&self, token: Token) -> impl Iterator<Item = &RangeInclusive<i64>> {
        let before = self.tokens.partition_point(|page| *page.values.end() < token.0);
        let pages = self.tokens.iter().zip(&self.times).skip(before);
        pages.take_while(move |(page, _)| *page.values.start() <= token.0).map(|(_, times)| &times.values)
    }
}

/// An open segment: its file, footer and page index.
pub(crate) struct SegmentFile {
    blocks: Blocks,
    metadata: ArrowReaderMetadata,
    contents: Contents,
    runs: Vec<Run>,
    id: (Keyspace, SegmentId),
    cache: Decoded,
    /// The segment's minimum and maximum event times.
    times_ms: (i64, i64),
}

impl SegmentFile {
    pub(super) fn open(
        origin: Origin,
        record: &record::Segment,
        cache: Decoded,
        on_read: Option<OnRead>,
    ) -> Result<Self> {
        let id = (origin.keyspace, origin.segment);
        let blocks = Blocks::open(origin, record, on_read)?;
        let options = ArrowReaderOptions::new()
            .with_page_index_policy(PageIndexPolicy::Required)
            .with_size_stats_policy(ParquetStatisticsPolicy::SkipAll)
            .with_skip_arrow_metadata(true);
        let stored = ArrowReaderMetadata::load(&blocks, options.clone())?;
        let file: &ParquetMetaData = stored.metadata();
        let contents = Contents::read(file)?;

        // Event types keep their dictionary, so that each name is looked up once per batch.
        let fields = stored.schema().fields().iter().enumerate().map(|(position, field)| {
            let data_type = match field.data_type() {
                _ if position == fixed::EVENT_TYPE => {
                    DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8))
                }
                DataType::Utf8 => DataType::Utf8View,
                other => other.clone(),
            };
            Field::new(field.name(), data_type, field.is_nullable())
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let metadata = ArrowReaderMetadata::try_new(stored.metadata().clone(), options.with_schema(schema))?;

        let mut runs: Vec<Run> = Vec::with_capacity(file.num_row_groups());
        for (run, group) in file.row_groups().iter().enumerate() {
            let start = runs.last().map_or(0, |previous| previous.rows.end);
            runs.push(Run {
                rows: start..start + usize::try_from(group.num_rows()).unwrap_or(0),
                tokens: in_order(statistics::int_pages(file, run, fixed::TOKEN)),
                times: statistics::int_pages(file, run, fixed::EVENT_TIME),
            });
        }
        Ok(Self { blocks, metadata, contents, runs, id, cache, times_ms: (record.time_min_ms, record.time_max_ms) })
    }

    /// Returns the approximate memory used by the footer, the page index and the CRCs, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let bounds = 2 * self.pages() * size_of::<Bounds<i64>>();
        self.parquet().memory_size() + self.contents.memory_bytes() + bounds + self.blocks.memory_bytes()
    }

    /// Returns the object that a cold segment is read from.
    pub(super) fn object(&self) -> Option<&Arc<Object>> {
        self.blocks.object()
    }

    pub(super) fn contents(&self) -> &Contents {
        &self.contents
    }

    fn parquet(&self) -> &ParquetMetaData {
        self.metadata.metadata()
    }

    /// Returns a CRC-verified byte range of the file.
    pub(crate) fn bytes(&self, offset: u64, length: usize) -> Result<bytes::Bytes> {
        self.blocks.checked(offset, length)
    }

    /// Returns those of `players` that have events in the file, including hidden ones.
    ///
    /// The bloom filters of many runs together let too many players pass to justify a rewrite, so the pages decide.
    pub(crate) fn stored_players(self: Arc<Self>, players: Vec<String>) -> Result<BTreeSet<String>> {
        let filter = Arc::new(EventFilter { players: Some(players), ..EventFilter::default() });
        let mut found = BTreeSet::new();
        for batch in SegmentScan::open(self, &Arc::from([Column::PlayerId]), &filter, None, None)? {
            for player in batch?.column(0).as_string_view().iter().flatten() {
                if !found.contains(player) {
                    found.insert(player.to_owned());
                }
            }
        }
        Ok(found)
    }

    /// Returns the middle of each page's tokens, and its row count.
    pub(crate) fn token_pages(&self) -> impl Iterator<Item = (u64, u64)> {
        let pages = self.runs.iter().flat_map(|run| &run.tokens);
        pages.map(|page| (page.values.start().midpoint(*page.values.end()), page.rows.len() as u64))
    }

    /// Returns the event time bounds of each page that may hold a player's events.
    pub(crate) fn player_times(&self, player: &str) -> Vec<RangeInclusive<i64>> {
        let token = Token::of(player);
        self.runs.iter().flat_map(|run| run.times_of(token)).cloned().collect()
    }

    /// Returns whether a player spans so few pages that reading all of them is faster than searching them.
    pub(crate) fn has_little_of(&self, player: &str) -> bool {
        let token = Token::of(player);
        self.runs.iter().all(|run| run.times_of(token).nth(FULL_READ_PAGES_MAX).is_none())
    }

    fn rows(&self) -> usize {
        self.runs.last().map_or(0, |last| last.rows.end)
    }

    fn pages(&self) -> usize {
        self.runs.iter().map(|run| run.times.len()).sum()
    }
}

/// Converts the token column's signed page bounds to unsigned order, which is the segment's sort order.
///
/// Tokens are `u64` values stored as `i64`, and Parquet's bounds are signed. If the sign changes within a page, its
/// bounds are meaningless and the bounds of the neighbouring pages are used instead.
fn in_order(pages: Vec<Bounds<i64>>) -> Vec<Bounds<u64>> {
    let exact_bounds = |page: &Bounds<i64>| {
        let first = page.values.start().cast_unsigned();
        let last = page.values.end().cast_unsigned();
        (first <= last).then_some((first, last))
    };
    let mut after: Vec<u64> = pages
        .iter()
        .rev()
        .scan(u64::MAX, |next, page| {
            let end = *next;
            *next = exact_bounds(page).map_or(end, |(first, _)| first);
            Some(end)
        })
        .collect();
    after.reverse();
    let mut before = 0;
    let each = pages.into_iter().zip(after).map(|(page, after)| {
        let (first, last) = exact_bounds(&page).unwrap_or((before, after));
        before = exact_bounds(&page).map_or(before, |(_, last)| last);
        Bounds { rows: page.rows, values: first..=last }
    });
    each.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_spanning_the_sign_bit_is_bounded_by_its_neighbours() {
        let high = |token: u64| ((1 << 63) + token).cast_signed();
        let of = |pages: &[RangeInclusive<i64>]| {
            let pages = pages.iter().cloned().enumerate();
            let pages = in_order(pages.map(|(page, values)| Bounds { rows: page..page + 1, values }).collect());
            pages.into_iter().map(|page| page.values).collect::<Vec<_>>()
        };
        let ends = (1 << 63) + 5..=(1 << 63) + 9;
        // As signed integers, the minimum of 7, 2^63 - 1, 2^63 and 2^63 + 4 is 2^63, and the maximum is 2^63 - 1.
        assert_eq!(of(&[1..=6, high(0)..=i64::MAX, high(5)..=high(9)]), [1..=6, 6..=(1 << 63) + 5, ends]);
        let (only, all) = (high(0)..=i64::MAX, 0..=u64::MAX);
        assert_eq!(of(&[only]), [all]);
        assert_eq!(of(&[i64::MIN..=i64::MAX, i64::MIN..=i64::MAX, 7..=9]), [0..=7, 0..=7, 7..=9], "not known");
    }
}
