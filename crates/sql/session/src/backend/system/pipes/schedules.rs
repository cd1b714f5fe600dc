//! The columns of `galoo.schedules` and `galoo.schedule_history`.

use datafusion::{arrow::datatypes::DataType, common::ScalarValue};
use galoo_pipes::{ScheduleRun, shown_url};
use galoo_proto::pipes::Schedule;

use super::{
    super::{Column, TIME, int, optional_time, text, time},
    PipeRow, optional_int, pipe_columns,
};

pub(super) fn columns() -> Vec<Column<PipeRow<Schedule>>> {
    pipe_columns::<Schedule>(vec![
        ("state", DataType::Utf8, |row| text(&row.status.state)),
        ("timing", DataType::Utf8, |row| text(&row.definition.timing_text())),
        ("time_zone", DataType::Utf8, |row| text(&row.definition.time_zone)),
        ("next_run", TIME, |row| optional_time(row.status.next_run_ms)),
        ("statement", DataType::Utf8, |row| text(&row.definition.query)),
        ("url", DataType::Utf8, |row| {
            ScalarValue::Utf8(row.definition.webhook.as_ref().map(|webhook| shown_url(&webhook.url)))
        }),
        ("owner", DataType::Utf8, |row| ScalarValue::Utf8(row.definition.owner.as_ref().map(ToString::to_string))),
        ("timeout_ms", DataType::Int64, |row| int(row.definition.timeout_ms)),
        ("catch_up", DataType::Utf8, |row| text(if row.definition.catches_up_all { "all" } else { "latest" })),
        ("idempotent", DataType::Boolean, |row| ScalarValue::Boolean(Some(row.definition.is_idempotent))),
        ("runs", DataType::Int64, |row| int(row.status.delivered)),
    ])
}

pub(super) fn history_columns() -> Vec<Column<ScheduleRun>> {
    vec![
        ("schedule", DataType::Utf8, |run| text(&run.schedule)),
        ("scheduled_for", TIME, |run| time(run.occurrence_ms)),
        ("state", DataType::Utf8, |run| text(&run.state)),
        ("started", TIME, |run| optional_time(run.started_ms.unwrap_or(0))),
        ("ts", TIME, |run| time(run.time_ms)),
        ("node", DataType::Int64, |run| optional_int(run.node)),
        ("missed", DataType::Int64, |run| optional_int(run.missed)),
        ("result", DataType::Utf8, |run| ScalarValue::Utf8(run.result.clone())),
        ("error", DataType::Utf8, |run| ScalarValue::Utf8(run.error.clone())),
    ]
}
