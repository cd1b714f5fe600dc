//! Parses `PREPARE` and `EXECUTE`, and substitutes arguments for parameters.
//!
//! `EXECUTE` evaluates its arguments once, and replaces each `$n` with the value as a string literal. Such a literal
//! takes its type from its context by the same rules as a parameter, and a declared type is a cast around `$n`.

use datafusion::sql::sqlparser::{
    ast::{Expr, LimitClause, Query, UnaryOperator, Value},
    tokenizer::Token,
};
use galoo_pgtypes::{Type, sqlstate};

use super::{Kind, Parsed, Source, Statement, Tokens, data_type, statement, syntax_error};
use crate::{SqlError, trees};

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
    /// The arguments.
    pub arguments: Vec<Expr>,
    /// `EXPLAIN` and its options, or an empty string.
    explain: String,
}

/// Returns a declared type, unless it leaves the type to the parameter's use.
fn declared(name: Option<&String>) -> Option<&String> {
    name.filter(|name| *name != "unknown")
}

impl Prepare {
    /// Returns the statement with a cast around each parameter that has a declared type.
    ///
    /// # Errors
    /// Its text would exceed `bytes_max`.
    pub fn statement(&self, bytes_max: usize) -> Result<Statement, SqlError> {
        let typed = (1_usize..).zip(&self.types).map(|(number, name)| match declared(Some(name)) {
            Some(name) => format!("CAST(${number} AS {name})"),
            None => format!("${number}"),
        });
        statement(&substitute(&self.body, &typed.collect::<Vec<_>>(), bytes_max)?)
    }
}

impl Execute {
    /// Returns a query whose one row holds the arguments, converted to their declared `types` and then to text.
    ///
    /// # Errors
    /// A type is invalid.
    pub fn arguments_query(&self, types: &[String]) -> Result<Parsed, SqlError> {
        let mut items = Vec::new();
        for (index, argument) in self.arguments.iter().enumerate() {
            let mut value = trees::nested(argument.clone());
            if let Some(name) = declared(types.get(index)) {
                value = trees::cast_to(value, data_type(name)?);
            }
            items.push(trees::cast(value, Type::Text));
        }
        let limit = LimitClause::LimitOffset { limit: Some(trees::number(1)), offset: None, limit_by: Vec::new() };
        Parsed::of(Query { limit_clause: Some(limit), ..trees::select(trees::numbered(items), Vec::new(), None) })
    }

    /// Returns the statement to run, given the `prepared` one and the result of [`Self::arguments_query`].
    ///
    /// # Errors
    /// Its text would exceed `bytes_max`.
    pub fn expand(
        &self,
        prepared: &Statement,
        values: &[Option<String>],
        bytes_max: usize,
    ) -> Result<Statement, SqlError> {
        // A new property of an event has no type that could turn a string literal into a number.
        let keeps_numbers = matches!(prepared.kind, Kind::Write(_));
        let literal = |(value, argument): (&Option<String>, &Expr)| match value {
            None => "NULL".to_owned(),
            Some(value) if keeps_numbers && is_number(argument) && value.parse::<f64>().is_ok() => value.clone(),
            Some(value) => format!("'{}'", value.replace('\'', "''")),
        };
        let literals: Vec<String> = values.iter().zip(&self.arguments).map(literal).collect();
        statement(&format!("{} {}", self.explain, substitute(&prepared.text, &literals, bytes_max)?))
    }
}

fn is_number(expr: &Expr) -> bool {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus | UnaryOperator::Plus, expr } => is_number(expr),
        Expr::Value(literal) => matches!(literal.value, Value::Number(..)),
        _ => false,
    }
}

/// Replaces `$1`, `$2` and so on with `replacements`. Other parameters remain.
fn substitute(text: &str, replacements: &[String], bytes_max: usize) -> Result<String, SqlError> {
    let source = Source::new(text)?;
    let tokens = source.tokens();
    let mut result = String::new();
    let mut copied = 0;
    for (token, position) in tokens.items.iter().zip(tokens.positions) {
        let Token::Placeholder(name) = token else { continue };
        let index = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()?.checked_sub(1));
        let Some(replacement) = index.and_then(|index| replacements.get(index)) else { continue };
        result.extend([&text[copied..position.bytes.start], " ", replacement.as_str(), " "]);
        copied = position.bytes.end;
        if result.len() > bytes_max {
            let message = format!("the statement with its arguments exceeds the limit of {bytes_max} bytes");
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
    }
    Ok(result + &text[copied..])
}

/// Consumes a list in parentheses, if one comes next, and returns its items. Returns `None` if one is empty.
fn list<'a>(rest: &mut Tokens<'a>) -> Option<Vec<Tokens<'a>>> {
    let items = rest.group().map_or_else(Vec::new, Tokens::list);
    items.iter().all(|item| !item.is_empty()).then_some(items)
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

pub(super) fn prepare(words: Tokens<'_>) -> Result<Kind, SqlError> {
    let invalid = || syntax_error("expected PREPARE name [(types)] AS, and a query, INSERT, UPDATE or DELETE");
    let name = words.identifier_at(1).ok_or_else(invalid)?;
    let mut rest = words.balanced()?.skip(2);
    let types = list(&mut rest).ok_or_else(invalid)?.iter().map(|item| type_name(item.items)).collect();
    if !rest.eat("as") || !(rest.begins_query(0) || rest.peek(&["insert", "update", "delete"]).is_some()) {
        return Err(invalid());
    }
    Ok(Kind::Prepare(Prepare { name, types, body: rest.text().to_owned() }))
}

/// Returns the index of `EXECUTE`, if it begins the statement or follows `EXPLAIN` and its options.
pub(super) fn find_execute(words: Tokens<'_>) -> Option<usize> {
    let mut rest = words;
    if rest.eat("explain") {
        rest.group();
        while rest.eat("analyze") || rest.eat("verbose") {}
    }
    rest.is(0, "execute").then_some(words.items.len() - rest.items.len())
}

/// Parses the `EXECUTE` at the token index `at`.
pub(super) fn execute(words: Tokens<'_>, at: usize) -> Result<Kind, SqlError> {
    let invalid = || syntax_error("expected EXECUTE name [(arguments)]");
    let mut rest = words.balanced()?;
    let explain = rest.advance(at).text().to_owned();
    let name = rest.advance(2).identifier_at(1).ok_or_else(invalid)?;
    let arguments = list(&mut rest).filter(|_| rest.is_empty()).ok_or_else(invalid)?;
    if let Some(parameter) = words.items.iter().find(|token| matches!(token, Token::Placeholder(_))) {
        return Err(SqlError::new(sqlstate::UNDEFINED_PARAMETER, format!("there is no parameter {parameter}")));
    }
    let arguments = arguments.into_iter().map(Tokens::expr).collect::<Result<_, _>>()?;
    Ok(Kind::Execute(Execute { name, arguments, explain }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(sql: &str) -> Kind {
        statement(sql).unwrap().kind
    }

    #[test]
    fn only_parameters_are_replaced() {
        let Kind::Prepare(prepare) = kind("PREPARE P (numeric(5, 2)) AS SELECT 'é$1',$1,$2") else { panic!() };
        let prepared = prepare.statement(100).unwrap();
        assert_eq!(prepared.text, "SELECT 'é$1', CAST($1 AS numeric) ,$2");
        let Kind::Execute(execute) = kind("EXPLAIN EXECUTE p (f(1, 2),ARRAY[3, 4])") else { panic!() };
        assert_eq!(execute.name, prepare.name);
        assert_eq!(
            execute.arguments_query(&prepare.types).unwrap().written.unwrap().to_string(),
            "SELECT CAST(CAST((f(1, 2)) AS NUMERIC) AS TEXT) AS \"galoo 0\", CAST((ARRAY[3, 4]) AS TEXT) AS \"galoo 1\" LIMIT 1"
        );
        let values = [None, Some("'$1".to_owned())];
        let expanded = "EXPLAIN SELECT 'é$1', CAST( NULL  AS numeric) , '''$1'";
        assert_eq!(execute.expand(&prepared, &values, 100).unwrap().text, expanded);
        assert_eq!(execute.expand(&prepared, &values, 10).unwrap_err().code, "54000");
    }

    #[test]
    fn malformed_statements_are_syntax_errors() {
        for sql in ["prepare", "prepare p as", "prepare p (int as select 1", "execute", "execute p ()", "execute p 1"] {
            assert!(matches!(kind(sql), Kind::Refused(error) if error.code == "42601"), "{sql}");
        }
    }
}
