//! Access control for the sessions of all SQL protocols.
//!
//! Every session has an [`Access`], which checks the current grants of its client in these places:
//!
//! | place | check |
//! |---|---|
//! | [`Access::connect`] | a role on the database |
//! | [`Access::admit`] | the statement's rule from the table of operations, and the rate limits |
//! | [`crate::plan::plan`] | reading: a client that may not read plans its queries in a context without the game's tables |
//! | [`crate::write`] | the table that a name resolves to, and again at the commit |
//! | the system tables and `pg_catalog` | the rows that the client may see |
//!
//! An `Access` remembers the permissions that the session has used since it was last idle. [`Access::revoked`] repeats
//! their checks, so that the protocol can end running statements, transactions and cursors.

mod login;
mod rules;
mod secrets;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use galoo_auth::Verifier;
use galoo_node::NodeError;
pub use galoo_node::{
    Node,
    access::{Action, Client, Origin, Permission, Principal},
    service::{CallOutcome, record_call},
    trace::Trace,
};
use galoo_operations::{Need, PendingAudit, Rule};
use galoo_pgtypes::sqlstate;
use tokio::time::Instant;
use tonic::Code;

pub use self::{
    login::{KEY_USER, LoginMethod, Logins},
    rules::run_command,
};
pub(crate) use self::{
    rules::action_of,
    secrets::{without_quoted_secret, without_secrets},
};
use crate::{SqlError, activity::Session, backend::sql_error};

/// The SQLSTATE of a missing permission.
pub(crate) const DENIED: &str = sqlstate::INSUFFICIENT_PRIVILEGE;

/// Interval at which a session repeats the checks of the permissions that it uses.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a commit waits for a rate limit. Its own statement may have used up the limit, for one second at most.
const RATE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The client of one session and the permissions that the session uses. Clones share them.
#[derive(Clone)]
pub struct Access(Arc<Inner>);

struct Inner {
    /// `None` permits everything.
    node: Option<Arc<Node>>,
    state: Mutex<State>,
    /// Locked while the session changes a user, so that a change of its own rights is reported before the session ends.
    changing: tokio::sync::Mutex<()>,
}

struct State {
    client: Client,
    /// The permission without which the session ends even while it is idle.
    connection: Need,
    /// The permissions of its running statement, its transaction and its cursors.
    used: Vec<Need>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Access {
    /// Begins the session of an authenticated client.
    pub fn new(node: Arc<Node>, client: Client) -> Self {
        Self::of(Some(node), client)
    }

    /// Returns the access of a session that is neither checked, limited nor audited: that of an alert, or of a backend
    /// without a node.
    pub fn unchecked() -> Self {
        let ip = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        Self::of(None, Client { principal: Principal::Trusted, protocol: "", ip })
    }

    fn of(node: Option<Arc<Node>>, client: Client) -> Self {
        let state = Mutex::new(State { client, connection: Need::Login, used: Vec::new() });
        Self(Arc::new(Inner { node, state, changing: tokio::sync::Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the client's identity.
    pub fn principal(&self) -> Principal {
        self.state().client.principal.clone()
    }

    /// Returns the value of `current_user`, which is `claimed` for a client without credentials.
    pub fn user_name(&self, claimed: &str) -> String {
        match self.principal() {
            Principal::Trusted | Principal::Anonymous => claimed.to_owned(),
            Principal::User { name, .. } => name.to_string(),
            other => other.to_string(),
        }
    }

    /// Returns the node and the principal, unless the client may do everything for as long as it is connected.
    fn restricted(&self) -> Option<(&Arc<Node>, Principal)> {
        Some((self.0.node.as_ref()?, Some(self.principal()).filter(Principal::is_revocable)?))
    }

    /// Checks that the client has a role on `game`, whether or not it exists. The session ends if it loses that role.
    pub async fn connect(&self, game: &str) -> Result<(), SqlError> {
        let Some((node, principal)) = self.restricted() else { return Ok(()) };
        let permission = Permission::Game(game, Action::Describe);
        Box::pin(node.access().authorize(&principal, permission)).await.map_err(|error| sql_error(&error))?;
        self.state().connection = Need::of(permission);
        Ok(())
    }

    /// Checks a permission to read or to write data, and remembers it until [`Self::release`].
    pub(crate) async fn require(&self, permission: Permission<'_>) -> Result<(), SqlError> {
        let Some((node, principal)) = self.restricted() else { return Ok(()) };
        Box::pin(node.access().authorize(&principal, permission)).await.map_err(|error| sql_error(&error))?;
        self.remember(permission);
        Ok(())
    }

    /// Checks an operation's rule, and remembers its permissions until [`Self::release`]. A denial is audited.
    pub(crate) async fn authorize(&self, rule: &Rule) -> Result<(), SqlError> {
        let Some((node, _)) = self.restricted() else { return Ok(()) };
        let client = self.state().client.clone();
        Box::pin(rule.authorize(node, &client)).await.map_err(|error| sql_error(&error))?;
        rule.needs(node).iter().for_each(|need| self.remember(need.permission()));
        Ok(())
    }

    fn remember(&self, permission: Permission<'_>) {
        let mut state = self.state();
        if state.used.iter().all(|need| need.permission() != permission) {
            state.used.push(Need::of(permission));
        }
    }

    /// Returns whether the local metadata gives the permission. It filters the rows of an admitted statement.
    pub(crate) fn permits(&self, permission: Permission<'_>) -> bool {
        self.restricted().is_none_or(|(node, principal)| node.access().permits(&principal, permission))
    }

    /// Removes the games on which the client has no role.
    pub(crate) fn visible_games(&self, mut games: Vec<String>) -> Vec<String> {
        games.retain(|game| self.permits(Permission::Game(game, Action::Describe)));
        games
    }

    /// Removes the sessions of other principals, unless the client is an operator.
    pub(crate) fn visible_sessions(&self, mut sessions: Vec<Session>) -> Vec<Session> {
        if !self.permits(Permission::Operate) {
            let own = self.principal().to_string();
            sessions.retain(|session| session.principal == own);
        }
        sessions
    }

    /// Forgets the permissions in use. Call it when the session has no statement, transaction or cursor.
    pub fn release(&self) {
        self.state().used.clear();
    }

    /// Repeats the checks of the connection and of the permissions in use.
    async fn recheck(&self) -> Result<(), NodeError> {
        let Some((node, principal)) = self.restricted() else { return Ok(()) };
        let needs: Vec<Need> = {
            let state = self.state();
            [&state.connection].into_iter().chain(&state.used).cloned().collect()
        };
        for need in &needs {
            Box::pin(node.access().authorize(&principal, need.permission())).await?;
        }
        Ok(())
    }

    /// Waits until the client loses its credentials, its role on the database or a permission in use.
    ///
    /// The future can hold a lock that other checks wait for, so it must be polled until it is dropped.
    pub async fn revoked(&self) -> SqlError {
        if self.restricted().is_none() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let _unchanging = self.0.changing.lock().await;
            match self.recheck().await {
                // An idle connection outlasts the loss of a quorum, because its next statement is checked anyway.
                Err(NodeError::Unavailable { .. }) if self.state().used.is_empty() => {}
                Err(error) => return sql_error(&error),
                Ok(()) => {}
            }
        }
    }

    /// Keeps the session logged in after it has set the password of user `name`: that of its own user, or that of the
    /// first user, whose creation ends the logins without credentials.
    async fn keep_login(&self, name: &str, verifier: &Verifier) {
        let (Some(node), client) = (&self.0.node, self.state().client.clone()) else { return };
        let would_end = match &client.principal {
            Principal::User { name: own, .. } => **own == *name,
            Principal::Anonymous => node.local().cluster_version() >= galoo_proto::ClusterVersion::V5,
            _ => false,
        };
        if would_end
            && let Ok(login) = node.access().begin_login(client.protocol, client.ip, name).await
            // An operator may have set yet another password in the meantime.
            && login.verifier == *verifier
            && let Ok(principal @ Principal::User { .. }) = node.access().finish_login(login, true)
        {
            self.state().client.principal = principal;
        }
    }

    /// Counts `operations` against the rate limits of the client and of its game.
    fn limit_rate(&self, game: Option<&str>, operations: u64) -> Result<(), NodeError> {
        self.0.node.as_ref().map_or(Ok(()), |node| node.access().limit_rate(&self.principal(), game, operations))
    }

    /// Counts written rows against the rate limits.
    pub(crate) async fn limit_rows(&self, game: &str, rows: u64) -> Result<(), SqlError> {
        let deadline = Instant::now() + RATE_WAIT_MAX;
        loop {
            match self.limit_rate(Some(game), rows) {
                Err(NodeError::RateLimited { retry_after, .. }) if Instant::now() + retry_after < deadline => {
                    tokio::time::sleep(retry_after).await;
                }
                limited => return limited.map_err(|error| sql_error(&error)),
            }
        }
    }

    fn begin_audit(&self, rule: &Rule) -> PendingAudit {
        self.0.node.as_ref().map(|node| rule.begin(node, &self.state().client)).unwrap_or_default()
    }

    /// Runs the `work` of an authorized operation, and audits its outcome, which is unknown after a cancellation.
    pub(crate) async fn audited<T>(
        &self,
        rule: &Rule,
        work: impl Future<Output = Result<T, SqlError>>,
    ) -> Result<T, SqlError> {
        let audit = self.begin_audit(rule);
        let result = work.await;
        audit.finish(code_of(&result)).await;
        result
    }

    /// Audits the operations of a commit, unless it has met a conflict and changed nothing.
    pub(crate) async fn audit_commit(&self, rules: &[Rule], result: &Result<(), SqlError>) {
        if !result.as_ref().is_err_and(|error| error.code == crate::write::CONFLICT) {
            let audits: Vec<_> = rules.iter().map(|rule| self.begin_audit(rule).finish(code_of(result))).collect();
            futures::future::join_all(audits).await;
        }
    }

    /// Returns whether the local metadata permits an operation that cannot wait or fail, and audits it either way.
    pub(crate) fn permits_and_audits(&self, rule: &Rule) -> bool {
        let Some(node) = &self.0.node else { return true };
        let is_permitted = rule.needs(node).iter().all(|need| self.permits(need.permission()));
        self.begin_audit(rule).finish_later(if is_permitted { Code::Ok } else { Code::PermissionDenied });
        is_permitted
    }
}

fn code_of<T>(result: &Result<T, SqlError>) -> Code {
    result.as_ref().map_or_else(SqlError::status_code, |_| Code::Ok)
}
