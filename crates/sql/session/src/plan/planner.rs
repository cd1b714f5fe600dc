//! Turns a parsed query into a logical plan over a read snapshot.
//!
//! A plain statement that fails on an unknown function or type is retried with the catalog, so a function missing from
//! the parser's `CATALOG_WORDS` still works. A statement that refers to the catalog gets a context with the catalog
//! installed. If it also reads a game table, its rewritten form is used only if it cannot be planned as written.

use std::{
    borrow::Cow,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use datafusion::{
    catalog::{CatalogProvider, MemoryCatalogProvider, MemorySchemaProvider},
    common::ParamValues,
    execution::{SessionState, context::SQLOptions},
    logical_expr::LogicalPlan,
    prelude::{SessionConfig, SessionContext},
    sql::{parser::Statement as PlannedStatement, sqlparser::ast::Statement},
};
use futures::{FutureExt, future::BoxFuture};
use galoo_node::Content;
use galoo_pgtypes::sqlstate;
use galoo_query::{
    QuerySettings,
    assumed_types::{self, Purpose},
    direct::DirectQuery,
    distributed::reads_other_nodes,
    limits, semantics,
};

use tokio::sync::OwnedSemaphorePermit;

use super::{
    SYSTEM,
    coalesce::{CoalesceOutcome, QueryKey},
    retry::Retry,
    single_player, warnings,
};
use crate::{
    SessionRequest, Shared, SnapshotScope, SqlError,
    access::{Action, DENIED, Permission},
    backend::{DirectPlan, VERIFY_ROLLUP},
    catalog::PUBLIC,
    parse::{
        Parsed,
        query::{catalog_form, reads, reads_a_game, reads_only_state, time_of},
    },
    session::{Identity, Settings},
    write::{SessionWrites, Writer},
};
use galoo_query::interrupt::interruptible;

/// A planned query, with the read snapshot that it uses.
pub struct Planned {
    pub(super) session: Arc<SessionState>,
    /// The logical plan, not yet optimized. The caller substitutes parameter values before [`super::execute`].
    pub plan: LogicalPlan,
    /// The outcome of query coalescing, or `None` if the query is not eligible.
    pub(super) coalescing: Option<CoalesceOutcome>,
    /// Present if the query reads other nodes and may take another snapshot.
    pub(super) retry: Option<Box<Retry>>,
    /// The connection's state, which receives the warnings that are known only after the last row.
    pub(super) writes: SessionWrites,
    /// Present in a [direct read](galoo_query::direct), whose session is shared and therefore cannot hold the permit.
    pub(super) direct_permit: Option<OwnedSemaphorePermit>,
}

impl Planned {
    /// Binds the query to its snapshot even if a node fails, as a cursor that is read later must be.
    pub fn without_retry(self) -> Self {
        Self { retry: None, ..self }
    }

    /// Returns the session in which the query was planned.
    pub(crate) fn session(&self) -> &SessionState {
        &self.session
    }

    /// Returns another query over the same snapshot, whose `plan` must have been derived from this one's.
    pub(crate) fn derived(&self, plan: LogicalPlan) -> Self {
        let (session, writes) = (self.session.clone(), self.writes.clone());
        Self { session, plan, coalescing: None, retry: None, writes, direct_permit: None }
    }

    /// Substitutes the values of `$1`, `$2` and so on, each in the representation that the plan expects.
    pub fn bind(&mut self, values: &ParamValues) -> Result<(), SqlError> {
        let mut values = values.clone();
        if let ParamValues::List(values) = &mut values {
            let types = self.plan.get_parameter_types()?;
            for (number, parameter) in (1..).zip(values) {
                if let Some(Some(expected)) = types.get(&format!("${number}")) {
                    parameter.value = parameter.value.cast_to(expected)?;
                }
            }
        }
        self.plan = std::mem::take(&mut self.plan).replace_params_with_values(&values)?;
        if let Some(retry) = &mut self.retry {
            retry.values = Some(values);
            retry.columns = self.plan.schema().inner().clone();
        }
        Ok(())
    }
}

/// Plans a query over a new read snapshot or that of its transaction.
///
/// `runs` must be set if the plan will be executed. The query may then instead be coalesced with identical concurrent
/// queries and share their result.
///
/// A client that may not read the game plans in a context without the game's tables. It can evaluate expressions and
/// read the catalog, and any other name is a denial (42501), whether or not such a table exists.
pub fn plan<'a>(
    shared: &'a Shared,
    identity: &'a Identity,
    settings: &'a Arc<Mutex<Settings>>,
    parsed: &'a Parsed,
    runs: bool,
) -> BoxFuture<'a, Result<Planned, SqlError>> {
    authorize_and_plan(shared, identity, settings, parsed, runs).boxed()
}

async fn authorize_and_plan(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    parsed: &Parsed,
    runs: bool,
) -> Result<Planned, SqlError> {
    let access = &identity.access;
    let read = Permission::Game(&identity.database, Action::Read);
    let names_table = || parsed.statement().is_some_and(reads_a_game);

    // Confirming a denial takes a round trip to the meta group, which a query without tables does not need.
    let (hides_game, denial) = match identity.is_game {
        false => (false, None),
        true if !access.permits(read) && !names_table() => (true, None),
        true => match access.require(read).await {
            Ok(()) => (false, None),
            Err(error) if error.code == DENIED => (true, Some(error)),
            Err(error) => return Err(error),
        },
    };

    // The game's tables are missing from a context that hides them. Report the denial instead.
    let resolved = if hides_game {
        Cow::Borrowed(parsed)
    } else {
        Writer { shared, identity, settings }.resolve_query(parsed).await?
    };
    let planned = plan_visible(shared, identity, settings, &resolved, runs, hides_game).await;
    let planned = planned.map_err(|error| match denial {
        Some(denial) if error.code == sqlstate::UNDEFINED_TABLE || error.message.contains(VERIFY_ROLLUP) => denial,
        _ => error,
    })?;
    if parsed.copy.is_some() {
        planned.check_complete()?;
    }
    Ok(planned)
}

/// Plans a query over the tables that the client may see.
async fn plan_visible(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    parsed: &Parsed,
    runs: bool,
    hides_game: bool,
) -> Result<Planned, SqlError> {
    if parsed.locks_rows && lock(settings).is_in_block() {
        let message = "FOR UPDATE and FOR SHARE are not supported in a transaction block, because rows are not locked";
        return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
            .with_hint("put the condition into the WHERE clause of the UPDATE, and check its row count"));
    }

    // Only a query that may read rows of several shards needs a snapshot that is consistent across them.
    let reads_tables = parsed.written.as_ref().is_some_and(|written| reads(written, |schema| schema != SYSTEM));
    let staleness = lock(settings).staleness();
    let is_entity_table = |name: &str| {
        let kinds = shared.backend.node().map(|node| node.catalog().entity_kinds(&identity.database));
        kinds.is_some_and(|kinds| kinds.iter().any(|kind| kind.name == name))
    };
    let reads_one_row = |statement: &Statement| single_player::reads_one_player(statement, &is_entity_table);
    let scope = match lock(settings).begin_query() {
        Some(snapshot) => SnapshotScope::Transaction(snapshot),
        None if !runs || !reads_tables || parsed.written.as_ref().is_some_and(reads_one_row) => SnapshotScope::Shard,
        None if parsed.written.as_ref().is_some_and(reads_only_state) => {
            SnapshotScope::Statement(Content::State, staleness)
        }
        None => SnapshotScope::Statement(Content::All, staleness),
    };
    let writes = lock(settings).writes().clone();
    let tables = writes.visible(parsed.statement(), runs)?;
    let is_private = tables.is_private;
    let is_in_transaction = matches!(scope, SnapshotScope::Transaction(_));
    let time_zone = lock(settings).time_zone().name().to_owned();
    let has_plain_times = lock(settings).has_plain_times;
    let as_of = parsed.as_of.as_deref().filter(|_| identity.is_game);
    let as_of_ms = as_of.map(|text| time_of(text, shared.backend.now_ms())).transpose()?;
    let access = Some(identity.access.clone());
    let request =
        SessionRequest { scope, as_of_ms, reads_tables, time_zone, has_plain_times, tables, access, hides_game };

    let is_plain = identity.is_game && !hides_game && !is_private && as_of.is_none() && parsed.rewritten.is_none();
    if let Some(query) = parsed.written.as_ref().filter(|_| is_plain && !parsed.is_large).and_then(DirectQuery::of)
        && let Some(DirectPlan { session, plan, permit }) =
            shared.backend.plan_directly(&identity.database, &request, &query, &parsed.parameter_types).await?
    {
        return Ok(Planned { session, plan, coalescing: None, retry: None, writes, direct_permit: Some(permit) });
    }

    // Coalesce before the snapshot is opened, so that it includes every write that preceded a waiting query. Private
    // tables and a transaction's snapshot make the result specific to this connection.
    let may_share = runs && reads_tables && !is_private && !is_in_transaction;
    let coalescing = match coalescing_key(parsed, identity, settings).filter(|_| may_share && !hides_game) {
        Some(key) => Some(shared.coalescer.admit(key).await),
        None => None,
    };
    if let Some(CoalesceOutcome::Shared(result)) = &coalescing {
        let session = result.session.clone();
        let plan = result.plan.clone();
        return Ok(Planned { session, plan, coalescing, retry: None, writes, direct_permit: None });
    }

    let may_retry = runs && !is_in_transaction;
    let planned = |session: Arc<SessionState>, plan: LogicalPlan| {
        let retry = (may_retry && reads_other_nodes(&session)).then(|| {
            let columns = plan.schema().inner().clone();
            Box::new(Retry {
                identity: identity.clone(),
                settings: settings.clone(),
                parsed: parsed.clone(),
                values: None,
                columns,
            })
        });
        Planned { session, plan, coalescing, retry, writes, direct_permit: None }
    };

    let context = if identity.is_game {
        shared.backend.context(&identity.database, request).await?
    } else {
        empty_context(&identity.database)?
    };
    // These tables are added only on demand, so that the database still lists none.
    if (hides_game || !identity.is_game)
        && parsed.statement().is_some_and(|query| reads(query, |schema| schema == SYSTEM))
        && let (Some(catalog), Some(tables)) =
            (context.catalog(&identity.database), shared.backend.cluster_tables(&identity.access))
    {
        catalog.register_schema(SYSTEM, tables)?;
    }
    apply_settings(&context, &identity.database, &lock(settings));

    // The game's tables keep the assumed types. If none are valid, the planning below reports the error.
    if let (Some(purpose), Some(written)) =
        (parsed.purpose.filter(|purpose| *purpose != Purpose::Query), &parsed.written)
    {
        let session = context.state();
        match assumed_types::plan(&session, written, purpose).await.map_err(SqlError::from) {
            // Only the search knows the likely name of a misspelled property.
            Err(error) if purpose == Purpose::NewQuery && error.code == sqlstate::UNDEFINED_COLUMN => {
                return Err(error);
            }
            _ => {}
        }
    }

    // If both forms of a catalog query fail, the error of the written form is the one that matches the client's text.
    if let Some(rewritten) = &parsed.rewritten {
        let session = begin_execution(shared.catalogs.install(context, identity, settings, shared).await?);
        let plan = match &parsed.written {
            Some(written) => match plan_statement(&session, written, parsed).await {
                Err(error) => plan_statement(&session, rewritten, parsed).await.map_err(|_| error)?,
                Ok(plan) => plan,
            },
            None => plan_statement(&session, rewritten, parsed).await?,
        };
        return Ok(planned(session, plan));
    }

    // A plain query is first planned without the cost of installing the catalog.
    let Some(written) = &parsed.written else {
        return Err(SqlError::new(sqlstate::INTERNAL_ERROR, "a parsed statement is empty"));
    };
    let session = begin_execution(context);
    let mut first_try = plan_cached(&session, written, parsed).await;
    if reads_tables
        && parsed.purpose == Some(Purpose::Query)
        && assumed_types::may_assume_numbers(written, first_try.as_ref().ok())
        && let Some(plan) = plan_with_numbers(&session, written, parsed).await
    {
        first_try = Ok(plan);
    }
    let error = match warnings::with_cause(&session, written, first_try).await {
        Ok(plan) => return Ok(planned(session, plan)),
        Err(error) if [sqlstate::UNDEFINED_FUNCTION, sqlstate::UNDEFINED_OBJECT].contains(&error.code) => error,
        Err(error) => return Err(error),
    };

    // The catalog may define the unknown function or type. Retry with it, as written and then rewritten.
    let context = SessionContext::new_with_state(Arc::unwrap_or_clone(session));
    let session = begin_execution(shared.catalogs.install(context, identity, settings, shared).await?);
    if let Ok(plan) = plan_statement(&session, written, parsed).await {
        return Ok(planned(session, plan));
    }
    let Some(rewritten) = catalog_form(written) else { return Err(error) };
    let plan = plan_statement(&session, &rewritten, parsed).await.map_err(|_| error)?;
    Ok(planned(session, plan))
}

/// Returns the coalescing key, or `None` if concurrent executions of this query must not share a result.
fn coalescing_key(parsed: &Parsed, identity: &Identity, settings: &Mutex<Settings>) -> Option<QueryKey> {
    let text =
        parsed.identity.as_deref().filter(|_| identity.is_game && parsed.as_of.is_none() && parsed.tag == "SELECT")?;
    let settings = lock(settings);
    Some(QueryKey {
        // Sessions with one user name can have different keys, and so see different rows of the system tables.
        user: format!("{}: {}", identity.access.principal(), identity.user),
        database: identity.database.clone(),
        text: text.to_owned(),
        rewrites: settings.rewrites(),
        time_zone: settings.time_zone(),
        has_plain_times: settings.has_plain_times,
        staleness: Some(settings.staleness()).filter(|staleness| !staleness.age_max.is_zero()),
    })
}

fn lock(settings: &Mutex<Settings>) -> MutexGuard<'_, Settings> {
    settings.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the session state out of `context` and sets the statement's start time. Avoids cloning the state, which is a
/// large part of a short query's cost.
fn begin_execution(context: SessionContext) -> Arc<SessionState> {
    let state = context.state_ref();
    drop(context);
    let mut session = Arc::try_unwrap(state).map_or_else(|shared| shared.read().clone(), |own| own.into_inner());
    session.mark_start_execution();
    Arc::new(session)
}

/// Plans a statement, or reuses its cached plan if that is still valid.
async fn plan_cached(session: &SessionState, statement: &Statement, parsed: &Parsed) -> Result<LogicalPlan, SqlError> {
    let Some(cache) = &parsed.cache else { return plan_statement(session, statement, parsed).await };
    if let Some(plan) = cache.load(session).await {
        return Ok(plan);
    }
    let plan = plan_statement(session, statement, parsed).await?;
    cache.store(session, &PlannedStatement::Statement(Box::new(statement.clone())), &plan).await;
    Ok(plan)
}

/// Plans a statement again with numeric types for the text columns that it treats as numbers.
async fn plan_with_numbers(session: &Arc<SessionState>, statement: &Statement, parsed: &Parsed) -> Option<LogicalPlan> {
    let search = {
        let (session, statement) = (session.clone(), statement.clone());
        async move { assumed_types::plan(&session, &statement, Purpose::Query).await.map(drop) }
    };
    interruptible(search).await.ok()?;
    plan_statement(session, statement, parsed).await.ok()
}

async fn plan_statement(
    session: &SessionState,
    statement: &Statement,
    parsed: &Parsed,
) -> Result<LogicalPlan, SqlError> {
    let statement = statement.clone();
    let plan = if !parsed.is_large {
        semantics::plan_with_parameters(session, statement, &parsed.parameter_types).await?
    } else {
        let session = session.clone();
        let types = parsed.parameter_types.clone();
        interruptible(async move { semantics::plan_with_parameters(&session, statement, &types).await }).await?
    };
    SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false).verify_plan(&plan)?;
    Ok(plan)
}

/// Makes unqualified names resolve to the game's tables, whatever the context's defaults are, and applies the session
/// settings.
fn apply_settings(context: &SessionContext, database: &str, settings: &Settings) {
    let state = context.state_ref();
    let mut state = state.write();
    let options = state.config_mut().options_mut();
    if !settings.rewrites() {
        // This fails harmlessly in a database that is not a game, which has no such option.
        let _ = options.set("galoo.rewrite", "false");
    }
    let _ = options.set("galoo.time_zone", settings.time_zone().name());
    let catalog = &mut options.catalog;
    catalog.default_catalog = database.to_owned();
    catalog.default_schema = PUBLIC.to_owned();
}

/// Creates the context of a database that has no tables.
fn empty_context(database: &str) -> Result<SessionContext, SqlError> {
    let context = SessionContext::new_with_config(SessionConfig::new().with_option_extension(QuerySettings::default()));
    semantics::install(&mut context.state_ref().write())?;
    limits::install(&mut context.state_ref().write())?;
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(PUBLIC, Arc::new(MemorySchemaProvider::new()))?;
    context.register_catalog(database, Arc::new(catalog));
    Ok(context)
}
