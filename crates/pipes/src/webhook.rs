//! Webhooks: signed HTTP requests to destinations on the operator's allow list, and the sink that sends events in them.
//!
//! | module | responsibility |
//! |---|---|
//! | `allow` | the allow list |
//! | `signature` | Standard Webhooks signatures |
//! | `headers` | custom headers |
//! | `template`, `custom_body` | the syntax and escaping of body templates; their variables |
//! | `endpoint` | one attempt to deliver a message, and the decision to retry or give up |

mod allow;
mod custom_body;
mod endpoint;
mod headers;
mod signature;
mod template;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use galoo_node::{Node, NodeError};
use galoo_proto::pipes::{Pipe, SetPipePausedRequest, Webhook, pipe::Definition, sink::Destination as Target};
use serde_json::Value;

pub use self::allow::{check_allow_entry, shown_url};
use self::{custom_body::CustomBody, signature::SigningKey};
pub(crate) use self::{
    custom_body::Sender,
    endpoint::{Attempt, Endpoint},
};
use crate::{
    error::PipeError,
    sink::{Batch, Destination, Rejected, Retry, SinkEvent, Thresholds, rfc3339},
};

const BATCH_EVENTS_DEFAULT: u32 = 100;
const BATCH_EVENTS_MAX: u32 = 1_000;
/// The size at which a request is complete. Its dead letters then fit one commit.
const BATCH_BYTES: usize = 1 << 20;
/// Stands for a text that may hold a secret.
const HIDDEN: &str = "***";

/// Checks a webhook's settings, and that this node's allow list has its URL.
pub(crate) fn check(node: &Node, webhook: &Webhook, sender: Sender<'_>) -> Result<(), NodeError> {
    let url = allow::parse(&webhook.url).map_err(NodeError::InvalidRequest)?;
    allow::check_allowed(&node.config().webhook_allow, &url).map_err(NodeError::InvalidRequest)?;
    SigningKey::parse(&webhook.secret).map_err(NodeError::InvalidRequest)?;
    headers::parse(&webhook.headers).map_err(NodeError::InvalidRequest)?;
    CustomBody::parse(webhook, sender).map_err(NodeError::InvalidRequest)?;
    match webhook.batch_events_max {
        0..=BATCH_EVENTS_MAX => Ok(()),
        events => {
            Err(NodeError::InvalidRequest(format!("batch_events is {events}, and the limit is {BATCH_EVENTS_MAX}")))
        }
    }
}

/// Checks the templates of an alert's webhook, including that they name only `columns`, which its query returns.
pub fn check_alert_templates(webhook: &Webhook, columns: &[&str]) -> Result<(), String> {
    CustomBody::parse(webhook, Sender::Alert { columns: Some(columns) }).map(drop)
}

/// Checks the template of a report's webhook, including that it names only `columns`, which its query returns.
pub fn check_report_template(webhook: &Webhook, columns: &[&str]) -> Result<(), String> {
    CustomBody::parse(webhook, Sender::Report { columns: Some(columns) }).map(drop)
}

/// Removes everything from a webhook that may be a secret.
pub(crate) fn redact(webhook: &mut Webhook) {
    webhook.url = without_path(&webhook.url);
    webhook.secret.clear();
    for text in [&mut webhook.headers, &mut webhook.body, &mut webhook.resolved_body] {
        if !text.is_empty() {
            *text = HIDDEN.to_owned();
        }
    }
}

/// Returns the URL of a pipe's webhook as the audit log shows it, or `None` if the pipe has no webhook.
pub fn audited_url(definition: &Definition) -> Option<String> {
    let webhook = match definition {
        Definition::Source(_) => None,
        Definition::Sink(sink) => match &sink.destination {
            Some(Target::Webhook(webhook)) => Some(webhook),
            _ => None,
        },
        Definition::Alert(alert) => alert.webhook.as_ref(),
        Definition::Schedule(schedule) => schedule.webhook.as_ref(),
    };
    webhook.map(|webhook| without_path(&webhook.url))
}

/// Returns a URL's scheme, host and port, followed by a placeholder. Many services put a token into the path.
fn without_path(url: &str) -> String {
    match allow::parse(url) {
        Ok(url) => format!("{}/{HIDDEN}", url.origin().ascii_serialization()),
        Err(_) => "(invalid URL)".to_owned(),
    }
}

/// Returns a name for a pipe's messages and files. The creation time makes it differ between clusters.
pub(crate) fn unique_name(pipe: &Pipe) -> String {
    format!("{}-{:x}", pipe.id, pipe.created_hlc)
}

/// Returns a request body in the layout that Standard Webhooks recommends. `data` is the text of a JSON object.
pub(crate) fn body(kind: &str, time_ms: u64, data: &str) -> String {
    format!(r#"{{"type":"{kind}","timestamp":"{}","data":{data}}}"#, rfc3339(time_ms.cast_signed()))
}

/// Delivers each batch of a sink in one request.
pub(crate) struct WebhookSink {
    endpoint: Endpoint,
    node: Arc<Node>,
    pipe: Pipe,
    unique_name: String,
    batch_events_max: u32,
}

impl WebhookSink {
    /// Creates the destination. The allow list is checked at each attempt.
    pub(crate) fn new(node: &Arc<Node>, pipe: &Pipe, webhook: &Webhook) -> Result<Self, PipeError> {
        Ok(Self {
            endpoint: Endpoint::new(&node.config().webhook_allow, webhook, Sender::Sink).map_err(PipeError::Failed)?,
            node: node.clone(),
            pipe: pipe.clone(),
            unique_name: unique_name(pipe),
            batch_events_max: match webhook.batch_events_max {
                0 => BATCH_EVENTS_DEFAULT,
                events => events.min(BATCH_EVENTS_MAX),
            },
        })
    }

    pub(crate) fn batch_events_max(&self) -> usize {
        self.batch_events_max as usize
    }

    fn data(&self, game: &str, batch: u64, events: &[String]) -> String {
        let game = Value::from(game);
        let sink = Value::from(self.pipe.name.as_str());
        format!(r#"{{"game":{game},"sink":{sink},"batch":{batch},"events":[{}]}}"#, events.join(","))
    }

    /// Makes one attempt to deliver the events of dead letters, as a batch with the number 0.
    pub(crate) async fn replay(&mut self, game: &str, id: &str, events: &[SinkEvent]) -> Result<(), String> {
        let events: Vec<String> = events.iter().map(|event| event.json(game)).collect();
        let body = body("events", galoo_node::unix_ms(), &self.data(game, 0, &events));
        self.endpoint.send_once(&format!("msg_{id}"), body).await
    }
}

/// Pauses a pipe whose webhook has responded with 410 Gone, as Standard Webhooks asks. Returns the error to show.
pub(crate) async fn pause(node: &Arc<Node>, pipe: &Pipe, endpoint: &mut Endpoint) -> String {
    let request = SetPipePausedRequest {
        game: pipe.game.clone(),
        name: pipe.name.clone(),
        kind: pipe.kind().into(),
        paused: true,
    };
    tracing::warn!(game = pipe.game, pipe = pipe.name, "the webhook responded with 410 Gone; pausing the pipe");
    match node.catalog().set_pipe_paused(request).await {
        Ok(_) => {
            // The run continues if the pipe is resumed before the runner has seen the pause.
            endpoint.clear_gone();
            "paused, because the webhook responded with 410 Gone".to_owned()
        }
        Err(error) => format!("the webhook responded with 410 Gone, and the pipe cannot be paused yet: {error}"),
    }
}

#[async_trait]
impl Destination for WebhookSink {
    fn thresholds(&self) -> Thresholds {
        Thresholds { events: self.batch_events_max as usize, bytes: BATCH_BYTES, wait: Duration::ZERO }
    }

    /// The endpoint counts attempts itself, because those that the allow list prevented must not lead to dead letters.
    async fn deliver(&mut self, batch: Batch, _attempt: u32) -> Result<Vec<Rejected>, Retry> {
        if self.endpoint.is_gone() {
            return Err(Retry::new(pause(&self.node, &self.pipe, &mut self.endpoint).await));
        }
        let events: Vec<String> = batch.events.iter().map(|event| event.json(&batch.game)).collect();
        let data = self.data(&batch.game, batch.number, &events);
        let id = format!("msg_{}-{}", self.unique_name, batch.number);
        match self.endpoint.send(&id, body("events", batch.created_ms, &data)).await {
            Attempt::Delivered => Ok(Vec::new()),
            Attempt::Retry { error, after } => Err(Retry { after: Some(after), ..Retry::new(error) }),
            Attempt::GiveUp { reason } => Ok(events.iter().map(|event| Rejected::new(&reason, event)).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::pipes::{Alert, Schedule, Sink};

    use super::*;

    #[test]
    fn the_audit_log_shows_only_the_origin_of_a_webhook() {
        for (url, expected) in [
            ("https://chat.example/services/token?key=token", "https://chat.example/***"),
            ("HTTP://chat.example:8080/token", "http://chat.example:8080/***"),
            ("htps://chat.example/token", "(invalid URL)"),
            ("chat.example/token", "(invalid URL)"),
        ] {
            let webhook = || Some(Webhook { url: url.to_owned(), ..Webhook::default() });
            for definition in [
                Definition::Sink(Sink { destination: webhook().map(Target::Webhook), ..Sink::default() }),
                Definition::Alert(Alert { webhook: webhook(), ..Alert::default() }),
                Definition::Schedule(Schedule { webhook: webhook(), ..Schedule::default() }),
            ] {
                assert_eq!(audited_url(&definition).as_deref(), Some(expected), "{url}");
            }
        }
        assert_eq!(audited_url(&Definition::Schedule(Schedule::default())), None);
    }
}
