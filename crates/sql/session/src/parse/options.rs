//! Parses `(name = value, ...)` lists and durations. An error never quotes a value, which could be a secret.

use std::collections::BTreeMap;

use datafusion::{
    arrow::compute::kernels::cast_utils::parse_interval_month_day_nano, sql::sqlparser::tokenizer::Token,
};
use galoo_pgtypes::sqlstate;
use galoo_proto::duration;

use super::{Tokens, syntax_error};
use crate::SqlError;

/// Consumes a string constant if one comes next.
pub(super) fn string(rest: &mut Tokens<'_>) -> Option<String> {
    let text = match rest.items.first()? {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text.clone(),
        Token::DollarQuotedString(text) => text.value.clone(),
        _ => return None,
    };
    rest.advance(1);
    Some(text)
}

/// Parses a duration such as `90s` or `2 hours 30 minutes` into milliseconds. Months and years have no fixed length.
pub(crate) fn duration_ms(text: &str) -> Option<u64> {
    duration::duration_ms(text).ok().or_else(|| {
        let interval = parse_interval_month_day_nano(text).ok().filter(|interval| interval.months == 0)?;
        u64::try_from(i64::from(interval.days) * 86_400_000 + interval.nanoseconds / 1_000_000).ok()
    })
}

/// Like [`duration_ms`] for the time that data is kept, which [cannot be in `m`](duration::refuse_ambiguous_unit).
pub(crate) fn retention_ms(text: &str) -> Option<u64> {
    duration::refuse_ambiguous_unit(text).ok().and_then(|()| duration_ms(text))
}

/// Returns the error for a value that is not what `name` takes.
pub(crate) fn invalid(name: &str, expected: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, format!("invalid value for {name}: expected {expected}"))
}

/// The options of a statement that have not been read yet.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Options {
    values: BTreeMap<String, String>,
    /// The names that the parser has looked up, which are the valid ones.
    accepted: Vec<&'static str>,
}

impl Options {
    /// Consumes `KEYWORD (name = value, ...)` if it comes next.
    pub(super) fn parse(rest: &mut Tokens<'_>, keyword: &str) -> Result<Self, SqlError> {
        let mut options = Self::default();
        if !rest.eat(keyword) {
            return Ok(options);
        }
        let malformed = || syntax_error(&format!("expected {} (name = value, ...)", keyword.to_ascii_uppercase()));
        for mut item in rest.group().ok_or_else(malformed)?.list() {
            let name = item.identifier().ok().filter(|_| item.eat_token(&Token::Eq)).ok_or_else(malformed)?;
            let value = match item.items {
                [Token::Word(word)] if name != "secret" => word.value.clone(),
                [Token::Number(..)] | [Token::Minus, Token::Number(..)] if name != "secret" => item.text().to_owned(),
                _ => string(&mut item).filter(|_| item.is_empty()).ok_or_else(|| {
                    syntax_error(&format!("the value of option {name:?} must be one string in single quotes"))
                })?,
            };
            options.insert(name, value)?;
        }
        Ok(options)
    }

    fn insert(&mut self, name: String, value: String) -> Result<(), SqlError> {
        let repeated = SqlError::new(sqlstate::SYNTAX_ERROR, format!("option {name:?} is specified more than once"));
        self.values.insert(name, value).map_or(Ok(()), |_| Err(repeated))
    }

    /// Treats the option `alias` as the option `name`.
    pub(crate) fn alias(&mut self, alias: &str, name: &str) -> Result<(), SqlError> {
        self.values.remove(alias).map_or(Ok(()), |value| self.insert(name.to_owned(), value))
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Option<String> {
        self.accepted.push(name);
        self.values.remove(name)
    }

    /// Reads an option with `parse`, which returns `None` for an invalid value.
    pub(crate) fn parsed<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, SqlError> {
        let value = self.text(name).map(|text| parse(&text.to_ascii_lowercase()));
        value.map(|value| value.ok_or_else(|| invalid(&format!("option {name:?}"), expected))).transpose()
    }

    /// Reads an integer of at least `min`.
    pub(crate) fn integer<T: TryFrom<u64>>(&mut self, name: &'static str, min: u64) -> Result<Option<T>, SqlError> {
        let expected = format!("an integer of at least {min} that fits in {} bits", 8 * size_of::<T>());
        self.parsed(name, &expected, |text| text.parse::<u64>().ok().filter(|value| *value >= min)?.try_into().ok())
    }

    /// Fails if an option has not been read.
    pub(crate) fn finish(self) -> Result<(), SqlError> {
        let Some(name) = self.values.keys().next() else { return Ok(()) };
        let hint = format!("the options of this statement are: {}", self.accepted.join(", "));
        Err(SqlError::new(sqlstate::SYNTAX_ERROR, format!("option {name:?} is not recognized")).with_hint(hint))
    }
}
