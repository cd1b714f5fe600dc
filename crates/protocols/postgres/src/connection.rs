//! The message loop of a connection, and the simple query protocol.
//!
//! A simple query is parsed completely before its first statement runs, and an error skips the remaining statements.
//! Both the simple and the extended protocol pass utility statements (`SET`, `BEGIN`, ...) to the [`Session`] from
//! here, and encode their outcome.

use std::{
    net::SocketAddr,
    sync::{Arc, MutexGuard},
    time::{Duration, Instant},
};

use datafusion::{
    arrow::array::RecordBatch, execution::SendableRecordBatchStream, physical_plan::stream::RecordBatchStreamAdapter,
};
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    Columns, SqlError,
    access::{CallOutcome, record_call},
    activity::ConnectionSlot,
    parse::{self, Kind, OutputNames, Parsed, Statement},
    plan,
    session::{Identity, Outcome, REPORTED_ON_CHANGE, Session, SessionObjects, Settings},
};
use pgwire::api::results::FieldInfo;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, watch},
};

use super::{
    PROTOCOL, Shared,
    link::{self, ConnectionReader, ConnectionWriter, Failure},
    objects::Objects,
    rows::{Cursor, Describe, Progress, result_formats},
    startup,
    wire::{self, Frontend},
};

/// Timeout for sending the final error to a client before its connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// One client's connection.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) session: Session,
    pub(super) objects: Objects,
    slot: ConnectionSlot,
    pub(super) link: ConnectionReader,
    pub(super) sender: ConnectionWriter,
    /// The values of [`REPORTED_ON_CHANGE`] that the client knows.
    reported: Vec<String>,
    /// Set after an error in the extended protocol: all messages up to the next `Sync` are discarded.
    skips_to_sync: bool,
    /// The statement whose outcome the metrics have not counted yet.
    call: Option<Call>,
}

/// A statement, from the first message about it.
struct Call {
    name: &'static str,
    began: Instant,
    /// False while the statement has only been parsed, bound or described.
    is_executed: bool,
}

/// The result of a statement that is not a query.
pub(super) enum CommandResult {
    Tag(String),
    Rows(Box<RecordBatch>, &'static str),
}

/// Serves one connection until it closes. `waiting` is the permit that the connection holds during its handshake.
pub(super) async fn run(
    socket: TcpStream,
    peer: SocketAddr,
    shared: Arc<Shared>,
    stopped: watch::Receiver<bool>,
    waiting: OwnedSemaphorePermit,
) {
    // Responses are already batched, so Nagle's algorithm would only add latency.
    let _ = socket.set_nodelay(true);

    let mut shutdown = stopped.clone();
    let accepted = tokio::select! {
        accepted = startup::handshake(socket, peer, &shared) => accepted,
        _ = shutdown.wait_for(|stop| *stop) => None,
    };
    drop(waiting);
    let Some((client, stream)) = accepted else { return };

    // The connection counts against the connection limit until this function returns.
    let _permit = client.permit;
    let (slot, cancels) =
        shared.sql.activity.register(&client.access.principal(), &client.user, &client.database, peer);
    let bytes_max = shared.sql.limits.statement_bytes_max;
    let access = client.access.clone();
    let (revoke, revocation) = watch::channel(None);
    let (link, mut sender) =
        link::split(stream, client.inbox, bytes_max, cancels, stopped, revocation, shared.sessions.clone());
    sender.outbox = client.outbox;
    sender.outbox.backend_key(slot.pid, slot.secret);
    let reported = REPORTED_ON_CHANGE.iter().map(|name| client.settings.get(name).unwrap_or_default()).collect();
    tracing::debug!(%peer, user = client.user, database = client.database, "postgres client connected");

    let identity = Identity {
        user: client.user,
        database: client.database,
        is_game: client.is_game,
        pid: slot.pid,
        access: client.access,
    };
    let mut connection = Connection {
        shared,
        session: Session::new(identity, client.settings),
        objects: Objects::default(),
        slot,
        link,
        sender,
        reported,
        skips_to_sync: false,
        call: None,
    };
    connection.ready();

    // A revocation only signals the message loop, which must not be dropped in the middle of a commit.
    let watch = async {
        let error = access.revoked().await;
        revoke.send_replace(Some(error));
        std::future::pending::<Result<(), Failure>>().await
    };
    let served = tokio::select! {
        served = connection.serve() => served,
        never = watch => never,
    };

    if let Err(Failure::Fatal(error)) = served {
        if connection.call.is_some() {
            connection.end_call(error.status_code().into());
        }
        connection.sender.outbox.error("FATAL", &error);
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection.sender.finish()).await;
    }
}

impl Connection {
    async fn serve(&mut self) -> Result<(), Failure> {
        loop {
            // Defer the flush while pipelined messages are waiting, so that their responses share one write.
            if !self.link.is_ahead() {
                self.link.unless_revoked(self.sender.flush()).await?;
            }

            // Portals and cursors hold read snapshots and concurrency permits, so limit the idle time.
            let may_hold = self.session.is_in_block() || self.objects.cursors.is_reading();
            let idle = if may_hold { self.settings().idle_timeout() } else { None };
            let frame = self.link.next_frame();
            let (tag, body) = match idle {
                None => frame.await?,
                Some(idle) => tokio::time::timeout(idle, frame).await.map_err(|_| {
                    let message = "terminating connection due to idle-in-transaction timeout";
                    Failure::Fatal(SqlError::new(sqlstate::IDLE_IN_TRANSACTION_SESSION_TIMEOUT, message))
                })??,
            };

            let message = match wire::parse(tag, body) {
                Ok(message) => message,
                // The framing is intact and only the text is invalid UTF-8, so the connection can continue.
                Err(error) if error.code == sqlstate::CHARACTER_NOT_IN_REPERTOIRE => {
                    self.fail(&error);
                    if tag == b'Q' {
                        self.ready();
                    } else {
                        self.skips_to_sync = true;
                    }
                    continue;
                }
                Err(error) => return Err(Failure::Fatal(error)),
            };

            match message {
                Frontend::Terminate => return Ok(()),
                Frontend::Sync => {
                    self.skips_to_sync = false;
                    self.end_of_request().await;
                }
                _ if self.skips_to_sync => {}
                Frontend::Query(sql) => self.simple(&sql).await?,
                message => match self.extended(message).await {
                    Err(Failure::Statement(error)) => {
                        self.fail(&error);
                        self.skips_to_sync = true;
                    }
                    other => other?,
                },
            }

            self.slot.end_statement();
            self.end_executed_call();
        }
    }

    async fn extended(&mut self, message: Frontend) -> Result<(), Failure> {
        match message {
            Frontend::Parse { name, sql, oids } => self.parse(name, &sql, oids),
            Frontend::Bind(bind) => self.bind(bind).await,
            Frontend::Describe(wire::Target::Statement, name) => self.describe_statement(&name).await,
            Frontend::Describe(wire::Target::Portal, name) => self.describe_portal_or_cursor(&name).await,
            Frontend::Execute { portal, rows_max } => self.execute_portal_or_cursor(&portal, rows_max).await,
            Frontend::Close(target, name) => {
                match target {
                    wire::Target::Statement => drop(self.objects.statements.remove(&name)),
                    wire::Target::Portal => {
                        self.objects.close(&name);
                    }
                }
                self.sender.outbox.close_complete();
                Ok(())
            }
            Frontend::Flush => self.sender.flush().await,
            Frontend::Query(_) | Frontend::Sync | Frontend::Terminate | Frontend::Stray => Ok(()),
        }
    }

    /// Queues an error for the client, and fails the transaction block or rolls back the implicit transaction.
    fn fail(&mut self, error: &SqlError) {
        let error = self.session.fail(&mut self.objects, error.clone());
        self.end_call(error.status_code().into());
        self.sender.outbox.error("ERROR", &error);
        self.send_warnings();
    }

    /// Finishes a simple query or a `Sync`. Outside a transaction block this commits the implicit transaction and
    /// closes all portals.
    async fn end_of_request(&mut self) {
        let ended = self.session.end_request(&self.shared.sql, &mut self.objects).await;
        self.send_warnings();
        if let Err(error) = ended {
            // The session has already rolled back.
            self.end_call(error.status_code().into());
            self.sender.outbox.error("ERROR", &error);
        }

        self.end_executed_call();
        self.call = None;
        self.ready();
    }

    /// Counts the current statement in the metrics. An error may also belong to a request without a valid statement.
    fn end_call(&mut self, outcome: CallOutcome) {
        let (name, elapsed) =
            self.call.take().map_or(("other", Duration::ZERO), |call| (call.name, call.began.elapsed()));
        record_call(PROTOCOL, name, outcome, elapsed);
    }

    fn end_executed_call(&mut self) {
        if self.call.as_ref().is_some_and(|call| call.is_executed) {
            self.end_call(CallOutcome::Ok);
        }
    }

    /// Reports changed and ignored settings, and tells the client that the connection is ready for a query.
    fn ready(&mut self) {
        self.warn_of_ignored_settings();
        for (index, name) in REPORTED_ON_CHANGE.into_iter().enumerate() {
            let value = self.settings().get(name).unwrap_or_default();
            if value != self.reported[index] {
                self.sender.outbox.parameter_status(name, &value);
                self.reported[index] = value;
            }
        }
        self.sender.outbox.ready(self.session.transaction_state());
    }

    fn warn_of_ignored_settings(&mut self) {
        let warnings = self.settings().take_warnings();
        warnings.iter().for_each(|warning| self.sender.outbox.warning(warning));
    }

    /// Queues the warnings that the session has collected.
    fn send_warnings(&mut self) {
        self.session.take_warnings().iter().for_each(|warning| self.sender.outbox.warning(warning));
    }

    async fn simple(&mut self, sql: &str) -> Result<(), Failure> {
        // As in PostgreSQL, a simple query discards the unnamed portal and statement.
        self.objects.portals.remove("");
        self.objects.statements.remove("");
        match self.run_text(sql).await {
            Err(Failure::Statement(error)) => self.fail(&error),
            other => other?,
        }
        self.end_of_request().await;
        Ok(())
    }

    async fn run_text(&mut self, sql: &str) -> Result<(), Failure> {
        let statements = parse::statements(sql)?;
        if statements.is_empty() {
            self.sender.outbox.empty_query();
            return Ok(());
        }

        // As in PostgreSQL, a syntax error in one statement prevents the earlier ones too.
        for statement in &statements {
            if let Kind::Refused(error) = &statement.kind
                && error.code == sqlstate::SYNTAX_ERROR
            {
                return Err(error.clone().into());
            }
        }

        let last = statements.len() - 1;
        for (index, mut statement) in statements.into_iter().enumerate() {
            self.begin_execution(&statement, false).await?;
            if let Kind::Execute(execute) = &statement.kind {
                statement = Box::pin(self.expand(execute)).await?;
                self.session.note_statement(&statement.kind);
            }

            match &statement.kind {
                Kind::Query(parsed) => self.run_query(parsed).await?,
                Kind::Declare(declare) => Box::pin(self.run_declare(declare, last == 0)).await?,
                Kind::Fetch(fetch) => Box::pin(self.run_fetch(fetch)).await?,
                _ => match self.run_other(&statement).await? {
                    CommandResult::Tag(tag) => {
                        // A commit that fails must replace the last statement's tag, and not follow it.
                        if index == last && !self.session.is_in_block() {
                            let committed = self.session.commit_writes(&self.shared.sql, &mut self.objects).await;
                            self.send_warnings();
                            committed?;
                        }
                        self.sender.outbox.command_complete(&tag);
                    }
                    CommandResult::Rows(batch, tag) => {
                        let mut cursor = self.cursor_of(*batch, &[])?;
                        self.sender.outbox.row_description(cursor.fields());
                        cursor.send(&mut self.link, &mut self.sender, usize::MAX).await?;
                        self.sender.outbox.command_complete(tag);
                    }
                },
            }
        }
        Ok(())
    }

    async fn run_query(&mut self, parsed: &Parsed) -> Result<(), Failure> {
        let planned = self.plan(parsed, true).await?;
        planned.warnings().iter().for_each(|warning| self.sender.outbox.warning(warning));
        let columns = Columns::of_query(&planned.plan, parsed);
        let fields = columns.describe(result_formats(parsed, &[]))?;

        // Start the query before describing its rows, so that an early error is the only response.
        let stream = self.link.guard(async { Ok(plan::execute(&self.shared.sql, planned).await?) }).await?;
        if parsed.copy.is_none() {
            self.sender.outbox.row_description(&fields);
        }

        let mut cursor = self.cursor(parsed, columns, fields, stream);
        if let Progress::Done(rows) = cursor.send(&mut self.link, &mut self.sender, usize::MAX).await? {
            self.sender.outbox.command_complete(&tag_of(parsed.tag, rows));
        }
        Ok(())
    }

    /// Records the statement in the activity registry and starts its timeout. Rejects it (25P02) if the transaction
    /// block has failed, unless it ends the block.
    pub(super) fn begin_statement(&mut self, statement: &Statement) -> Result<(), SqlError> {
        let (timeout, application) = {
            let settings = self.settings();
            (settings.statement_timeout(), settings.get("application_name").unwrap_or_default())
        };
        self.slot.begin_statement(&statement.shown(), application);
        self.link.begin_statement(timeout);

        // A statement that was parsed or bound before keeps its start time, so its latency includes those messages.
        self.end_executed_call();
        let began = self.call.as_ref().map_or_else(Instant::now, |call| call.began);
        self.call = Some(Call { name: statement.kind.call(), began, is_executed: false });

        self.session.check_block(&statement.kind)
    }

    /// Like [`Self::begin_statement`], and also authorizes the statement and applies the rate limits. A portal that
    /// `is_suspended` has been counted already.
    pub(super) async fn begin_execution(&mut self, statement: &Statement, is_suspended: bool) -> Result<(), SqlError> {
        self.begin_statement(statement)?;
        if is_suspended {
            return self.session.identity.access.resume().await;
        }
        if let Some(call) = &mut self.call {
            call.is_executed = true;
        }
        self.session.admit(&statement.kind).await
    }

    /// Executes a statement that is not a query.
    pub(super) async fn run_other(&mut self, statement: &Statement) -> Result<CommandResult, Failure> {
        // The first three exchange messages with the client or use its prepared statements and cursors.
        let tag = match &statement.kind {
            Kind::Write(write) => self.run_write(write, None).await?,
            Kind::Prepare(prepare) => {
                Box::pin(self.run_prepare(prepare)).await?;
                "PREPARE".to_owned()
            }
            Kind::Move(fetch) => {
                let rows = Box::pin(self.run_move(fetch)).await?;
                format!("MOVE {rows}")
            }
            _ => return self.run_utility(statement).await,
        };
        Ok(CommandResult::Tag(tag))
    }

    /// Passes a utility statement to the session, and queues its warnings.
    async fn run_utility(&mut self, statement: &Statement) -> Result<CommandResult, Failure> {
        let outcome = self.session.execute(&self.shared.sql, &mut self.objects, &statement.kind).await;
        self.send_warnings();

        match outcome? {
            Outcome::Tag(tag) => Ok(CommandResult::Tag(tag)),
            Outcome::Show(batch) => Ok(CommandResult::Rows(Box::new(batch), "SHOW")),
            Outcome::Pending(pending) => {
                let work = self.session.run_pending(&self.shared.sql, pending, statement);
                let tag = self.link.guard(async { Ok(work.await?) }).await?;
                Ok(CommandResult::Tag(tag))
            }
        }
    }

    /// Creates a cursor over a query's rows, with its `COPY` options and the row limit.
    pub(super) fn cursor(
        &self,
        parsed: &Parsed,
        columns: Columns,
        fields: Arc<Vec<FieldInfo>>,
        stream: SendableRecordBatchStream,
    ) -> Cursor {
        // Catalog queries are exempt from the row limit.
        let rows_max = if parsed.is_of_catalog() { usize::MAX } else { self.shared.sql.limits.rows_max };
        let zone = self.settings().time_zone();
        Cursor::new(columns, fields, stream).in_zone(zone).copying(parsed.copy.clone()).limited(rows_max)
    }

    /// Creates a cursor over an in-memory batch.
    pub(super) fn cursor_of(&self, batch: RecordBatch, formats: &[i16]) -> Result<Cursor, SqlError> {
        let columns = Columns::new(&batch.schema(), &OutputNames::default());
        let fields = columns.describe(formats)?;
        let rows = futures::stream::iter([Ok(batch.clone())]);
        Ok(Cursor::new(columns, fields, Box::pin(RecordBatchStreamAdapter::new(batch.schema(), rows))))
    }

    pub(super) fn settings(&self) -> MutexGuard<'_, Settings> {
        self.session.lock_settings()
    }
}

/// Returns a query's command tag, which includes the row count for `SELECT` and `COPY`.
pub(super) fn tag_of(command: &str, rows: usize) -> String {
    if ["SELECT", "COPY"].contains(&command) { format!("{command} {rows}") } else { command.to_owned() }
}
