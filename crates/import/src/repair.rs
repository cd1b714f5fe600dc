//! Rewrites the common deviations from JSON in a line that is not valid as it is.

use crate::json::{JsonError, Members};

/// A line that was rewritten.
pub(crate) struct Repaired {
    pub(crate) text: String,
    /// The number of NaN and infinite values that became null.
    pub(crate) non_finite: u64,
}

/// Reads `line` into `members`. If that needs a repair, returns the text to which the members refer.
///
/// # Errors
/// The error of the original line, if the repair does not make it valid.
pub(crate) fn read(line: &str, members: &mut Members) -> Result<Option<Repaired>, JsonError> {
    let Err(error) = members.read(line) else { return Ok(None) };
    let repaired = repair(line);
    match members.read(&repaired.text) {
        Ok(()) => Ok(Some(repaired)),
        Err(_) => Err(error),
    }
}

/// Replaces NaN and infinities with null, and removes trailing commas and the punctuation of an enclosing array.
fn repair(line: &str) -> Repaired {
    let rest = line.trim().trim_start_matches('\u{feff}');
    let rest = rest.strip_prefix(['[', ',']).unwrap_or(rest);
    let mut rest = rest.strip_suffix([']', ',']).unwrap_or(rest);
    let (mut text, mut non_finite) = (String::with_capacity(rest.len()), 0);
    while let Some(first) = rest.chars().next() {
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '+' | '-' | '.');
        let length = match first {
            '"' => string_length(rest),
            _ if is_word(first) => rest.find(|letter| !is_word(letter)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let token;
        (token, rest) = rest.split_at(length);
        if is_non_finite(token) {
            non_finite += 1;
            text.push_str("null");
        } else if first != ',' || !rest.trim_start().starts_with(['}', ']']) {
            text.push_str(token);
        }
    }
    Repaired { text, non_finite }
}

/// Returns the length of the string at the start of `text` with its quotes, or of all text if it is not closed.
pub(crate) fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |end| end + 2)
}

/// Returns whether `word` spells NaN or an infinity.
pub(crate) fn is_non_finite(word: &str) -> bool {
    let word = word.strip_prefix(['+', '-']).unwrap_or(word);
    ["nan", "inf", "infinity", "∞"].iter().any(|literal| word.eq_ignore_ascii_case(literal))
}

/// Returns whether a line is the first one of a JSON document that has one event per line.
pub(crate) fn opens_frame(line: &str) -> bool {
    line.trim() == "{" || line.trim_end().ends_with('[')
}

/// Returns whether a line is a comment or a code fence, or belongs to the document around the events if `is_framed`.
pub(crate) fn is_decoration(line: &str, is_framed: bool) -> bool {
    let line = line.trim();
    let is_punctuation = || line.chars().all(|letter| "[]{}, ".contains(letter));
    line.starts_with("```") || line.starts_with("//") || (is_framed && (line.ends_with('[') || is_punctuation()))
}
