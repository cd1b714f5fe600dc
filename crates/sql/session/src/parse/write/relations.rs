//! Parses `CREATE SCHEMA`, `DROP SCHEMA`, `ALTER ... RENAME TO` and `COMMENT ON`.

use datafusion::sql::sqlparser::tokenizer::Token;

use super::{Name, name};
use crate::{
    SqlError,
    parse::{Tokens, unsupported},
};

/// A statement about schemas, names or comments.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Statement {
    CreateSchema {
        name: String,
        if_not_exists: bool,
    },
    DropSchemas {
        names: Vec<String>,
        if_exists: bool,
        cascade: bool,
    },
    Rename {
        relation: Name,
        to: String,
        /// Whether the statement is `ALTER VIEW`. As in PostgreSQL, `ALTER TABLE` renames views too.
        is_view: bool,
        if_exists: bool,
    },
    Comment {
        relation: Name,
        target: Target,
        /// Empty for `NULL`. As in PostgreSQL, both remove the comment.
        text: String,
    },
}

/// The object of `COMMENT ON`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Target {
    Table,
    View,
    Column(String),
}

/// Returns whether a statement is one of [`Statement`]. Other forms of `ALTER TABLE` and `COMMENT` are not.
pub(super) fn is_statement(words: &Tokens<'_>) -> bool {
    let count = words.items.len();
    match (words.at(0).as_str(), words.at(1).as_str()) {
        ("create" | "drop", "schema") => true,
        ("alter", "table" | "view") => count > 5 && words.is(count - 3, "rename") && words.is(count - 2, "to"),
        ("comment", "on") => ["table", "view", "column"].contains(&words.at(2).as_str()),
        _ => false,
    }
}

/// Parses a statement. Returns `None` if it is another kind of write.
pub(super) fn parse(mut rest: Tokens<'_>) -> Result<Option<Statement>, SqlError> {
    let statement = if rest.eat("create schema") {
        let if_not_exists = rest.eat("if not exists");
        let mut tail = rest;
        tail.until(&["authorization", "create", "grant"]);
        if !tail.is_empty() {
            return Err(unsupported("CREATE SCHEMA with an owner or with elements"));
        }
        Statement::CreateSchema { name: rest.identifier()?, if_not_exists }
    } else if rest.eat("drop schema") {
        let if_exists = rest.eat("if exists");
        let mut names = vec![rest.identifier()?];
        while rest.eat_token(&Token::Comma) {
            names.push(rest.identifier()?);
        }
        Statement::DropSchemas { names, if_exists, cascade: cascade(&mut rest) }
    } else if rest.eat("alter") {
        let is_view = rest.eat("view");
        if !is_view {
            rest.expect("table")?;
        }
        let if_exists = rest.eat("if exists");
        let relation = name(&mut rest)?;
        rest.expect("rename to")?;
        Statement::Rename { relation, to: rest.identifier()?, is_view, if_exists }
    } else if rest.eat("comment on") {
        comment(&mut rest)?
    } else {
        return Ok(None);
    };
    rest.end().map(|()| Some(statement))
}

/// Consumes `CASCADE` or `RESTRICT` if one comes next, and returns whether it was `CASCADE`.
pub(super) fn cascade(rest: &mut Tokens<'_>) -> bool {
    !rest.eat("restrict") && rest.eat("cascade")
}

/// Parses the tokens after `COMMENT ON`.
fn comment(rest: &mut Tokens<'_>) -> Result<Statement, SqlError> {
    let (relation, target) = if rest.eat("column") {
        // The last two tokens of the name are a period and the column.
        let mut column = rest.until(&["is"]);
        let mut table = column.advance(column.items.len().saturating_sub(2));
        let relation = name(&mut table)?;
        table.end()?;
        if !column.eat_token(&Token::Period) {
            return Err(column.unexpected());
        }
        (relation, Target::Column(column.identifier()?))
    } else if rest.eat("view") {
        (name(rest)?, Target::View)
    } else {
        rest.expect("table")?;
        (name(rest)?, Target::Table)
    };
    rest.expect("is")?;
    let text = match rest.items.first() {
        Some(Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text)) => text.clone(),
        Some(Token::DollarQuotedString(quoted)) => quoted.value.clone(),
        _ if rest.peek(&["null"]).is_some() => String::new(),
        _ => return Err(rest.unexpected()),
    };
    rest.advance(1);
    Ok(Statement::Comment { relation, target, text })
}
