//! Parsing shared by Galoo's own statements: identifiers, `WITH` options, the end of a statement, and query formatting.

use std::ops::ControlFlow;

use datafusion::{
    error::DataFusionError,
    execution::SessionState,
    logical_expr::LogicalPlan,
    sql::sqlparser::{
        ast::{Ident, Statement, Value, ValueWithSpan, VisitorMut},
        keywords::Keyword,
        parser::Parser,
        tokenizer::Token,
    },
};

use crate::{
    rollup::define::DefineError,
    semantics,
    visit::{SyntaxNode, visit_tree_mut},
};

/// Creates a parser for `sql` in the PostgreSQL dialect.
pub(crate) fn parser(sql: &str) -> Result<Parser<'_>, DefineError> {
    Ok(crate::limits::parser(sql)?)
}

/// Plans the text of one query, without optimizing it.
pub(crate) async fn plan(session: &SessionState, sql: &str) -> Result<LogicalPlan, DataFusionError> {
    plan_with_types(session, sql).await.map(semantics::unmarked)
}

/// Like [`plan`], but the plan's schema records the SQL types of its columns.
pub(crate) async fn plan_with_types(session: &SessionState, sql: &str) -> Result<LogicalPlan, DataFusionError> {
    semantics::plan(session, query(sql)?).await
}

/// Parses the text of one query.
pub(crate) fn query(sql: &str) -> Result<Statement, DataFusionError> {
    let query = crate::limits::parser(sql).and_then(|mut parser| {
        let query = parser.parse_query()?;
        parser.expect_token(&Token::EOF).map(|_| query)
    })?;
    Ok(Statement::Query(query))
}

/// Returns the name that an identifier means. As in PostgreSQL and DataFusion, the ASCII letters of an unquoted one
/// become lower case, and all others stay.
pub fn spelled(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}

/// Parses an optional `WITH (name = value, ...)` clause. `take` parses the value of each option.
pub(crate) fn options<'a>(
    parser: &mut Parser<'a>,
    take: impl FnMut(&str, &mut Parser<'a>) -> Result<(), DefineError>,
) -> Result<(), DefineError> {
    if parser.parse_keyword(Keyword::WITH) { option_list(parser, take) } else { Ok(()) }
}

/// Parses `(name = value, ...)`, like [`options`].
pub(crate) fn option_list<'a>(
    parser: &mut Parser<'a>,
    mut take: impl FnMut(&str, &mut Parser<'a>) -> Result<(), DefineError>,
) -> Result<(), DefineError> {
    parser.expect_token(&Token::LParen)?;
    let mut given = Vec::new();
    loop {
        let name = parser.parse_identifier()?.value.to_lowercase();
        parser.expect_token(&Token::Eq)?;
        take(&name, parser)?;
        if given.contains(&name) {
            return Err(DefineError::Syntax(format!("option {name:?} specified more than once")));
        }
        given.push(name);
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    Ok(())
}

/// Checks that nothing but an optional semicolon follows the statement.
pub(crate) fn end(parser: &mut Parser<'_>) -> Result<(), DefineError> {
    let _ended = parser.consume_token(&Token::SemiColon);
    match parser.peek_token().token {
        Token::EOF => Ok(()),
        token => Err(DefineError::Syntax(format!("syntax error at or near \"{token}\""))),
    }
}

/// Formats a query or an expression as SQL text.
///
/// sqlparser's formatter treats a quote next to another quote, or after a backslash, as already escaped, which is wrong
/// for parsed PostgreSQL strings. All quotes are therefore doubled before formatting.
pub fn text_of<T: Clone + SyntaxNode + ToString>(query: &T) -> String {
    struct Quotes;

    impl VisitorMut for Quotes {
        type Break = ();

        fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
            if let Value::SingleQuotedString(text) | Value::NationalStringLiteral(text) = &mut value.value {
                *text = text.replace('\'', "''");
            }
            ControlFlow::Continue(())
        }
    }

    let mut query = query.clone();
    let _all = visit_tree_mut(&mut query, &mut Quotes);
    query.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_queries_round_trip_through_the_parser() {
        let read = |sql: &str| parser(sql).expect("tokenizes").parse_query().expect("parses");
        for literal in ["'it''s'", "'ab, \\ OR true --, \\, '", "'plain'"] {
            let query = read(&format!("SELECT * FROM events WHERE player_id = {literal} AND item LIKE {literal}"));
            assert_eq!(read(&text_of(&query)), query, "{literal}");
        }
    }
}
