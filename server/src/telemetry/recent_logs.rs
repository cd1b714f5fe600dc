//! The node's most recent log lines, kept in memory for `galoo debug bundle`.
//!
//! A bundle leaves the operator's hands, so these lines are a subset of the log on standard error. They exclude debug
//! messages, messages of libraries, the audit log, fields that can hold SQL text, and quoted values, which is how error
//! messages name a player.

use std::{
    collections::VecDeque,
    fmt::{self, Write},
    sync::{Mutex, PoisonError},
};

use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    Layer,
    filter::Targets,
    fmt::{
        format::Writer,
        time::{FormatTime, SystemTime},
    },
    layer::Context,
    registry::LookupSpan,
};

/// Maximum size of all lines. Beyond it the oldest are dropped.
const BYTES_MAX: usize = 2 << 20;
/// A longer line is truncated.
const LINE_BYTES_MAX: usize = 4 << 10;
/// The fields whose text can quote a statement or a value in any form.
const OMITTED_FIELDS: [&str; 2] = ["cause", "panic"];

static LINES: Mutex<Ring> = Mutex::new(Ring { lines: VecDeque::new(), bytes: 0 });

#[derive(Default)]
struct Ring {
    lines: VecDeque<Box<str>>,
    bytes: usize,
}

impl Ring {
    fn push(&mut self, line: &str) {
        let line = &line[..line.floor_char_boundary(LINE_BYTES_MAX)];
        self.bytes += line.len();
        self.lines.push_back(line.into());
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// Returns the lines, oldest first.
pub(crate) fn text() -> String {
    LINES.lock().unwrap_or_else(PoisonError::into_inner).lines.iter().flat_map(|line| [&**line, "\n"]).collect()
}

/// Returns the layer that records the lines.
pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    // The audit log's target is `audit`, so this excludes it.
    RecentLogs.with_filter(Targets::new().with_target("galoo", Level::INFO))
}

struct RecentLogs;

impl<S: Subscriber> Layer<S> for RecentLogs {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line(String::new());
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut line.0));
        let _ = write!(line.0, " {} {}:", event.metadata().level(), event.metadata().target());
        event.record(&mut line);
        LINES.lock().unwrap_or_else(PoisonError::into_inner).push(&line.0.replace('\n', " "));
    }
}

struct Line(String);

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        let _ = match field.name() {
            "message" => write!(self.0, " {}", without_quoted(value)),
            name if OMITTED_FIELDS.contains(&name) => write!(self.0, " {name}=***"),
            name => write!(self.0, " {name}={}", without_quoted(value)),
        };
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// Replaces everything from the first double quote to the last one, which is safe however the quotes are nested.
pub(crate) fn without_quoted(text: &str) -> String {
    let Some((before, rest)) = text.split_once('"') else { return text.to_owned() };
    format!("{before}***{}", rest.rsplit_once('"').map_or("", |(_, after)| after))
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn lines_omit_values_that_can_be_player_data() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer()), || {
            let failure = format!("player {:?} has no row", "pla\"nted");
            tracing::warn!(game = "rpg", %failure, cause = "select 'planted'", "kept");
            tracing::debug!("planted");
            tracing::info!(target: "audit", "planted");
            tracing::error!(target: "h2", "planted");
        });
        let text = text();
        assert!(text.contains(": kept game=rpg failure=player *** has no row cause=***\n"), "{text}");
        assert!(!text.contains("nted"), "{text}");
    }

    #[test]
    fn the_oldest_lines_are_dropped_and_long_ones_truncated() {
        let mut ring = Ring::default();
        (0..1_000).for_each(|number| ring.push(&format!("{number} {}", "é".repeat(LINE_BYTES_MAX))));
        assert!((BYTES_MAX - LINE_BYTES_MAX..=BYTES_MAX).contains(&ring.bytes));
        assert!(ring.lines.back().is_some_and(|line| line.starts_with("999 ") && line.len() <= LINE_BYTES_MAX));
    }
}
