//! Reads expressions and queries with sqlparser, from the tokens of a statement or from the text of a stored
//! definition. Every tree that leaves this file is within the [limits](galoo_query::limits) on syntax.

use datafusion::sql::sqlparser::{
    ast::{DataType, Expr, Query, TableWithJoins, With, helpers::attached_token::AttachedToken},
    keywords::Keyword,
    parser::{Parser, ParserError},
    tokenizer::{Token, TokenWithSpan},
};
use galoo_query::{
    limits::{self, Grammar},
    text_of,
    visit::SyntaxNode,
};

use super::{
    tokens::{Source, Tokens},
    unsupported,
};
use crate::SqlError;

/// Parses all of `tokens`, which stand for a text of `bytes`.
pub(super) fn read_all<T>(
    tokens: Vec<TokenWithSpan>,
    bytes: usize,
    grammar: Grammar,
    read: impl FnOnce(&mut Parser<'static>) -> Result<T, ParserError>,
) -> Result<T, SqlError> {
    let mut parser = limits::parser_of(tokens, bytes, grammar)?;
    let node = read(&mut parser)?;
    if parser.peek_token_ref().token != Token::EOF {
        return Ok(parser.expected("end of statement", parser.peek_token())?);
    }
    Ok(node)
}

impl Tokens<'_> {
    /// Parses all tokens as one node.
    pub(super) fn tree<T: SyntaxNode>(
        self,
        read: impl FnOnce(&mut Parser<'static>) -> Result<T, ParserError>,
    ) -> Result<T, SqlError> {
        let node = read_all(self.located().collect(), self.required()?.len(), self.grammar, read)?;
        limits::check_syntax(&node)?;
        Ok(node)
    }

    pub(super) fn expr(self) -> Result<Expr, SqlError> {
        self.tree(Parser::parse_expr)
    }

    /// Returns the text of an expression for storage: as it was typed, unless that would be loaded as another one.
    pub(super) fn stored_expr(self) -> Result<String, SqlError> {
        Ok(match (self.expr(), Self { grammar: Grammar::Stored, ..self }.expr()) {
            (Ok(meant), Ok(loaded)) if meant != loaded => text_of(&meant),
            _ => self.required()?.to_owned(),
        })
    }

    pub(super) fn query(self) -> Result<Box<Query>, SqlError> {
        self.tree(Parser::parse_query)
    }

    /// Parses the items of a `FROM` clause.
    pub(super) fn tables(self) -> Result<Vec<TableWithJoins>, SqlError> {
        self.tree(|parser| parser.parse_comma_separated(Parser::parse_table_and_joins))
    }

    /// Parses a `WITH` clause.
    pub(super) fn with(self) -> Result<With, SqlError> {
        self.tree(|parser| {
            let with_token = AttachedToken(parser.expect_keyword(Keyword::WITH)?);
            let recursive = parser.parse_keyword(Keyword::RECURSIVE);
            Ok(With { with_token, recursive, cte_tables: parser.parse_comma_separated(Parser::parse_cte)? })
        })
    }
}

/// Loads a stored query.
pub(crate) fn stored_query(text: &str) -> Result<Box<Query>, SqlError> {
    Source::in_grammar(text, Grammar::Stored)?.tokens().query()
}

/// Parses the name of a type.
pub(crate) fn data_type(name: &str) -> Result<DataType, SqlError> {
    read_all(galoo_tokens::tokenize(name)?, name.len(), Grammar::Current, Parser::parse_data_type)
}

/// Fails unless the text of an expression reads back as that expression, so that it can be stored.
pub(crate) fn check_storable(expr: &Expr) -> Result<(), SqlError> {
    let text = text_of(expr);
    if Source::in_grammar(&text, Grammar::Stored)?.tokens().expr().is_ok_and(|read| read == *expr) {
        return Ok(());
    }
    Err(unsupported(&format!("the expression {text} in a change of player state")))
}

/// Parses an expression.
#[cfg(test)]
pub(crate) fn expression(text: &str) -> Expr {
    Source::new(text).and_then(|source| source.tokens().expr()).expect(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_text_keeps_its_precedence_and_new_text_is_stored_unambiguously() {
        let stored = |text: &str| Source::in_grammar(text, Grammar::Stored).unwrap().tokens().expr().unwrap();
        let is_prefixed = |expr: &Expr| matches!(expr, Expr::UnaryOp { .. });
        for (text, formatted) in
            [("-n^2", "(-n) ^ 2"), ("~a + b", "~(a + b)"), ("@ a - b", "@(a - b)"), ("|/a + b", "|/(a + b)")]
        {
            assert_eq!(is_prefixed(&stored(text)), text == "-n^2", "{text}");
            assert_eq!(Source::new(text).unwrap().tokens().stored_expr().unwrap(), formatted);
            assert_eq!(stored(formatted), expression(text), "{text}");
            let common = |text: &str| Source::in_grammar(text, Grammar::Common).unwrap().tokens().expr();
            assert!(common(text).unwrap_err().message.contains("use parentheses"), "{text}");
            assert_eq!(common(formatted).unwrap(), stored(formatted), "{text}");
        }
        assert!(Source::new("0x10").is_err() && Source::in_grammar("0x10", Grammar::Stored).is_ok());
    }
}
