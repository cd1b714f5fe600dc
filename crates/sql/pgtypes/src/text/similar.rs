//! Translates the patterns of `SIMILAR TO` into PostgreSQL regular expressions.

use super::check_pattern;
use crate::{Error, Result, sqlstate};

/// Returns the regular expression for `pattern`. The part between two escaped double quotes becomes the only group.
pub(super) fn to_regex(pattern: &str, escape: &str) -> Result<String> {
    check_pattern(pattern)?;
    if escape.chars().nth(1).is_some() {
        let error = Error::new(sqlstate::INVALID_ESCAPE_SEQUENCE, "invalid escape string");
        return Err(error.with_hint("The escape string must be empty or one character."));
    }
    let escape = escape.chars().next();
    let mut separators = ["){1,1}?(", "){1,1}(?:"].into_iter();
    let mut out = String::from("^(?:");
    // The nesting of brackets, as in `[[:alpha:]]`, and the offset at which a `]` is a member instead of the end.
    let (mut depth, mut first_member) = (0_usize, 0);
    let mut chars = pattern.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            _ if Some(char) == escape => match chars.next() {
                Some('"') if depth == 0 => out.push_str(separators.next().ok_or_else(|| {
                    let message = "SQL regular expression may not contain more than two escape-double-quote separators";
                    Error::new(sqlstate::INVALID_USE_OF_ESCAPE_CHARACTER, message)
                })?),
                Some(escaped) => out.extend(['\\', escaped]),
                None => {}
            },
            '\\' => out.push_str(r"\\"),
            '[' if depth == 0 => {
                out.push('[');
                out.extend(chars.next_if_eq(&'^'));
                (depth, first_member) = (1, out.len());
            }
            _ if depth > 0 => {
                depth += usize::from(char == '[' && matches!(chars.peek(), Some(':' | '.' | '=')));
                depth -= usize::from(char == ']' && out.len() != first_member);
                out.push(char);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '.' | '^' | '$' => out.extend(['\\', char]),
            _ => out.push(char),
        }
    }
    Ok(out + ")$")
}
