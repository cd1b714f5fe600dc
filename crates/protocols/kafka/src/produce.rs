//! The Produce and InitProducerId APIs.
//!
//! Invariants:
//! * A batch is acknowledged only after a majority has synced it, whatever the request's `acks`.
//! * A partition receives the batches of a connection in order. After an append fails, the batches that were queued
//!   behind it fail too.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use galoo_node::blocking;
use galoo_proto::{
    command::{BatchResult, ProducerSequence, RecordBatch, batch_result::Status},
    pipes::Topic,
    topic::{APPEND_BATCHES_MAX, APPEND_BYTES_MAX},
};
use galoo_records::Compression;
use kafka_protocol::{
    ResponseError,
    messages::{
        InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
        produce_response::{PartitionProduceResponse, TopicProduceResponse},
    },
};
use tokio::time::Instant;

use crate::{
    Broker, Failure,
    access::{Rights, throttle_time_ms},
    topics::{REQUEST_TIMEOUT, Topics, before, signed},
};

/// The first version whose producers may use Zstandard.
const ZSTD_VERSION: i16 = 7;
/// Uncompressed batches up to this total size are validated without leaving the async thread.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Batches that are not validated after this long fail, which bounds the work that highly compressed ones cause.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of partitions to which a connection appends concurrently.
const APPENDS_MAX: usize = 256;

/// A batch for a partition.
struct Entry {
    topic: Arc<Topic>,
    index: u32,
    batch: RecordBatch,
}

/// The position of an acknowledged batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stored {
    base_offset: u64,
    start_offset: u64,
}

/// The batches for one partition, in order, and their positions among all entries.
struct Run {
    topic: Arc<Topic>,
    index: u32,
    positions: Vec<usize>,
    batches: Vec<RecordBatch>,
}

/// Returns the error for any use of a transaction. It is the only code that every client treats as fatal.
pub(crate) fn no_transactions() -> Failure {
    let message = "Galoo does not support Kafka transactions; remove transactional.id from the producer's settings";
    Failure::new(ResponseError::TransactionalIdAuthorizationFailed, message)
}

pub(crate) async fn init_producer_id(broker: &Broker, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let refusal =
        |code: ResponseError| InitProducerIdResponse::default().with_error_code(code.code()).with_producer_epoch(-1);
    if request.transactional_id.is_some() {
        return refusal(no_transactions().code);
    }
    match before(Instant::now() + REQUEST_TIMEOUT, async { Ok(broker.node.writes().new_producer_id().await?) }).await {
        Ok(id) => InitProducerIdResponse::default().with_producer_id(signed(id).into()),
        Err(Failure { code: ResponseError::PolicyViolation, .. }) => refusal(ResponseError::PolicyViolation),
        // An unused id is harmless, so the client may retry even an unknown outcome.
        Err(_) => refusal(ResponseError::CoordinatorLoadInProgress),
    }
}

/// Runs consecutive requests of a connection, each with its version, and returns one response for each.
pub(crate) async fn produce(
    broker: &Broker,
    rights: Rights<'_>,
    requests: &[(i16, ProduceRequest)],
) -> Vec<ProduceResponse> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut named = Vec::new();
    for (_, request) in requests {
        for topic in &request.topic_data {
            named.extend(topic.partition_data.iter().map(|partition| (topic.name.as_str(), partition.index)));
        }
    }
    let topics = Topics::with(rights, named).await;
    let mut entries = Vec::new();
    for (version, request) in requests {
        for topic in &request.topic_data {
            for partition in &topic.partition_data {
                entries.push(check_request(request).and_then(|()| {
                    let (topic, id) = topics.partition(&topic.name, partition.index)?;
                    let data = check_batch(*version, &topic, partition.records.clone().unwrap_or_default())?;
                    Ok(Entry { topic, index: id.index, batch: RecordBatch { data, ..RecordBatch::default() } })
                }));
            }
        }
    }
    let mut entries = validate_all(broker, entries).await;
    let records: u64 = entries.iter().flatten().map(|entry| u64::from(entry.batch.count)).sum();
    let (delay, admitted) = if records > 0 { rights.throttle(records).await } else { (Duration::ZERO, Ok(())) };
    if !delay.is_zero() {
        // A permission may have been revoked meanwhile.
        let still_admitted = |entry: Entry| admitted.clone().and(rights.check(&entry.topic.name)).map(|()| entry);
        entries = entries.into_iter().map(|entry| entry.and_then(still_admitted)).collect();
    }
    let mut results = append_all(broker, rights, entries, deadline).await.into_iter();

    let mut partition_response = |index| {
        let response = PartitionProduceResponse::default().with_index(index);
        match results.next().unwrap_or_else(|| Err(ResponseError::UnknownServerError.into())) {
            Ok(stored) => {
                response.with_base_offset(signed(stored.base_offset)).with_log_start_offset(signed(stored.start_offset))
            }
            Err(Failure { code, message }) => {
                metrics::counter!("galoo_kafka_produce_errors_total", "error" => code.to_string()).increment(1);
                response.with_base_offset(-1).with_error_code(code.code()).with_error_message(message)
            }
        }
    };
    let mut responses = Vec::with_capacity(requests.len());
    for (_, request) in requests {
        let topics = request.topic_data.iter().map(|topic| {
            let partitions = topic.partition_data.iter().map(|partition| partition_response(partition.index));
            TopicProduceResponse::default().with_name(topic.name.clone()).with_partition_responses(partitions.collect())
        });
        responses.push(
            ProduceResponse::default().with_responses(topics.collect()).with_throttle_time_ms(throttle_time_ms(delay)),
        );
    }
    responses
}

fn check_request(request: &ProduceRequest) -> Result<(), Failure> {
    if !(-1..=1).contains(&request.acks) {
        return Err(ResponseError::InvalidRequiredAcks.into());
    }
    if request.transactional_id.is_some() { Err(no_transactions()) } else { Ok(()) }
}

/// Checks everything that does not need the records.
fn check_batch(version: i16, topic: &Topic, data: Bytes) -> Result<Bytes, Failure> {
    let invalid = |message| Failure::new(ResponseError::InvalidRecord, message);
    if data.len() > topic.batch_bytes_max as usize {
        let message = format!("the batch has {} bytes; max.message.bytes is {}", data.len(), topic.batch_bytes_max);
        return Err(Failure::new(ResponseError::MessageTooLarge, message));
    }
    let batches = match galoo_records::split(data) {
        // As in Kafka, a partial batch counts as none. A producer would retry a corrupt one in vain.
        Err(galoo_records::Error::Corrupt(_)) => Vec::new(),
        batches => batches?,
    };
    let [batch] = <[Bytes; 1]>::try_from(batches)
        .map_err(|_| invalid("a request must have exactly one complete record batch per partition"))?;
    let header = galoo_records::header(&batch)?;
    if header.is_control {
        return Err(invalid("clients cannot write control records"));
    }
    if header.is_transactional {
        return Err(no_transactions());
    }
    if header.compression == Compression::Zstd && version < ZSTD_VERSION {
        return Err(ResponseError::UnsupportedCompressionType.into());
    }
    Ok(batch)
}

/// Checks the records, and fills in the fields of each batch.
async fn validate_all(broker: &Broker, entries: Vec<Result<Entry, Failure>>) -> Vec<Result<Entry, Failure>> {
    let (count, mut bytes, mut is_compressed) = (entries.len(), 0, false);
    for Entry { batch, .. } in entries.iter().flatten() {
        bytes += batch.data.len();
        is_compressed |= galoo_records::header(&batch.data).is_ok_and(|header| header.compression != Compression::None);
    }
    let thread = if is_compressed { Some(broker.budget.decompressions.reserve(1).await) } else { None };
    let deadline = Instant::now() + VALIDATION_TIMEOUT;
    let validate_each = move || {
        let _thread = thread;
        let validate_one = |entry: Entry| match Instant::now() < deadline {
            true => Ok(Entry { batch: validate(&entry.topic, entry.batch.data)?, ..entry }),
            false => Err(Failure::unavailable("the earlier batches took too long to validate")),
        };
        entries.into_iter().map(|entry| entry.and_then(validate_one)).collect::<Vec<_>>()
    };
    if !is_compressed && bytes <= INLINE_BYTES_MAX {
        return validate_each();
    }
    blocking(validate_each).await.unwrap_or_else(|error| {
        let failure = Failure::from(error);
        (0..count).map(|_| Err(failure.clone())).collect()
    })
}

fn validate(topic: &Topic, data: Bytes) -> Result<RecordBatch, Failure> {
    let validated =
        if topic.is_compacted() { galoo_records::validate_keyed(data) } else { galoo_records::validate(data) };
    let (data, header) = validated?;
    let sequence = header.producer.map(|producer| ProducerSequence {
        producer: producer.id,
        epoch: producer.epoch,
        first: producer.first_sequence,
    });
    Ok(RecordBatch { data, count: header.count, timestamp_max: header.timestamp_max, sequence })
}

/// Appends to all partitions concurrently, and returns one result per entry.
async fn append_all(
    broker: &Broker,
    rights: Rights<'_>,
    entries: Vec<Result<Entry, Failure>>,
    deadline: Instant,
) -> Vec<Result<Stored, Failure>> {
    let (mut results, mut runs) = (Vec::with_capacity(entries.len()), BTreeMap::new());
    for (position, entry) in entries.into_iter().enumerate() {
        results.push(entry.and_then(|Entry { topic, index, batch }| {
            let key = (topic.id, index);
            let run =
                runs.entry(key).or_insert_with(|| Run { topic, index, positions: Vec::new(), batches: Vec::new() });
            run.positions.push(position);
            run.batches.push(batch);
            Err(ResponseError::UnknownServerError.into())
        }));
    }
    if runs.is_empty() {
        return results;
    }
    let mut appends = Vec::with_capacity(runs.len());
    for run in runs.values_mut() {
        appends.push(append(broker, &run.topic, run.index, std::mem::take(&mut run.batches), deadline));
    }
    // This node may not know yet that a topic was deleted and created again, and would acknowledge records that went to
    // the old one. The check is concurrent with the appends, so it adds no latency.
    let appended = stream::iter(appends).buffered(APPENDS_MAX).collect::<Vec<_>>();
    let (appended, topics) = tokio::join!(appended, Topics::confirmed(rights));
    for (run, appended) in runs.values().zip(appended) {
        let exists = topics.has(&run.topic.name, run.topic.id);
        for (position, result) in run.positions.iter().zip(appended) {
            results[*position] = if exists { result } else { Err(ResponseError::UnknownTopicOrPartition.into()) };
        }
    }
    results
}

/// Appends a partition's batches with as few commands as possible, and returns one result per batch.
async fn append(
    broker: &Broker,
    topic: &Topic,
    index: u32,
    mut batches: Vec<RecordBatch>,
    deadline: Instant,
) -> Vec<Result<Stored, Failure>> {
    let (count, mut results) = (batches.len(), Vec::with_capacity(batches.len()));
    while !batches.is_empty() {
        let command: Vec<_> = batches.drain(..command_length(&batches)).collect();
        let sizes: Vec<_> = command.iter().map(|batch| (batch.count, batch.data.len())).collect();
        let append = async { Ok(Box::pin(broker.node.writes().append_records(topic, index, command, None)).await?) };
        let appended = match before(deadline, append).await {
            Ok(appended) => appended,
            Err(failure) => {
                results.resize(results.len() + sizes.len(), Err(failure));
                results.resize(count, Err(Failure::unavailable("an earlier batch for the partition failed")));
                break;
            }
        };
        for (result, (records, bytes)) in appended.results.iter().zip(sizes) {
            if result.status() == Status::Stored {
                metrics::counter!("galoo_kafka_produced_records_total").increment(records.into());
                metrics::counter!("galoo_kafka_produced_bytes_total").increment(bytes as u64);
            }
            results.push(stored(result, appended.start_offset));
        }
    }
    results
}

/// Returns how many of the batches go into the next command: at least one.
fn command_length(batches: &[RecordBatch]) -> usize {
    let mut bytes = 0;
    let fitting = batches.iter().take(APPEND_BATCHES_MAX).take_while(|batch| {
        bytes += batch.data.len();
        bytes <= APPEND_BYTES_MAX
    });
    fitting.count().max(1)
}

fn stored(result: &BatchResult, start_offset: u64) -> Result<Stored, Failure> {
    match result.status() {
        Status::Stored | Status::Duplicate => Ok(Stored { base_offset: result.base_offset, start_offset }),
        Status::OutOfOrder => Err(ResponseError::OutOfOrderSequenceNumber.into()),
        Status::Fenced => Err(ResponseError::InvalidProducerEpoch.into()),
        Status::TooManyProducers => {
            Err(Failure::new(ResponseError::NotEnoughReplicas, "the partition has too many idempotent producers"))
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_records::BatchBuilder;

    use super::*;

    #[test]
    fn only_one_plain_batch_within_the_limit_passes() {
        let mut builder = BatchBuilder::default();
        builder.push(1, None, Some(b"value"), &[]);
        let batch = builder.finish().unwrap().0.to_vec();
        let with_attributes = |attributes: u8| [&batch[..22], &[attributes], &batch[23..]].concat();
        let check = |version, bytes_max: usize, data: &[u8]| {
            let topic = Topic { batch_bytes_max: bytes_max.try_into().unwrap(), ..Topic::named("t") };
            check_batch(version, &topic, Bytes::copy_from_slice(data)).err().map(|failure| failure.code)
        };
        assert_eq!(check(3, batch.len(), &batch), None);
        assert_eq!(check(3, batch.len() - 1, &batch), Some(ResponseError::MessageTooLarge));
        assert_eq!(check(3, 999, &[]), Some(ResponseError::InvalidRecord));
        assert_eq!(check(3, 999, &batch.repeat(2)), Some(ResponseError::InvalidRecord));
        assert_eq!(check(3, 999, &batch[..batch.len() - 1]), Some(ResponseError::InvalidRecord));
        assert_eq!(check(3, 999, &with_attributes(0x20)), Some(ResponseError::InvalidRecord));
        assert_eq!(check(3, 999, &with_attributes(0x10)), Some(ResponseError::TransactionalIdAuthorizationFailed));
        assert_eq!(check(6, 999, &with_attributes(4)), Some(ResponseError::UnsupportedCompressionType));
        assert_eq!(check(7, 999, &with_attributes(4)), None);
    }

    #[test]
    fn a_command_stays_within_both_limits() {
        let batches = |count, bytes| vec![RecordBatch { data: vec![0; bytes].into(), ..RecordBatch::default() }; count];
        assert_eq!(command_length(&batches(3, 100)), 3);
        assert_eq!(command_length(&batches(2_000, 100)), APPEND_BATCHES_MAX);
        assert_eq!(command_length(&batches(5, APPEND_BYTES_MAX / 4)), 4);
        assert_eq!(command_length(&batches(2, APPEND_BYTES_MAX)), 1);
    }
}
