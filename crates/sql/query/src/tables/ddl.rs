//! The statements that define a game's rollups, views, metrics and kinds of entities.

use datafusion::sql::sqlparser::{ast::ObjectName, parser::Parser, tokenizer::Token};
use galoo_pgtypes::Zone;

use super::{entity_kinds, views};
use crate::{
    dialect::syntax,
    metrics,
    rollup::{
        self,
        define::{DefineError, zones},
    },
};

/// A parsed statement that has not been checked against a game yet.
#[derive(Clone, Debug, PartialEq)]
pub enum Ddl {
    /// A statement about the game metrics.
    Metrics(metrics::Request),
    /// A statement about a kind of entity.
    EntityKind(entity_kinds::Statement),
    /// A statement about views, with their names as it writes them.
    View(views::Statement, Vec<ObjectName>),
    /// A statement about a rollup.
    Rollup(rollup::statement::Statement),
}

impl Ddl {
    /// Reads a statement. Returns `None` if it is about another kind of object.
    ///
    /// # Errors
    /// The statement has a syntax error or uses an unsupported feature.
    pub fn read(parser: &mut Parser<'_>) -> Result<Option<Self>, DefineError> {
        let words = parser.peek_tokens::<5>().map(|token| match token {
            Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_lowercase(),
            _ => String::new(),
        });
        let ddl = match words.each_ref().map(String::as_str) {
            ["create" | "alter" | "drop", "game", "metrics", ..] => Self::Metrics(metrics::Request::read(parser)?),
            ["create" | "drop", "entity", ..] => Self::EntityKind(entity_kinds::Statement::read(parser)?),
            ["create" | "alter" | "drop", "rollup", ..] => Self::Rollup(rollup::statement::Statement::read(parser)?),
            ["create" | "drop", "view", ..]
            | ["create", "or", "replace", "view", _]
            | ["create", "temp" | "temporary" | "materialized", "view", ..]
            | ["create", "or", "replace", "temp" | "temporary" | "materialized", "view"] => {
                let (statement, names) = views::Statement::read(parser)?;
                Self::View(statement, names)
            }
            _ => return Ok(None),
        };
        syntax::end(parser).map(|()| Some(ddl))
    }

    /// Like [`Self::read`], for the text of a stored definition.
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Self::read(&mut syntax::parser(sql)?)
    }

    /// Checks the statement for a session in the database `game` and the time zone `zone`.
    ///
    /// # Errors
    /// It names a view of another database, or would store an expression that depends on the zone.
    pub fn check(&self, game: &str, zone: &Zone) -> Result<(), DefineError> {
        match self {
            Self::Metrics(request) => zones::check_expressions(&request.expressions(), zone),
            Self::EntityKind(_) => Ok(()),
            Self::View(_, names) => match names.iter().find(|name| !views::is_in_game(name, game)) {
                Some(name) => Err(DefineError::Name(name.to_string())),
                None => Ok(()),
            },
            Self::Rollup(statement) => zones::check_rollup(statement, zone),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_of_another_database_is_refused() {
        let check = |sql: &str| Ddl::parse(sql).expect(sql).expect(sql).check("g", &Zone::UTC);
        assert!(check("DROP VIEW a, G.s.b").is_ok());
        for sql in ["DROP VIEW a, other.s.b", "CREATE VIEW other.public.a AS SELECT 1"] {
            assert!(matches!(check(sql), Err(DefineError::Name(_))), "{sql}");
        }
    }
}
