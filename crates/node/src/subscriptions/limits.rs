//! The limits of the subscriptions that wait without a thread: those to state changes, and those to the events of
//! chosen players.
//!
//! A subscription reads a page only when its client has taken the previous one. A stalled client therefore holds two
//! pages, but no thread and no read snapshot, and delays no other subscriber.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use galoo_storage::changes::PageLimits;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tonic::Status;

use super::fanout::Fanouts;
use crate::{Consumer, MemoryBudget, MemoryCharge, NodeError, Reads, blocking};

/// Maximum subscriptions per node. Each counts once per player, or once per shard if it selects all players.
const SUBSCRIPTIONS_MAX: usize = 100_000;
/// Maximum concurrent reads of subscribers that are up to date, and also of those that catch up.
const READS_MAX: usize = 8;
/// A subscriber that is more sequence numbers behind than this is catching up.
const LIVE_SEQS_MAX: u64 = 4_096;
const PAGE: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };
/// The page while the node's memory budget is exhausted.
const SMALL_PAGE: PageLimits = PageLimits { items: 1_000, bytes: 4 << 10 };
/// While the budget is exhausted, a larger response ends its subscription.
const SMALL_RESPONSE_BYTES_MAX: usize = 32 << 10;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The resources that a node's subscriptions share.
pub(crate) struct Subscriptions {
    pub(super) fanouts: Fanouts,
    capacity: Arc<Semaphore>,
    live_reads: Arc<Semaphore>,
    /// Long reads have their own permits, so that they do not delay the others.
    backlog_reads: Arc<Semaphore>,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self {
            fanouts: Fanouts::default(),
            capacity: Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)),
            live_reads: Arc::new(Semaphore::new(READS_MAX)),
            backlog_reads: Arc::new(Semaphore::new(READS_MAX)),
        }
    }
}

/// The responses of a subscription.
pub type Responses<T> = BoxStream<'static, Result<T, Status>>;
type Charged<T> = (Result<T, Status>, MemoryCharge);

/// The sending end of a subscription.
pub(crate) struct Outbox<T> {
    sender: mpsc::Sender<Charged<T>>,
    budget: MemoryBudget,
    _permit: OwnedSemaphorePermit,
}

impl<T: Message> Outbox<T> {
    /// Waits until the client can take another response, and returns the limits of that page.
    pub(crate) async fn next_page_limits(&self) -> PageLimits {
        // If the client has gone, `run` ends the subscription.
        drop(self.sender.reserve().await);
        if self.budget.has_capacity(Consumer::Client) { PAGE } else { SMALL_PAGE }
    }

    pub(crate) async fn send(&self, response: T) -> Result<(), NodeError> {
        let bytes = response.encoded_len();
        if bytes > SMALL_RESPONSE_BYTES_MAX && !self.budget.has_capacity(Consumer::Client) {
            let cause = "this node's memory for unread responses is in use".to_owned();
            return Err(NodeError::RateLimited { cause, retry_after: RETRY_AFTER });
        }
        let _ = self.sender.send((Ok(response), self.budget.charge(Consumer::Client, bytes))).await;
        Ok(())
    }

    /// Runs a subscription until it ends, its client disconnects or the node stops.
    pub(crate) async fn run(
        &self,
        subscription: impl Future<Output = Result<(), Status>>,
        mut stopping: watch::Receiver<bool>,
    ) {
        metrics::gauge!("galoo_subscriptions").increment(1.0);
        let ended: Result<(), Status> = tokio::select! {
            ended = subscription => ended,
            () = self.sender.closed() => Ok(()),
            _ = stopping.wait_for(|stopping| *stopping) => Err(NodeError::Stopping.into()),
        };
        metrics::gauge!("galoo_subscriptions").decrement(1.0);
        if let Err(status) = ended {
            let _ = self.sender.send((Err(status), self.budget.charge(Consumer::Client, 0))).await;
        }
    }
}

impl Reads {
    /// Admits a subscription that follows `count` players or shards.
    pub(crate) fn admit_subscription<T: Send + 'static>(
        &self,
        count: usize,
    ) -> Result<(Outbox<T>, Responses<T>), NodeError> {
        let permit = self.subscriptions.capacity.clone().try_acquire_many_owned(count.try_into().unwrap_or(u32::MAX));
        let permit = permit.map_err(|_| NodeError::RateLimited {
            cause: format!("too many subscriptions: a node follows at most {SUBSCRIPTIONS_MAX} players or shards"),
            retry_after: RETRY_AFTER,
        })?;

        // A response stays charged until the protocol, which buffers it, requests the next one.
        let (sender, receiver) = mpsc::channel::<Charged<T>>(1);
        let responses = stream::unfold((receiver, None::<MemoryCharge>), |(mut receiver, previous)| async move {
            drop(previous);
            let (response, charge) = receiver.recv().await?;
            Some((response, (receiver, Some(charge))))
        });
        let budget = self.local.memory_budget().clone();
        Ok((Outbox { sender, budget, _permit: permit }, responses.fuse().boxed()))
    }

    /// Runs a subscriber's read of up to `seqs` sequence numbers on a thread that may block.
    pub(crate) async fn read_for_subscriber<T: Send + 'static>(
        &self,
        seqs: u64,
        read: impl FnOnce() -> galoo_storage::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let Subscriptions { live_reads, backlog_reads, .. } = &self.subscriptions;
        let permits = if seqs <= LIVE_SEQS_MAX { live_reads } else { backlog_reads };
        let permit = permits.clone().acquire_owned().await.map_err(|_| NodeError::Stopping)?;
        let task = blocking(move || {
            let _permit = permit;
            read()
        });
        Ok(task.await??)
    }
}
