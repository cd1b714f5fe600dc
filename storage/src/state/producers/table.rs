//! A shard's in-memory producer table and its storage in rows.
//!
//! Each producer normally has its own row. If an apply batch changes many producers, they are *packed* into one row,
//! which supersedes their own rows. Under load, consecutive batches tend to change the same producers, and inserting
//! one row costs the engine about the same whether it holds one producer or a hundred. A packed producer that the next
//! batch does not change is written back to its own row. Packing is local to each replica and does not affect the
//! checksum.
//!
//! ```text
//! packed   (id length varint | id | row length varint | row)*
//! ```

use std::{hash::BuildHasher, ops::Range};

use galoo_proto::{Keyspace, command::outcome, record};
use hashbrown::HashTable;
use prost::{Message, encoding};
use smallvec::SmallVec;

use crate::{
    Error, Result,
    engine::{Family, Reader, WriteBatch},
    key,
};

/// The maximum number of producers cached between apply batches. Above it, the cache is cleared and producers are read
/// again on use.
const CACHED_MAX: usize = 1_024;
/// The maximum encoded size of a cached producer, most of which is its last outcome. A larger one is read again in each
/// apply batch.
const CACHED_BYTES_MAX: usize = 4 << 10;
/// The number of producers in a packed row. Fewer are not worth packing, and any excess get their own rows.
const PACKED: Range<usize> = 16..CACHED_MAX / 2;

/// The index of a producer in its [`Table`], valid until the apply batch ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerSlot(usize);

/// A cache of recently used producers.
#[derive(Default)]
pub(crate) struct Table {
    /// Indexes into `entries`, by id. A node has one table per shard, so the tables do not stay in the CPU cache. To
    /// limit cache misses, this index is small and each id is stored inline with its producer.
    slots: HashTable<u32>,
    hasher: foldhash::fast::RandomState,
    entries: Vec<ProducerEntry>,
    /// The producers changed in the current apply batch.
    changed: Vec<ProducerSlot>,
    /// The length of `entries` at the start of the current apply batch.
    entries_before: usize,
    /// The producers in the packed row, or `None` until that row has been read.
    packed: Option<Vec<ProducerSlot>>,
}

struct ProducerEntry {
    id: SmallVec<u8, 40>,
    /// `None` if the producer is unknown to the shard or has been evicted.
    producer: Option<record::Producer>,
    is_changed: bool,
}

impl ProducerEntry {
    fn id(&self) -> &str {
        std::str::from_utf8(&self.id).expect("a producer id is valid UTF-8")
    }
}

impl Table {
    fn slot(&self, id: &str) -> Option<ProducerSlot> {
        let is_it = |slot: &u32| *self.entries[*slot as usize].id == *id.as_bytes();
        self.slots.find(self.hasher.hash_one(id.as_bytes()), is_it).map(|slot| ProducerSlot(*slot as usize))
    }

    /// Returns a producer's slot, reading the producer from the engine if it is not cached.
    pub(super) fn find(&mut self, reader: &dyn Reader, keyspace: Keyspace, id: &str) -> Result<ProducerSlot> {
        if self.packed.is_none() {
            let row = reader.get(Family::Producers, &key::packed_producers(keyspace))?.unwrap_or_default();
            let packed = unpack(&row)?.into_iter().map(|(id, row)| self.add(id, Some(row)));
            self.packed = Some(packed.collect::<Result<_>>()?);
        }
        match self.slot(id) {
            Some(slot) => Ok(slot),
            None => self.add(id, reader.get(Family::Producers, &key::producer(keyspace, id))?.as_deref()),
        }
    }

    fn add(&mut self, id: &str, row: Option<&[u8]>) -> Result<ProducerSlot> {
        let producer = row.map(record::Producer::decode).transpose().map_err(|error| Error::row("producer", error))?;
        let slot = u32::try_from(self.entries.len()).expect("the size of an apply batch is limited");
        self.entries.push(ProducerEntry { id: SmallVec::from(id.as_bytes()), producer, is_changed: false });
        let hash = |slot: &u32| self.hasher.hash_one(&*self.entries[*slot as usize].id);
        self.slots.insert_unique(hash(&slot), slot, hash);
        Ok(ProducerSlot(slot as usize))
    }

    pub(super) fn get(&self, slot: ProducerSlot) -> Option<&record::Producer> {
        self.entries[slot.0].producer.as_ref()
    }

    /// Borrows a producer mutably and marks it to be written at the end of the apply batch.
    pub(super) fn change(&mut self, slot: ProducerSlot) -> &mut Option<record::Producer> {
        let entry = &mut self.entries[slot.0];
        if !std::mem::replace(&mut entry.is_changed, true) {
            self.changed.push(slot);
        }
        &mut entry.producer
    }

    /// Ends an apply batch by adding the changed producers to `batch`.
    pub(crate) fn stage(&mut self, keyspace: Keyspace, batch: &mut WriteBatch) {
        let changed = std::mem::take(&mut self.changed);
        if !changed.is_empty() {
            self.put_rows(keyspace, &changed, batch);
        }
        for slot in changed.iter().map(|slot| slot.0).chain(self.entries_before..self.entries.len()) {
            let cached = &mut self.entries[slot];
            cached.is_changed = false;
            let is_large =
                |producer: &mut record::Producer| !is_of_events(producer) && producer.encoded_len() > CACHED_BYTES_MAX;
            if cached.producer.take_if(is_large).is_some()
                && let Ok(entry) = self.slots.find_entry(self.hasher.hash_one(&*cached.id), |at| *at as usize == slot)
            {
                entry.remove();
            }
        }
        self.entries_before = self.entries.len();
        if self.entries.len() > CACHED_MAX {
            *self = Self::default();
        }
    }

    fn put_rows(&mut self, keyspace: Keyspace, changed: &[ProducerSlot], batch: &mut WriteBatch) {
        let before = self.packed.take().unwrap_or_default();
        let mut own: Vec<_> = before.iter().copied().filter(|slot| !self.entries[slot.0].is_changed).collect();
        let mut packed = Vec::new();
        let mut row = Vec::new();
        for slot in changed {
            let ProducerEntry { id, producer, .. } = &self.entries[slot.0];
            match producer {
                Some(producer)
                    if changed.len() >= PACKED.start && packed.len() < PACKED.end && is_of_events(producer) =>
                {
                    encoding::encode_varint(id.len() as u64, &mut row);
                    row.extend_from_slice(id);
                    encoding::encode_varint(producer.encoded_len() as u64, &mut row);
                    producer.encode_raw(&mut row);
                    packed.push(*slot);
                }
                _ => own.push(*slot),
            }
        }
        for entry in own.iter().map(|slot| &self.entries[slot.0]) {
            let key = key::producer(keyspace, entry.id());
            match &entry.producer {
                Some(producer) => batch.put(Family::Producers, key, producer.encode_to_vec()),
                None => batch.delete(Family::Producers, key),
            }
        }
        if !packed.is_empty() {
            batch.put(Family::Producers, key::packed_producers(keyspace), row);
        } else if !before.is_empty() {
            batch.delete(Family::Producers, key::packed_producers(keyspace));
        }
        self.packed = Some(packed);
    }
}

/// Returns whether a producer's last outcome is that of an append. Such outcomes are small and contain no player data.
fn is_of_events(producer: &record::Producer) -> bool {
    let last = producer.last.as_ref().and_then(|last| last.outcome.as_ref()?.result.as_ref());
    matches!(last, Some(outcome::Result::Appended(_)))
}

/// Decodes the packed row into each producer's id and the bytes of its individual row.
pub(crate) fn unpack(mut packed: &[u8]) -> Result<Vec<(&str, &[u8])>> {
    fn piece<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = usize::try_from(encoding::decode_varint(rest).ok()?).ok()?;
        rest.split_off(..length)
    }
    let mut all = Vec::new();
    while !packed.is_empty() {
        let id = piece(&mut packed).and_then(|id| std::str::from_utf8(id).ok());
        all.push(id.zip(piece(&mut packed)).ok_or_else(|| Error::row("packed producers", "malformed"))?);
    }
    Ok(all)
}
