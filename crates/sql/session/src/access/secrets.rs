//! Keeps secrets out of activity views and errors, whether or not their statement is valid.
//!
//! A misspelled statement has a real password too, so this module looks at the text and not at a parse tree.

use std::borrow::Cow;

use galoo_pgtypes::sqlstate;

use crate::{SqlError, activity::TEXT_BYTES_MAX};

/// The words after which a secret may follow.
const KEYWORDS: [&str; 3] = ["password", "secret", "webhook"];
/// The beginnings of an API key and of a password verifier.
const PREFIXES: [&str; 2] = ["gk_", "scram-sha-256$"];

/// Returns the byte offset of the first place in `text` at which a secret may begin.
fn secret_offset(text: &str) -> Option<usize> {
    let lower = text.to_ascii_lowercase();
    let is_in_word = |char: char| char.is_alphanumeric() || char == '_';
    let begins_word = |at: &usize| !lower[..*at].ends_with(is_in_word);
    let starts = |word: &'static str| lower.match_indices(word).map(|(at, _)| at).filter(begins_word);
    let after_keyword =
        |word: &'static str| starts(word).map(|at| at + word.len()).find(|end| !lower[*end..].starts_with(is_in_word));
    // The user information and the query of a URL.
    let in_url = lower.find("://").map(|at| at + "://".len()).filter(|at| lower[*at..].contains(['?', '@']));
    let prefixed = PREFIXES.into_iter().filter_map(|prefix| starts(prefix).next());
    KEYWORDS.into_iter().filter_map(after_keyword).chain(prefixed).chain(in_url).min()
}

/// Returns the part of a statement that activity views show, up to the first place at which a secret may begin.
pub(crate) fn without_secrets(text: &str) -> Cow<'_, str> {
    let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    secret_offset(text).map_or(text.into(), |at| format!("{} ...", &text[..at]).into())
}

/// Removes the token that a syntax error quotes, if the statement may contain a secret.
pub(crate) fn without_quoted_secret(error: SqlError, text: &str) -> SqlError {
    if error.code == sqlstate::SYNTAX_ERROR && secret_offset(text).is_some() {
        let quote = [", found", " at or near"].into_iter().filter_map(|phrase| error.message.find(phrase)).min();
        if let Some(at) = quote {
            return SqlError { message: error.message[..at].to_owned(), ..error };
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{self, Kind};

    #[test]
    fn no_view_or_error_shows_the_secret_of_an_invalid_statement() {
        for sql in [
            "CRATE USER ann PASSWORD 'hunter2'",
            "CREATE USRE ann PASSWORD hunter2",
            "SELECT ann PASSWORD 'hunter2'",
            "DROP TABLE password 'hunter2'",
            "DO $$ CREATE USER ann PASSWORD 'hunter2' $$",
            "CREATE SNIK s TO WEBHOOK 'https://a.example/hunter2'",
            "SELECT 'https://ann:hunter2@a.example'",
            "SELECT 'SCRAM-SHA-256$4096:hunter2'",
            "GRANT analyst ON GAME g TO KEY 'gk_hunter2'",
        ] {
            let statement = parse::statement(sql).unwrap();
            assert!(!statement.shown().contains("hunter2"), "{sql}");
            let error = match statement.kind {
                Kind::Refused(error) | Kind::User(Err(error)) => Some(error),
                _ => None,
            };
            assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn other_statements_are_shown_in_full() {
        let sql = "SELECT bkgk_1, 'https://a.example' FROM events WHERE event_type IN ('password_reset', 'secrets')";
        assert_eq!(without_secrets(sql), sql);
    }
}
