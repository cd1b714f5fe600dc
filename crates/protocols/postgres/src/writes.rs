//! Write statements on a connection: `COPY FROM STDIN`, savepoints and the end of a transaction.
//!
//! A simple query, or the messages up to a `Sync`, form an implicit transaction unless a transaction block is open.

use std::sync::Arc;

use datafusion::common::ParamValues;
use galoo_sql::{
    SqlError,
    plan::{self, Parsed, Planned},
    session::{SavedZone, TransactionState},
    write::{self, Write, Writer},
};

use super::{
    connection::Connection,
    link::Failure,
    params::{self, Parameter},
    wire::violation,
};

/// Maximum number of [`Savepoint`]s. A further one replaces the oldest.
const SAVEPOINTS_MAX: usize = 1_000;

/// The state that `ROLLBACK TO SAVEPOINT` restores besides the writes.
pub(super) struct Savepoint {
    name: String,
    cursor_count: u64,
    zone: SavedZone,
}

impl Connection {
    fn writer(&self) -> Writer<'_> {
        Writer { shared: &self.shared.sql, identity: &self.identity, settings: &self.settings }
    }

    /// Plans a query.
    pub(super) async fn plan(&mut self, parsed: &Parsed, runs: bool) -> Result<Planned, Failure> {
        loop {
            let work = plan::plan(&self.shared.sql, &self.identity, &self.settings, parsed, runs);
            let planned = self.link.guard(async { Ok(work.await?) }).await;
            if !self.needs_own_events(planned.as_ref().err()) {
                return planned;
            }
            drop(planned);
            self.writer().store_events().await?;
        }
    }

    /// Whether a statement failed only because of uncommitted events, which an implicit transaction can store early.
    fn needs_own_events(&self, failure: Option<&Failure>) -> bool {
        self.block == TransactionState::None
            && matches!(failure, Some(Failure::Statement(error)) if *error == write::uncommitted_events())
    }

    /// Returns the parameters of a write. `oids` are the types that the client specified.
    pub(super) async fn write_parameters(&mut self, write: &Write, oids: &[u32]) -> Result<Vec<Parameter>, Failure> {
        let writer = Writer { shared: &self.shared.sql, identity: &self.identity, settings: &self.settings };
        let plan = self.link.guard(async { Ok(writer.describe(write).await?) }).await?;
        Ok(params::of_plan(&plan, oids, &[])?)
    }

    /// Runs a write and returns its command tag.
    pub(super) async fn run_write(
        &mut self,
        write: &Arc<Write>,
        values: Option<&ParamValues>,
    ) -> Result<String, Failure> {
        if write.is_copy() {
            return self.copy_in(write).await;
        }
        loop {
            let writer = Writer { shared: &self.shared.sql, identity: &self.identity, settings: &self.settings };
            let tag = self.link.guard(async { Ok(writer.run(write, values).await?) }).await;
            if !self.needs_own_events(tag.as_ref().err()) {
                return tag;
            }
            self.writer().store_events().await?;
        }
    }

    /// Runs the copy-in subprotocol. After an error, the message loop ignores the client's remaining data.
    async fn copy_in(&mut self, write: &Write) -> Result<String, Failure> {
        let writer = Writer { shared: &self.shared.sql, identity: &self.identity, settings: &self.settings };
        let mut copy = self.link.guard(async { Ok(writer.begin_copy(write).await?) }).await?;
        self.sender.outbox.copy_in_begins(i16::from(copy.is_binary()), copy.columns());
        self.sender.flush().await?;
        loop {
            match self.link.next_copy_frame().await? {
                (b'd', data) => self.link.guard(async { Ok(copy.push(&data)?) }).await?,
                (b'c', _) => return self.link.guard(async { Ok(copy.finish().await?) }).await,
                (b'f', reason) => {
                    let reason = String::from_utf8_lossy(&reason).replace('\0', "");
                    return Err(SqlError::new("57014", format!("COPY from stdin failed: {reason}")).into());
                }
                // Clients of the extended protocol send these before they know that the statement is a COPY.
                (b'H' | b'S', _) => {}
                (b'X', _) => return Err(Failure::Disconnected),
                (tag, _) => {
                    return Err(Failure::Fatal(violation(format!("unexpected message type {tag} during COPY"))));
                }
            }
            if self.block == TransactionState::None && copy.is_half_full() {
                writer.store_events().await?;
            }
        }
    }

    /// Commits the transaction's writes, or rolls them back and fails. A cancel request does not interrupt it, because
    /// that would store only some of the events.
    pub(super) async fn commit_writes(&mut self) -> Result<(), SqlError> {
        let done = Box::pin(self.writer().commit()).await;
        if done.is_err() {
            self.roll_back();
        }
        done
    }

    pub(super) fn savepoint(&mut self, name: &str) {
        self.settings().writes().savepoint(name);
        if self.savepoints.len() == SAVEPOINTS_MAX {
            self.savepoints.pop_front();
        }
        let zone = self.settings().save_zone();
        self.savepoints.push_back(Savepoint { name: name.to_owned(), cursor_count: self.cursors.count(), zone });
    }

    pub(super) fn release(&mut self, name: &str) -> Result<(), SqlError> {
        self.settings().writes().release(name)?;
        if let Some(at) = self.savepoints.iter().rposition(|savepoint| savepoint.name == name) {
            self.savepoints.truncate(at);
        }
        Ok(())
    }

    pub(super) fn roll_back_to(&mut self, name: &str) -> Result<(), SqlError> {
        self.settings().writes().roll_back_to(name)?;
        if let Some(at) = self.savepoints.iter().rposition(|savepoint| savepoint.name == name) {
            self.savepoints.truncate(at + 1);
            self.cursors.close_since(self.savepoints[at].cursor_count);
            self.settings().restore_zone(self.savepoints[at].zone.clone());
        }
        Ok(())
    }

    /// Releases everything that lasts for one transaction, after its commit or rollback.
    pub(super) fn end_transaction(&mut self) {
        self.savepoints.clear();
        self.cursors.end_transaction();
        self.settings().end_block();
    }

    /// Undoes the transaction's writes, settings and cursors.
    pub(super) fn roll_back(&mut self) {
        self.cursors.roll_back();
        self.settings().roll_back();
        let stored = self.settings().writes().roll_back();
        if stored > 0 {
            self.warn("01000", &format!("{stored} events were stored before the rollback and remain"));
        }
    }
}
