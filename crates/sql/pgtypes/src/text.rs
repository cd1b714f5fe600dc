//! String functions that DataFusion lacks or defines differently from PostgreSQL.
//!
//! Results are limited to [`VALUE_BYTES_MAX`] and patterns to 256 KiB. The locale is `C.UTF-8`.

mod bytes;
mod hashing;
mod matcher;
mod number_format;
mod number_pattern;
mod quoting;
mod regexp;
mod similar;
mod strings;
#[cfg(test)]
mod tests;
mod translate;

use std::{borrow::Cow, iter};

use crate::{Error, Function, Result, VALUE_BYTES_MAX, Value, sqlstate};

/// Maximum size of a regular expression or a number pattern.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The least size that an array element counts as.
const ELEMENT_BYTES_MIN: usize = 8;

/// Returns the string functions and operators.
pub fn functions() -> impl Iterator<Item = &'static Function> {
    [
        regexp::FUNCTIONS,
        quoting::FUNCTIONS,
        number_format::FUNCTIONS,
        strings::FUNCTIONS,
        bytes::FUNCTIONS,
        hashing::FUNCTIONS,
    ]
    .into_iter()
    .flatten()
}

fn borrowed(text: &str) -> Value<'_> {
    Value::Text(Cow::Borrowed(text))
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("value is too large: the limit is {VALUE_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

fn check_pattern(pattern: &str) -> Result<()> {
    let bytes = pattern.len();
    if bytes > PATTERN_BYTES_MAX {
        let message = format!("value is too large: a pattern has {bytes} bytes, the limit is {PATTERN_BYTES_MAX}");
        return Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
    }
    Ok(())
}

/// Returns the byte offset that follows `chars` characters, or `None` if the text has fewer.
fn offset_after(text: &str, chars: usize) -> Option<usize> {
    text.char_indices().map(|(offset, _)| offset).chain([text.len()]).nth(chars)
}

/// A string that fails instead of growing beyond [`VALUE_BYTES_MAX`].
#[derive(Default)]
struct BoundedText(String);

impl BoundedText {
    fn push(&mut self, text: &str) -> Result<()> {
        check_size(self.0.len() + text.len())?;
        self.0.push_str(text);
        Ok(())
    }

    fn push_spaces(&mut self, count: usize) -> Result<()> {
        check_size(self.0.len().saturating_add(count))?;
        self.0.extend(iter::repeat_n(' ', count));
        Ok(())
    }
}

/// An array of text that fails instead of growing beyond [`VALUE_BYTES_MAX`].
#[derive(Default)]
struct BoundedArray<'a> {
    elements: Vec<Value<'a>>,
    bytes: usize,
}

impl<'a> BoundedArray<'a> {
    fn push(&mut self, element: Value<'a>) -> Result<()> {
        let bytes = if let Value::Text(text) = &element { text.len() } else { 0 };
        self.bytes += bytes.max(ELEMENT_BYTES_MIN);
        check_size(self.bytes)?;
        self.elements.push(element);
        Ok(())
    }

    fn finish(self) -> Value<'a> {
        Value::Array(self.elements)
    }
}
