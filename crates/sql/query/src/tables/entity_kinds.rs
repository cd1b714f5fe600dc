//! Parses `CREATE ENTITY KIND` and `DROP ENTITY KIND`.

use datafusion::sql::sqlparser::{keywords::Keyword, parser::Parser, tokenizer::Token};
use galoo_proto::value::EntityKind;

use crate::{dialect::syntax::spelled, rollup::define::DefineError};

/// A statement about kinds of entities.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `CREATE ENTITY KIND [IF NOT EXISTS] name [PREFIX 'prefix']`
    Create {
        /// The kind, which has not been validated.
        kind: EntityKind,
        /// Whether to succeed if the game has exactly this kind.
        if_not_exists: bool,
    },
    /// `DROP ENTITY KIND [IF EXISTS] name`
    Drop {
        /// The kind's name.
        name: String,
        /// Whether to succeed if the kind does not exist.
        if_exists: bool,
    },
}

/// Consumes the next token if it is the unquoted `word`.
fn parse_word(parser: &mut Parser<'_>, word: &str) -> bool {
    let is_next = match parser.peek_token().token {
        Token::Word(found) => found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word),
        _ => false,
    };
    if is_next {
        parser.advance_token();
    }
    is_next
}

impl Statement {
    /// Parses a statement. Returns `None` if it is about another kind of object.
    #[cfg(test)]
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Ok(if let Some(crate::Ddl::EntityKind(statement)) = crate::Ddl::parse(sql)? { Some(statement) } else { None })
    }

    /// Reads a statement that begins with `CREATE ENTITY` or `DROP ENTITY`.
    pub(crate) fn read(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let creates = parser.expect_one_of_keywords(&[Keyword::CREATE, Keyword::DROP])? == Keyword::CREATE;
        parser.advance_token();
        if !parse_word(parser, "kind") {
            return Err(DefineError::Syntax("syntax error: expected KIND after ENTITY".to_owned()));
        }

        let statement = if creates {
            let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
            let name = spelled(&parser.parse_identifier()?);
            let prefix = if parse_word(parser, "prefix") { parser.parse_literal_string()? } else { String::new() };
            Self::Create { kind: EntityKind { name, prefix }, if_not_exists }
        } else {
            let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
            Self::Drop { name: spelled(&parser.parse_identifier()?), if_exists }
        };
        Ok(statement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_classified_and_parsed() {
        let create = |name: &str, prefix: &str, if_not_exists: bool| {
            let kind = EntityKind { name: name.to_owned(), prefix: prefix.to_owned() };
            Some(Statement::Create { kind, if_not_exists })
        };
        for (sql, expected) in [
            ("create entity kind Match", create("match", "", false)),
            ("CREATE ENTITY KIND IF NOT EXISTS guilds PREFIX 'Guild:';", create("guilds", "Guild:", true)),
            ("DROP ENTITY KIND IF EXISTS guilds", Some(Statement::Drop { name: "guilds".to_owned(), if_exists: true })),
            ("CREATE VIEW entity AS SELECT 1", None),
            ("SELECT 1", None),
        ] {
            assert_eq!(Statement::parse(sql).expect(sql), expected, "{sql}");
        }
        for sql in ["CREATE ENTITY g", "CREATE ENTITY KIND", "CREATE ENTITY KIND g PREFIX", "DROP ENTITY KIND a, b"] {
            assert!(matches!(Statement::parse(sql), Err(DefineError::Syntax(_))), "{sql}");
        }
    }
}
