//! Submits a job: checks its statement, stores the selected rows in their shards, and starts it.
//!
//! Until the start, a failure abandons the job, and nothing has changed. From the start on, the job needs no client.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use datafusion::{arrow::array::RecordBatch, common::ParamValues, sql::sqlparser::ast::Query};
use futures::{FutureExt, TryStreamExt};
use galoo_node::{GameJobs, NodeError, blocking};
use galoo_pgtypes::{Type, Value, Zone, format, sqlstate};
use galoo_proto::{
    Token,
    entity::kind_of,
    job::{
        Column, Input, Job, LEASE_MS, PROGRAM_BYTES_MAX, Program, ROW_BYTES_MAX, ROWS_MAX, Row, SELECTION_BYTES_MAX,
        State, program::Verb, truncated,
    },
    validate,
    value::EntityKind,
};
use galoo_query::StateTable;
use galoo_storage::view::View;
use tokio::{runtime::Handle, time::sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    PLAYERS,
    cells::{self, ResultType},
    compile::{Compiled, STATE, Statement, fixed_type, key_columns, state_column},
    evaluate::Evaluator,
    failed,
};
use crate::{
    SessionRequest, SqlError,
    parse::write::jobs::JobDefinition,
    transaction::TransactionSnapshot,
    write::{Writer, run::Run, visible::Entries},
};

/// Maximum number of rows that are stored together. A shard applies its part without a break.
const STORED_ROWS_MAX: usize = 4_096;
/// The size at which rows are stored.
const STORED_BYTES: usize = 1 << 20;
/// Interval between renewals of the submitter's lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(LEASE_MS / 6);

/// The SQLSTATE class of errors that a value causes.
const DATA_EXCEPTION: &str = "22";

/// Abandons a job when it is dropped, unless it has been disarmed. That has no effect on a job that has started.
struct AbandonOnDrop {
    jobs: Option<GameJobs>,
    job: u64,
}

impl AbandonOnDrop {
    fn disarm(&mut self) {
        self.jobs = None;
    }
}

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        let job = self.job;
        if let (Some(jobs), Ok(runtime)) = (self.jobs.take(), Handle::try_current()) {
            // If this fails, the lease expires.
            runtime.spawn(async move { drop(jobs.transition(job, State::Selecting, State::Abandoned).await) });
        }
    }
}

fn too_large(message: String) -> SqlError {
    SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message).with_hint("nothing was changed")
}

fn superseded() -> SqlError {
    let message = "the job was cancelled or submitted again during its selection; this statement changed nothing";
    SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

/// Renews the lease of a job until that is refused.
async fn keep_lease(jobs: &GameJobs, job: u64) -> SqlError {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        if matches!(jobs.renew(job).await, Ok(false)) {
            return superseded();
        }
    }
}

/// Adds the versions that `columns` have in a snapshot to the rows.
fn add_versions(views: &[View], columns: &[Column], rows: &mut [Row]) -> galoo_storage::Result<()> {
    rows.sort_by_cached_key(|row| Token::of(&row.player_id));
    for view in views {
        let range = view.range();
        let mut next = rows.partition_point(|row| Token::of(&row.player_id).0 < range.start);
        let end = next + rows[next..].partition_point(|row| range.contains(Token::of(&row.player_id)));
        while next < end {
            for found in view.job_cells(&rows[next..end], columns)? {
                rows[next].versions =
                    found.cells.iter().map(|cell| cell.as_ref().map_or(0, |cell| cell.version)).collect();
                next += 1;
            }
        }
    }
    Ok(())
}

/// Turns the result of a selection into rows, and stores them.
struct RowStore<'a> {
    jobs: &'a GameJobs,
    job: u64,
    table: &'a str,
    is_per_cell: bool,
    kinds: Vec<EntityKind>,
    zone: &'a Zone,
    types: Vec<ResultType>,
    snapshot: TransactionSnapshot,
    /// The columns of the guarded assignments.
    guarded: Vec<Column>,
    pending: Vec<Row>,
    pending_bytes: usize,
    total_rows: u64,
    total_bytes: u64,
}

impl RowStore<'_> {
    fn row(&self, batch: &RecordBatch, index: usize) -> Result<Row, SqlError> {
        let mut texts = Vec::with_capacity(self.types.len());
        for (array, kind) in batch.columns().iter().zip(&self.types) {
            texts.push(match cells::read(array.as_ref(), index, *kind)? {
                (Value::Null, _) => None,
                (value, kind) => Some(format(&value, kind, self.zone)?),
            });
        }

        let is_per_cell = self.is_per_cell;
        let mut texts = texts.into_iter();
        let mut keys: [String; 3] = Default::default();
        for (key, name) in keys.iter_mut().zip(key_columns(is_per_cell)) {
            let null = || SqlError::new(sqlstate::NOT_NULL_VIOLATION, format!("null value in column \"{name}\""));
            *key = texts.next().flatten().ok_or_else(null)?;
        }
        let [player_id, family, qualifier] = keys;
        validate::player_id(&player_id).map_err(|invalid| failed(invalid.into()))?;
        if is_per_cell {
            validate::cell(&family, &qualifier).map_err(|invalid| failed(invalid.into()))?;
        } else {
            let table = kind_of(&self.kinds, &player_id).map_or(PLAYERS, |kind| kind.name.as_str());
            if table != self.table {
                let message = format!("the id {player_id:?} belongs to table \"{table}\", not \"{}\"", self.table);
                return Err(SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message));
            }
        }
        let inputs = texts.map(|text| Input { text }).collect();
        Ok(Row { player_id, family, qualifier, ordinal: self.total_rows, inputs, ..Row::default() })
    }

    async fn add(&mut self, batch: &RecordBatch) -> Result<(), SqlError> {
        for index in 0..batch.num_rows() {
            let row = self.row(batch, index)?;
            let bytes = row.stored_bytes();
            self.total_rows += 1;
            self.total_bytes += bytes as u64;
            if bytes > ROW_BYTES_MAX {
                return Err(too_large(format!("a selected row has {bytes} bytes; the limit is {ROW_BYTES_MAX}")));
            }
            if self.total_rows > ROWS_MAX || self.total_bytes > SELECTION_BYTES_MAX {
                return Err(too_large(format!(
                    "a job selects at most {ROWS_MAX} rows and {SELECTION_BYTES_MAX} bytes"
                )));
            }

            self.pending.push(row);
            self.pending_bytes += bytes + self.guarded.len() * size_of::<u64>();
            if self.pending.len() >= STORED_ROWS_MAX || self.pending_bytes >= STORED_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), SqlError> {
        let mut rows = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        if !self.guarded.is_empty() {
            let missing = || SqlError::new(sqlstate::INTERNAL_ERROR, "the selection has no snapshot");
            let views = self.snapshot.0.get().cloned().ok_or_else(missing)?;
            let columns = self.guarded.clone();
            let read = blocking(move || add_versions(&views, &columns, &mut rows).map(|()| rows)).await;
            rows = read.map_err(failed)?.map_err(|error| failed(error.into()))?;
        }
        self.jobs.store(self.job, rows).await.map_err(failed)
    }
}

impl Run<'_> {
    /// Compiles a statement against the current columns of its table.
    pub(super) async fn compile(
        &self,
        statement: &Statement<'_>,
        options: Program,
    ) -> Result<(Compiled, Query), SqlError> {
        let table = statement.table.table.as_str();
        if statement.is_per_cell {
            return statement.compile(&|name: &str| Ok(state_column(name, table != STATE)), options);
        }

        let game = &self.writer.identity.database;
        let context = self.writer.shared.backend.context(game, SessionRequest::default()).await?;
        let provider = context.table_provider(table).await?;
        let resolve = |name: &str| -> Result<Option<Column>, SqlError> {
            let Some(state) = provider.downcast_ref::<StateTable>() else { return Ok(None) };
            Ok(state.resolve_column(name)?.map(|found| Column {
                name: name.to_owned(),
                kind: found.kind,
                family: found.family,
                qualifier: found.qualifier,
                ..Column::default()
            }))
        };
        statement.compile(&resolve, options)
    }

    /// Finds the errors of a statement that need no job to show, and compiles it.
    async fn prepare(
        &self,
        jobs: &GameJobs,
        statement: &Statement<'_>,
        options: &Program,
    ) -> Result<Compiled, SqlError> {
        if !options.sources.is_empty() || !options.sinks.is_empty() {
            let conserved = jobs.conserved_invariants().await.map_err(failed)?;
            if let Some(name) = options.sources.iter().chain(&options.sinks).find(|name| !conserved.contains(name)) {
                let message = format!("the game has no conserved invariant \"{name}\"");
                return Err(SqlError::new(sqlstate::UNDEFINED_OBJECT, message));
            }
        }
        if let Some(source) = statement.source() {
            let width = self.plan(source, Entries::new(), false).await?.1.fields.len();
            if width != statement.columns.len() {
                let message = format!("INSERT has {width} expressions for {} columns", statement.columns.len());
                return Err(SqlError::new(sqlstate::SYNTAX_ERROR, message));
            }
        }

        let options = Program { time_zone: self.zone.name().to_owned(), ..options.clone() };
        let (compiled, described) = self.compile(statement, options).await?;
        let (described, _) = self.plan(described, Entries::new(), false).await?;
        if !statement.is_insert() {
            described.check_order()?;
        }
        for column in compiled.program.columns.iter().filter(|column| fixed_type(column) == Some(Type::Int8)) {
            if let Some(query) = statement.written_values(&column.name) {
                self.check_integers(column, query).boxed().await?;
            }
        }
        Ok(compiled)
    }

    /// Fails if `query` returns a fraction for a column of integers. The job would reject those rows and change the
    /// others, so that the statement could not be corrected and run again.
    async fn check_integers(&self, column: &Column, query: Query) -> Result<(), SqlError> {
        // Any other error belongs to the selection, or to a single row.
        let Ok((planned, _)) = self.plan(query, Entries::new(), true).await else { return Ok(()) };
        let kind = cells::result_types(planned.plan.schema().as_arrow())?[0];
        if kind.0.is_integer() || !(kind.0.is_number() || kind.0.is_json()) {
            return Ok(());
        }
        let mut stream = self.stream(planned).await?;
        while let Ok(Some(batch)) = stream.try_next().await {
            for row in 0..batch.num_rows() {
                cells::check_whole(&cells::read(batch.column(0).as_ref(), row, kind)?, column)?;
            }
        }
        Ok(())
    }

    /// Returns a number that differs for a job with another statement or parameter.
    pub(super) fn fingerprint(&self, definition: &JobDefinition) -> u64 {
        let mut parts = vec![definition.statement_hash.to_string()];
        if let Some(ParamValues::List(values)) = self.values {
            parts.extend(values.iter().map(|value| value.value().to_string()));
        }
        xxh3_64(parts.join("\0").as_bytes()).max(1)
    }

    /// Runs the selection on a new snapshot, and stores its rows. Returns the job's program.
    async fn select(
        &self,
        jobs: &GameJobs,
        job: u64,
        table: &str,
        mut compiled: Compiled,
    ) -> Result<Program, SqlError> {
        // The transaction's own snapshot could precede an erasure that the job's parts have not seen.
        let snapshot = TransactionSnapshot::default();
        let settings = Arc::new(Mutex::new(self.writer.settings().with_snapshot(snapshot.clone())));
        let run = Run::new(Writer { settings: &settings, ..self.writer }, self.with, self.values)?;
        let (planned, _) = run.plan(compiled.selection.clone(), Entries::new(), true).await?;

        let types = cells::result_types(planned.plan.schema().as_arrow())?;
        let keys = key_columns(compiled.program.is_per_cell).len();
        let input_types: Vec<Type> = types[keys..].iter().map(|(kind, _)| *kind).collect();
        compiled.set_input_types(&input_types);
        let program = compiled.program;
        let bytes = program.stored_bytes();
        if bytes > PROGRAM_BYTES_MAX {
            let message =
                format!("the assignments and conditions take {bytes} bytes; the limit is {PROGRAM_BYTES_MAX}");
            return Err(too_large(message).with_hint("pass large values as parameters or in a temporary table"));
        }
        let evaluator = Evaluator::new(self.writer.shared, jobs.game(), job, program.clone())?;
        evaluator.check().await.map_err(|error| match error.code {
            sqlstate::UNDEFINED_COLUMN => error.with_hint("in a subquery, qualify the columns of the FROM tables"),
            _ => error,
        })?;

        let guarded = program.assignments.iter().filter(|assignment| assignment.is_guarded);
        let guarded: Vec<Column> =
            guarded.map(|assignment| program.columns[assignment.column as usize].clone()).collect();
        let mut store = RowStore {
            jobs,
            job,
            table,
            is_per_cell: program.is_per_cell,
            kinds: self.node()?.catalog().entity_kinds(jobs.game()),
            zone: &self.zone,
            types,
            snapshot,
            guarded,
            pending: Vec::new(),
            pending_bytes: 0,
            total_rows: 0,
            total_bytes: 0,
        };
        let mut stream = run.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            store.add(&batch).await?;
        }
        store.flush().await?;
        Ok(program)
    }

    /// Submits a job and returns its record once it has started. Returns `None` if its name is taken.
    pub(super) async fn submit(
        &self,
        jobs: &GameJobs,
        statement: &Statement<'_>,
        definition: &JobDefinition,
    ) -> Result<Option<Job>, SqlError> {
        let compiled = self.prepare(jobs, statement, &definition.options).await?;
        let wider = compiled.widened();
        match (self.submit_compiled(jobs, statement, definition, compiled).boxed().await, wider) {
            // One player's value, such as a save that is not valid JSON, must not stop the job for all. The job
            // evaluates the condition row by row, and rejects the rows for which it fails.
            (Err(error), Some(wider)) if error.code.starts_with(DATA_EXCEPTION) => {
                self.submit_compiled(jobs, statement, definition, wider).boxed().await
            }
            (submitted, _) => submitted,
        }
    }

    async fn submit_compiled(
        &self,
        jobs: &GameJobs,
        statement: &Statement<'_>,
        definition: &JobDefinition,
        compiled: Compiled,
    ) -> Result<Option<Job>, SqlError> {
        let id = rand::random::<u64>();
        let job = Job {
            id,
            name: definition.name.clone().unwrap_or_else(|| format!("statement_{id:016x}")),
            is_anonymous: definition.name.is_none(),
            summary: truncated(&statement.summary()),
            principal: self.writer.identity.access.user_name(&self.writer.identity.user),
            is_dry_run: definition.is_dry_run,
            fingerprint: if definition.name.is_some() { self.fingerprint(definition) } else { 0 },
            ..Job::default()
        };

        let mut abandon = AbandonOnDrop { jobs: Some(jobs.clone()), job: id };
        match jobs.create(&job).await {
            Ok(()) => {}
            Err(NodeError::ObjectExists(_)) => return Ok(None),
            Err(NodeError::InvalidRequest(limit)) => return Err(too_large(limit)),
            Err(error) => return Err(failed(error)),
        }
        let program = tokio::select! {
            program = self.select(jobs, id, &statement.table.table, compiled).boxed() => program?,
            error = keep_lease(jobs, id) => return Err(error),
        };

        // As in PostgreSQL, a row that joins several others is updated once, but an `INSERT` must not repeat a key.
        let (counts, stored_hlc) = jobs.counts(vec![id]).await.map_err(failed)?;
        if counts[0].has_duplicates && matches!(statement.verb, Verb::Insert | Verb::InsertOrUpdate) {
            let message = "the rows of the INSERT have the same key more than once; nothing was changed";
            return Err(SqlError::new(sqlstate::CARDINALITY_VIOLATION, message));
        }

        self.writer.state(|state| state.started_job = Some(job.name.clone()));
        jobs.start(id, &program, stored_hlc).await.map_err(failed)?;
        abandon.disarm();
        let started = jobs.get(id).await.map_err(failed)?.filter(|job| job.state() != State::Abandoned);
        if started.is_none() {
            self.writer.state(|state| state.started_job = None);
            return Err(superseded());
        }
        Ok(started)
    }
}
