//! Errors with PostgreSQL's SQLSTATE codes.

use crate::sqlstate;

/// The result of an operation on values.
pub type Result<T> = std::result::Result<T, Error>;

/// An error as PostgreSQL would report it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The SQLSTATE.
    pub code: &'static str,
    /// The message: lower case, no full stop.
    pub message: String,
    /// A suggested fix, if there is one.
    pub hint: Option<String>,
}

/// The number of characters of an input that an error message quotes.
const QUOTED_CHARS_MAX: usize = 200;

impl Error {
    /// Creates an error without a hint.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Adds a hint.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Reports that `text` is not a value of the type `type_name`. Long text is shortened.
    pub fn invalid_input(code: &'static str, type_name: &str, text: &str) -> Self {
        let shown: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        let rest = if shown.len() < text.len() { "..." } else { "" };
        Self::new(code, format!("invalid input syntax for type {type_name}: \"{shown}{rest}\""))
    }

    /// Reports that a number does not fit the type `type_name` (22003).
    pub fn out_of_range(type_name: &str) -> Self {
        Self::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, format!("{type_name} out of range"))
    }

    /// Reports a division by zero (22012).
    pub fn division_by_zero() -> Self {
        Self::new(sqlstate::DIVISION_BY_ZERO, "division by zero")
    }

    /// Reports a PostgreSQL feature that Galoo lacks (0A000).
    pub fn unsupported(feature: impl std::fmt::Display) -> Self {
        Self::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("{feature} is not supported"))
    }
}
