//! Authentication, authorization, rate limits and the audit log, for all protocols.
//!
//! A protocol turns a client's credentials into a [`Principal`] ([`login`]), and calls [`crate::Access::authorize`] or
//! [`crate::Access::admit_client`] before each operation. A principal holds only an identity: every check reads the
//! current grants, so a revocation also affects open connections.
//!
//! Checks read the local meta replica, which may lag. A request is permitted only if the replica was current at most
//! [`REVOCATION_DELAY_MAX`] before the check, and denied only if it was current after the check began. So a new grant
//! works at once, and a node without a quorum soon accepts only certificates.
//!
//! The optional [grace period](crate::Config::credential_grace) extends that age for logins and data requests. It never
//! applies to definitions and administration.
//!
//! A game client has a [player token](player_tokens) instead of a role.

pub(crate) mod audit;
pub(crate) mod freshness;
mod grants;
mod login;
mod player_limit;
mod player_tokens;
mod rate_limit;
mod signed_login;
mod throttle;

use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

pub use galoo_auth::CertificateRole;
use galoo_auth::Certificates;
use galoo_cluster::{META_GROUP, meta::MetaState};
pub use galoo_proto::access::{Action, Permission};
use galoo_proto::{
    ShardId,
    access::{Grant, Role, subject::Kind},
    topic::SYSTEM_GAME,
    validate::{self, Invalid},
};
use tokio::time::Instant;

pub use self::{
    audit::{AuditEntry, AuditPages},
    login::{Credentials, PasswordLogin},
    player_limit::only_player,
    player_tokens::{DataRequest, PlayerToken, WatchPermit},
    signed_login::SignedLogin,
};
use crate::{
    Catalog, Clock, Dispatcher, LocalNode, NodeError, Writes, cluster::replication::DriverError, writes::idempotency,
};

/// Maximum time for which a node permits an operation after its grant was revoked.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long a check waits for the meta group. It is long enough for a leader election.
const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// Interval at which a running stream or statement repeats its check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The security mode of a node.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// No certificates. Clients without credentials are trusted.
    #[default]
    Insecure,
    /// The node offers TLS, but still trusts plaintext and clients without credentials, so that a cluster can be
    /// switched over one node at a time.
    Transitional(Arc<Certificates>),
    /// Every connection needs TLS and credentials.
    Secure(Arc<Certificates>),
}

impl Security {
    /// Returns the certificates, unless the mode is [`Self::Insecure`].
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        match self {
            Self::Insecure => None,
            Self::Transitional(certificates) | Self::Secure(certificates) => Some(certificates),
        }
    }

    /// Returns whether TLS and credentials are required.
    pub fn is_enforced(&self) -> bool {
        matches!(self, Self::Secure(_))
    }
}

/// What a listener knows about a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The client's address.
    pub ip: IpAddr,
    /// The role of the client's certificate.
    pub certificate: Option<CertificateRole>,
}

/// An authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// Galoo's own background work, or a request that the node has admitted by other means than a login.
    Trusted,
    /// A client without credentials on a node that does not require them. The login ends once the node does.
    Anonymous,
    /// The holder of a node or operator certificate.
    Certificate(CertificateRole),
    /// A user. The login ends when the user is dropped or its password changes.
    User {
        /// The user's name.
        name: Arc<str>,
        /// The hash of the verifier that the login was checked against.
        verifier_hash: u128,
    },
    /// An API key, by its id.
    Key(Arc<str>),
    /// A game client with a player token. It has no permission except [`Permission::Login`].
    Player(Arc<PlayerToken>),
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Trusted | Self::Anonymous => f.write_str("anonymous"),
            Self::Certificate(CertificateRole::Node) => f.write_str("node certificate"),
            Self::Certificate(CertificateRole::Operator) => f.write_str("operator certificate"),
            Self::User { name, .. } => write!(f, "user {name}"),
            Self::Key(id) => write!(f, "key {id}"),
            Self::Player(_) => f.write_str("player token"),
        }
    }
}

impl Principal {
    /// Returns the principal that a login of this user has.
    pub fn of_user(user: &galoo_proto::meta::UserRecord) -> Self {
        Self::User { name: user.name.as_str().into(), verifier_hash: verifier_hash(&user.verifier) }
    }

    /// Returns whether the principal may do everything while its login lasts, regardless of the grants.
    pub fn is_unrestricted(&self) -> bool {
        matches!(self, Self::Trusted | Self::Anonymous | Self::Certificate(_))
    }

    /// Returns whether the login can end, so that a connection or a stream must repeat its check.
    pub fn is_revocable(&self) -> bool {
        !matches!(self, Self::Trusted | Self::Certificate(_))
    }

    /// Returns the claims of a game client.
    pub fn player_token(&self) -> Option<&PlayerToken> {
        if let Self::Player(token) = self { Some(token.as_ref()) } else { None }
    }

    /// Returns the permission for an operation that accepts player tokens: `action` on `game`, or a valid token.
    ///
    /// The operation must also call [`Access::check_token_request`].
    pub fn role_or_token<'a>(&self, game: &'a str, action: Action) -> Permission<'a> {
        if self.player_token().is_some() { Permission::Login } else { Permission::Game(game, action) }
    }

    /// Returns the idempotency key under which a request of this principal with `key` is stored. A player's tokens
    /// share their keys with no other client. An empty key stays empty.
    pub fn scoped_key(&self, key: String) -> Result<String, Invalid> {
        let Some(token) = self.player_token().filter(|_| !key.is_empty()) else { return Ok(key) };
        validate::idempotency_key(&key)?;
        Ok(idempotency::scoped_to_player(token.player_id(), &key))
    }
}

/// A principal with the protocol and address of its connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// The authenticated identity.
    pub principal: Principal,
    /// The protocol's name in metrics and in the audit log.
    pub protocol: &'static str,
    /// The client's address.
    pub ip: IpAddr,
}

fn verifier_hash(verifier: &str) -> u128 {
    xxhash_rust::xxh3::xxh3_128(verifier.as_bytes())
}

fn any_permits(grants: &[Grant], permission: Permission<'_>) -> bool {
    permission == Permission::Login || grants.iter().any(|grant| grant.permits(permission))
}

/// Returns whether `principal` has `permission` in `meta`, or `None` if its credentials are no longer valid.
fn decide(meta: &MetaState, principal: &Principal, permission: Permission<'_>) -> Option<bool> {
    match principal {
        Principal::Trusted | Principal::Anonymous | Principal::Certificate(_) => Some(true),
        Principal::User { name, verifier_hash: hash } => {
            meta.user(name).filter(|user| verifier_hash(&user.verifier) == *hash)?;
            Some(meta.access(Kind::User, name).is_none_or(|record| any_permits(&record.grants, permission)))
        }
        Principal::Key(id) => decide_for_key(meta, id, permission),
        // Its only permission also depends on the time, so `Access::authorize_token` decides it.
        Principal::Player(_) => Some(false),
    }
}

/// Like [`decide`], for the API key with this id.
fn decide_for_key(meta: &MetaState, id: &str, permission: Permission<'_>) -> Option<bool> {
    let key = meta.api_key(id).filter(|key| key.enabled)?;
    let by_scope = key.role() == Role::Operator
        || (key.role() == Role::Monitor && permission == Permission::Monitor)
        || matches!(permission, Permission::Game(game, action) if game == key.game && key.role().permits(action));
    Some(by_scope || any_permits(meta.access(Kind::Key, id).map_or(&[], |record| &record.grants), permission))
}

/// Returns whether a permission is needed only to log in, or to read or write a game's data or a topic's records.
fn is_for_data(permission: Permission<'_>) -> bool {
    match permission {
        Permission::Login => true,
        Permission::Game(SYSTEM_GAME, _) | Permission::Export(_) | Permission::Monitor | Permission::Operate => false,
        Permission::Game(_, action) | Permission::Topic(_, action) => {
            !matches!(action, Action::Analyze | Action::Define | Action::Repair)
        }
    }
}

/// Authenticates clients, checks their permissions and rate limits, and writes the audit log.
pub struct Access {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    dispatcher: Arc<Dispatcher>,
    catalog: Arc<Catalog>,
    writes: Arc<Writes>,
    freshness: freshness::MetaFreshness,
    buckets: rate_limit::Buckets,
    player_buckets: player_limit::PlayerBuckets,
    tokens: player_tokens::TokenUsage,
    failures: throttle::LoginFailures,
    verified: login::VerifiedPasswords,
    audit: audit::AuditQueue,
}

impl Access {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        dispatcher: &Arc<Dispatcher>,
        catalog: &Arc<Catalog>,
        writes: &Arc<Writes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            catalog: catalog.clone(),
            writes: writes.clone(),
            freshness: freshness::MetaFreshness::default(),
            buckets: rate_limit::Buckets::default(),
            player_buckets: player_limit::PlayerBuckets::default(),
            tokens: player_tokens::TokenUsage::default(),
            failures: throttle::LoginFailures::default(),
            verified: login::VerifiedPasswords::default(),
            audit: audit::AuditQueue::default(),
        })
    }

    /// Checks that `principal` has `permission`.
    ///
    /// # Errors
    /// [`NodeError::PermissionDenied`]; [`NodeError::Unauthenticated`] if the credentials have been revoked; or
    /// [`NodeError::Unavailable`] if the node cannot confirm within five seconds that its grants are current.
    pub async fn authorize(&self, principal: &Principal, permission: Permission<'_>) -> Result<(), NodeError> {
        if *principal == Principal::Anonymous {
            return self.local.admit_anonymous();
        }
        if principal.is_unrestricted() {
            return Ok(());
        }
        if let Some(token) = principal.player_token() {
            return self.authorize_token(token, permission).await;
        }
        let is_permitted = |decided: &Option<bool>| *decided == Some(true);
        let has_grace = |decided: &Option<bool>| is_permitted(decided) && is_for_data(permission);
        let decided = self.check_on_fresh_meta(|meta| decide(meta, principal, permission), is_permitted, has_grace);
        match decided.await? {
            Some(true) => Ok(()),
            Some(false) => Err(NodeError::PermissionDenied(format!("{principal} needs {permission}"))),
            None => Err(NodeError::Unauthenticated("the credentials have been changed or revoked")),
        }
    }

    /// Authorizes `action` on `game`, and counts `operations` against the rate limits of the principal and the game.
    ///
    /// # Errors
    /// Those of [`Self::authorize`], and [`NodeError::RateLimited`].
    pub async fn admit_client(
        &self,
        principal: &Principal,
        game: &str,
        action: Action,
        operations: u64,
    ) -> Result<(), NodeError> {
        self.authorize(principal, Permission::Game(game, action)).await?;
        self.limit_rate(principal, Some(game), operations)
    }

    /// Returns whether the local metadata gives `principal` the permission. Use it to filter listings, after
    /// [`Self::authorize`] has checked the request.
    pub fn permits(&self, principal: &Principal, permission: Permission<'_>) -> bool {
        decide(&self.local.meta_watch().borrow(), principal, permission) == Some(true)
    }

    /// Returns the client's address if it can be a player's. A client that may write state is a backend.
    pub fn player_address(&self, client: &Client, game: &str) -> Option<IpAddr> {
        let is_enabled = self.local.config().geoip.is_enabled();
        (is_enabled && !self.permits(&client.principal, Permission::Game(game, Action::Write))).then_some(client.ip)
    }

    /// Waits until `principal` no longer has `permission`, and returns the error that ends its stream or statement.
    pub async fn wait_until_revoked(&self, principal: &Principal, permission: Permission<'_>) -> NodeError {
        if !principal.is_revocable() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(error) = self.authorize(principal, permission).await {
                return error;
            }
        }
    }

    /// Confirms on request that the meta replica is current. Every check depends on this task.
    pub(crate) async fn confirm_freshness(self: Arc<Self>) {
        let serve = self.freshness.serve(|| async { self.catalog.sync_catalog().await.is_ok() });
        // The grace period counts from the last confirmation, and requests within it do not wait for a new one.
        let refresh = async {
            while !self.local.config().credential_grace.is_zero() {
                self.freshness.confirm(Instant::now()).await;
                tokio::time::sleep(RECHECK_INTERVAL).await;
            }
        };
        tokio::join!(serve, refresh);
    }

    /// Evaluates `check` on a meta state that is recent enough for its result: see the module documentation.
    /// `has_grace` selects the results to which the grace period applies.
    pub(crate) async fn check_on_fresh_meta<T>(
        &self,
        check: impl Fn(&MetaState) -> T,
        is_permitted: impl Fn(&T) -> bool,
        has_grace: impl Fn(&T) -> bool,
    ) -> Result<T, NodeError> {
        let began = Instant::now();
        let in_grace = |now| {
            let grace = self.local.config().credential_grace;
            let applies = !grace.is_zero() && self.freshness.was_current(now, REVOCATION_DELAY_MAX + grace);
            applies.then(|| check(&self.local.meta_watch().borrow())).filter(&has_grace)
        };

        // The age is read first, so that it applies to the state that is checked.
        if self.freshness.was_current(began, REVOCATION_DELAY_MAX) {
            let result = check(&self.local.meta_watch().borrow());
            if is_permitted(&result) {
                return Ok(result);
            }
        } else if let Some(result) = in_grace(began) {
            return Ok(result);
        }

        let confirmed = self.freshness.confirm(began);
        // Boxed, so that this rare path does not enlarge the future of every request.
        match Box::pin(tokio::time::timeout(QUORUM_WAIT, confirmed)).await {
            Ok(()) => Ok(check(&self.local.meta_watch().borrow())),
            Err(_) => in_grace(Instant::now()).ok_or(NodeError::Unavailable {
                shard: ShardId(META_GROUP),
                reason: DriverError::NotReady("this node cannot check credentials without a quorum"),
            }),
        }
    }
}
