//! `/metrics`, and the clients that may read it in secure mode.
//!
//! Any user may read the metrics, and so may any key except an ingest key, which is shipped to players. Only the
//! monitor and operator roles see the names of all games and topics.
//!
//! A node without a quorum cannot confirm credentials, but its metrics matter most then. It therefore keeps answering
//! the clients that it has accepted before, unless its own meta replica shows a revocation.

mod redaction;

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Extension,
    extract::State,
    http::{HeaderValue, header::AUTHORIZATION},
};
use galoo_node::{
    ApiKeyScope, Node,
    access::{Action, Credentials, Permission, Principal},
};
use galoo_proto::topic::SYSTEM_GAME;
use tokio::time::{Instant, timeout};

use crate::{
    Context,
    access::{Caller, authenticate},
    error::ApiError,
    openapi::Routes,
};

/// Returns the process's metrics in the Prometheus text format.
type RenderMetrics = fn() -> String;

/// How long after its last confirmed scrape a client is answered without a quorum.
const GRACE: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the scrape of a known client waits for the confirmation of its credentials.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// Maximum known clients. At the limit, the one with the oldest confirmed scrape is forgotten.
const SCRAPERS_MAX: usize = 1_024;

/// The clients that have read the metrics, by a keyed hash of their address and credentials. The address is included
/// because logins are not throttled without a quorum, so other hosts could guess a password here.
#[derive(Default)]
struct Scrapers {
    hasher: RandomState,
    cached: Mutex<HashMap<u64, (Principal, Instant)>>,
}

impl Scrapers {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, (Principal, Instant)>> {
        self.cached.lock().expect("scraper lock poisoned")
    }

    fn remember(&self, id: u64, principal: Principal) {
        let mut cached = self.lock();
        cached.insert(id, (principal, Instant::now()));
        if cached.len() > SCRAPERS_MAX
            && let Some(oldest) = cached.iter().min_by_key(|(_, (_, at))| *at).map(|(id, _)| *id)
        {
            cached.remove(&oldest);
        }
    }

    /// Returns the sender of a request, if it may read the metrics.
    async fn admit(&self, context: &Context, caller: &Caller) -> Result<Principal, ApiError> {
        let id = self.hasher.hash_one((caller.origin.ip, caller.headers.get(AUTHORIZATION)));
        let cached =
            self.lock().get(&id).filter(|(_, at)| at.elapsed() < GRACE).map(|(principal, _)| principal.clone());
        let is_valid = |principal: &Principal| {
            context.service.node().ok().is_none_or(|node| node.access().permits(principal, Permission::Login))
        };
        let confirmed = if let Some(cached) = cached.filter(is_valid) {
            match timeout(CONFIRMATION_WAIT, confirm(context, caller)).await {
                Ok(Err(error)) if error.status.is_server_error() => return Ok(cached),
                Err(_) => return Ok(cached),
                Ok(confirmed) => confirmed,
            }
        } else {
            confirm(context, caller).await
        };
        let principal = confirmed?;
        self.remember(id, principal.clone());
        Ok(principal)
    }

    /// Hides the names of the games and topics on which `principal` has no role.
    fn redact(&self, node: &Node, principal: &Principal, metrics: &str) -> String {
        let meta = node.meta();
        let is_hidden = |label: &str, name: &str| match label {
            "game" => {
                name != SYSTEM_GAME && !node.access().permits(principal, Permission::Game(name, Action::Describe))
            }
            "topic" => !node.access().permits(principal, Permission::Topic(name, Action::Describe)),
            _ => false,
        };
        // An id is the same on every node, so alert rules can aggregate by it. The hash has a secret key.
        let pseudonym = |label: &str, name: &str| {
            let id = match label {
                "game" => meta.game(name).map(|game| game.id),
                "topic" => meta.topic(name).map(|topic| topic.id),
                _ => None,
            };
            id.unwrap_or_else(|| self.hasher.hash_one(name))
        };
        redaction::redact(metrics, is_hidden, pseudonym)
    }
}

/// Returns the principal of a request if its credentials are current and may read the metrics.
async fn confirm(context: &Context, caller: &Caller) -> Result<Principal, ApiError> {
    let client = authenticate(context, &caller.headers, caller.origin).await?;
    let credentials = Credentials::of_header(caller.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes))?;
    if let Credentials::Key(secret) | Credentials::Password(_, secret) = credentials
        && let Some(key) = context.service.node()?.access().check_api_key(&secret).await?
        && key.scope == ApiKeyScope::Ingest
    {
        return Err(ApiError::denied("an ingest key cannot read the metrics; use a user or another key"));
    }
    Ok(client.principal)
}

pub(crate) fn routes(metrics: RenderMetrics) -> Routes {
    let routes = Routes::tagged("Monitoring").get("/metrics", render, |route| {
        route
            .named("readMetrics", "Read the metrics")
            .about(
                "In secure mode, any user and any key except an ingest key may read the metrics. Without the monitor \
                 or operator role, a client sees a pseudonym for each game or topic on which it has no role.",
            )
            .returns_text(200, "text/plain", "Prometheus's text format.")
            .fails_with(&[401, 403, 429, 503])
    });
    routes.map(|router| router.layer(Extension((metrics, Arc::new(Scrapers::default())))))
}

async fn render(
    State(context): State<Context>,
    Extension((metrics, scrapers)): Extension<(RenderMetrics, Arc<Scrapers>)>,
    caller: Caller,
) -> Result<String, ApiError> {
    if !context.checks_public_route(&caller) {
        return Ok(metrics());
    }
    let principal = scrapers.admit(&context, &caller).await?;
    if principal.is_unrestricted() {
        return Ok(metrics());
    }
    let node = context.service.node_handle().starting_node()?;
    Ok(if node.access().permits(&principal, Permission::Monitor) {
        metrics()
    } else {
        scrapers.redact(node, &principal, &metrics())
    })
}
