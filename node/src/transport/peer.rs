//! The connections to one other node, and the task that keeps them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId,
    data::data_client::DataClient,
    limits::GRPC_MESSAGE_BYTES_MAX,
    peer::{
        CloseCutRequest, FoldEventsRequest, FoldedCells, FreezeStateRequest, GetRowsRequest, GetRowsResponse,
        MergeReadyRequest, NotDone, OpenCutRequest, OpenCutResponse, ProposeRequest, PullSnapshotRequest, RaftMessage,
        ReadIndexRequest, ReadSegmentRequest, ScanRowsRequest, ScanRowsResponse, SplitReadyRequest, not_done::Reason,
        peer_client::PeerClient, propose_response, read_index_response,
    },
};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    task::AbortHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, body::Body, codegen::http, transport::Channel};
use tower::{ServiceExt, util::BoxCloneSyncService};
use tracing::{info, warn};

use super::{CallerIdentity, connect, frames, outbox::Outbox};
use crate::{
    replication::DriverError,
    resources::{
        disk::DiskFull,
        memory::{EngineStalled, MemtablesFull},
    },
};

/// Commands that are handed to a connection before it takes them.
const STREAM_AHEAD_MAX: usize = 4;
/// Delays between tries to connect; they double.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// One question for a read's index; the caller asks again.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// One block of a snapshot, or one part of what is read in a cut.
const PULL_TIMEOUT: Duration = Duration::from_secs(10);
/// A cut waits until its shards have applied what was acknowledged.
const OPEN_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
/// One question whether a node is ready for a split; it is asked again.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// One question whether a node is ready for a merge: it flushes its engine first.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A gRPC channel that adds this node's identity to every request.
pub type QueryChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, tonic::transport::Error>;

/// The other node cannot be reached: nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} cannot be reached")]
pub struct NotSent(pub NodeId);

/// Another node, as this one speaks to it.
pub struct Peer {
    id: NodeId,
    addr: watch::Sender<String>,
    places: Mutex<PeerAddresses>,
    stated: Arc<CallerIdentity>,
    outbox: Outbox,
    commands: mpsc::UnboundedSender<Forward>,
    channel: watch::Sender<Option<Channel>>,
    /// The other node was heard: it is worth a try to connect.
    heard: Notify,
}

/// Where another node may be.
struct PeerAddresses {
    /// Where the cluster said last that it is.
    told: String,
    /// Where it said last itself that it is.
    seen: Option<String>,
}

/// A command on its way to the node that leads its group.
struct Forward {
    group: GroupId,
    command: Bytes,
    reply: oneshot::Sender<Result<Vec<u8>, DriverError>>,
}

/// What another node answered instead of doing it.
fn not_done(answer: NotDone) -> DriverError {
    match answer.reason() {
        Reason::NotLeader => DriverError::NotLeader { leader: answer.leader },
        Reason::NotReady => DriverError::NotReady("its leader cannot accept the request at the moment"),
        Reason::DiskFull => {
            let full = DiskFull { free_bytes: answer.free_bytes, reserve_bytes: answer.reserve_bytes };
            DriverError::ResourceExhausted(full.into())
        }
        Reason::MemtablesFull => {
            let full = MemtablesFull { bytes: answer.memtable_bytes, bytes_max: answer.memtable_bytes_max };
            DriverError::ResourceExhausted(full.into())
        }
        Reason::EngineStalled => DriverError::ResourceExhausted(EngineStalled { slowed_to: answer.slowed_to }.into()),
        Reason::OutcomeUnknown | Reason::Unspecified => DriverError::OutcomeUnknown,
    }
}

impl Peer {
    pub(super) fn start(id: NodeId, addr: String, stated: Arc<CallerIdentity>) -> (Arc<Self>, AbortHandle) {
        let (commands, waiting) = mpsc::unbounded_channel();
        let peer = Arc::new(Self {
            id,
            addr: watch::channel(addr.clone()).0,
            places: Mutex::new(PeerAddresses { told: addr, seen: None }),
            stated,
            outbox: Outbox::default(),
            commands,
            channel: watch::channel(None).0,
            heard: Notify::new(),
        });
        let task = tokio::spawn(peer.clone().run(waiting)).abort_handle();
        (peer, task)
    }

    /// The node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Where it is, as far as this node knows.
    pub fn addr(&self) -> String {
        self.addr.borrow().clone()
    }

    /// Whether there is a connection to it.
    pub fn is_connected(&self) -> bool {
        self.channel.borrow().is_some()
    }

    /// Takes where the cluster says that it is. What is only said again changes nothing, and a connection that stands is
    /// kept: the node may have been seen elsewhere, before the cluster heard of it.
    pub(super) fn told(&self, addr: String) {
        let mut places = self.places();
        if places.told != addr {
            places.told.clone_from(&addr);
            if !self.is_connected() {
                self.move_to(addr);
            }
        }
    }

    fn places(&self) -> std::sync::MutexGuard<'_, PeerAddresses> {
        self.places.lock().expect("peer address lock poisoned")
    }

    fn move_to(&self, addr: String) {
        self.addr.send_if_modified(|known| {
            let moved = *known != addr;
            *known = addr;
            moved
        });
    }

    pub(super) fn seen_at(&self, addr: &str) {
        self.places().seen = Some(addr.to_owned());
        self.move_to(addr.to_owned());
        self.heard.notify_one();
    }

    /// Goes over to the other place where the node may be: it is not known whether the cluster or the node spoke last.
    pub(super) fn try_other_address(&self, tried: &str) {
        let places = self.places();
        if self.addr() == tried
            && let Some(other) =
                [Some(&places.told), places.seen.as_ref()].into_iter().flatten().find(|addr| *addr != tried)
        {
            self.move_to(other.clone());
        }
    }

    /// Hands Raft messages over; returns the groups of those that were dropped.
    pub(super) fn send(&self, messages: Vec<RaftMessage>) -> Vec<GroupId> {
        let dropped = self.outbox.push(messages);
        if !dropped.is_empty() {
            let counter = metrics::counter!("galoo_raft_messages_dropped_total", "to" => self.id.to_string());
            counter.increment(dropped.len() as u64);
        }
        dropped
    }

    /// Sends a command to be proposed by the other node; the future that comes back ends with the outcome's bytes.
    ///
    /// Commands that are handed over one after the other are proposed in that order.
    pub fn propose(
        &self,
        group: GroupId,
        command: Bytes,
    ) -> Result<impl Future<Output = Result<Vec<u8>, DriverError>> + use<>, NotSent> {
        if !self.is_connected() {
            return Err(NotSent(self.id));
        }
        let (reply, answer) = oneshot::channel();
        let sent = self.commands.send(Forward { group, command, reply });
        sent.map_err(|_| NotSent(self.id))?;
        // What was handed to a connection and not answered was perhaps done.
        Ok(async { answer.await.unwrap_or(Err(DriverError::OutcomeUnknown)) })
    }

    /// Asks the other node, which leads a group, for the index that a linearizable read must see.
    pub async fn read_index(&self, group: GroupId) -> Result<u64, DriverError> {
        let unreachable = DriverError::NotReady("its leader cannot be reached");
        let request = ReadIndexRequest { group: group.0 };
        let answer = self.call(READ_INDEX_TIMEOUT, request, async |client, request| client.read_index(request).await);
        match answer.await.map_err(|_| unreachable)?.result {
            Some(read_index_response::Result::Index(index)) => Ok(index),
            Some(read_index_response::Result::NotDone(answer)) => Err(not_done(answer)),
            None => Err(unreachable),
        }
    }

    /// Calls the other node, and waits so long for the answer.
    async fn call<T, R>(
        &self,
        wait_max: Duration,
        message: T,
        call: impl AsyncFnOnce(&mut PeerClient<Channel>, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        let channel = self.channel().map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = PeerClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let answer = tokio::time::timeout(wait_max, call(&mut client, self.request(message))).await;
        Ok(answer.map_err(|_| Status::deadline_exceeded(format!("no response within {wait_max:?}")))??.into_inner())
    }

    /// The connection, for the service that runs parts of queries: its calls state what all calls do.
    pub fn query_channel(&self) -> Result<QueryChannel, NotSent> {
        let (channel, stated) = (self.channel()?, self.request(()).metadata().clone().into_headers());
        let with_stated = move |mut request: http::Request<Body>| {
            request.headers_mut().extend(stated.clone());
            request
        };
        Ok(BoxCloneSyncService::new(channel.map_request(with_stated)))
    }

    /// Asks for a group's state as it is there; returns its name and what it has applied.
    pub async fn freeze_state(&self, group: GroupId) -> Result<(Vec<u8>, u64), Status> {
        let request = FreezeStateRequest { group: group.0 };
        let frozen = self.call(PULL_TIMEOUT, request, async |client, request| client.freeze_state(request).await);
        let frozen = frozen.await?;
        Ok((frozen.snapshot, frozen.index))
    }

    /// Asks whether the node has made a shard ready that is to be split off.
    pub async fn split_ready(&self, request: SplitReadyRequest) -> Result<bool, Status> {
        let ready = self.call(READY_TIMEOUT, request, async |client, request| client.split_ready(request).await);
        Ok(ready.await?.ready)
    }

    /// Asks whether a shard stands still on the node, to join another group.
    pub async fn merge_ready(&self, shard: ShardId, merge: u64) -> Result<bool, Status> {
        let request = MergeReadyRequest { shard: shard.0, merge };
        let ready = self.call(FLUSH_TIMEOUT, request, async |client, request| client.merge_ready(request).await);
        Ok(ready.await?.ready)
    }

    /// Pulls a block of a group's state from the node that offers it.
    pub async fn pull_snapshot(&self, group: GroupId, snapshot: Vec<u8>, cursor: Vec<u8>) -> Result<Vec<u8>, Status> {
        let request = PullSnapshotRequest { group: group.0, snapshot, cursor };
        let pulled = self.call(PULL_TIMEOUT, request, async |client, request| client.pull_snapshot(request).await);
        Ok(pulled.await?.block)
    }

    /// Asks for a cut of shards that the node has.
    pub async fn open_cut(&self, shards: &[ShardId]) -> Result<OpenCutResponse, Status> {
        let request = OpenCutRequest { shards: shards.iter().map(|shard| shard.0).collect() };
        self.call(OPEN_SNAPSHOT_TIMEOUT, request, async |client, request| client.open_cut(request).await).await
    }

    /// Lets a cut go.
    pub async fn close_cut(&self, cut: u64) -> Result<(), Status> {
        let request = CloseCutRequest { cut };
        self.call(READY_TIMEOUT, request, async |client, request| client.close_cut(request).await).await.map(drop)
    }

    /// Reads some rows of a cut.
    pub async fn get_rows(&self, request: GetRowsRequest) -> Result<GetRowsResponse, Status> {
        self.call(PULL_TIMEOUT, request, async |client, request| client.get_rows(request).await).await
    }

    /// Reads on in a range of a cut.
    pub async fn scan_rows(&self, request: ScanRowsRequest) -> Result<ScanRowsResponse, Status> {
        self.call(PULL_TIMEOUT, request, async |client, request| client.scan_rows(request).await).await
    }

    /// Reads bytes of a segment's file.
    pub async fn read_segment(&self, request: ReadSegmentRequest) -> Result<Bytes, Status> {
        let read = self.call(PULL_TIMEOUT, request, async |client, request| client.read_segment(request).await);
        Ok(read.await?.bytes)
    }

    /// Has events of a cut folded for a rollup.
    pub async fn fold_events(&self, request: FoldEventsRequest) -> Result<Option<FoldedCells>, Status> {
        let answer = self.call(PULL_TIMEOUT, request, async |client, request| client.fold_events(request).await);
        Ok(answer.await?.folded)
    }

    /// The connection, for calls of the other services.
    pub fn channel(&self) -> Result<Channel, NotSent> {
        self.channel.borrow().clone().ok_or(NotSent(self.id))
    }

    /// The data service of the other node.
    pub fn data(&self) -> Result<DataClient<Channel>, NotSent> {
        let client = DataClient::new(self.channel()?);
        Ok(client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// A request that states who calls, so that it is handed on only once.
    pub fn request<T>(&self, message: T) -> Request<T> {
        self.stated.request(self.id, message)
    }

    /// Keeps a connection for as long as the node runs.
    async fn run(self: Arc<Self>, mut commands: mpsc::UnboundedReceiver<Forward>) {
        let mut moved = self.addr.subscribe();
        let mut backoff = BACKOFF_MIN;
        let mut complained = false;
        loop {
            let addr = moved.borrow_and_update().clone();
            self.outbox.open();
            match connect(&addr).await {
                Ok(channel) => {
                    let since = tokio::time::Instant::now();
                    self.channel.send_replace(Some(channel.clone()));
                    info!(peer = %self.id, addr, "connected to peer");
                    let ended = tokio::select! {
                        ended = self.raft_frames(&addr) => ended,
                        ended = self.command_stream(channel, &mut commands) => ended,
                        _ = moved.changed() => Status::ok("the node moved"),
                    };
                    self.channel.send_replace(None);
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
                let _ = reply.send(Err(DriverError::NotReady("its leader cannot be reached")));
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

    /// Sends Raft's messages until their connection ends.
    async fn raft_frames(&self, addr: &str) -> Status {
        let connection = match frames::connect(addr, &self.stated.caller(self.id)).await {
            Ok(connection) => Arc::new(connection),
            Err(status) => return status,
        };
        tokio::select! {
            error = self.outbox.write_to(&connection) => error.into(),
            ended = frames::ended(&connection) => ended,
        }
    }

    /// Sends commands and takes their answers until the stream ends.
    async fn command_stream(&self, channel: Channel, commands: &mut mpsc::UnboundedReceiver<Forward>) -> Status {
        let (sender, requests) = mpsc::channel(STREAM_AHEAD_MAX);
        let mut client = PeerClient::new(channel)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let call = client.propose(self.stated.request(self.id, ReceiverStream::new(requests)));
        let mut answers = match call.await {
            Ok(answers) => answers.into_inner(),
            Err(status) => return status,
        };
        // Dropped with the stream: then the outcome of whatever waits in it is unknown.
        let waiting: Mutex<HashMap<u64, oneshot::Sender<_>>> = Mutex::default();
        let waiting = || waiting.lock().expect("pending replies lock poisoned");
        let pump = async {
            let mut id = 0;
            while let Some(Forward { group, command, reply }) = commands.recv().await {
                // Nobody waits for it any more: its caller was told that the outcome is unknown.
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
                let answer = match answers.message().await {
                    Ok(Some(answer)) => answer,
                    Ok(None) => return Status::ok("closed by the other node"),
                    Err(status) => return status,
                };
                if let Some(reply) = waiting().remove(&answer.id) {
                    let _ = reply.send(match answer.result {
                        Some(propose_response::Result::Outcome(outcome)) => Ok(outcome),
                        Some(propose_response::Result::NotDone(answer)) => Err(not_done(answer)),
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
