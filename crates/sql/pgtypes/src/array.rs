//! The text form of one-dimensional arrays, such as `{1,NULL,"a b"}`.

pub(crate) mod functions;

use crate::{Error, Result, sqlstate};

/// Splits an array literal into the texts of its elements. `None` is a null element.
pub(crate) fn split(text: &str) -> Result<Vec<Option<String>>> {
    let malformed =
        || Error::new(sqlstate::INVALID_TEXT_REPRESENTATION, format!("malformed array literal: \"{text:.200}\""));
    let inner = text.trim_ascii().strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).ok_or_else(malformed)?;
    let (mut elements, mut rest) = (Vec::new(), inner.trim_ascii_start());
    if rest.is_empty() {
        return Ok(elements);
    }
    if rest.starts_with('{') {
        return Err(Error::unsupported("a multidimensional array literal"));
    }
    loop {
        let is_quoted = rest.starts_with('"');
        let mut chars = rest[usize::from(is_quoted)..].chars();
        // Trailing white space of an unquoted element is dropped, unless it is escaped.
        let mut element = String::new();
        let mut length = 0;
        let mut is_plain = !is_quoted;
        rest = loop {
            let before = chars.as_str();
            match chars.next() {
                Some('"') if is_quoted => break chars.as_str().trim_ascii_start(),
                Some(',') | None if !is_quoted => break before,
                Some('"' | '{' | '}') if !is_quoted => return Err(malformed()),
                None => return Err(malformed()),
                Some('\\') => {
                    element.push(chars.next().ok_or_else(malformed)?);
                    (length, is_plain) = (element.len(), false);
                }
                Some(char) => {
                    element.push(char);
                    if is_quoted || !char.is_ascii_whitespace() {
                        length = element.len();
                    }
                }
            }
        };
        element.truncate(length);
        if is_plain && element.is_empty() {
            return Err(malformed());
        }
        elements.push(Some(element).filter(|element| !(is_plain && element.eq_ignore_ascii_case("null"))));
        if rest.is_empty() {
            return Ok(elements);
        }
        rest = rest.strip_prefix(',').ok_or_else(malformed)?.trim_ascii_start();
    }
}

/// Builds an array literal from the texts of its elements.
pub(crate) fn join(elements: impl Iterator<Item = Result<Option<String>>>) -> Result<String> {
    let mut out = String::from("{");
    for (index, element) in elements.enumerate() {
        if index > 0 {
            out.push(',');
        }
        let Some(text) = element? else {
            out.push_str("NULL");
            continue;
        };
        let is_special = |char: char| "{},\"\\\x0b".contains(char) || char.is_ascii_whitespace();
        if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special) {
            out.push('"');
            out.push_str(&text.replace('\\', "\\\\").replace('"', "\\\""));
            out.push('"');
        } else {
            out.push_str(&text);
        }
    }
    out.push('}');
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_round_trip() {
        let again = |text: &str| join(split(text)?.into_iter().map(Ok));
        assert_eq!(
            again(r#" { a b , "null", null,"", x\,y,"q\"" } "#).unwrap(),
            r#"{"a b","null",NULL,"","x,y","q\""}"#
        );
        assert_eq!(again("{ }").unwrap(), "{}");
        for malformed in ["a", "{a,}", "{,a}", r#"{"a"b}"#, r#"{"a}"#, "{a}}"] {
            assert_eq!(again(malformed).unwrap_err().code, "22P02", "{malformed}");
        }
    }
}
