//! User names.

use crate::AuthError;

/// Maximum length of a user name in bytes, as in PostgreSQL.
pub const USER_NAME_BYTES_MAX: usize = 63;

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
