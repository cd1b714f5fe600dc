//! Append streams, whose batches are stored in stream order. [`galoo_cluster::pipeline`] makes the decisions, and this
//! module waits for them.

use std::{net::IpAddr, sync::Arc};

use galoo_cluster::pipeline::{Finished, Pipeline, Plan, Readiness, Ticket};
use galoo_proto::{ShardId, TokenRange, data::AppendRequest};
use tokio::sync::watch;

use crate::{
    Node, NodeError, ObjectKind,
    cluster::replication::DriverError,
    writes::append::{AppendOptions, PartResult},
};

/// A pipeline of batches from one client, in which each player's events keep their order. Clones share the pipeline.
#[derive(Clone)]
pub struct AppendStream {
    node: Arc<Node>,
    pipeline: Arc<watch::Sender<Pipeline>>,
}

impl AppendStream {
    /// Creates an empty stream.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, pipeline: Arc::new(watch::Sender::new(Pipeline::default())) }
    }

    /// Returns whether earlier failures require the client to continue on a new stream.
    pub fn is_closed(&self) -> bool {
        self.pipeline.borrow().is_closed()
    }

    /// Submits the next batch and returns a future of the results of its parts.
    ///
    /// This may wait for earlier batches, so the caller must keep polling their futures. `address` is as in
    /// [`AppendOptions`].
    ///
    /// # Errors
    /// An error means that nothing was stored.
    pub async fn begin(
        &self,
        request: AppendRequest,
        address: Option<IpAddr>,
    ) -> Result<impl Future<Output = Vec<PartResult>> + use<>, NodeError> {
        let mut ticket = None;
        self.pipeline.send_modify(|pipeline| ticket = Some(pipeline.begin(&request.game, request.producer.as_ref())));
        let ticket = ticket.expect("send_modify calls its closure");
        let position = StreamPosition { pipeline: self.pipeline.clone(), ticket };
        let options = AppendOptions { address, ..AppendOptions::default() };
        let begun = self.node.writes().begin_append(request, options, Some(position.clone())).await;
        let results = match begun {
            Ok(results) => results,
            Err(error) => {
                position.finish(matches!(error, NodeError::Invalid(_) | NodeError::NotFound(ObjectKind::Game, _)));
                return Err(error);
            }
        };
        Ok(async move {
            let results = results.await;
            position.finish(results.iter().all(PartResult::is_decided));
            results
        })
    }
}

/// One batch's position in its stream.
#[derive(Clone)]
pub(crate) struct StreamPosition {
    pipeline: Arc<watch::Sender<Pipeline>>,
    ticket: Ticket,
}

impl StreamPosition {
    /// Decides how to propose the batch, given the ranges of its parts in token order.
    pub(crate) fn plan(&self, ranges: &[TokenRange]) -> Plan {
        let mut plan = Plan::Deferred;
        self.pipeline.send_modify(|pipeline| plan = pipeline.plan(self.ticket, ranges));
        plan
    }

    /// Waits until the batch may be proposed without a predecessor. The wait ends because every earlier batch has a
    /// deadline.
    pub(crate) async fn wait_for_predecessors(&self) -> Result<(), Blocked> {
        let mut changes = self.pipeline.subscribe();
        loop {
            let readiness = changes.borrow_and_update().readiness(self.ticket);
            match readiness {
                Readiness::Go => return Ok(()),
                Readiness::Blocked => return Err(Blocked),
                Readiness::Wait => changes.changed().await.map_err(|_| Blocked)?,
            }
        }
    }

    /// Like [`Self::wait_for_predecessors`], after a shard has rejected a part of the batch.
    pub(crate) async fn wait_to_retry(&self) -> Result<(), Blocked> {
        self.pipeline.send_modify(|pipeline| pipeline.retry(self.ticket));
        self.wait_for_predecessors().await
    }

    fn finish(&self, is_decided: bool) {
        let finished = if is_decided { Finished::Decided } else { Finished::Failed };
        self.pipeline.send_modify(|pipeline| pipeline.finish(self.ticket, finished));
    }
}

/// An earlier batch of the stream failed, so a part must not be proposed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocked;

impl Blocked {
    /// Returns the retryable error of the part for `shard`.
    pub(crate) fn error(self, shard: ShardId) -> NodeError {
        let reason = DriverError::NotReady("an earlier batch of the stream failed and must be resent first");
        NodeError::Unavailable { shard, reason }
    }
}
