//! User names and the login method of a user.

use crate::{AuthError, Verifier};

/// Maximum length of a user name in bytes, as in PostgreSQL.
pub const USER_NAME_BYTES_MAX: usize = 63;

/// How to authenticate a client that connects under a given user name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Login {
    /// No users exist, so no password is required.
    Trust,
    /// The client must prove that it knows the password of this verifier.
    Password(Verifier),
    /// The user does not exist. To hide that, the exchange still runs, against a verifier from
    /// [`Verifier::mock_for_unknown_user`], and then fails.
    Reject(Verifier),
}

/// Validates a user name.
///
/// # Errors
/// [`AuthError::InvalidUserName`] if the name is empty, exceeds [`USER_NAME_BYTES_MAX`] or has a control character.
pub fn check_user_name(name: &str) -> Result<(), AuthError> {
    if (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(AuthError::InvalidUserName { shown: name.chars().take(USER_NAME_BYTES_MAX).collect(), bytes: name.len() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_rejected_with_the_limit() {
        assert!(check_user_name(&"n".repeat(64)).unwrap_err().to_string().contains("64 bytes; it must have 1 to 63"));
    }
}
