//! `UPDATE`, `INSERT` and `DELETE` on player state, and the statements about the jobs that run them.
//!
//! The statement's session selects the rows once, and stores them in their players' shards. A node then computes each
//! row's write from its current cells, and the shard deletes the stored row together with that write.
//! `storage/src/features/job/apply.rs` explains why this changes each row exactly once.
//!
//! A job is not part of a transaction. A plain statement waits for its job, and `CREATE JOB` returns when it starts.
//!
//! | module | responsibility |
//! |---|---|
//! | `compile`, `split` | the selection query and the job's program; the parts of an expression that each evaluates |
//! | `submit` | the selection and the start |
//! | `evaluate`, `cells` | the write of a row; conversions between cells and SQL values |
//! | `attributes` | the write of a cell whose kind or expiry is set |
//! | `runner` | the background task that runs jobs |

mod attributes;
mod cells;
mod compile;
mod evaluate;
mod runner;
mod split;
mod submit;

use std::{sync::Arc, time::Duration};

use datafusion::sql::sqlparser::ast::Query;
use galoo_node::{GameJobs, Node, NodeError};
use galoo_operations::statements;
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    Token,
    entity::{STATE_CELLS_TABLE, kind_named},
    job::{Counts, Job, Program, State},
};
use galoo_storage::view::JobCursor;
use tokio::time::sleep;

pub(super) use self::compile::STATE;
use self::compile::Statement;
pub use self::runner::run_jobs;
use super::{
    TEMP_SCHEMA,
    run::{Found, Run},
    uncommitted_events, unsupported,
};
use crate::{
    SqlError,
    access::{self, Permission},
    backend::sql_error,
    parse::write::{
        Action, Name,
        jobs::{Control, JobDefinition},
    },
};

const PLAYERS: &str = "players";
/// The first and the longest interval at which a statement checks whether its job has ended.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

/// Converts a node's error. A refusal because of the cluster's state becomes 55000.
pub(super) fn failed(error: NodeError) -> SqlError {
    match error {
        NodeError::InvalidState(message) => wrong_state(message),
        error => sql_error(&error),
    }
}

fn wrong_state(message: String) -> SqlError {
    SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

fn unknown_job(name: &str) -> SqlError {
    SqlError::new(sqlstate::UNDEFINED_OBJECT, format!("job \"{name}\" does not exist"))
}

/// Returns whether an error is one of the cluster or its load, rather than of a statement or its data.
fn is_transient(error: &SqlError) -> bool {
    matches!(error.code.get(..2), Some("08" | "3D" | "40" | "53" | "57" | "58" | "72"))
}

async fn find_job(jobs: &GameJobs, name: &str) -> Result<Option<Job>, SqlError> {
    Ok(jobs.list().await.map_err(failed)?.into_iter().find(|job| job.name == name))
}

async fn reload(jobs: &GameJobs, job: &Job) -> Result<Job, SqlError> {
    jobs.get(job.id).await.map_err(failed)?.ok_or_else(|| unknown_job(&job.name))
}

/// Waits until a job has ended and its counts are final.
async fn wait(jobs: &GameJobs, mut job: Job) -> Result<(Job, Counts), SqlError> {
    let (mut interval, interval_max) = POLL_INTERVALS;
    while job.state() != State::Completed && !job.is_closed {
        sleep(interval).await;
        interval = interval_max.min(interval + interval / 4);
        job = reload(jobs, &job).await?;
    }
    let (counts, _) = jobs.counts(vec![job.id]).await.map_err(failed)?;
    Ok((job, counts[0]))
}

/// Returns the reason of one of a job's rejected rows.
async fn example_rejection(jobs: &GameJobs, job: u64) -> Option<String> {
    let mut from = JobCursor::at(Token(0));
    loop {
        let (rows, next) = jobs.rejections(job, from).await.ok()?;
        if let Some(row) = rows.first() {
            return Some(format!("; for example {:?}: {}", row.player_id, row.reason));
        }
        from = next?;
    }
}

/// Fails unless a job that has ended has completed without rejections.
async fn check_outcome(jobs: &GameJobs, job: &Job, counts: Counts) -> Result<(), SqlError> {
    let Counts { selected, changed, rejected, .. } = counts;
    let name = &job.name;
    let verb = if job.is_dry_run { "would have changed" } else { "changed" };
    if job.state() != State::Completed {
        let cause = if job.error.is_empty() { String::new() } else { format!(": {}", job.error) };
        let state = job.state().name();
        return Err(wrong_state(format!("job \"{name}\" is {state}{cause}; it {verb} {changed} of {selected} rows")));
    }
    if rejected == 0 {
        return Ok(());
    }
    let example = example_rejection(jobs, job.id).await.unwrap_or_default();
    let message = format!("job \"{name}\" {verb} {changed} of {selected} rows and rejected {rejected}{example}");
    let warning = if job.is_dry_run { "" } else { "the changes remain, so do not repeat the whole statement; " };
    Err(SqlError::new(sqlstate::DATA_EXCEPTION, message)
        .with_hint(format!("{warning}galoo.job_rejections lists the rows")))
}

/// Moves a job to the state `to` from one of the states `from`, and returns its new record.
async fn move_to(jobs: &GameJobs, mut job: Job, from: &[State], to: State) -> Result<Job, SqlError> {
    // A resumed job can complete before it is read again.
    if to == State::Running && job.state() == State::Paused {
        jobs.transition(job.id, State::Paused, to).await.map_err(failed)?;
        return reload(jobs, &job).await;
    }
    while job.state() != to {
        if !from.contains(&job.state()) {
            return Err(wrong_state(format!("job \"{}\" is {}", job.name, job.state().name())));
        }
        jobs.transition(job.id, job.state(), to).await.map_err(failed)?;
        job = reload(jobs, &job).await?;
    }
    Ok(job)
}

/// Runs a statement about the job `name`.
async fn apply_control(jobs: &GameJobs, control: Control, name: &str) -> Result<(), SqlError> {
    let Some(job) = find_job(jobs, name).await? else {
        return if control == (Control::Drop { if_exists: true }) { Ok(()) } else { Err(unknown_job(name)) };
    };
    match control {
        Control::Wait => {
            let (job, counts) = wait(jobs, job).await?;
            check_outcome(jobs, &job, counts).await
        }
        Control::Pause => move_to(jobs, job, &[State::Running], State::Paused).await.map(drop),
        Control::Resume => move_to(jobs, job, &[State::Paused], State::Running).await.map(drop),
        Control::Cancel => {
            let job = move_to(jobs, job, &[State::Selecting, State::Running, State::Paused], State::Cancelled).await?;
            jobs.close(&job).await.map_err(failed)
        }
        Control::Drop { .. } if job.state().has_ended() => jobs.remove(&job).await.map_err(failed),
        Control::Drop { .. } => {
            Err(wrong_state(format!("job \"{name}\" is {}", job.state().name())).with_hint("cancel it first"))
        }
    }
}

impl Run<'_> {
    pub(super) fn node(&self) -> Result<&Arc<Node>, SqlError> {
        self.writer.backend()?;
        self.writer.shared.backend.node().ok_or_else(|| unsupported("changing player state"))
    }

    async fn jobs(&self) -> Result<GameJobs, SqlError> {
        self.node()?.writes().jobs(&self.writer.identity.database).await.map_err(failed)
    }

    /// Returns whether a statement is an `INSERT`, `UPDATE` or `DELETE` on a table of player state.
    pub(super) async fn changes_state(&self, action: &Action) -> Result<bool, SqlError> {
        let (Action::Insert { table, .. } | Action::Update(table, _) | Action::Delete(table, _)) = action else {
            return Ok(false);
        };
        if table.table == STATE_CELLS_TABLE {
            let schema = self.schema_of(table)?;
            if schema != Some(TEMP_SCHEMA) && matches!(self.find(schema, &table.table).await?, Found::Missing) {
                return Ok(true);
            }
        }
        self.is_state_table(table).await
    }

    /// Returns whether a name means `players`, `state` or the table of a kind of entity.
    pub(super) async fn is_state_table(&self, table: &Name) -> Result<bool, SqlError> {
        let schema = self.schema_of(table)?;
        let name = table.table.as_str();
        if [PLAYERS, STATE].contains(&name) {
            let is_hidden = schema.is_none() && self.writer.state(|state| state.tables.temp.contains_key(name));
            return Ok(!is_hidden && schema != Some(TEMP_SCHEMA));
        }
        // The lookup also lets this node learn of a kind that was just declared.
        let is_other = matches!(self.find(schema, name).await?, Found::Other);
        Ok(is_other && kind_named(&self.node()?.catalog().entity_kinds(&self.writer.identity.database), name).is_some())
    }

    /// Checks that the session may run a statement that takes effect at once, and records that it has.
    fn begin_job_statement(&self, command: &str) -> Result<(), SqlError> {
        self.check_writable(command)?;
        if self.writer.settings().is_in_block() {
            let message = format!("{command} cannot run inside a transaction block, because a job is not rolled back");
            return Err(SqlError::new(sqlstate::ACTIVE_SQL_TRANSACTION, message)
                .with_hint("enable autocommit; for a dry run, use CREATE JOB name WITH (dry_run = true) AS ..."));
        }
        self.writer.state(|state| {
            state.immediate_statements += 1;
            // The protocol stores the events of an implicit transaction, and then runs the statement again.
            if state.has_events() { Err(uncommitted_events()) } else { Ok(()) }
        })
    }

    /// Authorizes a change of player state, and checks its table and its form.
    async fn job_statement<'s>(&self, action: &'s Action) -> Result<Statement<'s>, SqlError> {
        self.node()?;
        self.writer
            .identity
            .access
            .authorize(&statements::job(&self.writer.identity.database, "create_job", ""))
            .await?;
        if !self.changes_state(action).await? {
            let message = "a job can change only players, state, state_cells and the tables of entities";
            return Err(SqlError::new(sqlstate::WRONG_OBJECT_TYPE, message));
        }
        let (Action::Insert { table, .. } | Action::Update(table, _) | Action::Delete(table, _)) = action else {
            unreachable!("no other statement changes state");
        };
        let kinds = self.node()?.catalog().entity_kinds(&self.writer.identity.database);
        Statement::of(action, table.table != PLAYERS && kind_named(&kinds, &table.table).is_none())
    }

    /// Returns a query with the parameters of a change of player state.
    pub(super) async fn describe_job(&self, action: &Action) -> Result<Query, SqlError> {
        let statement = self.job_statement(action).await?;
        Ok(self.compile(&statement, Program::default()).await?.1)
    }

    /// Submits and audits a job. Returns `None` if its name is taken.
    async fn start_job(
        &self,
        jobs: &GameJobs,
        statement: &Statement<'_>,
        definition: &JobDefinition,
    ) -> Result<Option<Job>, SqlError> {
        // A repeated submission must not depend on the temporary tables of the first.
        if let Some(name) = &definition.name
            && let Some(job) = find_job(jobs, name).await?.filter(|job| job.state() != State::Selecting)
        {
            let is_same = match job.fingerprint {
                0 => job.summary == galoo_proto::job::truncated(&statement.summary()),
                stored => stored == self.fingerprint(definition),
            };
            let taken = |code, difference: &str| {
                let error = SqlError::new(code, format!("job \"{name}\" already exists, {difference}"));
                Err(error.with_hint("nothing was changed; choose another name, or drop that job"))
            };
            if definition.if_not_exists && job.is_dry_run != definition.is_dry_run {
                return taken(sqlstate::INVALID_OBJECT_DEFINITION, "and only one of the two is a dry run");
            }
            if !is_same {
                return taken(sqlstate::DUPLICATE_OBJECT, "with another statement or parameter");
            }
            return Ok(None);
        }

        let name = definition.name.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
        let dry_run = if definition.is_dry_run { " (dry run)" } else { "" };
        let detail = format!("{name}{}{dry_run}", statement.summary());
        let rule = statements::job(jobs.game(), "create_job", &detail);
        self.writer.identity.access.audited(&rule, self.submit(jobs, statement, definition)).await
    }

    /// Runs a plain statement as a job, waits for it, and returns the command tag.
    pub(super) async fn change_state(&self, action: &Action) -> Result<String, SqlError> {
        let statement = self.job_statement(action).await?;
        self.begin_job_statement(statement.command())?;
        let jobs = self.jobs().await?;
        let job = self.start_job(&jobs, &statement, &JobDefinition::default()).await?;
        let job = job.ok_or_else(|| SqlError::new(sqlstate::INTERNAL_ERROR, "a random job name is taken"))?;

        let (job, counts) = wait(&jobs, job).await?;
        let outcome = check_outcome(&jobs, &job, counts).await;
        self.writer.state(|state| state.started_job = None);
        outcome?;
        let oid = if statement.is_insert() { " 0" } else { "" };
        Ok(format!("{}{oid} {}", statement.command(), counts.changed + counts.unchanged))
    }

    /// Runs `CREATE JOB`.
    pub(super) async fn create_job(&self, definition: &JobDefinition, action: &Action) -> Result<String, SqlError> {
        let statement = self.job_statement(action).await?;
        self.begin_job_statement("CREATE JOB")?;
        let jobs = self.jobs().await?;
        if self.start_job(&jobs, &statement, definition).await?.is_none() {
            let message = format!("job \"{}\" already exists", definition.name.as_deref().unwrap_or_default());
            if !definition.if_not_exists {
                return Err(SqlError::new(sqlstate::DUPLICATE_OBJECT, message));
            }
            let warning = SqlError::new(sqlstate::WARNING, format!("{message}, skipping"));
            self.writer.state(|state| state.warnings.push(warning));
        }
        self.writer.state(|state| state.started_job = None);
        Ok("CREATE JOB".to_owned())
    }

    /// Runs another statement about a job.
    pub(super) async fn control_job(&self, control: Control, name: &str) -> Result<String, SqlError> {
        let access = &self.writer.identity.access;
        let game = &self.writer.identity.database;
        let tag = control.tag();
        if control == Control::Wait {
            self.node()?;
            access.require(Permission::Game(game, access::Action::Read)).await?;
            return apply_control(&self.jobs().await?, control, name).await.map(|()| tag.to_owned());
        }

        self.node()?;
        let rule = statements::job(game, &access::action_of(tag), name);
        access.authorize(&rule).await?;
        self.begin_job_statement(tag)?;
        access.audited(&rule, apply_control(&self.jobs().await?, control, name)).await?;
        Ok(tag.to_owned())
    }
}
