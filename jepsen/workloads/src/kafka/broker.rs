//! A connection to a broker, and the requests for the run's topic. Any broker serves any partition.

use anyhow::Context;
use bytes::{Buf, Bytes};
use galoo_checkers::log::Span;
use kafka_protocol::{
    ResponseError,
    messages::{
        CreateTopicsRequest, DeleteTopicsRequest, FetchRequest, InitProducerIdRequest, ProduceRequest, RequestHeader,
        ResponseHeader, TopicName,
        create_topics_request::CreatableTopic,
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request},
    records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::PARTITIONS;
use crate::{Failure, Target, writer::now_ms};

const REQUEST_TIMEOUT_MS: i32 = 30_000;
const FETCH_WAIT_MS: i32 = 50;
const FETCH_BYTES_MAX: i32 = 256 << 10;

/// A client with one request in flight. After an error or a cancellation, it connects to the next broker.
pub(super) struct Broker {
    pub(super) topic: TopicName,
    addresses: Vec<String>,
    next: usize,
    stream: Option<TcpStream>,
}

impl Broker {
    pub(super) fn new(target: &Target, first: usize) -> Self {
        Self {
            topic: TopicName(target.game.clone().into()),
            addresses: target.kafka.clone(),
            next: first,
            stream: None,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.stream.is_some()
    }

    pub(super) async fn connect(&mut self, address: String) -> Result<(), Failure> {
        self.stream = None;
        let stream = TcpStream::connect(address).await.map_err(|error| Failure::Definite(error.to_string()))?;
        Ok(self.stream.insert(stream).set_nodelay(true)?)
    }

    pub(super) async fn send<R: Request>(&mut self, version: i16, request: R) -> Result<R::Response, Failure> {
        if !self.is_connected() {
            self.next += 1;
            self.connect(self.addresses[(self.next - 1) % self.addresses.len()].clone()).await?;
        }
        let (mut stream, mut body) = (self.stream.take().context("not connected")?, Vec::<u8>::new());
        let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        header.encode(&mut body, R::header_version(version))?;
        request.encode(&mut body, version)?;
        stream.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body[..]].concat()).await?;
        body.resize(stream.read_u32().await? as usize, 0);
        stream.read_exact(&mut body).await?;
        let mut body = Bytes::from(body);
        ResponseHeader::decode(&mut body, R::Response::header_version(version))?;
        self.stream = Some(stream);
        Ok(R::Response::decode(&mut body, version)?)
    }

    /// Converts the error code of a response.
    pub(super) fn check(&mut self, code: i16) -> Result<(), Failure> {
        use ResponseError::{
            IllegalGeneration, NotEnoughReplicas, NotLeaderOrFollower, RebalanceInProgress, UnknownMemberId,
        };
        let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
        self.stream = None;
        match error {
            NotLeaderOrFollower | NotEnoughReplicas | IllegalGeneration | UnknownMemberId | RebalanceInProgress => {
                Err(Failure::Definite(error.to_string()))
            }
            _ => Err(error.into()),
        }
    }

    pub(super) async fn create_topic(&mut self) -> Result<(), Failure> {
        let topic = CreatableTopic::default().with_name(self.topic.clone());
        let topic = topic.with_num_partitions(PARTITIONS.into()).with_replication_factor(-1);
        let response = self.send(4, CreateTopicsRequest::default().with_topics(vec![topic])).await?;
        self.check(response.topics.first().context("the response has no topic")?.error_code)
    }

    pub(super) async fn delete_topic(&mut self) -> Result<(), Failure> {
        let request = DeleteTopicsRequest::default().with_topic_names(vec![self.topic.clone()]);
        let response = self.send(3, request.with_timeout_ms(REQUEST_TIMEOUT_MS)).await?;
        self.check(response.responses.first().context("the response has no topic")?.error_code)
    }

    /// Returns the id and the epoch of a new idempotent producer.
    pub(super) async fn init_producer(&mut self) -> Result<(i64, i16), Failure> {
        let response = self.send(1, InitProducerIdRequest::default().with_transactional_id(None)).await?;
        self.check(response.error_code)?;
        Ok((response.producer_id.0, response.producer_epoch))
    }

    /// Sends one batch and returns the offset of its first record.
    pub(super) async fn produce(
        &mut self,
        (producer_id, producer_epoch): (i64, i16),
        partition: u8,
        first_sequence: i32,
        values: &[u64],
    ) -> Result<i64, Failure> {
        let record = |(index, value): (i32, &u64)| Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id,
            producer_epoch,
            timestamp_type: TimestampType::Creation,
            offset: index.into(),
            sequence: first_sequence + index,
            timestamp: now_ms(),
            key: None,
            value: Some(Bytes::copy_from_slice(&value.to_be_bytes())),
            headers: Default::default(),
        };
        let (records, mut batch): (Vec<_>, Vec<u8>) = ((0..).zip(values).map(record).collect(), Vec::new());
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        RecordBatchEncoder::encode(&mut batch, &records, &options)?;
        let data = PartitionProduceData::default().with_index(partition.into()).with_records(Some(batch.into()));
        let topic = TopicProduceData::default().with_name(self.topic.clone()).with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(REQUEST_TIMEOUT_MS);
        let response = self.send(8, request.with_topic_data(vec![topic])).await?;
        let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
        let result = result.context("the response has no partition")?;
        self.check(result.error_code)?;
        Ok(result.base_offset)
    }

    /// Reads records from the offset `from`, which must be the start of a batch.
    pub(super) async fn fetch(&mut self, partition: u8, from: u64) -> Result<[Span; 1], Failure> {
        let wanted = FetchPartition::default().with_partition(partition.into()).with_fetch_offset(from.cast_signed());
        let wanted = wanted.with_partition_max_bytes(FETCH_BYTES_MAX);
        let topic = FetchTopic::default().with_topic(self.topic.clone()).with_partitions(vec![wanted]);
        let request = FetchRequest::default().with_min_bytes(1).with_max_wait_ms(FETCH_WAIT_MS);
        let response = self.send(11, request.with_topics(vec![topic])).await?;
        self.check(response.error_code)?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.context("the response has no partition")?;
        self.check(data.error_code)?;
        let mut entries = Vec::new();
        for batch in galoo_records::split(data.records.clone().unwrap_or_default())? {
            for record in galoo_records::records(&batch, batch.clone().get_u64())? {
                let record = record?;
                let value = <[u8; 8]>::try_from(record.value.as_deref().unwrap_or_default());
                entries.push((record.offset, value.map_or(u64::MAX, u64::from_be_bytes)));
            }
        }
        let complete = entries.last().map_or(from, |last| last.0 + 1).cast_signed() >= data.high_watermark;
        Ok([Span { key: partition.into(), from, entries, complete }])
    }
}
