//! An in-memory index from a key to event locations in a chunk. The key is the player's token, or that of a
//! [property's value](crate::scan::lookup).
//!
//! An index starts at the chunk's first event, or at the first one that no [row file](crate::row_file) has.
//!
//! The first lookup builds the index from the chunk's runs, and later lookups extend it with newer runs. Writes
//! therefore pay nothing, and no event is indexed twice while the index stays cached. Runs are immutable, so one index
//! serves views of any age: lookups ignore indexed events beyond the view's last sequence number.

use std::{
    collections::HashMap,
    iter,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_proto::{ChunkId, Keyspace, Seq, Token, record};

use super::{EventRow, Run, missing};
use crate::{
    Error, Result,
    engine::{Direction, Family, Reader},
    key,
    lru::Lru,
    scan::{
        Effort,
        lookup::{key_in, property_id},
    },
};

/// The default memory limit for all of a node's chunk indexes, in bytes. Eviction is least recently used.
const INDEXES_BYTES_MAX: usize = 64 << 20;
/// The fixed cost charged per index, in bytes, so that the memory limit also bounds the number of indexes.
const INDEX_BYTES: usize = 1 << 10;
/// The approximate size of a token's hash map entry, in bytes.
const TOKEN_BYTES: usize = 24;
/// The approximate memory per indexed event if each has another player, in bytes.
pub const EVENT_BYTES: usize = size_of::<IndexEntry>() + TOKEN_BYTES;
/// Up to this many new events are fetched by point lookups, which find them in the memtable. An iterator first loads a
/// block from every file.
const LOOKUP_EVENTS_MAX: u64 = 256;
/// The work of indexing one event besides reading it, in the unit of [`Effort`].
const INDEXING_EFFORT: usize = 128;

/// A chunk, or a part of one that starts with a run, as a view sees it.
pub(crate) struct IndexedChunk<'v> {
    pub(crate) reader: &'v dyn Reader,
    /// Whether each lookup costs an RPC.
    pub(crate) is_remote: bool,
    pub(crate) keyspace: Keyspace,
    pub(crate) chunk: &'v record::Chunk,
}

/// The location of an event that may have a requested player or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventLocation {
    /// The event's sequence number.
    pub(crate) seq: Seq,
    /// The event time, in Unix milliseconds.
    pub(crate) time_ms: i64,
    /// The sequence number of the first event in its run.
    pub(crate) run: Seq,
    /// The event's distance from the first event in its run, in bytes.
    pub(crate) offset: u32,
}

/// An indexed event.
struct IndexEntry {
    time_ms: i64,
    /// The 1-based position of the previous event with the same key, or 0 if there is none.
    before: u32,
    /// See [`EventLocation::offset`].
    offset: u32,
}

#[derive(Default)]
struct ChunkIndex {
    /// All indexed events in sequence order, starting with the chunk's first.
    events: Vec<IndexEntry>,
    /// The positions in `events` at which runs start.
    runs: Vec<u32>,
    /// The 1-based position of each key's last event.
    last: HashMap<u64, u32>,
}

impl ChunkIndex {
    /// Indexes the events of the chunk that the index does not have yet: by `property`, or by player for `None`.
    fn grow(&mut self, source: &IndexedChunk<'_>, property: Option<&str>, effort: &Effort) -> Result<()> {
        let IndexedChunk { reader, is_remote, keyspace, chunk } = *source;
        let id = ChunkId(chunk.id);
        let mut next = Seq(chunk.first_seq + self.events.len() as u64);
        let count = (chunk.last_seq + 1).saturating_sub(next.0);
        effort.spend(usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(INDEXING_EFFORT))?;

        if count <= LOOKUP_EVENTS_MAX && !is_remote {
            while next.0 <= chunk.last_seq {
                let value = reader.get(Family::Chunks, &key::run(keyspace, id, next))?.ok_or_else(|| missing(next))?;
                effort.spend(value.len())?;
                next = self.add(Run::starting_at(next, &value)?, next, property)?;
            }
        } else if count > 0 {
            let range = key::runs(keyspace, id, next);
            let mut rows = reader.rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
            while next.0 <= chunk.last_seq {
                let (key, value) = rows.next()?.ok_or_else(|| missing(next))?;
                effort.spend(value.len())?;
                next = self.add(Run::of(key, value)?, next, property)?;
            }
        }
        Ok(())
    }

    /// Indexes a run, which must start at `next`. Returns the sequence number after it.
    fn add(&mut self, run: Run<'_>, next: Seq, property: Option<&str>) -> Result<Seq> {
        let first = run.next_seq();
        // Add only complete runs, so that indexing can resume after an error.
        let events: Vec<_> = run.collect::<Result<_>>()?;
        if first != next || events.is_empty() {
            return Err(missing(next));
        }
        let position = |position: usize| u32::try_from(position).map_err(|_| missing(next));
        position(self.events.len() + events.len())?;
        position(events.iter().map(EventRow::bytes).sum())?;
        let key_of = |event: &EventRow<'_>| match property {
            Some(property) => key_in(event.properties, property),
            None => Ok(Some(Token::of(event.player).0)),
        };
        let keys: Vec<Option<u64>> = events.iter().map(key_of).collect::<Result<_>>()?;
        self.runs.push(position(self.events.len())?);
        let mut offset = 0;
        for (event, key) in events.iter().zip(keys) {
            let this = position(self.events.len() + 1)?;
            let before = key.and_then(|key| self.last.insert(key, this)).unwrap_or(0);
            self.events.push(IndexEntry { time_ms: event.time_ms, before, offset: position(offset)? });
            offset += event.bytes();
        }
        Ok(Seq(next.0 + events.len() as u64))
    }

    /// Returns the positions and entries of a key's events in `time_ms`, last position first. Ignores events after
    /// `chunk.last_seq`.
    fn events_of(
        &self,
        chunk: &record::Chunk,
        key: u64,
        time_ms: &Range<i64>,
    ) -> impl Iterator<Item = (u32, &IndexEntry)> {
        let entry =
            |link: u32| link.checked_sub(1).and_then(|position| Some((position, self.events.get(position as usize)?)));
        let last = self.last.get(&key).and_then(|link| entry(*link));
        iter::successors(last, move |(_, event)| entry(event.before)).filter(|(position, event)| {
            chunk.first_seq + u64::from(*position) <= chunk.last_seq && time_ms.contains(&event.time_ms)
        })
    }

    fn location(&self, chunk: &record::Chunk, position: u32, event: &IndexEntry) -> EventLocation {
        let run = self.runs[..self.runs.partition_point(|first| *first <= position)].last().copied().unwrap_or(0);
        let seq = |position: u32| Seq(chunk.first_seq + u64::from(position));
        EventLocation { seq: seq(position), time_ms: event.time_ms, run: seq(run), offset: event.offset }
    }

    fn bytes(&self) -> usize {
        INDEX_BYTES
            + self.events.len() * size_of::<IndexEntry>()
            + self.runs.len() * size_of::<u32>()
            + self.last.len() * TOKEN_BYTES
    }
}

/// Identifies an index by its first event and its property, if it has one. Keyspaces are never reused, so a key always
/// refers to the same content.
type ChunkKey = (Keyspace, Seq, Option<u64>);

/// A node's least-recently-used cache of chunk indexes.
pub struct ChunkIndexes {
    cache: Mutex<Lru<ChunkKey, Arc<Mutex<ChunkIndex>>>>,
}

impl Default for ChunkIndexes {
    fn default() -> Self {
        Self::new(INDEXES_BYTES_MAX)
    }
}

impl ChunkIndexes {
    /// Creates a cache with a limit of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self { cache: Mutex::new(Lru::new(bytes_max)) }
    }

    /// Returns the approximate memory use and the limit, in bytes.
    pub fn memory(&self) -> (usize, usize) {
        let cache = self.lock();
        (cache.size(), cache.size_max())
    }

    fn lock(&self) -> MutexGuard<'_, Lru<ChunkKey, Arc<Mutex<ChunkIndex>>>> {
        self.cache.lock().expect("chunk index cache lock is poisoned")
    }

    /// Returns a chunk's index, creating an empty one if needed. All readers of the chunk share it.
    fn open(&self, chunk: ChunkKey) -> Arc<Mutex<ChunkIndex>> {
        let mut cache = self.lock();
        if let Some(index) = cache.get(&chunk) {
            return index.clone();
        }
        let index = Arc::default();
        cache.put(chunk, Arc::clone(&index), INDEX_BYTES);
        index
    }

    /// Returns the locations of the tokens' events in `time_ms`, in no particular order. Extends the index first.
    pub(crate) fn find(
        &self,
        source: &IndexedChunk<'_>,
        tokens: &[Token],
        time_ms: &Range<i64>,
        effort: &Effort,
    ) -> Result<Vec<EventLocation>> {
        self.locate(source, None, tokens.iter().map(|token| token.0), time_ms, effort)
    }

    /// Like [`Self::find`], for the events whose value of `property` has one of `keys`.
    pub(crate) fn find_values(
        &self,
        source: &IndexedChunk<'_>,
        property: &str,
        keys: &[u64],
        time_ms: &Range<i64>,
    ) -> Result<Vec<EventLocation>> {
        self.locate(source, Some(property), keys.iter().copied(), time_ms, &Effort::unlimited())
    }

    fn locate(
        &self,
        source: &IndexedChunk<'_>,
        property: Option<&str>,
        keys: impl Iterator<Item = u64>,
        time_ms: &Range<i64>,
        effort: &Effort,
    ) -> Result<Vec<EventLocation>> {
        let chunk = source.chunk;
        let key = (source.keyspace, Seq(chunk.first_seq), property.map(property_id));
        let shared = self.open(key);
        // Another read may be building the whole index.
        let mut index = match effort.may_block() {
            true => shared.lock().expect("chunk index lock is poisoned"),
            false => shared.try_lock().map_err(|_| Error::Cancelled)?,
        };
        index.grow(source, property, effort)?;

        let mut found = Vec::new();
        for (position, event) in keys.flat_map(|key| index.events_of(chunk, key, time_ms)) {
            effort.spend(size_of::<EventLocation>())?;
            found.push(index.location(chunk, position, event));
        }
        let bytes = index.bytes();
        drop(index);
        self.lock().put(key, shared, bytes);
        Ok(found)
    }
}
