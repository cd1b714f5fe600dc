//! Parses, plans and executes queries with DataFusion.
//!
//! Statements are parsed in the Postgres dialect. A plain statement, which does not refer to the catalog, goes to
//! DataFusion unchanged except for the names of unnamed columns and `LIKE` escapes. If it fails on an unknown function
//! or type, it is retried with the catalog, so a function missing from `catalog::CATALOG_WORDS` still works.
//!
//! A statement that refers to the catalog gets a context with the catalog installed, and the rewrites of
//! `datafusion-pg-catalog` where needed. The rewrite that replaces correlated subqueries with null is excluded, because
//! a query must return the correct result or an error. A statement that reads a game table is rewritten only if it
//! cannot be planned as written.

mod cache;
pub(crate) mod coalesce;
mod cooperative;
mod names;
mod rewrite;
mod single_player;
mod warnings;

use std::{
    ops::ControlFlow,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use datafusion::{
    arrow::{
        array::RecordBatch,
        compute::kernels::cast_utils::{parse_interval_month_day_nano, string_to_timestamp_nanos},
    },
    catalog::{CatalogProvider, MemoryCatalogProvider, MemorySchemaProvider},
    common::{ParamValues, tree_node::TreeNodeRecursion},
    error::DataFusionError,
    execution::{SendableRecordBatchStream, SessionState, context::SQLOptions},
    logical_expr::LogicalPlan,
    physical_plan::stream::RecordBatchStreamAdapter,
    prelude::{SessionConfig, SessionContext},
    sql::{
        parser::Statement as PlannedStatement,
        sqlparser::{
            ast::{Query, SetExpr, Statement, visit_relations},
            parser::ParserError,
            tokenizer::Token,
        },
    },
};
use datafusion_pg_catalog::sql::{
    PostgresCompatibilityParser,
    rules::{
        AliasDuplicatedProjectionRewrite, CurrentUserVariableToSessionUserFunctionCall, FixArrayLiteral,
        FixVersionColumnName, PrependUnqualifiedPgTableName, ResolveUnqualifiedIdentifier, RewriteArrayAnyAllOperation,
        RewritePgCatalogOperator, RewriteRegCastToSubquery, SqlStatementRewriteRule, StripCallableQualifier,
        StripCollate,
    },
};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use galoo_pgtypes::Type;
use galoo_query::{QuerySettings, limits, semantics};
use tokio::time::timeout;

pub use self::names::OutputNames;
use self::{
    cache::PlanCache,
    coalesce::{CoalesceOutcome, QueryKey, SharedResult},
};
use crate::{
    SessionRequest, Shared, SnapshotScope, SqlError,
    access::{Action, DENIED, Permission, without_quoted_secret},
    backend::VERIFY_ROLLUP,
    catalog::{self, PUBLIC, information_schema::INFORMATION_SCHEMA},
    copy::Copy,
    error::read_only,
    session::{Identity, Settings},
    statement::{RawStatement, split},
};

/// Maximum size of a result that coalesced queries share. For a larger result, the waiting queries run again.
const SHARED_BYTES_MAX: usize = 1 << 20;
/// A result is shared only if it completes within this time after its first batch.
const SHARED_WAIT_MAX: Duration = Duration::from_millis(100);

/// The schema of the system tables.
pub(crate) const SYSTEM: &str = "galoo";

/// A parsed query.
#[derive(Debug, Clone)]
pub struct Parsed {
    /// The SQL text of the query.
    pub text: String,
    /// The statement as written, or `None` if only the rewritten form can be used.
    written: Option<Statement>,
    /// The statement after the catalog rewrites, or `None` if it does not refer to the catalog.
    rewritten: Option<Statement>,
    pub(crate) names: OutputNames,
    /// The parameters that are cast to `oid[]`.
    pub oid_lists: Vec<String>,
    /// The command tag, without a row count.
    pub tag: &'static str,
    /// The `AS OF` time as written, or `None` to read the current state.
    as_of: Option<String>,
    /// The output options, if the query is part of a `COPY ... TO STDOUT`.
    pub copy: Option<Copy>,
    /// Whether the text alone identifies the query: it has no parameters and does not refer to the catalog.
    is_self_contained: bool,
    /// The plan cache, if this is a named prepared statement.
    cache: Option<PlanCache>,
    /// The parameter types that the client declared.
    parameter_types: Vec<Option<Type>>,
}

impl Parsed {
    /// Enables plan caching, if the query is a `SELECT`.
    pub fn prepared(self) -> Self {
        Self { cache: (self.tag == "SELECT").then(PlanCache::default), ..self }
    }

    /// Sets the types that the client declared for `$1`, `$2` and so on. Other parameters take their types from their use.
    pub fn with_parameter_types(self, parameter_types: Vec<Option<Type>>) -> Self {
        Self { parameter_types, ..self }
    }

    /// Whether the query is planned only in its rewritten form, as queries that read only the catalog are.
    pub fn is_of_catalog(&self) -> bool {
        self.rewritten.is_some() && self.written.is_none()
    }

    /// Returns the coalescing key, or `None` if concurrent executions of this query must not share a result.
    fn coalescing_key(&self, identity: &Identity, settings: &Arc<Mutex<Settings>>) -> Option<QueryKey> {
        let is_self_contained =
            self.is_self_contained && self.copy.is_none() && self.as_of.is_none() && self.tag == "SELECT";
        let settings = settings.lock().unwrap_or_else(PoisonError::into_inner);
        (is_self_contained && identity.is_game).then(|| QueryKey {
            // Sessions with one user name can have different keys, and so see different rows of the system tables.
            user: format!("{}: {}", identity.access.principal(), identity.user),
            database: identity.database.clone(),
            text: self.text.clone(),
            rewrites: settings.rewrites(),
            time_zone: settings.time_zone(),
        })
    }
}

/// A planned query, with the read snapshot that it uses.
pub struct Planned {
    session: Arc<SessionState>,
    /// The logical plan, not yet optimized. The caller substitutes parameter values before [`execute`].
    pub plan: LogicalPlan,
    /// The outcome of query coalescing, or `None` if the query is not eligible.
    coalescing: Option<CoalesceOutcome>,
}

impl Planned {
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
        Ok(())
    }
}

/// Parses one statement, and rejects it if it is not a query.
pub fn parse(piece: &RawStatement) -> Result<Parsed, SqlError> {
    parse_query(piece).map_err(|error| without_quoted_secret(error, &piece.text))
}

fn parse_query(piece: &RawStatement) -> Result<Parsed, SqlError> {
    if matches!(piece.tokens.first(), Some(Token::Word(word)) if word.value.eq_ignore_ascii_case("copy")) {
        let (query, copy) = Copy::parse(&piece.text)?;
        let query = split(&query)?.into_iter().next();
        let query = query.map(|query| RawStatement { as_of: query.as_of.or_else(|| piece.as_of.clone()), ..query });
        let query = query.ok_or_else(|| SqlError::new("42601", "syntax error: COPY needs a query"))?;
        return Ok(Parsed { copy: Some(copy), tag: "COPY", ..parse(&query)? });
    }
    let text = piece.text.clone();
    let as_of = piece.as_of.clone();
    as_of.as_deref().map(|text| time_of(text, 0)).transpose()?;
    let written = single(statements_in(&text).map_err(SqlError::from));
    match &written {
        Ok(statement) => limits::check_syntax(statement)?,
        // The catalog's parser may still accept the statement, and it rewrites the tree before it can be checked.
        Err(error) if !limits::is_shallow(&piece.tokens) => return Err(error.clone()),
        Err(_) => {}
    }
    if !catalog::is_named_in(&piece.tokens) {
        let mut written = written?;
        rewrite::apply_to_plain(&mut written);
        let names = names::prepare(&mut written);
        let tag = check(&mut written)?;
        return Ok(Parsed {
            text,
            written: Some(written),
            rewritten: None,
            names,
            oid_lists: Vec::new(),
            tag,
            as_of,
            copy: None,
            is_self_contained: !piece.tokens.iter().any(|token| matches!(token, Token::Placeholder(_))),
            cache: None,
            parameter_types: Vec::new(),
        });
    }
    let (rewritten, own_names, tag) = for_catalog(&text)?;
    let oid_lists = rewrite::oid_lists(&rewritten);
    let mut written = written.ok();
    if let Some(written) = &mut written {
        rewrite::apply_to_plain(written);
    }
    let names = written.as_mut().map_or(own_names, names::prepare);
    if let Some(written) = &mut written {
        check(written)?;
    }
    let written = written.filter(|written| {
        let reads_nothing = visit_relations(written, |_| ControlFlow::Break(())).is_continue();
        (reads_a_game(written) || reads_nothing) && !catalog::casts_to_oid(&piece.tokens)
    });
    Ok(Parsed {
        text,
        written,
        rewritten: Some(rewritten),
        names,
        oid_lists,
        tag,
        as_of,
        copy: None,
        is_self_contained: false,
        cache: None,
        parameter_types: Vec::new(),
    })
}

/// Rewrites the Postgres syntax that DataFusion lacks in a non-catalog query, currently `LIKE ... ESCAPE`.
pub fn plain_form(mut query: Box<Query>) -> Box<Query> {
    rewrite::apply_to_plain(query.as_mut());
    query
}

/// Parses an `AS OF` value into Unix milliseconds. It is either a timestamp, in UTC by default, or an offset from
/// `now_ms`, such as `-5 minutes`.
pub(crate) fn time_of(text: &str, now_ms: i64) -> Result<i64, SqlError> {
    let invalid = || {
        SqlError::new(
            "22007",
            format!("invalid AS OF value {text:?}: expected a timestamp or an offset such as '-5 minutes'"),
        )
    };
    let Some(ago) = text.trim().strip_prefix('-') else {
        return Ok(string_to_timestamp_nanos(text.trim()).map_err(|_| invalid())?.div_euclid(1_000_000));
    };
    let ago = parse_interval_month_day_nano(ago).ok().filter(|ago| ago.months == 0).ok_or_else(invalid)?;
    let ago_ms = i64::from(ago.days) * 86_400_000 + ago.nanoseconds / 1_000_000;
    Ok(now_ms - ago_ms)
}

/// Parses SQL in the Postgres dialect, in bounded time.
pub(crate) fn statements_in(sql: &str) -> Result<Vec<Statement>, ParserError> {
    limits::parser(sql)?.parse_statements()
}

fn for_catalog(text: &str) -> Result<(Statement, OutputNames, &'static str), SqlError> {
    let mut statement = single(compatible(text))?;
    rewrite::apply(&mut statement);
    if let Some(name) = rewrite::function_of_a_query(&statement) {
        return Err(SqlError::new("0A000", format!("{name}(subquery) is not supported by galoo")));
    }
    let names = names::prepare(&mut statement);
    let tag = check(&mut statement)?;
    Ok((statement, names, tag))
}

/// Whether a statement reads a relation outside the catalog.
fn reads_a_game(statement: &Statement) -> bool {
    reads(statement, |_| true)
}

/// Whether a statement reads a relation outside the catalog that is unqualified or in a schema that `counts` accepts.
fn reads(statement: &Statement, counts: impl Fn(&str) -> bool) -> bool {
    visit_relations(statement, |name| {
        let parts: Vec<String> = name.0.iter().map(|part| part.to_string().replace('"', "")).collect();
        let is_catalog = match parts.as_slice() {
            [table] => table.starts_with("pg_"),
            [.., schema, _] => schema == "pg_catalog" || schema == INFORMATION_SCHEMA || !counts(schema),
            [] => true,
        };
        if is_catalog { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .is_break()
}

/// Parses SQL with the rewrites of `datafusion-pg-catalog`.
///
/// That crate's parser recognizes some complete queries of tools such as psql and substitutes its own, which are used
/// unchanged. For all other queries its rules are applied here, so that one of them can be left out.
fn compatible(sql: &str) -> Result<Vec<Statement>, SqlError> {
    static PARSER: OnceLock<PostgresCompatibilityParser> = OnceLock::new();
    static RULES: OnceLock<Vec<Box<dyn SqlStatementRewriteRule>>> = OnceLock::new();
    let parser = PARSER.get_or_init(PostgresCompatibilityParser::new);
    limits::check_parse_time(sql)?;
    let substituted = parser.parse(sql)?;
    let Ok(written) = statements_in(sql) else { return Ok(substituted) };
    let texts = |statements: &[Statement]| statements.iter().map(ToString::to_string).collect::<Vec<_>>();
    let by_rules: Vec<Statement> = written.iter().cloned().map(|statement| parser.rewrite(statement)).collect();
    if texts(&by_rules) != texts(&substituted) {
        return Ok(substituted);
    }
    let rules = RULES.get_or_init(rules);
    let apply = |mut statement: Statement| {
        rewrite::name_functions(&mut statement);
        rules.iter().fold(statement, |statement, rule| rule.rewrite(statement))
    };
    Ok(written.into_iter().map(apply).collect())
}

/// Returns the rules of `datafusion-pg-catalog` in their original order, without `RemoveSubqueryFromProjection`, which
/// replaces subqueries with null.
fn rules() -> Vec<Box<dyn SqlStatementRewriteRule>> {
    vec![
        Box::new(AliasDuplicatedProjectionRewrite),
        Box::new(ResolveUnqualifiedIdentifier),
        Box::new(RewriteArrayAnyAllOperation),
        Box::new(PrependUnqualifiedPgTableName),
        Box::new(StripCallableQualifier),
        Box::new(FixArrayLiteral),
        Box::new(CurrentUserVariableToSessionUserFunctionCall),
        Box::new(StripCollate),
        Box::new(RewritePgCatalogOperator),
        Box::new(RewriteRegCastToSubquery::new()),
        Box::new(FixVersionColumnName),
    ]
}

fn single(statements: Result<Vec<Statement>, SqlError>) -> Result<Statement, SqlError> {
    let mut statements = statements?;
    match (statements.pop(), statements.is_empty()) {
        (Some(statement), true) => Ok(statement),
        _ => Err(SqlError::new("42601", "syntax error: expected exactly one statement")),
    }
}

/// Returns the command tag, or an error if the statement writes or is not a query.
fn check(statement: &mut Statement) -> Result<&'static str, SqlError> {
    match statement {
        Statement::Query(query) => {
            check_query(query)?;
            // Every statement reads an immutable snapshot, so row locks have no effect.
            query.locks.clear();
            Ok("SELECT")
        }
        Statement::Explain { statement, .. } => {
            check(statement)?;
            Ok("EXPLAIN")
        }
        Statement::ExplainTable { .. } => Ok("EXPLAIN"),
        Statement::Insert(_) => Err(read_only("INSERT")),
        Statement::Update(_) => Err(read_only("UPDATE")),
        Statement::Delete(_) => Err(read_only("DELETE")),
        other => {
            let text = other.to_string();
            let word = text.split_whitespace().next().unwrap_or_default();
            Err(SqlError::new("0A000", format!("{word} is not supported by galoo")))
        }
    }
}

fn check_query(query: &Query) -> Result<(), SqlError> {
    for with in query.with.iter().flat_map(|with| &with.cte_tables) {
        check_query(&with.query)?;
    }
    check_body(&query.body)
}

fn check_body(body: &SetExpr) -> Result<(), SqlError> {
    match body {
        SetExpr::Select(select) if select.into.is_some() => Err(read_only("SELECT INTO")),
        SetExpr::Select(_) | SetExpr::Values(_) | SetExpr::Table(_) => Ok(()),
        SetExpr::Query(query) => check_query(query),
        SetExpr::SetOperation { left, right, .. } => check_body(left).and_then(|()| check_body(right)),
        SetExpr::Insert(_) => Err(read_only("INSERT")),
        SetExpr::Update(_) => Err(read_only("UPDATE")),
        SetExpr::Delete(_) => Err(read_only("DELETE")),
        SetExpr::Merge(_) => Err(read_only("MERGE")),
    }
}

/// Plans a query over a new read snapshot or that of its transaction.
///
/// `runs` must be set if the plan will be executed. The query may then instead be coalesced with identical concurrent
/// queries and share their result.
///
/// A client that may not read the game plans in a context without the game's tables. It can evaluate expressions and
/// read the catalog, and any other name is a denial (42501), whether or not such a table exists.
pub async fn plan(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    parsed: &Parsed,
    runs: bool,
) -> Result<Planned, SqlError> {
    let (access, read) = (&identity.access, Permission::Game(&identity.database, Action::Read));
    let names_table = || parsed.written.as_ref().or(parsed.rewritten.as_ref()).is_some_and(reads_a_game);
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
    plan_visible(shared, identity, settings, parsed, runs, hides_game).await.map_err(|error| match denial {
        Some(denial) if error.code == "42P01" || error.message.contains(VERIFY_ROLLUP) => denial,
        _ => error,
    })
}

async fn plan_visible(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    parsed: &Parsed,
    runs: bool,
    hides_game: bool,
) -> Result<Planned, SqlError> {
    let reads_tables = parsed.written.as_ref().is_some_and(|written| reads(written, |schema| schema != SYSTEM));
    let scope = match settings.lock().unwrap_or_else(PoisonError::into_inner).begin_query() {
        Some(snapshot) => SnapshotScope::Transaction(snapshot),
        None if !runs || !reads_tables || parsed.written.as_ref().is_some_and(single_player::reads_one_player) => {
            SnapshotScope::Shard
        }
        None => SnapshotScope::Statement,
    };
    let writes = settings.lock().unwrap_or_else(PoisonError::into_inner).writes().clone();
    let tables = writes.visible(parsed.written.as_ref().or(parsed.rewritten.as_ref()), runs)?;
    let time_zone = settings.lock().unwrap_or_else(PoisonError::into_inner).time_zone().name().to_owned();
    let may_share = runs && reads_tables && !tables.is_private && !matches!(scope, SnapshotScope::Transaction(_));
    let coalescing = match parsed.coalescing_key(identity, settings).filter(|_| may_share && !hides_game) {
        Some(key) => Some(shared.coalescer.admit(key).await),
        None => None,
    };
    if let Some(CoalesceOutcome::Shared(result)) = &coalescing {
        return Ok(Planned { session: result.session.clone(), plan: result.plan.clone(), coalescing });
    }
    let context = if identity.is_game {
        let as_of_ms = parsed.as_of.as_deref().map(|text| time_of(text, shared.backend.now_ms())).transpose()?;
        let access = Some(identity.access.clone());
        let request = SessionRequest { scope, as_of_ms, reads_tables, time_zone, tables, access, hides_game };
        shared.backend.context(&identity.database, request).await?
    } else {
        empty_context(&identity.database)?
    };
    // These tables are added only on demand, so that the database still lists none.
    if (hides_game || !identity.is_game)
        && parsed
            .written
            .as_ref()
            .or(parsed.rewritten.as_ref())
            .is_some_and(|query| reads(query, |schema| schema == SYSTEM))
        && let (Some(catalog), Some(tables)) =
            (context.catalog(&identity.database), shared.backend.cluster_tables(&identity.access))
    {
        catalog.register_schema(SYSTEM, tables)?;
    }
    adopt(&context, &identity.database, &settings.lock().unwrap_or_else(PoisonError::into_inner));
    if let Some(rewritten) = &parsed.rewritten {
        let session = begin(shared.catalogs.install(context, identity, settings, shared).await?);
        let plan = match &parsed.written {
            Some(written) => match plan_in(&session, written, parsed).await {
                Err(error) => plan_in(&session, rewritten, parsed).await.map_err(|_| error)?,
                Ok(plan) => plan,
            },
            None => plan_in(&session, rewritten, parsed).await?,
        };
        return Ok(Planned { session, plan, coalescing });
    }
    let Some(written) = &parsed.written else {
        return Err(SqlError::new("XX000", "a parsed statement is empty"));
    };
    let session = begin(context);
    let planned = plan_once(&session, written, parsed).await;
    let error = match warnings::with_cause(&session, &parsed.text, planned).await {
        Ok(plan) => return Ok(Planned { session, plan, coalescing }),
        Err(error) if ["42883", "42704"].contains(&error.code) => error,
        Err(error) => return Err(error),
    };
    let context = SessionContext::new_with_state(Arc::unwrap_or_clone(session));
    let session = begin(shared.catalogs.install(context, identity, settings, shared).await?);
    if let Ok(plan) = plan_in(&session, written, parsed).await {
        return Ok(Planned { session, plan, coalescing });
    }
    let Ok((rewritten, ..)) = for_catalog(&parsed.text) else { return Err(error) };
    let plan = plan_in(&session, &rewritten, parsed).await.map_err(|_| error)?;
    Ok(Planned { session, plan, coalescing })
}

/// Takes the session state out of `context` and sets the statement's start time. Avoids cloning the state, which is a
/// large part of a short query's cost.
fn begin(context: SessionContext) -> Arc<SessionState> {
    let state = context.state_ref();
    drop(context);
    let mut session = Arc::try_unwrap(state).map_or_else(|shared| shared.read().clone(), |own| own.into_inner());
    session.mark_start_execution();
    Arc::new(session)
}

/// Plans a statement, or reuses its cached plan if that is still valid.
async fn plan_once(session: &SessionState, statement: &Statement, parsed: &Parsed) -> Result<LogicalPlan, SqlError> {
    let Some(cache) = &parsed.cache else { return plan_in(session, statement, parsed).await };
    if let Some(plan) = cache.load(session).await {
        return Ok(plan);
    }
    let plan = plan_in(session, statement, parsed).await?;
    cache.store(session, &PlannedStatement::Statement(Box::new(statement.clone())), &plan).await;
    Ok(plan)
}

async fn plan_in(session: &SessionState, statement: &Statement, parsed: &Parsed) -> Result<LogicalPlan, SqlError> {
    let plan = semantics::plan_with_parameters(session, statement.clone(), &parsed.parameter_types).await?;
    SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false).verify_plan(&plan)?;
    Ok(plan)
}

/// Executes a plan and returns its rows as a stream.
pub async fn execute(shared: &Shared, planned: Planned) -> Result<SendableRecordBatchStream, SqlError> {
    let Planned { session, plan, coalescing } = planned;
    let mut leader = match coalescing {
        Some(CoalesceOutcome::Shared(result)) => {
            return Ok(Box::pin(RecordBatchStreamAdapter::new(result.schema.clone(), rows_of(&result.batches))));
        }
        // A volatile query has a different result for each caller, so it must not be shared.
        Some(CoalesceOutcome::Execute(leader)) if !is_volatile(&plan)? => Some(leader),
        _ => None,
    };
    let backend = shared.backend.clone();
    let convert_error = move |error| SqlError::of_query(backend.as_ref(), error);
    let physical = shared.backend.physical_plan(&session, &plan).await.map_err(&convert_error)?;
    let task = shared.backend.task(&session);
    let rows = cooperative::run(physical, task.clone()).map_err(&convert_error)?;
    let schema = rows.schema();
    let mut rows = Box::pin(rows.map_err(move |error| {
        // Keep the resources that the backend attached to the task context alive until the last row is read.
        let _alive = &task;
        DataFusionError::External(Box::new(convert_error(error)))
    }));
    let Some(leader) = leader.take_if(|leader| leader.is_awaited()) else {
        // Most of the work is done by the first batch, so let the next flight start then.
        let rows = rows.inspect(move |_| drop(leader.take()));
        return Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows)));
    };
    leader.run();
    let mut batches: Vec<_> = rows.try_next().await?.into_iter().collect();
    let collect_remaining = async {
        while batches.iter().map(RecordBatch::get_array_memory_size).sum::<usize>() <= SHARED_BYTES_MAX {
            match rows.try_next().await? {
                Some(batch) => batches.push(batch),
                None => return Ok(true),
            }
        }
        Ok::<_, DataFusionError>(false)
    };
    // Bound the wait, so that a client that reads the first rows of a large result does not wait for all of them.
    let is_complete = timeout(SHARED_WAIT_MAX, collect_remaining).await.unwrap_or(Ok(false))?;
    let buffered = rows_of(&batches);
    if is_complete {
        leader.share(SharedResult { session, plan, schema: schema.clone(), batches });
    }
    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, buffered.chain(rows))))
}

fn rows_of(batches: &[RecordBatch]) -> impl Stream<Item = Result<RecordBatch, DataFusionError>> + Send + use<> {
    stream::iter(batches.to_vec()).map(Ok)
}

/// Whether a plan contains a volatile expression, such as `random()`.
fn is_volatile(plan: &LogicalPlan) -> Result<bool, DataFusionError> {
    let mut is_volatile = false;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            is_volatile |= expr.is_volatile();
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_volatile)
}

/// Makes unqualified names resolve to the game's tables, whatever the context's defaults are, and applies the session
/// settings.
fn adopt(context: &SessionContext, database: &str, settings: &Settings) {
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

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};

    use super::*;
    use crate::{PgLimits, SessionRequest, SqlBackend, access::Access, statement::split};

    /// A backend without games.
    struct NoGames;

    #[async_trait]
    impl SqlBackend for NoGames {
        fn games(&self) -> Vec<String> {
            Vec::new()
        }

        async fn context(&self, game: &str, _: SessionRequest) -> Result<SessionContext, SqlError> {
            Err(SqlError::new("3D000", format!("no game {game}")))
        }

        async fn define(&self, _: &str, _: &str) -> Result<Option<String>, SqlError> {
            Ok(None)
        }
    }

    /// Runs a query in an empty database, and returns each row with its cells joined by `|`.
    async fn query_rows(sql: &str) -> Result<Vec<String>, SqlError> {
        let shared = Shared::new(Arc::new(NoGames), Arc::default(), PgLimits::default());
        let identity = Identity {
            user: "galoo".to_owned(),
            database: "postgres".to_owned(),
            is_game: false,
            pid: 1,
            access: Access::unchecked(),
        };
        let planned = plan(&shared, &identity, &Arc::default(), &parsed(sql)?, true).await?;
        let batches: Vec<RecordBatch> = execute(&shared, planned).await?.try_collect().await?;
        let options = FormatOptions::default().with_null("null");
        let mut rows = Vec::new();
        for batch in &batches {
            let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
            let columns: Vec<ArrayFormatter<'_>> = columns.collect::<Result<_, _>>()?;
            let cells = |row: usize| columns.iter().map(move |column| column.value(row).to_string());
            rows.extend((0..batch.num_rows()).map(|row| cells(row).collect::<Vec<_>>().join("|")));
        }
        Ok(rows)
    }

    #[tokio::test]
    async fn catalog_subqueries_return_correct_results() {
        let counted = "select relname, (select count(*) from pg_attribute a where a.attrelid = c.oid) from pg_class c
            where relname in ('pg_namespace', 'pg_class') order by 1";
        let joined = "select c.relname, count(*) from pg_class c join pg_attribute a on a.attrelid = c.oid
            where c.relname in ('pg_namespace', 'pg_class') group by 1 order by 1";
        let counts = query_rows(counted).await.unwrap();
        assert_eq!(counts.len(), 2);
        assert_eq!(counts, query_rows(joined).await.unwrap());
        let named = "select relname, (select nspname from pg_namespace n where n.oid = c.relnamespace) from pg_class c
            where relname in ('pg_class', 'tables') order by 1";
        assert_eq!(query_rows(named).await.unwrap(), ["pg_class|pg_catalog", "tables|information_schema"]);
        for (condition, found) in [("true", "select count(*) > 0 from pg_tables"), ("false", "select false")] {
            let exists = format!("select exists(select 1 from pg_tables where {condition})");
            assert_eq!(query_rows(&exists).await.unwrap(), query_rows(found).await.unwrap());
        }
        let each = "select exists(select 1 from pg_attribute a where a.attrelid = c.oid),
            not exists(select 1 from pg_namespace n where n.oid = c.relnamespace) from pg_class c
            where relname = 'pg_class'";
        assert_eq!(query_rows(each).await.unwrap(), ["true|false"]);
    }

    #[tokio::test]
    async fn correlated_subqueries_return_a_result_or_an_error_instead_of_null() {
        let of_class = |subquery: &str| format!("select ({subquery}) from pg_class c where relname = 'pg_class'");
        let many = of_class("select attname from pg_attribute a where a.attrelid = c.oid");
        assert_eq!(query_rows(&many).await.unwrap_err().code, "21000");
        let limited = of_class("select attname from pg_attribute a where a.attrelid = c.oid order by attnum limit 1");
        assert_eq!(query_rows(&limited).await.unwrap(), ["oid"]);
        let unequal = of_class("select count(*) > 0 from pg_namespace n where n.oid < c.oid");
        assert_eq!(query_rows(&unequal).await.unwrap(), ["true"]);
        assert_eq!(query_rows("select array(select relname from pg_class)").await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn the_column_query_of_psql_is_supported() {
        let columns = "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod),
              (SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true) FROM pg_catalog.pg_attrdef d
               WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef),
              a.attnotnull,
              (SELECT c.collname FROM pg_catalog.pg_collation c, pg_catalog.pg_type t
               WHERE c.oid = a.attcollation AND t.oid = a.atttypid AND a.attcollation <> t.typcollation) AS attcollation
            FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class r ON a.attrelid = r.oid
            WHERE r.relname = 'pg_namespace' AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";
        let rows = query_rows(columns).await.unwrap();
        assert!(rows.iter().any(|row| row.starts_with("nspname|")), "{rows:?}");
        assert!(rows.iter().all(|row| row.split('|').nth(2) == Some("null") && row.ends_with("|null")), "{rows:?}");
    }

    fn parsed(sql: &str) -> Result<Parsed, SqlError> {
        parse(&split(sql).unwrap()[0])
    }

    #[test]
    fn a_statement_that_reads_a_game_retains_its_written_form() {
        assert!(parsed("select version() from events").unwrap().written.is_some());
        assert!(parsed("select current_user from space.public.events").unwrap().written.is_some());
        assert!(parsed("select * from pg_class c join pg_catalog.pg_namespace n on true").unwrap().written.is_none());
        assert!(parsed("select 'a'::regclass from events").unwrap().written.is_none());
        assert!(parsed("select 1 from events").unwrap().rewritten.is_none());
    }

    #[test]
    fn only_queries_are_accepted() {
        for sql in ["select 1", "with a as (select 1) select * from a", "values (1)", "(select 1) union select 2"] {
            assert_eq!(parsed(sql).unwrap().tag, "SELECT", "{sql}");
        }
        assert_eq!(parsed("explain analyze select 1").unwrap().tag, "EXPLAIN");
        for sql in
            ["with a as (insert into t values (1)) select 1", "select 1 into t", "explain insert into t values (1)"]
        {
            assert_eq!(parsed(sql).unwrap_err().code, "25006", "{sql}");
        }
        assert_eq!(parsed("selec 1").unwrap_err().code, "42601");
        assert_eq!(parsed("use other").unwrap_err().code, "0A000");
    }
}
