//! The bearer tokens that a handshake returns in place of a password.
//!
//! A token states a principal, and is signed with a random key of this process. The node therefore stores nothing, and
//! a token is valid only on the node that issued it, until that restarts. Every call checks the principal's current
//! password and grants, so a token does not delay a revocation.
//!
//! ```text
//! token = "gt_" | base64url(HMAC-SHA256 of the claims | claims as Protocol Buffers)
//! ```

use std::time::Instant;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use galoo_node::{NodeError, access::Principal};
use prost::Message;
use ring::{digest::SHA256_OUTPUT_LEN, hmac};

/// The beginning of every token.
pub(super) const PREFIX: &str = "gt_";
/// How long a token is valid. Each response renews it, and ADBC and JDBC drivers adopt the new one.
const LIFETIME_S: u64 = 3_600;
/// How long after the login tokens are renewed.
const LOGIN_LIFETIME_S: u64 = 24 * 3_600;

/// The content of a token. Times are seconds since the start of the process.
#[derive(Clone, PartialEq, Message)]
struct Claims {
    #[prost(uint64, tag = "1")]
    login_s: u64,
    #[prost(uint64, tag = "2")]
    expiry_s: u64,
    /// The name of a user, or the id of an API key.
    #[prost(string, tag = "3")]
    name: String,
    /// The hash of a user's verifier. Empty for a key.
    #[prost(bytes = "vec", tag = "4")]
    verifier_hash: Vec<u8>,
}

/// Issues and checks the tokens of one process.
pub(super) struct Tokens {
    key: hmac::Key,
    started: Instant,
}

impl Tokens {
    pub(super) fn new() -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()), started: Instant::now() }
    }

    pub(super) fn now_s(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// Returns a token for a user or a key that logged in at `login_s`. Other principals need none.
    pub(super) fn issue(&self, principal: &Principal, login_s: u64, now_s: u64) -> Option<String> {
        let (name, verifier_hash) = match principal {
            Principal::User { name, verifier_hash } => (name.to_string(), verifier_hash.to_be_bytes().to_vec()),
            Principal::Key(id) => (id.to_string(), Vec::new()),
            Principal::Trusted | Principal::Anonymous | Principal::Certificate(_) | Principal::Player(_) => {
                return None;
            }
        };
        let expiry_s = (now_s + LIFETIME_S).min(login_s + LOGIN_LIFETIME_S);
        let claims = Claims { login_s, expiry_s, name, verifier_hash }.encode_to_vec();
        let signed = [hmac::sign(&self.key, &claims).as_ref(), &claims].concat();
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(signed)))
    }

    /// Returns the principal of a token and the time of its login.
    pub(super) fn check(&self, token: &str, now_s: u64) -> Result<(Principal, u64), NodeError> {
        let read = || {
            let signed = URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?).ok()?;
            let (signature, claims) = signed.split_at_checked(SHA256_OUTPUT_LEN)?;
            hmac::verify(&self.key, claims, signature).ok()?;
            Claims::decode(claims).ok().filter(|claims| now_s < claims.expiry_s)
        };
        let invalid = NodeError::Unauthenticated("the token has expired or is not from this node; connect again");
        let Claims { login_s, name, verifier_hash, .. } = read().ok_or(invalid)?;
        let principal = match verifier_hash.try_into() {
            Ok(hash) => Principal::User { name: name.into(), verifier_hash: u128::from_be_bytes(hash) },
            Err(_) => Principal::Key(name.into()),
        };
        Ok((principal, login_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_rejected_if_truncated_expired_or_from_another_node() {
        let tokens = Tokens::new();
        for principal in [Principal::User { name: "ann".into(), verifier_hash: 0 }, Principal::Key("ann".into())] {
            let token = tokens.issue(&principal, 5, 10).unwrap();
            assert_eq!(tokens.check(&token, 9 + LIFETIME_S).unwrap(), (principal.clone(), 5));
            assert!(tokens.check(&token, 10 + LIFETIME_S).is_err());
            assert!(Tokens::new().check(&token, 10).is_err());
            assert!((0..token.len()).all(|end| tokens.check(&token[..end], 10).is_err()));
            let renewed = tokens.issue(&principal, 0, LOGIN_LIFETIME_S - 1).unwrap();
            assert!(tokens.check(&renewed, LOGIN_LIFETIME_S).is_err());
        }
    }
}
