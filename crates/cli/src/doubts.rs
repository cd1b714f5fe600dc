//! Refuses arguments that are probably not what the user meant, and would silently select or guard nothing.
//!
//! The functions that take a `&str` and return a `Result` are value parsers for clap.

use std::fmt::Display;

use crate::{Failure, output};

/// Prints a warning to standard error.
pub(crate) fn warn(doubt: impl Display) {
    output::stderr_line(format_args!("warning: {doubt}"));
}

fn checked(text: &str, doubt: fn(&str) -> Option<String>) -> Result<String, String> {
    doubt(text).map_or_else(|| Ok(text.to_owned()), Err)
}

/// Parses the name of a family, unless it looks like a cell or a list.
pub(crate) fn family(text: &str) -> Result<String, String> {
    checked(text, about_family)
}

/// Parses `FAMILY[:QUALIFIER]`, unless it has a dot in place of the colon.
pub(crate) fn cell(text: &str) -> Result<String, String> {
    checked(text, about_cell)
}

/// Parses one value of a repeatable option, unless it looks like a list.
pub(crate) fn single(text: &str) -> Result<String, String> {
    checked(text, about_list)
}

/// Parses the type of a new event, unless it looks like the event's properties.
pub(crate) fn event_type(text: &str) -> Result<String, String> {
    checked(text, |text| {
        text.starts_with('{').then(|| format!("{text} is not an event type; properties need --properties"))
    })
}

fn about_family(text: &str) -> Option<String> {
    let Some((family, _)) = text.split_once(':') else { return about_list(text) };
    Some(format!("{text:?} names a cell; its family is {family:?}"))
}

fn about_list(text: &str) -> Option<String> {
    text.contains(',').then(|| format!("{text:?} is a list; repeat the option for each name"))
}

/// Describes a `FAMILY[:QUALIFIER]` that has a dot but no colon.
pub(crate) fn about_cell(text: &str) -> Option<String> {
    let (family, qualifier) = text.split_once('.').filter(|_| !text.contains(':'))?;
    Some(format!("{text:?} has a dot; write {family}:{qualifier} for a cell, or {text}: for a family of that name"))
}

/// Describes a `--where` condition whose spaces or second `=` would become a part of its name or value.
pub(crate) fn about_condition(text: &str) -> Option<String> {
    let (name, rest) = text.split_at(text.find(['=', '!', '<', '>'])?);
    let is_doubtful = name.ends_with(' ') || rest.starts_with("==") || rest.starts_with("<>");
    is_doubtful.then(|| format!("{text:?} is ambiguous; write NAME=VALUE or NAME!=VALUE, without spaces"))
}

/// Describes a value that starts and ends like a JSON object or array, but is not one.
pub(crate) fn about_value(text: &str) -> Option<String> {
    let has_brackets = (text.starts_with('{') && text.ends_with('}')) || (text.starts_with('[') && text.ends_with(']'));
    let is_doubtful = has_brackets && serde_json::from_str::<serde_json::Value>(text).is_err();
    is_doubtful.then(|| {
        "the value is not valid JSON, which needs double quotes; for a string, put it in double quotes".to_owned()
    })
}

/// Fails if the range `[from_ms, to_ms)` is empty.
pub(crate) fn check_range(from_ms: Option<i64>, to_ms: Option<i64>) -> Result<(), Failure> {
    if from_ms.zip(to_ms).is_some_and(|(from_ms, to_ms)| from_ms >= to_ms) {
        return Err(Failure::Refused(
            "the time range is empty; --to is exclusive, and must be after --from".to_owned(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(doubt: fn(&str) -> Option<String>, ordinary: &[&str], doubtful: &[&str]) {
        for text in ordinary {
            assert_eq!(doubt(text), None, "{text}");
        }
        for text in doubtful {
            assert!(doubt(text).is_some(), "{text}");
        }
    }

    #[test]
    fn only_unusual_arguments_are_doubtful() {
        check(about_family, &["", "bag", "bag.v2"], &["bag:gold", "bag,mail"]);
        check(about_cell, &["", "bag", "bag:gold", "bag.v2:gold", "bag.v2:"], &["bag.gold"]);
        check(about_condition, &["level", "!level", "level>=3", "map=a==b", "a b=c d"], &["level = 3", "level==3"]);
        check(about_value, &["", "Ann", "{\"a\":1}", "[1]", "[GM] Ann"], &["{'a':1}", "{a:1}", "['a']"]);
    }
}
