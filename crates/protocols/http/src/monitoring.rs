//! `/metrics`, and the clients that may read it in secure mode.
//!
//! Any user may read the metrics, so Prometheus needs no role. So may any key except an ingest key, which is shipped
//! to players. A node without a quorum cannot confirm credentials, but its metrics matter most then. It therefore keeps
//! answering the clients that it has accepted before, unless its own meta replica shows a revocation.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Extension, Router,
    extract::State,
    http::{HeaderValue, header::AUTHORIZATION},
    routing::get,
};
use galoo_node::{
    ApiKeyScope,
    access::{Credentials, Permission, Principal},
};
use tokio::time::{Instant, timeout};

use crate::{
    Context,
    access::{Caller, authenticate},
    error::ApiError,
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

    /// Checks that the sender of a request may read the metrics.
    async fn admit(&self, context: &Context, caller: &Caller) -> Result<(), ApiError> {
        let id = self.hasher.hash_one((caller.origin.ip, caller.headers.get(AUTHORIZATION)));
        let cached =
            self.lock().get(&id).filter(|(_, at)| at.elapsed() < GRACE).map(|(principal, _)| principal.clone());
        let is_valid = |principal: &Principal| {
            context.service.node().ok().is_none_or(|node| node.access().permits(principal, Permission::Login))
        };
        let confirmed = if cached.as_ref().is_some_and(is_valid) {
            match timeout(CONFIRMATION_WAIT, confirm(context, caller)).await {
                Ok(Err(error)) if error.status.is_server_error() => return Ok(()),
                Err(_) => return Ok(()),
                Ok(confirmed) => confirmed,
            }
        } else {
            confirm(context, caller).await
        };
        self.remember(id, confirmed?);
        Ok(())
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

pub(crate) fn routes(metrics: RenderMetrics) -> Router<Context> {
    Router::new().route("/metrics", get(render)).layer(Extension((metrics, Arc::new(Scrapers::default()))))
}

async fn render(
    State(context): State<Context>,
    Extension((metrics, scrapers)): Extension<(RenderMetrics, Arc<Scrapers>)>,
    caller: Caller,
) -> Result<String, ApiError> {
    if context.checks_public_route(&caller.headers) {
        scrapers.admit(&context, &caller).await?;
    }
    Ok(metrics())
}
