//! The state of a session across statements: its transaction block, savepoints and pending warnings.
//!
//! Outside a transaction block, the statements of one request form an implicit transaction, which
//! [`Session::end_request`] commits. An error rolls an implicit transaction back, and marks a block as failed.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_pgtypes::sqlstate;

use super::{Identity, SavedSettings, Settings, TransactionState};
use crate::{Shared, SqlError, access::Access, parse::Kind, write::Writer};

/// Maximum number of [`Savepoint`]s. A further one replaces the oldest.
const SAVEPOINTS_MAX: usize = 1_000;

/// The prepared statements, portals and cursors of a session.
///
/// The protocol stores them, because they hold its formats. The [`Session`] decides when they are closed.
pub trait SessionObjects: Send {
    /// Removes a prepared statement, and returns whether it existed.
    fn deallocate(&mut self, name: &str) -> bool;

    /// Removes all prepared statements.
    fn deallocate_all(&mut self);

    /// Closes a portal or a cursor, and returns whether it existed.
    fn close(&mut self, name: &str) -> bool;

    /// Closes all portals.
    fn close_portals(&mut self);

    /// Whether any cursor is open.
    fn has_cursors(&self) -> bool;

    /// Returns the number of cursors declared so far, including closed ones.
    fn cursor_count(&self) -> u64;

    /// Closes the cursors that were declared after the first `count`.
    fn close_cursors_since(&mut self, count: u64);

    /// Closes the cursors that the current transaction declared.
    fn roll_back_cursors(&mut self);

    /// Closes the cursors without `WITH HOLD`, at the end of a transaction.
    fn end_transaction(&mut self);
}

/// The state that `ROLLBACK TO SAVEPOINT` restores besides the writes.
struct Savepoint {
    name: String,
    cursor_count: u64,
    settings: SavedSettings,
}

/// The session of one connection.
///
/// Its methods collect warnings, also when they fail. The protocol sends those of [`Self::take_warnings`] before the
/// outcome of the statement.
pub struct Session {
    /// The session's user and database.
    pub identity: Identity,
    /// The session's settings and uncommitted writes.
    pub settings: Arc<Mutex<Settings>>,
    pub(super) block: TransactionState,
    /// Whether the open transaction block has run DDL, which a rollback does not undo.
    pub(super) has_applied_ddl: bool,
    savepoints: VecDeque<Savepoint>,
    pub(super) warnings: Vec<SqlError>,
}

impl Session {
    /// Creates a session outside a transaction block.
    pub fn new(identity: Identity, settings: Settings) -> Self {
        Self {
            identity,
            settings: Arc::new(Mutex::new(settings)),
            block: TransactionState::None,
            has_applied_ddl: false,
            savepoints: VecDeque::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns the state of the transaction block.
    pub fn transaction_state(&self) -> TransactionState {
        self.block
    }

    /// Whether a transaction block is open or has failed.
    pub fn is_in_block(&self) -> bool {
        self.block != TransactionState::None
    }

    /// Locks the settings.
    pub fn lock_settings(&self) -> MutexGuard<'_, Settings> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the writer for the session's transaction.
    pub fn writer<'a>(&'a self, shared: &'a Shared) -> Writer<'a> {
        Writer { shared, identity: &self.identity, settings: &self.settings }
    }

    /// Removes and returns the pending warnings, oldest first.
    pub fn take_warnings(&mut self) -> Vec<SqlError> {
        let of_writes = self.lock_settings().writes().take_warnings();
        of_writes.into_iter().chain(std::mem::take(&mut self.warnings)).collect()
    }

    pub(super) fn warn(&mut self, code: &'static str, message: &str) {
        self.warnings.push(SqlError::new(code, message));
    }

    /// Rejects a statement (25P02) if the transaction block has failed, unless the statement ends the block.
    pub fn check_block(&self, kind: &Kind) -> Result<(), SqlError> {
        if self.block == TransactionState::Failed && !kind.ends_failed_block() {
            let message = "current transaction is aborted, commands ignored until end of transaction block";
            return Err(SqlError::new(sqlstate::IN_FAILED_SQL_TRANSACTION, message));
        }
        Ok(())
    }

    /// Records that a statement runs, so that later queries see its writes even with `galoo.max_staleness`.
    pub fn note_statement(&mut self, kind: &Kind) {
        self.lock_settings().note_statement(kind);
    }

    /// Authorizes the execution of a statement, and counts it against the rate limits.
    pub async fn admit(&mut self, kind: &Kind) -> Result<(), SqlError> {
        self.note_statement(kind);
        let admitted = Access::admit(&self.identity, kind).await;
        // As in PostgreSQL, a commit that fails ends its transaction block.
        if admitted.is_err() && matches!(kind, Kind::Commit { .. }) {
            self.block = TransactionState::None;
        }
        admitted
    }

    /// Handles the failure of a statement: fails the transaction block, or rolls back the implicit transaction.
    ///
    /// Returns the error for the client. It is 40003 if the request has stored events, which a retry would duplicate.
    pub fn fail(&mut self, objects: &mut dyn SessionObjects, error: SqlError) -> SqlError {
        if self.is_in_block() {
            self.block = TransactionState::Failed;
            return error;
        }
        let stored = self.discard(objects);
        if stored == 0 {
            return error;
        }
        let message = format!("{stored} events were stored and remain, but the request then failed: {}", error.message);
        SqlError { code: sqlstate::STATEMENT_COMPLETION_UNKNOWN, message, ..error }
    }

    /// Finishes a request. Outside a transaction block, this closes all portals and commits the implicit transaction.
    ///
    /// # Errors
    /// The commit failed. The transaction has then been rolled back.
    pub async fn end_request(&mut self, shared: &Shared, objects: &mut dyn SessionObjects) -> Result<(), SqlError> {
        if self.is_in_block() {
            return Ok(());
        }

        objects.close_portals();
        let committed = self.commit_writes(shared, objects).await;
        self.end_transaction(objects);

        // A cursor `WITH HOLD` still uses the permissions of its query.
        if !objects.has_cursors() {
            self.identity.access.release();
        }
        committed
    }

    /// Commits the transaction's writes, or rolls them back and fails. A cancel request must not interrupt it, because
    /// that would store only some of the events.
    pub async fn commit_writes(&mut self, shared: &Shared, objects: &mut dyn SessionObjects) -> Result<(), SqlError> {
        let committed = Box::pin(self.writer(shared).commit()).await;
        if committed.is_err() {
            self.roll_back(objects);
        }
        committed
    }

    /// Undoes the transaction's writes, settings and cursors. Returns the number of its events that remain stored.
    fn discard(&mut self, objects: &mut dyn SessionObjects) -> usize {
        objects.roll_back_cursors();
        self.lock_settings().roll_back();
        self.lock_settings().writes().roll_back()
    }

    /// Like [`Self::discard`], with a warning about the events that remain.
    pub(super) fn roll_back(&mut self, objects: &mut dyn SessionObjects) {
        let stored = self.discard(objects);
        if stored > 0 {
            self.warn(sqlstate::WARNING, &format!("{stored} events were stored before the rollback and remain"));
        }
    }

    /// Releases everything that lasts for one transaction, after its commit or rollback.
    pub(super) fn end_transaction(&mut self, objects: &mut dyn SessionObjects) {
        self.savepoints.clear();
        objects.end_transaction();
        self.lock_settings().end_block();
    }

    pub(super) fn create_savepoint(&mut self, objects: &dyn SessionObjects, name: &str) {
        self.lock_settings().writes().savepoint(name);
        if self.savepoints.len() == SAVEPOINTS_MAX {
            self.savepoints.pop_front();
        }
        let settings = self.lock_settings().save();
        self.savepoints.push_back(Savepoint { name: name.to_owned(), cursor_count: objects.cursor_count(), settings });
    }

    /// Removes the latest savepoint with this name, and all later ones.
    pub(super) fn release_savepoint(&mut self, name: &str) -> Result<(), SqlError> {
        self.lock_settings().writes().release(name)?;
        if let Some(index) = self.savepoints.iter().rposition(|savepoint| savepoint.name == name) {
            self.savepoints.truncate(index);
        }
        Ok(())
    }

    /// Returns to the latest savepoint with this name. The savepoint itself remains.
    pub(super) fn roll_back_to(&mut self, objects: &mut dyn SessionObjects, name: &str) -> Result<(), SqlError> {
        self.lock_settings().writes().roll_back_to(name)?;
        if let Some(index) = self.savepoints.iter().rposition(|savepoint| savepoint.name == name) {
            self.savepoints.truncate(index + 1);
            objects.close_cursors_since(self.savepoints[index].cursor_count);
            self.lock_settings().restore(self.savepoints[index].settings.clone());
        }
        Ok(())
    }
}
