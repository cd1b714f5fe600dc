//! The ListOffsets and DeleteRecords APIs.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use galoo_node::blocking;
use galoo_proto::{command::PartitionId, pipes::CleanupPolicy, topic::APPEND_BYTES_MAX};
use kafka_protocol::{
    ResponseError,
    messages::{
        DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
        delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    },
};
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    Broker, Failure,
    access::Rights,
    topics::{REQUEST_TIMEOUT, ShardLimits, Topics, before, repeated, signed},
};

/// The timestamp that asks for the end offset, and the offset that deletes all records.
const LATEST: i64 = -1;
/// The timestamp that asks for the start offset.
const EARLIEST: i64 = -2;
/// A partition that has not responded after this long gets a retriable error.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one search may hold memory for a batch.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn list_offsets(
    broker: &Broker,
    rights: Rights<'_>,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let (topics, deadline) = (Topics::current(rights).await, Instant::now() + LIST_TIMEOUT);
    let mut keys = Vec::new();
    for topic in &request.topics {
        keys.extend(topic.partitions.iter().map(|partition| (&topic.name, partition.partition_index)));
    }
    let (repeated, mut limits, mut lookups) = (repeated(keys), ShardLimits::default(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let (index, timestamp) = (partition.partition_index, partition.timestamp);
            let target = match topics.partition(&topic.name, index) {
                _ if repeated.contains(&(&topic.name, index)) => Err(ResponseError::InvalidRequest.into()),
                // Later versions give these a meaning.
                _ if timestamp < EARLIEST => Err(ResponseError::UnsupportedVersion.into()),
                found => found.map(|(_, id)| (id, limits.of(&broker.node, id))),
            };
            let lookup = async move {
                let (id, limit) = target?;
                let _turn = limit.reserve(1).await;
                Box::pin(look_up(broker, id, timestamp)).await
            };
            lookups.push(async move {
                let response = ListOffsetsPartitionResponse::default().with_partition_index(index);
                match timeout_at(deadline, lookup).await {
                    Ok(Ok(Some((offset, timestamp)))) => response.with_offset(signed(offset)).with_timestamp(timestamp),
                    Ok(Ok(None)) => response,
                    Ok(Err(failure)) => response.with_error_code(failure.code.code()),
                    Err(_) => response.with_error_code(ResponseError::NotLeaderOrFollower.code()),
                }
            });
        }
    }
    let mut found = join_all(lookups).await.into_iter();
    let topics = request.topics.iter().map(|topic| {
        let partitions = found.by_ref().take(topic.partitions.len()).collect();
        ListOffsetsTopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

/// Returns the offset and the timestamp of the first record with at least `timestamp`, or an end of the partition.
async fn look_up(broker: &Broker, id: PartitionId, timestamp: i64) -> Result<Option<(u64, i64)>, Failure> {
    // This also keeps a partition that is unavailable from holding memory.
    let page = broker.node.writes().read_partition(id, u64::MAX, 0).await?;
    match timestamp {
        LATEST => return Ok(Some((page.end_offset, -1))),
        EARLIEST => return Ok(Some((page.start_offset, -1))),
        _ => {}
    }
    let mut from = page.start_offset;
    loop {
        let memory = broker.budget.records.reserve(APPEND_BYTES_MAX).await;
        let read = timeout(SEARCH_TIMEOUT, broker.node.writes().read_partition_at_time(id, from, timestamp)).await;
        let mut page = read.map_err(|_| ResponseError::NotLeaderOrFollower)??;
        let Some(batch) = page.batches.pop() else { return Ok(None) };
        from = batch.end_offset();
        let thread = broker.budget.decompressions.reserve(1).await;
        let search = blocking(move || {
            let _held = (memory, thread);
            first_at_time(&batch.data, batch.base_offset, page.start_offset, timestamp)
        });
        let found = search.await.map_err(|error| crate::failure::Failure::from(error).code)?;
        // The batch was valid when it was stored.
        if let Some(found) = found.map_err(|_| ResponseError::KafkaStorageError)? {
            return Ok(Some(found));
        }
    }
}

/// Searches a batch, of which the records before `start_offset` are deleted.
fn first_at_time(
    batch: &Bytes,
    base_offset: u64,
    start_offset: u64,
    timestamp: i64,
) -> Result<Option<(u64, i64)>, galoo_records::Error> {
    for record in galoo_records::records(batch, base_offset)? {
        let record = record?;
        if record.offset >= start_offset && record.timestamp >= timestamp {
            return Ok(Some((record.offset, record.timestamp)));
        }
    }
    Ok(None)
}

pub(crate) async fn delete_records(
    broker: &Broker,
    rights: Rights<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let (topics, deadline) = (Topics::current(rights).await, Instant::now() + REQUEST_TIMEOUT);
    let (mut limits, mut deletions) = (ShardLimits::default(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let (index, offset) = (partition.partition_index, partition.offset);
            let target = match topics.partition(&topic.name, index) {
                // As in Kafka, this protects the only record of a key from a tool that deletes by offset.
                Ok((found, _)) if found.cleanup_policy() == CleanupPolicy::Compact => {
                    Err(Failure::from(ResponseError::PolicyViolation))
                }
                found => found.map(|(_, id)| (id, limits.of(&broker.node, id))),
            };
            let delete = async move {
                let (id, limit) = target?;
                let _turn = limit.reserve(1).await;
                Box::pin(delete_before(broker, id, offset)).await
            };
            deletions.push(async move {
                let result = DeleteRecordsPartitionResult::default().with_partition_index(index);
                match before(deadline, delete).await {
                    Ok(start_offset) => result.with_low_watermark(signed(start_offset)),
                    Err(failure) => result.with_low_watermark(-1).with_error_code(failure.code.code()),
                }
            });
        }
    }
    let mut deleted = join_all(deletions).await.into_iter();
    let topics = request.topics.iter().map(|topic| {
        let partitions = deleted.by_ref().take(topic.partitions.len()).collect();
        DeleteRecordsTopicResult::default().with_name(topic.name.clone()).with_partitions(partitions)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

/// Deletes the records before an offset, and returns the partition's new start offset.
async fn delete_before(broker: &Broker, id: PartitionId, offset: i64) -> Result<u64, Failure> {
    let page = broker.node.writes().read_partition(id, u64::MAX, 0).await?;
    let offset = if offset == LATEST { Some(page.end_offset) } else { u64::try_from(offset).ok() };
    let offset = offset.filter(|offset| *offset <= page.end_offset).ok_or(ResponseError::OffsetOutOfRange)?;
    if offset > page.start_offset {
        broker.node.writes().delete_records(id, offset).await?;
    }
    Ok(offset.max(page.start_offset))
}

#[cfg(test)]
mod tests {
    use galoo_records::BatchBuilder;

    use super::*;

    #[test]
    fn a_search_returns_the_first_retained_record_and_not_the_closest() {
        let mut builder = BatchBuilder::default();
        [100, 900, 300, 500].into_iter().for_each(|timestamp| builder.push(timestamp, None, None, &[]));
        let batch = builder.finish().unwrap().0;
        let search = |start_offset, timestamp| first_at_time(&batch, 10, start_offset, timestamp).unwrap();
        assert_eq!([search(0, 100), search(0, 300), search(0, 901)], [Some((10, 100)), Some((11, 900)), None]);
        assert_eq!([search(12, 300), search(12, 600)], [Some((12, 300)), None]);
    }
}
