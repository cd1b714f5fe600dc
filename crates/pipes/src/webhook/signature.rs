//! Request signatures in the symmetric scheme of the Standard Webhooks specification.

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use ring::hmac;

/// Maximum length of a secret.
const SECRET_BYTES_MAX: usize = 256;
/// Marks a secret whose remainder is the key in base64.
const ENCODED_PREFIX: &str = "whsec_";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The key that signs a webhook's requests.
pub(super) struct SigningKey(hmac::Key);

impl SigningKey {
    /// Parses a secret: `whsec_` and a key in base64, or any other text, whose bytes are the key.
    pub(super) fn parse(secret: &str) -> Result<Self, String> {
        if secret.len() > SECRET_BYTES_MAX {
            return Err(format!("the webhook secret has {} bytes, and the limit is {SECRET_BYTES_MAX}", secret.len()));
        }
        let key = match secret.strip_prefix(ENCODED_PREFIX) {
            // The decoder's error would quote a byte of the secret.
            Some(encoded) => BASE64
                .decode(encoded)
                .map_err(|_| format!("a webhook secret that starts with {ENCODED_PREFIX} must continue in base64"))?,
            None => secret.as_bytes().to_vec(),
        };
        if key.is_empty() {
            return Err("a webhook needs a secret, which signs its requests".to_owned());
        }
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &key)))
    }

    /// Returns the value of the `webhook-signature` header.
    pub(super) fn sign(&self, id: &str, unix_seconds: u64, body: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(format!("{id}.{unix_seconds}.").as_bytes());
        context.update(body);
        format!("v1,{}", BASE64.encode(context.sign()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_secret_give_the_signature_that_python_computes() {
        for secret in ["a plain secret", "whsec_YSBwbGFpbiBzZWNyZXQ=", "whsec_YSBwbGFpbiBzZWNyZXQ"] {
            let signature = SigningKey::parse(secret).unwrap().sign("msg_1", 1_700_000_000, b"{}");
            assert_eq!(signature, "v1,vpxR8ssj4cZ4MLNfq+xagwQHzGhB3R6PUitZHPUosDk=");
        }
    }

    #[test]
    fn unusable_secrets_are_rejected() {
        for secret in ["", "whsec_", "whsec_not base64", &"x".repeat(257)] {
            assert!(SigningKey::parse(secret).is_err(), "{secret:?} passed");
        }
    }
}
