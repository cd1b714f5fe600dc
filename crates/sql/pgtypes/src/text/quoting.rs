//! `format`, and the functions that quote identifiers and literals.

use std::borrow::Cow;

use super::{BoundedText, borrowed, check_size};
use crate::{
    Call, Error, Function, Result,
    Type::{AnyAsText, Text},
    Value, sqlstate,
};

/// The keywords of PostgreSQL 15 that need quotes as an identifier, sorted.
#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization", "between",
    "bigint", "binary", "bit", "boolean", "both", "case", "cast", "char", "character", "check", "coalesce", "collate",
    "collation", "column", "concurrently", "constraint", "create", "cross", "current_catalog", "current_date",
    "current_role", "current_schema", "current_time", "current_timestamp", "current_user", "dec", "decimal", "default",
    "deferrable", "desc", "distinct", "do", "else", "end", "except", "exists", "extract", "false", "fetch", "float",
    "for", "foreign", "freeze", "from", "full", "grant", "greatest", "group", "grouping", "having", "ilike", "in",
    "initially", "inner", "inout", "int", "integer", "intersect", "interval", "into", "is", "isnull", "join",
    "lateral", "leading", "least", "left", "like", "limit", "localtime", "localtimestamp", "national", "natural",
    "nchar", "none", "normalize", "not", "notnull", "null", "nullif", "numeric", "offset", "on", "only", "or", "order",
    "out", "outer", "overlaps", "overlay", "placing", "position", "precision", "primary", "real", "references",
    "returning", "right", "row", "select", "session_user", "setof", "similar", "smallint", "some", "substring",
    "symmetric", "table", "tablesample", "then", "time", "timestamp", "to", "trailing", "treat", "trim", "true",
    "union", "unique", "user", "using", "values", "varchar", "variadic", "verbose", "when", "where", "window", "with",
    "xmlattributes", "xmlconcat", "xmlelement", "xmlexists", "xmlforest", "xmlnamespaces", "xmlparse", "xmlpi",
    "xmlroot", "xmlserialize", "xmltable",
];

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("format", &[Text, AnyAsText], Text, format).variadic().accepting_nulls(),
    Function::new("quote_ident", &[Text], Text, |call| identifier(call.text(0)?).map(Value::Text)),
    Function::new("quote_literal", &[AnyAsText], Text, quote_nullable),
    Function::new("quote_nullable", &[AnyAsText], Text, quote_nullable).accepting_nulls(),
];

fn identifier(name: &str) -> Result<Cow<'_, str>> {
    let is_plain = name.starts_with(|char: char| !char.is_ascii_digit())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && KEYWORDS.binary_search(&name).is_err();
    if is_plain {
        return Ok(name.into());
    }
    check_size(name.len() + name.matches('"').count() + 2)?;
    Ok(format!("\"{}\"", name.replace('"', "\"\"")).into())
}

fn literal(text: &str) -> Result<String> {
    let prefix = if text.contains('\\') { "E" } else { "" };
    check_size(prefix.len() + text.len() + text.matches(['\'', '\\']).count() + 2)?;
    Ok(format!("{prefix}'{}'", text.replace('\'', "''").replace('\\', r"\\")))
}

fn quote_nullable<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if call.is_null(0) { Ok(borrowed("NULL")) } else { literal(call.text(0)?).map(Value::from) }
}

fn format<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if call.is_null(0) {
        return Ok(Value::Null);
    }
    let mut reader = FormatReader { call, rest: call.text(0)?, argument: 0 };
    let mut out = BoundedText::default();
    while let Some((before, after)) = reader.rest.split_once('%') {
        out.push(before)?;
        reader.rest = after;
        if reader.eat('%') { out.push("%")? } else { reader.convert(&mut out)? }
    }
    out.push(reader.rest)?;
    Ok(out.0.into())
}

fn invalid_format(message: impl Into<String>) -> Error {
    Error::new(sqlstate::INVALID_PARAMETER_VALUE, message)
}

/// Reads the specifiers of `format`, which have the form `%[position$][-][width]type`.
struct FormatReader<'a, 'call> {
    call: &'call Call<'a>,
    rest: &'a str,
    /// The index of the argument that was used last.
    argument: usize,
}

impl<'a> FormatReader<'a, '_> {
    fn eat(&mut self, prefix: char) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn number(&mut self) -> Result<Option<i32>> {
        let (digits, rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
        self.rest = rest;
        (!digits.is_empty()).then(|| digits.parse().map_err(|_| Error::out_of_range("number is"))).transpose()
    }

    /// Reads `n$`, if it comes next.
    fn position(&mut self) -> Result<Option<usize>> {
        let before = self.rest;
        match self.number()? {
            Some(0) if self.eat('$') => {
                Err(invalid_format("format specifies argument 0, but arguments are numbered from 1"))
            }
            Some(position) if self.eat('$') => Ok(Some(position.unsigned_abs() as usize)),
            _ => {
                self.rest = before;
                Ok(None)
            }
        }
    }

    /// Returns the argument at `position`, by default the next one.
    fn take(&mut self, position: Option<usize>) -> Result<Option<&'a str>> {
        self.argument = position.unwrap_or(self.argument + 1);
        if self.argument >= self.call.args.len() {
            return Err(invalid_format("too few arguments for format()"));
        }
        (!self.call.is_null(self.argument)).then(|| self.call.text(self.argument)).transpose()
    }

    fn width(&mut self) -> Result<i32> {
        if !self.eat('*') {
            return Ok(self.number()?.unwrap_or(0));
        }
        let position = self.position()?;
        let Some(text) = self.take(position)? else { return Ok(0) };
        text.trim().parse().map_err(|_| Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "integer", text))
    }

    /// Reads the specifier after a `%`, and appends its value.
    fn convert(&mut self, out: &mut BoundedText) -> Result<()> {
        let position = self.position()?;
        let mut is_left_aligned = false;
        while self.eat('-') {
            is_left_aligned = true;
        }
        let width = self.width()?;
        let kind = self.rest.chars().next().ok_or_else(|| invalid_format("unterminated format() type specifier"))?;
        if !matches!(kind, 's' | 'I' | 'L') {
            let error = invalid_format(format!("unrecognized format() type specifier \"{kind}\""));
            return Err(error.with_hint("For a single \"%\" use \"%%\"."));
        }
        self.eat(kind);
        let text = match (kind, self.take(position)?) {
            ('I', Some(name)) => identifier(name)?,
            ('I', None) => {
                return Err(Error::new(
                    sqlstate::NULL_VALUE_NOT_ALLOWED,
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            ('L', Some(text)) => literal(text)?.into(),
            ('L', None) => "NULL".into(),
            (_, text) => text.unwrap_or_default().into(),
        };
        let padding = (width.unsigned_abs() as usize).saturating_sub(text.chars().count());
        let before = if is_left_aligned || width < 0 { 0 } else { padding };
        out.push_spaces(before)?;
        out.push(&text)?;
        out.push_spaces(padding - before)
    }
}
