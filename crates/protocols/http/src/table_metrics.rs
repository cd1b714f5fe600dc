//! `GET /v1/games/GAME/prometheus/TABLE`, which returns the rows of a view or a rollup as Prometheus metrics.
//!
//! A scrape is one SQL query with the rights of its sender, so the route has no state or permission of its own.

mod exposition;

use std::{sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{ConnectInfo, Path, RawQuery, State, rejection::PathRejection},
    http::{HeaderValue, header},
    response::Response,
};
use galoo_node::access::{Action, Permission};
use galoo_proto::limits::STALENESS_MS_MAX;
use serde_json::json;

use self::exposition::{SERIES_MAX, check_name};
use crate::{
    Context,
    access::{Caller, authorize},
    body, connections,
    error::ApiError,
    openapi::Routes,
    query::Query,
    sql::{SqlRequest, SqlRunner, log_in},
};

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The same as the default `scrape_timeout` of Prometheus.
const TIMEOUT_MS_DEFAULT: u64 = 10_000;
const TIMEOUT_MS_MAX: u64 = 60_000;
/// The SQLSTATE of a missing table.
const UNDEFINED_TABLE: &str = "42P01";

pub(crate) fn routes(runner: Arc<dyn SqlRunner>) -> Routes {
    let routes = Routes::tagged("Monitoring").get("/v1/games/{game}/prometheus/{table}", scrape, |route| {
        let labels = json!({"type": "array", "items": {"type": "string"}, "example": ["bucket"]});
        let staleness = json!({"type": "integer", "minimum": 0, "maximum": STALENESS_MS_MAX});
        let timeout = json!({"type": "integer", "minimum": 1, "maximum": TIMEOUT_MS_MAX, "example": TIMEOUT_MS_MAX});
        route
            .named("scrapeTable", "Read a view or a rollup as Prometheus metrics")
            .about(
                "Each numeric column becomes the metric `TABLE_COLUMN`, and the other columns become labels. More than \
                 10,000 series, or two rows with the same labels, are a 400. The login rules are those of the SQL \
                 route.",
            )
            .query("label", "A numeric or time column that is a label. May be repeated.", labels)
            .query("max_staleness_ms", "The query may read a snapshot of up to this age.", staleness)
            .query("timeout_ms", "A longer query fails with a 503. The default is 10,000.", timeout)
            .returns_text(200, "text/plain", "The metrics in the Prometheus text format, which are never truncated.")
    });
    routes.map(|router| router.layer(Extension(runner)))
}

async fn scrape(
    State(context): State<Context>,
    Extension(runner): Extension<Arc<dyn SqlRunner>>,
    ConnectInfo(peer): ConnectInfo<connections::Client>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, table)) = path?;
    // The login may replace a trusted client with a user. The runner applies the rate limits.
    let client = authorize(&context, &caller, &game, Action::Read).await?;
    let node = context.service.node()?;
    let user = log_in(node, &client, &caller.headers)?;
    node.access().authorize(&client.principal, Permission::Game(&game, Action::Read)).await?;

    let mut query = Query::parse(query.as_deref());
    let labels = query.take_all("label");
    let max_staleness_ms = query.take::<u64>("max_staleness_ms")?.unwrap_or(0);
    let timeout_ms = query.take::<u64>("timeout_ms")?.unwrap_or(TIMEOUT_MS_DEFAULT);
    query.finish()?;
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(ApiError::invalid(format!("timeout_ms is {timeout_ms}; expected 1 to {TIMEOUT_MS_MAX}")));
    }
    // This also makes the name safe to quote.
    check_name("table", &table)?;
    // SQL sees only the games that this node already knows, and the game may have just been created on another.
    node.dispatcher().game(&game).await?;

    // The additional row distinguishes a result at the limit from one beyond it.
    let query = format!(r#"SELECT * FROM public."{table}" LIMIT {}"#, SERIES_MAX + 1);
    let parameters = Vec::new();
    let request = SqlRequest {
        game: game.clone(),
        addr: peer.addr,
        client,
        user,
        query,
        parameters,
        max_staleness_ms,
        has_plain_times: false,
    };
    // Dropping the runner's future cancels the query.
    let result = match tokio::time::timeout(Duration::from_millis(timeout_ms), runner.run(request)).await {
        Ok(Ok(result)) => result,
        Ok(Err(failure)) if failure.sqlstate == UNDEFINED_TABLE => return Err(ApiError::not_found(failure.message)),
        Ok(Err(failure)) => return Err(failure.into()),
        Err(_) => return Err(ApiError::unavailable(format!("reading {table:?} exceeded timeout_ms of {timeout_ms}"))),
    };

    let mut response = body::respond(&context, exposition::encode(&game, &table, &labels, &result)?)?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    Ok(response)
}
