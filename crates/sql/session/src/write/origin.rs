//! Finds out whether an expression of `UPDATE events` passes on a stored value or computes a new one.
//!
//! A column does not tell what is stored: an array and a string both read as text, and a value that does not fit reads
//! as null. An update therefore copies the JSON of a property that its expression only names. `CASE`, `COALESCE` and
//! `NULLIF` choose between such *origins* for each event, so a second expression, the *selector*, repeats their
//! conditions and gives the index of the origin:
//!
//! | Expression | Selector | Origins |
//! |---|---|---|
//! | `gear` | `0` | stored `gear` |
//! | `CASE WHEN n > 1 THEN gear ELSE upper(name) END` | `CASE WHEN n > 1 THEN 0 ELSE 1 END` | stored `gear`, computed |

use datafusion::{arrow::datatypes::Schema, sql::sqlparser::tokenizer::Token};
use galoo_query::property_name;

use super::tokens::{Tokens, tokenize};
use crate::SqlError;

/// Maximum nesting of parentheses and choices that is followed. A deeper expression counts as computed.
const DEPTH_MAX: usize = 32;
const CASE_KEYWORDS: [&str; 5] = ["case", "when", "then", "else", "end"];
/// The words that are values unless they are quoted or qualified, even if a column has their name.
const VALUE_KEYWORDS: [&str; 13] = [
    "null",
    "true",
    "false",
    "user",
    "current_user",
    "current_role",
    "session_user",
    "current_catalog",
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
];

/// The source of an expression's result in one event.
#[derive(Debug, PartialEq)]
pub(super) enum Origin {
    /// The stored value of the first of these properties that has one.
    Stored(Vec<String>),
    /// A computation that names these properties, possibly as columns of other rows.
    Computed(Vec<String>),
}

/// The possible origins of an expression's result.
#[derive(Debug)]
pub(super) struct Trace {
    pub(super) origins: Vec<Origin>,
    /// The SQL expression for an event's index in `origins`.
    pub(super) selector: String,
    /// The properties of the updated event that the expression names, also in conditions.
    pub(super) reads: Vec<String>,
}

impl Trace {
    /// Traces an expression over the table `alias`, which has the columns `schema`.
    pub(super) fn of(expression: &str, alias: &str, schema: &Schema) -> Result<Self, SqlError> {
        let items = tokenize(expression)?;
        let tokens = Tokens { source: expression, items: &items };
        let mut tracer = Tracer { alias, schema, origins: Vec::new() };

        // The selector would draw other random numbers than the expression.
        let selector = if has_call(tokens, "random") { tracer.computed(tokens) } else { tracer.selector(tokens, 0) };

        let own = tracer.mentions(tokens).into_iter().filter(|(_, is_own)| *is_own);
        Ok(Self { reads: own.map(|(name, _)| name).collect(), origins: tracer.origins, selector })
    }
}

struct Tracer<'a> {
    alias: &'a str,
    schema: &'a Schema,
    origins: Vec<Origin>,
}

impl Tracer<'_> {
    /// Adds the origins of an expression, and returns its selector.
    fn selector(&mut self, expression: Tokens<'_>, depth: usize) -> String {
        if depth > DEPTH_MAX {
            return self.computed(expression);
        }
        if let Some(property) = self.property(expression) {
            return self.add(Origin::Stored(vec![property]));
        }
        let mut rest = expression;
        if let Some(inner) = rest.group()
            && rest.is_empty()
        {
            return self.selector(inner, depth + 1);
        }

        if let Some(clauses) = case_clauses(expression) {
            let mut sql = String::new();
            for (keyword, clause) in &clauses {
                let is_result = matches!(*keyword, "then" | "else");
                let text = if is_result { self.selector(*clause, depth + 1) } else { clause.text().to_owned() };
                sql += &format!("{keyword} {text} ");
            }
            if clauses.iter().all(|(keyword, _)| *keyword != "else") {
                sql += &format!("else {} ", self.add(Origin::Computed(Vec::new())));
            }
            return format!("{sql}end");
        }

        if let Some(arguments) = call(expression, "coalesce") {
            let mut sql = "case ".to_owned();
            for argument in &arguments {
                sql += &format!("when ({}) is not null then {} ", argument.text(), self.selector(*argument, depth + 1));
            }
            // A column that reads as null may still have a value that does not fit it.
            let properties = arguments.iter().filter_map(|argument| self.property(*argument)).collect();
            return format!("{sql}else {} end", self.add(Origin::Stored(properties)));
        }

        if let Some(&[first, _]) = call(expression, "nullif").as_deref() {
            let is_first = format!("({}) is null or {} is not null", first.text(), expression.text());
            let of_first = self.selector(first, depth + 1);
            return format!("case when {is_first} then {of_first} else {} end", self.add(Origin::Computed(Vec::new())));
        }
        self.computed(expression)
    }

    fn add(&mut self, origin: Origin) -> String {
        self.origins.push(origin);
        (self.origins.len() - 1).to_string()
    }

    fn computed(&mut self, expression: Tokens<'_>) -> String {
        let properties = self.mentions(expression).into_iter().map(|(name, _)| name).collect();
        self.add(Origin::Computed(properties))
    }

    /// Consumes a name with its qualifiers. If it is that of a property's column, returns the property, and whether
    /// the qualifiers allow that it belongs to the updated event.
    fn column(&self, rest: &mut Tokens<'_>) -> Option<(String, bool)> {
        let is_keyword = rest.peek(&VALUE_KEYWORDS).is_some();
        let mut table = None;
        let mut column = rest.identifier().ok()?;
        while rest.eat_token(&Token::Period) {
            table = Some(std::mem::replace(&mut column, rest.identifier().ok()?));
        }
        let is_function = matches!(rest.items.first(), Some((Token::LParen, _)));
        if is_function || (is_keyword && table.is_none()) || self.schema.column_with_name(&column).is_none() {
            return None;
        }
        Some((property_name(&column)?.to_owned(), table.is_none_or(|table| table == self.alias)))
    }

    /// Returns the property of the updated event that an expression consists of.
    fn property(&self, mut expression: Tokens<'_>) -> Option<String> {
        let (property, is_own) = self.column(&mut expression)?;
        (is_own && expression.is_empty()).then_some(property)
    }

    /// Returns the result of [`Self::column`] for each name in an expression.
    fn mentions(&self, mut rest: Tokens<'_>) -> Vec<(String, bool)> {
        let mut found = Vec::new();
        while let Some((token, _)) = rest.items.first() {
            if matches!(token, Token::Word(_)) {
                found.extend(self.column(&mut rest));
            } else {
                rest.advance(1);
            }
        }
        found
    }
}

/// Returns whether an expression calls `function` anywhere.
fn has_call(mut rest: Tokens<'_>, function: &str) -> bool {
    while !rest.is_empty() {
        if !rest.eat(function) {
            rest.advance(1);
        } else if rest.eat_token(&Token::LParen) {
            return true;
        }
    }
    false
}

/// Returns the arguments of an expression that consists of one call of `function`.
fn call<'a>(mut expression: Tokens<'a>, function: &str) -> Option<Vec<Tokens<'a>>> {
    if !expression.eat(function) {
        return None;
    }
    let arguments = expression.group()?;
    expression.is_empty().then(|| arguments.list())
}

/// Splits an expression that consists of one `CASE` into its keywords before `END`, each with the tokens after it.
fn case_clauses(mut rest: Tokens<'_>) -> Option<Vec<(&'static str, Tokens<'_>)>> {
    if !rest.eat("case") {
        return None;
    }
    let mut clauses = Vec::new();
    let mut keyword = "case";
    let mut clause = rest;
    let mut inner_cases = 0usize;
    loop {
        rest.until(&CASE_KEYWORDS);
        let length = clause.items.len() - rest.items.len();
        let next = rest.peek(&CASE_KEYWORDS)?;
        rest.advance(1);
        if next == "case" {
            inner_cases += 1;
        } else if inner_cases > 0 {
            inner_cases -= usize::from(next == "end");
        } else {
            clauses.push((keyword, clause.advance(length)));
            if next == "end" {
                return rest.is_empty().then_some(clauses);
            }
            keyword = next;
            clause = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{DataType, Field};

    use super::*;

    fn trace(expression: &str) -> Trace {
        let fields = ["a", "b", "user", "seq", "prop.seq"].map(|name| Field::new(name, DataType::Utf8, true));
        Trace::of(expression, "e", &Schema::new(fields.to_vec())).unwrap()
    }

    #[test]
    fn only_a_column_of_the_updated_event_is_a_stored_value() {
        for (expression, property) in [("A", "a"), ("((e.a))", "a"), ("e.user", "user"), ("\"prop.seq\"", "seq")] {
            assert_eq!(trace(expression).origins, [Origin::Stored(vec![property.to_owned()])], "{expression}");
        }
        for expression in [
            "other.a",
            "user",
            "seq",
            "(a) || (b)",
            "(SELECT a FROM t)",
            "coalesce(a, b)::int",
            "CASE WHEN b THEN a END || CASE WHEN a THEN b END",
            "CASE WHEN random() < 0.5 THEN a END",
        ] {
            assert!(matches!(trace(expression).origins[..], [Origin::Computed(_)]), "{expression}");
        }
        assert_eq!(trace("other.a + e.b + a(1)").reads, ["b"]);
    }

    #[test]
    fn a_selector_repeats_the_conditions() {
        for (expression, selector) in [
            ("CASE b WHEN 1 THEN a END", "case b when 1 then 0 else 1 end"),
            (
                "CASE a WHEN 1 THEN CASE b WHEN 2 THEN a ELSE b END ELSE 7 END",
                "case a when 1 then case b when 2 then 0 else 1 end else 2 end",
            ),
            ("coalesce(a, 7)", "case when (a) is not null then 0 when (7) is not null then 1 else 2 end"),
            ("nullif(a, 7)", "case when (a) is null or nullif(a, 7) is not null then 0 else 1 end"),
        ] {
            assert_eq!(trace(expression).selector, selector);
        }
    }
}
