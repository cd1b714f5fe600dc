//! Plans the compaction of a topic partition, which removes each record that a later one with the same key supersedes.
//!
//! The partition's leader runs a [`Pass`] in bounded steps, each on a new view:
//!
//! ```text
//! start_offset          clean_offset                    end             end_offset
//!      | keys are distinct | index: each key's last offset | too recent |
//!      |------- sweep: propose the batches that change --->|
//! ```
//!
//! The index has a size limit, which may end a pass early. The next pass then continues from there. A pass is only in
//! memory, and a new leader repeats it. The sweep advances only over batches that need no change, so it reads each of
//! its rewrites again, and a proposal that was lost or outdated is simply planned once more.
//!
//! Invariants:
//! * Records keep their offsets, and the partition's last record is never removed.
//! * Every batch ends with a record. A read from any offset therefore returns a record at or after it, and no consumer
//!   has to handle an empty batch or a gap at the end.
//! * A *tombstone*, which is a record with a null value, is marked with the time by which all earlier records of its
//!   key were removed, and is kept for the topic's tombstone retention from then. A consumer that has read one of those
//!   records has that long to reach the tombstone.
//! * A record without a key, which predates the topic's policy, is kept.

use std::collections::HashMap;

use galoo_proto::{
    Hlc,
    command::{PartitionCompaction, PartitionId, RewritePartition, rewrite_partition::Row, trim_partition::Action},
    pipes::Topic,
    record::{Partition, StoredBatch},
    topic::APPEND_BYTES_MAX,
};
use galoo_records::{BatchBuilder, Header, Record};
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use crate::{Error, Result, view::View};

/// Records younger than this are not compacted unless the topic's maximum lag is shorter. A consumer that keeps up
/// therefore sees every record, which in Kafka follows from the active segment.
const RECENT_MS: u64 = 60_000;
/// The size of the stored batches that one step reads, unless a single batch is larger.
const READ_BYTES_MAX: usize = 1 << 20;
/// The size after decompression at which a step begins no further batch.
const DECODED_BYTES_MAX: usize = 8 << 20;
/// The size before compression at which the remaining records of a batch continue in another batch. The producer may
/// have compressed them better than this module does.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the batches that replace one batch. With it, a command fits one message between nodes.
const REPLACEMENT_BYTES_MAX: usize = APPEND_BYTES_MAX + (1 << 20);
/// The cost of a record in a step, in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum number of keys that a pass indexes. They take 25 MiB.
pub const KEYS_MAX: usize = 900_000;

/// Returns the age in milliseconds below which a topic's records are not compacted.
pub fn lag_ms(topic: &Topic) -> u64 {
    grace_ms(topic).max(topic.compaction_lag_ms_min)
}

/// Returns how long records accumulate before a pass begins, in milliseconds.
pub fn grace_ms(topic: &Topic) -> u64 {
    if topic.compaction_lag_ms_max == 0 { RECENT_MS } else { topic.compaction_lag_ms_max.min(RECENT_MS) }
}

/// The result of one step of a pass.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Run the next step.
    Continue,
    /// Propose this change, and then run the next step, whatever the outcome.
    Propose(Action),
    /// The pass is complete.
    Done,
}

/// One compaction of a partition.
pub struct Pass {
    id: PartitionId,
    tombstone_retention_ms: u64,
    /// The last offset of each key, by its 128-bit hash. Two halves take less space than an aligned `u128`.
    index: HashMap<[u64; 2], u64>,
    keys_max: usize,
    /// The next offset to index.
    indexed: u64,
    /// The next offset to sweep.
    swept: u64,
    /// The offset at which both phases end.
    end: u64,
    /// The earliest mark of the tombstones that remain in the swept batches.
    tombstones_ms: Option<u64>,
    /// The work of the last step: the size of the records that it decoded.
    step_bytes: usize,
}

fn hash(key: &[u8]) -> [u64; 2] {
    let hash = xxh3_128(key);
    [hash as u64, (hash >> 64) as u64]
}

fn unreadable(error: galoo_records::Error) -> Error {
    Error::row("record batch", error)
}

fn records(batch: &StoredBatch) -> Result<impl Iterator<Item = Result<Record>> + use<>> {
    let records = galoo_records::records(&batch.data, batch.base_offset).map_err(unreadable)?;
    Ok(records.map(|record| record.map_err(unreadable)))
}

fn record_bytes(record: &Record) -> usize {
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.as_deref().map_or(0, <[u8]>::len));
    let fields = [&record.key, &record.value].map(|field| field.as_deref().map_or(0, <[u8]>::len));
    RECORD_OVERHEAD_BYTES + headers.chain(fields).sum::<usize>()
}

/// Returns whether a record is a tombstone that may be removed in time.
fn is_tombstone(partition: &Partition, record: &Record) -> bool {
    record.key.is_some() && record.value.is_none() && record.offset + 1 < partition.end_offset
}

impl Pass {
    /// Returns the pass that a partition of a compacted topic needs at `now`, if any. It indexes up to `keys_max` keys.
    ///
    /// A pass reads the whole partition. It is therefore due only when half of the bytes have not been compacted, when
    /// a record has waited for the topic's maximum lag, or when a tombstone has expired.
    pub fn due(view: &View, topic: &Topic, partition: &Partition, now: Hlc, keys_max: usize) -> Result<Option<Self>> {
        assert!(keys_max > 0, "a pass without an index cannot advance");
        let state = partition.compaction.unwrap_or_default();
        let tombstone_retention_ms = topic.effective_tombstone_retention_ms();
        let has_expired = state.tombstones_ms != 0 && state.tombstones_ms + tombstone_retention_ms <= now.millis();

        let age_ms = |batch: &StoredBatch| now.millis().saturating_sub(Hlc(batch.hlc).millis());
        let indexed = state.clean_offset.max(partition.start_offset);
        let lag_ms = lag_ms(topic);
        let oldest = view.record_batches(partition, indexed, 0)?.pop().filter(|oldest| age_ms(oldest) >= lag_ms);
        let mut end = indexed;
        let mut is_due = has_expired;
        if let Some(oldest) = oldest {
            end = view.first_offset_where(partition, |batch| age_ms(batch) < lag_ms)?;
            let end_position =
                view.record_batches(partition, end, 0)?.pop().map_or(partition.position, |at| at.position);
            let clean_bytes = view.partition_bytes(partition)?.saturating_sub(partition.position - oldest.position);
            is_due |= end_position - oldest.position >= clean_bytes && age_ms(&oldest) >= lag_ms + grace_ms(topic);
            is_due |= topic.compaction_lag_ms_max != 0 && age_ms(&oldest) >= topic.compaction_lag_ms_max;
        }
        Ok(is_due.then(|| Self {
            id: partition.id.unwrap_or_default(),
            tombstone_retention_ms,
            index: HashMap::new(),
            keys_max,
            indexed,
            swept: partition.start_offset,
            end,
            tombstones_ms: None,
            step_bytes: 0,
        }))
    }

    /// Returns the size of the records that the last step decoded.
    pub fn step_bytes(&self) -> usize {
        self.step_bytes
    }

    /// Does a bounded amount of work. `view` must not be older than that of the previous step.
    pub fn step(&mut self, view: &View, now: Hlc) -> Result<Step> {
        let partition = view.partition(self.id)?;
        self.step_bytes = 0;
        // The partition has left the shard in a split, or its topic was dropped.
        if partition.end_offset < self.end.max(1) {
            return Ok(Step::Done);
        }

        // Retention may have deleted records since the last step.
        self.indexed = self.indexed.max(partition.start_offset);
        self.swept = self.swept.max(partition.start_offset);
        if self.indexed < self.end {
            self.index_keys(view, &partition)?;
            return Ok(Step::Continue);
        }
        if self.swept < self.end {
            return self.sweep(view, &partition, now);
        }

        let state = partition.compaction.unwrap_or_default();
        let tombstones_ms = self.tombstones_ms.unwrap_or(0);
        if state.clean_offset > self.end || (state.clean_offset, state.tombstones_ms) == (self.end, tombstones_ms) {
            return Ok(Step::Done);
        }
        let compaction =
            PartitionCompaction { clean_offset: self.end, tombstones_ms, ..view.next_compaction(&partition)? };
        Ok(Step::Propose(Action::Rewrite(RewritePartition { compaction: Some(compaction), ..unchanged(&partition) })))
    }

    fn index_keys(&mut self, view: &View, partition: &Partition) -> Result<()> {
        for batch in view.record_batches(partition, self.indexed, READ_BYTES_MAX)? {
            for record in records(&batch)? {
                let record = record?;
                self.step_bytes += record_bytes(&record);
                let Some(key) = record.key.filter(|_| (self.indexed..self.end).contains(&record.offset)) else {
                    continue;
                };
                let key = hash(&key);
                if self.index.len() >= self.keys_max && !self.index.contains_key(&key) {
                    self.end = record.offset;
                    break;
                }
                self.index.insert(key, record.offset);
            }
            self.indexed = batch.end_offset();
            if self.indexed >= self.end || self.step_bytes >= DECODED_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    fn sweep(&mut self, view: &View, partition: &Partition, now: Hlc) -> Result<Step> {
        let mut compaction = view.next_compaction(partition)?;
        let mut rewrite = unchanged(partition);
        let mut stored_bytes = 0;
        // `now` may lag, and an early mark would shorten the retention.
        let mark_ms = now.max(Hlc(view.state().hlc)).millis();
        for batch in view.record_batches(partition, self.swept, READ_BYTES_MAX)? {
            // Pass the gap before the batch. Otherwise each step would make the engine skip all rows that the earlier
            // steps have deleted, which takes quadratic time when no record of a long range remains.
            if rewrite.deleted.is_empty() {
                self.swept = self.swept.max(batch.base_offset);
            }
            if let Some(replacement) = self.replacement(partition, &batch, now, mark_ms)? {
                let bytes: usize = replacement.iter().map(|piece| piece.data.len()).sum();
                // The earlier changes are proposed first, so that a batch that is too large does not block them.
                if stored_bytes + bytes > REPLACEMENT_BYTES_MAX && !rewrite.deleted.is_empty() {
                    break;
                }
                if bytes > REPLACEMENT_BYTES_MAX {
                    let offset = batch.base_offset;
                    let reason = format!("the one at offset {offset} would have {bytes} bytes after compaction");
                    return Err(Error::row("record batch", reason));
                }
                stored_bytes += bytes;
                compaction.removed_bytes += batch.data.len() as i64 - bytes as i64;
                compaction.dense_offset = compaction.dense_offset.max(batch.end_offset());
                rewrite.deleted.push(batch.end_offset() - 1);
                let row =
                    |piece: &StoredBatch| Row { last_offset: piece.end_offset() - 1, batch: piece.encode_to_vec() };
                rewrite.stored.extend(replacement.iter().map(row));
            } else if rewrite.deleted.is_empty() {
                self.swept = batch.end_offset();
                let marks = self.tombstones_ms.into_iter().chain(Some(batch.tombstones_ms).filter(|mark| *mark != 0));
                self.tombstones_ms = marks.min();
            }
            if batch.end_offset() >= self.end || self.step_bytes >= DECODED_BYTES_MAX {
                break;
            }
        }
        if rewrite.deleted.is_empty() {
            return Ok(Step::Continue);
        }
        Ok(Step::Propose(Action::Rewrite(RewritePartition { compaction: Some(compaction), ..rewrite })))
    }

    /// Returns the batches that take the place of `batch`, or `None` if it needs no change.
    fn replacement(
        &mut self,
        partition: &Partition,
        batch: &StoredBatch,
        now: Hlc,
        mark_ms: u64,
    ) -> Result<Option<Vec<StoredBatch>>> {
        let has_expired = batch.tombstones_ms != 0 && batch.tombstones_ms + self.tombstone_retention_ms <= now.millis();
        let is_retained = |record: &Record| {
            let last = record.key.as_deref().and_then(|key| self.index.get(&hash(key)));
            let is_obsolete = last.is_some_and(|last| *last > record.offset) || record.offset < partition.start_offset;
            !(is_obsolete || (has_expired && is_tombstone(partition, record)))
        };
        // A tombstone beyond the index may still have earlier records, so its batch cannot be marked yet.
        let tombstones_ms = match batch.tombstones_ms {
            0 if batch.end_offset() <= self.end => mark_ms,
            marked => marked,
        };

        // Most batches stay as they are, so the first reading encodes nothing.
        let mut decoded_bytes = 0;
        let mut is_complete = true;
        let mut has_tombstones = false;
        for record in records(batch)? {
            let record = record?;
            decoded_bytes += record_bytes(&record);
            is_complete &= is_retained(&record);
            has_tombstones |= is_tombstone(partition, &record);
        }
        let replacement = if is_complete {
            let tombstones_ms = if has_tombstones { tombstones_ms } else { 0 };
            (tombstones_ms != batch.tombstones_ms).then(|| vec![StoredBatch { tombstones_ms, ..batch.clone() }])
        } else {
            let mut pieces = Pieces::of(batch, tombstones_ms)?;
            for record in records(batch)? {
                let record = record?;
                if is_retained(&record) {
                    pieces.push(&record, is_tombstone(partition, &record));
                }
            }
            Some(pieces.finish())
        };
        self.step_bytes += decoded_bytes;
        Ok(replacement)
    }
}

/// Returns a rewrite that changes no batch, and still lacks its compaction state.
fn unchanged(partition: &Partition) -> RewritePartition {
    let start_offset = partition.start_offset;
    RewritePartition { planned_start_offset: start_offset, start_offset, ..RewritePartition::default() }
}

/// Encodes the remaining records of a batch. They usually form one piece.
struct Pieces<'a> {
    original: &'a StoredBatch,
    header: Header,
    /// The mark of a piece with tombstones.
    tombstones_ms: u64,
    /// The records of the current piece, and its row without them.
    open: Option<(BatchBuilder, StoredBatch)>,
    closed: Vec<StoredBatch>,
}

impl<'a> Pieces<'a> {
    fn of(original: &'a StoredBatch, tombstones_ms: u64) -> Result<Self> {
        let header = galoo_records::header(&original.data).map_err(unreadable)?;
        Ok(Self { original, header, tombstones_ms, open: None, closed: Vec::new() })
    }

    fn push(&mut self, record: &Record, is_tombstone: bool) {
        if self.open.as_ref().is_some_and(|(builder, _)| builder.bytes() + record_bytes(record) > PIECE_BYTES_MAX) {
            self.close();
        }
        // A piece inherits the times and the position, so they still never decrease along the partition.
        let (builder, row) = self.open.get_or_insert_with(|| {
            let row = StoredBatch { base_offset: record.offset, tombstones_ms: 0, ..self.original.clone() };
            (BatchBuilder::for_part_of(&self.header), row)
        });
        builder.keep((record.offset - row.base_offset) as u32, record);
        if is_tombstone {
            row.tombstones_ms = self.tombstones_ms;
        }
    }

    fn close(&mut self) {
        if let Some((builder, row)) = self.open.take()
            && let Some((data, header)) = builder.finish_with(self.header.compression)
        {
            self.closed.push(StoredBatch { count: header.offsets, timestamp_max: header.timestamp_max, data, ..row });
        }
    }

    fn finish(mut self) -> Vec<StoredBatch> {
        self.close();
        self.closed
    }
}
