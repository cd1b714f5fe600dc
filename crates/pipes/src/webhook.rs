//! Webhooks: signed HTTP requests to destinations on the operator's allow list, and the sink that sends events in them.
//!
//! | module | responsibility |
//! |---|---|
//! | `allow` | the allow list |
//! | `signature` | Standard Webhooks signatures |
//! | `endpoint` | one attempt to deliver a message, and the decision to retry or give up |

mod allow;
mod endpoint;
mod signature;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use galoo_node::{Node, NodeError};
use galoo_proto::pipes::{Pipe, Webhook};
use serde_json::Value;

pub use self::allow::{check_allow_entry, shown_url};
pub(crate) use self::endpoint::{Attempt, Endpoint};
use self::signature::SigningKey;
use crate::{
    error::PipeError,
    sink::{Batch, Destination, Rejected, Retry, Thresholds, rfc3339},
};

const BATCH_EVENTS_DEFAULT: u32 = 100;
const BATCH_EVENTS_MAX: u32 = 1_000;
/// The size at which a request is complete. Its dead letters then fit one commit.
const BATCH_BYTES: usize = 1 << 20;

/// Checks a webhook's settings, and that this node's allow list has its URL.
pub(crate) fn check(node: &Node, webhook: &Webhook) -> Result<(), NodeError> {
    let url = allow::parse(&webhook.url).map_err(NodeError::InvalidRequest)?;
    allow::check_allowed(&node.config().webhook_allow, &url).map_err(NodeError::InvalidRequest)?;
    SigningKey::parse(&webhook.secret).map_err(NodeError::InvalidRequest)?;
    match webhook.batch_events_max {
        0..=BATCH_EVENTS_MAX => Ok(()),
        events => {
            Err(NodeError::InvalidRequest(format!("batch_events is {events}, and the limit is {BATCH_EVENTS_MAX}")))
        }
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
    name: String,
    unique_name: String,
    batch_events_max: u32,
}

impl WebhookSink {
    /// Creates the destination. The allow list is checked at each attempt.
    pub(crate) fn new(node: &Arc<Node>, pipe: &Pipe, webhook: &Webhook) -> Result<Self, PipeError> {
        Ok(Self {
            endpoint: Endpoint::new(&node.config().webhook_allow, webhook).map_err(PipeError::Failed)?,
            name: pipe.name.clone(),
            unique_name: unique_name(pipe),
            batch_events_max: match webhook.batch_events_max {
                0 => BATCH_EVENTS_DEFAULT,
                events => events.min(BATCH_EVENTS_MAX),
            },
        })
    }
}

#[async_trait]
impl Destination for WebhookSink {
    fn thresholds(&self) -> Thresholds {
        Thresholds { events: self.batch_events_max as usize, bytes: BATCH_BYTES, wait: Duration::ZERO }
    }

    /// The endpoint counts attempts itself, because those that the allow list prevented must not lead to dead letters.
    async fn deliver(&mut self, batch: Batch, _attempt: u32) -> Result<Vec<Rejected>, Retry> {
        let events: Vec<String> = batch.events.iter().map(|event| event.json(&batch.game)).collect();
        let game = Value::from(batch.game);
        let sink = Value::from(self.name.as_str());
        let data =
            format!(r#"{{"game":{game},"sink":{sink},"batch":{},"events":[{}]}}"#, batch.number, events.join(","));
        let id = format!("msg_{}-{}", self.unique_name, batch.number);
        match self.endpoint.send(&id, body("events", batch.created_ms, &data)).await {
            Attempt::Delivered => Ok(Vec::new()),
            Attempt::Retry { error, after } => Err(Retry { message: error, after: Some(after) }),
            Attempt::GiveUp { reason } => Ok(events.iter().map(|event| Rejected::new(&reason, event)).collect()),
        }
    }
}
