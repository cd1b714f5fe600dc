//! `CREATE`, `ALTER` and `DROP` of a view, a rollup, the game metrics or a kind of entity.

use std::sync::Arc;

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_operations::{Operation, Rule, statements};
use galoo_proto::admin::{DeclareEntityKindRequest, DropEntityKindRequest};
use galoo_query::{Ddl, entity_kinds, limits, metrics, rollup};

use super::{Kind, Tokens, unsupported};
use crate::{SqlError, backend::define_error};

/// Maximum number of words before the body of a statement that its audit entry records.
const HEADER_WORDS_MAX: usize = 16;

/// A statement that defines or drops an object.
#[derive(Debug, Clone, PartialEq)]
pub struct Define {
    pub(crate) ddl: Ddl,
    /// The first keyword, in lower case.
    verb: String,
    /// The words before the statement's query or options, which may name players.
    header: String,
}

/// Parses a statement that begins with `CREATE`, `ALTER` or `DROP` and is of no other [`Kind`].
pub(super) fn parse(words: Tokens<'_>) -> Result<Kind, SqlError> {
    // A definition is stored as formatted text, and sqlparser takes such a quote for an escaped one.
    let loses_a_quote = |name: &str| name.contains("\"\"") || name.contains("\\\"");
    if words.items.iter().any(|token| matches!(token, Token::Word(word) if loses_a_quote(&word.value))) {
        return Err(unsupported("defining a name with a double quote after another or after a backslash"));
    }
    let mut parser = limits::parser_of(words.located().collect(), words.text().len(), words.grammar)?;
    let Some(ddl) = Ddl::read(&mut parser).map_err(define_error)? else {
        return Err(unsupported(&format!("{} {}", words.at(0), words.at(1)).trim().to_ascii_uppercase()));
    };
    let is_in_header = |(at, token): &(usize, &Token)| {
        matches!(token, Token::Word(_) | Token::Comma | Token::Period)
            && !["as", "with", "add", "set", "reset"].contains(&&*words.at(*at))
    };
    let header = words.items.iter().enumerate().take(HEADER_WORDS_MAX).take_while(is_in_header);
    let header: Vec<String> = header.map(|(_, token)| token.to_string()).collect();
    Ok(Kind::Define(Arc::new(Define { ddl, verb: words.at(0), header: header.join(" ") })))
}

impl Define {
    /// Returns the statement's rule in a session of `game`.
    pub(crate) fn rule(&self, game: &str) -> Rule {
        let object = match &self.ddl {
            Ddl::Metrics(_) => "game_metrics",
            Ddl::View(..) => "view",
            Ddl::Rollup(_) => "rollup",
            Ddl::EntityKind(entity_kinds::Statement::Create { kind, .. }) => {
                return DeclareEntityKindRequest { game: game.to_owned(), kind: Some(kind.clone()) }.rule();
            }
            Ddl::EntityKind(entity_kinds::Statement::Drop { name, .. }) => {
                return DropEntityKindRequest { game: game.to_owned(), name: name.clone() }.rule();
            }
        };
        statements::analysis(game, &format!("{}_{object}", self.verb), &self.header)
    }

    /// Returns the command tag, if the statement deletes aggregates. Those of expired events cannot be computed again.
    pub(crate) fn destructive_tag(&self) -> Option<&'static str> {
        match &self.ddl {
            Ddl::Metrics(metrics::Request::Drop) => Some("DROP GAME METRICS"),
            Ddl::Rollup(rollup::statement::Statement::Drop { .. }) => Some("DROP ROLLUP"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::parse::{Kind, statement};

    #[test]
    fn an_audit_entry_has_the_name_of_a_definition_but_not_its_query() {
        for (sql, action, detail) in [
            ("CREATE OR REPLACE VIEW v AS SELECT 'ann'", "create_view", "CREATE OR REPLACE VIEW v"),
            ("alter rollup r add sum(x)", "alter_rollup", "alter rollup r"),
            ("DROP GAME METRICS", "drop_game_metrics", "DROP GAME METRICS"),
        ] {
            let Kind::Define(define) = statement(sql).unwrap().kind else { panic!("{sql}") };
            assert_eq!(define.rule("g"), galoo_operations::statements::analysis("g", action, detail));
        }
    }
}
