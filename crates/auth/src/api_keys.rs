//! The secrets of API keys, and their hashes.
//!
//! A secret is `gk_` followed by 256 random bits in lower-case hexadecimal. It cannot be guessed, so one round of
//! SHA-256 protects it and no salt is needed.

use ring::{
    digest::{SHA256, SHA256_OUTPUT_LEN, digest},
    rand::{SecureRandom, SystemRandom},
};
use subtle::ConstantTimeEq;

const PREFIX: &str = "gk_";
const SECRET_BYTES: usize = 32;
/// The number of leading hash bytes that form a key's id.
const ID_BYTES: usize = 8;

/// The SHA-256 hash of an API key's secret.
#[derive(Clone, Copy, Debug)]
pub struct ApiKeyHash([u8; SHA256_OUTPUT_LEN]);

impl ApiKeyHash {
    /// Returns a new secret and its hash.
    pub fn generate() -> (String, Self) {
        let mut random = [0u8; SECRET_BYTES];
        SystemRandom::new().fill(&mut random).expect("the operating system provides random bytes");
        let secret = format!("{PREFIX}{}", hex::encode(random));
        let hash = Self::compute(&secret);
        (secret, hash)
    }

    /// Hashes a secret that a client presented. Returns `None` if the text does not have the form of a secret.
    pub fn of(secret: &str) -> Option<Self> {
        let digits = secret.strip_prefix(PREFIX)?;
        let is_valid = digits.len() == 2 * SECRET_BYTES && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Self::compute(secret))
    }

    fn compute(secret: &str) -> Self {
        let mut hash = [0u8; SHA256_OUTPUT_LEN];
        hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
        Self(hash)
    }

    /// Returns the name of a file whose presence in a node's data directory makes the key an operator's on that node.
    ///
    /// Creating the file proves access to the directory, which allows the reset of a lost password.
    pub fn reset_file_name(&self) -> String {
        format!("reset-{}", hex::encode(self.0))
    }

    /// Returns the key's public id: the first 16 hexadecimal digits of the hash.
    pub fn id(&self) -> String {
        hex::encode(&self.0[..ID_BYTES])
    }

    /// Returns whether a text has the form of a key's id.
    pub fn is_id(text: &str) -> bool {
        text.len() == 2 * ID_BYTES && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }

    /// Returns the bytes to store.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Compares the hash with a stored one in constant time.
    pub fn matches(&self, stored: &[u8]) -> bool {
        self.as_bytes().ct_eq(stored).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_matches_only_its_own_hash() {
        let ((secret, hash), (_, other)) = (ApiKeyHash::generate(), ApiKeyHash::generate());
        let presented = ApiKeyHash::of(&secret).unwrap();
        assert!(presented.matches(hash.as_bytes()) && !presented.matches(other.as_bytes()));
        assert!(!presented.matches(&hash.as_bytes()[..ID_BYTES]));
        for malformed in ["", PREFIX, &secret[1..], &secret[..secret.len() - 1], &hash.id()] {
            assert!(ApiKeyHash::of(malformed).is_none(), "{malformed}");
        }
    }

    /// Stored keys depend on the hash function.
    #[test]
    fn the_id_is_a_prefix_of_sha256() {
        assert_eq!(ApiKeyHash::of(&format!("gk_{}", "0".repeat(64))).unwrap().id(), "51a451fba3c5c5c5");
    }
}
