//! `GetShardIterator` and `GetRecords`. Reads are linearizable, and never wait for new records.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use galoo_node::{Consumer, NodeError, blocking};
use galoo_proto::{Hlc, pipes::Topic, record::StoredBatch};
use galoo_records::Record;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::{
    Scope,
    call::{Start, TIME_MS_MAX},
    error::{Code, KinesisError},
    seconds,
    shards::{self, SequenceNumber, ShardIterator},
};

/// The size of stored batches that one call reads, and of records after which its response ends.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The size of stored batches that a call reads for each record of its `Limit`, so that a small limit is cheap.
const BYTES_PER_RECORD: usize = 64 << 10;

/// Limits the pages that are decoded at once, because one batch can grow to 64 MiB when it is decompressed.
static DECODERS: Semaphore = Semaphore::const_new(4);

pub(super) async fn get_shard_iterator(scope: &Scope, shard_id: &str, start: Start) -> Result<Value, KinesisError> {
    let topic = scope.current_topic().await?;
    let Some(partition) = shards::shard_index(shard_id).and_then(|index| topic.partition(index)) else {
        return Err(Code::ResourceNotFound.because(format!("stream {:?} has no shard {shard_id:?}", topic.name)));
    };
    scope.proceed(1)?;

    let writes = scope.node.writes();
    let from_ms = if let Start::TimeMs(ms) = start { Some(ms) } else { None };
    let page = match from_ms {
        Some(ms) => writes.read_partition_at_time(partition, 0, ms).await?,
        None => writes.read_partition(partition, u64::MAX, 0).await?,
    };
    let offset = match start {
        Start::At(number) | Start::After(number)
            if number.partition != partition || number.position > page.end_offset =>
        {
            let message = format!("StartingSequenceNumber is not from shard {shard_id} of stream {:?}", topic.name);
            return Err(Code::InvalidArgument.because(message));
        }
        Start::At(number) => number.position.saturating_sub(1),
        Start::After(number) => number.position,
        Start::Oldest => page.start_offset,
        Start::Latest => page.end_offset,
        // `GetRecords` skips the batch's earlier records.
        Start::TimeMs(_) => page.batches.first().map_or(page.end_offset, |batch| batch.base_offset),
    };
    let iterator = ShardIterator { partition, offset, from_ms };
    Ok(json!({"ShardIterator": iterator.encode(&topic.name)}))
}

pub(super) async fn get_records(
    scope: &Scope,
    mut iterator: ShardIterator,
    limit: usize,
) -> Result<Value, KinesisError> {
    let partition = iterator.partition;
    let has_partition = |topic: Arc<Topic>| topic.partition(partition.index) == Some(partition);
    // Another node may have issued the iterator for a partition that this node does not know yet.
    if !has_partition(scope.leased_topic().await?) && !has_partition(scope.current_topic().await?) {
        let message = format!("the iterator belongs to an earlier stream named {:?}", scope.stream);
        return Err(Code::ResourceNotFound.because(message));
    }
    let memory = scope.node.local().memory_budget();
    if !memory.has_capacity(Consumer::Client) {
        return Err(Code::ThroughputExceeded.because("this node's requests and responses exceed its memory limit"));
    }

    let bytes_max = (limit * BYTES_PER_RECORD).min(PAGE_BYTES_MAX);
    let mut page = scope.node.writes().read_partition(partition, iterator.offset, bytes_max).await?;
    // As in Kinesis, a reader that retention has overtaken continues at the oldest record.
    if iterator.offset < page.start_offset {
        iterator.offset = page.start_offset;
        page = scope.node.writes().read_partition(partition, iterator.offset, bytes_max).await?;
    }
    let end_offset = page.end_offset;
    if iterator.offset > end_offset {
        return Err(Code::InvalidArgument.because("ShardIterator is beyond the end of its shard"));
    }

    let batches = page.batches;
    let selection = if batches.is_empty() {
        Selection::new(iterator)
    } else {
        let charge = memory.charge(Consumer::Client, batches.iter().map(|batch| batch.data.len()).sum());
        let permit = DECODERS.acquire().await.map_err(|_| NodeError::Stopping)?;
        let selected = blocking(move || {
            let _held = (charge, permit);
            select(&batches, iterator, limit)
        });
        let selected = selected.await?;
        selected.map_err(|error| Code::InternalFailure.because(format!("a stored batch is unreadable: {error}")))?
    };
    let Selection { records, next, stored_ms } = selection;
    scope.proceed(records.len())?;
    metrics::counter!("galoo_kinesis_records_total", "outcome" => "read").increment(records.len() as u64);

    // Consumers take 0 to mean that they have read everything.
    let age_ms = stored_ms.map_or(0, |stored_ms| scope.node.clock().cluster_time_ms().saturating_sub(stored_ms));
    let behind_ms = if next.offset >= end_offset { 0 } else { age_ms.max(1) };
    let mut response = json!({"NextShardIterator": next.encode(&scope.stream), "MillisBehindLatest": behind_ms});
    response["Records"] = Value::Array(records);
    Ok(response)
}

/// The records of a response.
struct Selection {
    records: Vec<Value>,
    next: ShardIterator,
    /// When the last batch that was read had been stored, in Unix milliseconds.
    stored_ms: Option<u64>,
}

impl Selection {
    fn new(next: ShardIterator) -> Self {
        Self { records: Vec::new(), next, stored_ms: None }
    }
}

/// Returns up to `limit` records from the iterator's position. Offsets may have gaps.
fn select(batches: &[StoredBatch], iterator: ShardIterator, limit: usize) -> Result<Selection, galoo_records::Error> {
    let mut selection = Selection::new(iterator);
    let mut bytes = 0;
    for batch in batches {
        let stored_ms = Hlc(batch.hlc).millis();
        selection.stored_ms = Some(stored_ms);
        let next = &mut selection.next;

        // A batch that is too early is not decompressed, so skipping cannot cost more than a page of records.
        if next.from_ms.is_none_or(|from_ms| batch.timestamp_max >= from_ms) {
            for record in galoo_records::records(&batch.data, batch.base_offset)? {
                let record = record?;
                if record.offset < next.offset || next.from_ms.is_some_and(|from_ms| record.timestamp < from_ms) {
                    continue;
                }
                *next = ShardIterator { offset: record.offset + 1, from_ms: None, ..iterator };
                bytes += record_bytes(&record);
                let number = SequenceNumber::of_record(iterator.partition, record.offset);
                selection.records.push(encode(&record, number, stored_ms));
                if selection.records.len() >= limit || bytes >= PAGE_BYTES_MAX {
                    return Ok(selection);
                }
            }
        }
        next.offset = next.offset.max(batch.base_offset + u64::from(batch.count));
    }
    Ok(selection)
}

/// Returns the size of a record, including the headers, which are decoded although the response omits them.
fn record_bytes(record: &Record) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, |bytes| bytes.len());
    let headers: usize = record.headers.iter().map(|(name, value)| 2 + name.len() + length(value)).sum();
    length(&record.key) + length(&record.value) + headers
}

fn encode(record: &Record, number: SequenceNumber, stored_ms: u64) -> Value {
    // A Kafka producer may set no timestamp, or one on which an SDK would fail for the whole response.
    let time_ms = u64::try_from(record.timestamp).ok().filter(|ms| *ms <= TIME_MS_MAX).unwrap_or(stored_ms);
    json!({
        "SequenceNumber": number.to_string(),
        "ApproximateArrivalTimestamp": seconds(time_ms),
        "PartitionKey": String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()),
        "Data": BASE64_STANDARD.encode(record.value.as_deref().unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use galoo_proto::command::PartitionId;
    use galoo_records::BatchBuilder;

    use super::*;

    const PARTITION: PartitionId = PartitionId { topic: 1, index: 0 };

    fn batch(base_offset: u64, timestamps: &[i64], value: Option<&[u8]>) -> StoredBatch {
        let mut builder = BatchBuilder::default();
        for timestamp in timestamps {
            builder.push(*timestamp, None, value, &[]);
        }
        let (data, header) = builder.finish().unwrap();
        let hlc = Hlc::from_millis(9_000).0;
        let timestamp_max = header.timestamp_max;
        StoredBatch { base_offset, count: header.count, hlc, timestamp_max, data, ..StoredBatch::default() }
    }

    fn read(batches: &[StoredBatch], offset: u64, from_ms: Option<i64>, limit: usize) -> Selection {
        select(batches, ShardIterator { partition: PARTITION, offset, from_ms }, limit).unwrap()
    }

    #[test]
    fn a_read_starts_inside_a_batch_and_crosses_gaps() {
        let batches = [batch(10, &[100, 900, 300], None), batch(20, &[500, 1_000], None)];
        let table = [
            (10, None, 9, vec![10, 11, 12, 20, 21], 22),
            (11, None, 1, vec![11], 12),
            (13, None, 1, vec![20], 21),
            // Only the records before the first match are skipped.
            (10, Some(900), 3, vec![11, 12, 20], 21),
            (10, Some(901), 9, vec![21], 22),
            (10, Some(1_001), 9, vec![], 22),
        ];
        for (offset, from_ms, limit, offsets, next_offset) in table {
            let Selection { records, next, .. } = read(&batches, offset, from_ms, limit);
            let numbers: Vec<_> = records.iter().map(|record| record["SequenceNumber"].as_str().unwrap()).collect();
            let expected: Vec<_> =
                offsets.iter().map(|at| SequenceNumber::of_record(PARTITION, *at).to_string()).collect();
            assert_eq!(numbers, expected);
            assert_eq!((next.offset, next.from_ms), (next_offset, from_ms.filter(|_| offsets.is_empty())));
        }
    }

    #[test]
    fn a_response_ends_at_its_size_limit() {
        let value = vec![0; PAGE_BYTES_MAX / 2];
        let Selection { records, next, .. } = read(&[batch(0, &[1, 2, 3], Some(value.as_slice()))], 0, None, 9);
        assert_eq!((records.len(), next.offset), (2, 2));
    }

    #[test]
    fn a_kafka_record_without_key_value_or_usable_time_is_readable() {
        let records = read(&[batch(0, &[-1, 1_500, 1 << 60], None)], 0, None, 9).records;
        let times: Vec<_> = records.iter().map(|record| record["ApproximateArrivalTimestamp"].clone()).collect();
        assert_eq!(Value::Array(times), json!([9.0, 1.5, 9.0]));
        assert!(records.iter().all(|record| record["PartitionKey"] == "" && record["Data"] == ""));
    }
}
