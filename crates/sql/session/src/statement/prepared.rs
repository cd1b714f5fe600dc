//! Parses `PREPARE` and `EXECUTE`, and substitutes arguments for parameters.
//!
//! `EXECUTE` evaluates its arguments once, and replaces each `$n` with the value as a string literal. Such a literal
//! takes its type from its context by the same rules as a parameter, and a declared type is a cast around `$n`.

use std::ops::Range;

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;

use super::{Keywords, Kind, RawStatement, classify, single, syntax_error};
use crate::SqlError;

/// A `PREPARE` statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The name of the prepared statement.
    pub name: String,
    /// The declared types of the first parameters, without modifiers.
    pub types: Vec<String>,
    body: String,
}

/// An `EXECUTE` statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execute {
    /// The name of the prepared statement.
    pub name: String,
    /// The text of each argument.
    pub arguments: Vec<String>,
    /// `EXPLAIN` and its options, or an empty string.
    explain: String,
}

impl Prepare {
    /// Returns the statement with a cast around each parameter that has a declared type.
    pub fn typed_text(&self, bytes_max: usize) -> Result<String, SqlError> {
        let casts = (1_usize..).zip(&self.types).map(|(number, name)| cast(&format!("${number}"), Some(name)));
        substitute(&self.body, &casts.collect::<Vec<_>>(), bytes_max)
    }
}

impl Execute {
    /// Returns a query whose one row holds the arguments, converted to their declared `types` and then to text.
    pub fn arguments_query(&self, types: &[String]) -> String {
        let item = |(index, argument): (usize, &String)| {
            format!("CAST({} AS text) AS a{index}", cast(&format!("({argument})"), types.get(index)))
        };
        format!("SELECT {} LIMIT 1", self.arguments.iter().enumerate().map(item).collect::<Vec<_>>().join(", "))
    }

    /// Returns the statement to run, given the prepared `text` and the result of [`Self::arguments_query`].
    pub fn expand(&self, text: &str, values: &[Option<String>], bytes_max: usize) -> Result<String, SqlError> {
        // A new property of an event has no type that could turn a string literal into a number.
        let keeps_numbers = matches!(classify(&single(text)?), Kind::Write(_));
        let literal = |(value, argument): (&Option<String>, &String)| match value {
            None => "NULL".to_owned(),
            Some(value) if keeps_numbers && argument.trim().parse::<f64>().is_ok() => value.clone(),
            Some(value) => format!("'{}'", value.replace('\'', "''")),
        };
        let literals: Vec<String> = values.iter().zip(&self.arguments).map(literal).collect();
        Ok(format!("{}{}", self.explain, substitute(text, &literals, bytes_max)?))
    }
}

fn cast(expr: &str, to: Option<&String>) -> String {
    to.filter(|to| *to != "unknown").map_or_else(|| expr.to_owned(), |to| format!("CAST({expr} AS {to})"))
}

/// Replaces `$1`, `$2` and so on with `replacements`. Other parameters remain.
fn substitute(text: &str, replacements: &[String], bytes_max: usize) -> Result<String, SqlError> {
    let piece = single(text)?;
    let mut result = String::new();
    let mut copied = 0;
    for (token, offset) in piece.tokens.iter().zip(piece.offsets()?) {
        let Token::Placeholder(name) = token else { continue };
        let index = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()?.checked_sub(1));
        let Some(replacement) = index.and_then(|index| replacements.get(index)) else { continue };
        result.extend([&piece.text[copied..offset], " ", replacement.as_str(), " "]);
        copied = offset + name.len();
        if result.len() > bytes_max {
            let message = format!("the statement with its arguments exceeds the limit of {bytes_max} bytes");
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
    }
    Ok(result + &piece.text[copied..])
}

/// Returns the token ranges of the items of the parenthesized list at `start`, if there is one, and the next index.
fn list(tokens: &[Token], start: usize) -> Option<(Vec<Range<usize>>, usize)> {
    if tokens.get(start) != Some(&Token::LParen) {
        return Some((Vec::new(), start));
    }
    let mut items = Vec::new();
    let mut first = start + 1;
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate().skip(start + 1) {
        match token {
            Token::Comma | Token::RParen if depth == 0 => {
                items.push((first < at).then_some(first..at)?);
                first = at + 1;
                if *token == Token::RParen {
                    return Some((items, first));
                }
            }
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.checked_sub(1)?,
            _ => {}
        }
    }
    None
}

/// Returns a type's name without its length or precision, which PostgreSQL ignores for parameters.
fn type_name(tokens: &[Token]) -> String {
    let is_modifier =
        |token: &&Token| matches!(token, Token::LParen | Token::RParen | Token::Comma | Token::Number(..));
    let words: Vec<String> = tokens.iter().filter(|token| !is_modifier(token)).map(ToString::to_string).collect();
    match words.join(" ").to_lowercase() {
        // Without a length, these would mean one character.
        name if name == "char" || name == "character" => "text".to_owned(),
        name => name,
    }
}

pub(super) fn prepare(piece: &RawStatement) -> Result<Kind, SqlError> {
    let invalid = || syntax_error("expected PREPARE name [(types)] AS, and a query, INSERT, UPDATE or DELETE");
    let words = Keywords(&piece.tokens);
    let name = words.identifier(1).ok_or_else(invalid)?;
    let (types, at) = list(&piece.tokens, 2).ok_or_else(invalid)?;
    let is_write = matches!(words.at(at + 1).as_str(), "insert" | "update" | "delete");
    if !words.is(at, "as") || !(is_write || words.begins_query(at + 1)) {
        return Err(invalid());
    }
    let types = types.into_iter().map(|range| type_name(&piece.tokens[range])).collect();
    Ok(Kind::Prepare(Prepare { name, types, body: piece.text[piece.offsets()?[at + 1]..].to_owned() }))
}

/// Returns the index of `EXECUTE`, if it begins the statement or follows `EXPLAIN` and its options.
pub(super) fn find_execute(words: &Keywords<'_>) -> Option<usize> {
    let mut at = 0;
    if words.is(0, "explain") {
        at = list(words.0, 1)?.1;
        while matches!(words.at(at).as_str(), "analyze" | "verbose") {
            at += 1;
        }
    }
    words.is(at, "execute").then_some(at)
}

/// Parses the `EXECUTE` at the token index `at`.
pub(super) fn execute(piece: &RawStatement, at: usize) -> Result<Kind, SqlError> {
    let invalid = || syntax_error("expected EXECUTE name [(arguments)]");
    let name = Keywords(&piece.tokens).identifier(at + 1).ok_or_else(invalid)?;
    let (items, _) = list(&piece.tokens, at + 2).filter(|(_, end)| *end == piece.tokens.len()).ok_or_else(invalid)?;
    if let Some(parameter) = piece.tokens.iter().find(|token| matches!(token, Token::Placeholder(_))) {
        return Err(SqlError::new(sqlstate::UNDEFINED_PARAMETER, format!("there is no parameter {parameter}")));
    }
    let offsets = piece.offsets()?;
    let arguments = items.into_iter().map(|item| piece.text[offsets[item.start]..offsets[item.end]].to_owned());
    Ok(Kind::Execute(Execute { name, arguments: arguments.collect(), explain: piece.text[..offsets[at]].to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(sql: &str) -> Kind {
        classify(&single(sql).unwrap())
    }

    #[test]
    fn only_parameters_are_replaced() {
        let Kind::Prepare(prepare) = kind("PREPARE P (numeric(5, 2)) AS SELECT 'é$1',$1,$2") else { panic!() };
        let text = prepare.typed_text(100).unwrap();
        assert_eq!(text, "SELECT 'é$1', CAST($1 AS numeric) ,$2");
        let Kind::Execute(execute) = kind("EXPLAIN EXECUTE p (f(1, 2),ARRAY[3, 4])") else { panic!() };
        assert_eq!(execute.name, prepare.name);
        assert_eq!(
            execute.arguments_query(&prepare.types),
            "SELECT CAST(CAST((f(1, 2)) AS numeric) AS text) AS a0, CAST((ARRAY[3, 4]) AS text) AS a1 LIMIT 1"
        );
        let values = [None, Some("'$1".to_owned())];
        let expanded = "EXPLAIN SELECT 'é$1', CAST( NULL  AS numeric) , '''$1' ";
        assert_eq!(execute.expand(&text, &values, 100).unwrap(), expanded);
        assert_eq!(execute.expand(&text, &values, 10).unwrap_err().code, "54000");
    }

    #[test]
    fn malformed_statements_are_syntax_errors() {
        for sql in ["prepare", "prepare p as", "prepare p (int as select 1", "execute", "execute p ()", "execute p 1"] {
            assert!(matches!(kind(sql), Kind::Refused(error) if error.code == "42601"), "{sql}");
        }
    }
}
