//! Delivers events to a topic exactly once.
//!
//! Each partition's share of a batch is one atomic append that carries the batch's number. The partition skips a number
//! that it has already stored, so a repeated batch completes only the partitions that lack it. Every attempt divides
//! a batch among the partitions that the topic had when the batch was formed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use galoo_node::{Node, NodeError};
use galoo_proto::{
    command::{PipeMark, RecordBatch, batch_result::Status},
    pipes::{Pipe, Topic},
};
use galoo_records::BatchBuilder;

use super::{Batch, Destination, Rejected, Retry, Thresholds};
use crate::{
    backoff,
    error::{PipeError, blocking},
};

/// With one further event of 1 MiB, a batch fits one append.
const THRESHOLDS: Thresholds = Thresholds { events: 5_000, bytes: 2 << 20, wait: Duration::ZERO };
/// The lowest limit on a record batch. It keeps the number of record batches within what one append allows.
const RECORD_BATCH_BYTES_MIN: usize = 8 << 10;
/// An upper bound on the bytes of a record other than its key and value.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Partitions that a batch is appended to concurrently.
const APPENDS_MAX: usize = 64;
/// Maximum delay before a retry. The cause of a failure is in this cluster, and is usually an election.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The destination of a sink to a topic.
pub(crate) struct TopicSink {
    node: Arc<Node>,
    pipe: u64,
    topic: String,
}

impl TopicSink {
    pub(crate) fn new(node: &Arc<Node>, pipe: &Pipe, topic: &str) -> Self {
        Self { node: node.clone(), pipe: pipe.id, topic: topic.to_owned() }
    }

    async fn append(&self, batch: Batch) -> Result<(), PipeError> {
        let is_new = batch.is_new;
        let topic = self.node.catalog().topic(&self.topic).await?;
        let mark = PipeMark { pipe: self.pipe, number: batch.number };
        let settings = topic.clone();
        let partitions = blocking(move || Ok::<_, NodeError>(encode(&settings, &batch))).await?;
        let append = |(index, batches)| {
            let node = self.node.clone();
            let topic = topic.clone();
            async move {
                let (appended, was_repeated) =
                    node.writes().append_records_with_retries(&topic, index, batches, Some(mark)).await?;
                match appended.results.iter().map(|result| result.status()).find(|status| *status != Status::Stored) {
                    Some(Status::Duplicate) if is_new && !was_repeated => Err(PipeError::Behind),
                    Some(Status::Duplicate) | None => Ok(()),
                    Some(status) => Err(PipeError::Failed(format!("partition {index} rejected records: {status:?}"))),
                }
            }
        };
        stream::iter(partitions).map(append).buffer_unordered(APPENDS_MAX).try_collect().await
    }
}

#[async_trait]
impl Destination for TopicSink {
    fn thresholds(&self) -> Thresholds {
        THRESHOLDS
    }

    async fn deliver(&mut self, batch: Batch, attempt: u32) -> Result<Vec<Rejected>, Retry> {
        let after = Some(backoff::delay(attempt).min(RETRY_DELAY_MAX));
        let retry = |error| Retry { after, is_behind: matches!(error, PipeError::Behind), ..Retry::new(error) };
        self.append(batch).await.map(|()| Vec::new()).map_err(retry)
    }
}

/// Returns the record batches of each partition. An event that exceeds the topic's batch size gets a batch of its own.
fn encode(topic: &Topic, batch: &Batch) -> BTreeMap<u32, Vec<RecordBatch>> {
    let mut builders: BTreeMap<u32, Vec<BatchBuilder>> = BTreeMap::new();
    let bytes_max = (topic.batch_bytes_max as usize).max(RECORD_BATCH_BYTES_MIN);
    // No partition could be added before a batch of release 0.2.0 was formed.
    let counts = [batch.partitions, topic.initial_partitions];
    let partitions = counts.into_iter().find(|count| *count != 0).unwrap_or(topic.partitions);
    for event in &batch.events {
        let key = event.player_id.as_bytes();
        let value = event.json(&batch.game);
        let builders = builders.entry(partition_of(key, partitions)).or_default();
        let bytes = key.len() + value.len() + RECORD_OVERHEAD_BYTES;
        if builders.last().is_none_or(|last| last.bytes() + bytes > bytes_max) {
            builders.push(BatchBuilder::default());
        }
        if let Some(last) = builders.last_mut() {
            last.push(event.event_time_ms, Some(key), Some(value.as_bytes()), &[]);
        }
    }
    let finish = |builder: BatchBuilder| {
        let (data, header) = builder.finish()?;
        Some(RecordBatch { data, count: header.count, timestamp_max: header.timestamp_max, sequence: None })
    };
    builders.into_iter().map(|(index, builders)| (index, builders.into_iter().filter_map(finish).collect())).collect()
}

/// Returns the partition that Kafka's Java producer chooses for a key.
fn partition_of(key: &[u8], partitions: u32) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions.max(1)
}

/// Austin Appleby's 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
    let mut hash = SEED ^ data.len() as u32;
    for chunk in data.chunks(4) {
        hash = if chunk.len() == 4 {
            let mixed = word(chunk).wrapping_mul(MULTIPLIER);
            hash.wrapping_mul(MULTIPLIER) ^ (mixed ^ mixed >> 24).wrapping_mul(MULTIPLIER)
        } else {
            (hash ^ word(chunk)).wrapping_mul(MULTIPLIER)
        };
    }
    hash = (hash ^ hash >> 13).wrapping_mul(MULTIPLIER);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        limits::EVENT_BYTES_MAX,
        topic::{APPEND_BATCHES_MAX, APPEND_BYTES_MAX},
    };

    use super::*;
    use crate::sink::SinkEvent;

    /// The expected values were computed with kafka-python.
    #[test]
    fn the_hash_is_that_of_kafka_clients() {
        assert_eq!(
            ["", "a", "ab", "abc", "abcd", "player-é7"].map(|key| murmur2(key.as_bytes())),
            [275646681, 2731586172, 316155434, 479470107, 2971317748, 3222212004]
        );
    }

    fn event(seq: u64, padding: usize) -> SinkEvent {
        let player_id = format!("p{}", seq % 3);
        let properties = format!("{{{}}}", " ".repeat(padding));
        SinkEvent { player_id, event_time_ms: seq.cast_signed(), properties, seq, ..SinkEvent::default() }
    }

    #[test]
    fn records_keep_their_order_within_the_size_limit() {
        let topic = Topic { partitions: 4, batch_bytes_max: 9_000, ..Topic::named("t") };
        let batch = Batch { events: (0..30).map(|seq| event(seq, 2_000)).collect(), ..Batch::default() };
        let mut count = 0;
        for (index, batches) in encode(&topic, &batch) {
            assert!(batches.iter().all(|batch| batch.data.len() <= 9_000));
            let decode = |batch: &RecordBatch| galoo_records::records(&batch.data, 0).unwrap();
            let records: Vec<_> = batches.iter().flat_map(decode).map(Result::unwrap).collect();
            assert!(records.is_sorted_by_key(|record| record.timestamp));
            assert!(records.iter().all(|record| partition_of(record.key.as_ref().unwrap(), 4) == index));
            count += records.len();
        }
        assert_eq!(count, 30);
    }

    #[test]
    fn added_partitions_do_not_change_an_open_batch() {
        let before = Topic { partitions: 2, ..Topic::named("t") };
        let after = Topic { partitions: 100, initial_partitions: 2, ..Topic::named("t") };
        let batch =
            |partitions| Batch { events: (0..3).map(|seq| event(seq, 0)).collect(), partitions, ..Batch::default() };
        assert_eq!(encode(&after, &batch(2)), encode(&before, &batch(2)));
        assert_eq!(encode(&after, &batch(0)), encode(&before, &batch(2)));
        assert_ne!(encode(&after, &batch(100)), encode(&before, &batch(2)));
    }

    #[test]
    fn the_largest_batch_fits_one_append() {
        let topic = Topic { batch_bytes_max: 64, ..Topic::named("t") };
        for padding in [THRESHOLDS.bytes / THRESHOLDS.events - event(0, 0).size(), RECORD_BATCH_BYTES_MIN / 2] {
            let count = THRESHOLDS.bytes / event(0, padding).size();
            let mut events = vec![event(0, padding); count];
            events.push(event(0, EVENT_BYTES_MAX));
            let batches = encode(&topic, &Batch { events, ..Batch::default() }).remove(&0).unwrap();
            assert!(batches.len() <= APPEND_BATCHES_MAX);
            assert!(batches.iter().map(|batch| batch.data.len()).sum::<usize>() <= APPEND_BYTES_MAX);
        }
    }
}
