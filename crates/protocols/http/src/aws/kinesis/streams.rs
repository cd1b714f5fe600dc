//! `CreateStream`, and the operations that describe and list streams and shards.

use galoo_node::{
    NodeError,
    access::{Action, Permission},
    service::RequestContext,
};
use galoo_operations::{Call, Error, Operation};
use galoo_proto::{
    Hlc,
    command::PartitionId,
    limits::TTL_MS_MAX,
    pipes::{CreateTopicRequest, Topic, TopicSettings},
};
use serde_json::{Value, json};

use super::{
    Scope,
    call::Page,
    error::{Code, KinesisError},
    put, seconds,
    shards::{self, SequenceNumber},
};

/// The account in every ARN.
const ACCOUNT: &str = "000000000000";
const HOUR_MS: u64 = 3_600_000;

pub(super) async fn create(scope: &Scope, settings: TopicSettings) -> Result<Value, KinesisError> {
    let call =
        Call { service: scope.service.clone(), client: scope.client.clone(), context: RequestContext::default() };
    let request = CreateTopicRequest { name: scope.stream.clone(), settings: Some(settings) };
    let failed = |error| match error {
        Error::Node(NodeError::InvalidState(reason)) => Code::LimitExceeded.because(reason),
        Error::Node(error) => error.into(),
        error => Code::InternalFailure.because(error),
    };
    if scope.is_dry_run {
        call.authorize(&request.rule()).await.map_err(failed)?;
        scope.proceed(1)?;
    }
    call.run(request).await.map(|_| json!({})).map_err(failed)
}

pub(super) async fn describe(scope: &Scope, page: &Page) -> Result<Value, KinesisError> {
    scope.proceed(1)?;
    let topic = scope.current_topic().await?;
    let (shards, last_id) = shard_page(&topic, page);
    let mut description = description(scope, &topic);
    description["Shards"] = Value::Array(shards);
    description["HasMoreShards"] = json!(last_id.is_some());
    Ok(json!({"StreamDescription": description}))
}

pub(super) async fn summarize(scope: &Scope) -> Result<Value, KinesisError> {
    scope.proceed(1)?;
    let topic = scope.current_topic().await?;
    let mut description = description(scope, &topic);
    description["OpenShardCount"] = json!(topic.partitions);
    description["ConsumerCount"] = json!(0);
    description["MaxRecordSizeInKiB"] = json!(put::record_bytes_max(&topic) / 1_024);
    Ok(json!({"StreamDescriptionSummary": description}))
}

/// Lists the streams on which the client has a role, in the order of their names.
pub(super) async fn list(scope: &Scope, page: &Page) -> Result<Value, KinesisError> {
    scope.proceed(1)?;
    scope.refresh().await;
    let meta = scope.node.meta();
    let mut visible = meta.topics().filter(|topic| {
        topic.name > page.after
            && scope.node.access().permits(&scope.client.principal, Permission::Topic(&topic.name, Action::Describe))
    });
    let topics: Vec<_> = visible.by_ref().take(page.limit).collect();
    let has_more = visible.next().is_some();

    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let summaries: Vec<Value> = topics.iter().map(|topic| summary(scope, topic)).collect();
    let mut response = json!({"StreamNames": names, "StreamSummaries": summaries, "HasMoreStreams": has_more});
    if has_more {
        response["NextToken"] = json!(names.last());
    }
    Ok(response)
}

pub(super) async fn list_shards(scope: &Scope, page: &Page, created_ms: Option<u64>) -> Result<Value, KinesisError> {
    scope.proceed(1)?;
    let topic = scope.current_topic().await?;
    // Some SDKs send only whole seconds.
    if created_ms.is_some_and(|created_ms| created_ms.abs_diff(Hlc(topic.created_hlc).millis()) >= 1_000) {
        return Err(Code::ResourceNotFound.because(format!("stream {:?} was created at another time", topic.name)));
    }
    let (shards, last_id) = shard_page(&topic, page);
    let mut response = json!({"Shards": shards});
    if let Some(last_id) = last_id {
        response["NextToken"] = json!(format!("{}/{last_id}", topic.name));
    }
    Ok(response)
}

/// Returns the fields that every operation reports about a stream.
fn summary(scope: &Scope, topic: &Topic) -> Value {
    json!({
        "StreamName": topic.name,
        "StreamARN": format!("arn:aws:kinesis:{}:{ACCOUNT}:stream/{}", scope.region, topic.name),
        "StreamStatus": "ACTIVE",
        "StreamModeDetails": {"StreamMode": "PROVISIONED"},
        "StreamCreationTimestamp": seconds(Hlc(topic.created_hlc).millis()),
    })
}

/// Returns the fields that `DescribeStream` and `DescribeStreamSummary` share.
fn description(scope: &Scope, topic: &Topic) -> Value {
    // Kinesis has no value for unlimited retention.
    let retention_ms = Some(topic.effective_retention().0).filter(|ms| *ms != 0).unwrap_or(TTL_MS_MAX);
    let mut description = summary(scope, topic);
    description["RetentionPeriodHours"] = json!(retention_ms.div_ceil(HOUR_MS));
    description["EnhancedMonitoring"] = json!([{"ShardLevelMetrics": []}]);
    description["EncryptionType"] = json!("NONE");
    description
}

/// Returns a page of shards, and the id of its last one if further shards follow.
fn shard_page(topic: &Topic, page: &Page) -> (Vec<Value>, Option<String>) {
    let mut remaining = (0..topic.partitions).filter(|index| shards::shard_id(*index) > page.after);
    let indexes: Vec<u32> = remaining.by_ref().take(page.limit).collect();
    let last_index = remaining.next().and(indexes.last().copied());
    (indexes.into_iter().map(|index| shard(topic, index)).collect(), last_index.map(shards::shard_id))
}

fn shard(topic: &Topic, index: u32) -> Value {
    let range = shards::hash_key_range(index, topic.partitions);
    let start = SequenceNumber { partition: PartitionId { topic: topic.id, index }, position: 0 };
    json!({
        "ShardId": shards::shard_id(index),
        "HashKeyRange": {"StartingHashKey": range.start().to_string(), "EndingHashKey": range.end().to_string()},
        "SequenceNumberRange": {"StartingSequenceNumber": start.to_string()},
    })
}
