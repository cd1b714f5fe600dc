//! The `galoo.data.v1.Data` service: appends, player state, scans and streams.

mod access;
mod calls;
mod player_tokens;
mod put_values;

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Instant,
};

use futures::{Stream, StreamExt, TryStreamExt};
use galoo_node::{
    NodeError,
    access::{Action, AuditEntry, Client, PlayerToken},
    service::{
        AppendOptions, AppendStream, CallOutcome, Pages, PartResult, RequestContext, Service, Watcher, batch_rejection,
        record_call,
    },
};
use galoo_operations::check_writable;
use galoo_proto::data::{
    AliasRequest, AliasResponse, AnswerBatch, AppendPart, AppendRequest, AppendResponse, CallBatch, CallError,
    ExportPlayerRequest, ExportStateRequest, GetManyRequest, GetManyResponse, GetRequest, GetResponse,
    ListProducersRequest, ListProducersResponse, MutateRequest, MutateResponse, PartError, RegisterProducerRequest,
    RegisterProducerResponse, RollupBucket, ScanGameRequest, ScanPlayerRequest, TailRequest, TransactRequest,
    TransactResponse, WatchRollupRequest, append_part, data_server::Data, mutate_response, part_error,
    transact_response,
};
use tonic::{Code, Request, Response, Status, Streaming};

pub(crate) use self::player_tokens::accepts_player_token;
use self::put_values::OmittedValues;
use crate::gate;

/// Batches of one append stream that are in flight. Further batches wait in the HTTP/2 flow-control window.
const STREAM_BATCHES_MAX: usize = 64;
/// Notices of a part that have a message. It keeps a response below the default size limit of gRPC clients.
const NOTICE_MESSAGES_MAX: usize = 10;
/// The status message that ends an append stream whose order could no longer be kept.
const STREAM_CLOSED: &str =
    "earlier batches of the stream failed; resend the failed and the unanswered batches in order on a new stream";

#[derive(Clone)]
pub(super) struct DataService(pub(super) Service);

impl DataService {
    /// Returns the client of a call that can append, with the address that a trusted proxy has forwarded.
    fn appending_client<T>(&self, request: &Request<T>) -> Result<Client, Status> {
        let client = gate::client(request)?;
        let forwarded_for = request.metadata().get_all("x-forwarded-for");
        let values = forwarded_for.iter().map(|value| value.as_encoded_bytes());
        let ip = self.0.node()?.config().geoip.client_address(client.ip, values);
        Ok(Client { ip, ..client })
    }

    /// Authorizes and appends a batch, for both the unary RPC and the `Calls` stream. `key` is the idempotency key.
    async fn append_batch(
        &self,
        client: &Client,
        request: AppendRequest,
        key: Option<String>,
        sent_at_ms: Option<i64>,
    ) -> Result<AppendResponse, Status> {
        self.admit_request(client, &request, access::action_of(&request)).await?;
        let key = scoped_key(client, key)?;
        check_writable(&request.game)?;

        let node = self.0.node()?;
        let default_time_ms = key.is_some().then(|| node.clock().cluster_time_ms().cast_signed());
        let address = node.access().player_address(client, &request.game);
        let options = AppendOptions { key, default_time_ms, sent_at_ms, address, ..AppendOptions::default() };
        let parts = node.writes().append_with(request, options).await?;
        Ok(AppendResponse { parts: parts.into_iter().map(part_response).collect(), error: None })
    }

    async fn mutate_player(
        &self,
        client: &Client,
        mut request: MutateRequest,
        key: Option<String>,
    ) -> Result<MutateResponse, Status> {
        self.admit_request(client, &request, Action::Write).await?;
        let key = scoped_key(client, key)?;
        check_writable(&request.game)?;

        let omitted = OmittedValues::of_mutation(&mut request);
        let result = match key {
            None => self.0.node()?.writes().mutate(request).await?,
            Some(key) => Box::pin(self.0.node()?.writes().mutate_once(request, &key)).await?,
        };

        // A rejection, such as a failed precondition, is a regular response and not an error status.
        let result = match result {
            Ok(mut mutated) => {
                omitted.clear(mutated.values.iter_mut());
                mutate_response::Result::Mutated(mutated)
            }
            Err(rejection) => mutate_response::Result::Rejected(rejection),
        };
        Ok(MutateResponse { result: Some(result) })
    }

    async fn run_transaction(&self, client: &Client, mut request: TransactRequest) -> Result<TransactResponse, Status> {
        self.admit_request(client, &request, Action::Write).await?;
        request.idempotency_key = client.principal.scoped_key(request.idempotency_key).map_err(NodeError::from)?;
        check_writable(&request.game)?;

        let omitted = OmittedValues::of_transaction(&mut request);
        let result = match self.0.node()?.writes().transact(request).await? {
            Ok(mut committed) => {
                omitted.clear(committed.results.iter_mut().flat_map(|result| &mut result.values));
                transact_response::Result::Committed(committed)
            }
            Err(rejection) => transact_response::Result::Rejected(rejection),
        };
        Ok(TransactResponse { result: Some(result) })
    }

    async fn read_player(
        &self,
        client: &Client,
        context: RequestContext,
        request: GetRequest,
    ) -> Result<GetResponse, Status> {
        self.admit_request(client, &request, Action::Read).await?;
        self.0.get(context, request).await
    }
}

/// Returns the idempotency key in a request's metadata.
fn idempotency_key<T>(request: &Request<T>) -> Result<Option<String>, Status> {
    let key = request.metadata().get(galoo_proto::IDEMPOTENCY_KEY_METADATA).map(|key| key.to_str()).transpose();
    let key = key.map_err(|_| Status::invalid_argument("idempotency-key must consist of visible ASCII characters"))?;
    Ok(key.map(str::to_owned))
}

/// Returns the idempotency key under which a request of `client` is stored.
fn scoped_key(client: &Client, key: Option<String>) -> Result<Option<String>, Status> {
    Ok(key.map(|key| client.principal.scoped_key(key)).transpose().map_err(NodeError::from)?)
}

/// Returns the sending time in a request's metadata.
fn sent_at_ms<T>(request: &Request<T>) -> Result<Option<i64>, Status> {
    let Some(value) = request.metadata().get(galoo_proto::SENT_AT_METADATA) else { return Ok(None) };
    let sent_at_ms = value.to_str().ok().and_then(|text| text.parse().ok());
    sent_at_ms.map(Some).ok_or_else(|| Status::invalid_argument("galoo-sent-at-ms must be an integer of milliseconds"))
}

/// Converts a status into an error inside a stream response, which has no metadata to carry the retry delay.
fn call_error(status: &Status) -> CallError {
    let delay = status.metadata().get("galoo-retry-after-ms").and_then(|delay| delay.to_str().ok()?.parse().ok());
    CallError { code: status.code().into(), message: status.message().to_owned(), retry_after_ms: delay.unwrap_or(0) }
}

/// Classifies a batch for the metrics. Its failures are in the response, not in the call's status.
fn outcome_of(response: &AppendResponse) -> CallOutcome {
    let part_outcome = |part: &AppendPart| match &part.result {
        Some(append_part::Result::Error(error)) if error.rejection.is_some() => Some(CallOutcome::Rejected),
        Some(append_part::Result::Error(_)) => Some(CallOutcome::Error),
        _ => None,
    };
    let batch_outcome = response.error.as_ref().map(|error| Code::from(error.code).into());
    batch_outcome.or_else(|| response.parts.iter().find_map(part_outcome)).unwrap_or(CallOutcome::Ok)
}

/// Converts one shard's result into a response part whose code tells the client whether it may retry.
fn part_response(result: PartResult) -> AppendPart {
    let events = result.accepted();
    let PartResult { shard, result, mut notices, .. } = result;
    notices.iter_mut().skip(NOTICE_MESSAGES_MAX).for_each(|notice| notice.message.clear());
    let result = match result {
        Ok(Ok(appended)) => append_part::Result::Appended(appended),
        Ok(Err(rejection)) => {
            use galoo_proto::command::rejection::Reason;

            // A reroute means that the part was partitioned for another token range, so a retry can succeed.
            let code = if rejection.reason() == Reason::Reroute {
                part_error::Code::Retry
            } else {
                part_error::Code::Rejected
            };
            let message = rejection.detail.clone();
            append_part::Result::Error(PartError { code: code.into(), message, rejection: Some(rejection) })
        }
        Err(error) => {
            // The client must distinguish a part that may have been stored from one that definitely failed.
            let code = match error {
                NodeError::OutcomeUnknown { .. } => part_error::Code::OutcomeUnknown,
                _ => part_error::Code::Retry,
            };
            append_part::Result::Error(PartError { code: code.into(), message: error.to_string(), rejection: None })
        }
    };
    AppendPart { shard: shard.0, result: Some(result), events: u32::try_from(events).unwrap_or(u32::MAX), notices }
}

#[tonic::async_trait]
impl Data for DataService {
    async fn append(&self, request: Request<AppendRequest>) -> Result<Response<AppendResponse>, Status> {
        let client = self.appending_client(&request)?;
        let key = idempotency_key(&request)?;
        let sent_at_ms = sent_at_ms(&request)?;

        let mut response = Response::new(self.append_batch(&client, request.into_inner(), key, sent_at_ms).await?);

        // The status is OK even if parts failed, so the outcome for the metrics travels in an extension.
        let outcome = outcome_of(response.get_ref());
        response.extensions_mut().insert(outcome);
        Ok(response)
    }

    type AppendStreamStream = Pin<Box<dyn Stream<Item = Result<AppendResponse, Status>> + Send>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let node = self.0.node()?.clone();
        let client = self.appending_client(&request)?;
        let stream = AppendStream::new(node.clone());

        // On shutdown or at the end of a token, stop reading new batches but still respond to those in flight.
        let principal = client.principal.clone();
        let requests = request.into_inner().take_until(self.closing(principal.clone()));

        // Set when a batch is not admitted, so that no later batch is stored without it.
        let refusal = Arc::new(OnceLock::<Status>::new());

        // `then` submits the batches in order, and `buffered` yields their responses in the same order.
        let submitted = requests.then(move |request| {
            let stream = stream.clone();
            let node = node.clone();
            let client = client.clone();
            let refusal = refusal.clone();
            async move {
                // An `Err` from this block ends the whole stream.
                if let Some(refusal) = refusal.get() {
                    return Err(refusal.clone());
                }
                if stream.is_closed() {
                    return Err(Status::unavailable(STREAM_CLOSED));
                }

                let request = request?;
                let admitted = access::admit_in_order(&node, &client.principal, &request).await;
                admitted.map_err(|error| refusal.get_or_init(|| error.into()).clone())?;

                // From here on, an error fails only this batch and is reported in its response.
                let started = Instant::now();
                let address = node.access().player_address(&client, &request.game);
                Ok::<_, Status>(match check_writable(&request.game) {
                    Ok(()) => (started, stream.begin(request, address).await),
                    Err(error) => (started, Err(error)),
                })
            }
        });

        let responses = submitted.map(|submitted| {
            galoo_node::trace::Trace::default().scope(async move {
                let (started, submitted) = submitted?;
                let parts = match submitted {
                    Ok(pending) => Ok(pending.await),
                    Err(error) => Err(error),
                };
                let response = match parts.and_then(|parts| batch_rejection(&parts).map_or(Ok(parts), Err)) {
                    Ok(parts) => AppendResponse { parts: parts.into_iter().map(part_response).collect(), error: None },
                    Err(error) => AppendResponse { parts: Vec::new(), error: Some(call_error(&error.into())) },
                };
                record_call(gate::PROTOCOL, "Append", outcome_of(&response), started.elapsed());
                Ok(response)
            })
        });
        Ok(Response::new(self.with_token_error(principal, responses.buffered(STREAM_BATCHES_MAX))))
    }

    type CallsStream = Pin<Box<dyn Stream<Item = Result<AnswerBatch, Status>> + Send>>;

    async fn calls(&self, request: Request<Streaming<CallBatch>>) -> Result<Response<Self::CallsStream>, Status> {
        // Reject the stream now if the node is not initialized, instead of failing each of its calls.
        self.0.node()?;
        let client = Arc::new(self.appending_client(&request)?);
        let principal = client.principal.clone();
        let responses = calls::serve(self.clone(), client, request.into_inner(), self.closing(principal.clone()));
        Ok(Response::new(self.with_token_error(principal, responses)))
    }

    async fn mutate(&self, request: Request<MutateRequest>) -> Result<Response<MutateResponse>, Status> {
        let client = gate::client(&request)?;
        let key = idempotency_key(&request)?;

        Ok(Response::new(self.mutate_player(&client, request.into_inner(), key).await?))
    }

    async fn transact(&self, request: Request<TransactRequest>) -> Result<Response<TransactResponse>, Status> {
        Ok(Response::new(self.run_transaction(&gate::client(&request)?, request.into_inner()).await?))
    }

    async fn alias(&self, request: Request<AliasRequest>) -> Result<Response<AliasResponse>, Status> {
        let client = gate::client(&request)?;
        self.admit_request(&client, request.get_ref(), Action::Write).await?;
        check_writable(&request.get_ref().game)?;

        let mut results = self.0.node()?.writes().alias(request.into_inner()).await?;
        if client.principal.player_token().is_some() {
            PlayerToken::redact_aliases(&mut results);
        }
        Ok(Response::new(AliasResponse { results }))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        self.read_player(&gate::client(&request)?, RequestContext::of(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_many(&self, request: Request<GetManyRequest>) -> Result<Response<GetManyResponse>, Status> {
        self.admit_request(&gate::client(&request)?, request.get_ref(), Action::Read).await?;
        self.0.get_many(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    async fn query_index(
        &self,
        request: Request<galoo_proto::index::QueryIndexRequest>,
    ) -> Result<Response<galoo_proto::index::QueryIndexResponse>, Status> {
        self.admit(&gate::client(&request)?, &request.get_ref().game, Action::Read, 1).await?;
        self.0.query_index(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    async fn read_leaderboard(
        &self,
        request: Request<galoo_proto::data::ReadLeaderboardRequest>,
    ) -> Result<Response<galoo_proto::data::ReadLeaderboardResponse>, Status> {
        self.admit(&gate::client(&request)?, &request.get_ref().game, Action::Read, 1).await?;
        self.0.read_leaderboard(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    type ScanPlayerStream = Pages;

    async fn scan_player(&self, request: Request<ScanPlayerRequest>) -> Result<Response<Pages>, Status> {
        let ScanPlayerRequest { game, player_id, .. } = request.get_ref();
        let reader = self.player_reader(&request, game, Some(player_id)).await?;
        Ok(Response::new(reader.guard(self.0.scan_player(RequestContext::of(&request), request.into_inner()).await?)))
    }

    type ExportPlayerStream = Pages;

    async fn export_player(&self, request: Request<ExportPlayerRequest>) -> Result<Response<Pages>, Status> {
        let ExportPlayerRequest { game, player_id } = request.get_ref();
        let reader = self.audited_reader(&request, game, "export_player", &AuditEntry::player(player_id)).await?;
        Ok(Response::new(reader.guard(self.0.export_player(RequestContext::of(&request), request.into_inner()).await?)))
    }

    type ExportStateStream = Pages;

    async fn export_state(&self, request: Request<ExportStateRequest>) -> Result<Response<Pages>, Status> {
        let reader = self.audited_reader(&request, &request.get_ref().game, "export_state", "").await?;
        Ok(Response::new(reader.guard(self.0.export_state(request.into_inner()).await?)))
    }

    type ScanGameStream = Pages;

    async fn scan_game(&self, request: Request<ScanGameRequest>) -> Result<Response<Pages>, Status> {
        let reader = self.reader(&request, &request.get_ref().game).await?;
        Ok(Response::new(reader.guard(self.0.scan_game(RequestContext::of(&request), request.into_inner()).await?)))
    }

    type WatchRollupStream = Pin<Box<dyn Stream<Item = Result<RollupBucket, Status>> + Send>>;

    async fn watch_rollup(
        &self,
        request: Request<WatchRollupRequest>,
    ) -> Result<Response<Self::WatchRollupStream>, Status> {
        let reader = self.reader(&request, &request.get_ref().game).await?;
        let watcher = Watcher::new(self.0.node()?.clone(), request.into_inner()).await?;
        Ok(Response::new(
            reader.guard(Box::pin(watcher.buckets(self.0.node_handle().stopping()).map_err(Status::from))),
        ))
    }

    type TailStream = Pages;

    async fn tail(&self, request: Request<TailRequest>) -> Result<Response<Pages>, Status> {
        // A tail of chosen players occupies no thread, and counts towards the node's subscriptions instead.
        if !request.get_ref().player_ids.is_empty() {
            crate::limits::ScanPermit::release(&request);
        }
        let reader = self.reader(&request, &request.get_ref().game).await?;
        Ok(Response::new(reader.guard(self.0.tail(RequestContext::of(&request), request.into_inner()).await?)))
    }

    type WatchStream = galoo_node::service::Responses<galoo_proto::data::WatchResponse>;

    async fn watch(
        &self,
        request: Request<galoo_proto::data::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let reader = self.watch_reader(&request).await?;
        Ok(Response::new(reader.guard(self.0.watch(RequestContext::of(&request), request.into_inner()).await?)))
    }

    async fn register_producer(
        &self,
        request: Request<RegisterProducerRequest>,
    ) -> Result<Response<RegisterProducerResponse>, Status> {
        let action = access::action_with_producer(&request.get_ref().producer_id);
        self.admit(&gate::client(&request)?, &request.get_ref().game, action, 1).await?;
        let request = request.into_inner();
        check_writable(&request.game)?;

        let registered_at = self.0.node()?.writes().register_producer(&request.game, &request.producer_id).await?.0;
        Ok(Response::new(RegisterProducerResponse { registered_at }))
    }

    async fn list_producers(
        &self,
        request: Request<ListProducersRequest>,
    ) -> Result<Response<ListProducersResponse>, Status> {
        // The repair role needs the records of an import to undo it.
        let client = gate::client(&request)?;
        let game = &request.get_ref().game;
        let repair = galoo_node::access::Permission::Game(game, Action::Repair);
        let may_repair = self.0.node()?.access().permits(&client.principal, repair);
        self.admit(&client, game, if may_repair { Action::Repair } else { Action::Write }, 1).await?;
        self.0.list_producers(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }
}
