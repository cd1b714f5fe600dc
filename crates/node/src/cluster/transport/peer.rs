//! The connections to one peer, and the task that maintains them.
//!
//! Forwarded commands and the peer service's calls use one gRPC connection, on which every response is read at once.
//! Relayed client requests and query stages are read at their client's pace, so they use a [`ChannelPool`].

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use galoo_consensus::GroupId;
use galoo_proto::peer::{FindEventsRequest, PropertyIndexProgressRequest, PropertyIndexProgressResponse};
use galoo_proto::{
    NodeId, ShardId,
    data::{ScanResponse, data_client::DataClient},
    limits::{GRPC_MESSAGE_BYTES_MAX, PEER_MESSAGE_BYTES_MAX},
    peer::{
        CloseCutRequest, FoldEventsRequest, FoldedCells, FreezeStateRequest, GetRowsRequest, GetRowsResponse, LastSeqs,
        MarkRequest, MarkResponse, MergeReadyRequest, NotDone, OpenCutRequest, OpenCutResponse, ProbeRequest,
        ProbeResponse, ProposeRequest, PullSnapshotRequest, RaftMessage, ReadIndexRequest, ReadIndexesRequest,
        ReadIndexesResponse, ReadSegmentRequest, ReleaseRequest, ReleaseResponse, ResolveInCutRequest,
        ResolveInCutResponse, ResumeWritesRequest, ResumeWritesResponse, ScanRowsRequest, ScanRowsResponse,
        SplitReadyRequest, WatchLastSeqsRequest, not_done::Reason, peer_client::PeerClient, propose_response,
        read_index_response,
    },
    streams::ChannelPool,
};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    task::AbortHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, body::Body, codegen::http, transport::Channel};
use tower::{ServiceExt, util::BoxCloneSyncService};
use tracing::{info, warn};

use super::{CallerIdentity, dial, frames, links, outbox::Outbox};
use crate::{
    Supervisor,
    cluster::replication::DriverError,
    runtime::resources::{
        disk::DiskFull,
        memory::{EngineStalled, MemtablesFull},
    },
    trace::{Phase, Span},
};

/// Commands buffered for the gRPC stream.
const STREAM_AHEAD_MAX: usize = 4;
/// Initial delay between connection attempts. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout of one read index request. The caller retries.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for one block of a snapshot transfer or one remote read.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for opening a remote snapshot, which waits until its shards have applied all acknowledged writes.
const OPEN_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one split readiness request. The caller retries.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of one merge readiness request, for which the peer flushes its engine.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Each timeout grows by this many round trips: the call's own, and those that the peer needs for a quorum.
const TIMEOUT_ROUND_TRIPS: u32 = 3;

/// A gRPC channel that adds this node's identity to every request.
pub type QueryChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, tonic::transport::Error>;

/// The peer is unreachable, and nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} cannot be reached")]
pub struct NotSent(pub NodeId);

/// The client for another node of the cluster.
pub struct Peer {
    id: NodeId,
    addr: watch::Sender<String>,
    addresses: Mutex<PeerAddresses>,
    stated: Arc<CallerIdentity>,
    outbox: Outbox,
    commands: mpsc::UnboundedSender<Forward>,
    channel: watch::Sender<Option<Channel>>,
    /// Set while `channel` is.
    pool: watch::Sender<Option<ChannelPool>>,
    /// Notified when the peer is seen alive, which ends the reconnection backoff.
    heard: Notify,
    sent: SentMessages,
    /// The measured round trip in microseconds, or 0 until the first probe.
    round_trip_us: AtomicU64,
}

/// The candidate addresses of a peer.
struct PeerAddresses {
    /// The latest address in the meta state.
    registered: String,
    /// The latest address that the peer itself reported.
    seen: Option<String>,
}

/// A command to forward to its group's leader.
struct Forward {
    group: GroupId,
    command: Bytes,
    reply: oneshot::Sender<Result<Vec<u8>, DriverError>>,
}

/// Converts a peer's failure response into an error.
fn sent_counter(kind: &'static str) -> metrics::Counter {
    metrics::counter!("galoo_peer_messages_total", "kind" => kind)
}

/// The counters of the frequent messages.
struct SentMessages {
    raft: metrics::Counter,
    liveness: metrics::Counter,
    proposals: metrics::Counter,
}

impl Default for SentMessages {
    fn default() -> Self {
        Self { raft: sent_counter("Raft"), liveness: sent_counter("Liveness"), proposals: sent_counter("Propose") }
    }
}

fn not_done(response: NotDone) -> DriverError {
    match response.reason() {
        Reason::NotLeader => DriverError::NotLeader { leader: response.leader },
        Reason::NotReady if response.apply_failed => DriverError::ApplyFailed,
        Reason::NotReady => DriverError::NotReady("its leader cannot accept the request at the moment"),
        Reason::DiskFull => {
            let full = DiskFull { free_bytes: response.free_bytes, reserve_bytes: response.reserve_bytes };
            DriverError::ResourceExhausted(full.into())
        }
        Reason::MemtablesFull => {
            let full = MemtablesFull { bytes: response.memtable_bytes, bytes_max: response.memtable_bytes_max };
            DriverError::ResourceExhausted(full.into())
        }
        Reason::EngineStalled => DriverError::ResourceExhausted(EngineStalled { slowed_to: response.slowed_to }.into()),
        Reason::OutcomeUnknown | Reason::Unspecified => DriverError::OutcomeUnknown,
    }
}

impl Peer {
    pub(super) fn start(
        id: NodeId,
        addr: String,
        stated: Arc<CallerIdentity>,
        supervisor: &Supervisor,
    ) -> (Arc<Self>, AbortHandle) {
        let (commands, waiting) = mpsc::unbounded_channel();
        let peer = Arc::new(Self {
            id,
            addr: watch::channel(addr.clone()).0,
            addresses: Mutex::new(PeerAddresses { registered: addr, seen: None }),
            stated,
            outbox: Outbox::default(),
            commands,
            channel: watch::channel(None).0,
            pool: watch::channel(None).0,
            heard: Notify::new(),
            sent: SentMessages::default(),
            round_trip_us: AtomicU64::new(0),
        });
        let task = supervisor.spawn("peer", peer.clone().run(waiting)).abort_handle();
        (peer, task)
    }

    /// Returns the peer's node id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the address that this node currently uses for the peer.
    pub fn addr(&self) -> String {
        self.addr.borrow().clone()
    }

    /// Returns whether the gRPC connection is established.
    pub fn is_connected(&self) -> bool {
        self.channel.borrow().is_some()
    }

    /// Records the measured round trip, which lengthens the timeouts of calls.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.round_trip_us.store(round_trip.as_micros().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns `timeout`, which suits a peer in the same data centre, extended by this peer's distance.
    pub(crate) fn extend_timeout(&self, timeout: Duration) -> Duration {
        timeout + Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed)) * TIMEOUT_ROUND_TRIPS
    }

    /// Records the peer's address from the meta state.
    ///
    /// An unchanged address has no effect, and a live connection is kept, because the peer may have reported a newer
    /// address that the meta group does not have yet.
    pub(super) fn set_registered_addr(&self, addr: String) {
        let mut addresses = self.addresses();
        if addresses.registered != addr {
            addresses.registered.clone_from(&addr);
            if !self.is_connected() {
                self.move_to(addr);
            }
        }
    }

    fn addresses(&self) -> std::sync::MutexGuard<'_, PeerAddresses> {
        self.addresses.lock().expect("peer address lock poisoned")
    }

    fn move_to(&self, addr: String) {
        self.addr.send_if_modified(|current| {
            let moved = *current != addr;
            *current = addr;
            moved
        });
    }

    pub(super) fn seen_at(&self, addr: &str) {
        self.addresses().seen = Some(addr.to_owned());
        self.move_to(addr.to_owned());
        self.heard.notify_one();
    }

    /// Switches to the other candidate address after `tried` failed. It is unknown which of the two is newer.
    pub(super) fn try_other_address(&self, tried: &str) {
        let addresses = self.addresses();
        if self.addr() == tried
            && let Some(other) =
                [Some(&addresses.registered), addresses.seen.as_ref()].into_iter().flatten().find(|addr| *addr != tried)
        {
            self.move_to(other.clone());
        }
    }

    /// Queues Raft messages. Returns the groups of the dropped messages.
    pub(super) fn send(&self, messages: Vec<RaftMessage>) -> Vec<GroupId> {
        let liveness = messages.iter().filter(|message| GroupId(message.group) == GroupId::NODES).count();
        self.sent.liveness.increment(liveness as u64);
        self.sent.raft.increment((messages.len() - liveness) as u64);
        let dropped = self.outbox.push(messages);
        if !dropped.is_empty() {
            let counter = metrics::counter!("galoo_raft_messages_dropped_total", "to" => self.id.to_string());
            counter.increment(dropped.len() as u64);
        }
        dropped
    }

    /// Forwards a command for the peer to propose, and returns a future of the encoded outcome.
    ///
    /// Commands from consecutive calls are proposed in that order.
    pub fn propose(
        &self,
        group: GroupId,
        command: Bytes,
    ) -> Result<impl Future<Output = Result<Vec<u8>, DriverError>> + use<>, NotSent> {
        if !self.is_connected() {
            return Err(NotSent(self.id));
        }
        let (reply, response) = oneshot::channel();
        let sent = self.commands.send(Forward { group, command, reply });
        sent.map_err(|_| NotSent(self.id))?;
        self.sent.proposals.increment(1);
        // A command that was sent without a response may have been committed.
        let span = Span::begin(Phase::Forwarding);
        Ok(async move {
            let _span = span;
            response.await.unwrap_or(Err(DriverError::OutcomeUnknown))
        })
    }

    /// Requests a group's read index from the peer, which must be its leader.
    pub async fn read_index(&self, group: GroupId) -> Result<u64, DriverError> {
        let unreachable = DriverError::LEADER_UNREACHABLE;
        let request = ReadIndexRequest { group: group.0 };
        let response = self.call(READ_INDEX_TIMEOUT, request, async |client, request| client.read_index(request).await);
        match response.await.map_err(|_| unreachable)?.result {
            Some(read_index_response::Result::Index(index)) => Ok(index),
            Some(read_index_response::Result::NotDone(response)) => Err(not_done(response)),
            None => Err(unreachable),
        }
    }

    /// Requests the read indexes of groups that the peer leads, optionally pausing their writes.
    pub async fn read_indexes(&self, request: ReadIndexesRequest) -> Result<ReadIndexesResponse, Status> {
        self.call(READ_INDEX_TIMEOUT, request, async |client, request| client.read_indexes(request).await).await
    }

    /// Holds groups that the peer leads.
    pub async fn mark(&self, request: MarkRequest) -> Result<MarkResponse, Status> {
        self.call(READY_TIMEOUT, request, async |client, request| client.mark(request).await).await
    }

    /// Ends those holds.
    pub async fn release(&self, request: ReleaseRequest) -> Result<ReleaseResponse, Status> {
        self.call(OPEN_SNAPSHOT_TIMEOUT, request, async |client, request| client.release(request).await).await
    }

    /// Opens a copy of a read snapshot on the peer, with resolved transactions.
    pub async fn resolve_in_snapshot(&self, request: ResolveInCutRequest) -> Result<ResolveInCutResponse, Status> {
        self.call(FETCH_TIMEOUT, request, async |client, request| client.resolve_in_cut(request).await).await
    }

    /// Ends a write pause on the peer.
    pub async fn resume_writes(&self, request: ResumeWritesRequest) -> Result<ResumeWritesResponse, Status> {
        self.call(READY_TIMEOUT, request, async |client, request| client.resume_writes(request).await).await
    }

    /// Requests the peer's clock readings and versions.
    pub async fn probe(&self) -> Result<ProbeResponse, Status> {
        self.call(READY_TIMEOUT, ProbeRequest {}, async |client, request| client.probe(request).await).await
    }

    /// Makes a unary call to the peer with the timeout `wait_max`, [extended](Self::extend_timeout).
    async fn call<T, R>(
        &self,
        wait_max: Duration,
        message: T,
        call: impl AsyncFnOnce(&mut PeerClient<Channel>, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        let channel = self.channel().map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = PeerClient::new(channel).max_decoding_message_size(super::RESPONSE_BYTES_MAX);
        let wait_max = self.extend_timeout(wait_max);
        let _span = Span::begin(Phase::Forwarding);
        let response = tokio::time::timeout(wait_max, call(&mut client, self.request(message))).await;
        Ok(response.map_err(|_| Status::deadline_exceeded(format!("no response within {wait_max:?}")))??.into_inner())
    }

    /// Returns the channel for distributed query execution, which adds this node's identity to each request.
    pub fn query_channel(&self) -> Result<QueryChannel, NotSent> {
        let channel = self.pool()?;
        let stated = self.request(()).metadata().clone().into_headers();
        let with_stated = move |mut request: http::Request<Body>| {
            request.headers_mut().extend(stated.clone());
            request
        };
        Ok(BoxCloneSyncService::new(channel.map_request(with_stated)))
    }

    /// Requests a snapshot of a group for a repair. Returns its name and applied index.
    pub async fn freeze_state(&self, group: GroupId) -> Result<(Vec<u8>, u64), Status> {
        let request = FreezeStateRequest { group: group.0 };
        let offered = self.call(FETCH_TIMEOUT, request, async |client, request| client.freeze_state(request).await);
        let offered = offered.await?;
        Ok((offered.snapshot, offered.index))
    }

    /// Returns whether the peer has prepared the child shard of a split.
    pub async fn split_ready(&self, request: SplitReadyRequest) -> Result<bool, Status> {
        let ready = self.call(READY_TIMEOUT, request, async |client, request| client.split_ready(request).await);
        Ok(ready.await?.ready)
    }

    /// Returns whether the peer's replica of a shard is frozen for `merge`.
    pub async fn merge_ready(&self, shard: ShardId, merge: u64) -> Result<bool, Status> {
        let request = MergeReadyRequest { shard: shard.0, merge };
        let ready = self.call(FLUSH_TIMEOUT, request, async |client, request| client.merge_ready(request).await);
        Ok(ready.await?.ready)
    }

    /// Fetches one block of a snapshot from the peer.
    pub async fn pull_snapshot(&self, group: GroupId, snapshot: Vec<u8>, cursor: Vec<u8>) -> Result<Vec<u8>, Status> {
        let request = PullSnapshotRequest { group: group.0, snapshot, cursor };
        let fetched = self.call(FETCH_TIMEOUT, request, async |client, request| client.pull_snapshot(request).await);
        Ok(fetched.await?.block)
    }

    /// Opens a read snapshot of `shards` on the peer.
    pub async fn open_snapshot(&self, shards: &[ShardId]) -> Result<OpenCutResponse, Status> {
        let request = OpenCutRequest { shards: shards.iter().map(|shard| shard.0).collect() };
        self.call(OPEN_SNAPSHOT_TIMEOUT, request, async |client, request| client.open_cut(request).await).await
    }

    /// Starts the peer's reports of the last sequence numbers of its shards.
    pub async fn watch_last_seqs(&self, request: WatchLastSeqsRequest) -> Result<tonic::Streaming<LastSeqs>, Status> {
        self.call(FETCH_TIMEOUT, request, async |client, request| client.watch_last_seqs(request).await).await
    }

    /// Opens a link to the peer's listener for `protocol`, a name in ASCII. Fails if the peer has no such listener.
    pub async fn open_link(&self, protocol: &'static str) -> Result<links::Link, Status> {
        let pool = self.pool().map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = PeerClient::new(pool).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let (outgoing, chunks) = links::outgoing();
        let mut request = self.stated.request(self.id, chunks);
        request.metadata_mut().insert(links::PROTOCOL, tonic::metadata::AsciiMetadataValue::from_static(protocol));
        sent_counter("OpenLink").increment(1);
        let response = tokio::time::timeout(FETCH_TIMEOUT, client.open_link(request)).await;
        let timed_out = |_| Status::deadline_exceeded(format!("no response within {FETCH_TIMEOUT:?}"));
        Ok(links::Link { outgoing, incoming: links::LinkReceiver(response.map_err(timed_out)??.into_inner()) })
    }

    /// Releases a read snapshot on the peer.
    pub async fn close_snapshot(&self, snapshot_id: u64) -> Result<(), Status> {
        let request = CloseCutRequest { cut: snapshot_id };
        self.call(READY_TIMEOUT, request, async |client, request| client.close_cut(request).await).await.map(drop)
    }

    /// Looks up rows by key in a remote snapshot.
    pub async fn get_rows(&self, request: GetRowsRequest) -> Result<GetRowsResponse, Status> {
        self.call(FETCH_TIMEOUT, request, async |client, request| client.get_rows(request).await).await
    }

    /// Reads the next page of a key range in a remote snapshot.
    pub async fn scan_rows(&self, request: ScanRowsRequest) -> Result<ScanRowsResponse, Status> {
        self.call(FETCH_TIMEOUT, request, async |client, request| client.scan_rows(request).await).await
    }

    /// Reads bytes of a segment file on the peer.
    pub async fn read_segment(&self, request: ReadSegmentRequest) -> Result<Bytes, Status> {
        let read = self.call(FETCH_TIMEOUT, request, async |client, request| client.read_segment(request).await);
        Ok(read.await?.bytes)
    }

    /// Scans a shard of a remote snapshot on the peer. The caller may read the pages at its client's pace.
    pub async fn find_events(&self, request: FindEventsRequest) -> Result<tonic::Streaming<ScanResponse>, Status> {
        let pool = self.pool().map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = PeerClient::new(pool).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let response = tokio::time::timeout(FETCH_TIMEOUT, client.find_events(self.request(request))).await;
        let timed_out = |_| Status::deadline_exceeded(format!("no response within {FETCH_TIMEOUT:?}"));
        Ok(response.map_err(timed_out)??.into_inner())
    }

    /// Returns how many segments of the peer's replicas of a game are indexed.
    pub async fn property_index_progress(
        &self,
        request: PropertyIndexProgressRequest,
    ) -> Result<PropertyIndexProgressResponse, Status> {
        self.call(FETCH_TIMEOUT, request, async |client, request| client.property_index_progress(request).await).await
    }

    /// Folds a range of events of a remote snapshot into rollup cells on the peer.
    pub async fn fold_events(&self, request: FoldEventsRequest) -> Result<Option<FoldedCells>, Status> {
        let response = self.call(FETCH_TIMEOUT, request, async |client, request| client.fold_events(request).await);
        Ok(response.await?.folded)
    }

    /// Returns the gRPC channel, for unary calls to the peer's other services. Streams must not use it.
    pub fn channel(&self) -> Result<Channel, NotSent> {
        self.channel.borrow().clone().ok_or(NotSent(self.id))
    }

    fn pool(&self) -> Result<ChannelPool, NotSent> {
        self.pool.borrow().clone().ok_or(NotSent(self.id))
    }

    /// Returns a client for the peer's data service. A stalled stream of this client delays no other call.
    pub fn data(&self) -> Result<DataClient<ChannelPool>, NotSent> {
        let client = DataClient::new(self.pool()?);
        Ok(client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Wraps a message in a request with this node's identity, which also prevents it from being forwarded again.
    pub fn request<T>(&self, message: T) -> Request<T> {
        // The label is the request's type without its path, or `Query` for a call of the query channel.
        let name = std::any::type_name::<T>().rsplit("::").next().unwrap_or_default().trim_end_matches('>');
        sent_counter(if name == "()" { "Query" } else { name.trim_end_matches("Request") }).increment(1);
        self.stated.request(self.id, message)
    }

    /// Connects to the peer and reconnects with backoff, for as long as the node runs.
    async fn run(self: Arc<Self>, mut commands: mpsc::UnboundedReceiver<Forward>) {
        let mut moved = self.addr.subscribe();
        let mut backoff = BACKOFF_MIN;
        let mut complained = false;
        loop {
            let addr = moved.borrow_and_update().clone();
            self.outbox.open();
            match dial::connect(&addr, &self.stated.security).await {
                Ok(channel) => {
                    let since = tokio::time::Instant::now();
                    self.pool.send_replace(dial::pool(&addr, &self.stated.security));
                    self.channel.send_replace(Some(channel.clone()));
                    info!(peer = %self.id, addr, "connected to peer");
                    let ended = tokio::select! {
                        ended = self.raft_frames(&addr) => ended,
                        ended = self.command_stream(channel, &mut commands) => ended,
                        _ = moved.changed() => Status::ok("the node moved"),
                    };
                    self.channel.send_replace(None);
                    self.pool.send_replace(None);
                    warn!(peer = %self.id, addr, ended = ended.message(), "peer connection closed");
                    complained = true;
                    if since.elapsed() > BACKOFF_MAX {
                        backoff = BACKOFF_MIN;
                    }
                }
                Err(reason) if !complained => {
                    warn!(peer = %self.id, addr, reason, "cannot connect to peer; retrying");
                    complained = true;
                }
                Err(_) => {}
            }
            self.outbox.close();
            while let Ok(Forward { reply, .. }) = commands.try_recv() {
                let _ = reply.send(Err(DriverError::LEADER_UNREACHABLE));
            }
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = self.heard.notified() => {}
                _ = moved.changed() => {}
            }
            self.try_other_address(&addr);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Opens the Raft connection and sends messages until it closes.
    async fn raft_frames(&self, addr: &str) -> Status {
        let CallerIdentity { lineage, security, .. } = &*self.stated;
        let (mut reader, writer) = match frames::connect(addr, &self.stated.caller(self.id), lineage, security).await {
            Ok(connection) => tokio::io::split(connection),
            Err(status) => return status,
        };
        tokio::select! {
            error = self.outbox.write_to(writer, lineage.log_writes()) => error.into(),
            ended = frames::ended(&mut reader) => ended,
        }
    }

    /// Sends forwarded commands and dispatches their responses until the stream ends.
    async fn command_stream(&self, channel: Channel, commands: &mut mpsc::UnboundedReceiver<Forward>) -> Status {
        let (sender, requests) = mpsc::channel(STREAM_AHEAD_MAX);
        let mut client = PeerClient::new(channel)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let call = client.propose(self.stated.request(self.id, ReceiverStream::new(requests)));
        let mut responses = match call.await {
            Ok(responses) => responses.into_inner(),
            Err(status) => return status,
        };
        // This map is dropped when the stream ends, which gives its pending commands an unknown outcome.
        let waiting: Mutex<HashMap<u64, oneshot::Sender<_>>> = Mutex::default();
        let waiting = || waiting.lock().expect("pending replies lock poisoned");
        let pump = async {
            let mut id = 0;
            while let Some(Forward { group, command, reply }) = commands.recv().await {
                // The caller has timed out and already reported an unknown outcome.
                if reply.is_closed() {
                    continue;
                }
                id += 1;
                waiting().insert(id, reply);
                let crc = galoo_consensus::wire::crc(&command);
                let request = ProposeRequest { id, group: group.0, command, crc };
                if sender.send(request).await.is_err() {
                    break;
                }
            }
            std::future::pending::<()>().await;
        };
        let take = async {
            loop {
                let response = match responses.message().await {
                    Ok(Some(response)) => response,
                    Ok(None) => return Status::ok("closed by the other node"),
                    Err(status) => return status,
                };
                if let Some(reply) = waiting().remove(&response.id) {
                    let _ = reply.send(match response.result {
                        Some(propose_response::Result::Outcome(outcome)) => Ok(outcome),
                        Some(propose_response::Result::NotDone(response)) => Err(not_done(response)),
                        None => Err(DriverError::OutcomeUnknown),
                    });
                }
            }
        };
        tokio::select! {
            ended = take => ended,
            () = pump => Status::ok("closed"),
        }
    }
}
