//! The restoring node's connections to the nodes that run the [parts](super::part) of a restore, itself included.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    future::{join_all, try_join_all},
    stream::BoxStream,
};
use galoo_cluster::placement::spread::Candidates;
use galoo_node::Node;
use galoo_proto::{
    NodeId,
    backup_peer::{OpenPart, PartRequest, PartResponse, part_request::Step},
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Progress, RestoreError, Scratch, part, source::Source};
use crate::peers;

/// A part has failed if its node sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The interval at which a waiting restore checks for its cancellation.
const CANCEL_POLL: Duration = Duration::from_millis(100);

struct Worker {
    node: NodeId,
    requests: mpsc::Sender<PartRequest>,
    responses: BoxStream<'static, Result<PartResponse, Status>>,
    /// Whether the node has failed, so that its end is not awaited.
    has_failed: bool,
}

impl Worker {
    async fn start(node: &Arc<Node>, scratch: &Arc<Scratch>, id: NodeId, progress: &Progress) -> Result<Self, Status> {
        let (requests, receiver) = mpsc::channel(1);
        let stream = ReceiverStream::new(receiver);
        let responses = if id == node.identity().node() {
            part::serve(node, scratch, id, progress.stopping(), stream).boxed()
        } else {
            let (mut client, request) = peers::connect(node, id, stream)?;
            timeout(SILENCE_MAX, client.restore_part(request)).await.map_err(|_| silent())??.into_inner().boxed()
        };
        Ok(Self { node: id, requests, responses, has_failed: false })
    }

    async fn run(&mut self, step: Step, progress: &Progress) -> Result<PartResponse, RestoreError> {
        // If the part has ended, its responses have the reason.
        let _ = self.requests.send(PartRequest { step: Some(step) }).await;
        let mut heard = Instant::now();
        let failure = loop {
            progress.check()?;
            match timeout(CANCEL_POLL, self.responses.next()).await {
                Ok(Some(Ok(response))) => {
                    heard = Instant::now();
                    progress.add(response.bytes_read, response.groups_done);
                    if response.is_done {
                        return Ok(response);
                    }
                }
                Ok(Some(Err(failure))) => break failure,
                Ok(None) => break Status::unavailable("its part ended early"),
                Err(_) if heard.elapsed() >= SILENCE_MAX => break silent(),
                Err(_) => {}
            }
        };
        self.has_failed = true;
        Err(RestoreError::Part { node: self.node, failure })
    }

    /// Ends the part, and waits until it has removed its scratch data.
    async fn end(self) {
        drop(self.requests);
        if !self.has_failed {
            let _ = timeout(SILENCE_MAX, self.responses.count()).await;
        }
    }
}

fn silent() -> Status {
    Status::deadline_exceeded(format!("no response within {SILENCE_MAX:?}"))
}

/// The nodes that take part in a restore.
pub(super) struct Workers(Vec<Worker>);

impl Workers {
    /// Starts a part on each live node that can read the backup, except those in `excluded`. If there is none, this
    /// node restores everything.
    pub(super) async fn start(
        node: &Arc<Node>,
        scratch: &Arc<Scratch>,
        source: &Source,
        excluded: &BTreeSet<NodeId>,
        progress: &Progress,
    ) -> Result<Self, RestoreError> {
        let open = OpenPart {
            location: source.location.clone(),
            repository: source.repository.marker().id,
            backup: source.point.manifest.id,
        };
        let start = |id: NodeId| {
            let open = Step::Open(open.clone());
            async move {
                let started = Worker::start(node, scratch, id, progress).await;
                let mut worker = started.map_err(|failure| RestoreError::Part { node: id, failure })?;
                worker.run(open, progress).await.map(|_| worker)
            }
        };
        let live = Candidates::new(&node.meta(), &node.clock().unreachable_nodes()).live();
        let others = live.into_iter().map(NodeId).filter(|id| !excluded.contains(id));
        let mut workers = Vec::new();
        for started in join_all(others.map(&start)).await {
            match started {
                Ok(worker) => workers.push(worker),
                Err(RestoreError::Part { node, failure }) => {
                    progress.note(format!("{node} restores no shards itself: {}", failure.message()));
                }
                Err(failure) => return Err(failure),
            }
        }
        if workers.is_empty() {
            workers.push(start(node.identity().node()).await?);
        }
        Ok(Self(workers))
    }

    /// Returns the nodes, of which there is at least one.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().map(|worker| worker.node).collect()
    }

    /// Ends the parts of the nodes that are not needed.
    pub(super) fn retain(&mut self, is_needed: impl Fn(NodeId) -> bool) {
        self.0.retain(|worker| is_needed(worker.node));
    }

    /// Runs a step on all nodes at once, and returns their results.
    pub(super) async fn run(
        &mut self,
        step: impl Fn(NodeId) -> Step,
        progress: &Progress,
    ) -> Result<Vec<PartResponse>, RestoreError> {
        try_join_all(self.0.iter_mut().map(|worker| worker.run(step(worker.node), progress))).await
    }

    /// Ends all parts, and waits until they have removed their scratch data.
    pub(super) async fn end(&mut self) {
        join_all(self.0.drain(..).map(Worker::end)).await;
    }
}
