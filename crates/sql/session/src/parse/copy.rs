//! Parses `COPY ... TO`, and the options that `COPY ... FROM STDIN` shares with it.

use std::sync::Arc;

use datafusion::sql::sqlparser::{
    ast::{CopyLegacyCsvOption, CopyLegacyOption, CopyOption, Query, SelectItem, Statement},
    parser::Parser,
    tokenizer::Token,
};
use galoo_pgtypes::sqlstate;

use super::{Kind, Parsed, Tokens, fragments::read_all, listings, query, syntax_error, take_as_of};
use crate::{
    SqlError,
    copy::{
        Copy, Format,
        export::{self, Export},
    },
    trees,
};

/// The text of the query that `COPY events` stands for.
const EVENTS: &str = "SELECT * FROM events";

/// Parses a `COPY` statement that is not a write.
pub(super) fn parse(words: Tokens<'_>) -> Result<Kind, SqlError> {
    let mut rest = words.balanced()?.skip(1);
    let mut source = rest.until(&["to", "from"]);
    let group = source.group();
    if group.is_some() {
        source.end()?;
    }

    // An export is identified by the text of its query, with the `AS OF` clause.
    let text = group.map_or_else(|| format!("SELECT * FROM {}", source.text()), |inner| inner.text().to_owned());
    let mut inner = group;
    let as_of = inner.as_mut().and_then(take_as_of);
    let tree = || match inner {
        Some(inner) => listings::query(&inner).unwrap_or_else(|| inner.query().map(|query| *query)),
        None => table_query(source),
    };

    if rest.eat("to stdout") {
        let parsed = match inner.filter(|inner| listings::query(inner).is_none()) {
            Some(inner) => query::parse(inner)?,
            None => Parsed::of(tree()?)?,
        };
        return Ok(Kind::Query(Arc::new(Parsed { copy: Some(options(rest)?), tag: "COPY", ..parsed.read_at(as_of)? })));
    }
    let (true, Some(Token::SingleQuotedString(target))) = (rest.is(0, "to"), rest.items.get(1)) else {
        let message = "COPY supports only FROM STDIN, TO STDOUT and TO 'directory'";
        return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
            .with_hint("use psql's \\copy to read or write a file on the client"));
    };
    let format = export::Format::Parquet;
    let export =
        Export { query: tree()?, text, as_of, target: target.clone(), is_table: false, format, partition_by: None };
    Ok(Kind::Export(Box::new(with_options(export, rest.skip(2))?)))
}

/// Returns the query that `table [(columns)]` stands for.
fn table_query(mut rest: Tokens<'_>) -> Result<Query, SqlError> {
    let mut parts = vec![rest.identifier()?];
    while rest.eat_token(&Token::Period) {
        parts.push(rest.identifier()?);
    }
    let mut items: Vec<_> = rest.names()?.iter().map(|name| SelectItem::UnnamedExpr(trees::column(name))).collect();
    if items.is_empty() {
        items.push(trees::wildcard());
    }
    rest.end()?;
    let table = trees::table(&parts.iter().map(String::as_str).collect::<Vec<_>>(), None);
    Ok(trees::select(items, trees::only(table), None))
}

/// Parses the options of an export.
fn with_options(mut export: Export, mut rest: Tokens<'_>) -> Result<Export, SqlError> {
    let syntax = || {
        syntax_error(
            "expected COPY (query) TO 'directory' [(FORMAT parquet | csv | ndjson | iceberg, PARTITION_BY column)]",
        )
    };
    rest.eat("with");
    if rest.is_empty() {
        return Ok(export);
    }
    let options = rest.group().filter(|_| rest.is_empty()).ok_or_else(syntax)?;
    for option in options.list() {
        let [Token::Word(name), value] = option.items else { return Err(syntax()) };
        let value = match value {
            Token::Word(word) => word.value.clone(),
            Token::SingleQuotedString(text) => text.clone(),
            _ => return Err(syntax()),
        };
        match name.value.to_ascii_lowercase().as_str() {
            "format" => {
                export.format = match value.to_ascii_lowercase().as_str() {
                    "parquet" => export::Format::Parquet,
                    "csv" => export::Format::Csv,
                    "ndjson" | "json" => export::Format::Ndjson,
                    "iceberg" => {
                        export.is_table = true;
                        continue;
                    }
                    other => {
                        let message =
                            format!("COPY format {other:?} not recognized: expected parquet, csv, ndjson or iceberg");
                        return Err(SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message));
                    }
                }
            }
            "partition_by" => export.partition_by = Some(value),
            other => {
                return Err(SqlError::new(
                    sqlstate::FEATURE_NOT_SUPPORTED,
                    format!("COPY option {other} is not supported by galoo"),
                ));
            }
        }
    }
    if export.is_table && (export.text != EVENTS || export.partition_by.is_some()) {
        let message = "FORMAT iceberg supports only COPY events TO 'directory', without PARTITION_BY";
        return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
    }
    Ok(export)
}

/// Parses the tokens after `STDIN` or `STDOUT`.
pub(super) fn options(rest: Tokens<'_>) -> Result<Copy, SqlError> {
    // sqlparser reads options only as part of a statement.
    let head = galoo_tokens::tokenize("COPY t TO STDOUT")?;
    let statement = read_all(
        head.into_iter().chain(rest.located()).collect(),
        rest.text().len(),
        rest.grammar,
        Parser::parse_statement,
    )?;
    let Statement::Copy { source: _, to: _, target: _, options, legacy_options, values: _ } = statement else {
        unreachable!("the tokens begin with COPY");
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
    let mut copy = Copy { format, has_header: false, delimiter, null: null.to_owned(), quote: '"' };
    for option in options {
        match option {
            CopyOption::Format(_) => {}
            CopyOption::Header(header) => copy.has_header = header,
            CopyOption::Delimiter(delimiter) => copy.delimiter = delimiter,
            CopyOption::Null(null) => copy.null = null,
            CopyOption::Quote(quote) => copy.quote = quote,
            CopyOption::Escape(char) => escape = Some(char),
            CopyOption::Encoding(name) if name.eq_ignore_ascii_case("utf8") || name.eq_ignore_ascii_case("utf-8") => {}
            other => return Err(refused(&other)),
        }
    }
    if let Some(other) = escape.filter(|escape| *escape != copy.quote) {
        return Err(refused(&format!("ESCAPE {other:?} (different from QUOTE)")));
    }
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::statement;

    fn kind(sql: &str) -> Kind {
        statement(sql).unwrap().kind
    }

    fn code(sql: &str) -> &'static str {
        if let Kind::Refused(error) = kind(sql) { error.code } else { panic!("{sql} is accepted") }
    }

    #[test]
    fn copy_is_parsed_into_a_query_and_options() {
        let query = |sql: &str| match kind(sql) {
            Kind::Query(parsed) if parsed.copy.is_some() => galoo_query::text_of(parsed.statement().unwrap()),
            other => panic!("{other:?}"),
        };
        assert_eq!(query("copy events (Player_id, \"X\") to stdout"), r#"SELECT "player_id", "X" FROM "events""#);
        assert_eq!(query("COPY (SELECT (1) AS a) TO STDOUT"), "SELECT (1) AS a");
        let written = r"SELECT * FROM events WHERE player_id = '\'' OR true --'";
        assert_eq!(query(&format!("COPY ({written} AS OF '-1 hour') TO STDOUT (FORMAT csv, ESCAPE '\"')")), written);
        for (sql, expected) in [
            ("COPY events FROM '/tmp/x'", "0A000"),
            ("COPY events TO STDOUT (FORMAT parquet)", "22023"),
            ("COPY events TO STDOUT (FORCE_QUOTE (a))", "0A000"),
            ("COPY events TO STDOUT (FORMAT csv, ESCAPE 'x')", "0A000"),
            ("COPY (SELECT 1 TO STDOUT", "42601"),
            ("COPY (SELECT 1) x TO STDOUT", "42601"),
            ("COPY () TO STDOUT", "42601"),
        ] {
            assert_eq!(code(sql), expected, "{sql}");
        }
    }

    #[test]
    fn copy_to_a_directory_is_an_export() {
        let parsed = |sql: &str| if let Kind::Export(export) = kind(sql) { export } else { panic!("{sql}") };
        let export = parsed("COPY (select ') to ' as a from events) TO 'daily' WITH (format CSV, partition_by \"at\")");
        assert_eq!(export.text, "select ') to ' as a from events");
        assert_eq!((export.target.as_str(), export.format), ("daily", export::Format::Csv));
        assert_eq!(export.partition_by.as_deref(), Some("at"));
        let table = parsed("copy galoo.nodes to 's3://bucket/nodes'");
        assert_eq!((table.text.as_str(), table.format), ("SELECT * FROM galoo.nodes", export::Format::Parquet));
    }

    #[test]
    fn invalid_export_options_are_rejected() {
        for (options, expected) in [
            ("(format iceberg, partition_by a)", "0A000"),
            ("(format xml)", "22023"),
            ("(header true)", "0A000"),
            ("(format)", "42601"),
            ("csv", "42601"),
        ] {
            assert_eq!(code(&format!("copy events to 'x' {options}")), expected, "{options}");
        }
    }
}
