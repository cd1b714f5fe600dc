//! `json` and `jsonb`, which are both represented as text.
//!
//! An argument is often the stored text of a property, so it need not be canonical or even JSON: a property may be an
//! object in one event and a plain string in the next. Functions that read text that is not JSON return null, or no
//! rows. Functions that embed or sort it treat it as a string. `jsonb` results are canonical, while `json` results keep
//! the original text. Numbers keep all their digits.
//!
//! | module | responsibility |
//! |---|---|
//! | `scan` | reading JSON text without building a tree |
//! | `tree`, `decimal` | parsed values, their canonical text and their order |
//! | `extract` | functions that return parts of a value |
//! | `build` | constructors and the final steps of aggregates |
//! | `edit`, `contain` | modification and containment of `jsonb` |
//! | `path`, `path_syntax` | SQL/JSON path expressions |
//! | `presto` | Presto's JSON functions |

/// Unwraps an option in a kernel, or returns SQL null from the kernel.
macro_rules! or_null {
    ($option:expr) => {
        match $option {
            Some(value) => value,
            None => return Ok($crate::Value::Null),
        }
    };
}

mod build;
mod contain;
mod decimal;
mod edit;
mod extract;
mod path;
mod path_syntax;
mod presto;
mod scan;
#[cfg(test)]
mod tests;
mod tree;

use self::tree::Node;
use crate::{Error, Function, Result, Type, VALUE_BYTES_MAX, Value, sqlstate};

/// Maximum nesting depth of a parsed value, and of a path.
const DEPTH_MAX: usize = 256;

/// Maximum number of values in a parsed document or in the result of a set-returning function.
const VALUES_MAX: usize = VALUE_BYTES_MAX / 8;

/// Maximum number of steps of one containment test or path evaluation.
const STEPS_MAX: usize = 20_000_000;

const TEXTS: Type = Type::Array(&Type::Text);

/// Checks that `text` is valid input for the type `json`.
pub fn check(text: &str) -> Result<()> {
    let mut depth = 0;
    for token in scan::tokens(scan::validate(text).ok_or_else(|| invalid(text))?) {
        match token {
            "[" | "{" => depth = deeper(depth)?,
            "]" | "}" => depth -= 1,
            _ => {}
        }
    }
    Ok(())
}

/// Returns the canonical text of `text` as a `jsonb`.
pub fn normalize(text: &str) -> Result<String> {
    let canonical = Node::parse(text)?.ok_or_else(|| invalid(text))?.to_text()?;
    let has_nul = |token| scan::unquote(token).is_some_and(|string| string.contains('\0'));
    if canonical.contains("\\u0000") && scan::tokens(&canonical).any(has_nul) {
        return Err(Error::new(
            sqlstate::UNTRANSLATABLE_CHARACTER,
            "unsupported Unicode escape sequence: \\u0000 cannot be converted to text",
        ));
    }
    Ok(canonical)
}

/// Returns the JSON functions and operators.
pub fn functions() -> impl Iterator<Item = &'static Function> {
    [extract::FUNCTIONS, build::FUNCTIONS, edit::FUNCTIONS, contain::FUNCTIONS, path::FUNCTIONS, presto::FUNCTIONS]
        .into_iter()
        .flatten()
}

/// Counts the steps of an operation whose cost can grow faster than its input.
#[derive(Default)]
struct Budget {
    steps: usize,
}

impl Budget {
    fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        if self.steps > STEPS_MAX {
            return Err(Error::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("JSON operation exceeds the limit of {STEPS_MAX} steps"),
            ));
        }
        Ok(())
    }
}

fn invalid(text: &str) -> Error {
    Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "json", text)
}

fn invalid_parameter(message: impl Into<String>) -> Error {
    Error::new(sqlstate::INVALID_PARAMETER_VALUE, message)
}

/// Returns `depth + 1` if that is within the limit.
fn deeper(depth: usize) -> Result<usize> {
    if depth >= DEPTH_MAX {
        return Err(Error::new(
            sqlstate::STATEMENT_TOO_COMPLEX,
            format!("JSON nesting exceeds the limit of {DEPTH_MAX} levels"),
        ));
    }
    Ok(depth + 1)
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("JSON result exceeds the limit of {VALUE_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

fn check_count(values: usize) -> Result<()> {
    if values > VALUES_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("JSON document exceeds the limit of {VALUES_MAX} values"),
        ));
    }
    Ok(())
}

/// Collects the rows of a set-returning function, within the size limit.
fn rows<'a>(values: impl Iterator<Item = Result<Value<'a>>>) -> Result<Value<'a>> {
    let mut bytes = 0;
    let checked = values.map(|value| {
        let value = value?;
        bytes += as_text(&value).map_or(0, str::len).max(8);
        check_size(bytes).map(|()| value)
    });
    checked.collect::<Result<_>>().map(Value::Array)
}

/// Returns the text of a value, or `None` if it is null.
fn as_text<'a>(value: &'a Value<'_>) -> Option<&'a str> {
    match value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}
