//! SQL writes: changes to `events` and to player state, `COPY FROM STDIN`, temporary tables and replicated lookup
//! tables.
//!
//! A change to player state, which runs as a job, and one to the game's indexes are outside any transaction. Every
//! other write belongs to a transaction, explicit or implicit, and changes only the connection's memory
//! ([`SessionWrites`]) until [`Writer::commit`]. A commit first replaces the changed lookup tables in one meta command,
//! which is rejected if another transaction changed one of them. It then changes the events.
//!
//! Expressions and subqueries are evaluated as ordinary queries through [`crate::plan`].
//!
//! | module | responsibility |
//! |---|---|
//! | `definition`, `table` | columns, constraints and rows of a table; its stored form |
//! | `convert`, `events` | assignment casts; rows as events |
//! | `state`, `memory` | uncommitted writes, temporary tables and savepoints; their memory limit |
//! | `visible` | these tables as DataFusion sees them |
//! | `run`, `define`, `insert`, `modify` | name resolution and queries; DDL; `INSERT`; `UPDATE` and `DELETE` |
//! | `large` | tables whose rows are in the shards |
//! | `correct` | `UPDATE` and `DELETE` on `events` |
//! | `replacement`, `origin`, `payload` | an updated event; the values that it copies; edits of its JSON |
//! | `jobs` | `UPDATE`, `INSERT` and `DELETE` on player state, and the statements about jobs |
//! | `relations` | schemas, `RENAME`, `CASCADE`, `COMMENT`, and views in a transaction |
//! | `indexes` | `CREATE INDEX` and `DROP INDEX` on player state and on `events` |
//! | `copy_in`, `records`, `binary` | `COPY FROM STDIN` and its formats |

mod binary;
pub(crate) mod convert;
mod copy_guards;
mod copy_in;
mod correct;
mod define;
pub(crate) mod definition;
mod events;
mod indexes;
mod insert;
mod jobs;
mod large;
mod memory;
mod modify;
mod origin;
mod payload;
mod records;
mod relations;
mod replacement;
mod run;
mod state;
pub(crate) mod table;
mod visible;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use datafusion::{common::ParamValues, logical_expr::LogicalPlan};
use futures::FutureExt;
use galoo_node::EventChange;
use galoo_operations::statements;
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    GameId,
    meta::{LookupChange, LookupTable},
    value::Event,
};
use tokio::time::{Instant, sleep};

pub(crate) use self::indexes::property_index_name;
pub(crate) use self::memory::limit_memory;
pub(crate) use self::visible::Lookups;
pub use self::{copy_in::CopyIn, jobs::run_jobs, state::SessionWrites, visible::VisibleTables};
use self::{
    run::Run,
    state::{Logged, State},
};
use crate::{
    Shared, SnapshotScope, SqlError,
    access::{self, Permission},
    parse::{Write, unsupported, write::Action},
    session::{Identity, Settings},
};

/// The schema of a connection's temporary tables.
pub(crate) const TEMP_SCHEMA: &str = "pg_temp";
/// The SQLSTATE of a commit that conflicts with a concurrent one.
pub(crate) const CONFLICT: &str = sqlstate::SERIALIZATION_FAILURE;

/// How long a commit repeats its statements after conflicts.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum random delay before statements are repeated, in milliseconds.
const REPLAY_DELAY_MS_MAX: u64 = 50;

/// The object that a name in a game's `public` schema identifies.
#[derive(Debug)]
pub enum Relation {
    /// Nothing.
    Missing,
    /// A lookup table.
    Lookup(Arc<LookupTable>),
    /// A built-in table, a rollup table or a view.
    Other,
}

/// The storage operations that SQL writes need.
#[async_trait]
pub trait WriteBackend: Send + Sync {
    /// Resolves a name. The result includes every acknowledged change, unless `scope` holds a snapshot.
    async fn relation(&self, game: &str, name: &str, scope: &SnapshotScope) -> Result<Relation, SqlError>;

    /// Applies all changes, or none and fails with 40001 if a table does not have its expected revision.
    async fn change_tables(&self, game: &str, changes: Vec<LookupChange>) -> Result<(), SqlError>;

    /// Stores valid events, each at most once. Returns the warnings of the game's ingest policy.
    async fn append(&self, game: &str, events: Vec<Event>) -> Result<Vec<SqlError>, SqlError>;

    /// Returns the game's id, or fails if the cluster cannot delete events yet.
    async fn begin_correction(&self, game: &str) -> Result<GameId, SqlError>;

    /// Describes what a correction of events from `earliest_ms` on cannot change.
    async fn correction_receipt(&self, game: &str, earliest_ms: i64) -> Result<Vec<String>, SqlError>;

    /// Applies the game's ingest policy to the replacements among `changes`, and returns its warnings.
    async fn screen(&self, game: &str, changes: &mut [EventChange]) -> Result<Vec<SqlError>, SqlError>;

    /// Deletes or replaces events. Returns the number of replacements that were skipped, because their original is gone.
    async fn correct(&self, game: &str, id: GameId, changes: Vec<EventChange>) -> Result<usize, SqlError>;
}

/// Runs the writes of one connection.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    /// The state that all sessions share.
    pub shared: &'a Shared,
    /// The connection's user and database.
    pub identity: &'a Identity,
    /// The connection's settings, which hold its [`SessionWrites`].
    pub settings: &'a Arc<Mutex<Settings>>,
}

/// Returns the error (25006) for a statement that a read-only transaction rejects.
pub fn read_only_transaction(command: &str) -> SqlError {
    SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, format!("cannot execute {command} in a read-only transaction"))
}

/// Returns the error (0A000) for a query that would miss its transaction's uncommitted events.
pub fn uncommitted_events() -> SqlError {
    SqlError::new(
        sqlstate::FEATURE_NOT_SUPPORTED,
        "cannot read events, rollups or views in a transaction that has uncommitted events",
    )
    .with_hint("run COMMIT first, or enable autocommit")
}

impl<'a> Writer<'a> {
    pub(crate) fn settings(&self) -> MutexGuard<'a, Settings> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let writes = self.settings().writes().clone();
        writes.with(change)
    }

    fn backend(&self) -> Result<&'a dyn WriteBackend, SqlError> {
        let backend = self.shared.backend.writer().filter(|_| self.identity.is_game);
        backend.ok_or_else(|| {
            SqlError::new(
                sqlstate::READ_ONLY_SQL_TRANSACTION,
                format!("database \"{}\" is read-only", self.identity.database),
            )
            .with_hint("connect to a game's database")
        })
    }

    /// Checks that the client may change the lookup table `name`, whether or not it exists. Audits a denial.
    async fn authorize_table(self, name: &str) -> Result<(), SqlError> {
        let Identity { access, database, .. } = self.identity;
        access.authorize(&statements::analysis(database, "change_table", name)).await
    }

    /// Authorizes the uncommitted writes again, and counts their rows against the rate limits.
    async fn admit_writes(self) -> Result<(), SqlError> {
        let Identity { access, database, .. } = self.identity;
        let (has_events, has_tables, rows) = self.state(|state| {
            (state.has_new_events(), state.tables.has_shared_changes(), std::mem::take(&mut state.uncounted_rows))
        });
        for (is_needed, action) in [(has_events, access::Action::Append), (has_tables, access::Action::Analyze)] {
            if is_needed {
                access.require(Permission::Game(database, action)).await?;
            }
        }
        if rows > 0 { access.limit_rows(database, rows).await } else { Ok(()) }
    }

    /// Returns a plan that contains the statement's parameters, from which their types are inferred. It cannot be
    /// executed.
    pub async fn describe(self, write: &Write) -> Result<LogicalPlan, SqlError> {
        let write = self.resolve_write(write).await?;
        let plan = Run::new(self, write.with.as_ref(), None)?.describe(&write.action).boxed().await;
        self.state(State::release_unchanged);
        plan
    }

    /// Runs a statement in the current transaction and returns its command tag. After an error, the caller must roll
    /// back the transaction or return to a savepoint.
    pub async fn run(self, write: &Arc<Write>, values: Option<&ParamValues>) -> Result<String, SqlError> {
        let effects = |state: &State| (state.temp_changes, state.immediate_statements);
        let (log, before) = self.state(|state| (state.take_log(), effects(state)));
        let tag = self.execute(write, values).await.map_err(|error| self.interrupted(error))?;
        // The setting may have changed by the commit, and a repetition would then declare another player column.
        let reads_setting =
            matches!(write.action, Action::Create(_)) && self.settings().get(large::PLAYER_COLUMN).is_some();
        let is_repeatable = !reads_setting && !matches!(self.scope(), SnapshotScope::Transaction(_));
        let search_path = self.search_path();
        self.state(|state| {
            if is_repeatable && effects(state) == before && !state.has_events() {
                state.extend_log(
                    log,
                    Logged { write: write.clone(), values: values.cloned(), search_path, tag: tag.clone() },
                );
            }
        });
        Ok(tag)
    }

    /// Returns the error to report for a statement that failed or was interrupted with `error`. If it has started a
    /// job, which continues without it, that is 40003, because a client that repeats it would change the rows twice.
    pub fn interrupted(self, error: SqlError) -> SqlError {
        let Some(job) = self.state(|state| state.started_job.take()) else { return error };
        let message = format!("{error}; job \"{job}\" continues if it has started");
        SqlError::new(sqlstate::STATEMENT_COMPLETION_UNKNOWN, message)
            .with_hint("see galoo.jobs before you repeat the statement; CANCEL JOB stops a job")
    }

    async fn execute(self, write: &Write, values: Option<&ParamValues>) -> Result<String, SqlError> {
        let write = self.resolve_write(write).await?;
        let tag = Run::new(self, write.with.as_ref(), values)?.execute(&write.action).boxed().await;
        self.state(State::release_unchanged);
        tag
    }

    fn scope(&self) -> SnapshotScope {
        self.settings().begin_query().map_or_else(SnapshotScope::current, SnapshotScope::Transaction)
    }

    /// Starts `COPY ... FROM STDIN`.
    pub async fn begin_copy(self, write: &Write) -> Result<CopyIn<'a>, SqlError> {
        let write = self.resolve_write(write).await?;
        let Action::Copy { table, columns, options } = &write.action else {
            return Err(SqlError::new(sqlstate::INTERNAL_ERROR, "the statement is not COPY FROM STDIN"));
        };
        self.state(State::take_log);
        CopyIn::begin(Run::new(self, None, None)?, table, columns, options).boxed().await
    }

    /// Makes the transaction's writes durable. After an error, the caller must roll back.
    pub async fn commit(self) -> Result<(), SqlError> {
        self.admit_writes().await?;
        let has_tables = self.store_tables().boxed().await?;
        self.append_events().await.map_err(|error| match has_tables {
            true => SqlError::new(
                sqlstate::STATEMENT_COMPLETION_UNKNOWN,
                format!("lookup tables were committed, but events were not: {error}"),
            ),
            false => error,
        })?;
        self.state(State::commit);
        Ok(())
    }

    /// Stores the transaction's events. A rollback does not undo that.
    pub async fn store_events(self) -> Result<(), SqlError> {
        self.admit_writes().await?;
        self.append_events().await
    }

    async fn append_events(self) -> Result<(), SqlError> {
        self.apply_correction().boxed().await?;
        let (events, _charge) = self.state(State::take_events);
        if events.iter().any(galoo_proto::access::is_reserved) {
            let Identity { access, database, .. } = self.identity;
            access.require(Permission::Game(database, access::Action::Write)).await?;
        }
        let count = events.len();
        if count > 0 {
            let warnings = self.backend()?.append(&self.identity.database, events).await?;
            self.state(|state| {
                state.stored_events += count;
                state.warnings.extend(warnings);
            });
        }
        Ok(())
    }

    /// Stores the changed lookup tables, and returns whether there were any.
    ///
    /// After a conflict, the transaction's statements run again on the new tables. That is correct only if the client
    /// has seen nothing of them but their command tags, and these stay the same.
    async fn store_tables(self) -> Result<bool, SqlError> {
        let mut changes = self.prepare_changes().await?;
        if changes.is_empty() {
            return if self.has_edits() { self.change_tables(changes).await.map(|()| true) } else { Ok(false) };
        }

        // The log may lack the statements that made the edits. With another path, its names may mean other tables.
        let search_path = self.search_path();
        let log = self.state(State::take_log).filter(|_| !self.has_edits());
        let log = log.filter(|log| log.iter().all(|logged| logged.search_path == search_path));
        let deadline = Instant::now() + REPLAY_TIME_MAX;
        while !changes.is_empty() {
            let (conflict, log) = match (self.change_tables(changes).await, &log) {
                (Err(error), Some(log)) if error.code == CONFLICT && Instant::now() < deadline => (error, log),
                (done, _) => return done.map(|()| true),
            };

            // A random delay keeps competing transactions from conflicting again.
            let delay = Duration::from_millis(rand::random_range(0..REPLAY_DELAY_MS_MAX));
            sleep(delay).await;

            self.state(|state| state.tables.lookups.clear());
            for logged in log {
                let again = tokio::time::timeout_at(deadline, self.execute(&logged.write, logged.values.as_ref()));
                if again.await.map_err(|_| conflict.clone())?? != logged.tag {
                    return Err(conflict);
                }
            }
            changes = self.prepare_changes().await?;
        }
        Ok(false)
    }
}

/// Decodes the binary format of a value that is not an array.
pub fn decode_binary(bytes: &[u8], kind: galoo_pgtypes::Type) -> Result<galoo_pgtypes::Value<'_>, SqlError> {
    Ok(binary::datum(Some(bytes), Some(kind))?.0)
}
