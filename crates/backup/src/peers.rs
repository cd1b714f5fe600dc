//! The coordinator's requests to the nodes, and the service that answers them.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use galoo_consensus::GroupId;
use galoo_node::{Node, NodeHandle, transport};
use galoo_proto::{
    NodeId,
    backup_peer::{
        BackupPeerRequest, BackupPeerResponse, CopyProgress, CopySnapshotRequest, PartRequest, PartResponse,
        backup_peer_client::BackupPeerClient, backup_peer_request::Request, backup_peer_server::BackupPeer,
    },
    limits::GRPC_MESSAGE_BYTES_MAX,
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Response, Status, Streaming, transport::Channel};

use crate::{
    Error, copy,
    repository::Repository,
    restore::{self, Scratch},
};

/// Timeout of a request that a node answers from memory, or within one round trip to a quorum.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a request that reads from a disk or an object store.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between the progress messages of a long call.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The gRPC service for the coordinator's requests.
pub(crate) struct PeerService {
    pub(crate) node_handle: Arc<NodeHandle>,
    pub(crate) scratch: Arc<Scratch>,
}

#[tonic::async_trait]
impl BackupPeer for PeerService {
    async fn serve(&self, call: tonic::Request<BackupPeerRequest>) -> Result<Response<BackupPeerResponse>, Status> {
        let (node, _) = self.node_handle.verify_caller(&transport::caller(call.metadata())?)?;
        let request = call.into_inner().request.ok_or_else(|| Status::unimplemented("unknown backup request"))?;
        serve(node, request).await.map(Response::new)
    }

    type CopySnapshotStream = ReceiverStream<Result<CopyProgress, Status>>;

    async fn copy_snapshot(
        &self,
        call: tonic::Request<CopySnapshotRequest>,
    ) -> Result<Response<Self::CopySnapshotStream>, Status> {
        let (node, _) = self.node_handle.verify_caller(&transport::caller(call.metadata())?)?;
        copy::serve(node.clone(), call.into_inner()).await.map(Response::new)
    }

    type RestorePartStream = ReceiverStream<Result<PartResponse, Status>>;

    async fn restore_part(
        &self,
        call: tonic::Request<Streaming<PartRequest>>,
    ) -> Result<Response<Self::RestorePartStream>, Status> {
        let (node, owner) = self.node_handle.verify_caller(&transport::caller(call.metadata())?)?;
        let requests = call.into_inner().map_while(Result::ok);
        let stopping = self.node_handle.stopping();
        Ok(Response::new(restore::serve_part(node, &self.scratch, owner, stopping, requests)))
    }
}

async fn serve(node: &Arc<Node>, request: Request) -> Result<BackupPeerResponse, Status> {
    let mut response = BackupPeerResponse::default();
    match request {
        Request::Survey(log_query) => response = node.backups().report_log_ends(log_query).await?,
        Request::Close(close) => node.backups().close_for_backup(close),
        Request::ReadLog(read) => response.entries = node.backups().read_committed(read).await?,
        Request::Hold(hold) => node.backups().hold_logs(hold),
        Request::OpenSnapshot(open) => {
            (response.snapshot, response.applied) = node.backups().open_backup_snapshot(GroupId(open.group)).await?;
        }
        Request::ReadSnapshot(read) => response.block = node.backups().read_backup_snapshot(read).await?,
        Request::CloseSnapshot(snapshot) => node.backups().release_backup_snapshot(Some(snapshot)),
        Request::Probe(location) => {
            response.repository = Repository::open(&location, &node.config().encryption).await?.marker().id
        }
        Request::Report(report) => node.backups().set_backup_report(report),
    }
    Ok(response)
}

/// Returns a client of another node, and `message` as a request to it.
pub(crate) fn connect<T>(
    node: &Node,
    to: NodeId,
    message: T,
) -> Result<(BackupPeerClient<Channel>, tonic::Request<T>), Status> {
    let peer = node.local().transport().peer(to).ok_or_else(|| Status::unavailable("it is not a member"))?;
    let channel = peer.channel().map_err(|error| Status::unavailable(error.to_string()))?;
    Ok((BackupPeerClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX), peer.request(message)))
}

/// Sends a request to a node, which may be this one.
pub(crate) async fn call(node: &Arc<Node>, to: NodeId, request: Request) -> Result<BackupPeerResponse, Status> {
    let wait = match request {
        Request::ReadLog(_) | Request::OpenSnapshot(_) | Request::ReadSnapshot(_) | Request::Probe(_) => LONG_TIMEOUT,
        _ => SHORT_TIMEOUT,
    };
    let send = async {
        if to == node.identity().node() {
            return serve(node, request).await;
        }
        let (mut client, request) = connect(node, to, BackupPeerRequest { request: Some(request) })?;
        Ok(client.serve(request).await?.into_inner())
    };
    let response = tokio::time::timeout(wait, send).await;
    response.map_err(|_| Status::deadline_exceeded(format!("no response within {wait:?}")))?
}

/// Describes a failed request.
pub(crate) fn failed(to: NodeId, status: &Status) -> Error {
    Error::Unavailable(format!("{to}: {}", status.message()))
}

/// Returns this node and those that it is connected to.
pub(crate) fn reachable(node: &Node) -> Vec<NodeId> {
    let peers = node.local().transport().peers().into_iter().filter(|peer| peer.is_connected());
    peers.map(|peer| peer.id()).chain([node.identity().node()]).collect()
}

/// Sends a request to several nodes at once.
pub(crate) async fn call_each(
    node: &Arc<Node>,
    nodes: &[NodeId],
    request: Request,
) -> Vec<(NodeId, Result<BackupPeerResponse, Status>)> {
    let mut calls = Vec::new();
    for &to in nodes {
        let request = request.clone();
        calls.push(async move { (to, call(node, to, request).await) });
    }
    join_all(calls).await
}

/// Sends a request to all reachable nodes, and ignores their responses.
pub(crate) async fn broadcast(node: &Arc<Node>, request: Request) {
    call_each(node, &reachable(node), request).await;
}
