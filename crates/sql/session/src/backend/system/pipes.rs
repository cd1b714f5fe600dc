//! The system tables about topics, sources, sinks and alerts. Every game lists the topics on which the
//! client has a role.
//!
//! Dead letters and alert history are read one page at a time, so their size needs no limit.

mod schedules;

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::RecordBatch,
        datatypes::{DataType, SchemaRef},
    },
    common::ScalarValue,
    error::{DataFusionError, Result},
};
use futures::{
    StreamExt, TryFutureExt,
    stream::{self, BoxStream},
};
use galoo_node::{Node, NodeError};
use galoo_pipes::{AlertTransition, DeadLetter, Pages, shown_url};
use galoo_proto::{
    Hlc,
    pipes::{Alert, PartitionStatus, PipeKind, PipeStatus, Sink, Source, Topic, pipe::Definition, sink::Destination},
};

use super::{Column, TIME, batch_of, int, optional_time, schema_of, text, time};
use crate::access::{Access, Action, Permission};

/// Identifies one of these tables.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum PipeTable {
    Topics,
    TopicPartitions,
    Sources,
    Sinks,
    Alerts,
    DeadLetters,
    AlertHistory,
    Schedules,
    ScheduleHistory,
}

fn optional_int(count: Option<u64>) -> ScalarValue {
    count.map_or(ScalarValue::Int64(None), int)
}

/// Converts a limit, with 0 (no limit) as null.
fn limit(count: u64) -> ScalarValue {
    optional_int(Some(count).filter(|count| *count > 0))
}

type TopicRow = (Arc<Topic>, Vec<PartitionStatus>);

fn topics() -> Vec<Column<TopicRow>> {
    vec![
        ("name", DataType::Utf8, |(topic, _)| text(&topic.name)),
        ("partitions", DataType::Int64, |(topic, _)| int(topic.partitions.into())),
        ("retention_ms", DataType::Int64, |(topic, _)| limit(topic.retention_ms)),
        ("retention_bytes", DataType::Int64, |(topic, _)| limit(topic.retention_bytes)),
        ("batch_bytes_max", DataType::Int64, |(topic, _)| int(topic.batch_bytes_max.into())),
        ("records", DataType::Int64, |(_, partitions)| {
            int(partitions.iter().map(|partition| partition.end_offset.saturating_sub(partition.start_offset)).sum())
        }),
        ("bytes", DataType::Int64, |(_, partitions)| int(partitions.iter().map(|partition| partition.bytes).sum())),
        ("created", TIME, |(topic, _)| optional_time(Hlc(topic.created_hlc).millis())),
        ("cleanup_policy", DataType::Utf8, |(topic, _)| text(topic.cleanup_policy().text())),
    ]
}

/// A topic, and the index and status of one of its partitions.
type PartitionRow = (Arc<Topic>, u64, PartitionStatus);

fn topic_partitions() -> Vec<Column<PartitionRow>> {
    vec![
        ("topic", DataType::Utf8, |(topic, ..)| text(&topic.name)),
        ("partition", DataType::Int64, |(_, index, _)| int(*index)),
        ("start_offset", DataType::Int64, |(.., status)| int(status.start_offset)),
        ("end_offset", DataType::Int64, |(.., status)| int(status.end_offset)),
        ("bytes", DataType::Int64, |(.., status)| int(status.bytes)),
    ]
}

/// A source, a sink or an alert.
struct PipeRow<D> {
    name: String,
    created_hlc: u64,
    definition: D,
    status: PipeStatus,
}

/// Returns the columns that all pipes have, around those of one kind.
fn pipe_columns<D>(own: Vec<Column<PipeRow<D>>>) -> Vec<Column<PipeRow<D>>> {
    let first: Column<PipeRow<D>> = ("name", DataType::Utf8, |row| text(&row.name));
    let last: [Column<PipeRow<D>>; 3] = [
        ("dead_letters", DataType::Int64, |row| int(row.status.dead_letters)),
        ("error", DataType::Utf8, |row| text(&row.status.error)),
        ("created", TIME, |row| optional_time(Hlc(row.created_hlc).millis())),
    ];
    [first].into_iter().chain(own).chain(last).collect()
}

fn sources() -> Vec<Column<PipeRow<Source>>> {
    pipe_columns::<Source>(vec![
        ("topic", DataType::Utf8, |row| text(&row.definition.topic)),
        ("mapping", DataType::Utf8, |row| {
            let options = row.definition.mapping.iter();
            let options = options.map(|option| format!("{} = '{}'", option.name, option.value.replace('\'', "''")));
            text(&options.collect::<Vec<_>>().join(", "))
        }),
        ("state", DataType::Utf8, |row| text(&row.status.state)),
        ("lag", DataType::Int64, |row| int(row.status.lag)),
        ("lag_ms", DataType::Int64, |row| int(row.status.lag_ms)),
        ("loaded", DataType::Int64, |row| int(row.status.delivered)),
    ])
}

/// Returns the kind of a sink's destination, and its topic, URL or location.
fn destination(sink: &Sink) -> (&'static str, String) {
    match &sink.destination {
        Some(Destination::Topic(topic)) => ("topic", topic.clone()),
        Some(Destination::Webhook(webhook)) => ("webhook", shown_url(&webhook.url)),
        Some(Destination::Files(files)) => ("files", files.location.clone()),
        None => ("", String::new()),
    }
}

fn sinks() -> Vec<Column<PipeRow<Sink>>> {
    pipe_columns::<Sink>(vec![
        ("destination", DataType::Utf8, |row| text(destination(&row.definition).0)),
        ("target", DataType::Utf8, |row| text(&destination(&row.definition).1)),
        ("filter", DataType::Utf8, |row| text(&row.definition.filter_text)),
        ("state", DataType::Utf8, |row| text(&row.status.state)),
        ("lag", DataType::Int64, |row| int(row.status.lag)),
        ("lag_ms", DataType::Int64, |row| int(row.status.lag_ms)),
        ("delivered", DataType::Int64, |row| int(row.status.delivered)),
    ])
}

fn alerts() -> Vec<Column<PipeRow<Alert>>> {
    pipe_columns::<Alert>(vec![
        ("query", DataType::Utf8, |row| text(&row.definition.query)),
        ("url", DataType::Utf8, |row| {
            ScalarValue::Utf8(row.definition.webhook.as_ref().map(|webhook| shown_url(&webhook.url)))
        }),
        ("every_ms", DataType::Int64, |row| int(row.definition.every_ms)),
        ("hold_ms", DataType::Int64, |row| int(row.definition.hold_ms)),
        ("recover_ms", DataType::Int64, |row| int(row.definition.recover_ms)),
        ("state", DataType::Utf8, |row| text(&row.status.state)),
        ("incidents", DataType::Int64, |row| int(row.status.delivered)),
        ("max_staleness_ms", DataType::Int64, |row| int(row.definition.max_staleness_ms)),
    ])
}

fn dead_letters() -> Vec<Column<DeadLetter>> {
    vec![
        ("pipe", DataType::Utf8, |letter| text(&letter.pipe)),
        ("kind", DataType::Utf8, |letter| text(letter.kind.noun())),
        ("ts", TIME, |letter| time(letter.time_ms)),
        ("topic", DataType::Utf8, |letter| ScalarValue::Utf8(letter.topic.clone())),
        ("partition", DataType::Int64, |letter| optional_int(letter.partition.map(u64::from))),
        ("offset", DataType::Int64, |letter| optional_int(letter.offset)),
        ("reason", DataType::Utf8, |letter| text(&letter.reason)),
        ("payload", DataType::Utf8, |letter| letter.payload.as_str().into()),
        ("payload_bytes", DataType::Int64, |letter| int(letter.payload_bytes)),
    ]
}

fn alert_history() -> Vec<Column<AlertTransition>> {
    vec![
        ("alert", DataType::Utf8, |entry| text(&entry.alert)),
        ("ts", TIME, |entry| time(entry.time_ms)),
        ("state", DataType::Utf8, |entry| text(&entry.state)),
        ("incident", DataType::Utf8, |entry| ScalarValue::Utf8(entry.incident.clone())),
        ("result", DataType::Utf8, |entry| ScalarValue::Utf8(entry.rows.clone())),
        ("error", DataType::Utf8, |entry| ScalarValue::Utf8(entry.error.clone())),
    ]
}

fn failed(error: NodeError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

async fn topic_rows(node: &Node, access: &Access) -> Result<Vec<TopicRow>> {
    node.catalog().refresh_meta().await.map_err(failed)?;
    let mut declared: Vec<_> = node.meta().topics().cloned().collect();
    declared.retain(|topic| access.permits(Permission::Topic(&topic.name, Action::Describe)));
    declared.sort_by(|a, b| a.name.cmp(&b.name));
    let mut rows = Vec::new();
    for topic in declared {
        let partitions = node.writes().partition_statuses(&topic).await.map_err(failed)?;
        rows.push((topic, partitions));
    }
    Ok(rows)
}

/// Returns the pipes of one kind. `select` unwraps a definition of that kind.
async fn pipe_rows<D>(
    node: &Arc<Node>,
    game: &str,
    kind: PipeKind,
    select: fn(Definition) -> Option<D>,
) -> Result<Vec<PipeRow<D>>> {
    let row = |mut status: PipeStatus| {
        let pipe = status.pipe.take()?;
        Some(PipeRow { name: pipe.name, created_hlc: pipe.created_hlc, definition: select(pipe.definition?)?, status })
    };
    Ok(galoo_pipes::statuses(node, game, kind).await.map_err(failed)?.into_iter().filter_map(row).collect())
}

type Batches = BoxStream<'static, Result<RecordBatch>>;

fn paged<R: Send + 'static>(pages: Pages<R>, columns: fn() -> Vec<Column<R>>) -> Batches {
    let next = move |mut pages: Pages<R>| async move {
        let Some(rows) = pages.next_page().await.map_err(failed)? else { return Ok(None) };
        Ok(Some((batch_of(&columns(), &rows)?, pages)))
    };
    stream::try_unfold(pages, next).boxed()
}

impl PipeTable {
    pub(super) fn schema(self) -> SchemaRef {
        match self {
            Self::Topics => schema_of(&topics()),
            Self::TopicPartitions => schema_of(&topic_partitions()),
            Self::Sources => schema_of(&sources()),
            Self::Sinks => schema_of(&sinks()),
            Self::Alerts => schema_of(&alerts()),
            Self::DeadLetters => schema_of(&dead_letters()),
            Self::AlertHistory => schema_of(&alert_history()),
            Self::Schedules => schema_of(&schedules::columns()),
            Self::ScheduleHistory => schema_of(&schedules::history_columns()),
        }
    }

    /// Returns the table's rows for `game`. Nothing is read until the stream is polled.
    pub(super) fn scan(self, node: Arc<Node>, access: Access, game: String) -> Batches {
        async move { self.open(&node, &access, &game).await }.try_flatten_stream().boxed()
    }

    async fn open(self, node: &Arc<Node>, access: &Access, game: &str) -> Result<Batches> {
        let batch = match self {
            Self::Topics => {
                let rows = topic_rows(node, access).await?;
                batch_of(&topics(), &rows)
            }
            Self::TopicPartitions => {
                let mut rows = Vec::new();
                for (topic, partitions) in topic_rows(node, access).await? {
                    rows.extend((0..).zip(partitions).map(|(index, status)| (topic.clone(), index, status)));
                }
                batch_of(&topic_partitions(), &rows)
            }
            Self::Sources => {
                let select = |any| if let Definition::Source(source) = any { Some(source) } else { None };
                let rows = pipe_rows(node, game, PipeKind::Source, select).await?;
                batch_of(&sources(), &rows)
            }
            Self::Sinks => {
                let select = |any| if let Definition::Sink(sink) = any { Some(sink) } else { None };
                let rows = pipe_rows(node, game, PipeKind::Sink, select).await?;
                batch_of(&sinks(), &rows)
            }
            Self::Alerts => {
                let select = |any| if let Definition::Alert(alert) = any { Some(alert) } else { None };
                let rows = pipe_rows(node, game, PipeKind::Alert, select).await?;
                batch_of(&alerts(), &rows)
            }
            Self::Schedules => {
                let select = |any| if let Definition::Schedule(schedule) = any { Some(schedule) } else { None };
                let rows = pipe_rows(node, game, PipeKind::Schedule, select).await?;
                batch_of(&schedules::columns(), &rows)
            }
            Self::ScheduleHistory => {
                let pages = galoo_pipes::schedule_history_pages(node, game).await.map_err(failed)?;
                return Ok(paged(pages, schedules::history_columns));
            }
            Self::DeadLetters => {
                return Ok(paged(galoo_pipes::dead_letter_pages(node, game).await.map_err(failed)?, dead_letters));
            }
            Self::AlertHistory => {
                return Ok(paged(galoo_pipes::alert_history_pages(node, game).await.map_err(failed)?, alert_history));
            }
        };
        Ok(stream::iter([batch]).boxed())
    }
}
