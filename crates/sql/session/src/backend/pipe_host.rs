//! The [`Host`] of a node's pipes: the SQL of alerts and schedules, and the files of sinks.

mod occurrence;

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    logical_expr::{Expr, LogicalPlan},
};
use futures::StreamExt;
use galoo_pgtypes::sqlstate;
use galoo_pipes::{Host, Occurrence, QueryLimits, QueryRows, RunFailure, RunOutput};
use galoo_query::assumed_types::Purpose;
use galoo_query::limits::Grammar;
use object_store::{ObjectStoreExt, path::Path};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::{runtime::Handle, task::JoinSet};

use super::{
    NodeSql,
    destinations::{self, ExportDir},
};
use crate::{
    Activity, Columns, PgLimits, Shared, SqlBackend, SqlError,
    access::{Access, Principal},
    boxed::forward_async,
    cancel::canceled,
    json_query::rows::JsonRows,
    parse::{self, Parsed},
    plan,
    session::{Identity, MAX_STALENESS, Scope, Settings},
};

/// The user and application name of an alert's query in the activity views.
const ALERT_USER: &str = "alert";

/// Returns the host of a node's pipes. Queries run on `threads`, within the node's limits for queries.
pub fn pipe_host(sql: Arc<NodeSql>, activity: Arc<Activity>, limits: PgLimits, threads: Handle) -> Arc<dyn Host> {
    let shared = Arc::new(Shared::new(sql.clone(), activity, limits));
    Arc::new(PipeHost { sql, shared, threads })
}

struct PipeHost {
    sql: Arc<NodeSql>,
    shared: Arc<Shared>,
    threads: Handle,
}

impl PipeHost {
    async fn open(&self, location: &str) -> Result<ExportDir, String> {
        let location = location.to_owned();
        let copies = self.sql.copies.clone();
        // Opening syncs directories or loads root certificates.
        let opened = galoo_node::blocking(move || destinations::open(&location, &copies)).await;
        let opened = opened.map_err(|error| error.to_string())?;
        opened.map_err(|error| message(error).replacen("COPY TO", "location", 1))
    }

    /// Implements [`Host::query`].
    async fn run_query(&self, game: &str, sql: &str, limits: QueryLimits) -> Result<QueryRows, String> {
        let shared = self.shared.clone();
        let game = game.to_owned();
        let sql = sql.to_owned();
        let work = Box::pin(async move { run(&shared, game, &sql, limits).await });
        // Dropping the set aborts the query.
        let mut task = JoinSet::new();
        task.spawn_on(self.sql.share().run(None, work), &self.threads);
        match tokio::time::timeout(limits.timeout, task.join_next()).await {
            Ok(Some(Ok(result))) => result.map_err(message),
            Ok(_) => Err("the query ended abnormally".to_owned()),
            Err(_) => Err(format!("the query did not finish within {} ms", limits.timeout.as_millis())),
        }
    }

    /// Implements [`Host::write_file`].
    async fn put_file(&self, location: &str, path: &str, contents: Vec<u8>) -> Result<(), String> {
        let dir = self.open(location).await?;
        if dir.uri.starts_with("file://") {
            self.sql.check_capacity().map_err(message)?;
        }
        let path = Path::parse(format!("{}/{path}", dir.path)).map_err(|error| error.to_string())?;
        dir.store.put(&path, contents.into()).await.map(drop).map_err(|error| error.to_string())
    }
}

impl Host for PipeHost {
    forward_async!(
        fn query<'a, 'b>(game: &'a str, sql: &'b str, limits: QueryLimits) -> Result<QueryRows, String>
        => PipeHost::run_query
    );

    forward_async!(
        fn run_occurrence(occurrence: Occurrence) -> Result<RunOutput, RunFailure> => PipeHost::spawn_occurrence
    );

    forward_async!(
        fn write_file<'a, 'b>(location: &'a str, path: &'b str, contents: Vec<u8>) -> Result<(), String>
        => PipeHost::put_file
    );
}

fn message(error: SqlError) -> String {
    match error.hint {
        Some(hint) => format!("{}; {hint}", error.message),
        None => error.message,
    }
}

/// Runs a query as a session that operators can see and cancel.
async fn run(shared: &Shared, game: String, sql: &str, limits: QueryLimits) -> Result<QueryRows, SqlError> {
    if !shared.backend.games().contains(&game) {
        return Err(SqlError::new(sqlstate::INVALID_CATALOG_NAME, format!("game {game:?} does not exist")));
    }
    let (slot, mut cancels) =
        shared.activity.register(&Principal::Trusted, ALERT_USER, &game, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
    slot.begin_statement(&crate::access::without_secrets(sql), ALERT_USER.to_owned());
    // `CREATE ALERT` has checked that the query reads nothing that is hidden from its creator.
    let identity = Identity {
        user: ALERT_USER.to_owned(),
        database: game,
        is_game: true,
        pid: slot.pid,
        access: Access::unchecked(),
    };
    let query = parse_select(sql, Grammar::of_saved(limits.has_zoned_times))?;
    tokio::select! {
        _ = cancels.changed() => Err(canceled("user request")),
        result = Box::pin(select(shared, &identity, query, limits)) => result,
    }
}

/// Loads the query of an alert.
fn parse_select(sql: &str, grammar: Grammar) -> Result<Parsed, SqlError> {
    parse::select(sql, grammar, || {
        SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, "the query of an alert must be a SELECT")
    })
}

/// Rejects `pg_cancel_backend`, the only function with an effect outside its session.
fn check_functions(plan: &LogicalPlan) -> Result<(), SqlError> {
    let is_cancel = |expr: &Expr| Ok(matches!(expr, Expr::ScalarFunction(call) if call.name() == "pg_cancel_backend"));
    let mut cancels = false;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            cancels |= expr.exists(is_cancel)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    if cancels {
        Err(SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, "the query of an alert cannot call pg_cancel_backend"))
    } else {
        Ok(())
    }
}

async fn select(
    shared: &Shared,
    identity: &Identity,
    query: Parsed,
    limits: QueryLimits,
) -> Result<QueryRows, SqlError> {
    let parsed = query.of_alert(Purpose::Stored);
    let mut settings = Settings::of_stored_sql(limits.has_zoned_times);
    settings.set(Scope::Session, MAX_STALENESS, &limits.max_staleness.as_millis().to_string())?;
    let planned = plan::plan(shared, identity, &Arc::new(Mutex::new(settings)), &parsed, true).await?;
    check_functions(&planned.plan)?;
    let mut rows = JsonRows::new(Columns::of_query(&planned.plan, &parsed), limits.rows_max);
    let mut batches = plan::execute(shared, planned).await?;
    let mut rows_left = limits.rows_max;
    let mut is_truncated = false;
    while !is_truncated && let Some(batch) = batches.next().await {
        let batch = batch?;
        let taken = batch.num_rows().min(rows_left);
        rows.push(&batch.slice(0, taken))?;
        (rows_left, is_truncated) = (rows_left - taken, taken < batch.num_rows());
    }
    objects(&rows.finish(), is_truncated, limits.bytes_max)
}

/// Converts the text of [`JsonRows`] to one object per row. The values keep their text, so numbers keep their digits.
fn objects(text: &str, is_truncated: bool, bytes_max: usize) -> Result<QueryRows, SqlError> {
    #[derive(Deserialize)]
    struct Column<'a> {
        #[serde(borrow)]
        name: &'a RawValue,
        r#type: String,
    }
    #[derive(Deserialize)]
    struct Table<'a> {
        #[serde(borrow)]
        columns: Vec<Column<'a>>,
        #[serde(borrow)]
        rows: Vec<Vec<&'a RawValue>>,
    }
    let table: Table<'_> = serde_json::from_str(text).map_err(|error| {
        SqlError::new(sqlstate::INTERNAL_ERROR, format!("failed to encode the result as JSON: {error}"))
    })?;
    let sole_boolean = match (table.columns.as_slice(), table.rows.as_slice()) {
        ([column], [row]) if column.r#type == "boolean" && !is_truncated => {
            row.first().map(|value| value.get() == "true")
        }
        _ => None,
    };
    let mut rows = Vec::new();
    let mut bytes = 0;
    for row in &table.rows {
        let members = table.columns.iter().zip(row).map(|(column, value)| format!("{}:{value}", column.name));
        let object = format!("{{{}}}", members.collect::<Vec<_>>().join(","));
        bytes += object.len();
        if bytes > bytes_max {
            break;
        }
        rows.push(object);
    }
    Ok(QueryRows { is_truncated: is_truncated || rows.len() < table.rows.len(), rows, sole_boolean })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_select_is_accepted() {
        for query in ["SELECT 1", "WITH t AS (SELECT 1) SELECT * FROM t", "VALUES (1)"] {
            assert!(parse_select(query, Grammar::Current).is_ok(), "{query}");
        }
        for other in [
            "INSERT INTO events (player_id) VALUES ('a')",
            "WITH t AS (DELETE FROM prices RETURNING *) SELECT * FROM t",
            "SELECT 1 INTO t",
            "SELECT 1; DROP VIEW v",
            "DROP ROLLUP r",
            "CREATE USER a PASSWORD 'b'",
            "COPY events TO 'directory'",
            "COPY events TO STDOUT",
            "EXPLAIN SELECT 1",
            "SET statement_timeout = 0",
            "",
        ] {
            assert!(parse_select(other, Grammar::Current).is_err(), "{other}");
        }
    }

    #[test]
    fn rows_become_objects_within_the_byte_limit() {
        let text = r#"{"columns":[{"name":"a\"","type":"numeric"},{"name":"b","type":"text"}],
            "rows":[[1.10,"x"],[2,null]]}"#;
        let all = objects(text, false, 100).unwrap();
        assert_eq!(all.rows, [r#"{"a\"":1.10,"b":"x"}"#, r#"{"a\"":2,"b":null}"#]);
        assert!(!all.is_truncated);
        let first = objects(text, false, 25).unwrap();
        assert_eq!((first.rows.len(), first.is_truncated), (1, true));
    }

    #[test]
    fn sole_boolean_requires_a_single_boolean_cell() {
        let value = |kind: &str, rows: &str| {
            let text = format!(r#"{{"columns":[{{"name":"a","type":"{kind}"}}],"rows":[{rows}]}}"#);
            objects(&text, false, 100).unwrap().sole_boolean
        };
        assert_eq!(value("boolean", "[true]"), Some(true));
        assert_eq!(value("boolean", "[false]"), Some(false));
        assert_eq!(value("boolean", "[null]"), Some(false));
        assert_eq!(value("boolean", "[false],[false]"), None);
        assert_eq!(value("jsonb", "[false]"), None);
    }
}
