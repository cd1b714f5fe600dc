//! Reads topic partitions, and decides which of their records and producers have expired.

use std::ops::{ControlFlow, Range};

use galoo_proto::{
    Hlc,
    command::{
        PartitionCompaction, PartitionId, RewritePartition,
        trim_partition::{Action, Forget},
    },
    pipes::{PartitionStatus, Topic},
    record::{Partition, PartitionProducer, StoredBatch},
    topic::{PARTITION_PRODUCERS_MAX, retention_slack_ms},
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family},
    key::{self, RowKind},
    shard::decoded,
    view::View,
};

/// A partition forgets an idempotent producer that has been idle for this long, as Kafka does.
const PRODUCER_IDLE_MS: u64 = 86_400_000;
/// Maximum number of producers that one command forgets.
const FORGOTTEN_MAX: usize = 4_096;
/// The size of the batches that one command deletes from the start of a compacted partition.
const TRIM_BYTES_MAX: usize = 4 << 20;

impl View {
    /// Decodes the rows of a range in order, until `visit` breaks.
    fn visit_rows<M: Message + Default>(
        &self,
        range: &Range<Vec<u8>>,
        mut visit: impl FnMut(M) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while let Some((_, row)) = rows.next()? {
            if visit(M::decode(row).map_err(|error| Error::row("partition row", error))?).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn all_rows<M: Message + Default>(&self, range: &Range<Vec<u8>>) -> Result<Vec<M>> {
        let mut all = Vec::new();
        self.visit_rows(range, |row| {
            all.push(row);
            ControlFlow::Continue(())
        })?;
        Ok(all)
    }

    /// Visits the batches from the one that contains `offset`.
    fn visit_batches(
        &self,
        id: PartitionId,
        offset: u64,
        visit: impl FnMut(StoredBatch) -> ControlFlow<()>,
    ) -> Result<()> {
        let start = key::partition_row(self.keyspace, RowKind::PartitionBatch, id, offset);
        self.visit_rows(&(start..key::partition_rows(self.keyspace, RowKind::PartitionBatch, id).end), visit)
    }

    /// Returns the state of a partition. One that has never been written is empty.
    pub fn partition(&self, id: PartitionId) -> Result<Partition> {
        let stored = decoded("partition", self.reader.get(Family::Producers, &key::partition(self.keyspace, id))?)?;
        Ok(stored.unwrap_or(Partition { id: Some(id), ..Partition::default() }))
    }

    /// Returns the state of all partitions in the shard.
    pub fn partitions(&self) -> Result<Vec<Partition>> {
        self.all_rows(&RowKind::Partition.all(self.keyspace))
    }

    /// Returns a partition's offsets and size.
    pub fn partition_status(&self, id: PartitionId) -> Result<PartitionStatus> {
        let partition = self.partition(id)?;
        let bytes = self.partition_bytes(&partition)?;
        Ok(PartitionStatus { start_offset: partition.start_offset, end_offset: partition.end_offset, bytes })
    }

    /// Returns the size of a partition's batches.
    pub(crate) fn partition_bytes(&self, partition: &Partition) -> Result<u64> {
        if let Some(compaction) = partition.compaction {
            return Ok(partition.position.saturating_add_signed(-compaction.removed_bytes));
        }
        let first = self.record_batches(partition, partition.start_offset, 0)?;
        Ok(first.first().map_or(0, |first| partition.position - first.position))
    }

    /// Returns the compaction state after a rewrite that changes no batch.
    pub(crate) fn next_compaction(&self, partition: &Partition) -> Result<PartitionCompaction> {
        let current = partition.compaction.unwrap_or_default();
        let removed_bytes = partition.position.cast_signed() - self.partition_bytes(partition)?.cast_signed();
        Ok(PartitionCompaction { revision: current.revision + 1, removed_bytes, ..current })
    }

    /// Returns the batches from the first one with a record at or after `offset`: that one, and as many more as fit in
    /// `bytes_max`. The result is empty if and only if the offset is outside the partition.
    pub fn record_batches(&self, partition: &Partition, offset: u64, bytes_max: usize) -> Result<Vec<StoredBatch>> {
        let mut batches = Vec::new();
        let mut bytes = 0;
        if !(partition.start_offset..partition.end_offset).contains(&offset) {
            return Ok(batches);
        }
        self.visit_batches(partition.id.unwrap_or_default(), offset, |batch| {
            bytes += batch.data.len();
            if batches.is_empty() || bytes <= bytes_max {
                batches.push(batch);
            }
            if bytes < bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let dense_offset = partition.compaction.unwrap_or_default().dense_offset;
        let mut next = offset;
        for batch in &batches {
            if batch.base_offset > next.max(dense_offset) || batch.end_offset() <= next {
                return Err(Error::row("partition", format!("offset {next} is missing")));
            }
            next = batch.end_offset();
        }
        if batches.is_empty() {
            return Err(Error::row("partition", format!("offset {offset} is missing")));
        }
        Ok(batches)
    }

    /// Returns the offset after the last batch that fails a test, or the start offset. No batch that passes the test
    /// may precede one that fails it.
    pub(crate) fn first_offset_where(
        &self,
        partition: &Partition,
        passes: impl Fn(&StoredBatch) -> bool,
    ) -> Result<u64> {
        let mut low = partition.start_offset;
        let mut high = partition.end_offset;
        while low < high {
            let middle = low + (high - low) / 2;
            for batch in self.record_batches(partition, middle, 0)? {
                if passes(&batch) {
                    // After a gap, the batch begins beyond the middle.
                    high = batch.base_offset.clamp(low, middle);
                } else {
                    low = batch.end_offset();
                }
            }
        }
        Ok(low)
    }

    /// Returns the first batch that ends at or after `offset` and has a record with at least `timestamp`.
    pub fn batch_at_time(&self, partition: &Partition, offset: u64, timestamp: i64) -> Result<Option<StoredBatch>> {
        // The running maximum includes deleted batches, so the search gives only a lower bound.
        let from = self.first_offset_where(partition, |batch| batch.running_timestamp_max >= timestamp)?.max(offset);
        let mut found = None;
        self.visit_batches(partition.id.unwrap_or_default(), from, |batch| {
            found = Some(batch).filter(|batch| batch.timestamp_max >= timestamp);
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// Returns the next command that deletes records before `offset`, or `None` if there are none. A compacted
    /// partition may need several.
    pub fn records_before(&self, partition: &Partition, offset: u64) -> Result<Option<Action>> {
        let offset = offset.min(partition.end_offset);
        if offset <= partition.start_offset {
            return Ok(None);
        }
        if partition.compaction.is_none() {
            return Ok(Some(Action::BeforeOffset(offset)));
        }
        let batches = self.record_batches(partition, partition.start_offset, TRIM_BYTES_MAX)?;
        let start_offset = batches.last().map_or(offset, |last| last.end_offset().min(offset));
        self.trim_compacted(partition, &batches, start_offset).map(Some)
    }

    /// Returns the rewrite that moves a partition's start to an offset within or at the end of its first `batches`.
    fn trim_compacted(&self, partition: &Partition, batches: &[StoredBatch], start_offset: u64) -> Result<Action> {
        let mut compaction = self.next_compaction(partition)?;
        let deleted = batches.iter().take_while(|batch| batch.end_offset() <= start_offset);
        compaction.removed_bytes += deleted.map(|batch| batch.data.len() as i64).sum::<i64>();
        Ok(Action::Rewrite(RewritePartition {
            planned_start_offset: partition.start_offset,
            start_offset,
            compaction: Some(compaction),
            ..RewritePartition::default()
        }))
    }

    /// Returns the deletion that a topic's retention requires at `now`, if one is due. After a rewrite, another one may
    /// be due at once.
    pub fn expired_records(&self, topic: &Topic, partition: &Partition, now: Hlc) -> Result<Option<Action>> {
        let Some(first) = self.record_batches(partition, partition.start_offset, 0)?.pop() else { return Ok(None) };
        let age_ms = |batch: &StoredBatch| now.millis().saturating_sub(Hlc(batch.hlc).millis());
        let (retention_ms, retention_bytes) = topic.effective_retention();
        let mut bytes = match partition.compaction {
            Some(_) => self.partition_bytes(partition)?,
            None => partition.position - first.position,
        };
        let is_old = retention_ms != 0 && age_ms(&first) > retention_ms + retention_slack_ms(retention_ms) / 2;
        let is_large = retention_bytes != 0 && bytes > retention_bytes + retention_bytes / 10;
        if !is_old && !is_large {
            return Ok(None);
        }
        // As in Kafka, the size limit never reduces a partition below that size.
        let is_retained = |batch: &StoredBatch, later_bytes: u64| {
            (retention_ms == 0 || age_ms(batch) <= retention_ms)
                && (retention_bytes == 0 || later_bytes < retention_bytes)
        };
        if partition.compaction.is_none() {
            let later_bytes = |batch: &StoredBatch| partition.position - batch.position - batch.data.len() as u64;
            let offset = self.first_offset_where(partition, |batch| is_retained(batch, later_bytes(batch)))?;
            return Ok((offset > partition.start_offset).then_some(Action::BeforeOffset(offset)));
        }

        // Compaction does not update the positions of later batches, so their sizes have to be added up.
        let batches = self.record_batches(partition, partition.start_offset, TRIM_BYTES_MAX)?;
        let expired = batches.iter().take_while(|batch| {
            bytes = bytes.saturating_sub(batch.data.len() as u64);
            !is_retained(batch, bytes)
        });
        expired.last().map(|last| self.trim_compacted(partition, &batches, last.end_offset())).transpose()
    }

    /// Returns the command that forgets idle producers, and the least recent ones beyond half the limit.
    pub fn expired_producers(&self, partition: &Partition, now: Hlc) -> Result<Option<Action>> {
        if partition.producers == 0 {
            return Ok(None);
        }
        let range = key::partition_rows(self.keyspace, RowKind::PartitionProducer, partition.id.unwrap_or_default());
        let mut producers: Vec<PartitionProducer> = self.all_rows(&range)?;
        producers.sort_by_key(|producer| producer.hlc);
        let idle = producers.partition_point(|producer| Hlc(producer.hlc).millis() + PRODUCER_IDLE_MS < now.millis());
        let excess = producers.len().saturating_sub(PARTITION_PRODUCERS_MAX as usize / 2);
        producers.truncate(idle.max(excess).min(FORGOTTEN_MAX));
        let forget = |last: &PartitionProducer| Forget {
            producers: producers.iter().map(|producer| producer.id).collect(),
            idle_since: last.hlc,
        };
        Ok(producers.last().map(forget).map(Action::Forget))
    }
}
