//! Password verifiers and the server side of SCRAM-SHA-256 authentication (RFC 5802 and 7677).
//!
//! ```text
//! client   n,,n=,r=NONCE
//! server   r=NONCES,s=SALT,i=ITERATIONS          NONCES = client nonce followed by server nonce
//! client   c=biws,r=NONCES,p=PROOF
//! server   v=SIGNATURE
//! ```
//! Neither the password nor a password equivalent is stored or sent. As in PostgreSQL, the user name comes from the
//! startup message, not from the exchange. TLS channel binding is not supported, and a client that requires it is
//! rejected. The module is deterministic except for the salt of a new password.

mod password;

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use ring::{digest, hmac};
use subtle::ConstantTimeEq;

pub use self::password::PasswordDigest;
use crate::AuthError;

/// The only supported SASL mechanism.
pub const MECHANISM: &str = "SCRAM-SHA-256";

/// Hash iteration count: PostgreSQL's default, and the minimum that RFC 7677 recommends.
const ITERATIONS: u32 = 4_096;

/// Length of a SHA-256 digest.
const HASH_BYTES: usize = 32;

/// Salt length of a mock verifier. It equals the salt length of a real one.
const SALT_BYTES: usize = 16;

/// Maximum salt length of a client-supplied verifier.
const SALT_BYTES_MAX: usize = 64;

/// The stored form of a password, in PostgreSQL's format: `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: u32,
    salt: Vec<u8>,
    stored_key: [u8; HASH_BYTES],
    server_key: [u8; HASH_BYTES],
}

/// The string is not a valid [`Verifier`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the format SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey")]
pub struct InvalidVerifier;

impl Verifier {
    /// Hashes a password with a new random salt. Takes 1 to 2 ms.
    pub fn of(password: &str) -> Self {
        let encoded = postgres_protocol::password::scram_sha_256(password.as_bytes());
        encoded.parse().expect("postgres_protocol returns a verifier in PostgreSQL's format")
    }

    /// Derives a mock verifier for an unknown user. It is deterministic in `name` and `secret`, so a client cannot find
    /// out which users exist by probing names.
    pub fn mock_for_unknown_user(name: &str, secret: &str) -> Self {
        let hash = hash_of(secret.as_bytes(), name.as_bytes());
        Self { iterations: ITERATIONS, salt: hash[..SALT_BYTES].to_vec(), stored_key: hash, server_key: hash }
    }
}

impl FromStr for Verifier {
    type Err = InvalidVerifier;

    fn from_str(text: &str) -> Result<Self, InvalidVerifier> {
        let parts = || {
            let (how, keys) = text.strip_prefix(MECHANISM)?.strip_prefix('$')?.split_once('$')?;
            let ((iterations, salt), (stored, server)) = (how.split_once(':')?, keys.split_once(':')?);
            let key = |text: &str| BASE64.decode(text).ok()?.try_into().ok();
            let iterations = iterations.parse::<u32>().ok().filter(|count| (1..1 << 31).contains(count))?;
            let salt = BASE64.decode(salt).ok().filter(|salt| (1..=SALT_BYTES_MAX).contains(&salt.len()))?;
            Some(Self { iterations, salt, stored_key: key(stored)?, server_key: key(server)? })
        };
        parts().ok_or(InvalidVerifier)
    }
}

impl fmt::Display for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, stored, server] = [&self.salt[..], &self.stored_key, &self.server_key].map(|key| BASE64.encode(key));
        write!(f, "{MECHANISM}${}:{salt}${stored}:{server}", self.iterations)
    }
}

/// Omits all fields, because a leaked verifier allows offline password guessing and server impersonation.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

fn hash_of(key: &[u8], message: &[u8]) -> [u8; HASH_BYTES] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(tag.as_ref());
    hash
}

/// A SCRAM exchange that is waiting for the client's proof.
pub struct Exchange {
    verifier: Verifier,
    /// The client-first (without its header) and server-first messages, which the proof signs.
    transcript: String,
    /// The accepted prefixes of the client-final message. In the second, the client nonce is repeated, as librdkafka
    /// sends it before version 2.6.1. The proof covers the server nonce in both.
    begins: [String; 2],
}

impl Exchange {
    /// Starts an exchange from the client-first message and a server nonce. Also returns the server-first message.
    pub fn begin(verifier: Verifier, first: &str, nonce: &str) -> Result<(Self, String), AuthError> {
        let malformed = || AuthError::MalformedScram("expected a client-first message of the form n,,n=NAME,r=NONCE");
        // `y` means that the client supports channel binding but the server did not offer it.
        let (header, bare) = match (first.strip_prefix("n,,"), first.strip_prefix("y,,")) {
            (Some(bare), _) => ("n,,", bare),
            (_, Some(bare)) => ("y,,", bare),
            _ if first.starts_with("p=") => return Err(AuthError::ChannelBinding),
            _ => return Err(malformed()),
        };
        let (_, rest) = bare.split_once(',').filter(|(name, _)| name.starts_with("n=")).ok_or_else(malformed)?;
        let client = rest.split(',').next().and_then(|part| part.strip_prefix("r="));
        let client = client.filter(|nonce| !nonce.is_empty()).ok_or_else(malformed)?;
        let response = format!("r={client}{nonce},s={},i={}", BASE64.encode(&verifier.salt), verifier.iterations);
        let begins = ["", client].map(|again| format!("c={},r={again}{client}{nonce}", BASE64.encode(header)));
        Ok((Self { verifier, transcript: format!("{bare},{response}"), begins }, response))
    }

    /// Verifies the client-final message. Returns the server-final message, which authenticates the server to the
    /// client, or `None` if the password is wrong.
    pub fn finish(&self, last: &str) -> Result<Option<String>, AuthError> {
        let malformed =
            || AuthError::MalformedScram("expected a client-final message of the form c=BINDING,r=NONCES,p=PROOF");
        let (unproved, proof) = last.rsplit_once(",p=").ok_or_else(malformed)?;
        if !self.begins.iter().any(|begins| begins == unproved) {
            return Err(malformed());
        }
        let mut client_key: [u8; HASH_BYTES] =
            BASE64.decode(proof).ok().and_then(|proof| proof.try_into().ok()).ok_or_else(malformed)?;
        let auth_message = format!("{},{unproved}", self.transcript);
        let signature = hash_of(&self.verifier.stored_key, auth_message.as_bytes());
        client_key.iter_mut().zip(signature).for_each(|(byte, signed)| *byte ^= signed);
        let stored_key = digest::digest(&digest::SHA256, &client_key);
        let is_known = bool::from(stored_key.as_ref().ct_eq(&self.verifier.stored_key));
        let response = || format!("v={}", BASE64.encode(hash_of(&self.verifier.server_key, auth_message.as_bytes())));
        Ok(is_known.then(response))
    }
}

#[cfg(test)]
mod tests {
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    use super::*;

    /// Runs an exchange against the SCRAM client of tokio-postgres, which also verifies the server's signature.
    fn knows(verifier: &Verifier, password: &str, binding: ChannelBinding) -> bool {
        let text = |message: &[u8]| String::from_utf8(message.to_vec()).unwrap();
        let mut client = ScramSha256::new(password.as_bytes(), binding);
        let (exchange, response) = Exchange::begin(verifier.clone(), &text(client.message()), "server").unwrap();
        client.update(response.as_bytes()).unwrap();
        let proved = exchange.finish(&text(client.message())).unwrap();
        proved.is_some_and(|proof| client.finish(proof.as_bytes()).is_ok())
    }

    #[test]
    fn a_proof_is_accepted_only_for_the_right_password() {
        let verifier = Verifier::of("päss, w=rd");
        assert!(knows(&verifier, "päss, w=rd", ChannelBinding::unsupported()));
        assert!(knows(&verifier, "päss, w=rd", ChannelBinding::unrequested()));
        assert!(!knows(&verifier, "pass, w=rd", ChannelBinding::unsupported()));
        assert!(!knows(&Verifier::mock_for_unknown_user("ann", "secret"), "", ChannelBinding::unsupported()));
    }

    /// Uses the example from RFC 7677, section 3.
    #[test]
    fn the_exchange_matches_the_rfc_example() {
        let salted = hex::decode("c4a49510323ab4f952cac1fa99441939e78ea74d6be81ddf7096e87513dc615d").unwrap();
        let stored_key = digest::digest(&digest::SHA256, &hash_of(&salted, b"Client Key"));
        let verifier = Verifier {
            iterations: 4_096,
            salt: BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap(),
            stored_key: stored_key.as_ref().try_into().unwrap(),
            server_key: hash_of(&salted, b"Server Key"),
        };
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let (exchange, response) = Exchange::begin(verifier, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO", nonce).unwrap();
        assert_eq!(response, "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(exchange.finish(last).unwrap().unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let verifier = Verifier::of("x");
        for first in ["", "n", "n,,", "n,,n=", "n,,n=,r=", "n,,r=1,n=", "n,a=x,n=,r=1", "x,,n=,r=1", "n,,m=1,n=,r=1"] {
            let error = Exchange::begin(verifier.clone(), first, "2").err().unwrap();
            assert!(matches!(error, AuthError::MalformedScram(_)), "{first:?}");
        }
        let bound = "p=tls-server-end-point,,n=,r=1";
        assert_eq!(Exchange::begin(verifier.clone(), bound, "2").err(), Some(AuthError::ChannelBinding));
        let (exchange, _) = Exchange::begin(verifier, "n,,n=,r=1", "2").unwrap();
        for last in
            ["", "p=", "c=biws,r=12", "c=biws,r=12,p=", "c=biws,r=12,p=AAAA", "c=eSws,r=12,p=AAAA", "c=biws,r=1,p=AAAA"]
        {
            assert!(matches!(exchange.finish(last), Err(AuthError::MalformedScram(_))), "{last:?}");
        }
    }

    #[test]
    fn a_verifier_round_trips_through_its_text_form() {
        let verifier = Verifier::of("secret");
        assert_eq!(verifier.to_string().parse(), Ok(verifier.clone()));
        assert_eq!(format!("{verifier:?}"), "Verifier { .. }");
        for broken in ["", "secret", "SCRAM-SHA-256$0:YQ==$YQ==:YQ==", "SCRAM-SHA-256$4096:YQ==$YQ==:YQ=="] {
            assert_eq!(broken.parse::<Verifier>(), Err(InvalidVerifier), "{broken:?}");
        }
    }
}
