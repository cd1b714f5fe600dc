//! Command output: aligned tables by default, and one JSON value per line with `--json`.

use std::{
    fmt::Display,
    io::{ErrorKind, Write},
};

use comfy_table::{Table, presets::NOTHING};
pub(crate) use galoo_proto::json::{bucket_json, columns_json, value_json};
use galoo_proto::value::{Event, StoredEvent};
use serde_json::json;

use super::{Failure, escape};

/// Prints a line to standard output. Fails with [`Failure::BrokenPipe`] if the reader has closed it.
pub fn line(text: impl Display) -> Result<(), Failure> {
    printed(writeln!(std::io::stdout(), "{text}"))
}

/// Converts the result of a write to standard output, distinguishing a closed pipe from other errors.
pub(crate) fn printed(written: std::io::Result<()>) -> Result<(), Failure> {
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::BrokenPipe,
        _ => Failure::Failed(anyhow::Error::new(error).context("cannot write to standard output")),
    })
}

/// Prints a line to standard error, ignoring write errors. Control characters are escaped, because messages quote
/// stored text.
pub fn stderr_line(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{}", escape::terminal(&text.to_string()));
}

/// Prints a table with aligned columns and escaped control characters. Fails like [`line()`].
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Result<(), Failure> {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header.iter().map(|name| escape::terminal(name)));
    rows.into_iter().for_each(|row| {
        table.add_row(row.iter().map(|cell| escape::terminal(cell)));
    });
    line(table)
}

/// Formats an event as one JSON object. The text of its properties is copied, with spaces for line breaks.
pub fn event_json(stored: &StoredEvent) -> String {
    let missing = Event::default();
    let event = stored.event.as_ref().unwrap_or(&missing);
    let properties = if event.properties.is_empty() { "{}" } else { &event.properties };
    let properties = properties.replace(['\n', '\r'], " ");
    format!(
        r#"{{"player_id":{},"event_time_ms":{},"event_type":{},"shard":{},"seq":{},"properties":{properties}}}"#,
        json!(event.player_id),
        event.event_time_ms,
        json!(event.event_type),
        stored.shard,
        stored.seq,
    )
}

/// Formats Unix milliseconds as a UTC date and time.
pub fn time_text(unix_ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(unix_ms)
        .map_or_else(|| unix_ms.to_string(), |time| time.format("%Y-%m-%d %H:%M:%S%.3f").to_string())
}
