//! Answers the requests of one connection, in order.
//!
//! One request runs at a time, as in Kafka, except that consecutive Produce requests that have already arrived run as
//! one. A pipelining producer therefore pays for one round of replication instead of one per request.
//!
//! An offset commit is refused if the client has disconnected, or if it was pipelined behind a commit that failed with
//! a coordinator error. In both cases the client may already have sent a newer commit on another connection.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::BufMut;
use futures::FutureExt;
use galoo_node::{
    NodeError,
    access::{Client, Permission, Principal},
    service::{CallOutcome, record_call},
};
use kafka_protocol::{
    ResponseError,
    messages::{
        FindCoordinatorResponse, OffsetCommitResponse, ProduceRequest, SaslAuthenticateResponse, SaslHandshakeResponse,
    },
    protocol::Encodable,
};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};

use crate::{
    Broker, PROTOCOL,
    access::Rights,
    admin,
    budget::{ALLOWANCE_BYTES, Reservation},
    configs, count_shed, fetch,
    groups::Caller,
    login::{LOGIN_TIMEOUT, Login},
    metadata, offsets,
    outcome::{Codes, audit, code_of_any},
    produce,
    reader::{Closed, FIRST_REQUEST_TIMEOUT, IDLE_TIMEOUT, Receipt, Request, TRANSFER_TIMEOUT, read_requests, within},
    request::{self, Body, Header},
    socket,
};

/// Maximum number of requests that wait for their turn, and of Produce requests that run as one.
const QUEUED_MAX: usize = 1_024;
/// The key type of a FindCoordinator request for a transaction.
const TRANSACTION_KEY: i8 = 1;

/// Serves a client until it disconnects, breaks the protocol, stalls or is revoked, or until the node stops.
pub(crate) async fn run(broker: Arc<Broker>, socket: TcpStream, peer: SocketAddr) {
    // This fails only on a broken connection, which its first read reports.
    let _ = socket.set_nodelay(true);
    let Err(closed) = serve(&broker, &socket, peer.ip()).await else { return };
    match closed {
        Closed::Malformed(_) => {
            count_shed("malformed");
            tracing::info!(%peer, reason = %closed, "closed a kafka connection");
            return;
        }
        // This also tells the operator about a client that sends no credentials, which gets no response.
        Closed::Login(_) => return tracing::info!(%peer, reason = %closed, "closed a kafka connection"),
        Closed::Encoding(_) => tracing::error!(%peer, reason = %closed, "closed a kafka connection"),
        Closed::Timeout => count_shed("timeout"),
        Closed::Busy => count_shed("busy"),
        Closed::Unacknowledged | Closed::Revoked(_) | Closed::Stopping | Closed::Io(_) => {}
    }
    tracing::debug!(%peer, reason = %closed, "closed a kafka connection");
}

async fn serve(broker: &Broker, socket: &TcpStream, ip: IpAddr) -> Result<(), Closed> {
    let node = &*broker.node;
    let security = &node.config().security;
    let opened = async {
        let (mut stream, is_encrypted) = within(FIRST_REQUEST_TIMEOUT, socket::open(socket, security)).await?;
        if !broker.offers_sasl() {
            let client = Client { principal: Principal::Anonymous, protocol: PROTOCOL, ip };
            return Ok((stream, client, Vec::new()));
        }
        let (client, consumed) = Login { node, stream: &mut *stream, ip, is_encrypted }.run().await?;
        Ok::<_, Closed>((stream, client, consumed))
    };
    // A client that needs no login may stay idle after ApiVersions.
    let patience = if node.local().requires_credentials() { LOGIN_TIMEOUT } else { IDLE_TIMEOUT };
    let opened = broker.unless_stopped(timeout(patience, Box::pin(opened))).await.ok_or(Closed::Stopping)?;
    let (stream, client, consumed) = opened.map_err(|_| Closed::Timeout)??;

    let ((input, output), (queue, queued)) = (tokio::io::split(stream), mpsc::channel(QUEUED_MAX));
    let mut connection = Connection { broker, client: &client, socket, output, commit_error: None };
    let read = async {
        let first_timeout = if broker.offers_sasl() { IDLE_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
        let read = read_requests(AsyncReadExt::chain(&consumed[..], input), &broker.budget, queue, first_timeout);
        // The requests that have arrived are still answered. A producer with acks=0 disconnects right after its last.
        Ok(match while_logged_in(broker, &client, read).await {
            Err(Closed::Stopping) => Ok(()),
            read => read.flatten(),
        })
    };
    let served = tokio::try_join!(read, connection.respond_to_all(queued)).and_then(|(read, ())| read);
    // Clients log an error if TLS ends without its closing message.
    let _ = connection.output.shutdown().now_or_never();
    served
}

/// Runs `work`, and cancels it if the node stops or the client's credentials are revoked first.
async fn while_logged_in<T>(broker: &Broker, client: &Client, work: impl Future<Output = T>) -> Result<T, Closed> {
    tokio::select! {
        done = broker.unless_stopped(work) => done.ok_or(Closed::Stopping),
        error = broker.node.access().wait_until_revoked(&client.principal, Permission::Login) => Err(Closed::Revoked(error.into())),
    }
}

struct Connection<'a, W> {
    broker: &'a Broker,
    client: &'a Client,
    socket: &'a TcpStream,
    output: W,
    /// The coordinator error of a commit, while the requests that were pipelined behind it are answered.
    commit_error: Option<ResponseError>,
}

/// An encoded response with its size prefix.
struct Response {
    frame: Vec<u8>,
    outcome: CallOutcome,
    _memory: Reservation,
}

impl<W: AsyncWrite + Unpin> Connection<'_, W> {
    async fn respond_to_all(&mut self, mut queued: mpsc::Receiver<Request>) -> Result<(), Closed> {
        let mut requests = Vec::new();
        while queued.recv_many(&mut requests, QUEUED_MAX).await > 0 {
            let (mut produces, mut receipts, mut producer) = (Vec::new(), Vec::new(), None);
            for Request { body, receipt } in std::mem::take(&mut requests) {
                if !receipt.is_pipelined {
                    self.commit_error = None;
                }
                if !matches!(body, Body::Produce(_)) {
                    self.produce(producer.take(), std::mem::take(&mut produces), std::mem::take(&mut receipts)).await?;
                }
                let rights = Rights::of(&self.broker.node, self.client, &body).await.map_err(|error| {
                    let is_revoked = matches!(error, NodeError::Unauthenticated(_));
                    record(&receipt, if is_revoked { CallOutcome::Denied } else { CallOutcome::Error });
                    Closed::Revoked(error.into())
                })?;
                if let Body::Produce(request) = body {
                    producer = Some(rights);
                    produces.push((receipt.header.version, request));
                    receipts.push(receipt);
                    continue;
                }
                let response = Box::pin(self.handle_request(rights, &receipt.header, body)).await?;
                self.send(&response.frame).await?;
                record(&receipt, response.outcome);
            }
            self.produce(producer, produces, receipts).await?;
        }
        Ok(())
    }

    /// Runs the collected Produce requests. `rights` is absent if there are none.
    async fn produce(
        &mut self,
        rights: Option<Rights<'_>>,
        requests: Vec<(i16, ProduceRequest)>,
        receipts: Vec<Receipt>,
    ) -> Result<(), Closed> {
        let Some(rights) = rights else { return Ok(()) };
        let responses = Box::pin(produce::produce(self.broker, rights, &requests)).await;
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
            record(receipt, response.outcome());
        }
        self.send(&frames).await?;
        result
    }

    async fn handle_request(&mut self, rights: Rights<'_>, header: &Header, body: Body) -> Result<Response, Closed> {
        let (broker, groups, version) = (self.broker, &self.broker.groups, header.version);
        let client_id = String::from_utf8_lossy(&header.client_id).into_owned();
        let client = self.client;
        let caller =
            &Caller { principal: client.principal.clone(), client_id, host: format!("/{}", client.ip), version };
        macro_rules! respond {
            ($response:expr) => {
                self.response(header, version, &$response, Reservation::default())
            };
        }
        macro_rules! coordinate {
            ($call:expr) => {
                respond!(while_logged_in(broker, client, $call).await?)
            };
        }
        match body {
            Body::ApiVersions => {
                let (version, response) = request::api_versions(version, broker.offers_sasl());
                self.response(header, version, &response, Reservation::default())
            }
            // A connection logs in once, before its other requests.
            Body::SaslHandshake(_) => {
                respond!(SaslHandshakeResponse::default().with_error_code(ResponseError::IllegalSaslState.code()))
            }
            Body::SaslAuthenticate(_) => {
                respond!(SaslAuthenticateResponse::default().with_error_code(ResponseError::IllegalSaslState.code()))
            }
            Body::Produce(_) => Err(Closed::Encoding("Produce requests are answered together".to_owned())),
            Body::Fetch(request) => {
                let (response, memory) = fetch::fetch(broker, rights, request).await;
                self.response(header, version, &response, memory)
            }
            Body::ListOffsets(request) => respond!(offsets::list_offsets(broker, rights, request).await),
            Body::DeleteRecords(request) => {
                let response = offsets::delete_records(broker, rights, request).await;
                let outcomes = response.topics.iter().map(|topic| {
                    let codes = topic.partitions.iter().map(|partition| partition.error_code);
                    (format!("topic {}", topic.name.as_str()), code_of_any(codes))
                });
                audit(rights, "delete_records", outcomes.collect()).await;
                respond!(response)
            }
            Body::Metadata(request) => respond!(metadata::metadata(broker, rights, version, request).await),
            Body::InitProducerId(request) => respond!(produce::init_producer_id(broker, request).await),
            Body::CreateTopics(request) => respond!(admin::create_topics(broker, rights, request).await),
            Body::DeleteTopics(request) => respond!(admin::delete_topics(broker, rights, request).await),
            Body::CreatePartitions(request) => respond!(admin::create_partitions(broker, rights, request).await),
            Body::DescribeAcls => respond!(admin::describe_acls()),
            Body::DescribeConfigs(request) => respond!(configs::describe(broker, rights, request).await),
            Body::AlterConfigs(request) => respond!(configs::replace(broker, rights, request).await),
            Body::IncrementalAlterConfigs(request) => respond!(configs::alter(broker, rights, request).await),
            Body::FindCoordinator(request) if request.key_type != 0 => respond!(no_coordinator(request.key_type)),
            Body::FindCoordinator(request) => coordinate!(groups.find_coordinator(caller, request)),
            Body::JoinGroup(request) => coordinate!(groups.join_group(caller, request)),
            Body::SyncGroup(request) => coordinate!(groups.sync_group(caller, request)),
            Body::Heartbeat(request) => coordinate!(groups.heartbeat(caller, request)),
            Body::LeaveGroup(request) => respond!(groups.leave_group(caller, request).await),
            Body::OffsetCommit(request) => {
                let refusal = self.commit_error.or(self.is_disconnected().then_some(ResponseError::NotCoordinator));
                let response = groups.offset_commit(caller, request, refusal).await;
                self.commit_error = coordinator_error(&response);
                // The library encodes only from version 2, whose response is that of the earlier versions.
                self.response(header, version.max(2), &response, Reservation::default())
            }
            Body::OffsetFetch(request) => coordinate!(groups.offset_fetch(caller, request)),
            Body::OffsetDelete(request) => {
                let group = format!("group {}", request.group_id.as_str());
                let response = groups.offset_delete(caller, request).await;
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                let failed = Some(response.error_code).filter(|code| *code != 0);
                let code = failed.unwrap_or_else(|| code_of_any(partitions.map(|partition| partition.error_code)));
                audit(rights, "delete_offsets", vec![(group, code)]).await;
                respond!(response)
            }
            Body::DescribeGroups(request) => coordinate!(groups.describe_groups(caller, request)),
            Body::ListGroups(request) => coordinate!(groups.list_groups(caller, request)),
            Body::DeleteGroups(request) => {
                let response = groups.delete_groups(caller, request).await;
                let outcomes = response
                    .results
                    .iter()
                    .map(|group| (format!("group {}", group.group_id.as_str()), group.error_code));
                audit(rights, "delete_group", outcomes.collect()).await;
                respond!(response)
            }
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
        message: &(impl Encodable + Codes),
        mut memory: Reservation,
    ) -> Result<Response, Closed> {
        let bytes = message.compute_size(version).map_err(|error| Closed::Encoding(error.to_string()))?;
        if bytes > ALLOWANCE_BYTES && !memory.is_held() {
            memory = self.broker.budget.responses.try_reserve(bytes).ok_or(Closed::Busy)?;
        }
        let mut frame = Vec::with_capacity(bytes + 8);
        encode(&mut frame, header.correlation_id, version, message)?;
        Ok(Response { frame, outcome: message.outcome(), _memory: memory })
    }

    async fn send(&mut self, frames: &[u8]) -> Result<(), Closed> {
        within(TRANSFER_TIMEOUT, self.output.write_all(frames)).await?;
        within(TRANSFER_TIMEOUT, self.output.flush()).await
    }
}

/// Appends a response with its size prefix.
pub(crate) fn encode(
    frames: &mut Vec<u8>,
    correlation_id: i32,
    version: i16,
    message: &impl Encodable,
) -> Result<(), Closed> {
    let start = frames.len();
    frames.put_i32(0);
    frames.put_i32(correlation_id);
    message.encode(frames, version).map_err(|error| Closed::Encoding(error.to_string()))?;
    let size = i32::try_from(frames.len() - start - 4).map_err(|error| Closed::Encoding(error.to_string()))?;
    frames[start..start + 4].copy_from_slice(&size.to_be_bytes());
    Ok(())
}

fn record(receipt: &Receipt, outcome: CallOutcome) {
    let api = receipt.header.api;
    record_call(PROTOCOL, api, outcome, receipt.received.elapsed());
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
