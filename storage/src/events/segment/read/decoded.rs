//! In-memory caches of decoded segment data, and the scans that they serve.

use std::{
    hash::Hash,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use arrow::{
    array::{AsArray, BooleanArray},
    compute::{concat_batches, filter_record_batch},
    datatypes::TimestampMillisecondType,
    record_batch::RecordBatch,
};
use galoo_proto::{Keyspace, SegmentId};
use xxhash_rust::xxh3::Xxh3;

use super::{BATCH_ROWS, SegmentFile, SegmentScan, StoredScan, Wanted};
use crate::{
    Result,
    lru::{Lookup, Lru, SecondHitCache},
    scan::{
        Column, EventFilter, ReadStats,
        sorted::{SortedEvents, compacted},
    },
    segment::{column_names::fixed, time_index, time_index::TimeIndex},
};

/// The cache key of one minute of a segment. The columns and event types are hashed, because a query can make those
/// lists arbitrarily long.
type MinuteId = (Keyspace, SegmentId, i64, u128);
type CachedBatch<K, V> = Arc<Mutex<SecondHitCache<K, V>>>;

/// The cache key of events in sequence order: their segment, and their address, which makes it unique.
type PartId = (Keyspace, SegmentId, usize);
/// Events in sequence order count as at least this many bytes, which limits the entries that a lookup tests.
const PART_BYTES_MIN: usize = 256 << 10;

/// The caches of decoded data: events by minute, events in sequence order, and time indexes.
#[derive(Clone)]
pub(in crate::events::segment) struct Decoded {
    /// Holds `None` for a minute whose events exceed one batch.
    minutes: CachedBatch<MinuteId, Option<RecordBatch>>,
    parts: Arc<Mutex<Lru<PartId, Arc<SortedEvents>>>>,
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
    pub(in crate::events::segment) fn new(bytes_max: usize) -> Self {
        let minutes = bytes_max / 16;
        let parts = bytes_max / 16 * 7;
        let orders = new_cache(bytes_max - minutes - parts);
        Self { minutes: new_cache(minutes), parts: Arc::new(Mutex::new(Lru::new(parts))), orders }
    }

    /// Evicts the entries of the segments that `wanted` rejects.
    pub(in crate::events::segment) fn retain(&self, wanted: impl Fn(Keyspace, SegmentId) -> bool) {
        lock(&self.minutes).retain(|(keyspace, segment, ..)| wanted(*keyspace, *segment));
        lock(&self.parts).retain(|(keyspace, segment, _)| wanted(*keyspace, *segment));
        lock(&self.orders).retain(|(keyspace, segment)| wanted(*keyspace, *segment));
    }

    /// Returns the approximate combined memory use and the limit, in bytes.
    pub(in crate::events::segment) fn memory(&self) -> (usize, usize) {
        let parts = lock(&self.parts);
        let each = [lock(&self.minutes).sizes(), (parts.size(), parts.size_max()), lock(&self.orders).sizes()];
        each.iter().fold((0, 0), |(all, all_max), (bytes, bytes_max)| (all + bytes, all_max + bytes_max))
    }
}

const MINUTE_MS: i64 = 60_000;

/// The cache of frequently read minutes. A query for "the last 24 hours" starts in the same minute for 60 seconds. It
/// reads that partial minute from events and the rest from a rollup.
impl SegmentFile {
    /// Returns the matching events from the cache, filling it if it admits the read. Returns `None` if the caller must
    /// scan the file.
    pub(crate) fn cached_minute(
        self: &Arc<Self>,
        wanted: &[Column],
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
        if !(is_part && is_little) {
            return Ok(None);
        }

        // The last column has the times, by which each read selects its part of the minute.
        let columns: &Arc<[Column]> = &wanted.iter().cloned().chain([Column::EventTime]).collect();
        let mut hasher = Xxh3::new();
        (columns, &minute.event_types).hash(&mut hasher);
        let id = (self.id.0, self.id.1, start_ms, hasher.digest128());
        let found = lock(&self.cache.minutes).find(&id, None);
        let events = match found {
            Lookup::Hit(events) => events,
            Lookup::Bypass => return Ok(None),
            Lookup::Admit => {
                let mut found = Vec::new();
                let mut rows = 0;
                for batch in SegmentScan::open(self.clone(), columns, &Arc::new(minute), None, reads)? {
                    let batch = batch?;
                    rows += batch.num_rows();
                    if rows > BATCH_ROWS {
                        break;
                    }
                    found.push(batch);
                }
                let joined = || compacted(&concat_batches(&Column::schema(columns), &found)?);
                let events = (rows <= BATCH_ROWS).then(joined).transpose()?;
                let bytes = events.as_ref().map_or(0, RecordBatch::get_array_memory_size) + size_of::<MinuteId>();
                lock(&self.cache.minutes).keep(id, events.clone(), bytes);
                events
            }
        };
        let Some(events) = events else { return Ok(None) };
        let times = events.column(wanted.len()).as_primitive::<TimestampMillisecondType>();
        let events = filter_record_batch(&events, &BooleanArray::from_unary(times, |time| wanted_ms.contains(&time)))?;
        Ok(Some(events.project(&Vec::from_iter(0..wanted.len()))?))
    }
}

/// The cache of the events at which reads in sequence order have ended. A client that pages continues there.
impl SegmentFile {
    /// Returns cached events that pass `filter`, apart from its sequence numbers. Theirs include `seq`.
    pub(crate) fn cached_events(
        &self,
        columns: &[Column],
        filter: &EventFilter,
        seq: u64,
    ) -> Option<Arc<SortedEvents>> {
        let matches = |(keyspace, segment, _): &PartId, events: &Arc<SortedEvents>| {
            (*keyspace, *segment) == self.id
                && events.filter.seqs.contains(&seq)
                && *events.columns == *columns
                && *events.filter == EventFilter { seqs: events.filter.seqs.clone(), ..filter.clone() }
        };
        lock(&self.cache.parts).find(matches).cloned()
    }

    /// Caches events of this segment to which no erasures have been applied, unless they are too large.
    pub(crate) fn cache_events(&self, events: SortedEvents) {
        let bytes = events.bytes().max(PART_BYTES_MIN);
        let bytes_max = lock(&self.cache.parts).size_max();
        if bytes <= bytes_max
            && let Ok(events) = events.compacted()
        {
            let events = Arc::new(events);
            lock(&self.cache.parts).put((self.id.0, self.id.1, Arc::as_ptr(&events).addr()), events, bytes);
        }
    }
}

/// Row selection by time index.
impl SegmentFile {
    /// Returns a sorted superset of the rows in `times_ms`. Returns `None` unless the range is a small part of the segment and
    /// the time index is cached or admitted.
    pub(super) fn rows_at(
        self: &Arc<Self>,
        times_ms: &Range<i64>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Option<Vec<usize>>> {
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
        Ok(order.rows_in(times_ms))
    }

    fn time_order(self: &Arc<Self>, reads: Option<&Arc<ReadStats>>) -> Result<TimeIndex> {
        let wanted = Wanted::columns(&[fixed::EVENT_TIME]);
        let mut all = Vec::with_capacity(self.rows());
        for stored in StoredScan::open(self.clone(), wanted, &Arc::default(), None, reads)? {
            all.extend_from_slice(stored?.ints(fixed::EVENT_TIME));
        }
        assert_eq!(all.len(), self.rows(), "a scan without a filter returns every row");
        Ok(TimeIndex::new(&all))
    }
}
