//! Checks a password in clear text against its verifier, for protocols that have no SCRAM exchange.

use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use ring::hmac;
use subtle::ConstantTimeEq;

use super::{Exchange, Verifier};

/// Maximum iteration count that the server computes. A user can store a verifier whose count would take hours.
const ITERATIONS_MAX: u32 = 100_000;

/// A fast hash of a password and a verifier, with which a password that was accepted once is recognized again. It is
/// only held in memory.
pub struct PasswordDigest(hmac::Tag);

impl PasswordDigest {
    /// Compares two digests in constant time.
    pub fn matches(&self, other: &Self) -> bool {
        self.0.as_ref().ct_eq(other.0.as_ref()).into()
    }
}

impl Verifier {
    /// Returns the digest of `password` under this verifier.
    pub fn digest(&self, password: &str) -> PasswordDigest {
        PasswordDigest(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.to_string().as_bytes()), password.as_bytes()))
    }

    /// Returns whether this is the verifier of `password`. Takes 1 to 2 ms with the default iteration count, and
    /// returns false above 100,000 iterations.
    pub fn accepts(&self, password: &str) -> bool {
        // Playing the client's part gives the same password normalization as a Postgres login.
        let exchange = || {
            let mut client = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
            let (server, challenge) =
                Exchange::begin(self.clone(), str::from_utf8(client.message()).ok()?, "local").ok()?;
            client.update(challenge.as_bytes()).ok()?;
            server.finish(str::from_utf8(client.message()).ok()?).ok()?
        };
        self.iterations <= ITERATIONS_MAX && exchange().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_is_accepted() {
        let verifier = Verifier::of("päss:word");
        assert!(verifier.accepts("päss:word"));
        assert!(!verifier.accepts("pass:word") && !verifier.accepts(""));
        assert!(!Verifier { iterations: i32::MAX.cast_unsigned(), ..verifier }.accepts("päss:word"));
    }
}
