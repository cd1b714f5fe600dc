//! The commands that append to, trim and rewrite topic partitions.
//!
//! A partition is a log of opaque record batches. All its rows have one token, so a split moves it as a whole. Batches
//! of idempotent producers are deduplicated under Kafka's rules. No command reads a batch, so a
//! [compaction](crate::topic_compaction) step carries the new rows and the new size.

use galoo_proto::{
    command::{
        AppendRecords, BatchResult, Outcome, PartitionCompaction, PartitionId, ProducerSequence, RecordBatch,
        RecordsAppended, RewritePartition, TrimPartition, batch_result::Status, outcome, rejection::Reason,
        trim_partition::Action,
    },
    record::{Partition, PartitionProducer, StoredBatch, partition_producer::Recent},
    topic::PARTITION_PRODUCERS_MAX,
};
use prost::Message;

use crate::{
    Result,
    engine::Family,
    key::{self, RowKind},
    shard::{apply_batch::ApplyBatch, decoded, done, rejected},
};

/// The number of a producer's latest batches that are recognized as repeats. Clients keep at most five in flight.
const RECENT_BATCHES: usize = 5;
/// Sequence numbers wrap around at this value.
const SEQUENCE_END: u64 = 1 << 31;

fn result(status: Status, base_offset: u64) -> BatchResult {
    BatchResult { status: status.into(), base_offset }
}

/// Returns the result of a batch that must not be stored, given what the partition knows about its producer.
fn sequence_rejection(
    stored: Option<&PartitionProducer>,
    sequence: ProducerSequence,
    count: u32,
) -> Option<BatchResult> {
    let expected = match stored {
        Some(stored) if sequence.epoch < stored.epoch => return Some(result(Status::Fenced, 0)),
        Some(stored) if sequence.epoch == stored.epoch => {
            let is_same = |recent: &&Recent| (recent.first, recent.count) == (sequence.first, count);
            if let Some(first) = stored.recent.iter().find(is_same) {
                return Some(result(Status::Duplicate, first.base_offset));
            }
            stored.recent.last().map_or(0, |last| (u64::from(last.first) + u64::from(last.count)) % SEQUENCE_END)
        }
        _ => 0,
    };
    (u64::from(sequence.first) != expected).then(|| result(Status::OutOfOrder, 0))
}

impl ApplyBatch {
    fn partition(&self, id: PartitionId) -> Result<Option<Partition>> {
        decoded("partition", self.get(Family::Producers, &key::partition(self.keyspace, id))?)
    }

    /// Returns a rejection if the shard does not own the partition.
    fn reroute_partition(&self, id: PartitionId) -> Option<Outcome> {
        let detail = || format!("partition {} of topic {} is not in the shard's range", id.index, id.topic);
        (!self.owns(id.token())).then(|| rejected(Reason::Reroute, 0, detail()))
    }

    pub(crate) fn append_records(&mut self, append: AppendRecords) -> Result<Outcome> {
        let id = append.partition.unwrap_or_default();
        if let Some(rejected) = self.reroute_partition(id) {
            return Ok(rejected);
        }
        let new = || Partition { id: Some(id), timestamp_max: i64::MIN, ..Partition::default() };
        let mut partition = self.partition(id)?.unwrap_or_else(new);
        let mut is_repeat = false;
        if let Some(mark) = append.pipe {
            let key = key::partition_row(self.keyspace, RowKind::PartitionPipe, id, mark.pipe);
            let last: Option<u64> = decoded("pipe mark", self.get(Family::Producers, &key)?)?;
            is_repeat = last.is_some_and(|last| mark.number <= last);
            if !is_repeat {
                self.set(Family::Producers, key, mark.number.encode_to_vec());
            }
        }
        let mut results = Vec::with_capacity(append.batches.len());
        for batch in append.batches {
            let refused = match batch.sequence {
                _ if is_repeat => Some(result(Status::Duplicate, 0)),
                Some(sequence) => self.advance_producer(&mut partition, sequence, batch.count, append.created_hlc)?,
                None => None,
            };
            results.push(refused.unwrap_or_else(|| self.store_batch(&mut partition, batch)));
        }
        self.set(Family::Producers, key::partition(self.keyspace, id), partition.encode_to_vec());
        let appended = RecordsAppended { results, start_offset: partition.start_offset };
        Ok(Outcome { result: Some(outcome::Result::RecordsAppended(appended)) })
    }

    /// Records a batch as its producer's latest, or returns the result of a batch that must not be stored.
    fn advance_producer(
        &mut self,
        partition: &mut Partition,
        sequence: ProducerSequence,
        count: u32,
        created_hlc: u64,
    ) -> Result<Option<BatchResult>> {
        let id = partition.id.unwrap_or_default();
        let key = key::partition_row(self.keyspace, RowKind::PartitionProducer, id, sequence.producer);
        let stored: Option<PartitionProducer> = decoded("partition producer", self.get(Family::Producers, &key)?)?;
        // Producer ids are timestamps. A producer that the partition may have forgotten, or that wrote to an earlier
        // topic with the same name, continues at any sequence number. Any other starts at 0, so that its second batch
        // cannot overtake its first.
        let may_continue = stored.is_none() && sequence.producer <= partition.forgotten_through.max(created_hlc);
        if !may_continue && let Some(refused) = sequence_rejection(stored.as_ref(), sequence, count) {
            return Ok(Some(refused));
        }
        if stored.is_none() {
            if partition.producers >= PARTITION_PRODUCERS_MAX {
                return Ok(Some(result(Status::TooManyProducers, 0)));
            }
            partition.producers += 1;
        }
        let mut recent = stored.filter(|stored| stored.epoch == sequence.epoch).unwrap_or_default().recent;
        recent.push(Recent { first: sequence.first, count, base_offset: partition.end_offset });
        recent.drain(..recent.len().saturating_sub(RECENT_BATCHES));
        let producer = PartitionProducer { id: sequence.producer, epoch: sequence.epoch, recent, hlc: self.hlc.0 };
        self.set(Family::Producers, key, producer.encode_to_vec());
        Ok(None)
    }

    fn store_batch(&mut self, partition: &mut Partition, batch: RecordBatch) -> BatchResult {
        let id = partition.id.unwrap_or_default();
        let base_offset = partition.end_offset;
        let count = batch.count.max(1);
        self.recent.note(1, || id.token());
        partition.end_offset += u64::from(count);
        partition.timestamp_max = partition.timestamp_max.max(batch.timestamp_max);
        let position = partition.position;
        partition.position += batch.data.len() as u64;
        let stored = StoredBatch {
            base_offset,
            count,
            hlc: self.hlc.0,
            timestamp_max: batch.timestamp_max,
            running_timestamp_max: partition.timestamp_max,
            position,
            data: batch.data,
            tombstones_ms: 0,
        };
        let key = key::partition_row(self.keyspace, RowKind::PartitionBatch, id, partition.end_offset - 1);
        self.put(Family::Producers, key, stored.encode_to_vec());
        result(Status::Stored, base_offset)
    }

    /// Deletes the batches that end before `offset`.
    fn advance_start(&mut self, partition: &mut Partition, offset: u64) {
        let offset = offset.min(partition.end_offset);
        if offset > partition.start_offset {
            let id = partition.id.unwrap_or_default();
            let key = |offset| key::partition_row(self.keyspace, RowKind::PartitionBatch, id, offset);
            let deleted = key(partition.start_offset)..key(offset);
            self.delete_range(Family::Producers, deleted);
            partition.start_offset = offset;
        }
    }

    /// Applies a rewrite, unless the batches that it was planned from may have changed.
    fn rewrite_partition(&mut self, partition: &mut Partition, rewrite: RewritePartition) {
        let revision = |compaction: Option<PartitionCompaction>| compaction.unwrap_or_default().revision;
        let is_next = revision(rewrite.compaction) == revision(partition.compaction) + 1;
        if !is_next || rewrite.planned_start_offset != partition.start_offset {
            return;
        }
        self.advance_start(partition, rewrite.start_offset);
        let keyspace = self.keyspace;
        let id = partition.id.unwrap_or_default();
        let key = |last_offset| key::partition_row(keyspace, RowKind::PartitionBatch, id, last_offset);
        for last_offset in rewrite.deleted {
            self.delete(Family::Producers, key(last_offset));
        }
        for row in rewrite.stored {
            self.put(Family::Producers, key(row.last_offset), row.batch);
        }
        partition.compaction = rewrite.compaction;
    }

    pub(crate) fn trim_partition(&mut self, trim: TrimPartition) -> Result<Outcome> {
        let keyspace = self.keyspace;
        let id = trim.partition.unwrap_or_default();
        if let Some(rejected) = self.reroute_partition(id) {
            return Ok(rejected);
        }
        let (Some(mut partition), Some(action)) = (self.partition(id)?, trim.action) else { return Ok(done(false)) };
        let before = partition;
        match action {
            Action::Delete(_) => {
                for kind in RowKind::of_feature(key::Feature::Topics) {
                    self.delete_range(Family::Producers, key::partition_rows(keyspace, kind, id));
                }
                // Later commands must not see the deleted ranges.
                self.write_now();
                return Ok(done(true));
            }
            // The size of a compacted partition is stored, so only a rewrite can trim it. The caller plans again.
            Action::BeforeOffset(_) if partition.compaction.is_some() => {}
            Action::BeforeOffset(offset) => self.advance_start(&mut partition, offset),
            Action::Rewrite(rewrite) if self.format >= 12 => self.rewrite_partition(&mut partition, rewrite),
            Action::Rewrite(_) => return Ok(done(false)),
            Action::Forget(forget) => {
                for producer in forget.producers {
                    let key = key::partition_row(keyspace, RowKind::PartitionProducer, id, producer);
                    let stored: Option<PartitionProducer> =
                        decoded("partition producer", self.get(Family::Producers, &key)?)?;
                    if stored.is_some_and(|stored| stored.hlc <= forget.idle_since) {
                        self.unset(Family::Producers, key);
                        partition.producers -= 1;
                        // A client may invent its id, which must not make every later producer look forgotten.
                        partition.forgotten_through = partition.forgotten_through.max(producer.min(self.hlc.0));
                    }
                }
            }
        }
        self.set(Family::Producers, key::partition(keyspace, id), partition.encode_to_vec());
        Ok(done(partition != before))
    }
}
