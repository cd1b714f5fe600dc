//! Write statements on a connection, including `COPY FROM STDIN`, and queries that must see the connection's events.
//!
//! A simple query, or the messages up to a `Sync`, form an implicit transaction unless a transaction block is open.

use std::sync::Arc;

use datafusion::common::ParamValues;
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    SqlError,
    parse::{Parsed, Write},
    plan::{self, Planned},
    write::{self},
};

use super::{
    connection::Connection,
    link::Failure,
    params::{self, Parameter},
    wire::violation,
};

impl Connection {
    /// Plans a query. If it reads the events of the implicit transaction, stores them and plans it again.
    pub(super) async fn plan(&mut self, parsed: &Parsed, runs: bool) -> Result<Planned, Failure> {
        loop {
            let work = plan::plan(&self.shared.sql, &self.session.identity, &self.session.settings, parsed, runs);
            let planned = self.link.guard(async { Ok(work.await?) }).await;
            if !self.needs_own_events(planned.as_ref().err()) {
                return planned;
            }
            drop(planned);
            self.session.writer(&self.shared.sql).store_events().await?;
        }
    }

    /// Whether a statement failed only because of uncommitted events, which an implicit transaction can store early.
    fn needs_own_events(&self, failure: Option<&Failure>) -> bool {
        !self.session.is_in_block()
            && matches!(failure, Some(Failure::Statement(error)) if *error == write::uncommitted_events())
    }

    /// Returns the parameters of a write. `oids` are the types that the client specified.
    pub(super) async fn write_parameters(&mut self, write: &Write, oids: &[u32]) -> Result<Vec<Parameter>, Failure> {
        let writer = self.session.writer(&self.shared.sql);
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
            let writer = self.session.writer(&self.shared.sql);
            let tag = self.link.guard(async { Ok(writer.run(write, values).await?) }).await;
            let tag = tag.map_err(|failure| match failure {
                Failure::Statement(error) => Failure::Statement(writer.interrupted(error)),
                other => other,
            });
            if !self.needs_own_events(tag.as_ref().err()) {
                return tag;
            }
            self.session.writer(&self.shared.sql).store_events().await?;
        }
    }

    /// Runs the copy-in subprotocol. After an error, the message loop ignores the client's remaining data.
    async fn copy_in(&mut self, write: &Write) -> Result<String, Failure> {
        let writer = self.session.writer(&self.shared.sql);
        let mut copy = self.link.guard(async { Ok(writer.begin_copy(write).await?) }).await?;
        self.sender.outbox.copy_in_begins(i16::from(copy.is_binary()), copy.columns());
        self.sender.flush().await?;
        loop {
            match self.link.next_copy_frame().await? {
                (b'd', data) => self.link.guard(async { Ok(copy.push(&data).await?) }).await?,
                (b'c', _) => return self.link.guard(async { Ok(copy.finish().await?) }).await,
                (b'f', reason) => {
                    let reason = String::from_utf8_lossy(&reason).replace('\0', "");
                    return Err(
                        SqlError::new(sqlstate::QUERY_CANCELED, format!("COPY from stdin failed: {reason}")).into()
                    );
                }
                // Clients of the extended protocol send these before they know that the statement is a COPY.
                (b'H' | b'S', _) => {}
                (b'X', _) => return Err(Failure::Disconnected),
                (tag, _) => {
                    return Err(Failure::Fatal(violation(format!("unexpected message type {tag} during COPY"))));
                }
            }

            // An implicit transaction stores its events early, so that they never exceed the memory limit.
            if !self.session.is_in_block() && copy.is_half_full() {
                writer.store_events().await?;
            }
        }
    }
}
