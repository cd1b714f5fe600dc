//! An in-memory index from player token to event locations in a chunk.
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

use super::{Run, missing};
use crate::{
    Result,
    engine::{Direction, Family, Reader},
    key,
    lru::Lru,
};

/// The default memory limit for all of a node's chunk indexes, in bytes. Eviction is least recently used.
const INDEXES_BYTES_MAX: usize = 64 << 20;
/// The fixed cost charged per index, in bytes, so that the memory limit also bounds the number of indexes.
const INDEX_BYTES: usize = 1 << 10;
/// The approximate size of a token's hash map entry, in bytes.
const TOKEN_BYTES: usize = 24;

/// The location of an event that may belong to a requested player.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventLocation {
    /// The event's sequence number.
    pub(crate) seq: Seq,
    /// The sequence number of the first event in its run.
    pub(crate) run: Seq,
    /// The event's distance from the first event in its run, in bytes.
    pub(crate) offset: u32,
}

/// An indexed event.
struct IndexEntry {
    time_ms: i64,
    /// The 1-based position of the previous event with the same token, or 0 if there is none.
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
    /// The 1-based position of each token's last event.
    last: HashMap<Token, u32>,
}

impl ChunkIndex {
    /// Indexes the events that `reader` sees and the index does not have yet.
    fn grow(&mut self, reader: &dyn Reader, keyspace: Keyspace, chunk: &record::Chunk) -> Result<()> {
        let next = chunk.first_seq + self.events.len() as u64;
        if next > chunk.last_seq {
            return Ok(());
        }
        let range = key::runs(keyspace, ChunkId(chunk.id), Seq(next));
        let mut rows = reader.rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            let run = Run::of(key, value)?;
            let next = Seq(chunk.first_seq + self.events.len() as u64);
            if run.next_seq() != next {
                return Err(missing(next));
            }
            // Add only complete runs, so that indexing can resume after an error.
            let events: Vec<_> = run.collect::<Result<_>>()?;
            let position = |position: usize| u32::try_from(position).map_err(|_| missing(next));
            position(self.events.len() + events.len())?;
            position(value.len())?;
            self.runs.push(position(self.events.len())?);
            let mut offset = 0;
            for event in events {
                let this = position(self.events.len() + 1)?;
                let before = self.last.insert(Token::of(event.player), this).unwrap_or(0);
                self.events.push(IndexEntry { time_ms: event.time_ms, before, offset: position(offset)? });
                offset += event.bytes();
            }
        }
        let next = chunk.first_seq + self.events.len() as u64;
        if next <= chunk.last_seq { Err(missing(Seq(next))) } else { Ok(()) }
    }

    /// Returns the positions and entries of a token's events in `time_ms`, last position first. Ignores events after
    /// `chunk.last_seq`.
    fn events_of(
        &self,
        chunk: &record::Chunk,
        token: Token,
        time_ms: &Range<i64>,
    ) -> impl Iterator<Item = (u32, &IndexEntry)> {
        let entry =
            |link: u32| link.checked_sub(1).and_then(|position| Some((position, self.events.get(position as usize)?)));
        let last = self.last.get(&token).and_then(|link| entry(*link));
        iter::successors(last, move |(_, event)| entry(event.before)).filter(|(position, event)| {
            chunk.first_seq + u64::from(*position) <= chunk.last_seq && time_ms.contains(&event.time_ms)
        })
    }

    fn location(&self, chunk: &record::Chunk, position: u32, event: &IndexEntry) -> EventLocation {
        let run = self.runs[..self.runs.partition_point(|first| *first <= position)].last().copied().unwrap_or(0);
        let seq = |position: u32| Seq(chunk.first_seq + u64::from(position));
        EventLocation { seq: seq(position), run: seq(run), offset: event.offset }
    }

    fn bytes(&self) -> usize {
        INDEX_BYTES
            + self.events.len() * size_of::<IndexEntry>()
            + self.runs.len() * size_of::<u32>()
            + self.last.len() * TOKEN_BYTES
    }
}

/// Identifies a chunk on this node. Keyspaces are never reused, so a key always refers to the same content.
type ChunkKey = (Keyspace, ChunkId);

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

    /// Returns the locations of the players' events in `time_ms`, in sequence order, up to `chunk.last_seq`.
    ///
    /// The index is keyed by token, so the result may include events of other players with the same token.
    pub(crate) fn find(
        &self,
        reader: &dyn Reader,
        keyspace: Keyspace,
        chunk: &record::Chunk,
        players: &[String],
        time_ms: &Range<i64>,
    ) -> Result<Vec<EventLocation>> {
        let mut found: Vec<_> = self.read(reader, keyspace, chunk, |index| {
            let events = players.iter().flat_map(|player| index.events_of(chunk, Token::of(player), time_ms));
            events.map(|(position, event)| index.location(chunk, position, event)).collect()
        })?;
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Returns the times of the events that [`Self::find`] would locate for one player, in no particular order.
    pub(crate) fn times(
        &self,
        reader: &dyn Reader,
        keyspace: Keyspace,
        chunk: &record::Chunk,
        player: &str,
        time_ms: &Range<i64>,
    ) -> Result<Vec<i64>> {
        self.read(reader, keyspace, chunk, |index| {
            index.events_of(chunk, Token::of(player), time_ms).map(|(_, event)| event.time_ms).collect()
        })
    }

    /// Extends a chunk's index to `chunk.last_seq`, and runs `lookup` on it.
    fn read<T>(
        &self,
        reader: &dyn Reader,
        keyspace: Keyspace,
        chunk: &record::Chunk,
        lookup: impl FnOnce(&ChunkIndex) -> T,
    ) -> Result<T> {
        let key = (keyspace, ChunkId(chunk.id));
        let index = self.open(key);
        let (found, bytes) = {
            let mut index = index.lock().expect("chunk index lock is poisoned");
            index.grow(reader, keyspace, chunk)?;
            (lookup(&index), index.bytes())
        };
        self.lock().put(key, index, bytes);
        Ok(found)
    }
}
