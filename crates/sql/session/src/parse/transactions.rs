//! Parses the statements that control transactions (PostgreSQL documentation, SQL commands).
//!
//! Each is read to its end. Otherwise a `BEGIN` without its semicolon would swallow the statement that follows it.

use datafusion::sql::sqlparser::{
    dialect::PostgreSqlDialect,
    keywords::Keyword,
    parser::Parser,
    tokenizer::{Span, Token},
};

use super::{Kind, Tokens, syntax_error, unsupported};
use crate::{SqlError, session::Scope, transaction::Isolation};

/// The transaction modes that a statement names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Modes {
    /// `ISOLATION LEVEL`.
    pub isolation: Option<Isolation>,
    /// `READ ONLY` or `READ WRITE`.
    pub is_read_only: Option<bool>,
}

/// Parses a statement that controls transactions. Returns `None` for any other.
pub(super) fn parse(words: &Tokens<'_>) -> Option<Result<Kind, SqlError>> {
    let verb = words.at(0);
    let after_scope = 1 + usize::from(words.is(1, "session") || words.is(1, "local"));
    let length = match verb.as_str() {
        "begin" | "commit" | "end" | "rollback" | "abort" => {
            1 + usize::from(words.is(1, "work") || words.is(1, "transaction"))
        }
        "savepoint" | "release" => 1,
        "start" if words.is(1, "transaction") => 2,
        "set" if words.is(after_scope, "transaction") => after_scope + 1,
        "set" if words.is(1, "session") && words.is(2, "characteristics") => 3,
        _ => return None,
    };
    let mut parser = Parser::new(&PostgreSqlDialect {}).with_tokens(words.items[length..].to_vec());
    let kind = statement(&verb, words.is(2, "characteristics"), &mut parser);
    Some(kind.and_then(|kind| match parser.peek_token().token {
        Token::EOF => Ok(kind),
        _ => Err(super::unended(&verb)),
    }))
}

/// Parses what follows the verb. `is_default` says whether a `SET` is that of the session's characteristics.
fn statement(verb: &str, is_default: bool, parser: &mut Parser<'_>) -> Result<Kind, SqlError> {
    Ok(match verb {
        "begin" => Kind::Begin("BEGIN", modes(parser)?),
        "start" => Kind::Begin("START TRANSACTION", modes(parser)?),
        "set" if is_default => {
            parser.expect_keywords(&[Keyword::AS, Keyword::TRANSACTION])?;
            Kind::SetTransaction(Scope::Session, modes(parser)?)
        }
        "set" if parser.parse_keyword(Keyword::SNAPSHOT) => return Err(unsupported("SET TRANSACTION SNAPSHOT")),
        "set" => Kind::SetTransaction(Scope::Local, modes(parser)?),
        "savepoint" => Kind::Savepoint(savepoint(parser, false)?),
        "release" => Kind::Release(savepoint(parser, true)?),
        "rollback" if parser.parse_keyword(Keyword::TO) => Kind::RollbackTo(savepoint(parser, true)?),
        _ if parser.peek_token().token.to_string().eq_ignore_ascii_case("prepared") => {
            return Err(unsupported(&format!("{} PREPARED", verb.to_ascii_uppercase())));
        }
        "commit" | "end" => Kind::Commit { chains: chains(parser) },
        _ => Kind::Rollback { chains: chains(parser) },
    })
}

fn modes(parser: &mut Parser<'_>) -> Result<Modes, SqlError> {
    use Keyword::{
        COMMITTED, DEFERRABLE, ISOLATION, LEVEL, NOT, ONLY, READ, REPEATABLE, SERIALIZABLE, UNCOMMITTED, WRITE,
    };
    const LEVELS: [(&[Keyword], Isolation); 4] = [
        (&[SERIALIZABLE], Isolation::Serializable),
        (&[REPEATABLE, READ], Isolation::RepeatableRead),
        (&[READ, COMMITTED], Isolation::ReadCommitted),
        (&[READ, UNCOMMITTED], Isolation::ReadUncommitted),
    ];
    let mut modes = Modes::default();
    loop {
        if parser.parse_keywords(&[ISOLATION, LEVEL]) {
            let (_, level) = LEVELS.iter().find(|(words, _)| parser.parse_keywords(words)).ok_or_else(|| {
                syntax_error(
                    "expected ISOLATION LEVEL SERIALIZABLE, REPEATABLE READ, READ COMMITTED or READ UNCOMMITTED",
                )
            })?;
            modes.isolation = Some(*level);
        } else if parser.parse_keywords(&[READ, ONLY]) {
            modes.is_read_only = Some(true);
        } else if parser.parse_keywords(&[READ, WRITE]) {
            modes.is_read_only = Some(false);
        } else if !parser.parse_keyword(DEFERRABLE) && !parser.parse_keywords(&[NOT, DEFERRABLE]) {
            // `DEFERRABLE` waits for a snapshot on which reads cannot fail, and every snapshot is one.
            return Ok(modes);
        }
        let _ = parser.consume_token(&Token::Comma);
    }
}

fn chains(parser: &mut Parser<'_>) -> bool {
    !parser.parse_keywords(&[Keyword::AND, Keyword::NO, Keyword::CHAIN])
        && parser.parse_keywords(&[Keyword::AND, Keyword::CHAIN])
}

/// Parses the name of a savepoint, which the word `SAVEPOINT` may precede if `has_noun`.
fn savepoint(parser: &mut Parser<'_>, has_noun: bool) -> Result<String, SqlError> {
    if has_noun && parser.peek_nth_token(1).token != Token::EOF {
        let _ = parser.parse_keyword(Keyword::SAVEPOINT);
    }
    match parser.next_token().token {
        Token::Word(word) if !word.value.is_empty() => Ok(galoo_query::spelled(&word.into_ident(Span::empty()))),
        _ => Err(syntax_error("expected the name of a savepoint")),
    }
}
