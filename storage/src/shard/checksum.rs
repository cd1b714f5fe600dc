//! The checksum of a shard's logical content. It is equal on replicas at the same applied index (P5, replicas agree).
//!
//! The hashes of the events' contents are summed, so the result does not depend on which chunk or segment holds an
//! event. Readable player state and the producer table are hashed row by row in key order, whether a producer
//! has its own row or shares one with others.

use std::{collections::BTreeMap, sync::Arc};

use arrow::{
    array::AsArray,
    datatypes::{Int64Type, TimestampMillisecondType, UInt64Type},
};
use galoo_proto::Hlc;
use xxhash_rust::xxh3::Xxh3;

use super::unpack_producers;
use crate::alias::Attribution;
use crate::{
    Error, Result, cell,
    engine::{Direction, Family},
    key, properties,
    properties::Property,
    scan::{Column, EventFilter, Step},
    view::View,
};

/// Bytes of rows that are hashed between two calls to the throttle.
const THROTTLE_BYTES: usize = 256 << 10;

/// A shard's checksum at one applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// The log index of the last command included.
    pub applied: u64,
    /// The number of events included.
    pub events: u64,
    /// The checksum value.
    pub sum: u64,
}

impl Checksum {
    /// The version of the checksum's definition. Nodes compare only checksums of the same version, so increment it
    /// whenever the same content gets another checksum.
    pub const VERSION: u32 = 1;

    /// Computes the checksum. Reads the entire shard.
    pub fn of(view: &View) -> Result<Self> {
        Self::throttled(view, &mut |_| Step::Continue)
    }

    /// Like [`Checksum::of`], but calls `throttle` regularly with the approximate stored bytes read meanwhile.
    ///
    /// `throttle` may block, or cancel the computation with [`Error::Cancelled`].
    pub fn throttled(view: &View, throttle: &mut dyn FnMut(usize) -> Step) -> Result<Self> {
        let view = &view.attributed(Attribution::Stored);
        let columns = Column::event(None);
        let filter = Arc::new(EventFilter::default());
        let mut events = 0;
        let mut sum = 0u64;
        for source in view.sources()? {
            // An object never changes, so a cold segment without hidden events is downloaded only once.
            let object = view.cold_object(source);
            let object = if object.is_some() && view.reads_all_of(source)? { object } else { None };
            if let Some(cached) = object.as_ref().and_then(|object| object.events_hash.get()) {
                (events, sum) = (events + source.rows(), sum.wrapping_add(*cached));
                continue;
            }
            let before = events;
            let sum_before = sum;
            for batch in view.source_batches(source, &columns, &filter)? {
                let batch = batch?;
                let text = |column: usize| batch.column(column).as_string_view();
                let players = text(0);
                let types = text(2);
                let objects = text(5);
                let times = batch.column(1).as_primitive::<TimestampMillisecondType>();
                let seqs = batch.column(3).as_primitive::<Int64Type>();
                let hlcs = batch.column(4).as_primitive::<UInt64Type>();
                for row in 0..batch.num_rows() {
                    let mut hash = Xxh3::new();
                    hash.update(&seqs.value(row).to_le_bytes());
                    hash.update(&times.value(row).to_le_bytes());
                    hash.update(&hlcs.value(row).to_le_bytes());
                    hash_text(&mut hash, players.value(row));
                    hash_text(&mut hash, types.value(row));
                    let object = object_hash(objects.value(row))?;
                    hash.update(&object.to_le_bytes());
                    sum = sum.wrapping_add(hash.digest());
                }
                events += batch.num_rows() as u64;
                let bytes = source.bytes().saturating_mul(batch.num_rows() as u64) / source.rows().max(1);
                charge(throttle, usize::try_from(bytes).unwrap_or(usize::MAX))?;
            }
            let read = events - before;
            let rows = source.rows();
            assert!(
                read == rows || (read < rows && !view.reads_all_of(source)?),
                "INV-S4: read {read} events from a source that has {rows}"
            );
            if let Some(object) = object {
                object.events_hash.get_or_init(|| sum.wrapping_sub(sum_before));
            }
        }
        let sum = sum.wrapping_add(rows_hash(view, throttle)?).wrapping_add(view.state().last_seq);
        Ok(Self { applied: view.state().applied, events, sum })
    }
}

fn charge(throttle: &mut dyn FnMut(usize) -> Step, bytes: usize) -> Result<()> {
    match throttle(bytes) {
        Step::Continue => Ok(()),
        Step::Cancel => Err(Error::Cancelled),
    }
}

/// Hashes player state and producers, row by row.
fn rows_hash(view: &View, throttle: &mut dyn FnMut(usize) -> Step) -> Result<u64> {
    let keyspace = view.keyspace();
    let gc = Hlc(view.state().gc_hlc);
    let mut hash = Xxh3::new();
    let mut add = |key: &[u8], value: &[u8]| {
        // Skip the keyspace prefix, which is local to the node.
        hash.update(&key[8..]);
        hash.update(&(value.len() as u64).to_le_bytes());
        hash.update(value);
    };
    let range = key::keyspace_range(keyspace);
    let mut uncharged = 0;
    for family in [Family::Cells, Family::History] {
        let mut rows = view.reader().rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            // Replicas drop unreadable versions at different times, so those must not be hashed.
            if cell::is_readable(family, value, gc) {
                add(key, value);
            }
            uncharged += key.len() + value.len();
            if uncharged >= THROTTLE_BYTES {
                charge(throttle, std::mem::take(&mut uncharged))?;
            }
        }
    }
    let packed_key = key::packed_producers(keyspace);
    let packed = view.reader().get(Family::Producers, &packed_key)?.unwrap_or_default();
    let own = |(id, row)| (key::producer(keyspace, id), row);
    let mut packed: BTreeMap<_, _> = unpack_producers(&packed)?.into_iter().map(own).collect();
    // Replicas also delete the expired blocks of moves at different times.
    let expired = key::moved_block(keyspace, 0)..key::moved_block(keyspace, view.state().expired_move_blocks);
    let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    while let Some((key, value)) = rows.next()? {
        // The packed row sorts after all individual producer rows, so this loop drains every packed producer.
        let mut is_newest = key != packed_key;
        while let Some(first) = packed.first_entry().filter(|first| first.key().as_slice() <= key) {
            let (its_key, row) = first.remove_entry();
            is_newest &= its_key != key;
            add(&its_key, row);
        }
        if is_newest && !(expired.start.as_slice()..expired.end.as_slice()).contains(&key) {
            add(key, value);
        }
        uncharged += key.len() + value.len();
        if uncharged >= THROTTLE_BYTES {
            charge(throttle, std::mem::take(&mut uncharged))?;
        }
    }
    Ok(hash.digest())
}

fn hash_text(hash: &mut Xxh3, text: &str) {
    hash.update(&(text.len() as u64).to_le_bytes());
    hash.update(text.as_bytes());
}

/// Hashes the content of a JSON object, ignoring member order and the spelling of numbers and strings.
pub(crate) fn object_hash(json: &str) -> Result<u64> {
    let mut sum = 0u64;
    for member in properties::members(json) {
        let (name, raw) = member?;
        let Some(value) = Property::parse(raw) else { continue };
        let mut hash = Xxh3::new();
        hash_text(&mut hash, &name);
        hash.update(&[value.kind().0]);
        hash_text(&mut hash, &value.text());
        sum = sum.wrapping_add(hash.digest());
    }
    Ok(sum)
}
