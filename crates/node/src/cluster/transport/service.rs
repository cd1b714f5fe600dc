//! The gRPC service that handles requests from other nodes.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt};
use galoo_consensus::{GroupId, wire};
use galoo_proto::peer::{FindEventsRequest, LinkChunk, PropertyIndexProgressRequest, PropertyIndexProgressResponse};
use galoo_proto::{
    ShardId,
    limits::PEER_MESSAGE_BYTES_MAX,
    peer::{
        AdmitRequest, AdmitResponse, ChecksumReplicaRequest, CloseCutRequest, CloseCutResponse, FoldEventsRequest,
        FoldEventsResponse, FreezeStateRequest, FreezeStateResponse, GetRowsRequest, GetRowsResponse, IdentifyRequest,
        IdentifyResponse, JoinRequest, JoinResponse, LastSeqs, MarkRequest, MarkResponse, MergeReadyRequest,
        MergeReadyResponse, NotDone, OpenCutRequest, OpenCutResponse, ProbeRequest, ProbeResponse, ProposeRequest,
        ProposeResponse, PullSnapshotRequest, PullSnapshotResponse, ReadIndexRequest, ReadIndexResponse,
        ReadIndexesRequest, ReadIndexesResponse, ReadSegmentRequest, ReadSegmentResponse, ReleaseRequest,
        ReleaseResponse, ResolveInCutRequest, ResolveInCutResponse, ResumeWritesRequest, ResumeWritesResponse,
        ScanRowsRequest, ScanRowsResponse, SplitReadyRequest, SplitReadyResponse, WasRemovedRequest,
        WasRemovedResponse, WatchLastSeqsRequest,
        not_done::Reason,
        peer_server::{Peer, PeerServer},
        propose_response, read_index_response,
    },
};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};

use crate::{
    Node, blocking,
    cluster::{placement::location, replication::DriverError},
    lifecycle::{BootstrapError, NodeHandle},
    maintenance::divergence::ChecksumStream,
    runtime::resources::{
        capacity::CapacityError,
        disk::DiskFull,
        memory::{EngineStalled, MemtablesFull},
    },
    transport,
};

/// Returns the gRPC service that other nodes of the cluster call.
pub fn peer_service(node_handle: Arc<NodeHandle>) -> PeerServer<impl Peer> {
    PeerServer::new(PeerService(node_handle))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(super::RESPONSE_BYTES_MAX)
}

struct PeerService(Arc<NodeHandle>);

/// Maximum in-flight commands per stream. Beyond it, HTTP/2 flow control applies backpressure.
const FORWARDED_MAX: usize = 4_096;
/// How long a stream of forwarded commands waits for the caller's Raft handshake, which may probe its former address.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

fn not_done(error: DriverError) -> NotDone {
    let because = |reason: Reason| NotDone { reason: reason.into(), ..Default::default() };
    match error {
        DriverError::NotLeader { leader } => NotDone { leader, ..because(Reason::NotLeader) },
        DriverError::NotReady(_) => because(Reason::NotReady),
        DriverError::ApplyFailed => NotDone { apply_failed: true, ..because(Reason::NotReady) },
        DriverError::ResourceExhausted(CapacityError::Disk(DiskFull { free_bytes, reserve_bytes })) => {
            NotDone { free_bytes, reserve_bytes, ..because(Reason::DiskFull) }
        }
        DriverError::ResourceExhausted(CapacityError::Memtables(MemtablesFull { bytes, bytes_max })) => {
            NotDone { memtable_bytes: bytes, memtable_bytes_max: bytes_max, ..because(Reason::MemtablesFull) }
        }
        DriverError::ResourceExhausted(CapacityError::Stalled(EngineStalled { slowed_to })) => {
            NotDone { slowed_to, ..because(Reason::EngineStalled) }
        }
        DriverError::OutcomeUnknown => because(Reason::OutcomeUnknown),
    }
}

impl From<BootstrapError> for Status {
    fn from(error: BootstrapError) -> Self {
        let message = error.to_string();
        match error {
            BootstrapError::Unreachable { .. } => Self::unavailable(message),
            BootstrapError::Failed(_) => Self::internal(message),
            BootstrapError::Alone(_)
            | BootstrapError::NotListed(_)
            | BootstrapError::OtherCluster { .. }
            | BootstrapError::OtherNodes { .. }
            | BootstrapError::OtherNodeId { .. }
            | BootstrapError::LostData { .. }
            | BootstrapError::TooOld { .. }
            | BootstrapError::Refused { .. } => Self::failed_precondition(message),
        }
    }
}

impl PeerService {
    /// Verifies that the request comes from a member of this cluster, and returns the node.
    fn checked(&self, metadata: &MetadataMap) -> Result<&Arc<Node>, Status> {
        Ok(self.0.verify_caller(&transport::caller(metadata)?)?.0)
    }

    /// Runs a read of stored data on a blocking thread.
    async fn read<T: Send + 'static, R: Send + 'static>(
        &self,
        request: Request<T>,
        read: impl FnOnce(&Node, &T) -> Result<R, Status> + Send + 'static,
    ) -> Result<Response<R>, Status> {
        let node = self.checked(request.metadata())?.clone();
        let read = blocking(move || read(&node, request.get_ref())).await;
        read?.map(Response::new)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        Ok(Response::new(self.0.identify_response()))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.0.join(request.into_inner()).await?;
        Ok(Response::new(JoinResponse {}))
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Result<Response<AdmitResponse>, Status> {
        let reached_at = request.local_addr();
        let (node, AdmitRequest { instance, addr, zone, version_max }) = (self.0.node()?, request.into_inner());
        let (id, mut others) = node.placement().admit_node(addr, zone, instance, version_max).await?;
        // A node that started alone on a wildcard address has registered that address.
        let own = others.iter_mut().find(|other| other.id == node.identity().node().0);
        if let (Some(own), Some(reached_at)) = (own, reached_at) {
            own.grpc_addr = location::replace_wildcard(&own.grpc_addr, reached_at.ip());
        }
        let cluster_id = node.identity().cluster_id.clone();
        Ok(Response::new(AdmitResponse {
            cluster_id,
            node_id: id.0,
            others,
            version: node.local().cluster_version().number(),
        }))
    }

    async fn was_removed(&self, request: Request<WasRemovedRequest>) -> Result<Response<WasRemovedResponse>, Status> {
        let removed = self.0.starting_node()?.local().peer_was_removed(request.get_ref())?;
        Ok(Response::new(WasRemovedResponse { removed }))
    }

    type ProposeStream = Pin<Box<dyn Stream<Item = Result<ProposeResponse, Status>> + Send>>;

    async fn propose(
        &self,
        request: Request<Streaming<ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        let caller = transport::caller(request.metadata())?;
        self.0.wait_for_registration(&caller).await?;
        let (node, from) = self.0.verify_caller(&caller)?;
        // A copy of a node must not propose anything, least of all its own address.
        let accepted = node.local().transport().lineage().accepted(from, caller.run_id);
        let accepted = tokio::time::timeout(HANDSHAKE_WAIT, accepted).await;
        accepted.map_err(|_| Status::unavailable("the caller's Raft connection has not been accepted"))?;
        let node = node.clone();
        // The caller closes its Raft connection when this stream ends, so both must last equally long.
        let disconnected = self.0.peers_disconnected();
        // `then` submits commands in order. Responses are sent in order of completion.
        let begun = request.into_inner().take_until(Box::pin(disconnected)).then(move |request| {
            let node = node.clone();
            async move {
                let ProposeRequest { id, group, command, crc } = request?;
                if wire::crc(&command) != crc {
                    return Err(Status::data_loss("a forwarded command is corrupt: CRC mismatch"));
                }
                let check_erasure = |shard, player: &str| node.writes().may_forget(shard, player);
                Ok((id, node.dispatcher().begin_forwarded(GroupId(group), &command, &check_erasure).await))
            }
        });
        let responses = begun.map(|begun| async move {
            let (id, begun) = begun?;
            let response = match begun {
                Ok(response) => response.await,
                Err(error) => Err(error),
            };
            let result = match response {
                Ok(outcome) => propose_response::Result::Outcome(outcome),
                Err(error) => propose_response::Result::NotDone(not_done(error)),
            };
            Ok(ProposeResponse { id, result: Some(result) })
        });
        Ok(Response::new(Box::pin(responses.buffer_unordered(FORWARDED_MAX))))
    }

    async fn freeze_state(
        &self,
        request: Request<FreezeStateRequest>,
    ) -> Result<Response<FreezeStateResponse>, Status> {
        let node = self.checked(request.metadata())?;
        let (snapshot, index) = node.transfers().serve_state(GroupId(request.get_ref().group)).await?;
        Ok(Response::new(FreezeStateResponse { snapshot: snapshot.into(), index }))
    }

    type ChecksumReplicaStream = ChecksumStream;

    async fn checksum_replica(
        &self,
        request: Request<ChecksumReplicaRequest>,
    ) -> Result<Response<Self::ChecksumReplicaStream>, Status> {
        let node = self.checked(request.metadata())?;
        node.maintenance().checksum_replica(request.into_inner(), self.0.stopping()).await.map(Response::new)
    }

    type WatchLastSeqsStream = futures::stream::BoxStream<'static, Result<LastSeqs, Status>>;

    async fn watch_last_seqs(
        &self,
        request: Request<WatchLastSeqsRequest>,
    ) -> Result<Response<Self::WatchLastSeqsStream>, Status> {
        let node = self.checked(request.metadata())?;
        let reports = node.reads().report_last_seqs(request.into_inner()).await?;
        let mut stopping = self.0.stopping();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        Ok(Response::new(reports.take_until(stopped).boxed()))
    }

    type OpenLinkStream = futures::stream::BoxStream<'static, Result<LinkChunk, Status>>;

    async fn open_link(
        &self,
        request: Request<Streaming<LinkChunk>>,
    ) -> Result<Response<Self::OpenLinkStream>, Status> {
        let listeners = self.checked(request.metadata())?.local().transport().link_listeners();
        let protocol = request.metadata().get(transport::links::PROTOCOL).and_then(|name| name.to_str().ok());
        let protocol = protocol.unwrap_or_default().to_owned();
        listeners.accept(&protocol, request.into_inner(), self.0.stopping()).map(Response::new)
    }

    async fn split_ready(&self, request: Request<SplitReadyRequest>) -> Result<Response<SplitReadyResponse>, Status> {
        let node = self.checked(request.metadata())?;
        Ok(Response::new(SplitReadyResponse { ready: node.placement().split_ready(request.into_inner()).await }))
    }

    async fn merge_ready(&self, request: Request<MergeReadyRequest>) -> Result<Response<MergeReadyResponse>, Status> {
        let node = self.checked(request.metadata())?;
        let MergeReadyRequest { shard, merge } = request.into_inner();
        Ok(Response::new(MergeReadyResponse {
            ready: node.placement().is_frozen_for_merge(ShardId(shard), merge).await?,
        }))
    }

    async fn pull_snapshot(
        &self,
        request: Request<PullSnapshotRequest>,
    ) -> Result<Response<PullSnapshotResponse>, Status> {
        let block = |node: &Node, PullSnapshotRequest { group, snapshot, cursor }: &PullSnapshotRequest| {
            let export = node.local().driver().renew_snapshot(GroupId(*group), snapshot);
            let export = export.ok_or_else(|| Status::not_found("the snapshot is no longer offered"))?;
            let block = export.block(cursor).map_err(|error| Status::data_loss(error.to_string()))?;
            Ok(PullSnapshotResponse { block: block.into() })
        };
        self.read(request, block).await
    }

    async fn open_cut(&self, request: Request<OpenCutRequest>) -> Result<Response<OpenCutResponse>, Status> {
        let node = self.checked(request.metadata())?;
        let shards: Vec<_> = request.get_ref().shards.iter().copied().map(ShardId).collect();
        Ok(Response::new(node.reads().serve_snapshot(&shards).await?))
    }

    async fn close_cut(&self, request: Request<CloseCutRequest>) -> Result<Response<CloseCutResponse>, Status> {
        self.checked(request.metadata())?.reads().served().close(request.get_ref().cut);
        Ok(Response::new(CloseCutResponse {}))
    }

    async fn get_rows(&self, request: Request<GetRowsRequest>) -> Result<Response<GetRowsResponse>, Status> {
        self.read(request, |node, request| node.reads().served_rows(request)).await
    }

    async fn scan_rows(&self, request: Request<ScanRowsRequest>) -> Result<Response<ScanRowsResponse>, Status> {
        self.read(request, |node, request| node.reads().scan_served(request)).await
    }

    async fn read_segment(
        &self,
        request: Request<ReadSegmentRequest>,
    ) -> Result<Response<ReadSegmentResponse>, Status> {
        self.read(request, |node, request| Ok(ReadSegmentResponse { bytes: node.reads().served_file(request)? })).await
    }

    type FindEventsStream = crate::service::Pages;

    async fn find_events(
        &self,
        request: Request<FindEventsRequest>,
    ) -> Result<Response<Self::FindEventsStream>, Status> {
        let node = self.checked(request.metadata())?;
        Ok(Response::new(node.reads().find_served_events(request.into_inner())?))
    }

    async fn property_index_progress(
        &self,
        request: Request<PropertyIndexProgressRequest>,
    ) -> Result<Response<PropertyIndexProgressResponse>, Status> {
        let node = self.checked(request.metadata())?;
        Ok(Response::new(node.catalog().own_property_index_progress(request.into_inner()).await?))
    }

    async fn fold_events(&self, request: Request<FoldEventsRequest>) -> Result<Response<FoldEventsResponse>, Status> {
        self.read(request, |node, request| node.reads().fold_served(request)).await
    }

    async fn read_indexes(
        &self,
        request: Request<ReadIndexesRequest>,
    ) -> Result<Response<ReadIndexesResponse>, Status> {
        let node = self.checked(request.metadata())?;
        let response = node.dispatcher().own_read_indexes(request.into_inner()).await;
        response.indexes.iter().for_each(|read| node.local().driver().announce_commit(GroupId(read.group), read.index));
        Ok(Response::new(response))
    }

    async fn resume_writes(
        &self,
        request: Request<ResumeWritesRequest>,
    ) -> Result<Response<ResumeWritesResponse>, Status> {
        Ok(Response::new(self.checked(request.metadata())?.dispatcher().resume_writes(request.into_inner())))
    }

    async fn mark(&self, request: Request<MarkRequest>) -> Result<Response<MarkResponse>, Status> {
        Ok(Response::new(self.checked(request.metadata())?.reads().serve_marks(request.into_inner()).await))
    }

    async fn release(&self, request: Request<ReleaseRequest>) -> Result<Response<ReleaseResponse>, Status> {
        Ok(Response::new(self.checked(request.metadata())?.reads().serve_release(request.into_inner()).await))
    }

    async fn resolve_in_cut(
        &self,
        request: Request<ResolveInCutRequest>,
    ) -> Result<Response<ResolveInCutResponse>, Status> {
        self.read(request, |node, request| Ok(node.reads().resolve_in_served(request)?)).await
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let (node, caller) = self.0.verify_caller(&transport::caller(request.metadata())?)?;
        Ok(Response::new(node.clock().respond_to_probe(caller)))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Result<Response<ReadIndexResponse>, Status> {
        let node = self.checked(request.metadata())?;
        let group = GroupId(request.get_ref().group);
        let result = match node.dispatcher().own_read_index(group).await {
            Ok(index) => {
                node.local().driver().announce_commit(group, index);
                read_index_response::Result::Index(index)
            }
            Err(error) => read_index_response::Result::NotDone(not_done(error)),
        };
        Ok(Response::new(ReadIndexResponse { result: Some(result) }))
    }
}
