//! The durable state of a schedule, and the changes that runs and deliveries make to it. The module is pure.
//!
//! The state is the protobuf encoding of [`Ledger`], version 1. An occurrence is claimed in one commit before it runs,
//! and the latest claimed occurrence only grows, so none is claimed twice. Its outcome, its history entry and its
//! report are a second commit. A ledger that a new node finds between the two has an interrupted run.
//!
//! A history entry is a JSON object with the string `state` and the integer `at_ms`, and optionally the integers
//! `missed`, `node` and `started_ms` and the strings `result` and `error`.

use galoo_proto::{Seq, pipes::Pipe, value::Event};
use prost::Message;
use serde_json::{Value, json};

use super::timetable::Due;
use crate::{
    checkpoint::Change,
    host::{FailureKind, QueryRows, RunFailure, RunOutput},
    journal::{Rejected, prefix},
    sink::rfc3339,
    webhook::{self, Attempt},
};

const VERSION: u32 = 1;
/// Maximum number and total size of undelivered reports. Beyond either, the oldest waiting one becomes a dead letter.
const OUTBOX_MAX: usize = 16;
const OUTBOX_BYTES_MAX: usize = 256 << 10;
const ERROR_BYTES_MAX: usize = 1 << 10;
/// Maximum starts of one repeatable occurrence. The statement itself may be the reason why its nodes stop.
const STARTS_MAX: u32 = 3;

/// An entry of a schedule's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleRun {
    /// The schedule's name.
    pub schedule: String,
    /// When the entry was stored, in Unix milliseconds.
    pub time_ms: i64,
    /// The occurrence in Unix milliseconds. For `missed`, it is the first of them.
    pub occurrence_ms: i64,
    /// `succeeded`, `failed`, `denied`, `unknown`, `restarted` or `missed`.
    pub state: String,
    /// For `missed`: the number of occurrences.
    pub missed: Option<u64>,
    /// The node that ran the occurrence.
    pub node: Option<u64>,
    /// When that node started it, in Unix milliseconds.
    pub started_ms: Option<u64>,
    /// For `succeeded`: the command tags.
    pub result: Option<String>,
    /// Why the run did not succeed.
    pub error: Option<String>,
}

impl ScheduleRun {
    /// Parses a history event. Returns `None` if it has another format.
    pub(crate) fn parse(pipe: &Pipe, event: &Event, _: Seq) -> Option<Self> {
        let entry: Value = serde_json::from_str(&event.properties).ok()?;
        let text = |name: &str| entry[name].as_str().map(str::to_owned);
        Some(Self {
            schedule: pipe.name.clone(),
            time_ms: event.event_time_ms,
            occurrence_ms: entry["at_ms"].as_i64()?,
            state: text("state")?,
            missed: entry["missed"].as_u64(),
            node: entry["node"].as_u64(),
            started_ms: entry["started_ms"].as_u64(),
            result: text("result"),
            error: text("error"),
        })
    }
}

/// The stored state of a schedule.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Ledger {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// The latest claimed occurrence in Unix milliseconds, or 0.
    #[prost(int64, tag = "2")]
    pub(super) claimed_ms: i64,
    /// Present while that occurrence has no outcome.
    #[prost(message, optional, tag = "3")]
    pub(super) running: Option<Running>,
    /// The undelivered reports, oldest first.
    #[prost(message, repeated, tag = "4")]
    outbox: Vec<Report>,
    /// The error of the latest run, if it did not succeed.
    #[prost(string, optional, tag = "5")]
    run_error: Option<String>,
    /// The error of the latest attempt to deliver the first report.
    #[prost(string, optional, tag = "6")]
    delivery_error: Option<String>,
}

/// The start of a run.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Running {
    #[prost(uint64, tag = "1")]
    pub(super) node: u64,
    #[prost(int64, tag = "2")]
    pub(super) started_ms: i64,
    /// The number of earlier starts of the same occurrence.
    #[prost(uint32, tag = "3")]
    pub(super) restarts: u32,
}

/// A webhook request.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Report {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) body: String,
}

/// Returns the `webhook-id` of a report. `occurrence` is its member of that name.
pub(crate) fn message_id(occurrence: &str) -> String {
    format!("msg_{occurrence}")
}

impl Ledger {
    /// Decodes a checkpoint's state, which is empty for a new schedule. Returns `None` if it has another format.
    pub(super) fn parse(state: &[u8]) -> Option<Self> {
        if state.is_empty() {
            return Some(Self { version: VERSION, ..Self::default() });
        }
        Self::decode(state).ok().filter(|ledger| ledger.version == VERSION)
    }

    /// Returns the state that the status of an active schedule shows.
    pub(super) fn state(&self) -> &'static str {
        match (&self.running, self.error()) {
            (Some(_), _) => "running",
            (None, "") => "waiting",
            (None, _) => "failing",
        }
    }

    /// Returns the error that the status shows, or an empty string.
    pub(super) fn error(&self) -> &str {
        self.run_error.as_deref().or(self.delivery_error.as_deref()).unwrap_or_default()
    }

    /// Claims an occurrence, and records the ones that were missed before it.
    pub(super) fn claim(&mut self, due: Due, start: Running) -> Change {
        assert!(due.at_ms > self.claimed_ms && self.running.is_none(), "occurrences run once each, one at a time");
        self.claimed_ms = due.at_ms;
        self.running = Some(start);
        let missed =
            due.missed.map(|missed| json!({"at_ms": missed.first_ms, "missed": missed.count, "state": "missed"}));
        self.complete(Change { history: missed.iter().map(Value::to_string).collect(), ..Change::default() })
    }

    /// Returns the change that only shows that the run is still in progress.
    pub(super) fn heartbeat(&self) -> Change {
        self.complete(Change::default())
    }

    /// Takes over an interrupted run to repeat it. Returns `None` if it has been started too often.
    pub(super) fn restart(&mut self, start: Running) -> Option<Change> {
        let restarts = self.running?.restarts + 1;
        if restarts >= STARTS_MAX {
            return None;
        }
        let entry = self.end_run("restarted");
        self.running = Some(Running { restarts, ..start });
        Some(self.complete(Change { history: vec![entry.to_string()], ..Change::default() }))
    }

    /// Records the outcome of the claimed occurrence, and queues its report.
    pub(super) fn finish(&mut self, pipe: &Pipe, result: &Result<RunOutput, RunFailure>, now_ms: u64) -> Change {
        let mut change = Change::default();
        let mut entry = self.end_run(state_of(result));
        match result {
            Ok(RunOutput::Statements(tags)) => entry["result"] = tags.join("; ").into(),
            Ok(RunOutput::Report(result)) => {
                let note = if result.is_truncated { " (truncated)" } else { "" };
                entry["result"] = format!("SELECT {}{note}", result.rows.len()).into();
                self.queue_report(pipe, result, now_ms, &mut change);
            }
            Err(failure) => entry["error"] = prefix(&failure.message, ERROR_BYTES_MAX).into(),
        }
        self.run_error = entry["error"].as_str().map(str::to_owned);
        change.delivered = u64::from(result.is_ok());
        change.history.push(entry.to_string());
        self.complete(change)
    }

    /// Ends the current run, and returns the start of its history entry.
    fn end_run(&mut self, state: &str) -> Value {
        let Running { node, started_ms, .. } = self.running.take().unwrap_or_default();
        json!({"at_ms": self.claimed_ms, "node": node, "started_ms": started_ms, "state": state})
    }

    fn queue_report(&mut self, pipe: &Pipe, result: &QueryRows, now_ms: u64, change: &mut Change) {
        let occurrence = format!("{}-{}", webhook::unique_name(pipe), self.claimed_ms);
        let game = Value::from(pipe.game.as_str());
        let schedule = Value::from(pipe.name.as_str());
        let data = [
            format!(r#"{{"game":{game},"schedule":{schedule},"occurrence":"{occurrence}","#),
            format!(r#""scheduled_for":"{}","#, rfc3339(self.claimed_ms)),
            format!(r#""rows":[{}],"rows_truncated":{}}}"#, result.rows.join(","), result.is_truncated),
        ];
        let body = webhook::body("schedule.report", now_ms, &data.concat());
        self.outbox.push(Report { id: message_id(&occurrence), body });

        // The first report may be in flight, so it stays, as does the newest.
        let bytes = |outbox: &[Report]| outbox.iter().map(|report| report.body.len()).sum::<usize>();
        while self.outbox.len() > OUTBOX_MAX || (self.outbox.len() > 2 && bytes(&self.outbox) > OUTBOX_BYTES_MAX) {
            let reason = "too many reports were waiting for the webhook";
            change.dead_letters.push(Rejected::new(reason, self.outbox.remove(1).body));
        }
    }

    /// Returns the report to deliver next. Only [`Self::attempted`] removes it.
    pub(super) fn next_report(&self) -> Option<&Report> {
        self.outbox.first()
    }

    /// Records an attempt to deliver [`Self::next_report`]. Returns the change to commit, if there is one.
    pub(super) fn attempted(&mut self, attempt: &Attempt) -> Option<Change> {
        let report = self.outbox.first()?;
        let (error, dead_letter) = match attempt {
            Attempt::Retry { error, .. } => (Some(prefix(error, ERROR_BYTES_MAX).to_owned()), None),
            Attempt::GiveUp { reason } => (None, Some(Rejected::new(reason, &report.body))),
            Attempt::Delivered => (None, None),
        };
        if error.is_none() {
            self.outbox.remove(0);
        } else if error == self.delivery_error {
            return None;
        }
        self.delivery_error = error;
        Some(self.complete(Change { dead_letters: dead_letter.into_iter().collect(), ..Change::default() }))
    }

    fn complete(&self, change: Change) -> Change {
        Change { state: self.encode_to_vec(), error: self.error().to_owned(), ..change }
    }
}

/// Returns the name of an outcome in the history and in the metrics.
pub(super) fn state_of(result: &Result<RunOutput, RunFailure>) -> &'static str {
    match result.as_ref().err().map(|failure| failure.kind) {
        None => "succeeded",
        Some(FailureKind::Failed) => "failed",
        Some(FailureKind::Denied) => "denied",
        Some(FailureKind::Unknown) => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::timetable::Missed, *};

    const START: Running = Running { node: 2, started_ms: 9, restarts: 0 };

    fn pipe() -> Pipe {
        Pipe { game: "g".into(), name: "s".into(), id: 7, created_hlc: 255, ..Pipe::default() }
    }

    fn history(change: &Change) -> Vec<ScheduleRun> {
        let event = |entry: &String| Event { properties: entry.clone(), ..Event::default() };
        change.history.iter().map(|entry| ScheduleRun::parse(&pipe(), &event(entry), Seq(1)).unwrap()).collect()
    }

    /// Runs the occurrence `at_ms` of a report with one row.
    fn report(ledger: &mut Ledger, at_ms: i64, row: &str) -> Change {
        ledger.claim(Due { at_ms, missed: None }, START);
        let rows = QueryRows { rows: vec![row.to_owned()], ..QueryRows::default() };
        ledger.finish(&pipe(), &Ok(RunOutput::Report(rows)), 1_500)
    }

    #[test]
    fn a_new_node_finds_an_interrupted_run_and_restarts_it_at_most_twice() {
        let due = Due { at_ms: 5_000, missed: Some(Missed { first_ms: 1_000, count: 4 }) };
        let claimed = Ledger::parse(&[]).unwrap().claim(due, START);
        let missed = history(&claimed).remove(0);
        assert_eq!((missed.state.as_str(), missed.occurrence_ms, missed.missed), ("missed", 1_000, Some(4)));

        let mut ledger = Ledger::parse(&claimed.state).unwrap();
        for node in [3, 4] {
            let restarted = ledger.restart(Running { node, ..START }).unwrap();
            let entry = history(&restarted).remove(0);
            assert_eq!((entry.state.as_str(), entry.occurrence_ms, entry.node), ("restarted", 5_000, Some(node - 1)));
            ledger = Ledger::parse(&restarted.state).unwrap();
        }
        assert!(ledger.restart(START).is_none());
        assert_eq!(ledger.state(), "running");

        let ended = ledger.finish(&pipe(), &Err(RunFailure::new(FailureKind::Unknown, "stopped")), 0);
        let entry = history(&ended).remove(0);
        assert_eq!((entry.state.as_str(), entry.node, entry.error.as_deref()), ("unknown", Some(4), Some("stopped")));
        assert_eq!((ledger.state(), ended.error.as_str(), ended.delivered), ("failing", "stopped", 0));

        let succeeded = report(&mut ledger, 6_000, "{}");
        assert_eq!(history(&succeeded)[0].result.as_deref(), Some("SELECT 1"));
        assert_eq!((ledger.state(), succeeded.delivered), ("waiting", 1));
    }

    #[test]
    fn a_report_stays_until_it_is_delivered_or_a_dead_letter() {
        let mut ledger = Ledger::parse(&[]).unwrap();
        report(&mut ledger, 1_000, r#"{"n":1.10}"#);
        report(&mut ledger, 2_000, "{}");
        let expected = concat!(
            r#"{"type":"schedule.report","timestamp":"1970-01-01T00:00:01.500Z","data":{"game":"g","schedule":"s","#,
            r#""occurrence":"7-ff-1000","scheduled_for":"1970-01-01T00:00:01.000Z","rows":[{"n":1.10}],"#,
            r#""rows_truncated":false}}"#
        );
        assert_eq!(ledger.next_report(), Some(&Report { id: "msg_7-ff-1000".into(), body: expected.into() }));

        let retry = Attempt::Retry { error: "down".to_owned(), after: Duration::ZERO };
        assert_eq!(ledger.attempted(&retry).unwrap().error, "down");
        assert!(ledger.attempted(&retry).is_none());
        let given_up = ledger.attempted(&Attempt::GiveUp { reason: "gone".to_owned() }).unwrap();
        assert_eq!(given_up.dead_letters, [Rejected::new("gone", expected)]);
        assert!(ledger.attempted(&Attempt::Delivered).unwrap().dead_letters.is_empty());
        assert_eq!((ledger.next_report(), ledger.state()), (None, "waiting"));
    }

    #[test]
    fn a_full_outbox_keeps_its_first_and_its_newest_reports() {
        for (row_bytes, capacity) in [(2, OUTBOX_MAX), (64 << 10, 3)] {
            let mut ledger = Ledger::parse(&[]).unwrap();
            let row = " ".repeat(row_bytes);
            let dead_letters: usize = (1..=20).map(|at_ms| report(&mut ledger, at_ms, &row).dead_letters.len()).sum();
            assert_eq!((ledger.outbox.len(), dead_letters), (capacity, 20 - capacity));
            assert_eq!(ledger.outbox[0].id, "msg_7-ff-1");
            assert_eq!(ledger.outbox[capacity - 1].id, "msg_7-ff-20");
        }
    }

    #[test]
    fn the_stored_format_is_stable() {
        let ledger = Ledger {
            version: VERSION,
            claimed_ms: 5,
            running: Some(Running { restarts: 1, ..START }),
            outbox: vec![Report { id: "i".into(), body: "b".into() }],
            run_error: Some("r".into()),
            delivery_error: Some("d".into()),
        };
        let golden = b"\x08\x01\x10\x05\x1a\x06\x08\x02\x10\x09\x18\x01\x22\x06\x0a\x01i\x12\x01b\x2a\x01r\x32\x01d";
        assert_eq!(ledger.encode_to_vec(), golden);
        assert!(Ledger::parse(b"\x08\x02").is_none());
    }
}
