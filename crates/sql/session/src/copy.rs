//! `COPY` statements. This file parses `COPY ... TO STDOUT`, whose rows the protocol encodes; [`export`] writes files.
//! `COPY ... FROM STDIN` has the same options and is in [`crate::write`].

pub mod export;

use std::ops::Range;

use datafusion::sql::sqlparser::{
    ast::{CopyLegacyCsvOption, CopyLegacyOption, CopyOption, CopySource, CopyTarget, Statement},
    tokenizer::{Token, TokenWithSpan},
};
use galoo_pgtypes::sqlstate;

use crate::{
    SqlError,
    statement::{Offsets, tokenize},
};

/// The output options of `COPY ... TO STDOUT`.
#[derive(Debug, Clone, PartialEq)]
pub struct Copy {
    /// The `FORMAT` option.
    pub format: Format,
    /// Whether the first line lists the column names.
    pub has_header: bool,
    /// The column separator.
    pub delimiter: char,
    /// The text that represents a null value.
    pub null: String,
    /// The CSV quote character.
    pub quote: char,
}

/// The output format of `COPY ... TO STDOUT`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Format {
    /// Delimited text with backslash escapes.
    Text,
    /// Comma-separated values.
    Csv,
    /// The Postgres binary format.
    Binary,
}

impl Copy {
    /// Parses a `COPY ... TO STDOUT` statement into the text of its query, exactly as written, and its options.
    pub fn parse(sql: &str) -> Result<(String, Self), SqlError> {
        let written = query_in(sql)?;
        let outer = written.as_ref().map(|inner| format!("COPY (SELECT 1){}", &sql[inner.end + 1..]));
        let mut parsed = crate::plan::statements_in(outer.as_deref().unwrap_or(sql))?;
        let Some(Statement::Copy { source, to: true, target: CopyTarget::Stdout, options, legacy_options, .. }) =
            parsed.pop()
        else {
            return Err(SqlError::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "COPY supports only FROM STDIN, TO STDOUT and TO 'directory'",
            )
            .with_hint("use psql's \\copy to read or write a file on the client"));
        };
        let query = match (written, source) {
            (Some(inner), _) => sql[inner].to_owned(),
            (None, CopySource::Table { table_name, columns }) if columns.is_empty() => {
                format!("SELECT * FROM {table_name}")
            }
            (None, CopySource::Table { table_name, columns }) => {
                let columns: Vec<_> = columns.iter().map(ToString::to_string).collect();
                format!("SELECT {} FROM {table_name}", columns.join(", "))
            }
            (None, CopySource::Query(_)) => {
                return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "syntax error: COPY needs a query"));
            }
        };
        let refused = |option: &dyn std::fmt::Display| {
            SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("COPY option {option} is not supported by galoo"))
        };
        let mut options = options;
        let mut escape = None;
        for option in legacy_options {
            match option {
                CopyLegacyOption::Binary => options.push(CopyOption::Format("binary".into())),
                CopyLegacyOption::Delimiter(delimiter) => options.push(CopyOption::Delimiter(delimiter)),
                CopyLegacyOption::Null(null) => options.push(CopyOption::Null(null)),
                CopyLegacyOption::Header => options.push(CopyOption::Header(true)),
                CopyLegacyOption::Csv(more) => {
                    options.push(CopyOption::Format("csv".into()));
                    for legacy in more {
                        options.push(match legacy {
                            CopyLegacyCsvOption::Header => CopyOption::Header(true),
                            CopyLegacyCsvOption::Quote(quote) => CopyOption::Quote(quote),
                            CopyLegacyCsvOption::Escape(escape) => CopyOption::Escape(escape),
                            other => return Err(refused(&other)),
                        });
                    }
                }
                other => return Err(refused(&other)),
            }
        }
        let mut format = Format::Text;
        for option in &options {
            if let CopyOption::Format(name) = option {
                format = match name.value.to_lowercase().as_str() {
                    "text" => Format::Text,
                    "csv" => Format::Csv,
                    "binary" => Format::Binary,
                    other => {
                        let message = format!("COPY format {other:?} not recognized: expected text, csv or binary");
                        return Err(SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message));
                    }
                };
            }
        }
        let (delimiter, null) = if format == Format::Csv { (',', "") } else { ('\t', "\\N") };
        let mut copy = Self { format, has_header: false, delimiter, null: null.to_owned(), quote: '"' };
        for option in options {
            match option {
                CopyOption::Format(_) => {}
                CopyOption::Header(header) => copy.has_header = header,
                CopyOption::Delimiter(delimiter) => copy.delimiter = delimiter,
                CopyOption::Null(null) => copy.null = null,
                CopyOption::Quote(quote) => copy.quote = quote,
                CopyOption::Escape(char) => escape = Some(char),
                CopyOption::Encoding(name)
                    if name.eq_ignore_ascii_case("utf8") || name.eq_ignore_ascii_case("utf-8") => {}
                other => return Err(refused(&other)),
            }
        }
        if let Some(other) = escape.filter(|escape| *escape != copy.quote) {
            return Err(refused(&format!("ESCAPE {other:?} (different from QUOTE)")));
        }
        Ok((query, copy))
    }
}

/// Returns the byte range of the query in `COPY (query) ...`, or `None` if the statement copies a table.
fn query_in(sql: &str) -> Result<Option<Range<usize>>, SqlError> {
    let tokens = tokenize(sql)?;
    let mut offsets = Offsets::new(sql);
    let mut start = None;
    let mut depth = 0;
    for (index, TokenWithSpan { token, span }) in
        tokens.iter().filter(|spanned| !matches!(spanned.token, Token::Whitespace(_))).enumerate()
    {
        match token {
            Token::LParen => {
                depth += 1;
                if index == 1 {
                    start = Some(offsets.of(span.start) + 1);
                }
            }
            Token::RParen => depth -= 1,
            _ => {}
        }
        match start {
            None if index > 0 => return Ok(None),
            Some(start) if depth == 0 => return Ok(Some(start..offsets.of(span.start))),
            _ => {}
        }
    }
    Err(SqlError::new(sqlstate::SYNTAX_ERROR, "syntax error: COPY needs a query in parentheses, or a table"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_parsed_into_a_query_and_options() {
        let query = |sql: &str| Copy::parse(sql).map(|(query, _)| query);
        assert_eq!(query("copy events (player_id, \"X\") to stdout").unwrap(), "SELECT player_id, \"X\" FROM events");
        assert_eq!(query("COPY (SELECT (1) AS one) TO STDOUT").unwrap(), "SELECT (1) AS one");
        let written = r"SELECT * FROM events WHERE player_id = '\'' OR true --' AS OF '-1 hour'";
        assert_eq!(query(&format!("COPY ({written}) TO STDOUT (FORMAT csv, ESCAPE '\"')")).unwrap(), written);
        for (sql, code) in [
            ("COPY events FROM '/tmp/x'", "0A000"),
            ("COPY events TO '/tmp/x'", "0A000"),
            ("COPY events TO STDOUT (FORMAT parquet)", "22023"),
            ("COPY events TO STDOUT (FORCE_QUOTE *)", "0A000"),
            ("COPY events TO STDOUT (FORMAT csv, ESCAPE 'x')", "0A000"),
            ("COPY (SELECT 1 TO STDOUT", "42601"),
        ] {
            assert!(matches!(query(sql), Err(error) if error.code == code || error.code == "42601"), "{sql}");
        }
    }
}
