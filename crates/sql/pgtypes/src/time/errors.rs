//! Errors in date and time input.

use crate::{Error, sqlstate};

/// The number of characters of an input that a message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Quotes input for an error message. Long text is shortened.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("\"{}...\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

/// The reason why a literal is invalid.
#[derive(Debug, PartialEq)]
pub(super) enum Invalid {
    Syntax,
    Field,
    IntervalField,
    Offset,
    Other(Error),
}

/// The result of parsing part of a literal.
pub(super) type Parsed<T> = Result<T, Invalid>;

impl From<Error> for Invalid {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl Invalid {
    /// Returns the error for the literal `text` of the type `type_name`.
    pub(super) fn report(self, type_name: &str, text: &str) -> Error {
        let (code, subject) = match self {
            Self::Syntax => return Error::invalid_input(sqlstate::INVALID_DATETIME_FORMAT, type_name, text),
            Self::Other(error) => return error,
            Self::Field => (sqlstate::DATETIME_FIELD_OVERFLOW, "date/time field value"),
            Self::IntervalField => (sqlstate::INTERVAL_FIELD_OVERFLOW, "interval field value"),
            Self::Offset => (sqlstate::INVALID_TIME_ZONE_DISPLACEMENT_VALUE, "time zone displacement"),
        };
        Error::new(code, format!("{subject} out of range: {}", quoted(text)))
    }
}

/// Fails with `invalid` unless `condition` holds.
pub(super) fn require(condition: bool, invalid: Invalid) -> Parsed<()> {
    if condition { Ok(()) } else { Err(invalid) }
}
