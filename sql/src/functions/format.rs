//! The Postgres `format` function, with `%s`, `%I`, `%L` and `%%` (PostgreSQL documentation, String Functions).

use std::{fmt::Write, sync::Arc};

use datafusion::{
    arrow::{
        array::{Array, ArrayRef, AsArray, StringArray},
        compute::cast,
        datatypes::DataType,
    },
    error::{DataFusionError, Result},
    logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility},
};

/// Implements `format(pattern, ...)`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Format(Signature);

impl Format {
    pub(crate) fn new() -> Self {
        Self(Signature::variadic_any(Volatility::Immutable))
    }
}

fn refused(why: String) -> DataFusionError {
    DataFusionError::Plan(format!("format: {why}"))
}

/// Substitutes one row's values into `pattern`. A null is empty for `%s`, `NULL` for `%L` and an error for `%I`.
fn fill(pattern: &str, mut values: impl Iterator<Item = Option<String>>) -> Result<String> {
    let mut text = String::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    while let Some(char) = chars.next() {
        if char != '%' {
            text.push(char);
            continue;
        }
        let kind = chars.next();
        if kind == Some('%') {
            text.push('%');
            continue;
        }
        let missing = || refused(format!("too few arguments for format string {pattern:?}"));
        let value = values.next().ok_or_else(missing)?;
        let _ = match (kind, value) {
            (Some('s'), value) => write!(text, "{}", value.unwrap_or_default()),
            (Some('I'), Some(name)) => {
                let is_plain = name.starts_with(|char: char| char.is_ascii_lowercase() || char == '_')
                    && name.chars().all(|char| char.is_ascii_lowercase() || char.is_ascii_digit() || char == '_');
                if is_plain { write!(text, "{name}") } else { write!(text, "\"{}\"", name.replace('"', "\"\"")) }
            }
            (Some('I'), None) => {
                return Err(refused("null values cannot be formatted as an SQL identifier".to_owned()));
            }
            (Some('L'), Some(value)) => write!(text, "'{}'", value.replace('\'', "''")),
            (Some('L'), None) => write!(text, "NULL"),
            (other, _) => {
                let other = other.map(String::from).unwrap_or_default();
                return Err(refused(format!("unsupported type specifier %{other}: expected %s, %I, %L or %%")));
            }
        };
    }
    Ok(text)
}

impl ScalarUDFImpl for Format {
    fn name(&self) -> &'static str {
        "format"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let text = |value: &ColumnarValue| Ok(cast(&value.to_array(args.number_rows)?, &DataType::Utf8)?);
        let arrays: Vec<ArrayRef> = args.args.iter().map(text).collect::<Result<_>>()?;
        let texts: Vec<&StringArray> = arrays.iter().map(|array| array.as_string::<i32>()).collect();
        let at = |array: &StringArray, row: usize| array.is_valid(row).then(|| array.value(row).to_owned());
        let row = |row: usize| {
            let pattern = texts.first().and_then(|patterns| at(patterns, row));
            pattern.map(|pattern| fill(&pattern, texts[1..].iter().map(|values| at(values, row)))).transpose()
        };
        Ok(ColumnarValue::Array(Arc::new((0..args.number_rows).map(row).collect::<Result<StringArray>>()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_filled_as_in_postgres() {
        let fill =
            |pattern, values: &[Option<&str>]| fill(pattern, values.iter().map(|value| value.map(str::to_owned)));
        assert_eq!(fill("100%% of %s.%I", &[Some("a"), Some("Two Words")]).unwrap(), "100% of a.\"Two Words\"");
        assert_eq!(fill("%I %s %L %L", &[Some("plain"), None, Some("it's"), None]).unwrap(), "plain  'it''s' NULL");
        for (pattern, values) in [("%s", &[][..]), ("%I", &[None]), ("%d", &[Some("1")]), ("%", &[Some("1")])] {
            assert!(fill(pattern, values).is_err(), "{pattern}");
        }
    }
}
