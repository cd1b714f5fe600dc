//! The sink that writes dated Parquet or NDJSON files.
//!
//! A batch becomes one file for each UTC day of its event times: `date=YYYY-MM-DD/NAME-PIPE-BATCH.EXTENSION`. The name
//! depends only on the pipe and the batch, so a retry on any node replaces a file instead of adding one.

use std::{collections::BTreeMap, io::Write, sync::Arc, time::Duration};

use arrow::{
    array::{ArrayRef, RecordBatch, StringArray, TimestampMillisecondArray},
    error::ArrowError,
};
use async_trait::async_trait;
use chrono::{DateTime, NaiveDate};
use flate2::write::GzEncoder;
use galoo_node::{Node, NodeError};
use galoo_proto::{
    meta::NodeState,
    pipes::{Files, Pipe, files::Format},
};
use parquet::{
    arrow::ArrowWriter,
    basic::{Compression, ZstdLevel},
    errors::ParquetError,
    file::properties::WriterProperties,
};

use crate::{
    host::Host,
    sink::{BATCH_BYTES_MAX, Batch, Destination, Rejected, Retry, SinkEvent, Thresholds},
    webhook::unique_name,
};

const FLUSH_BYTES_DEFAULT: u64 = 16 << 20;
const FLUSH_MS_DEFAULT: u64 = 60_000;
const FLUSH_MS_MAX: u64 = 86_400_000;
const LOCATION_BYTES_MAX: usize = 512;

/// Checks a sink's settings. The host confines each write to its node's export directory.
pub(crate) fn check(node: &Node, files: &Files) -> Result<(), NodeError> {
    check_settings(files)?;
    if files.gzip {
        node.local().require_version(galoo_proto::ClusterVersion::V5, "a sink that compresses with gzip")?;
    }
    // A sink moves between nodes, each of which would write to its own export directory.
    let is_cluster = node.meta().nodes().filter(|member| member.state() != NodeState::NodeRemoved).count() > 1;
    if is_cluster && !files.location.starts_with("s3://") && !files.location.starts_with('/') {
        return Err(NodeError::InvalidRequest(format!(
            "location {:?} is relative, so its files would be scattered over the nodes; use s3://bucket/prefix, or in \
             SQL an absolute path in an export directory that all nodes share",
            files.location
        )));
    }
    Ok(())
}

fn check_settings(files: &Files) -> Result<(), NodeError> {
    let Files { location, format, flush_bytes, flush_ms, gzip } = files;
    let path = location.strip_prefix("s3://").unwrap_or(location);
    let is_plain = !path.contains("//") && !path.split('/').any(|part| matches!(part, "." | ".."));
    let problem = if location.len() > LOCATION_BYTES_MAX {
        format!("the location has {} bytes, and the limit is {LOCATION_BYTES_MAX}", location.len())
    } else if !is_plain || path.trim_matches('/').is_empty() || location.starts_with("s3:///") {
        format!("location {location:?} is neither a subdirectory of the export directory nor s3://bucket/prefix")
    } else if Format::try_from(*format).is_err() {
        format!("file format {format} is unknown")
    } else if *gzip && files.format() != Format::Ndjson {
        "gzip needs the format ndjson; Parquet files are compressed already".to_owned()
    } else if *flush_bytes > BATCH_BYTES_MAX as u64 {
        format!("flush_bytes is {flush_bytes}, and the limit is {BATCH_BYTES_MAX}")
    } else if *flush_ms > FLUSH_MS_MAX {
        format!("the flush interval is {flush_ms} ms, and the limit is 24 hours")
    } else {
        return Ok(());
    };
    Err(NodeError::InvalidRequest(problem))
}

/// Writes each batch of a sink to files.
pub(crate) struct FileSink {
    host: Arc<dyn Host>,
    files: Files,
    /// The start of each file's name.
    stem: String,
    /// The batch and the day of the latest complete file. A retry continues after it.
    written: Option<(u64, NaiveDate)>,
}

impl FileSink {
    /// Creates the destination without opening its location.
    pub(crate) fn new(host: Arc<dyn Host>, pipe: &Pipe, files: &Files) -> Self {
        // Hive readers skip names that start with an underscore.
        let stem = format!("{}-{}", pipe.name.trim_start_matches('_'), unique_name(pipe));
        Self { host, files: files.clone(), stem, written: None }
    }
}

#[async_trait]
impl Destination for FileSink {
    fn thresholds(&self) -> Thresholds {
        let or = |value, default| if value == 0 { default } else { value };
        Thresholds {
            events: usize::MAX,
            bytes: usize::try_from(or(self.files.flush_bytes, FLUSH_BYTES_DEFAULT)).unwrap_or(BATCH_BYTES_MAX),
            wait: Duration::from_millis(or(self.files.flush_ms, FLUSH_MS_DEFAULT)),
        }
    }

    async fn deliver(&mut self, batch: Batch, _attempt: u32) -> Result<Vec<Rejected>, Retry> {
        let Batch { game, number, events, .. } = batch;
        let mut days = BTreeMap::<NaiveDate, Vec<SinkEvent>>::new();
        for event in events {
            let day = DateTime::from_timestamp_millis(event.event_time_ms).unwrap_or_default().date_naive();
            days.entry(day).or_default().push(event);
        }
        let format = self.files.format();
        let is_compressed = self.files.gzip;
        for (day, events) in days {
            if self.written.is_some_and(|(written, last_day)| written == number && day <= last_day) {
                continue;
            }
            let game = game.clone();
            let encode = move || match format {
                Format::Parquet => parquet(&game, &events).map(|contents| ("parquet", contents)),
                Format::Ndjson if is_compressed => Ok(("ndjson.gz", gzip(&ndjson(&game, &events))?)),
                Format::Ndjson => Ok(("ndjson", ndjson(&game, &events))),
            };
            let encoded = tokio::task::spawn_blocking(encode).await.map_err(Retry::new)?;
            let (extension, contents) = encoded.map_err(Retry::new)?;
            let path = format!("date={day}/{}-{number:012}.{extension}", self.stem);
            self.host.write_file(&self.files.location, &path, contents).await.map_err(Retry::new)?;
            self.written = Some((number, day));
        }
        Ok(Vec::new())
    }
}

fn ndjson(game: &str, events: &[SinkEvent]) -> Vec<u8> {
    events.iter().map(|event| event.json(game) + "\n").collect::<String>().into_bytes()
}

fn gzip(text: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(text)?;
    encoder.finish()
}

fn parquet(game: &str, events: &[SinkEvent]) -> Result<Vec<u8>, ParquetError> {
    let batch = record_batch(game, events)?;
    let properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default())).build();
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties))?;
    writer.write(&batch)?;
    writer.into_inner()
}

/// Returns the fields of the JSON form as columns. Properties stay JSON text, so that all files have one schema.
fn record_batch(game: &str, events: &[SinkEvent]) -> Result<RecordBatch, ArrowError> {
    let text = |of: fn(&SinkEvent) -> &str| Arc::new(StringArray::from_iter_values(events.iter().map(of))) as ArrayRef;
    let time = |of: fn(&SinkEvent) -> i64| {
        Arc::new(TimestampMillisecondArray::from_iter_values(events.iter().map(of)).with_timezone("UTC")) as ArrayRef
    };
    RecordBatch::try_from_iter([
        ("id", Arc::new(StringArray::from_iter_values(events.iter().map(SinkEvent::id))) as ArrayRef),
        ("game", Arc::new(StringArray::from_iter_values(events.iter().map(|_| game))) as ArrayRef),
        ("player_id", text(|event| &event.player_id)),
        ("event_time", time(|event| event.event_time_ms)),
        ("event_type", text(|event| &event.event_type)),
        ("properties", text(|event| &event.properties)),
        ("ingest_time", time(|event| event.ingest_time_ms)),
    ])
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use parquet::arrow::arrow_reader::ParquetRecordBatchReader;

    use super::*;
    use crate::host::{FailureKind, Occurrence, QueryLimits, QueryRows, RunFailure, RunOutput};

    /// Records every write, and fails the second one. The real host is in a crate that depends on this one.
    #[derive(Default)]
    struct Writes(Mutex<Vec<(String, Vec<u8>)>>);

    #[async_trait]
    impl Host for Writes {
        async fn query(&self, _: &str, _: &str, _: QueryLimits) -> Result<QueryRows, String> {
            Err("no queries".to_owned())
        }

        async fn run_occurrence(&self, _: Occurrence) -> Result<RunOutput, RunFailure> {
            Err(RunFailure::new(FailureKind::Failed, "no schedules"))
        }

        async fn write_file(&self, location: &str, path: &str, contents: Vec<u8>) -> Result<(), String> {
            let mut writes = self.0.lock().unwrap();
            writes.push((format!("{location}/{path}"), contents));
            if writes.len() == 2 { Err("full".to_owned()) } else { Ok(()) }
        }
    }

    fn events(times_ms: &[i64]) -> Vec<SinkEvent> {
        let event = |(seq, time_ms): (u64, &i64)| SinkEvent {
            event_time_ms: *time_ms,
            properties: "{}".to_owned(),
            seq,
            ..SinkEvent::default()
        };
        (1..).zip(times_ms).map(event).collect()
    }

    #[tokio::test]
    async fn a_batch_has_one_file_per_day_and_a_retry_keeps_the_names() {
        let host = Arc::new(Writes::default());
        let pipe = Pipe { name: "_s".into(), id: 7, created_hlc: 255, ..Pipe::default() };
        let files = Files { location: "out".into(), format: Format::Ndjson.into(), ..Files::default() };
        let mut sink = FileSink::new(host.clone(), &pipe, &files);
        let all = events(&[86_399_999, 86_400_000, 0]);
        let batch = Batch { game: "g".into(), number: 3, events: all, ..Batch::default() };
        assert_eq!(sink.deliver(batch.clone(), 1).await, Err(Retry::new("full")));
        assert_eq!(sink.deliver(batch.clone(), 2).await, Ok(Vec::new()));
        assert_eq!(sink.deliver(Batch { number: 4, events: events(&[0]), ..batch }, 1).await, Ok(Vec::new()));
        let writes = host.0.lock().unwrap();
        let lines = |contents: &[u8]| contents.iter().filter(|byte| **byte == b'\n').count();
        let found: Vec<_> = writes.iter().map(|(path, contents)| (path.as_str(), lines(contents))).collect();
        let expected = [
            ("out/date=1970-01-01/s-7-ff-000000000003.ndjson", 2),
            ("out/date=1970-01-02/s-7-ff-000000000003.ndjson", 1),
            ("out/date=1970-01-02/s-7-ff-000000000003.ndjson", 1),
            ("out/date=1970-01-01/s-7-ff-000000000004.ndjson", 1),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_parquet_file_reads_back() {
        let events = events(&[5, 6]);
        let contents = bytes::Bytes::from(parquet("g", &events).unwrap());
        let read = ParquetRecordBatchReader::try_new(contents, 10).unwrap().next().unwrap().unwrap();
        assert_eq!(read.columns(), record_batch("g", &events).unwrap().columns());
    }

    #[test]
    fn settings_are_checked() {
        let at = |location: &str| Files { location: location.to_owned(), ..Files::default() };
        for location in ["a", "a/b/", "s3://bucket", "s3://bucket/a"] {
            assert!(check_settings(&at(location)).is_ok(), "{location}");
        }
        let limits = [
            Files { format: 2, ..at("a") },
            Files { gzip: true, ..at("a") },
            Files { flush_bytes: (64 << 20) + 1, ..at("a") },
            Files { flush_ms: FLUSH_MS_MAX + 1, ..at("a") },
        ];
        for files in ["", "/", "..", "a/../../b", "gs://a", "s3://", "s3:///a"].map(at).iter().chain(&limits) {
            assert!(check_settings(files).is_err(), "{files:?}");
        }
    }
}
