//! `SET` and `SHOW`.

use datafusion::sql::sqlparser::tokenizer::Token;

use super::{Kind, Tokens, ending_at, syntax, text_of, unended};
use crate::session::Scope;

/// Classifies a statement that begins with `SET` and sets no transaction mode.
pub(super) fn set(words: &Tokens<'_>) -> Kind {
    let (scope, at) = match words.at(1).as_str() {
        "session" if words.is(2, "authorization") => return set_role(words, 3),
        "constraints" => return ending_at(words, 4, Kind::Nothing("SET")),
        "session" => (Scope::Session, 2),
        "local" => (Scope::Local, 2),
        _ => (Scope::Session, 1),
    };
    if words.is(at, "session") && words.is(at + 1, "authorization") {
        return set_role(words, at + 2);
    }
    if words.is(at, "role") || words.is(at, "session_authorization") {
        let is_assigned = words.items.get(at + 1) == Some(&Token::Eq) || words.is(at + 1, "to");
        return set_role(words, at + 1 + usize::from(is_assigned));
    }
    let (name, rest) = if words.is(at, "time") && words.is(at + 1, "zone") {
        ("TimeZone".to_owned(), at + 2)
    } else if words.is(at, "names") {
        ("client_encoding".to_owned(), at + 1)
    } else {
        let (name, next) = words.name(at);
        let is_assigned = matches!(words.items.get(next), Some(Token::Eq)) || words.is(next, "to");
        if name.is_empty() || !is_assigned {
            return syntax("SET needs a name and = or TO");
        }
        (name, next + 1)
    };
    let shown = if name.eq_ignore_ascii_case("search_path") { schema_text } else { text_of };
    let values: Vec<String> =
        words.skip(rest).items.iter().filter(|token| **token != Token::Comma).map(shown).collect();
    let value = match values.as_slice() {
        [] => return syntax("SET needs a value"),
        [only] if only.eq_ignore_ascii_case("default") || only.eq_ignore_ascii_case("local") => None,
        [sign, number] if sign == "-" || sign == "+" => Some(format!("{sign}{number}")),
        // The offset of `SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE` or `INTERVAL '2' HOUR`.
        [_, offset, fields @ ..] if words.is(rest, "interval") => {
            if !matches!(fields.len(), 0 | 1 | 3) {
                return Kind::Refused(unended("set"));
            }
            let is_hours = !fields.is_empty() && offset.parse::<f64>().is_ok();
            Some(format!("INTERVAL '{offset}{}'", if is_hours { " hours" } else { "" }))
        }
        // Commas separate the values of a list.
        values if words.items.len() - rest != 2 * values.len() - 1 => return Kind::Refused(unended("set")),
        values => Some(values.join(", ")),
    };
    Kind::Set { scope, name, value }
}

/// Returns an item of `search_path` as PostgreSQL shows it, in quotes if they preserve its case.
fn schema_text(token: &Token) -> String {
    let name = text_of(token);
    let is_folded = matches!(token, Token::Word(word) if word.quote_style.is_none());
    match name.contains(|char: char| char.is_ascii_uppercase() || char == '$') {
        _ if is_folded => name.to_ascii_lowercase(),
        // A string with commas is taken for the list that its author means.
        true if !name.contains(',') => format!("\"{name}\""),
        _ => name,
    }
}

/// Classifies a statement that ends with the name of a role at the index `at`.
fn set_role(words: &Tokens<'_>, at: usize) -> Kind {
    let Some(name) = words.identifier_at(at).or_else(|| words.items.get(at).map(text_of)) else {
        return syntax("SET needs a value");
    };
    let is_reset = name == "none" || words.is(at, "default");
    ending_at(words, at + 1, if is_reset { Kind::Nothing("SET") } else { Kind::SetRole(name) })
}

/// Classifies a statement that begins with `SHOW` and is no listing.
pub(super) fn show(words: &Tokens<'_>) -> Kind {
    let (name, length) = match words.at(1).as_str() {
        "all" => return ending_at(words, 2, Kind::ShowAll),
        "time" if words.is(2, "zone") => ("TimeZone".to_owned(), 3),
        "transaction" if words.is(2, "isolation") => ("transaction_isolation".to_owned(), 4),
        "session" if words.is(2, "authorization") => ("session_authorization".to_owned(), 3),
        _ => words.name(1),
    };
    if name.is_empty() {
        syntax("SHOW needs the name of a parameter")
    } else {
        ending_at(words, length, Kind::Show(name))
    }
}
