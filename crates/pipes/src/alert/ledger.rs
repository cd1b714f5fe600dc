//! The durable state of an alert, and the changes that evaluations and deliveries make to it. The module is pure.
//!
//! The state is the protobuf encoding of [`Ledger`], version 1. A transition, its history entry and its notification
//! are one commit. A notification leaves the outbox only after it was delivered or together with its dead letter. A new
//! run therefore neither forgets an incident nor opens it again, and it resends a notification with the same id and
//! body.
//!
//! A history entry is a JSON object with the string `state`, and optionally the strings `incident`, `rows` and `error`.

use galoo_proto::{pipes::Pipe, value::Event};
use prost::Message;
use serde_json::{Value, json};

use super::machine::Phase;
use crate::{
    checkpoint::Change,
    host::QueryRows,
    journal::{Rejected, prefix},
    sink::rfc3339,
    webhook::{self, Attempt},
};

const VERSION: u32 = 1;
/// Maximum number of undelivered notifications. Beyond it, the oldest waiting incident becomes two dead letters.
const OUTBOX_MAX: usize = 16;
const ERROR_BYTES_MAX: usize = 1 << 10;

/// An entry of an alert's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertTransition {
    /// The alert's name.
    pub alert: String,
    /// When the transition was stored, in Unix milliseconds.
    pub time_ms: i64,
    /// `pending`, `ok` (no longer pending), `firing`, `resolved`, `failing` or `restored` (no longer failing).
    pub state: String,
    /// For `firing` and `resolved`: the incident's id.
    pub incident: Option<String>,
    /// For `pending` and `firing`: the query's first rows, as the text of a JSON array of objects.
    pub rows: Option<String>,
    /// For `failing`: the query's error.
    pub error: Option<String>,
}

impl AlertTransition {
    /// Parses a history event. Returns `None` if it has another format.
    pub(crate) fn parse(pipe: &Pipe, event: &Event, _: galoo_proto::Seq) -> Option<Self> {
        let entry: Value = serde_json::from_str(&event.properties).ok()?;
        let text = |name: &str| entry[name].as_str().map(str::to_owned);
        Some(Self {
            alert: pipe.name.clone(),
            time_ms: event.event_time_ms,
            state: text("state")?,
            incident: text("incident"),
            rows: text("rows"),
            error: text("error"),
        })
    }
}

/// The stored state of an alert.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Ledger {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bool, tag = "2")]
    is_pending: bool,
    /// The incident that has fired and is not resolved.
    #[prost(message, optional, tag = "3")]
    open: Option<Incident>,
    /// The number of incidents so far, which is also the number of the latest.
    #[prost(uint64, tag = "4")]
    incidents: u64,
    /// The undelivered notifications, oldest first. `firing` and `resolved` alternate.
    #[prost(message, repeated, tag = "5")]
    outbox: Vec<Notification>,
    /// The error of the latest evaluation, if it failed.
    #[prost(string, optional, tag = "6")]
    query_error: Option<String>,
    /// The error of the latest attempt to deliver the first notification.
    #[prost(string, optional, tag = "7")]
    delivery_error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Incident {
    #[prost(uint64, tag = "1")]
    fired_ms: u64,
    /// The rows of the evaluation that fired, as a JSON array.
    #[prost(string, tag = "2")]
    rows: String,
    #[prost(bool, tag = "3")]
    is_truncated: bool,
}

/// A webhook request.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Notification {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) body: String,
    #[prost(bool, tag = "3")]
    is_firing: bool,
}

impl Ledger {
    /// Decodes a checkpoint's state, which is empty for a new alert. Returns `None` if it has another format.
    pub(super) fn parse(state: &[u8]) -> Option<Self> {
        if state.is_empty() {
            return Some(Self { version: VERSION, ..Self::default() });
        }
        Self::decode(state).ok().filter(|ledger| ledger.version == VERSION)
    }

    /// Returns the stored phase, in which a recovering alert is firing.
    pub(super) fn phase(&self) -> Phase {
        match (&self.open, self.is_pending) {
            (Some(_), _) => Phase::Firing,
            (None, true) => Phase::Pending,
            (None, false) => Phase::Ok,
        }
    }

    /// Returns the state that the status shows.
    pub(super) fn state(&self) -> &'static str {
        match self.phase() {
            _ if self.query_error.is_some() => "failing",
            Phase::Ok => "ok",
            Phase::Pending => "pending",
            Phase::Firing | Phase::Recovering => "firing",
        }
    }

    /// Returns the error that the status shows, or an empty string.
    pub(super) fn error(&self) -> &str {
        self.query_error.as_deref().or(self.delivery_error.as_deref()).unwrap_or_default()
    }

    /// Returns the notification to deliver next. Only [`Self::attempted`] removes it.
    pub(super) fn next_notification(&self) -> Option<&Notification> {
        self.outbox.first()
    }

    /// Records an evaluation after which the machine is in `phase`. Returns the change to commit, if there is one.
    pub(super) fn evaluated(
        &mut self,
        pipe: &Pipe,
        result: &Result<QueryRows, String>,
        phase: Phase,
        now_ms: u64,
    ) -> Option<Change> {
        let mut change = Change::default();
        let error = result.as_ref().err().map(|error| prefix(error, ERROR_BYTES_MAX).to_owned());
        let error_has_changed = error != self.query_error;
        match (&self.query_error, &error) {
            (None, Some(error)) => change.history.push(json!({ "error": error, "state": "failing" }).to_string()),
            (Some(_), None) => change.history.push(json!({ "state": "restored" }).to_string()),
            _ => {}
        }
        self.query_error = error;
        if let Ok(result) = result {
            self.enter(pipe, phase, result, now_ms, &mut change);
        }
        (error_has_changed || !change.history.is_empty()).then(|| self.complete(change))
    }

    fn enter(&mut self, pipe: &Pipe, phase: Phase, result: &QueryRows, now_ms: u64, change: &mut Change) {
        let rows = || format!("[{}]", result.rows.join(","));
        let entry = match (self.open.take(), phase) {
            (Some(incident), Phase::Firing | Phase::Recovering) => {
                self.open = Some(incident);
                return;
            }
            (Some(incident), _) => {
                self.notify(pipe, &incident, false, now_ms, change);
                json!({ "incident": self.incident_id(pipe), "state": "resolved" })
            }
            (None, Phase::Firing | Phase::Recovering) => {
                let incident = Incident { fired_ms: now_ms, rows: rows(), is_truncated: result.is_truncated };
                (self.incidents, change.delivered) = (self.incidents + 1, 1);
                self.notify(pipe, &incident, true, now_ms, change);
                self.open = Some(incident);
                json!({ "incident": self.incident_id(pipe), "rows": rows(), "state": "firing" })
            }
            (None, Phase::Pending) if !self.is_pending => json!({ "rows": rows(), "state": "pending" }),
            (None, Phase::Ok) if self.is_pending => json!({ "state": "ok" }),
            (None, _) => return,
        };
        self.is_pending = phase == Phase::Pending;
        change.history.push(entry.to_string());
    }

    fn incident_id(&self, pipe: &Pipe) -> String {
        format!("{}-{}", webhook::unique_name(pipe), self.incidents)
    }

    /// Queues a notification about the latest incident.
    fn notify(&mut self, pipe: &Pipe, incident: &Incident, is_firing: bool, now_ms: u64, change: &mut Change) {
        let id = self.incident_id(pipe);
        let state = if is_firing { "firing" } else { "resolved" };
        let game = Value::from(pipe.game.as_str());
        let alert = Value::from(pipe.name.as_str());
        let Incident { fired_ms, rows, is_truncated } = incident;
        let data = [
            format!(r#"{{"game":{game},"alert":{alert},"incident":"{id}","state":"{state}","#),
            format!(r#""fired_at":"{}","#, rfc3339(fired_ms.cast_signed())),
            format!(r#""rows":{rows},"rows_truncated":{is_truncated}}}"#),
        ];
        let body = webhook::body(&format!("alert.{state}"), now_ms, &data.concat());
        self.outbox.push(Notification { id: format!("msg_{id}-{state}"), body, is_firing });
        if self.outbox.len() > OUTBOX_MAX {
            // The first notification may be in flight. Removing a whole incident leaves none open at the receiver.
            let start = if self.outbox[1].is_firing { 1 } else { 2 };
            let reason = format!("more than {OUTBOX_MAX} notifications were waiting for the webhook");
            let removed = self.outbox.drain(start..start + 2);
            change.dead_letters.extend(removed.map(|notification| Rejected::new(&reason, notification.body)));
        }
    }

    /// Records an attempt to deliver [`Self::next_notification`]. Returns the change to commit, if there is one.
    pub(super) fn attempted(&mut self, attempt: &Attempt) -> Option<Change> {
        let mut change = Change::default();
        if let Attempt::Retry { error, .. } = attempt {
            let error = Some(prefix(error, ERROR_BYTES_MAX).to_owned());
            let previous = std::mem::replace(&mut self.delivery_error, error);
            return (previous != self.delivery_error).then(|| self.complete(change));
        }
        let notification = (!self.outbox.is_empty()).then(|| self.outbox.remove(0))?;
        if let Attempt::GiveUp { reason } = attempt {
            change.dead_letters.push(Rejected::new(reason, notification.body));
        }
        self.delivery_error = None;
        Some(self.complete(change))
    }

    fn complete(&self, change: Change) -> Change {
        Change { state: self.encode_to_vec(), error: self.error().to_owned(), ..change }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn pipe() -> Pipe {
        Pipe { game: "g".into(), name: "a".into(), id: 7, created_hlc: 255, ..Pipe::default() }
    }

    fn rows() -> Result<QueryRows, String> {
        Ok(QueryRows { rows: vec![r#"{"n":1}"#.to_owned()], ..QueryRows::default() })
    }

    /// Records an evaluation, and continues from the committed bytes as a new run would.
    fn evaluate(ledger: &mut Ledger, result: &Result<QueryRows, String>, phase: Phase) -> Option<Change> {
        let before = ledger.clone();
        let change = ledger.evaluated(&pipe(), result, phase, 1_500);
        assert_eq!(*ledger, change.as_ref().map_or(before, |change| Ledger::parse(&change.state).unwrap()));
        change
    }

    fn ids(ledger: &Ledger) -> Vec<&str> {
        ledger.outbox.iter().map(|notification| notification.id.trim_start_matches("msg_7-ff-")).collect()
    }

    #[test]
    fn only_transitions_are_committed_and_each_incident_notifies_twice() {
        let mut ledger = Ledger::parse(&[]).unwrap();
        let failed = Err("broken".to_owned());
        for (result, phase, history, state) in [
            (&rows(), Phase::Ok, None, "ok"),
            (&rows(), Phase::Pending, Some("pending"), "pending"),
            (&rows(), Phase::Pending, None, "pending"),
            (&rows(), Phase::Ok, Some("ok"), "ok"),
            (&rows(), Phase::Firing, Some("firing"), "firing"),
            (&rows(), Phase::Recovering, None, "firing"),
            (&rows(), Phase::Firing, None, "firing"),
            (&failed, Phase::Firing, Some("failing"), "failing"),
            (&failed, Phase::Firing, None, "failing"),
            (&rows(), Phase::Ok, Some("restored resolved"), "ok"),
            (&rows(), Phase::Firing, Some("firing"), "firing"),
        ] {
            let parse = |properties| {
                AlertTransition::parse(&pipe(), &Event { properties, ..Event::default() }, galoo_proto::Seq(1)).unwrap()
            };
            let states =
                |change: Change| change.history.into_iter().map(|entry| parse(entry).state).collect::<Vec<_>>();
            let entries = evaluate(&mut ledger, result, phase).map(|change| states(change).join(" "));
            assert_eq!((entries.as_deref(), ledger.state()), (history, state));
        }
        assert_eq!(ids(&ledger), ["1-firing", "1-resolved", "2-firing"]);
        let expected = concat!(
            r#"{"type":"alert.resolved","timestamp":"1970-01-01T00:00:01.500Z","data":{"game":"g","alert":"a","#,
            r#""incident":"7-ff-1","state":"resolved","fired_at":"1970-01-01T00:00:01.500Z","rows":[{"n":1}],"#,
            r#""rows_truncated":false}}"#
        );
        assert_eq!(ledger.outbox[1].body, expected);
    }

    #[test]
    fn a_notification_stays_until_it_is_delivered_or_a_dead_letter() {
        let mut ledger = Ledger::parse(&[]).unwrap();
        for phase in [Phase::Firing, Phase::Ok, Phase::Firing] {
            evaluate(&mut ledger, &rows(), phase);
        }
        let retry = Attempt::Retry { error: "down".to_owned(), after: Duration::ZERO };
        assert_eq!(ledger.attempted(&retry).unwrap().error, "down");
        assert!(ledger.attempted(&retry).is_none());
        assert_eq!((ledger.state(), ledger.outbox.len()), ("firing", 3));
        assert_eq!(ledger.attempted(&Attempt::Delivered).unwrap().error, "");
        let expected = [Rejected::new("gone", &ledger.outbox[0].body)];
        assert_eq!(ledger.attempted(&Attempt::GiveUp { reason: "gone".to_owned() }).unwrap().dead_letters, expected);
        assert_eq!(ids(&ledger), ["2-firing"]);
    }

    #[test]
    fn a_full_outbox_loses_whole_incidents_to_dead_letters() {
        for delivered in [0, 1] {
            let mut ledger = Ledger::parse(&[]).unwrap();
            let mut dead_letters = 0;
            for (step, phase) in [Phase::Firing, Phase::Ok].repeat(20).into_iter().enumerate() {
                dead_letters += evaluate(&mut ledger, &rows(), phase).unwrap().dead_letters.len();
                if step < delivered {
                    ledger.attempted(&Attempt::Delivered);
                }
            }
            let ends = ["1-firing", "1-resolved"].map(str::to_owned).into_iter().skip(delivered);
            let newest = (14..=20).flat_map(|number| [format!("{number}-firing"), format!("{number}-resolved")]);
            assert_eq!(ids(&ledger), ends.chain(newest).collect::<Vec<_>>());
            assert_eq!(dead_letters, 24);
        }
    }

    #[test]
    fn the_stored_format_is_stable() {
        let ledger = Ledger {
            version: VERSION,
            is_pending: true,
            open: Some(Incident { fired_ms: 9, rows: "r".into(), is_truncated: true }),
            incidents: 4,
            outbox: vec![Notification { id: "i".into(), body: "b".into(), is_firing: true }],
            query_error: Some("q".into()),
            delivery_error: Some("d".into()),
        };
        let golden = b"\x08\x01\x10\x01\x1a\x07\x08\x09\x12\x01r\x18\x01\x20\x04\
            \x2a\x08\x0a\x01i\x12\x01b\x18\x01\x32\x01q\x3a\x01d";
        assert_eq!(ledger.encode_to_vec(), golden);
        assert_eq!(Ledger::parse(&[8, 2]), None);
    }
}
