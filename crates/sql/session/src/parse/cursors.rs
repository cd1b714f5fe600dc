//! Parses `DECLARE`, `FETCH` and `MOVE`.

use std::sync::Arc;

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;

use super::{Kind, Parsed, Tokens, kind_of, syntax_error};
use crate::SqlError;

/// A `DECLARE` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct Declare {
    /// The name of the cursor.
    pub name: String,
    /// Whether the simple query protocol fetches rows in the binary format.
    pub is_binary: bool,
    /// Whether the cursor stays open after its transaction commits (`WITH HOLD`).
    pub is_held: bool,
    /// The query.
    pub query: Arc<Parsed>,
}

/// A `FETCH` or `MOVE` statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The name of the cursor.
    pub name: String,
    /// The rows to read.
    pub direction: Direction,
}

/// The rows that a `FETCH` or `MOVE` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The next rows, up to this count. 0 means the current row.
    Forward(usize),
    /// The row with this number, starting at 1.
    Absolute(usize),
    /// The row at this distance after the current one.
    Relative(usize),
    /// Rows before the current one, or counted from the end.
    Backward,
}

pub(super) fn declare(words: Tokens<'_>) -> Result<Kind, SqlError> {
    let invalid = || syntax_error("expected DECLARE name [options] CURSOR [WITH HOLD] FOR query");
    let name = words.identifier_at(1).ok_or_else(invalid)?;
    let mut at = 2;
    let mut is_binary = false;
    loop {
        match words.at(at).as_str() {
            "binary" => is_binary = true,
            "no" if words.is(at + 1, "scroll") => {}
            "scroll" | "insensitive" | "asensitive" => {}
            "cursor" => break,
            _ => return Err(invalid()),
        }
        at += 1;
    }
    let is_held = words.is(at + 1, "with") && words.is(at + 2, "hold");
    at += if is_held || words.is(at + 1, "without") && words.is(at + 2, "hold") { 3 } else { 1 };
    if !words.is(at, "for") || !words.begins_query(at + 1) {
        return Err(invalid());
    }
    match kind_of(words.skip(at + 1)) {
        Kind::Query(query) => Ok(Kind::Declare(Declare { name, is_binary, is_held, query })),
        Kind::Refused(error) => Err(error),
        _ => Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "the query of a cursor cannot write")),
    }
}

pub(super) fn fetch(words: &Tokens<'_>) -> Result<Fetch, SqlError> {
    let invalid = || syntax_error("expected FETCH or MOVE [direction] [FROM] cursor");
    let last = words.items.len() - 1;
    let name = words.identifier_at(last).filter(|_| last > 0).ok_or_else(invalid)?;
    let end = last - usize::from(words.is(last - 1, "from") || words.is(last - 1, "in"));
    let keyword = words.at(1);
    let keyword = if end == 1 || keyword == "all" { "" } else { keyword.as_str() };
    let start = 1 + usize::from(!keyword.is_empty());
    let number = |digits: &str| digits.parse::<i64>().map_err(|_| invalid());
    let count = match &words.items[start..end] {
        [] => None,
        [_] if words.is(start, "all") && !matches!(keyword, "absolute" | "relative") => Some(i64::MAX),
        [Token::Number(digits, _)] | [Token::Plus, Token::Number(digits, _)] => Some(number(digits)?),
        [Token::Minus, Token::Number(digits, _)] => Some(-number(digits)?),
        _ => return Err(invalid()),
    };
    let ahead = |count: i64, make: fn(usize) -> Direction| usize::try_from(count).map_or(Direction::Backward, make);
    let direction = match (keyword, count) {
        ("" | "forward", _) | ("next", None) => ahead(count.unwrap_or(1), Direction::Forward),
        ("backward", _) => ahead(-count.unwrap_or(1), Direction::Forward),
        ("absolute", Some(count)) => ahead(count, Direction::Absolute),
        ("relative", Some(count)) => ahead(count, Direction::Relative),
        ("first", None) => Direction::Absolute(1),
        ("prior" | "last", None) => Direction::Backward,
        _ => return Err(invalid()),
    };
    Ok(Fetch { name, direction })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(sql: &str) -> Kind {
        crate::parse::statement(sql).unwrap().kind
    }

    #[test]
    fn a_declaration_keeps_the_text_of_its_query() {
        let Kind::Query(query) = kind("SELECT 'é'") else { panic!("a query") };
        let declare = Declare { name: "É".to_owned(), is_binary: true, is_held: true, query };
        assert_eq!(kind("DECLARE \"É\" BINARY NO SCROLL CURSOR WITH HOLD FOR SELECT 'é'"), Kind::Declare(declare));
        for (sql, code) in [
            ("declare c cursor for", "42601"),
            ("declare c for select 1", "42601"),
            ("declare c cursor for explain select 1", "42601"),
            ("declare c cursor for select 1 into t", "0A000"),
        ] {
            assert!(matches!(kind(sql), Kind::Refused(error) if error.code == code), "{sql}");
        }
    }

    #[test]
    fn directions_are_parsed() {
        for (text, direction) in [
            ("", Direction::Forward(1)),
            ("from", Direction::Forward(1)),
            ("next in", Direction::Forward(1)),
            ("5", Direction::Forward(5)),
            ("forward all from", Direction::Forward(usize::MAX / 2)),
            ("all", Direction::Forward(usize::MAX / 2)),
            ("backward -2", Direction::Forward(2)),
            ("first", Direction::Absolute(1)),
            ("relative 3", Direction::Relative(3)),
            ("-1 from", Direction::Backward),
            ("prior", Direction::Backward),
        ] {
            assert_eq!(kind(&format!("fetch {text} C")), Kind::Fetch(Fetch { name: "c".to_owned(), direction }));
        }
        for sql in ["fetch", "move 1", "fetch absolute c", "fetch next 2 c", "fetch 1.5 c", "close", "close a b"] {
            assert!(matches!(kind(sql), Kind::Refused(error) if error.code == "42601"), "{sql}");
        }
    }
}
