//! A connection's login, the permission of each command, and the rate limits.
//!
//! Permissions are checked when a command runs, not when it is received or queued in a transaction.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use galoo_node::{
    NodeError,
    access::{Action, AuditEntry, Client, Credentials, Origin, Permission},
    service::CallOutcome,
};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

use crate::{
    command::is,
    executor::Executor,
    limits::{LOGIN_COMMANDS_MAX, LOGIN_TIMEOUT},
    reply::{Error, Reply},
    scripts,
};

/// The protocol's name in metrics and in the audit log.
pub(crate) const PROTOCOL: &str = "redis";
pub(crate) const NO_LOGIN: Error = Error::fixed("NOAUTH Authentication required.");
const WRONG_PASSWORD: Error = Error::fixed("WRONGPASS invalid username-password pair or user is disabled.");
/// The longest time for which a delayed command does not notice a changed limit or a revocation.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The start of the error of a throttled login.
const THROTTLED: &str = "TRYAGAIN rate limited:";

/// Returns the action of commands on named keys.
pub(crate) fn keyed_action(is_write: bool) -> Action {
    if is_write { Action::Write } else { Action::Read }
}

/// Returns the action of a command that needs no stored data, or `None` if a login is enough.
pub(crate) fn local_action(args: &[Bytes]) -> Option<Action> {
    match args {
        [name, ..] if is(name, "script") => Some(scripts::action(args)),
        [name, ..] if is(name, "pubsub") => Some(Action::Read),
        [name, verb, ..] if is(name, "client") && is(verb, "list") => Some(Action::Read),
        [name, verb, ..] if is(name, "client") && (is(verb, "kill") || is(verb, "unblock")) => Some(Action::Define),
        _ => None,
    }
}

/// Classifies a reply for the request metrics.
pub(crate) fn outcome(reply: &Reply) -> CallOutcome {
    let Reply::Error(text) = reply else { return CallOutcome::Ok };
    match text.split(' ').next() {
        _ if text.starts_with(THROTTLED) => CallOutcome::Throttled,
        Some("OOM") => CallOutcome::Throttled,
        Some("NOAUTH" | "NOPERM" | "WRONGPASS") => CallOutcome::Denied,
        Some("TRYAGAIN" | "UNKNOWN") => CallOutcome::Error,
        _ => CallOutcome::Rejected,
    }
}

/// Converts the error of an access check.
fn refusal(error: NodeError) -> Error {
    match error {
        NodeError::Unauthenticated(reason) => Error::Command(format!("NOAUTH {reason}").into()),
        NodeError::PermissionDenied(_) => Error::Command(format!("NOPERM {error}").into()),
        NodeError::RateLimited { .. } => Error::Command(format!("{THROTTLED} {error}").into()),
        error => error.into(),
    }
}

/// The identity of a connection.
pub(crate) struct Access {
    executor: Arc<Executor>,
    ip: IpAddr,
    /// If the node requires credentials, absent until the client has logged in.
    client: Option<Client>,
    /// The time by which the client must log in, and the commands that it may still send before that.
    allowance: (Instant, usize),
}

impl Access {
    pub fn new(executor: Arc<Executor>, ip: IpAddr) -> Self {
        let principal = executor.database.node.local().without_credentials(PROTOCOL, Origin { ip, certificate: None });
        let client = principal.ok().map(|principal| Client { principal, protocol: PROTOCOL, ip });
        Self { executor, ip, client, allowance: (Instant::now() + LOGIN_TIMEOUT, LOGIN_COMMANDS_MAX) }
    }

    /// Returns whether the node checks the credentials of `AUTH` and `HELLO`.
    pub fn checks_credentials(&self) -> bool {
        self.executor.database.node.local().checks_passwords()
    }

    pub fn needs_login(&self) -> bool {
        self.client.is_none()
    }

    /// Counts a command, and returns whether the client has sent too many without logging in.
    pub fn exceeds_allowance(&mut self) -> bool {
        self.allowance.1 = self.allowance.1.saturating_sub(self.needs_login().into());
        self.allowance.1 == 0 && self.needs_login()
    }

    /// Replaces the identity. After a failure it stays as it was.
    pub async fn log_in(&mut self, credentials: &Credentials) -> Result<(), Error> {
        let origin = Origin { ip: self.ip, certificate: None };
        match self.executor.database.node.access().authenticate(PROTOCOL, origin, credentials).await {
            Ok(client) => self.client = Some(client),
            Err(NodeError::Unauthenticated(_)) => return Err(WRONG_PASSWORD),
            Err(error) => return Err(refusal(error)),
        }
        Ok(())
    }

    /// Restores the identity of a new connection.
    pub fn log_out(&mut self) {
        if !self.needs_login() {
            *self = Self::new(self.executor.clone(), self.ip);
        }
    }

    /// Waits until the connection must be closed, and returns the reason for the metrics.
    pub fn expired(&self) -> impl Future<Output = &'static str> + use<> {
        let (principal, deadline) = (self.client.as_ref().map(|client| client.principal.clone()), self.allowance.0);
        let node = self.executor.database.node.clone();
        async move {
            let Some(principal) = principal else {
                sleep_until(deadline).await;
                return "login";
            };
            // Without a quorum, commands fail but the connection stays open.
            while !matches!(
                node.access().wait_until_revoked(&principal, Permission::Login).await,
                NodeError::Unauthenticated(_)
            ) {}
            "revoked"
        }
    }

    /// Waits until the current identity may no longer perform `action` on the game.
    pub fn revoked(&self, action: Action) -> impl Future<Output = ()> + Send + use<> {
        let principal = self.client.as_ref().map(|client| client.principal.clone());
        let node = self.executor.database.node.clone();
        let game = self.executor.database.game.clone();
        async move {
            let Some(principal) = principal else { return };
            // Without a quorum, the node cannot know of a revocation.
            while !matches!(
                node.access().wait_until_revoked(&principal, Permission::Game(&game, action)).await,
                NodeError::Unauthenticated(_) | NodeError::PermissionDenied(_)
            ) {}
        }
    }

    /// Checks that the client may perform all `actions`, and then waits until the rate limits admit its operations.
    pub async fn admit(&self, actions: &[Action], operations: usize) -> Result<(), Error> {
        loop {
            for action in actions {
                self.authorize(Some(*action)).await?;
            }
            let delay = if operations == 0 { None } else { self.throttle(operations) };
            let Some(delay) = delay else { return Ok(()) };
            sleep(delay).await;
        }
    }

    /// Checks that the client may perform `action` on the game, or without one that its login is still valid.
    pub async fn authorize(&self, action: Option<Action>) -> Result<(), Error> {
        let (database, client) = (&self.executor.database, self.client.as_ref().ok_or(NO_LOGIN)?);
        let permission = action.map_or(Permission::Login, |action| Permission::Game(&database.game, action));
        let (node, game) = (&database.node, &database.game);
        node.access().authorize(&client.principal, permission).await.map_err(|error| match error {
            // A missing game has no grants. The hint is the same if the game exists, so that it reveals nothing.
            NodeError::PermissionDenied(_)
                if !node.access().permits(&client.principal, Permission::Game(game, Action::Describe)) =>
            {
                let hint =
                    format!("if the game does not exist yet, an operator must first run: galoo game create {game}");
                Error::Command(format!("NOPERM {error}; {hint}").into())
            }
            error => refusal(error),
        })?;
        if action.is_some() && self.checks_credentials() && node.local().router().game(game).is_none() {
            return Box::pin(self.create_game(client)).await;
        }
        Ok(())
    }

    async fn create_game(&self, client: &Client) -> Result<(), Error> {
        let database = &self.executor.database;
        if database.open_game(database.node.access().permits(&client.principal, Permission::Operate)).await? {
            self.audit("create_game", Code::Ok).await;
        }
        Ok(())
    }

    /// Counts commands against the rate limits of the client and the game, unless a limit is reached. It then returns
    /// the time to wait before the next attempt.
    ///
    /// A limit delays commands instead of rejecting them, because some clients resend a whole pipeline if one of its
    /// commands fails with a transient error, which applies the others twice.
    pub fn throttle(&self, commands: usize) -> Option<Duration> {
        let database = &self.executor.database;
        let principal = &self.client.as_ref()?.principal;
        match database.node.access().limit_rate(principal, Some(&database.game), commands as u64) {
            Err(NodeError::RateLimited { retry_after, .. }) => Some(retry_after.min(DELAY_MAX)),
            _ => None,
        }
    }

    /// Audits an administrative command by its reply. One that failed may have been done in part.
    pub async fn audit_reply(&self, command: &str, reply: &Reply) {
        let code = match outcome(reply) {
            CallOutcome::Ok => Code::Ok,
            CallOutcome::Denied => Code::PermissionDenied,
            CallOutcome::Throttled => return,
            CallOutcome::Rejected | CallOutcome::Error => Code::Unknown,
        };
        self.audit(command, code).await;
    }

    async fn audit(&self, action: &str, code: Code) {
        let database = &self.executor.database;
        if let Some(client) = &self.client {
            database.node.access().audit(AuditEntry::new(client, action, &database.game, "", code)).await;
        }
    }
}
