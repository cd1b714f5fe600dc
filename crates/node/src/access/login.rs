//! Turns credentials into a [`Principal`].
//!
//! Wherever a protocol has a password, it may be the secret of an API key instead, with any user name. Failed password
//! logins are throttled. Keys are not, because they cannot be guessed.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use galoo_auth::{ApiKeyHash, PasswordDigest, Verifier};
use galoo_cluster::meta::MetaState;
use galoo_proto::{access::is_player_token, limits::USERS_MAX};
use tokio::{sync::Semaphore, time::Instant};

use super::{AuditEntry, Client, Origin, Principal, player_tokens};
use crate::{Access, ApiKeyGrant, NodeError, blocking};

/// Maximum passwords that are hashed at once, which leaves CPU time for requests during a flood of logins.
const HASHING_MAX: usize = 1;

const WRONG_PASSWORD: &str = "the user name or the password is wrong";

/// The credentials that a client presents. The type has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// No credentials, except possibly a certificate.
    None,
    /// The secret of an API key, or a player token.
    Key(String),
    /// A user name and its password.
    Password(String, String),
}

impl Credentials {
    /// Parses an `Authorization` header: `Bearer KEY`, a bare key, or `Basic` with a user and a password.
    pub fn of_header(header: Option<&[u8]>) -> Result<Self, NodeError> {
        let Some(header) = header else { return Ok(Self::None) };
        let malformed = || NodeError::Unauthenticated("the authorization header must be Bearer KEY or Basic BASE64");
        let text = str::from_utf8(header).map_err(|_| malformed())?.trim();
        match text.split_once(' ') {
            Some((scheme, key)) if scheme.eq_ignore_ascii_case("bearer") => Ok(Self::Key(key.trim_start().to_owned())),
            Some((scheme, pair)) if scheme.eq_ignore_ascii_case("basic") => {
                // The Flight client for Go, on which ADBC is built, omits the padding.
                let pair = BASE64_STANDARD_NO_PAD.decode(pair.trim_start().trim_end_matches('='));
                let pair = pair.ok().and_then(|pair| String::from_utf8(pair).ok());
                let (user, password) = pair.as_ref().and_then(|pair| pair.split_once(':')).ok_or_else(malformed)?;
                Ok(Self::Password(user.to_owned(), password.to_owned()))
            }
            _ => Ok(Self::Key(text.to_owned())),
        }
    }

    /// Returns the text of a player token. A node must not ignore one, even if it needs no credentials.
    pub fn player_token(&self) -> Option<&str> {
        match self {
            Self::Key(text) if is_player_token(text) => Some(text.as_str()),
            _ => None,
        }
    }
}

/// The last accepted password of each user, so that protocols without sessions need not hash it for every request.
pub(super) struct VerifiedPasswords {
    digests: Mutex<HashMap<String, (Principal, PasswordDigest)>>,
    hashing: Arc<Semaphore>,
}

impl Default for VerifiedPasswords {
    fn default() -> Self {
        Self { digests: Mutex::default(), hashing: Arc::new(Semaphore::new(HASHING_MAX)) }
    }
}

impl VerifiedPasswords {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, (Principal, PasswordDigest)>> {
        self.digests.lock().expect("password cache lock poisoned")
    }
}

/// A password login in progress. Pass it to [`crate::Access::finish_login`] with the result of the exchange.
pub struct PasswordLogin {
    /// The verifier to check the client against. For an unknown user it is a mock that accepts no password.
    pub verifier: Verifier,
    name: String,
    /// Absent for an unknown user.
    principal: Option<Principal>,
    protocol: &'static str,
    ip: IpAddr,
}

impl Access {
    /// Authenticates a client. Credentials take precedence over a certificate.
    ///
    /// # Errors
    /// [`NodeError::Unauthenticated`]; [`NodeError::RateLimited`] after too many wrong passwords; or
    /// [`NodeError::PermissionDenied`] for a player token, which only [`Self::authenticate_player`] accepts.
    pub async fn authenticate(
        &self,
        protocol: &'static str,
        origin: Origin,
        credentials: &Credentials,
    ) -> Result<Client, NodeError> {
        let ip = origin.ip;
        let principal = match credentials {
            Credentials::None => self.local.without_credentials(protocol, origin)?,
            Credentials::Key(text) if is_player_token(text) => return Err(player_tokens::refusal()),
            Credentials::Password(name, password) if ApiKeyHash::of(password).is_none() => {
                Box::pin(self.check_password(protocol, ip, name, password)).await?
            }
            Credentials::Key(secret) | Credentials::Password(_, secret) => match self.check_api_key(secret).await? {
                Some(grant) => Principal::Key(grant.id.into()),
                None => {
                    // The id is a hash of the secret, so it is safe to record.
                    let key = ApiKeyHash::of(secret)
                        .map_or_else(|| "malformed key".to_owned(), |hash| format!("key {}", hash.id()));
                    self.audit_failed_login(AuditEntry::failed_login(protocol, ip, key));
                    return Err(NodeError::Unauthenticated("the API key is unknown or disabled"));
                }
            },
        };
        Ok(Client { principal, protocol, ip })
    }

    async fn check_password(
        &self,
        protocol: &'static str,
        ip: IpAddr,
        name: &str,
        password: &str,
    ) -> Result<Principal, NodeError> {
        self.failures.check(ip, name, Instant::now())?;
        let login = self.look_up_user(protocol, ip, name, true).await?;
        let cache = &self.verified;
        let digest = login.verifier.digest(password);
        let of_this_password = |(principal, _): &&(Principal, _)| login.principal.as_ref() == Some(principal);
        let matches = cache.lock().get(name).filter(of_this_password).map(|(_, cached)| cached.matches(&digest));
        match matches {
            Some(true) => return self.finish_login(login, true),
            // The delay below already tells the client that its guess is wrong, so it must not avoid the count by
            // cancelling the request.
            Some(false) => self.count_failure(&login),
            None => {}
        }
        let permit = cache.hashing.clone().acquire_owned().await.map_err(|_| NodeError::Stopping)?;
        if matches.is_none() {
            // Logins that were queued together must not all get an attempt.
            self.failures.check(ip, name, Instant::now())?;
        }
        if cache.lock().get(name).is_some_and(|(_, cached)| cached.matches(&digest)) {
            // An earlier login in the queue had the same password.
            return self.finish_login(login, true);
        }
        // The password may have just been changed on another node.
        let login = self.look_up_user(protocol, ip, name, false).await?;
        let verifier = login.verifier.clone();
        let password = password.to_owned();
        let digest = verifier.digest(&password);
        let hashed = blocking(move || (verifier.accepts(&password), permit));
        let (is_accepted, _turn) = hashed.await?;
        if !is_accepted && matches.is_some() {
            return Err(NodeError::Unauthenticated(WRONG_PASSWORD));
        }
        let principal = self.finish_login(login, is_accepted)?;
        let mut digests = cache.lock();
        if digests.len() >= USERS_MAX {
            digests.clear();
        }
        digests.insert(name.to_owned(), (principal.clone(), digest));
        Ok(principal)
    }

    /// Begins a password login, for a protocol that runs a SCRAM exchange.
    ///
    /// # Errors
    /// [`NodeError::RateLimited`] after too many wrong passwords.
    pub async fn begin_login(
        &self,
        protocol: &'static str,
        ip: IpAddr,
        name: &str,
    ) -> Result<PasswordLogin, NodeError> {
        self.failures.check(ip, name, Instant::now())?;
        self.look_up_user(protocol, ip, name, false).await
    }

    async fn look_up_user(
        &self,
        protocol: &'static str,
        ip: IpAddr,
        name: &str,
        may_lag: bool,
    ) -> Result<PasswordLogin, NodeError> {
        // An unknown user takes the same path as a known one, so that the delay does not reveal it.
        let user = self.check_on_fresh_meta(|meta| meta.user(name).cloned(), |_| may_lag, Option::is_some).await?;
        let existing = user.and_then(|user| Some((user.verifier.parse().ok()?, Principal::of_user(&user))));
        let (verifier, principal) = match existing {
            Some((verifier, principal)) => (verifier, Some(principal)),
            None => (Verifier::mock_for_unknown_user(name, &self.local.identity().cluster_id), None),
        };
        Ok(PasswordLogin { verifier, name: name.to_owned(), principal, protocol, ip })
    }

    /// Completes a password login. A failure is throttled and audited.
    pub fn finish_login(&self, login: PasswordLogin, is_accepted: bool) -> Result<Principal, NodeError> {
        // Exchanges that began together must not all get an answer.
        self.failures.check(login.ip, &login.name, Instant::now())?;
        login.principal.clone().filter(|_| is_accepted).ok_or_else(|| {
            self.count_failure(&login);
            NodeError::Unauthenticated(WRONG_PASSWORD)
        })
    }

    fn count_failure(&self, PasswordLogin { name, principal, protocol, ip, .. }: &PasswordLogin) {
        self.failures.record(*ip, name, Instant::now());
        // An unknown name may be a password that was typed into the wrong field.
        let shown = if principal.is_some() { format!("user {name}") } else { "unknown user".to_owned() };
        self.audit_failed_login(AuditEntry::failed_login(protocol, *ip, shown));
    }

    /// Returns the access that a secret gives, or `None` if its key is unknown or disabled.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] if the node cannot confirm within five seconds that its list of keys is current.
    pub async fn check_api_key(&self, secret: &str) -> Result<Option<ApiKeyGrant>, NodeError> {
        let Some(hash) = ApiKeyHash::of(secret) else { return Ok(None) };
        let id = hash.id();
        let find = |meta: &MetaState| {
            let record = meta.api_key(&id).filter(|record| record.enabled && hash.matches(&record.hash))?;
            Some(ApiKeyGrant { id: id.clone(), game: record.game.clone(), scope: record.scope() })
        };
        self.check_on_fresh_meta(find, Option::is_some, Option::is_some).await
    }
}

impl super::Security {
    /// Returns the principal of a client that presents no key or password, if the cluster has no users.
    pub(crate) fn without_credentials(&self, origin: Origin) -> Result<Principal, NodeError> {
        match origin.certificate {
            Some(role) => Ok(Principal::Certificate(role)),
            None if self.is_enforced() => {
                Err(NodeError::Unauthenticated("an API key or a user and password is required"))
            }
            None => Ok(Principal::Anonymous),
        }
    }
}

// A node that has not started knows no users, and has no data to serve.
impl crate::NodeHandle {
    /// See [`crate::LocalNode::checks_passwords`].
    pub fn checks_passwords(&self) -> bool {
        let has_certificates = self.config().security.certificates().is_some();
        self.starting_node().map_or(has_certificates, |node| node.local().checks_passwords())
    }

    /// See [`crate::LocalNode::without_credentials`].
    pub fn without_credentials(&self, protocol: &'static str, origin: Origin) -> Result<Principal, NodeError> {
        match self.starting_node() {
            Ok(node) => node.local().without_credentials(protocol, origin),
            Err(_) => self.config().security.without_credentials(origin),
        }
    }
}
