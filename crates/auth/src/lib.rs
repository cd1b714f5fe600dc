//! Credentials and encryption: user names, SCRAM-SHA-256 passwords, API keys, player tokens and TLS certificates.
//!
//! This crate opens no sockets and stores no users. The replicated metadata stores a [`Verifier`] for each user, and a
//! protocol carries the messages of an [`Exchange`].

mod api_keys;
mod aws_signature;
mod certificates;
mod player_tokens;
mod scram;
pub mod startup;
mod tls;
mod users;

pub use crate::{
    api_keys::ApiKeyHash,
    aws_signature::{AwsSignature, SignedRequest},
    certificates::{
        Authority, CERTIFICATE_DAYS_MAX, CertificateInfo, CertificateRole, Certificates, Expiry, IssueError, NODE_NAME,
        OPERATOR_NAME, certificate_problem,
    },
    player_tokens::{SIGNATURE_DIGITS, SignedClaims, generate_signing_secret, sign_claims},
    scram::{Exchange, InvalidVerifier, MECHANISM, PasswordDigest, Verifier},
    tls::{Tls, TlsError, tls_provider},
    users::{USER_NAME_BYTES_MAX, check_user_name},
};

/// Invalid input from a client. Retrying with the same input fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The user name is empty, too long or contains a control character.
    #[error(
        "user name {shown:?} has {bytes} bytes; it must have 1 to {max} bytes and no control characters",
        max = USER_NAME_BYTES_MAX
    )]
    InvalidUserName {
        /// The name, truncated to [`USER_NAME_BYTES_MAX`] characters.
        shown: String,
        /// The length of the full name in bytes.
        bytes: usize,
    },
    /// A SCRAM message is malformed. The text describes the expected form.
    #[error("malformed SCRAM message: {0}")]
    MalformedScram(&'static str),
    /// The client requires SCRAM channel binding. It must reconnect without it.
    #[error("channel binding is not supported by galoo")]
    ChannelBinding,
}
