//! A stateless SQL interface for protocols other than Postgres: SQL text and parameters in, record batches out.
//!
//! A query has the same read snapshot semantics, column names, limits and errors as on a Postgres connection, and
//! appears in the activity registry. There is no session, so settings and transaction blocks do not apply.

use std::{net::SocketAddr, sync::Arc};

use datafusion::{
    arrow::{
        array::RecordBatch,
        datatypes::{DataType, Field, Schema, SchemaRef},
    },
    common::ParamValues,
    error::DataFusionError,
    execution::SendableRecordBatchStream,
    physical_plan::stream::RecordBatchStreamAdapter,
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use galoo_pgtypes::{Type, arrow::type_of, sqlstate};
use tokio::{sync::watch, time::Instant};

use galoo_query::{QuerySettings, semantics::instants};

use crate::{
    PgLimits, SessionRequest, Shared, SqlBackend, SqlError,
    access::{Access, Action, Permission, run_command},
    activity::{Activity, ConnectionSlot},
    cancel::{canceled, until},
    columns::zoned_type,
    columns::{Columns, conform, portable_type},
    parse::{self, Kind, Parsed},
    plan::{self, Planned},
    session::Identity,
};

/// Runs SQL for clients that do not use the Postgres protocol.
pub struct Queries(Shared);

/// The client that submits a query.
#[derive(Debug, Clone)]
pub struct QueryCaller {
    /// The client and its permissions. The protocol ends the query when [`Access::revoked`] resolves.
    pub access: Access,
    /// The value of `current_user`.
    pub user: String,
    /// The game to query.
    pub game: String,
    /// The client's address.
    pub addr: SocketAddr,
}

/// The result columns and parameters of a query.
#[derive(Debug, Clone)]
pub struct QueryDescription {
    /// The result columns.
    pub columns: SchemaRef,
    /// The parameters, in order from `$1`.
    pub parameters: SchemaRef,
}

/// An entry in a table listing.
#[derive(Debug, Clone)]
pub struct TableInfo {
    /// The name of the schema that contains the table.
    pub schema: String,
    /// The unqualified table name.
    pub name: String,
    /// The table's columns.
    pub columns: SchemaRef,
}

impl Queries {
    /// Creates the interface, with the same backend, registry and limits as the Postgres protocol takes.
    pub fn new(backend: Arc<dyn SqlBackend>, activity: Arc<Activity>, limits: PgLimits) -> Self {
        Self(Shared::new(backend, activity, limits))
    }

    /// Returns the names of the games on which the client has a role.
    pub fn games(&self, access: &Access) -> Vec<String> {
        access.visible_games(self.0.backend.games())
    }

    /// Lists the tables of a game, including the system tables.
    ///
    /// # Errors
    /// The game cannot be read, or the client may not read it.
    pub fn tables<'a>(&'a self, access: &'a Access, game: &'a str) -> BoxFuture<'a, Result<Vec<TableInfo>, SqlError>> {
        self.list_tables(access, game).boxed()
    }

    async fn list_tables(&self, access: &Access, game: &str) -> Result<Vec<TableInfo>, SqlError> {
        access.require(Permission::Game(game, Action::Read)).await?;
        if !self.0.has_game(game).await? {
            return Err(unknown_game(game));
        }
        let request = SessionRequest { access: Some(access.clone()), ..SessionRequest::default() };
        let context = self.0.backend.context(game, request).await?;

        let has_zoned_times = QuerySettings::has_zoned_times(&context.state());
        let mut tables = Vec::new();
        let Some(catalog) = context.catalog(game) else { return Ok(tables) };
        for schema in catalog.schema_names() {
            let Some(provider) = catalog.schema(&schema) else { continue };
            for name in provider.table_names() {
                if let Some(table) = provider.table(&name).await? {
                    let portable =
                        |field: &Arc<Field>| field.as_ref().clone().with_data_type(portable_type(&zoned_type(field)));
                    let typed = instants::schema_of(table.as_ref(), has_zoned_times);
                    let fields: Vec<Field> = typed.fields().iter().map(portable).collect();
                    tables.push(TableInfo { schema: schema.clone(), name, columns: Arc::new(Schema::new(fields)) });
                }
            }
        }
        Ok(tables)
    }

    /// Plans a query and returns its columns and parameters. Both are empty for a statement that is not a query.
    /// The columns can depend on the types of the parameter `values`.
    ///
    /// # Errors
    /// `sql` is not exactly one valid statement, or refers to an object that does not exist.
    pub fn describe<'a>(
        &'a self,
        caller: &'a QueryCaller,
        sql: &'a str,
        values: Option<&'a ParamValues>,
    ) -> BoxFuture<'a, Result<QueryDescription, SqlError>> {
        self.describe_statement(caller, sql, values).boxed()
    }

    async fn describe_statement(
        &self,
        caller: &QueryCaller,
        sql: &str,
        values: Option<&ParamValues>,
    ) -> Result<QueryDescription, SqlError> {
        caller.access.connect(&caller.game).await?;
        let none = Arc::new(Schema::empty());
        let parsed = match parse::statement(sql)?.kind {
            Kind::Query(parsed) => Arc::unwrap_or_clone(parsed).with_parameter_types(types_of(values)),
            Kind::Refused(error) => return Err(error),
            _ => return Ok(QueryDescription { columns: none.clone(), parameters: none }),
        };
        let planned = self.plan(caller, &parsed, false).await?;
        // The caller encodes the schemas recursively, possibly on a thread with a small stack.
        galoo_query::limits::check_plan(&planned.plan)?;

        // Sort by number, because `$10` precedes `$2` as text.
        let mut parameters: Vec<_> = planned.plan.get_parameter_types()?.into_iter().collect();
        parameters.sort_by_key(|(name, _)| name.trim_start_matches('$').parse::<usize>().unwrap_or(usize::MAX));
        let parameter = |(name, kind): (String, Option<DataType>)| {
            Field::new(name, kind.as_ref().map_or(DataType::Utf8, sent_type), true)
        };
        let parameters = Arc::new(Schema::new(parameters.into_iter().map(parameter).collect::<Vec<_>>()));
        Ok(QueryDescription { columns: columns(&planned, &parsed), parameters })
    }

    /// Runs a statement and returns its rows as a stream. Dropping the stream cancels the statement.
    ///
    /// # Errors
    /// The errors of [`describe`](Self::describe), and any error from executing the statement.
    pub fn execute<'a>(
        &'a self,
        caller: &'a QueryCaller,
        sql: &'a str,
        values: Option<ParamValues>,
    ) -> BoxFuture<'a, Result<SendableRecordBatchStream, SqlError>> {
        self.execute_statement(caller, sql, values).boxed()
    }

    async fn execute_statement(
        &self,
        caller: &QueryCaller,
        sql: &str,
        values: Option<ParamValues>,
    ) -> Result<SendableRecordBatchStream, SqlError> {
        caller.access.connect(&caller.game).await?;
        let statement = parse::statement(sql)?;

        // Register the statement, so that it appears in the activity views and can be cancelled.
        let (slot, mut cancels) =
            self.0.activity.register(&caller.access.principal(), &caller.user, &caller.game, caller.addr);
        slot.begin_statement(&statement.shown(), String::new());
        cancels.mark_unchanged();
        let timeout = self.0.limits.statement_timeout;
        let deadline = (!timeout.is_zero()).then(|| Instant::now() + timeout);
        let mut running = RunningQuery { _slot: slot, cancels, deadline, rows_left: self.0.limits.rows_max };
        let identity = running.guard(self.identity(caller)).await?;
        running.guard(Access::admit(&identity, &statement.kind)).await?;

        let parsed = match statement.kind {
            Kind::Query(parsed) => Arc::unwrap_or_clone(parsed).with_parameter_types(types_of(values.as_ref())),
            Kind::Refused(error) => return Err(error),
            Kind::Write(_) => {
                return Err(SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, "writes require the Postgres protocol"));
            }
            Kind::User(_) | Kind::Pipe(_) | Kind::Ingest(_) | Kind::Define(_) | Kind::Export(_) => {
                if matches!(statement.kind, Kind::Pipe(_) | Kind::Ingest(_) | Kind::Export(_)) {
                    check_game(&identity)?;
                }
                running.guard(run_command(&self.0, &identity, &Arc::default(), &statement)).await?;
                return Ok(empty_result());
            }
            // Without a session, no snapshot can be held across statements.
            Kind::Begin(_, modes) | Kind::SetTransaction(_, modes)
                if let Some(level) = modes.isolation
                    && level.holds_snapshot() =>
            {
                let message = format!("isolation level {} requires the Postgres protocol", level.name());
                return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
            }
            Kind::Nothing(_)
            | Kind::Begin(..)
            | Kind::SetTransaction(..)
            | Kind::Commit { .. }
            | Kind::Rollback { .. } => {
                return Ok(empty_result());
            }
            _ => {
                let message = "session settings, PREPARE and cursors require the Postgres protocol";
                return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
            }
        };
        if parsed.copy.is_some() {
            return Err(SqlError::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "COPY TO STDOUT requires the Postgres protocol: run the query without COPY",
            ));
        }
        let mut planned = running.guard(self.plan(caller, &parsed, true)).await?;
        // As in `describe`, the schema is derived before the values are bound.
        let schema = columns(&planned, &parsed);
        if let Some(values) = values {
            planned.bind(&values)?;
        }
        let rows = running.guard(plan::execute(&self.0, planned)).await?;

        // The stream owns `running`, so the deadline and the row limit apply until the last row. An error ends it.
        let named = schema.clone();
        let rows = stream::unfold(Some((rows, running)), move |left| {
            let named = named.clone();
            async move {
                let (mut rows, mut running) = left?;
                let batch = running.next(&mut rows).await.transpose()?;
                match batch.and_then(|batch| conform(&named, batch.columns(), batch.num_rows())) {
                    Ok(batch) => Some((Ok(batch), Some((rows, running)))),
                    Err(error) => Some((Err(DataFusionError::External(Box::new(error))), None)),
                }
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows)))
    }

    async fn identity(&self, caller: &QueryCaller) -> Result<Identity, SqlError> {
        let is_game = self.0.has_game(&caller.game).await?;
        Ok(Identity {
            user: caller.user.clone(),
            database: caller.game.clone(),
            is_game,
            pid: 0,
            access: caller.access.clone(),
        })
    }

    async fn plan(&self, caller: &QueryCaller, parsed: &Parsed, runs: bool) -> Result<Planned, SqlError> {
        let identity = self.identity(caller).await?;
        check_game(&identity)?;
        plan::plan(&self.0, &identity, &Arc::default(), parsed, runs).await
    }
}

fn check_game(identity: &Identity) -> Result<(), SqlError> {
    if identity.is_game { Ok(()) } else { Err(unknown_game(&identity.database)) }
}

fn unknown_game(game: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_CATALOG_NAME, format!("game {game:?} does not exist"))
}

/// Returns the empty result of a statement that produces no rows.
fn empty_result() -> SendableRecordBatchStream {
    Box::pin(RecordBatchStreamAdapter::new(Arc::new(Schema::empty()), stream::empty()))
}

/// Returns a query's result schema, with Postgres column names. Its metadata has the warnings as a JSON array.
fn columns(planned: &Planned, parsed: &Parsed) -> SchemaRef {
    let plan = planned.plan.schema().as_arrow();
    let named = Columns::of_query(&planned.plan, parsed);
    let field =
        |(field, named): (&Arc<Field>, &Arc<Field>)| Field::new(named.name(), sent_type(&zoned_type(field)), true);
    let fields: Vec<_> = plan.fields().iter().zip(named.fields.iter()).map(field).collect();
    let warnings = Some(planned.early_warnings()).filter(|warnings| !warnings.is_empty());
    let metadata =
        warnings.map(|warnings| ("galoo.warnings".to_owned(), serde_json::Value::from(warnings).to_string()));
    Arc::new(Schema::new_with_metadata(fields, metadata.into_iter().collect()))
}

/// Returns the type in which a client receives a column. Some clients lack view types, and Flight expands dictionaries.
fn sent_type(kind: &DataType) -> DataType {
    match kind {
        DataType::Utf8View => DataType::Utf8,
        DataType::BinaryView => DataType::Binary,
        DataType::Dictionary(_, values) => sent_type(values),
        DataType::List(element) => DataType::new_list(sent_type(element.data_type()), true),
        kind => portable_type(kind),
    }
}

/// Returns the types of parameter values. With inferred types instead, binding could truncate `1.5` to an integer.
pub(crate) fn types_of(values: Option<&ParamValues>) -> Vec<Option<Type>> {
    let Some(ParamValues::List(values)) = values else { return Vec::new() };
    let kinds = values.iter().map(|parameter| parameter.value.data_type());
    // An unsigned value may exceed `bigint`.
    kinds.map(|kind| type_of(&kind).filter(|_| kind != DataType::UInt64)).collect()
}

/// A running statement, with its cancel signal, deadline and remaining row limit.
struct RunningQuery {
    _slot: ConnectionSlot,
    cancels: watch::Receiver<u64>,
    deadline: Option<Instant>,
    rows_left: usize,
}

impl RunningQuery {
    async fn guard<T>(&mut self, work: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
        tokio::select! {
            biased;
            _ = self.cancels.changed() => Err(canceled("user request")),
            () = until(self.deadline) => Err(canceled("statement timeout")),
            done = work => done,
        }
    }

    async fn next(&mut self, rows: &mut SendableRecordBatchStream) -> Result<Option<RecordBatch>, SqlError> {
        let next = self.guard(async { Ok(rows.next().await.transpose()?) }).await?;
        let Some(batch) = next else { return Ok(None) };
        let left = self.rows_left.checked_sub(batch.num_rows());
        self.rows_left = left.ok_or_else(|| {
            SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, "result exceeds the row limit (query.rows_max)")
        })?;
        Ok(Some(batch))
    }
}
