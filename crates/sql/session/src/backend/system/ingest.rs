//! The system tables about a game's ingest policy, its violations and its quarantine.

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
use galoo_node::{
    Node, NodeError,
    ingest::{QuarantinePages, QuarantinedEvent, ViolationCount, action_name, declared_action},
};
use galoo_proto::{
    meta::{IngestRule, IngestSettings, PropertySchema, ViolationAction},
    value::ValueKind,
};
use galoo_storage::properties::ColumnType;

use super::{Column, TIME, batch_of, int, optional_time, schema_of, text, time};

/// Identifies one of these tables.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum IngestTable {
    EventTypes,
    Rules,
    Settings,
    Violations,
    Quarantine,
}

/// A declared event type, its action and one of its properties, if it has any.
type PropertyRow = (String, ViolationAction, Option<PropertySchema>);

fn property_text(row: &PropertyRow, value: fn(&PropertySchema) -> String) -> ScalarValue {
    text(&row.2.as_ref().map(value).unwrap_or_default())
}

fn type_name(kind: ValueKind) -> &'static str {
    ColumnType::of_kind(kind).map_or("jsonb", ColumnType::sql_name)
}

/// Joins JSON texts to an array. Returns an empty string if there are none.
fn array(items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("[{}]", items.join(",")) }
}

fn event_types() -> Vec<Column<PropertyRow>> {
    vec![
        ("event_type", DataType::Utf8, |row| text(&row.0)),
        ("on_violation", DataType::Utf8, |row| text(action_name(row.1))),
        ("property", DataType::Utf8, |row| property_text(row, |property| property.name.clone())),
        ("type", DataType::Utf8, |row| property_text(row, |property| type_name(property.kind()).to_owned())),
        ("required", DataType::Boolean, |row| ScalarValue::Boolean(row.2.as_ref().map(|property| property.required))),
        ("minimum", DataType::Utf8, |row| property_text(row, |property| property.min.clone())),
        ("maximum", DataType::Utf8, |row| property_text(row, |property| property.max.clone())),
        ("allowed", DataType::Utf8, |row| property_text(row, |property| array(&property.allowed))),
    ]
}

fn rules() -> Vec<Column<IngestRule>> {
    vec![
        ("name", DataType::Utf8, |rule| text(&rule.name)),
        ("kind", DataType::Utf8, |rule| text(&rule.kind().as_str_name().to_ascii_lowercase())),
        ("old_name", DataType::Utf8, |rule| text(&rule.old_name)),
        ("new_name", DataType::Utf8, |rule| text(&rule.new_name)),
        ("event_type", DataType::Utf8, |rule| text(&rule.event_type)),
        ("player_ids", DataType::Utf8, |rule| {
            let ids = rule.player_ids.iter().map(|id| serde_json::Value::from(id.as_str()).to_string());
            text(&array(&ids.collect::<Vec<_>>()))
        }),
    ]
}

fn settings() -> Vec<Column<IngestSettings>> {
    vec![
        ("on_violation", DataType::Utf8, |settings| match settings.on_violation() {
            ViolationAction::Unset => text(action_name(ViolationAction::Warn)),
            action => text(action_name(action)),
        }),
        ("on_unknown_type", DataType::Utf8, |settings| text(action_name(settings.on_unknown_type()))),
        ("on_bad_time", DataType::Utf8, |settings| {
            text(action_name(declared_action(settings.on_bad_time(), settings.quarantines_by_default, settings)))
        }),
        ("earliest_time", TIME, |settings| ScalarValue::TimestampMillisecond(settings.time_min_ms, None)),
        ("max_past_ms", DataType::Int64, |settings| settings.past_ms_max.map_or(ScalarValue::Int64(None), int)),
        ("max_future_ms", DataType::Int64, |settings| settings.future_ms_max.map_or(ScalarValue::Int64(None), int)),
        ("geoip", DataType::Boolean, |settings| settings.geoip.into()),
    ]
}

fn violations() -> Vec<Column<ViolationCount>> {
    vec![
        ("event_type", DataType::Utf8, |count| text(&count.event_type)),
        ("property", DataType::Utf8, |count| text(&count.property)),
        ("rule", DataType::Utf8, |count| text(&count.rule)),
        ("action", DataType::Utf8, |count| text(&count.action)),
        ("events", DataType::Int64, |count| int(count.events)),
        ("last_seen", TIME, |count| optional_time(count.last_seen_ms)),
    ]
}

fn quarantine() -> Vec<Column<QuarantinedEvent>> {
    vec![
        ("ts", TIME, |event| time(event.quarantined_ms)),
        ("player_id", DataType::Utf8, |event| text(&event.player_id)),
        ("event_time", TIME, |event| time(event.event_time_ms)),
        ("event_type", DataType::Utf8, |event| text(&event.event_type)),
        ("properties", DataType::Utf8, |event| {
            text(if event.properties.is_empty() { "{}" } else { &event.properties })
        }),
        ("reason", DataType::Utf8, |event| text(&event.reason)),
    ]
}

fn failed(error: NodeError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

type Batches = BoxStream<'static, Result<RecordBatch>>;

async fn next_batch(mut pages: QuarantinePages) -> Result<Option<(RecordBatch, QuarantinePages)>> {
    let Some(rows) = pages.next_page().await.map_err(failed)? else { return Ok(None) };
    Ok(Some((batch_of(&quarantine(), &rows)?, pages)))
}

impl IngestTable {
    pub(super) fn schema(self) -> SchemaRef {
        match self {
            Self::EventTypes => schema_of(&event_types()),
            Self::Rules => schema_of(&rules()),
            Self::Settings => schema_of(&settings()),
            Self::Violations => schema_of(&violations()),
            Self::Quarantine => schema_of(&quarantine()),
        }
    }

    /// Returns the table's rows for `game`. Nothing is read until the stream is polled.
    pub(super) fn scan(self, node: Arc<Node>, game: String) -> Batches {
        async move { self.open(&node, &game).await }.try_flatten_stream().boxed()
    }

    async fn open(self, node: &Arc<Node>, game: &str) -> Result<Batches> {
        let policy = node.catalog().ingest_policy(game).await.map_err(failed)?;
        let batch = match self {
            Self::EventTypes => {
                let mut rows: Vec<PropertyRow> = Vec::new();
                for declared in &policy.event_types {
                    let row = |property| {
                        (
                            declared.name.clone(),
                            declared_action(
                                declared.action(),
                                declared.quarantines_by_default,
                                &policy.settings.unwrap_or_default(),
                            ),
                            property,
                        )
                    };
                    rows.extend(declared.properties.iter().cloned().map(Some).map(row));
                    rows.extend(declared.properties.is_empty().then(|| row(None)));
                }
                batch_of(&event_types(), &rows)
            }
            Self::Rules => batch_of(&rules(), &policy.rules),
            Self::Settings => batch_of(&settings(), &[policy.settings.unwrap_or_default()]),
            Self::Violations => {
                let rows = node.writes().violation_counts(game).await.map_err(failed)?;
                batch_of(&violations(), &rows)
            }
            Self::Quarantine => {
                let pages = node.writes().quarantined(game).await.map_err(failed)?;
                return Ok(stream::try_unfold(pages, next_batch).boxed());
            }
        };
        Ok(stream::iter([batch]).boxed())
    }
}
