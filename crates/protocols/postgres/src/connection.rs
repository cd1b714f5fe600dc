//! The message loop of a connection, and the simple query protocol.
//!
//! A simple query is parsed completely before its first statement runs, and an error skips the remaining statements.
//! Session statements (`SET`, `BEGIN`, ...) are executed here for both the simple and the extended protocol.

use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use datafusion::{
    arrow::array::{ArrayRef, RecordBatch, StringArray},
    execution::SendableRecordBatchStream,
    physical_plan::stream::RecordBatchStreamAdapter,
};
use galoo_sql::{
    Columns, SqlError,
    access::{Access, CallOutcome, record_call, run_command},
    activity::ConnectionSlot,
    plan::{self, OutputNames, Parsed},
    session::{Identity, REPORTED_ON_CHANGE, Scope, Settings, TransactionState},
    statement::{self, Kind, RawStatement},
    write::read_only_transaction,
};
use pgwire::api::results::FieldInfo;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, watch},
};

use super::{
    PROTOCOL, Shared,
    extended::{
        Portal, Prepared,
        cursors::{Cursors, no_cursor},
    },
    link::{self, ConnectionReader, ConnectionWriter, Failure},
    rows::{Cursor, Describe, Progress, result_formats},
    startup,
    wire::{self, Frontend},
    writes::Savepoint,
};

/// Timeout for sending the final error to a client before its connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// One client's connection.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) identity: Identity,
    slot: ConnectionSlot,
    pub(super) settings: Arc<Mutex<Settings>>,
    pub(super) block: TransactionState,
    pub(super) link: ConnectionReader,
    pub(super) sender: ConnectionWriter,
    pub(super) statements: HashMap<String, Arc<Prepared>>,
    pub(super) portals: HashMap<String, Portal>,
    pub(super) cursors: Cursors,
    pub(super) savepoints: VecDeque<Savepoint>,
    /// The values of [`REPORTED_ON_CHANGE`] that the client knows.
    reported: Vec<String>,
    /// Set after an error in the extended protocol: all messages up to the next `Sync` are discarded.
    skips_to_sync: bool,
    /// Whether the open transaction block has run DDL, which a rollback does not undo.
    has_applied_ddl: bool,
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
    let _permit = client.permit;
    let (slot, cancels) =
        shared.sql.activity.register(&client.access.principal(), &client.user, &client.database, peer);
    let bytes_max = shared.sql.limits.statement_bytes_max;
    let (access, (revoke, revocation)) = (client.access.clone(), watch::channel(None));
    let (link, mut sender) =
        link::split(stream, client.inbox, bytes_max, cancels, stopped, revocation, shared.sessions.clone());
    sender.outbox = client.outbox;
    sender.outbox.backend_key(slot.pid, slot.secret);
    let reported = REPORTED_ON_CHANGE.iter().map(|name| client.settings.get(name).unwrap_or_default()).collect();
    tracing::debug!(%peer, user = client.user, database = client.database, "postgres client connected");
    let mut connection = Connection {
        shared,
        identity: Identity {
            user: client.user,
            database: client.database,
            is_game: client.is_game,
            pid: slot.pid,
            access: client.access,
        },
        slot,
        settings: Arc::new(Mutex::new(client.settings)),
        block: TransactionState::None,
        link,
        sender,
        statements: HashMap::new(),
        portals: HashMap::new(),
        cursors: Cursors::default(),
        savepoints: VecDeque::new(),
        reported,
        skips_to_sync: false,
        has_applied_ddl: false,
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
            if !self.link.is_ahead() {
                self.link.unless_revoked(self.sender.flush()).await?;
            }
            // Portals and cursors hold read snapshots and concurrency permits, so limit the idle time.
            let may_hold = self.block != TransactionState::None || self.cursors.is_reading();
            let idle = if may_hold { self.settings().idle_timeout() } else { None };
            let frame = self.link.next_frame();
            let (tag, body) = match idle {
                None => frame.await?,
                Some(idle) => tokio::time::timeout(idle, frame).await.map_err(|_| {
                    let message = "terminating connection due to idle-in-transaction timeout";
                    Failure::Fatal(SqlError::new("25P03", message))
                })??,
            };
            let message = match wire::parse(tag, body) {
                Ok(message) => message,
                // The framing is intact and only the text is invalid UTF-8, so the connection can continue.
                Err(error) if error.code == "22021" => {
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
                    wire::Target::Statement => drop(self.statements.remove(&name)),
                    wire::Target::Portal => {
                        self.close_portal_or_cursor(&name);
                    }
                }
                self.sender.outbox.close_complete();
                Ok(())
            }
            Frontend::Flush => self.sender.flush().await,
            Frontend::Query(_) | Frontend::Sync | Frontend::Terminate | Frontend::Stray => Ok(()),
        }
    }

    /// Closes a portal or a cursor, and returns whether it existed.
    fn close_portal_or_cursor(&mut self, name: &str) -> bool {
        self.portals.remove(name).is_some() || self.cursors.close(name)
    }

    /// Queues an error for the client, and fails the transaction block or rolls back the implicit transaction.
    fn fail(&mut self, error: &SqlError) {
        self.end_call(error.status_code().into());
        self.sender.outbox.error("ERROR", error);
        match self.block {
            TransactionState::None => self.roll_back(),
            _ => self.block = TransactionState::Failed,
        }
    }

    /// Finishes a simple query or a `Sync`. Outside a transaction block this commits the implicit transaction and
    /// closes all portals.
    async fn end_of_request(&mut self) {
        if self.block == TransactionState::None {
            self.portals.clear();
            if let Err(error) = self.commit_writes().await {
                self.fail(&error);
            }
            self.end_transaction();
            if self.cursors.is_empty() {
                self.identity.access.release();
            }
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
        self.sender.outbox.ready(self.block);
    }

    fn warn_of_ignored_settings(&mut self) {
        let warnings = self.settings().take_warnings();
        warnings.iter().for_each(|warning| self.sender.outbox.warning(warning));
    }

    async fn simple(&mut self, sql: &str) -> Result<(), Failure> {
        self.portals.remove("");
        self.statements.remove("");
        match self.run_text(sql).await {
            Err(Failure::Statement(error)) => self.fail(&error),
            other => other?,
        }
        self.end_of_request().await;
        Ok(())
    }

    async fn run_text(&mut self, sql: &str) -> Result<(), Failure> {
        let pieces = statement::split(sql)?;
        if pieces.is_empty() {
            self.sender.outbox.empty_query();
            return Ok(());
        }
        let statements = pieces.into_iter().map(classified).collect::<Result<Vec<_>, _>>()?;
        let last = statements.len() - 1;
        for (index, mut current) in statements.into_iter().enumerate() {
            self.begin_execution(&current.0, &current.1, false).await?;
            if let Kind::Execute(execute) = &current.0 {
                let expanded = Box::pin(self.expand(execute)).await?;
                current = classified(statement::single(&expanded)?)?;
            }
            let (kind, text, parsed) = current;
            match (&kind, parsed) {
                (_, Some(parsed)) => self.run_query(&parsed).await?,
                (Kind::Declare(declare), _) => Box::pin(self.run_declare(declare, last == 0)).await?,
                (Kind::Fetch(fetch), _) => Box::pin(self.run_fetch(fetch)).await?,
                _ => match self.run_other(&kind, &text).await? {
                    CommandResult::Tag(tag) => {
                        // A commit that fails must replace the last statement's tag, and not follow it.
                        if index == last && self.block == TransactionState::None {
                            self.commit_writes().await?;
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
    pub(super) fn begin_statement(&mut self, kind: &Kind, text: &str) -> Result<(), SqlError> {
        let (timeout, application) = {
            let settings = self.settings();
            (settings.statement_timeout(), settings.get("application_name").unwrap_or_default())
        };
        self.slot.begin_statement(&kind.shown(text), application);
        self.link.begin_statement(timeout);
        self.end_executed_call();
        let began = self.call.as_ref().map_or_else(Instant::now, |call| call.began);
        self.call = Some(Call { name: kind.call(), began, is_executed: false });
        if self.block == TransactionState::Failed && !kind.ends_failed_block() {
            return Err(SqlError::new(
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            ));
        }
        Ok(())
    }

    /// Like [`Self::begin_statement`], and also authorizes the statement and applies the rate limits. A portal that
    /// `is_suspended` has been counted already.
    pub(super) async fn begin_execution(
        &mut self,
        kind: &Kind,
        text: &str,
        is_suspended: bool,
    ) -> Result<(), SqlError> {
        self.begin_statement(kind, text)?;
        if is_suspended {
            return self.identity.access.resume().await;
        }
        if let Some(call) = &mut self.call {
            call.is_executed = true;
        }
        let admitted = Access::admit(&self.shared.sql, &self.identity, kind, text).await;
        // As in PostgreSQL, a commit that fails ends its transaction block.
        if admitted.is_err() && *kind == Kind::Commit {
            self.block = TransactionState::None;
        }
        admitted
    }

    /// Runs DDL or an export, and returns its command tag.
    async fn run_command(&mut self, kind: &Kind, text: &str) -> Result<String, Failure> {
        let work = Box::pin(run_command(&self.shared.sql, &self.identity, &self.settings, kind, text));
        self.link.guard(async { Ok(work.await?) }).await
    }

    /// Executes a statement that is not a query.
    pub(super) async fn run_other(&mut self, kind: &Kind, text: &str) -> Result<CommandResult, Failure> {
        if kind.is_ddl() && self.settings().is_read_only() {
            return Err(read_only_transaction("DDL").into());
        }
        if matches!(kind, Kind::Begin(..) | Kind::SetIsolation(_) | Kind::Nothing("SET") | Kind::Set { .. })
            && let Some((scope, name, value)) = statement::access_mode(text)
        {
            self.settings().set(scope, name, value)?;
        }
        let tag = match kind {
            Kind::Write(write) => self.run_write(write, None).await?,
            Kind::Begin(tag, level) => {
                if self.block != TransactionState::None {
                    self.warn("25001", "there is already a transaction in progress");
                }
                self.settings().begin_block(*level)?;
                self.block = TransactionState::Open;
                (*tag).to_owned()
            }
            Kind::SetIsolation(level) => {
                self.settings().set_isolation(*level)?;
                "SET".to_owned()
            }
            Kind::Commit | Kind::Rollback => {
                let tag =
                    if *kind == Kind::Commit && self.block != TransactionState::Failed { "COMMIT" } else { "ROLLBACK" };
                if self.block == TransactionState::None {
                    self.warn("25P01", "there is no transaction in progress");
                }
                if std::mem::take(&mut self.has_applied_ddl) && tag == "ROLLBACK" {
                    self.warn_that_ddl_remains();
                }
                self.block = TransactionState::None;
                self.portals.clear();
                if tag == "ROLLBACK" {
                    self.roll_back();
                }
                let committed = self.commit_writes().await;
                self.end_transaction();
                committed?;
                tag.to_owned()
            }
            Kind::Savepoint(name) | Kind::Release(name) | Kind::RollbackTo(name) => {
                let tag = match kind {
                    Kind::Savepoint(_) => "SAVEPOINT",
                    Kind::Release(_) => "RELEASE",
                    _ => "ROLLBACK",
                };
                if self.block == TransactionState::None {
                    let command = if tag == "RELEASE" { "RELEASE SAVEPOINT" } else { "a savepoint" };
                    return Err(
                        SqlError::new("25P01", format!("{command} can only be used in transaction blocks")).into()
                    );
                }
                match kind {
                    Kind::Savepoint(_) => self.savepoint(name),
                    Kind::Release(_) => self.release(name)?,
                    _ => self.roll_back_to(name)?,
                }
                if self.has_applied_ddl && tag == "ROLLBACK" {
                    self.warn_that_ddl_remains();
                }
                self.block = TransactionState::Open;
                tag.to_owned()
            }
            Kind::Nothing(tag) => (*tag).to_owned(),
            Kind::Set { scope, name, value } => {
                match value {
                    Some(value) => self.settings().set(*scope, name, value)?,
                    None => self.settings().reset(*scope, name)?,
                }
                self.warn_of_ignored_settings();
                "SET".to_owned()
            }
            Kind::Reset(Some(name)) => {
                self.settings().reset(Scope::Session, name)?;
                "RESET".to_owned()
            }
            Kind::Reset(None) => {
                self.settings().reset_all();
                "RESET".to_owned()
            }
            Kind::Show(name) if name == "session_authorization" => {
                return Ok(CommandResult::Rows(table(&[(name, vec![self.identity.user.clone()])])?, "SHOW"));
            }
            Kind::Show(name) => {
                let value = self.settings().show(name)?;
                return Ok(CommandResult::Rows(table(&[(name, vec![value])])?, "SHOW"));
            }
            Kind::ShowAll => {
                let (names, values): (Vec<_>, Vec<_>) = self.settings().all().into_iter().unzip();
                let empty = vec![String::new(); names.len()];
                let columns = [("name", names), ("setting", values), ("description", empty)];
                return Ok(CommandResult::Rows(table(&columns)?, "SHOW"));
            }
            Kind::DiscardAll => {
                if self.block != TransactionState::None {
                    let message = "DISCARD ALL cannot run inside a transaction block";
                    return Err(SqlError::new("25001", message).into());
                }
                self.settings().reset_all();
                self.settings().writes().discard_temp();
                self.statements.clear();
                self.portals.clear();
                self.cursors.close_since(0);
                "DISCARD ALL".to_owned()
            }
            Kind::Deallocate(Some(name)) => {
                self.statements.remove(name).ok_or_else(|| no_statement(name))?;
                "DEALLOCATE".to_owned()
            }
            Kind::Deallocate(None) => {
                self.statements.clear();
                "DEALLOCATE ALL".to_owned()
            }
            Kind::Prepare(prepare) => {
                Box::pin(self.run_prepare(prepare)).await?;
                "PREPARE".to_owned()
            }
            Kind::Move(fetch) => {
                let rows = Box::pin(self.run_move(fetch)).await?;
                format!("MOVE {rows}")
            }
            Kind::Close(Some(name)) => {
                if !self.close_portal_or_cursor(name) {
                    return Err(no_cursor(name).into());
                }
                "CLOSE CURSOR".to_owned()
            }
            Kind::Close(None) => {
                self.cursors.close_since(0);
                self.portals.clear();
                "CLOSE CURSOR ALL".to_owned()
            }
            Kind::Define(refusal) => {
                if !self.identity.is_game {
                    return Err(refusal.clone().into());
                }
                // DDL takes effect at once and sees only committed lookup tables.
                let has_changed_lookups = self.settings().writes().has_changed_lookups();
                if has_changed_lookups && self.block == TransactionState::None {
                    self.commit_writes().await?;
                }
                self.run_command(kind, text).await.map_err(|failure| match failure {
                    Failure::Statement(error) if has_changed_lookups && ["42P01", "42703"].contains(&error.code) => {
                        error.with_hint("DDL sees only committed lookup tables: run COMMIT first").into()
                    }
                    failure => failure,
                })?
            }
            Kind::Pipe(change) => {
                // An alert's query sees only committed lookup tables.
                if change.is_ok()
                    && self.block == TransactionState::None
                    && self.settings().writes().has_changed_lookups()
                {
                    self.commit_writes().await?;
                }
                self.run_command(kind, text).await?
            }
            Kind::User(_) | Kind::Export(_) => self.run_command(kind, text).await?,
            Kind::Refused(error) => return Err(error.clone().into()),
            Kind::Query | Kind::Execute(_) | Kind::Declare(_) | Kind::Fetch(_) => {
                return Err(SqlError::new("XX000", "query was dispatched as a utility statement").into());
            }
        };
        self.has_applied_ddl |= self.block != TransactionState::None && kind.is_ddl();
        Ok(CommandResult::Tag(tag))
    }

    fn warn_that_ddl_remains(&mut self) {
        self.warn("01000", "DDL statements take effect at once and are not rolled back; their changes remain");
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
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn warn(&mut self, code: &'static str, message: &str) {
        self.sender.outbox.warning(&SqlError::new(code, message));
    }
}

/// Returns a statement's kind and text, and its parsed form if it is a query.
fn classified(piece: RawStatement) -> Result<(Kind, String, Option<Parsed>), SqlError> {
    let kind = statement::classify(&piece);
    let parsed = if kind == Kind::Query { Some(plan::parse(&piece)?) } else { None };
    Ok((kind, piece.text, parsed))
}

/// Returns a query's command tag, which includes the row count for `SELECT` and `COPY`.
pub(super) fn tag_of(command: &str, rows: usize) -> String {
    if ["SELECT", "COPY"].contains(&command) { format!("{command} {rows}") } else { command.to_owned() }
}

/// Returns the error (26000) for an unknown prepared statement.
pub(super) fn no_statement(name: &str) -> SqlError {
    SqlError::new("26000", format!("prepared statement \"{name}\" does not exist"))
}

/// Builds a small batch of string columns.
pub(super) fn table(columns: &[(&str, Vec<String>)]) -> Result<Box<RecordBatch>, SqlError> {
    let arrays =
        columns.iter().map(|(name, values)| (*name, Arc::new(StringArray::from_iter_values(values)) as ArrayRef));
    Ok(Box::new(RecordBatch::try_from_iter(arrays)?))
}
