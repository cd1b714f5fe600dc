//! A shard's producers as commands leave them, and the rows that they stand in.
//!
//! Each has a row of its own. But many that are changed in one turn are *packed* into one row, which is newer than their own: those of a busy
//! game are all changed in every turn, and an insert costs the engine the same for one as for a hundred. Who is not changed in the next turn gets its
//! own row then. What is packed is each replica's own matter, and no part of a checksum.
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

/// Producers that are kept in memory behind a turn; beyond it all are let go of, and read again when they are used.
const KNOWN_MAX: usize = 1_024;
/// One with more bytes, nearly all of them its last answer, is read again in each turn.
const KNOWN_BYTES_MAX: usize = 4 << 10;
/// Producers that are packed: fewer are not worth it, and further ones get their own rows.
const PACKED: Range<usize> = 16..KNOWN_MAX / 2;

/// Where a producer is in its table, until the turn ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerSlot(usize);

/// The producers that were used lately.
#[derive(Default)]
pub(in crate::shard) struct Table {
    /// Places by id. A node has a table a shard, and they do not stay in the processor's cache: this is small, and an id lies with its producer.
    places: HashTable<u32>,
    hasher: foldhash::fast::RandomState,
    known: Vec<ProducerEntry>,
    /// Who was changed in this turn.
    changed: Vec<ProducerSlot>,
    /// So many were known when it began.
    known_before: usize,
    /// Who stands in the packed row; `None` until that is read.
    packed: Option<Vec<ProducerSlot>>,
}

struct ProducerEntry {
    id: SmallVec<[u8; 40]>,
    /// `None` of one that the shard does not know, or has evicted.
    producer: Option<record::Producer>,
    is_changed: bool,
}

impl ProducerEntry {
    fn id(&self) -> &str {
        std::str::from_utf8(&self.id).expect("a producer id is valid UTF-8")
    }
}

impl Table {
    fn place(&self, id: &str) -> Option<ProducerSlot> {
        let is_it = |place: &u32| *self.known[*place as usize].id == *id.as_bytes();
        self.places.find(self.hasher.hash_one(id.as_bytes()), is_it).map(|place| ProducerSlot(*place as usize))
    }

    /// Finds a producer, and reads it if it is not in memory.
    pub(super) fn find(&mut self, reader: &dyn Reader, keyspace: Keyspace, id: &str) -> Result<ProducerSlot> {
        if self.packed.is_none() {
            let row = reader.get(Family::Producers, &key::packed_producers(keyspace))?.unwrap_or_default();
            let packed = unpack(&row)?.into_iter().map(|(id, row)| self.add(id, Some(row)));
            self.packed = Some(packed.collect::<Result<_>>()?);
        }
        match self.place(id) {
            Some(place) => Ok(place),
            None => self.add(id, reader.get(Family::Producers, &key::producer(keyspace, id))?.as_deref()),
        }
    }

    fn add(&mut self, id: &str, row: Option<&[u8]>) -> Result<ProducerSlot> {
        let producer = row.map(record::Producer::decode).transpose().map_err(|error| Error::row("producer", error))?;
        let place = u32::try_from(self.known.len()).expect("the size of an apply batch is limited");
        self.known.push(ProducerEntry { id: SmallVec::from_slice(id.as_bytes()), producer, is_changed: false });
        let hash = |place: &u32| self.hasher.hash_one(&*self.known[*place as usize].id);
        self.places.insert_unique(hash(&place), place, hash);
        Ok(ProducerSlot(place as usize))
    }

    pub(super) fn get(&self, place: ProducerSlot) -> Option<&record::Producer> {
        self.known[place.0].producer.as_ref()
    }

    /// Lends a producer that is written at the end of the turn.
    pub(super) fn change(&mut self, place: ProducerSlot) -> &mut Option<record::Producer> {
        let known = &mut self.known[place.0];
        if !std::mem::replace(&mut known.is_changed, true) {
            self.changed.push(place);
        }
        &mut known.producer
    }

    /// Ends a turn: puts what has changed into a batch.
    pub(in crate::shard) fn stage(&mut self, keyspace: Keyspace, batch: &mut WriteBatch) {
        let changed = std::mem::take(&mut self.changed);
        if !changed.is_empty() {
            self.put_rows(keyspace, &changed, batch);
        }
        for place in changed.iter().map(|place| place.0).chain(self.known_before..self.known.len()) {
            let known = &mut self.known[place];
            known.is_changed = false;
            let is_large = |one: &mut record::Producer| !is_of_events(one) && one.encoded_len() > KNOWN_BYTES_MAX;
            if known.producer.take_if(is_large).is_some()
                && let Ok(entry) = self.places.find_entry(self.hasher.hash_one(&*known.id), |at| *at as usize == place)
            {
                entry.remove();
            }
        }
        self.known_before = self.known.len();
        if self.known.len() > KNOWN_MAX {
            *self = Self::default();
        }
    }

    fn put_rows(&mut self, keyspace: Keyspace, changed: &[ProducerSlot], batch: &mut WriteBatch) {
        let before = self.packed.take().unwrap_or_default();
        let mut own: Vec<_> = before.iter().copied().filter(|place| !self.known[place.0].is_changed).collect();
        let (mut packed, mut row) = (Vec::new(), Vec::new());
        for place in changed {
            let ProducerEntry { id, producer, .. } = &self.known[place.0];
            match producer {
                Some(producer)
                    if changed.len() >= PACKED.start && packed.len() < PACKED.end && is_of_events(producer) =>
                {
                    encoding::encode_varint(id.len() as u64, &mut row);
                    row.extend_from_slice(id);
                    encoding::encode_varint(producer.encoded_len() as u64, &mut row);
                    producer.encode_raw(&mut row);
                    packed.push(*place);
                }
                _ => own.push(*place),
            }
        }
        for known in own.iter().map(|place| &self.known[place.0]) {
            let key = key::producer(keyspace, known.id());
            match &known.producer {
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

/// Whether a producer's last answer is to events: that is small, and tells nothing of a player.
fn is_of_events(producer: &record::Producer) -> bool {
    let last = producer.last.as_ref().and_then(|last| last.outcome.as_ref()?.result.as_ref());
    matches!(last, Some(outcome::Result::Appended(_)))
}

/// Reads the packed row: of each producer its id, and what its own row would be.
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
