//! Executes utility statements: transaction control, settings, `DEALLOCATE`, `CLOSE`, DDL and exports.
//!
//! A commit must run to its end, but a client may cancel DDL or an export. These therefore take two steps:
//! [`Session::execute`] makes any commit that they need and returns a [`PendingCommand`], and the protocol calls
//! [`Session::run_pending`] under its cancel requests and timeouts.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use galoo_pgtypes::sqlstate;
use galoo_query::Ddl;

use super::{Scope, Session, SessionObjects, TransactionState, other_role};
use crate::{
    Shared, SqlError,
    access::run_command,
    backend::define_error,
    parse::{Kind, Modes, Statement},
    write::read_only_transaction,
};

/// The outcome of [`Session::execute`].
pub enum Outcome {
    /// The statement has finished, with this command tag.
    Tag(String),
    /// The statement is `SHOW`, and returns these rows.
    Show(RecordBatch),
    /// The statement is DDL or an export, which [`Session::run_pending`] must now run.
    Pending(PendingCommand),
}

/// DDL or an export that has passed the session's checks.
pub struct PendingCommand {
    /// Whether a missing table or column may be one that the transaction has not committed.
    may_miss_lookups: bool,
}

impl Session {
    /// Executes an admitted utility statement. A cancel request must not interrupt it, because it may commit.
    ///
    /// Queries, writes and the statements that plan or read a query (`PREPARE`, `EXECUTE`, `DECLARE`, `FETCH` and
    /// `MOVE`) are not utility statements, and fail with XX000.
    pub async fn execute(
        &mut self,
        shared: &Shared,
        objects: &mut dyn SessionObjects,
        kind: &Kind,
    ) -> Result<Outcome, SqlError> {
        if kind.is_ddl() && self.lock_settings().is_read_only() {
            return Err(read_only_transaction("DDL"));
        }
        if let Some(tag) = kind.destructive_tag().filter(|_| self.is_in_block()) {
            let message = format!("{tag} cannot run inside a transaction block, because a rollback would not undo it");
            return Err(SqlError::new(sqlstate::ACTIVE_SQL_TRANSACTION, message).with_hint("enable autocommit"));
        }

        let tag: &str = match kind {
            Kind::Begin(tag, modes) => {
                if self.is_in_block() {
                    self.warn(sqlstate::ACTIVE_SQL_TRANSACTION, "there is already a transaction in progress");
                }
                self.begin_block(*modes)?;
                tag
            }
            Kind::SetTransaction(scope, modes) => {
                self.lock_settings().set_modes(*scope, *modes)?;
                "SET"
            }
            Kind::Commit { chains } | Kind::Rollback { chains } => {
                if *chains {
                    self.require_block("AND CHAIN")?;
                }
                // As in PostgreSQL, `COMMIT` of a failed block rolls it back.
                let is_rollback = matches!(kind, Kind::Rollback { .. }) || self.block == TransactionState::Failed;
                let modes = chains.then(|| self.lock_settings().modes());
                self.end_block(shared, objects, is_rollback).await?;
                modes.map_or(Ok(()), |modes| self.begin_block(modes))?;
                if is_rollback { "ROLLBACK" } else { "COMMIT" }
            }
            Kind::Savepoint(name) => {
                self.require_block("a savepoint")?;
                self.create_savepoint(objects, name);
                self.block = TransactionState::Open;
                "SAVEPOINT"
            }
            Kind::Release(name) => {
                self.require_block("RELEASE SAVEPOINT")?;
                self.release_savepoint(name)?;
                self.block = TransactionState::Open;
                "RELEASE"
            }
            Kind::RollbackTo(name) => {
                self.require_block("a savepoint")?;
                self.roll_back_to(objects, name)?;
                if self.has_applied_ddl {
                    self.warn_that_ddl_remains();
                }
                // This recovers a failed block.
                self.block = TransactionState::Open;
                "ROLLBACK"
            }

            Kind::Nothing(tag) => tag,
            Kind::SetRole(name) if *name == self.identity.user => "SET",
            Kind::SetRole(_) => return Err(other_role()),
            Kind::Set { scope, name, value } => {
                self.set(*scope, name, value.as_deref())?;
                "SET"
            }
            Kind::Reset(Some(name)) => {
                self.lock_settings().reset(Scope::Session, name)?;
                "RESET"
            }
            Kind::Reset(None) => {
                self.lock_settings().reset_all();
                "RESET"
            }
            Kind::Show(name) => return self.show(name).map(Outcome::Show),
            Kind::ShowAll => return self.show_all().map(Outcome::Show),

            Kind::DiscardAll => {
                self.discard_all(objects)?;
                "DISCARD ALL"
            }
            Kind::Deallocate(Some(name)) => {
                if !objects.deallocate(name) {
                    return Err(no_statement(name));
                }
                "DEALLOCATE"
            }
            Kind::Deallocate(None) => {
                objects.deallocate_all();
                "DEALLOCATE ALL"
            }
            Kind::Close(Some(name)) => {
                if !objects.close(name) {
                    return Err(no_cursor(name));
                }
                "CLOSE CURSOR"
            }
            Kind::Close(None) => {
                objects.close_cursors_since(0);
                objects.close_portals();
                "CLOSE CURSOR ALL"
            }

            Kind::Define(_) if !self.identity.is_game => {
                let message = format!("the database {:?} is not a game", self.identity.database);
                return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
            }
            Kind::Define(_) | Kind::Pipe(Ok(_)) => {
                // DDL takes effect at once, so it and the query of an alert see only committed lookup tables.
                let has_changed_lookups = self.lock_settings().writes().has_changed_lookups();
                if has_changed_lookups && !self.is_in_block() {
                    self.commit_writes(shared, objects).await?;
                }
                let may_miss_lookups = has_changed_lookups && matches!(kind, Kind::Define(_));
                return Ok(Outcome::Pending(PendingCommand { may_miss_lookups }));
            }
            Kind::Pipe(Err(_)) | Kind::Ingest(_) | Kind::User(_) | Kind::Export(_) => {
                return Ok(Outcome::Pending(PendingCommand { may_miss_lookups: false }));
            }

            Kind::Refused(error) => return Err(error.clone()),
            Kind::Query(_)
            | Kind::Write(_)
            | Kind::Prepare(_)
            | Kind::Execute(_)
            | Kind::Declare(_)
            | Kind::Fetch(_)
            | Kind::Move(_) => {
                return Err(SqlError::new(sqlstate::INTERNAL_ERROR, "query was dispatched as a utility statement"));
            }
        };
        Ok(Outcome::Tag(tag.to_owned()))
    }

    /// Runs the statement for which [`Self::execute`] returned `pending`, and returns its command tag. Dropping the
    /// future cancels the statement.
    pub async fn run_pending(
        &mut self,
        shared: &Shared,
        pending: PendingCommand,
        statement: &Statement,
    ) -> Result<String, SqlError> {
        let statement = Box::pin(self.writer(shared).resolve_views(statement)).await?;
        let kind = &statement.kind;

        // A view joins a transaction that has changed tables or definitions.
        if pending.may_miss_lookups
            && let Kind::Define(define) = kind
            && let Ddl::View(view, _) = &define.ddl
        {
            let zone = self.lock_settings().time_zone();
            define.ddl.check(&self.identity.database, &zone).map_err(define_error)?;
            let tag = self.writer(shared).define_view(view.clone()).await;
            return tag.map(str::to_owned).map_err(|error| statement.redact(error));
        }
        let result = run_command(shared, &self.identity, &self.settings, &statement).await;
        let tag = result.map_err(|error| {
            if pending.may_miss_lookups && [sqlstate::UNDEFINED_TABLE, sqlstate::UNDEFINED_COLUMN].contains(&error.code)
            {
                error.with_hint("DDL sees only committed lookup tables: run COMMIT first")
            } else {
                error
            }
        })?;

        if matches!(kind, Kind::Define(_)) {
            self.lock_settings().transaction.refresh_definitions();
        }
        self.has_applied_ddl |= self.is_in_block() && kind.is_ddl();
        Ok(tag)
    }

    fn begin_block(&mut self, modes: Modes) -> Result<(), SqlError> {
        self.lock_settings().set_modes(Scope::Local, modes)?;
        self.lock_settings().begin_block()?;
        self.block = TransactionState::Open;
        Ok(())
    }

    /// Runs `COMMIT` or `ROLLBACK`. The block ends even if the commit fails.
    async fn end_block(
        &mut self,
        shared: &Shared,
        objects: &mut dyn SessionObjects,
        is_rollback: bool,
    ) -> Result<(), SqlError> {
        if !self.is_in_block() {
            self.warn(sqlstate::NO_ACTIVE_SQL_TRANSACTION, "there is no transaction in progress");
        }
        if std::mem::take(&mut self.has_applied_ddl) && is_rollback {
            self.warn_that_ddl_remains();
        }

        self.block = TransactionState::None;
        objects.close_portals();
        if is_rollback {
            self.roll_back(objects);
        }

        // After a rollback, no writes remain to be committed.
        let committed = self.commit_writes(shared, objects).await;
        self.end_transaction(objects);
        committed
    }

    fn require_block(&self, command: &str) -> Result<(), SqlError> {
        if self.is_in_block() {
            return Ok(());
        }
        Err(SqlError::new(
            sqlstate::NO_ACTIVE_SQL_TRANSACTION,
            format!("{command} can only be used in transaction blocks"),
        ))
    }

    fn warn_that_ddl_remains(&mut self) {
        self.warn(
            sqlstate::WARNING,
            "DDL statements take effect at once and are not rolled back; their changes remain",
        );
    }

    /// Runs `SET`. A `value` of `None` stands for `DEFAULT`.
    fn set(&mut self, scope: Scope, name: &str, value: Option<&str>) -> Result<(), SqlError> {
        match value {
            Some(value) => self.lock_settings().set(scope, name, value)?,
            None => self.lock_settings().reset(scope, name)?,
        }
        let ignored = self.lock_settings().take_warnings();
        self.warnings.extend(ignored);
        Ok(())
    }

    fn show(&self, name: &str) -> Result<RecordBatch, SqlError> {
        let value = match name {
            "session_authorization" => self.identity.user.clone(),
            _ => self.lock_settings().show(name)?,
        };
        text_batch(&[(name, vec![value])])
    }

    fn show_all(&self) -> Result<RecordBatch, SqlError> {
        let (names, values): (Vec<_>, Vec<_>) = self.lock_settings().all().into_iter().unzip();
        let descriptions = vec![String::new(); names.len()];
        text_batch(&[("name", names), ("setting", values), ("description", descriptions)])
    }

    fn discard_all(&self, objects: &mut dyn SessionObjects) -> Result<(), SqlError> {
        if self.is_in_block() {
            return Err(SqlError::new(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                "DISCARD ALL cannot run inside a transaction block",
            ));
        }

        self.lock_settings().reset_all();
        self.lock_settings().writes().discard_temp();
        objects.deallocate_all();
        objects.close_portals();
        objects.close_cursors_since(0);
        Ok(())
    }
}

/// Returns the error (26000) for an unknown prepared statement.
pub fn no_statement(name: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_SQL_STATEMENT_NAME, format!("prepared statement \"{name}\" does not exist"))
}

/// Returns the error (34000) for an unknown cursor.
pub fn no_cursor(name: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

/// Builds a small batch of text columns, such as the result of `SHOW`.
pub fn text_batch(columns: &[(&str, Vec<String>)]) -> Result<RecordBatch, SqlError> {
    let arrays =
        columns.iter().map(|(name, values)| (*name, Arc::new(StringArray::from_iter_values(values)) as ArrayRef));
    Ok(RecordBatch::try_from_iter(arrays)?)
}
