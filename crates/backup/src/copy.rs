//! Has the node with a group's snapshot copy it to the repository, so that a backup's data passes through no other node.
//!
//! The coordinator makes the copy itself, from blocks that the node serves, if the node does not see the repository or
//! has another encryption key.

use std::{sync::Arc, time::Duration};

use galoo_node::Node;
use galoo_proto::{
    NodeId,
    backup_peer::{CopyProgress, CopySnapshotRequest, OpenSnapshot, backup_peer_request::Request},
};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::{
    Error, Result,
    format::{Group, ObjectRef},
    objects::Objects,
    peers::{self, HEARTBEAT_INTERVAL},
    report::SharedReport,
    repository::Repository,
    upload::{RateLimit, Upload},
};

/// A copy fails if its node sends no progress for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Opens a snapshot of a group on `source`. Returns its id, and the group without its index.
pub(crate) async fn open(node: &Arc<Node>, source: NodeId, id: u64, game: u64) -> Result<(u64, Group)> {
    let opened = peers::call(node, source, Request::OpenSnapshot(OpenSnapshot { group: id })).await;
    let opened = opened.map_err(|status| peers::failed(source, &status))?;
    let group = Group { id, game, applied: opened.applied, cut: 0, node: source.0, snapshot: ObjectRef::default() };
    Ok((opened.snapshot, group))
}

/// Copies an open snapshot of `source`, and closes it. Returns the object that holds its index.
pub(crate) async fn run(
    node: &Arc<Node>,
    repository: &Repository,
    source: NodeId,
    request: CopySnapshotRequest,
    report: &SharedReport,
) -> Result<ObjectRef> {
    let copied = match source == node.identity().node() {
        true => Ok(None),
        false => delegate(node, source, request.clone(), report).await,
    };
    let copied = match copied.transpose() {
        Some(copied) => copied,
        None => upload(node, repository.clone(), source, &request, report).await,
    };
    // If this request is lost, the snapshot expires.
    let _ = peers::call(node, source, Request::CloseSnapshot(request.snapshot)).await;
    copied
}

fn object_ref(encoded: &[u8]) -> Result<ObjectRef> {
    ObjectRef::decode(encoded).map_err(|error| Error::Unavailable(format!("a node sent an invalid object: {error}")))
}

/// Lets `source` make the copy. Returns `None` if it cannot.
async fn delegate(
    node: &Node,
    source: NodeId,
    request: CopySnapshotRequest,
    report: &SharedReport,
) -> Result<Option<ObjectRef>> {
    let silent = |_| Status::deadline_exceeded(format!("no response within {SILENCE_MAX:?}"));
    let follow = async {
        let (mut client, request) = peers::connect(node, source, request)?;
        let mut messages = timeout(SILENCE_MAX, client.copy_snapshot(request)).await.map_err(silent)??.into_inner();
        while let Some(progress) = timeout(SILENCE_MAX, messages.message()).await.map_err(silent)?? {
            report.update(|report| {
                report.bytes_read += progress.bytes_read;
                report.bytes_uploaded += progress.bytes_uploaded;
            });
            if !progress.index.is_empty() {
                return Ok(progress.index);
            }
        }
        Err(Status::unavailable("the copy ended early"))
    };
    match follow.await {
        Ok(index) => object_ref(&index).map(Some),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        Err(status) => Err(peers::failed(source, &status)),
    }
}

async fn upload(
    node: &Arc<Node>,
    repository: Repository,
    source: NodeId,
    request: &CopySnapshotRequest,
    report: &SharedReport,
) -> Result<ObjectRef> {
    let job = request.job.clone().unwrap_or_default();
    let bases = request.bases.iter().map(|base| object_ref(base)).collect::<Result<Vec<_>>>()?;
    let objects = Objects::load(repository, job.id, &bases, request.is_retry).await?;
    let limit = RateLimit::new(&job);
    let index = Upload { node, source: (source, request.snapshot), game: request.game, objects, limit, report }.run();
    index.await.inspect(|_| metrics::counter!("galoo_backup_groups_copied_total").increment(1))
}

/// Copies this node's open snapshot for as long as the returned stream exists.
pub(crate) async fn serve(
    node: Arc<Node>,
    request: CopySnapshotRequest,
) -> Result<ReceiverStream<Result<CopyProgress, Status>>, Status> {
    let location = request.job.as_ref().map_or("", |job| &job.location);
    let opened = Repository::open(location, &node.config().encryption).await.ok();
    let is_same = |opened: &Repository| (opened.marker().id, opened.key_id()) == (request.repository, request.key);
    let repository = opened.filter(is_same).ok_or_else(|| Status::failed_precondition("another repository or key"))?;

    let (sender, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let report = SharedReport::default();
        let progress = |index| {
            let counted = report.update(std::mem::take);
            CopyProgress { bytes_read: counted.bytes_read, bytes_uploaded: counted.bytes_uploaded, index }
        };
        let heartbeats = async {
            while sender.send(Ok(progress(Vec::new()))).await.is_ok() {
                sleep(HEARTBEAT_INTERVAL).await;
            }
        };
        let copied = tokio::select! {
            copied = upload(&node, repository, node.identity().node(), &request, &report) => copied,
            () = heartbeats => return,
        };
        let _ = sender.send(copied.map(|index| progress(index.encode_to_vec())).map_err(Status::from)).await;
    });
    Ok(ReceiverStream::new(messages))
}
