//! Runs one occurrence of a schedule, in a session of its owner.
//!
//! The session has the checks, rate limits and audit entries of a client's, and operators can see and cancel it.
//! Consecutive writes are one transaction.
//!
//! The session is in UTC, whatever the schedule's zone. `event_time` is a `timestamp` in UTC, which a session in
//! another zone would read as its local time in a comparison with `scheduled_time()` or `now()`.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
};

use galoo_pgtypes::sqlstate;
use galoo_pipes::{FailureKind, Occurrence, RunFailure, RunOutput};
use galoo_query::limits::Grammar;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep_until},
};
use tonic::Code;

use super::{PipeHost, message, select};
use crate::{
    Shared, SqlError,
    access::{Access, Action, Client, DENIED, Permission, run_command},
    activity::ConnectionSlot,
    cancel::canceled,
    parse::{Kind, Parsed, Statement, schedule},
    session::{Identity, Settings},
    write::Writer,
};

/// The protocol in the audit log, and the user of a session without credentials.
const PROTOCOL: &str = "schedule";
/// The SQLSTATEs of transient errors: an unavailable shard, a concurrency or rate limit, and an unknown outcome.
const TRANSIENT: [&str; 3] =
    [sqlstate::CANNOT_CONNECT_NOW, sqlstate::CONFIGURATION_LIMIT_EXCEEDED, sqlstate::STATEMENT_COMPLETION_UNKNOWN];

type Responder = oneshot::Sender<Result<RunOutput, RunFailure>>;

impl PipeHost {
    /// Implements [`galoo_pipes::Host::run_occurrence`].
    pub(super) async fn spawn_occurrence(&self, occurrence: Occurrence) -> Result<RunOutput, RunFailure> {
        let shared = self.shared.clone();
        let client =
            Client { principal: occurrence.owner.clone(), protocol: PROTOCOL, ip: Ipv4Addr::UNSPECIFIED.into() };
        let access = Access::new(self.sql.node.clone(), client);
        let (responder, response) = oneshot::channel();
        // The task outlives its caller, because an interrupted commit could store only some of the events.
        let work = Box::pin(async move { Run::new(&shared, access, &occurrence, responder).respond().await });
        self.threads.spawn(self.sql.share().run(None, work));
        response.await.unwrap_or_else(|_| Err(RunFailure::new(FailureKind::Unknown, "the run ended abnormally")))
    }
}

/// The causes that can end a run early.
struct Interrupts {
    cancels: watch::Receiver<u64>,
    /// Closes when the schedule no longer waits for the run.
    responder: Responder,
    deadline: Instant,
    has_fired: bool,
}

impl Interrupts {
    /// Waits for a cause, and returns its error.
    async fn fired(&mut self, access: &Access) -> SqlError {
        let error = tokio::select! {
            _ = self.cancels.changed() => canceled("user request"),
            () = self.responder.closed() => canceled("a pause or a failover"),
            () = sleep_until(self.deadline) => canceled("the schedule's timeout"),
            error = access.revoked() => error,
        };
        self.has_fired = true;
        error
    }
}

/// The session of one attempt.
struct Run<'a> {
    shared: &'a Shared,
    occurrence: &'a Occurrence,
    identity: Identity,
    slot: ConnectionSlot,
    interrupts: Interrupts,
    settings: Arc<Mutex<Settings>>,
    /// Whether a statement has completed. It or its commit may then have had an effect.
    has_progressed: bool,
}

impl<'a> Run<'a> {
    fn new(shared: &'a Shared, access: Access, occurrence: &'a Occurrence, responder: Responder) -> Self {
        let user = access.user_name(PROTOCOL);
        let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let (slot, cancels) = shared.activity.register(&occurrence.owner, &user, &occurrence.game, addr);
        let identity = Identity { user, database: occurrence.game.clone(), is_game: true, pid: slot.pid, access };
        let deadline = Instant::now() + occurrence.limits.timeout;
        let interrupts = Interrupts { cancels, responder, deadline, has_fired: false };
        let settings = Arc::new(Mutex::new(Settings::of_stored_sql(occurrence.schedule.has_zoned_times)));
        Self { shared, occurrence, identity, slot, interrupts, settings, has_progressed: false }
    }

    async fn respond(mut self) {
        let result = Box::pin(self.run()).await;
        let result = result.map_err(|error| self.failure(error));
        let _ = self.interrupts.responder.send(result);
    }

    async fn run(&mut self) -> Result<RunOutput, SqlError> {
        self.authorize().await?;
        let Occurrence { schedule, at_ms, .. } = self.occurrence;
        let grammar = Grammar::of_saved(schedule.has_zoned_times);
        let statements = schedule::statements(&schedule.query, grammar, *at_ms, schedule.webhook.is_some())?;
        let mut tags = Vec::new();
        for (index, statement) in statements.iter().enumerate() {
            let kind = &statement.kind;
            self.slot.begin_statement(&statement.shown(), format!("{PROTOCOL} {}", self.occurrence.name));
            Access::admit(&self.identity, kind).await?;
            if let Kind::Query(query) = kind {
                return Box::pin(self.report(query)).await;
            }
            let located = |error: SqlError| match statements.len() {
                1 => error,
                _ => SqlError { message: format!("statement {}: {}", index + 1, error.message), ..error },
            };
            tags.push(Box::pin(self.statement(statement)).await.map_err(located)?);
            self.has_progressed = true;

            // DDL and exports see only committed tables and events.
            let next = statements.get(index + 1).map(|next| &next.kind);
            if matches!(kind, Kind::Write(_)) && !matches!(next, Some(Kind::Write(_))) {
                let session = Writer { shared: self.shared, identity: &self.identity, settings: &self.settings };
                Box::pin(session.commit()).await?;
            }
        }
        Ok(RunOutput::Statements(tags))
    }

    /// Checks that the owner could still create the schedule, and audits a denial.
    async fn authorize(&self) -> Result<(), SqlError> {
        let Occurrence { game, name, schedule, .. } = self.occurrence;
        let (access, webhook) = (&self.identity.access, schedule.webhook.as_ref());
        let rule = galoo_operations::statements::occurrence(game, name, webhook);
        access.authorize(&rule).await.map_err(|error| match webhook {
            // The URL's path may be a secret, and every reader of the game sees the history.
            Some(_) if error.code == DENIED && access.permits(Permission::Game(game, Action::Analyze)) => {
                SqlError::new(DENIED, "permission denied: the owner needs an export grant for the webhook")
            }
            _ => error,
        })
    }

    async fn report(&mut self, query: &Parsed) -> Result<RunOutput, SqlError> {
        let query = Box::pin(select(self.shared, &self.identity, query.clone(), self.occurrence.limits));
        tokio::select! {
            error = self.interrupts.fired(&self.identity.access) => Err(error),
            rows = query => rows.map(RunOutput::Report),
        }
    }

    /// Runs an admitted statement up to its commit, and returns its command tag.
    async fn statement(&mut self, statement: &Statement) -> Result<String, SqlError> {
        let kind = &statement.kind;
        self.settings.lock().unwrap_or_else(PoisonError::into_inner).note_statement(kind);
        let interrupted = self.interrupts.fired(&self.identity.access);
        let Kind::Write(write) = kind else {
            return tokio::select! {
                biased;
                // These statements take effect without a commit, so they may already have done so.
                error = interrupted => Err(SqlError { code: sqlstate::STATEMENT_COMPLETION_UNKNOWN, ..error }),
                tag = run_command(self.shared, &self.identity, &self.settings, statement) => tag,
            };
        };

        let session = Writer { shared: self.shared, identity: &self.identity, settings: &self.settings };
        let tag = tokio::select! {
            biased;
            error = interrupted => Err(error),
            tag = Box::pin(session.run(write, None)) => tag,
        };
        tag.map_err(|error| session.interrupted(error))
    }

    /// Describes the error that has ended the run.
    fn failure(&self, error: SqlError) -> RunFailure {
        let kind = kind_of(&error);
        let may_have_effect = self.has_progressed || kind == FailureKind::Unknown;
        let is_retryable = TRANSIENT.contains(&error.code)
            && !self.interrupts.has_fired
            && (self.occurrence.schedule.is_idempotent || !may_have_effect);
        RunFailure { kind, message: message(error), is_retryable }
    }
}

fn kind_of(error: &SqlError) -> FailureKind {
    match error.status_code() {
        Code::Unknown => FailureKind::Unknown,
        Code::PermissionDenied | Code::Unauthenticated => FailureKind::Denied,
        _ => FailureKind::Failed,
    }
}
