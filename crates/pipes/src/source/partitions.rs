//! Reads the partitions of a source's topic in turn, and only those that may have new records.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, try_join_all},
    stream::FuturesUnordered,
};
use galoo_import::message::MessageMapper;
use galoo_node::service::PartitionPage;
use galoo_proto::{
    command::PartitionId,
    pipes::Topic,
    topic::{APPEND_BYTES_MAX, BATCH_BYTES_DEFAULT},
};
use tokio::time::{sleep, timeout};

use super::draft::{self, Draft, Range};
use crate::{budget::Reservation, error::PipeError, runner::Context};

/// Partitions that are read concurrently.
const READS_MAX: usize = 8;
/// The extra delay before an idle partition without a replica on this node is read again.
const REMOTE_IDLE_DELAY: Duration = Duration::from_millis(300);
/// Interval between reads while this node's replica shows nothing new, in case it has fallen behind.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Interval at which an idle source looks for new partitions in this node's copy of the topic.
const GROWTH_POLL: Duration = Duration::from_secs(1);

/// The partitions of a topic. Each is either ready or waiting.
pub(super) struct Partitions<'a> {
    context: &'a Context,
    topic: Arc<Topic>,
    mapper: MessageMapper,
    /// The partitions that may have records to read, in the order of their turns.
    ready: VecDeque<u32>,
    waiting: FuturesUnordered<BoxFuture<'a, u32>>,
}

impl<'a> Partitions<'a> {
    pub(super) fn new(context: &'a Context, topic: Arc<Topic>, mapper: MessageMapper) -> Self {
        Self { context, ready: (0..topic.partitions).collect(), topic, mapper, waiting: FuturesUnordered::new() }
    }

    fn id(&self, index: u32) -> PartitionId {
        PartitionId { topic: self.topic.id, index }
    }

    /// Takes up the partitions that were added to the topic, and returns the number of all.
    pub(super) fn refresh(&mut self) -> usize {
        let meta = self.context.node.meta();
        if let Some(topic) = meta.topic(&self.topic.name).filter(|topic| topic.id == self.topic.id) {
            self.ready.extend(self.topic.partitions..topic.partitions);
            self.topic = topic.clone();
        }
        self.topic.partitions as usize
    }

    /// Waits until a partition may have new records.
    pub(super) async fn wait(&mut self) {
        while self.ready.is_empty() {
            match timeout(GROWTH_POLL, self.waiting.next()).await {
                Ok(index) => self.ready.extend(index),
                Err(_) => {
                    self.refresh();
                }
            }
        }
    }

    fn start_waiting(&mut self, index: u32, offset: u64, is_idle: bool) {
        let node = &self.context.node;
        let id = self.id(index);
        self.waiting.push(Box::pin(async move {
            if is_idle && !node.writes().system_placement(id.token()).replicas.contains(&node.identity().node()) {
                sleep(REMOTE_IDLE_DELAY).await;
            }
            let _ = timeout(IDLE_MAX, node.writes().wait_for_record(id, offset)).await;
            index
        }));
    }

    /// Reads the next batch after `offsets`. The caller must advance them by its ranges before the next call.
    pub(super) async fn read(&mut self, offsets: &[u64]) -> Result<(Draft, Reservation), PipeError> {
        while let Some(Some(index)) = self.waiting.next().now_or_never() {
            self.ready.push_back(index);
        }
        // Each partition has at most one turn, so that it has at most one range.
        let mut reads_left = self.ready.len();
        let mut draft = Draft::new(self.mapper.clone(), false);
        let page_bytes = self.topic.batch_bytes_max.max(BATCH_BYTES_DEFAULT) as usize;
        let bytes = if reads_left == 0 { 0 } else { reads_left.min(READS_MAX) * page_bytes + draft::MEMORY_BYTES_MAX };
        let mut reservation = self.context.budget.immediate.reserve(bytes).await?;
        while reads_left > 0 && !draft.is_full() {
            let count = reads_left.min(READS_MAX);
            reads_left -= count;
            let rest = |partition: u32| Range { partition, start: offsets[partition as usize], end: u64::MAX };
            let wanted: Vec<Range> = self.ready.drain(..count).map(rest).collect();
            let results;
            (draft, results) = self.add(draft, &wanted, draft::BYTES_MAX / count).await?;
            // A partition that a full batch left out keeps its turn.
            for (range, (next, end)) in wanted.into_iter().zip(results).rev() {
                match (next < end, next == range.start) {
                    (true, true) => self.ready.push_front(range.partition),
                    (true, false) => self.ready.push_back(range.partition),
                    (false, is_idle) => self.start_waiting(range.partition, next, is_idle),
                }
                if next < end && next == range.start && !draft.is_full() {
                    return Err(missing(range));
                }
            }
        }
        reservation.shrink_to(draft::MEMORY_BYTES_MAX);
        Ok((draft, reservation))
    }

    /// Reads the batch of an intent.
    pub(super) async fn read_again(
        &mut self,
        ranges: &[Range],
        mapper: MessageMapper,
    ) -> Result<(Draft, Reservation), PipeError> {
        let mut reservation = self.context.budget.immediate.reserve(APPEND_BYTES_MAX + draft::MEMORY_BYTES_MAX).await?;
        let mut draft = Draft::new(mapper, true);
        for mut range in ranges.iter().copied() {
            while range.start < range.end {
                let results;
                (draft, results) = self.add(draft, &[range], draft::BYTES_MAX).await?;
                let next = results.first().map(|(next, _)| *next).filter(|next| *next > range.start);
                range.start = next.ok_or_else(|| missing(range))?;
            }
        }
        reservation.shrink_to(draft::MEMORY_BYTES_MAX);
        Ok((draft, reservation))
    }

    /// Adds one page of each range to `draft`. Returns each partition's next offset and end offset.
    async fn add(
        &mut self,
        mut draft: Draft,
        ranges: &[Range],
        page_bytes: usize,
    ) -> Result<(Draft, Vec<(u64, u64)>), PipeError> {
        let context = self.context;
        let read =
            |range: &Range| context.node.writes().read_partition(self.id(range.partition), range.start, page_bytes);
        let reads: Vec<_> = ranges.iter().map(read).collect();
        let pages: Vec<(Range, PartitionPage)> = ranges.iter().copied().zip(try_join_all(reads).await?).collect();
        let add = move || {
            let results = pages.iter().map(|(range, page)| Ok((draft.add(*range, page)?, page.end_offset)));
            let results = results.collect::<Result<_, PipeError>>()?;
            Ok((draft, results))
        };
        context.budget.run(add).await
    }
}

fn missing(Range { partition, start, .. }: Range) -> PipeError {
    PipeError::Failed(format!("partition {partition} returned no record at offset {start}"))
}
