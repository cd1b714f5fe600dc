//! The Kinesis Data Streams API over topics, in AWS's JSON 1.1 protocol. `docs/reference/kinesis.md` is its reference.
//!
//! A stream is a topic, a shard is a partition, and a record is a Kafka record whose key is the partition key. The API
//! stores nothing of its own: sequence numbers, iterators and page tokens contain all their state, so any node accepts
//! them. They are not signed, because every call is authorized on the stream that it names.
//!
//! | module | responsibility |
//! |---|---|
//! | `login` | signatures and other credentials |
//! | `call`, `error` | parsing and validating a call; the error response |
//! | `shards` | shard ids, hash key ranges, sequence numbers and iterators |
//! | `streams`, `put`, `get` | creating and describing streams; writing records; reading records |

mod call;
mod error;
mod get;
mod login;
mod put;
mod shards;
mod streams;

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Uri, header},
    response::{IntoResponse, Response},
};
use galoo_auth::AwsSignature;
use galoo_node::{
    Node,
    access::{Action, Client, Permission},
    service::Service,
};
use galoo_proto::pipes::Topic;
use serde_json::Value;
use tokio::time::timeout;

use self::{
    call::{Call, Operation},
    error::{Code, KinesisError},
    login::Login,
};
use crate::{
    Context, Shared,
    access::Caller,
    body,
    error::{ApiError, ErrorCode},
    json,
};

/// The header that names the operation.
const TARGET: &str = "x-amz-target";
const MEDIA_TYPE: &str = "application/x-amz-json-1.1";
/// Maximum size of a request body. It fits the largest `PutRecords` call in Base64.
const BODY_BYTES_MAX: usize = 15 << 20;
/// How long a call waits for the meta group before it uses this node's copy of the topics.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Handles `POST /`.
pub(super) async fn handle(State(context): State<Context>, request: Request) -> Response {
    if !request.headers().contains_key(TARGET) {
        let message = "/ does not accept POST, except for Kinesis calls, which have the header X-Amz-Target";
        let error = ApiError::new(ErrorCode::MethodNotAllowed, message);
        return ([(header::ALLOW, "GET,HEAD")], error).into_response();
    }
    if header_text(request.headers(), "content-type").starts_with("application/x-amz-cbor") {
        body::discard(request.into_body().into_data_stream()).await;
        return error::cbor_refusal();
    }
    let requests = context.requests.clone().with_body_limit(BODY_BYTES_MAX);
    let context = Context(Arc::new(Shared { requests, ..(*context).clone() }));
    Box::pin(run(&context, request)).await.unwrap_or_else(IntoResponse::into_response)
}

/// Returns the value of a header, which is empty if it is absent or not ASCII.
fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

async fn run(context: &Context, request: Request) -> Result<Response, KinesisError> {
    let caller = Caller::of(&request)?;
    let uri = request.uri().clone();
    let login = match admit(context, &caller, &uri).await {
        Ok(login) => login,
        Err(error) => {
            body::discard(request.into_body().into_data_stream()).await;
            return Err(error);
        }
    };
    let bytes = body::read(context, request).await?;
    let node = context.service.node().map_err(ApiError::from)?.clone();
    let client = login.finish(&node, &bytes)?;
    let Call { stream, is_dry_run, operation } = Call::parse(header_text(&caller.headers, TARGET), &bytes)?;

    let is_write = matches!(operation, Operation::PutRecord(_) | Operation::PutRecords(_));
    let scope = Scope {
        service: context.service.clone(),
        node,
        client,
        stream,
        region: login::region(&caller.headers),
        is_dry_run,
    };
    let text = scope.execute(operation).await?.to_string();
    // A full response budget must not turn stored records into an error.
    let mut response = if is_write { json::response(text) } else { body::respond(context, text)? };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(response)
}

/// Checks everything that does not need the body.
async fn admit(context: &Context, caller: &Caller, uri: &Uri) -> Result<Login, KinesisError> {
    if uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(Code::InvalidArgument.because("query strings, and therefore presigned URLs, are not supported"));
    }
    // A signature covers the encoded body, which `body::read` does not keep.
    if !matches!(header_text(&caller.headers, "content-encoding"), "" | "identity") {
        return Err(Code::Serialization.because("compressed requests are not supported"));
    }
    Login::begin(context, caller, uri).await
}

/// The client and the stream of one call.
struct Scope {
    service: Service,
    node: Arc<Node>,
    client: Client,
    /// Empty for `ListStreams`.
    stream: String,
    /// The region in the ARNs of the response.
    region: String,
    is_dry_run: bool,
}

impl Scope {
    /// Authorizes and runs an operation. The permission comes first, so no error reveals whether a stream exists.
    async fn execute(&self, operation: Operation) -> Result<Value, KinesisError> {
        let permission = match &operation {
            // The table of operations has the rule for a new topic.
            Operation::ListStreams(_) | Operation::CreateStream(_) => Permission::Login,
            Operation::DescribeStream(_) | Operation::DescribeStreamSummary | Operation::ListShards { .. } => {
                Permission::Topic(&self.stream, Action::Describe)
            }
            Operation::PutRecord(_) | Operation::PutRecords(_) => Permission::Topic(&self.stream, Action::Append),
            Operation::GetShardIterator { .. } | Operation::GetRecords { .. } => {
                Permission::Topic(&self.stream, Action::Read)
            }
        };
        self.node.access().authorize(&self.client.principal, permission).await?;
        match operation {
            Operation::CreateStream(settings) => streams::create(self, settings).await,
            Operation::DescribeStream(page) => streams::describe(self, &page).await,
            Operation::DescribeStreamSummary => streams::summarize(self).await,
            Operation::ListStreams(page) => streams::list(self, &page).await,
            Operation::ListShards { page, created_ms } => streams::list_shards(self, &page, created_ms).await,
            Operation::PutRecord(entry) => put::put_record(self, entry).await,
            Operation::PutRecords(entries) => put::put_records(self, entries).await,
            Operation::GetShardIterator { shard_id, start } => get::get_shard_iterator(self, &shard_id, start).await,
            Operation::GetRecords { iterator, limit } => get::get_records(self, iterator, limit).await,
        }
    }

    /// Ends a dry run, or counts `operations` against the client's rate limit. Every call does this before its effect.
    fn proceed(&self, operations: usize) -> Result<(), KinesisError> {
        if self.is_dry_run {
            return Err(Code::DryRun.because("the call would have succeeded, but DryRun is set"));
        }
        Ok(self.node.access().limit_rate(&self.client.principal, None, operations as u64)?)
    }

    /// Catches up with the meta group. Known topics stay usable while that group is unavailable.
    async fn refresh(&self) {
        let _unavailable = timeout(REFRESH_TIMEOUT, self.node.catalog().refresh_meta()).await;
    }

    /// Returns the stream's topic with every change that was acknowledged before the call.
    async fn current_topic(&self) -> Result<Arc<Topic>, KinesisError> {
        self.refresh().await;
        Ok(self.node.catalog().topic(&self.stream).await?)
    }

    /// Returns the stream's topic, mostly without contacting the meta group. Its settings may be slightly out of date,
    /// but its name has not passed to a new topic.
    async fn leased_topic(&self) -> Result<Arc<Topic>, KinesisError> {
        let _unavailable = timeout(REFRESH_TIMEOUT, self.node.catalog().confirm_topics()).await;
        Ok(self.node.catalog().topic(&self.stream).await?)
    }
}

/// Converts Unix milliseconds to the protocol's timestamps, which are seconds with a fraction.
fn seconds(unix_ms: u64) -> f64 {
    unix_ms as f64 / 1_000.0
}

/// The fuzz target of the Kinesis API. The input is an `Authorization` header, a target and a body, separated by line
/// feeds.
pub fn fuzz_kinesis(input: &[u8]) {
    let mut parts = input.splitn(3, |byte| *byte == b'\n');
    let authorization = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let target = String::from_utf8_lossy(parts.next().unwrap_or_default());
    drop(AwsSignature::parse(&authorization));
    if let Ok(Call { stream, operation: Operation::GetRecords { iterator, .. }, .. }) =
        Call::parse(&target, parts.next().unwrap_or_default())
    {
        assert_eq!(shards::ShardIterator::decode(&iterator.encode(&stream)), Some((stream, iterator)));
    }
}
