//! In-memory caches of decoded segment data, and the scans that they serve.

use std::{
    hash::Hash,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use arrow::{
    array::{AsArray, BooleanArray, UInt32Array},
    compute::{concat_batches, filter_record_batch, take_record_batch},
    datatypes::{Int64Type, TimestampMillisecondType},
    record_batch::RecordBatch,
};
use galoo_proto::{Keyspace, SegmentId, Seq};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReaderBuilder, RowSelection};
use xxhash_rust::xxh3::Xxh3;

use super::{BATCH_ROWS, SegmentFile, SegmentScan, column, overlaps};
use crate::{
    Result,
    erasure::Erasures,
    lru::{Lookup, SecondHitCache},
    scan::{Column, EventFilter, ReadStats, from_segment, with_own_texts},
    segment::{names, time_index, time_index::TimeIndex},
};

/// The cache key of a player's events in a segment. The last field is a hash of the columns, times and event types.
type PartId = (Keyspace, SegmentId, String, u128);
/// The cache key of one minute of a segment. The columns and event types are hashed, because a query can make those
/// lists arbitrarily long.
type MinuteId = (Keyspace, SegmentId, i64, u128);
type CachedBatch<K, V> = Arc<Mutex<SecondHitCache<K, V>>>;

/// The caches of decoded data: events by player, events by minute, and time indexes.
#[derive(Clone)]
pub(in crate::segment) struct Decoded {
    players: CachedBatch<PartId, RecordBatch>,
    /// Holds `None` for a minute whose events exceed one batch.
    minutes: CachedBatch<MinuteId, Option<RecordBatch>>,
    orders: CachedBatch<(Keyspace, SegmentId), Arc<TimeIndex>>,
}

fn lock<T>(cache: &Mutex<T>) -> MutexGuard<'_, T> {
    cache.lock().expect("decoded cache lock is poisoned")
}

fn new_cache<K: Clone + Eq + Hash, V: Clone>(bytes_max: usize) -> CachedBatch<K, V> {
    Arc::new(Mutex::new(SecondHitCache::new(bytes_max)))
}

impl Decoded {
    /// Creates the caches with a combined limit of `bytes_max` bytes.
    pub(in crate::segment) fn new(bytes_max: usize) -> Self {
        let half = bytes_max / 2;
        let minutes = bytes_max / 32;
        Self { players: new_cache(half), minutes: new_cache(minutes), orders: new_cache(half - minutes) }
    }

    /// Evicts the entries of the segments that `wanted` rejects.
    pub(in crate::segment) fn retain(&self, wanted: impl Fn(Keyspace, SegmentId) -> bool) {
        lock(&self.players).retain(|(keyspace, segment, ..)| wanted(*keyspace, *segment));
        lock(&self.minutes).retain(|(keyspace, segment, ..)| wanted(*keyspace, *segment));
        lock(&self.orders).retain(|(keyspace, segment)| wanted(*keyspace, *segment));
    }

    /// Returns the approximate combined memory use and the limit, in bytes.
    pub(in crate::segment) fn memory(&self) -> (usize, usize) {
        let each = [lock(&self.players).sizes(), lock(&self.minutes).sizes(), lock(&self.orders).sizes()];
        each.iter().fold((0, 0), |(all, all_max), (bytes, bytes_max)| (all + bytes, all_max + bytes_max))
    }
}

/// If a player spans at most this many pages, all of the player's events are read and cached. For larger players, most
/// reads need only a small part, so only the requested part is cached.
const FULL_READ_PAGES_MAX: usize = 2;
/// The maximum number of pages in a cached read: the player's first and last pages, whose time bounds also cover other
/// players, and two more.
const CACHED_PAGES_MAX: usize = 4;
/// One entry may use at most the player cache's limit divided by this value.
const PART_SHARE_MIN: usize = 8;
/// The columns that are cached for a player's complete events, in order.
const CACHED_COLUMNS: [Column; 6] =
    [Column::PlayerId, Column::EventTime, Column::EventType, Column::Seq, Column::IngestHlc, Column::Properties];

impl SegmentFile {
    /// Returns the matching events from a cache, filling it if it admits the read. Returns `None` if the caller must
    /// scan the file.
    pub(crate) fn cached_events(
        &self,
        columns: &[Column],
        filter: &EventFilter,
        hidden: Option<&Erasures>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<RecordBatch>> {
        match (&filter.players, hidden) {
            (Some(_), _) => self.cached_player(columns, filter, hidden, reads),
            (None, None) => self.cached_minute(columns, filter, reads),
            (None, Some(_)) => Ok(None),
        }
    }
}

/// Concatenates batches into one of minimal size. Decoded columns have capacity for a full batch, and their strings
/// keep the source pages alive.
fn compact(columns: &[Column], found: &[RecordBatch]) -> Result<RecordBatch> {
    let events = concat_batches(&Column::schema(columns), found)?;
    let all = UInt32Array::from_iter_values((0..).take(events.num_rows()));
    with_own_texts(&take_record_batch(&events, &all)?)
}

/// The cache of frequently read players.
impl SegmentFile {
    /// Returns whether a player spans so few pages that reading all of them is faster than searching them.
    pub(crate) fn has_little_of(&self, player: &str) -> bool {
        self.pages_of(player).nth(FULL_READ_PAGES_MAX).is_none()
    }

    fn cached_player(
        &self,
        columns: &[Column],
        filter: &EventFilter,
        hidden: Option<&Erasures>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<RecordBatch>> {
        let Some([player]) = filter.players.as_deref() else { return Ok(None) };
        if columns.is_empty() || !filter.conditions.is_empty() || !filter.takes_player(player) {
            return Ok(None);
        }
        if !self.has_little_of(player) {
            let is_plain = hidden.is_none() && filter.seqs == (0..=u64::MAX);
            return if is_plain { self.cached_read(player, columns, filter, reads) } else { Ok(None) };
        }
        let positions: Option<Vec<_>> =
            columns.iter().map(|column| CACHED_COLUMNS.iter().position(|cached| cached == column)).collect();
        let Some(positions) = positions.filter(|_| columns.contains(&Column::Properties)) else { return Ok(None) };
        let all_events = self.cached_read(player, &CACHED_COLUMNS, &EventFilter::default(), reads)?;
        all_events.map(|events| Ok(filter_events(&events, filter, hidden)?.project(&positions)?)).transpose()
    }

    /// Returns a player's events for the filter's times and types, in time order, if this exact read is cached or
    /// admitted.
    fn cached_read(
        &self,
        player: &str,
        columns: &[Column],
        EventFilter { time_ms, event_types, .. }: &EventFilter,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<RecordBatch>> {
        if !self.is_worth_caching(player, time_ms) {
            return Ok(None);
        }
        let mut hasher = Xxh3::new();
        (columns, time_ms, event_types).hash(&mut hasher);
        let id = (self.id.0, self.id.1, player.to_owned(), hasher.digest128());
        match lock(&self.cache.players).find(&id, None) {
            Lookup::Hit(events) => return Ok(Some(events)),
            Lookup::Bypass => return Ok(None),
            Lookup::Admit => {}
        }
        let time_ms = time_ms.clone();
        let event_types = event_types.clone();
        let filter = Arc::new(EventFilter { time_ms, event_types, ..EventFilter::player(player) });
        let found = SegmentScan::open(self, columns, &filter, None, reads)?;
        let found = found.map(|found| from_segment(columns, &found?)).collect::<Result<Vec<_>>>()?;
        let events = compact(columns, &found)?;
        // Charge for the key as well.
        let bytes = events.get_array_memory_size() + player.len() + size_of::<PartId>();
        lock(&self.cache.players).keep(id, events.clone(), bytes);
        Ok(Some(events))
    }

    fn is_worth_caching(&self, player: &str, time_ms: &Range<i64>) -> bool {
        let pages = self.pages_of(player).filter(|page| overlaps(time_ms, &page.values));
        let (count, rows) = pages.fold((0, 0), |(count, rows), page| (count + 1, rows + page.rows.len()));
        // The estimate includes other players' rows, but a player who fills these pages must not evict all others.
        let (_, bytes_max) = lock(&self.cache.players).sizes();
        count <= CACHED_PAGES_MAX && rows.saturating_mul(self.row_bytes) <= bytes_max / PART_SHARE_MIN
    }
}

/// Filters a player's cached events and removes hidden ones.
fn filter_events(events: &RecordBatch, filter: &EventFilter, hidden: Option<&Erasures>) -> Result<RecordBatch> {
    let times = events.column(1).as_primitive::<TimestampMillisecondType>().values();
    let first = times.partition_point(|time| *time < filter.time_ms.start);
    let count = times[first..].partition_point(|time| *time < filter.time_ms.end);
    let events = events.slice(first, count);
    if filter.event_types.is_none() && filter.seqs == (0..=u64::MAX) && hidden.is_none() {
        return Ok(events);
    }
    let players = events.column(0).as_string_view();
    let types = events.column(2).as_string_view();
    let times = events.column(1).as_primitive::<TimestampMillisecondType>().values();
    let seqs = events.column(3).as_primitive::<Int64Type>().values();
    let passes = |row: usize| {
        let player = players.value(row);
        let seq = seqs[row].cast_unsigned();
        filter.takes_type(types.value(row))
            && filter.seqs.contains(&seq)
            && !hidden.is_some_and(|hidden| hidden.hide(player, Seq(seq), times[row]))
    };
    let wanted: BooleanArray = (0..events.num_rows()).map(|row| Some(passes(row))).collect();
    Ok(filter_record_batch(&events, &wanted)?)
}

const MINUTE_MS: i64 = 60_000;

/// The cache of frequently read minutes. A query for "the last 24 hours" starts in the same minute for 60 seconds. It
/// reads that partial minute from events and the rest from a rollup.
impl SegmentFile {
    fn cached_minute(
        &self,
        columns: &[Column],
        filter: &EventFilter,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<RecordBatch>> {
        let wanted_ms = &filter.time_ms;
        let event_types = filter.event_types.clone();
        let start_ms = wanted_ms.start.saturating_sub(wanted_ms.start.rem_euclid(MINUTE_MS));
        let minute = EventFilter {
            time_ms: start_ms..start_ms.saturating_add(MINUTE_MS),
            event_types,
            ..EventFilter::default()
        };
        let is_part = wanted_ms.end <= minute.time_ms.end
            && *filter == EventFilter { time_ms: wanted_ms.clone(), ..minute.clone() };
        let minutes = self.times_ms.1.abs_diff(self.times_ms.0) / MINUTE_MS.cast_unsigned() + 1;
        let is_little = self.rows() as u64 / minutes < BATCH_ROWS as u64 / 2;
        let times = columns.iter().position(|column| *column == Column::EventTime);
        let Some(times) = times.filter(|_| is_part && is_little) else { return Ok(None) };
        let mut hasher = Xxh3::new();
        (columns, &minute.event_types).hash(&mut hasher);
        let id = (self.id.0, self.id.1, start_ms, hasher.digest128());
        let found = lock(&self.cache.minutes).find(&id, None);
        let events = match found {
            Lookup::Hit(events) => events,
            Lookup::Bypass => return Ok(None),
            Lookup::Admit => {
                let found = SegmentScan::open(self, columns, &Arc::new(minute), None, reads)?.take(2);
                let found = found.map(|found| from_segment(columns, &found?)).collect::<Result<Vec<_>>>()?;
                let events = (found.len() < 2).then(|| compact(columns, &found)).transpose()?;
                let bytes = events.as_ref().map_or(0, RecordBatch::get_array_memory_size) + size_of::<MinuteId>();
                lock(&self.cache.minutes).keep(id, events.clone(), bytes);
                events
            }
        };
        let Some(events) = events else { return Ok(None) };
        let times = events.column(times).as_primitive::<TimestampMillisecondType>();
        Ok(Some(filter_record_batch(&events, &BooleanArray::from_unary(times, |time| wanted_ms.contains(&time)))?))
    }
}

/// Row selection by time index.
impl SegmentFile {
    /// Selects a superset of the rows in `times_ms`. Returns `None` unless the range is a small part of the segment and
    /// the time index is cached or admitted.
    pub(super) fn rows_at(
        &self,
        times_ms: &Range<i64>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<RowSelection>> {
        let (first, last) = self.times_ms;
        let wanted = last.min(times_ms.end).saturating_sub(first.max(times_ms.start));
        if wanted > last.saturating_sub(first) / time_index::SHARE_MIN as i64 {
            return Ok(None);
        }
        let bytes = TimeIndex::bytes(self.rows());
        let found = lock(&self.cache.orders).find(&self.id, Some(bytes));
        let order = match found {
            Lookup::Hit(order) => order,
            Lookup::Bypass => return Ok(None),
            Lookup::Admit => {
                let order = Arc::new(self.time_order(reads)?);
                lock(&self.cache.orders).keep(self.id, order.clone(), bytes);
                order
            }
        };
        let Some(rows) = order.rows_in(times_ms) else { return Ok(None) };
        let rows = rows.into_iter().map(|row| row..row + 1);
        Ok(Some(RowSelection::from_consecutive_ranges(rows, self.rows())))
    }

    fn time_order(&self, reads: Option<&Arc<ReadStats>>) -> Result<TimeIndex> {
        let metadata = self.metadata.clone();
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(self.blocks.counting(reads), metadata);
        let times = reader.with_batch_size(BATCH_ROWS).with_projection(self.mask(&[names::EVENT_TIME.to_owned()]));
        let mut all = Vec::with_capacity(self.rows());
        for batch in times.build()? {
            all.extend_from_slice(column(&batch?, names::EVENT_TIME)?.as_primitive::<Int64Type>().values());
        }
        Ok(TimeIndex::new(&all))
    }
}
