//! Runs one statement in a session of its own, with cell values as parameters and JSON text as the result.
//!
//! The statement has the limits, snapshot and errors that it would have on a Postgres connection, and a write is
//! committed before the result is returned.

mod parameters;
pub(crate) mod rows;

use std::sync::{Arc, Mutex, PoisonError};

use futures::StreamExt;
use galoo_pgtypes::sqlstate;
use galoo_proto::value::Value;
use galoo_query::limits::Grammar;
use tokio::{sync::Semaphore, time::Instant};

use self::rows::JsonRows;
use crate::{
    Columns, QueryCaller, Shared, SqlError,
    access::{Access, run_command},
    cancel::{canceled, until},
    parse::{self, Kind, Parsed, Statement},
    plan,
    session::{Identity, MAX_STALENESS, Scope, Settings},
    write::Writer,
};

/// Runs SQL for clients that receive JSON.
pub struct JsonQueries {
    shared: Shared,
    /// One permit per session that the limits allow.
    sessions: Semaphore,
}

/// A statement and its sender.
pub struct JsonStatement {
    /// The client, which has been authenticated.
    pub caller: QueryCaller,
    /// The text of one statement.
    pub text: String,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<Value>,
    /// The value of `galoo.max_staleness`, in milliseconds.
    pub max_staleness_ms: u64,
    /// Whether the statement was stored when event times had the type `timestamp`.
    pub has_plain_times: bool,
}

impl JsonQueries {
    /// Creates the interface.
    pub fn new(shared: Shared) -> Self {
        Self { sessions: Semaphore::new(shared.limits.connections_max), shared }
    }

    /// Runs a statement and returns `{"columns":[{"name":...,"type":...}],"rows":[[...]]}`. Both are empty for a
    /// statement that is not a query.
    ///
    /// If `interrupted` resolves or a permission is revoked before the commit begins, the statement fails.
    pub async fn run(
        &self,
        request: &JsonStatement,
        interrupted: impl Future<Output = SqlError>,
    ) -> Result<String, SqlError> {
        let shared = &self.shared;
        let caller = &request.caller;
        let _session = self.sessions.try_acquire().map_err(|_| {
            SqlError::new(
                sqlstate::TOO_MANY_CONNECTIONS,
                format!("too many statements: the limit is {}", shared.limits.connections_max),
            )
        })?;

        caller.access.connect(&caller.game).await?;
        if !shared.backend.games().contains(&caller.game) {
            return Err(SqlError::new(
                sqlstate::INVALID_CATALOG_NAME,
                format!("game {:?} does not exist", caller.game),
            ));
        }

        let statement = parse::statement_in(&request.text, Grammar::of_saved(!request.has_plain_times))?;
        let kind = &statement.kind;
        let (expected, actual) = (statement.parameter_count, request.parameters.len());
        if expected != actual {
            let message = format!("the statement has {expected} parameters, but {actual} were given");
            return Err(SqlError::new(sqlstate::UNDEFINED_PARAMETER, message));
        }

        let (slot, mut cancels) =
            shared.activity.register(&caller.access.principal(), &caller.user, &caller.game, caller.addr);
        slot.begin_statement(&statement.shown(), "http".to_owned());
        let identity = Identity {
            user: caller.user.clone(),
            database: caller.game.clone(),
            is_game: true,
            pid: slot.pid,
            access: caller.access.clone(),
        };
        let timeout = shared.limits.statement_timeout;
        let mut settings = Settings::of_stored_sql(!request.has_plain_times);
        settings.set(Scope::Session, "statement_timeout", &timeout.as_millis().to_string())?;
        settings.set(Scope::Session, MAX_STALENESS, &request.max_staleness_ms.to_string())?;
        settings.note_statement(kind);
        let settings = Arc::new(Mutex::new(settings));
        let session = Writer { shared, identity: &identity, settings: &settings };

        let deadline = (!timeout.is_zero()).then(|| Instant::now() + timeout);
        let work = Box::pin(execute(session, &statement, &request.parameters));
        let interrupted = async {
            tokio::select! {
                error = interrupted => error,
                error = caller.access.revoked() => error,
            }
        };
        let mut result = tokio::select! {
            biased;
            _ = cancels.changed() => Err(canceled("user request")),
            () = until(deadline) => Err(canceled("statement timeout")),
            error = interrupted => Err(match kind {
                // These take effect without a commit, so they may already have done so.
                Kind::Define(_) | Kind::User(_) | Kind::Pipe(_) | Kind::Ingest(_) | Kind::Export(_) => {
                    SqlError { code: sqlstate::STATEMENT_COMPLETION_UNKNOWN, ..error }
                }
                _ => error,
            }),
            result = work => result,
        }
        .map_err(|error| session.interrupted(error))?;

        if matches!(kind, Kind::Write(_)) {
            // An interrupted commit could store only some of the events.
            Box::pin(session.commit()).await?;
        }
        let warnings = settings.lock().unwrap_or_else(PoisonError::into_inner).writes().take_warnings();
        if !warnings.is_empty() {
            let warnings: serde_json::Value = warnings.into_iter().map(|warning| warning.message).collect();
            // The result is an object, which gets one more member.
            result.insert_str(result.len() - 1, &format!(r#","warnings":{warnings}"#));
        }
        Ok(result)
    }
}

/// Runs a statement up to its commit.
async fn execute(session: Writer<'_>, statement: &Statement, values: &[Value]) -> Result<String, SqlError> {
    let Writer { shared, identity, settings } = session;
    Access::admit(identity, &statement.kind).await?;
    match &statement.kind {
        Kind::Query(parsed) => return Box::pin(query(session, parsed, values)).await,
        Kind::Write(write) if !write.is_copy() => {
            // Without the types of its other parameters the statement may have no plan. Running it reports real errors.
            let plan = if parameters::need_inference(values) { session.describe(write).await.ok() } else { None };
            let values = parameters::convert(values, plan.as_ref())?;
            drop(plan);
            session.run(write, values.as_ref()).await?;
        }
        Kind::Define(_) | Kind::User(_) | Kind::Pipe(_) | Kind::Ingest(_) | Kind::Export(_) => {
            run_command(shared, identity, settings, statement).await?;
        }
        Kind::Refused(error) => return Err(error.clone()),
        _ => return Err(needs_session()),
    }
    Ok(r#"{"columns":[],"rows":[]}"#.to_owned())
}

fn needs_session() -> SqlError {
    let message =
        "transaction blocks, settings, PREPARE, cursors and COPY with STDIN or STDOUT require the Postgres protocol";
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
}

async fn query(session: Writer<'_>, parsed: &Parsed, values: &[Value]) -> Result<String, SqlError> {
    let Writer { shared, identity, settings } = session;
    let parsed = parsed.clone().with_parameter_types(values.iter().map(parameters::declared_type).collect());
    if parsed.copy.is_some() {
        return Err(needs_session());
    }
    let mut planned = plan::plan(shared, identity, settings, &parsed, true).await?;
    if let Some(values) = parameters::convert(values, Some(&planned.plan))? {
        planned.bind(&values)?;
    }
    planned.queue_warnings();
    let rows_max = if parsed.is_of_catalog() { usize::MAX } else { shared.limits.rows_max };
    let mut rows = JsonRows::new(Columns::of_query(&planned.plan, &parsed), rows_max);
    let mut batches = plan::execute(shared, planned).await?;
    while let Some(batch) = batches.next().await {
        rows.push(&batch?)?;
    }
    Ok(rows.finish())
}
