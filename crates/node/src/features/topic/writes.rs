//! Appends to and reads topic partitions. Any node serves any partition, and all reads are linearizable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    NodeId, Token,
    command::{
        AppendRecords, PartitionId, PipeMark, RecordBatch, RecordsAppended, TrimPartition, command::Body, outcome,
        trim_partition::Action,
    },
    data::MutateRequest,
    pipes::{PartitionStatus, Topic},
    record::StoredBatch,
    topic::{APPEND_BATCHES_MAX, APPEND_BYTES_MAX, INTERNAL_FAMILY_PREFIX, SYSTEM_GAME},
    validate::Invalid,
    value::{Mutation, mutation::Change},
};
use galoo_storage::view::View;
use tokio::time::Instant;

use crate::{
    NodeError, Writes, blocking,
    cluster::replication::DriverError,
    dispatcher::forward::Leader,
    node::{DEADLINE, RETRY_DELAY},
    writes::reroute::is_rerouted,
};

/// How often a reader polls a partition that has no replica on this node.
const REMOTE_POLL: Duration = Duration::from_millis(100);
/// Partitions whose status one request reads concurrently.
const STATUS_READS_MAX: usize = 32;

/// Consecutive batches of a partition, and its offsets at the time of the read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PartitionPage {
    /// The first retained offset.
    pub start_offset: u64,
    /// The offset of the next record to be appended.
    pub end_offset: u64,
    /// The batches from the first one with a record at or after the requested offset. Empty if that offset is outside
    /// the partition. The base offset in their data is not the assigned one. In a compacted topic, the offsets of the
    /// records have gaps, but every batch ends with a record.
    pub batches: Vec<StoredBatch>,
}

/// The nodes that hold a token of the system game.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionPlacement {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The nodes with a replica.
    pub replicas: Vec<NodeId>,
}

impl Writes {
    /// Returns where a token of the system game is stored, without contacting other nodes.
    pub fn system_placement(&self, token: Token) -> PartitionPlacement {
        let Some((shard, _)) = self.local.router().game(SYSTEM_GAME).map(|game| game.shards.find(token)) else {
            return PartitionPlacement::default();
        };
        let group = self.local.group(shard);
        let leader = match self.dispatcher.find_leader(group, 0) {
            Leader::Local => Some(self.local.identity().node()),
            Leader::Remote(peer) => Some(peer.id()),
            Leader::Unknown(_) => None,
        };
        PartitionPlacement { leader, replicas: self.local.voters(group) }
    }

    /// Returns an id for an idempotent Kafka producer. Ids are timestamps of one row, so they are unique and increase.
    pub async fn new_producer_id(self: &Arc<Self>) -> Result<u64, NodeError> {
        self.catalog.ensure_system_game().await?;
        let family = format!("{INTERNAL_FAMILY_PREFIX}kafka");
        let qualifier = "count".to_owned();
        let count = Mutation { family, qualifier, change: Some(Change::Increment(1)), ..Mutation::default() };
        let game = SYSTEM_GAME.to_owned();
        let player_id = "producer-ids".to_owned();
        let request = MutateRequest { game, player_id, mutations: vec![count], ..MutateRequest::default() };
        Ok(self.mutate(request).await?.map_err(|rejection| NodeError::Internal(rejection.detail))?.version)
    }

    /// Appends batches to a partition in order, and returns one result for each. A majority has synced them by then.
    ///
    /// The caller has validated the batches' data. With `pipe`, all batches are duplicates unless the mark's number
    /// exceeds every earlier one of that pipe. An unknown outcome is retried if repeating the batches is harmless.
    pub async fn append_records(
        self: &Arc<Self>,
        topic: &Topic,
        index: u32,
        batches: Vec<RecordBatch>,
        pipe: Option<PipeMark>,
    ) -> Result<RecordsAppended, NodeError> {
        Ok(self.append_records_with_retries(topic, index, batches, pipe).await?.0)
    }

    /// Like [`Self::append_records`]. Also returns whether it has repeated an attempt with an unknown outcome, so that a
    /// duplicate may be its own.
    pub async fn append_records_with_retries(
        self: &Arc<Self>,
        topic: &Topic,
        index: u32,
        batches: Vec<RecordBatch>,
        pipe: Option<PipeMark>,
    ) -> Result<(RecordsAppended, bool), NodeError> {
        let missing = || NodeError::ObjectMissing(format!("topic {:?} has no partition {index}", topic.name));
        let partition = topic.partition(index).ok_or_else(missing)?;
        let count = batches.len();
        if !(1..=APPEND_BATCHES_MAX).contains(&count) {
            return Err(Invalid::Count { field: "batches", count, min: 1, max: APPEND_BATCHES_MAX }.into());
        }
        let bytes = batches.iter().map(|batch| batch.data.len()).sum();
        if bytes > APPEND_BYTES_MAX {
            return Err(Invalid::TooLong { field: "the record batches", bytes, bytes_max: APPEND_BYTES_MAX }.into());
        }
        // A partition recognizes only a producer's last five batches.
        let is_repeatable = pipe.is_some() || (count <= 5 && batches.iter().all(|batch| batch.sequence.is_some()));
        let append = AppendRecords { partition: Some(partition), batches, pipe, created_hlc: topic.created_hlc };
        let deadline = Instant::now() + DEADLINE;
        let mut unknown = None;
        loop {
            match self.change_partition(partition, Body::AppendRecords(append.clone())).await {
                Ok(outcome::Result::RecordsAppended(appended)) => return Ok((appended, unknown.is_some())),
                Ok(other) => return Err(NodeError::Internal(format!("unexpected outcome of an append: {other:?}"))),
                Err(error @ NodeError::OutcomeUnknown { .. }) if is_repeatable && Instant::now() < deadline => {
                    unknown = Some(error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(unknown.unwrap_or(error)),
            }
        }
    }

    async fn change_partition(self: &Arc<Self>, id: PartitionId, body: Body) -> Result<outcome::Result, NodeError> {
        let (shard, outcome) = self.propose_for(SYSTEM_GAME, id.token(), body).await?;
        self.activity.count_shards(std::iter::once((shard, 1)));
        if is_rerouted(&outcome) {
            return Err(NodeError::Unavailable { shard, reason: DriverError::NotReady("it is being split or merged") });
        }
        outcome.result.ok_or(NodeError::OutcomeUnknown { shard })
    }

    /// Returns whether the action changed the partition.
    pub(crate) async fn trim_partition(self: &Arc<Self>, id: PartitionId, action: Action) -> Result<bool, NodeError> {
        let trim = TrimPartition { partition: Some(id), action: Some(action) };
        let result = self.change_partition(id, Body::TrimPartition(trim)).await?;
        Ok(matches!(result, outcome::Result::Done(done) if done.changed))
    }

    /// Deletes the records before an offset, or all records if the offset is beyond the end. In a compacted partition
    /// this takes several commands, so a failed call may have deleted some.
    pub async fn delete_records(self: &Arc<Self>, id: PartitionId, mut before: u64) -> Result<(), NodeError> {
        loop {
            let plan = move |view: &View| {
                let partition = view.partition(id)?;
                Ok((partition.end_offset, view.records_before(&partition, before)?))
            };
            let (end_offset, action) = self.with_partition(id, plan).await?;
            let Some(action) = action else { return Ok(()) };
            // Later appends must not prolong the loop.
            before = before.min(end_offset);
            let is_last = matches!(action, Action::BeforeOffset(_));
            if self.trim_partition(id, action).await? && is_last {
                return Ok(());
            }
        }
    }

    /// Runs a function of a linearizable view of a partition's shard, on a thread that may block.
    async fn with_partition<T: Send + 'static>(
        &self,
        id: PartitionId,
        read: impl FnOnce(&View) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let view = self.reads.open_views(SYSTEM_GAME, Some(&[id.token()]), &BTreeMap::new()).await?.views.remove(0);
        Ok(blocking(move || read(&view)).await??)
    }

    /// Reads the first batch with a record at or after `offset`, and as many further ones as fit in `bytes_max`. An
    /// offset outside the partition, such as `u64::MAX`, reads only the partition's offsets.
    pub async fn read_partition(
        &self,
        id: PartitionId,
        offset: u64,
        bytes_max: usize,
    ) -> Result<PartitionPage, NodeError> {
        let read = move |view: &View| {
            let partition = view.partition(id)?;
            let batches = view.record_batches(&partition, offset, bytes_max)?;
            Ok(PartitionPage { start_offset: partition.start_offset, end_offset: partition.end_offset, batches })
        };
        self.with_partition(id, read).await
    }

    /// Reads the first batch that ends at or after `offset` and has a record with at least `timestamp`. That record may
    /// precede the start offset, in which case the caller continues after the batch.
    pub async fn read_partition_at_time(
        &self,
        id: PartitionId,
        offset: u64,
        timestamp: i64,
    ) -> Result<PartitionPage, NodeError> {
        let read = move |view: &View| {
            let partition = view.partition(id)?;
            let batches = view.batch_at_time(&partition, offset, timestamp)?.into_iter().collect();
            Ok(PartitionPage { start_offset: partition.start_offset, end_offset: partition.end_offset, batches })
        };
        self.with_partition(id, read).await
    }

    /// Returns the offsets and the size of each partition of a topic.
    pub async fn partition_statuses(&self, topic: &Topic) -> Result<Vec<PartitionStatus>, NodeError> {
        let ids: Vec<_> = (0..topic.partitions).filter_map(|index| topic.partition(index)).collect();
        let reads = stream::iter(ids).map(|id| self.with_partition(id, move |view| view.partition_status(id)));
        reads.buffered(STATUS_READS_MAX).try_collect().await
    }

    /// Waits until the partition has a record at `offset`. It may return earlier, but never in a tight loop.
    pub async fn wait_for_record(&self, id: PartitionId, offset: u64) {
        if self.follow_partition(id, offset).await.is_none() {
            tokio::time::sleep(REMOTE_POLL).await;
        }
    }

    /// Waits for a record in the local replica. Returns `None` if there is no such replica, or it has left.
    async fn follow_partition(&self, id: PartitionId, offset: u64) -> Option<()> {
        let (shard, _) = self.local.router().game(SYSTEM_GAME)?.shards.find(id.token());
        self.local.keyspace(shard)?;
        let mut applied = self.reads.watch_last_seq(shard).await.ok()?;
        loop {
            applied.mark_unchanged();
            let view = self.reads.stale_view(shard).ok().filter(|view| view.range().contains(id.token()))?;
            if view.partition(id).ok()?.end_offset > offset {
                return Some(());
            }
            drop(view);
            applied.changed().await.ok()?;
        }
    }
}
