//! Answers the requests of one connection, in order.
//!
//! One request runs at a time, as in Kafka, except that consecutive Produce requests that have already arrived run as
//! one. A pipelining producer therefore pays for one round of replication instead of one per request.
//!
//! An offset commit is refused if the client has disconnected, or if it was pipelined behind a commit that failed with
//! a coordinator error. In both cases the client may already have sent a newer commit on another connection.

use std::{net::SocketAddr, sync::Arc};

use bytes::BufMut;
use futures::FutureExt;
use kafka_protocol::{
    ResponseError,
    messages::{FindCoordinatorResponse, OffsetCommitResponse, ProduceRequest},
    protocol::Encodable,
};
use tokio::{
    io::{AsyncWriteExt, Interest},
    net::{TcpStream, tcp::OwnedWriteHalf},
    sync::mpsc,
};

use crate::{
    Broker, admin,
    budget::{ALLOWANCE_BYTES, Reservation},
    configs, count_shed, fetch,
    groups::Caller,
    metadata, offsets, produce,
    reader::{Closed, Receipt, Request, TRANSFER_TIMEOUT, read_requests, within},
    request::{self, API_VERSIONS, Body, Header},
};

/// Maximum number of requests that wait for their turn, and of Produce requests that run as one.
const QUEUED_MAX: usize = 1_024;
/// The key type of a FindCoordinator request for a transaction.
const TRANSACTION_KEY: i8 = 1;

/// Serves a client until it disconnects, breaks the protocol or stalls, or until the node stops.
pub(crate) async fn run(broker: Arc<Broker>, socket: TcpStream, peer: SocketAddr) {
    // This fails only on a broken connection, which its first read reports.
    let _ = socket.set_nodelay(true);
    let ((input, output), (queue, queued)) = (socket.into_split(), mpsc::channel(QUEUED_MAX));
    let mut connection = Connection { broker: &broker, socket: output, peer, commit_error: None };
    let read = async {
        let read = broker.unless_stopped(read_requests(input, &broker.budget, queue)).await;
        // The requests that have arrived are still answered. A producer with acks=0 disconnects right after its last.
        Ok(read.unwrap_or(Ok(())))
    };
    let Err(closed) = tokio::try_join!(read, connection.answer_all(queued)).and_then(|(read, ())| read) else { return };
    match closed {
        Closed::Malformed(_) => {
            count_shed("malformed");
            tracing::info!(%peer, reason = %closed, "closed a kafka connection");
            return;
        }
        Closed::Encoding(_) => tracing::error!(%peer, reason = %closed, "closed a kafka connection"),
        Closed::Timeout => count_shed("timeout"),
        Closed::Busy => count_shed("busy"),
        Closed::Unacknowledged | Closed::Stopping | Closed::Io(_) => {}
    }
    tracing::debug!(%peer, reason = %closed, "closed a kafka connection");
}

struct Connection<'a> {
    broker: &'a Broker,
    socket: OwnedWriteHalf,
    peer: SocketAddr,
    /// The coordinator error of a commit, while the requests that were pipelined behind it are answered.
    commit_error: Option<ResponseError>,
}

/// An encoded response with its size prefix.
struct Response {
    frame: Vec<u8>,
    _memory: Reservation,
}

impl Connection<'_> {
    async fn answer_all(&mut self, mut queued: mpsc::Receiver<Request>) -> Result<(), Closed> {
        let mut requests = Vec::new();
        while queued.recv_many(&mut requests, QUEUED_MAX).await > 0 {
            let (mut produces, mut receipts) = (Vec::new(), Vec::new());
            for Request { body, receipt } in std::mem::take(&mut requests) {
                if !receipt.is_pipelined {
                    self.commit_error = None;
                }
                if let Body::Produce(request) = body {
                    produces.push((receipt.header.version, request));
                    receipts.push(receipt);
                    continue;
                }
                self.produce(std::mem::take(&mut produces), std::mem::take(&mut receipts)).await?;
                let response = Box::pin(self.answer(&receipt.header, body)).await?;
                self.send(&response.frame).await?;
                record(&receipt);
            }
            self.produce(produces, receipts).await?;
        }
        Ok(())
    }

    async fn produce(&mut self, requests: Vec<(i16, ProduceRequest)>, receipts: Vec<Receipt>) -> Result<(), Closed> {
        if requests.is_empty() {
            return Ok(());
        }
        let responses = Box::pin(produce::produce(self.broker, &requests)).await;
        // The receipts reserve more memory than these responses take.
        let (mut frames, mut result) = (Vec::new(), Ok(()));
        for (((version, request), receipt), response) in requests.iter().zip(&receipts).zip(&responses) {
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
            if request.acks != 0 {
                encode(&mut frames, receipt.header.correlation_id, *version, response)?;
            } else if partitions.any(|partition| partition.error_code != 0) {
                // As in Kafka, a closed connection is the only way to make such a producer refresh its metadata.
                result = Err(Closed::Unacknowledged);
            }
            record(receipt);
        }
        self.send(&frames).await?;
        result
    }

    async fn answer(&mut self, header: &Header, body: Body) -> Result<Response, Closed> {
        let (broker, groups, version) = (self.broker, &self.broker.groups, header.version);
        let client_id = String::from_utf8_lossy(&header.client_id).into_owned();
        let caller = &Caller { client_id, host: format!("/{}", self.peer.ip()), version };
        macro_rules! respond {
            ($response:expr) => {
                self.response(header, version, &$response, Reservation::default())
            };
        }
        macro_rules! coordinate {
            ($call:expr) => {
                respond!(broker.unless_stopped($call).await.ok_or(Closed::Stopping)?)
            };
        }
        match body {
            Body::ApiVersions if API_VERSIONS.contains(&version) => respond!(request::api_versions()),
            Body::ApiVersions => {
                let response = request::api_versions().with_error_code(ResponseError::UnsupportedVersion.code());
                self.response(header, 0, &response, Reservation::default())
            }
            Body::Produce(_) => Err(Closed::Encoding("Produce requests are answered together".to_owned())),
            Body::Fetch(request) => {
                let (response, memory) = fetch::fetch(broker, request).await;
                self.response(header, version, &response, memory)
            }
            Body::ListOffsets(request) => respond!(offsets::list_offsets(broker, request).await),
            Body::DeleteRecords(request) => respond!(offsets::delete_records(broker, request).await),
            Body::Metadata(request) => respond!(metadata::metadata(broker, version, request).await),
            Body::InitProducerId(request) => respond!(produce::init_producer_id(broker, request).await),
            Body::CreateTopics(request) => respond!(admin::create_topics(broker, request).await),
            Body::DeleteTopics(request) => respond!(admin::delete_topics(broker, request).await),
            Body::CreatePartitions(request) => respond!(admin::create_partitions(broker, request).await),
            Body::DescribeConfigs(request) => respond!(configs::describe(broker, request).await),
            Body::AlterConfigs(request) => respond!(configs::replace(broker, request).await),
            Body::IncrementalAlterConfigs(request) => respond!(configs::alter(broker, request).await),
            Body::FindCoordinator(request) if request.key_type != 0 => respond!(no_coordinator(request.key_type)),
            Body::FindCoordinator(request) => coordinate!(groups.find_coordinator(caller, request)),
            Body::JoinGroup(request) => coordinate!(groups.join_group(caller, request)),
            Body::SyncGroup(request) => coordinate!(groups.sync_group(caller, request)),
            Body::Heartbeat(request) => coordinate!(groups.heartbeat(caller, request)),
            Body::LeaveGroup(request) => respond!(groups.leave_group(caller, request).await),
            Body::OffsetCommit(request) => {
                let refusal = self.commit_error.or(self.is_disconnected().then_some(ResponseError::NotCoordinator));
                let response = groups.offset_commit(request, refusal).await;
                self.commit_error = coordinator_error(&response);
                respond!(response)
            }
            Body::OffsetFetch(request) => coordinate!(groups.offset_fetch(caller, request)),
            Body::OffsetDelete(request) => respond!(groups.offset_delete(caller, request).await),
            Body::DescribeGroups(request) => coordinate!(groups.describe_groups(caller, request)),
            Body::ListGroups(request) => coordinate!(groups.list_groups(caller, request)),
            Body::DeleteGroups(request) => respond!(groups.delete_groups(caller, request).await),
        }
    }

    /// Returns whether the client has closed its side of the connection, even if some of its requests are unread.
    fn is_disconnected(&self) -> bool {
        let ready = self.socket.ready(Interest::READABLE).now_or_never();
        matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
    }

    /// Encodes a response. A large one without reserved memory cannot wait for it, because it already exists.
    fn response(
        &self,
        header: &Header,
        version: i16,
        message: &impl Encodable,
        mut memory: Reservation,
    ) -> Result<Response, Closed> {
        let bytes = message.compute_size(version).map_err(|error| Closed::Encoding(error.to_string()))?;
        if bytes > ALLOWANCE_BYTES && !memory.is_held() {
            memory = self.broker.budget.responses.try_reserve(bytes).ok_or(Closed::Busy)?;
        }
        let mut frame = Vec::with_capacity(bytes + 8);
        encode(&mut frame, header.correlation_id, version, message)?;
        Ok(Response { frame, _memory: memory })
    }

    async fn send(&mut self, frames: &[u8]) -> Result<(), Closed> {
        within(TRANSFER_TIMEOUT, self.socket.write_all(frames)).await
    }
}

/// Appends a response with its size prefix.
fn encode(frames: &mut Vec<u8>, correlation_id: i32, version: i16, message: &impl Encodable) -> Result<(), Closed> {
    let start = frames.len();
    frames.put_i32(0);
    frames.put_i32(correlation_id);
    message.encode(frames, version).map_err(|error| Closed::Encoding(error.to_string()))?;
    let size = i32::try_from(frames.len() - start - 4).map_err(|error| Closed::Encoding(error.to_string()))?;
    frames[start..start + 4].copy_from_slice(&size.to_be_bytes());
    Ok(())
}

fn record(receipt: &Receipt) {
    let api = receipt.header.api;
    metrics::counter!("galoo_kafka_requests_total", "api" => api).increment(1);
    metrics::histogram!("galoo_kafka_request_seconds", "api" => api).record(receipt.received.elapsed().as_secs_f64());
}

/// Returns the error of a commit after which clients retry, possibly on another connection.
fn coordinator_error(response: &OffsetCommitResponse) -> Option<ResponseError> {
    use ResponseError::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
    [NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress].into_iter().find(|error| {
        response.topics.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.error_code == error.code())
    })
}

/// Refuses to find the coordinator of anything but a consumer group.
fn no_coordinator(key_type: i8) -> FindCoordinatorResponse {
    let failure = match key_type {
        TRANSACTION_KEY => produce::no_transactions(),
        _ => crate::Failure::new(ResponseError::InvalidRequest, "only consumer groups have a coordinator"),
    };
    let response = FindCoordinatorResponse::default().with_node_id((-1).into()).with_port(-1);
    response.with_error_code(failure.code.code()).with_error_message(failure.message)
}
