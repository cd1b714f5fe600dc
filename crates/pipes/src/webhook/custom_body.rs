//! Turns the standard body of a request into the one that a webhook's templates describe.
//!
//! This happens at each attempt. Checkpoints and dead letters hold only the standard body, so a secret in a template
//! never reaches them, and a retry or a replay gives the same text.

use galoo_proto::pipes::{Webhook, webhook::BodyFormat};

use super::template::{Members, Template, select};

/// The variables of alerts that have no parts.
const ALERT_SCALARS: [&str; 8] =
    ["type", "timestamp", "game", "alert", "incident", "state", "fired_at", "rows_truncated"];
/// The variables of reports that have no parts.
const REPORT_SCALARS: [&str; 7] =
    ["type", "timestamp", "game", "schedule", "occurrence", "scheduled_for", "rows_truncated"];
/// The variables of sinks that take no path. `events` is one, because selecting one of its elements loses the others.
const SINK_SCALARS: [&str; 6] = ["type", "timestamp", "game", "sink", "batch", "events"];
/// The members of an event, except `properties`.
const EVENT_SCALARS: [&str; 6] = ["id", "game", "player_id", "event_time", "event_type", "ingest_time"];

/// The pipe that sends a webhook's requests, which decides the variables of its templates.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    /// `columns` are those of the alert's query, if the caller knows them.
    Alert {
        columns: Option<&'a [&'a str]>,
    },
    /// A schedule with a webhook.
    Report {
        columns: Option<&'a [&'a str]>,
    },
    Sink,
}

impl Sender<'_> {
    /// An alert whose query's columns are not checked.
    pub(crate) const ALERT: Sender<'static> = Sender::Alert { columns: None };
    /// A report whose query's columns are not checked.
    pub(crate) const REPORT: Sender<'static> = Sender::Report { columns: None };
}

/// The parsed templates of a webhook.
pub(super) struct CustomBody {
    format: BodyFormat,
    template: Template,
    /// Replaces `template` when an incident ends.
    resolved: Option<Template>,
}

impl CustomBody {
    /// Parses a webhook's templates. Returns `None` if it sends the standard body.
    pub(super) fn parse(webhook: &Webhook, sender: Sender<'_>) -> Result<Option<Self>, String> {
        let format = BodyFormat::try_from(webhook.body_format)
            .map_err(|_| format!("body format {} is unknown", webhook.body_format))?;
        let has_resolved = !webhook.resolved_body.is_empty();
        if webhook.body.is_empty() {
            let needs_body = has_resolved || format != BodyFormat::Json;
            return if needs_body { Err("resolved_body and body_format need a body".to_owned()) } else { Ok(None) };
        }
        if has_resolved && !matches!(sender, Sender::Alert { .. }) {
            return Err("only an alert has a resolved_body".to_owned());
        }

        let check_path = |path: &[String]| {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            match sender {
                Sender::Alert { columns } => check_query_path(&path, columns, "an alert", &ALERT_SCALARS),
                Sender::Report { columns } => check_query_path(&path, columns, "a report", &REPORT_SCALARS),
                Sender::Sink => check_sink_path(&path, webhook.batch_events_max),
            }
        };
        let parse = |option: &str, text: &str| {
            Template::parse(text, format, check_path).map_err(|error| format!("invalid template in {option}: {error}"))
        };
        let template = parse("body", &webhook.body)?;
        let resolved = if has_resolved { Some(parse("resolved_body", &webhook.resolved_body)?) } else { None };
        Ok(Some(Self { format, template, resolved }))
    }

    pub(super) fn content_type(&self) -> &'static str {
        match self.format {
            BodyFormat::Json => "application/json",
            BodyFormat::Form => "application/x-www-form-urlencoded",
            BodyFormat::Text => "text/plain; charset=utf-8",
        }
    }

    /// Renders the body that replaces `standard`. The variables are its `type`, its `timestamp` and its `data` members.
    pub(super) fn render(&self, standard: &str) -> Result<String, String> {
        let invalid = || "the message is not valid JSON, so the webhook's template cannot be filled".to_owned();
        let mut variables: Members<'_> = serde_json::from_str(standard).map_err(|_| invalid())?;
        let data = variables.remove("data").ok_or_else(invalid)?;
        variables.extend(serde_json::from_str::<Members<'_>>(data.get()).map_err(|_| invalid())?);
        if let Some(event) = variables.get("events").copied().and_then(|events| select(events, "0")) {
            variables.insert("event".to_owned(), event);
        }
        let is_resolved = variables.get("state").is_some_and(|state| state.get() == r#""resolved""#);
        self.resolved.as_ref().filter(|_| is_resolved).unwrap_or(&self.template).render(&variables)
    }
}

/// Checks a path for a sender whose variables are `scalars` and the rows of a query.
fn check_query_path(path: &[&str], columns: Option<&[&str]>, sender: &str, scalars: &[&str]) -> Result<(), String> {
    match path {
        [name] if scalars.contains(name) => Ok(()),
        ["rows"] => Ok(()),
        ["rows", index, rest @ ..] if index.parse::<usize>().is_ok() => match (rest.first(), columns) {
            (Some(column), Some(columns)) if !columns.contains(column) => {
                Err(format!("names no column of the query, which has {}", columns.join(", ")))
            }
            _ => Ok(()),
        },
        _ => Err(format!("is unknown; {sender} has {}, rows and rows.INDEX.COLUMN", scalars.join(", "))),
    }
}

fn check_sink_path(path: &[&str], batch_events_max: u32) -> Result<(), String> {
    match path {
        [name] if SINK_SCALARS.contains(name) => Ok(()),
        ["event", ..] if batch_events_max != 1 => {
            Err("needs batch_events = 1, because it would leave out the other events of a request".to_owned())
        }
        ["event"] | ["event", "properties", ..] => Ok(()),
        ["event", name] if EVENT_SCALARS.contains(name) => Ok(()),
        ["event", ..] => Err(format!("is unknown; an event has {} and properties", EVENT_SCALARS.join(", "))),
        _ => Err(format!("is unknown; a sink has {}, event and event.FIELD", SINK_SCALARS.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::webhook::body;

    fn hook(body: &str, resolved_body: &str) -> Webhook {
        Webhook {
            body: body.to_owned(),
            resolved_body: resolved_body.to_owned(),
            body_format: BodyFormat::Text.into(),
            batch_events_max: 1,
            ..Webhook::default()
        }
    }

    fn render(webhook: &Webhook, sender: Sender<'_>, data: &str) -> String {
        CustomBody::parse(webhook, sender).unwrap().unwrap().render(&body("kind", 0, data)).unwrap()
    }

    #[test]
    fn the_end_of_an_incident_has_its_own_template_if_one_is_given() {
        let firing = r#"{"state":"firing","rows":[{"n":3}]}"#;
        let resolved = r#"{"state":"resolved","rows":[{"n":3}]}"#;
        let both = hook("{{type}} {{rows.0.n}}", "ended {{timestamp}}");
        assert_eq!(render(&both, Sender::ALERT, firing), "kind 3");
        assert_eq!(render(&both, Sender::ALERT, resolved), "ended 1970-01-01T00:00:00.000Z");
        assert_eq!(render(&hook("{{state}}", ""), Sender::ALERT, resolved), "resolved");
    }

    #[test]
    fn a_sink_of_single_events_can_name_their_fields() {
        let data = r#"{"events":[{"player_id":"ann","properties":{"a":{"b":2}}}]}"#;
        assert_eq!(render(&hook("{{event.player_id}} {{event.properties.a.b}}", ""), Sender::Sink, data), "ann 2");
    }

    #[test]
    fn unknown_variables_and_unusable_options_are_refused() {
        let checked = Sender::Alert { columns: Some(&["n", "m"]) };
        assert!(CustomBody::parse(&hook("{{rows.0.n}} {{rows.1}}", ""), checked).is_ok());
        for (webhook, sender, reason) in [
            (hook("{{sink}}", ""), checked, "in body: the placeholder at character 1 is unknown"),
            (hook("{{alert}}", "{{alert.name}}"), checked, "in resolved_body"),
            (hook("{{rows.n}}", ""), checked, "is unknown"),
            (hook("{{rows.0.k}}", ""), checked, "which has n, m"),
            (hook("", ""), checked, "need a body"),
            (Webhook { body_format: 9, ..hook("a", "") }, checked, "format 9"),
            (hook("a", "b"), Sender::Sink, "only an alert"),
            (hook("a", "b"), Sender::REPORT, "only an alert"),
            (hook("{{incident}}", ""), Sender::REPORT, "a report has"),
            (hook("{{events.0}}", ""), Sender::Sink, "is unknown"),
            (hook("{{event.price}}", ""), Sender::Sink, "an event has"),
            (Webhook { batch_events_max: 0, ..hook("{{event}}", "") }, Sender::Sink, "batch_events = 1"),
        ] {
            let error = CustomBody::parse(&webhook, sender).err().unwrap_or_default();
            assert!(error.contains(reason), "{reason}: {error}");
        }
    }
}
