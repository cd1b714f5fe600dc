//! Converts a sink's `WHERE` clause to the [`EventFilter`] that selects the same events, or refuses it.
//!
//! SQL reads a property as a column of one type, and converts values of other JSON types. A sink converts only quoted
//! numbers, when it compares them with a number. The two agree on these, on values of the constant's type, on nulls and
//! on absent properties. A comparison is refused if the game already has values on which they could disagree.

use datafusion::sql::sqlparser::{
    ast::{BinaryOperator, Expr, Ident, UnaryOperator, Value as Literal},
    tokenizer::Token,
};
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    admin::PropertyStatus,
    data::{EventFilter, PropertyCondition, Values, property_condition::Test},
    value::{Value, ValueKind, value::Kind},
};
use galoo_query::{EVENT_COLUMNS, limits, spelled};

use crate::{SqlError, parse::syntax_error};

/// The magnitude from which a double no longer holds every integer: 2^53.
const EXACT_FLOAT_END: f64 = 9_007_199_254_740_992.0;

/// Converts a condition. `properties` are those that the game has seen or declared; others may appear later.
pub(crate) fn convert(text: &str, properties: &[PropertyStatus]) -> Result<EventFilter, SqlError> {
    let mut parser = limits::parser(text)?;
    let condition = parser.parse_expr()?;
    if parser.peek_token().token != Token::EOF {
        return Err(syntax_error("expected AND or TO after a condition"));
    }
    let mut builder = Builder { properties, filter: EventFilter::default() };
    let mut pending = vec![&condition];
    while let Some(condition) = pending.pop() {
        match condition {
            Expr::Nested(inner) => pending.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => pending.extend([&**right, &**left]),
            condition => builder.add(condition)?,
        }
    }
    Ok(builder.filter)
}

fn unsupported(construct: &str) -> SqlError {
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("the condition of a sink cannot have {construct}"))
        .with_hint(
            "join conditions with AND, and compare event_type (=, IN) or a property (=, <>, <, <=, >, >=, BETWEEN, IN, \
         NOT IN, IS NOT NULL) with constants",
        )
}

fn value(kind: Kind) -> Value {
    Value { kind: Some(kind) }
}

fn not_null() -> Test {
    Test::NotEquals(value(Kind::Null(0)))
}

fn column(mut expr: &Expr) -> Option<&Ident> {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    if let Expr::Identifier(name) = expr { Some(name) } else { None }
}

fn constant(mut expr: &Expr) -> Result<Kind, SqlError> {
    let mut sign = "";
    if let Expr::UnaryOp { op: op @ (UnaryOperator::Minus | UnaryOperator::Plus), expr: inner } = expr {
        (sign, expr) = (if *op == UnaryOperator::Minus { "-" } else { "+" }, inner);
    }
    let other = || unsupported("an operand other than a number, a string, true or false");
    let Expr::Value(literal) = expr else { return Err(other()) };
    match (&literal.value, sign) {
        (Literal::Number(digits, _), _) => {
            let text = format!("{sign}{digits}");
            let float = text.parse::<f64>().ok().filter(|float| float.abs() < EXACT_FLOAT_END);
            let number = text.parse().ok().map(Kind::Int).or(float.map(Kind::Float));
            number.ok_or_else(|| unsupported("a number beyond 2^53 other than a 64-bit integer"))
        }
        (Literal::SingleQuotedString(text) | Literal::EscapedStringLiteral(text), "") => Ok(Kind::String(text.clone())),
        (Literal::Boolean(flag), "") => Ok(Kind::Bool(*flag)),
        _ => Err(other()),
    }
}

/// How a column is compared with constants.
#[derive(Clone, Copy, PartialEq)]
enum Comparison {
    In,
    NotIn,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

struct Builder<'a> {
    properties: &'a [PropertyStatus],
    filter: EventFilter,
}

impl<'a> Builder<'a> {
    fn add(&mut self, condition: &Expr) -> Result<(), SqlError> {
        use Comparison::{AtLeast, AtMost, Greater, In, Less, NotIn};
        match condition {
            Expr::BinaryOp { left, op, right } => {
                let (comparison, mirrored) = match op {
                    BinaryOperator::Eq => (In, In),
                    BinaryOperator::NotEq => (NotIn, NotIn),
                    BinaryOperator::Lt => (Less, Greater),
                    BinaryOperator::LtEq => (AtMost, AtLeast),
                    BinaryOperator::Gt => (Greater, Less),
                    BinaryOperator::GtEq => (AtLeast, AtMost),
                    op => return Err(unsupported(&format!("the operator {op}"))),
                };
                match column(right) {
                    Some(_) => self.compare(right, mirrored, vec![constant(left)?]),
                    None => self.compare(left, comparison, vec![constant(right)?]),
                }
            }
            Expr::InList { expr, list, negated } => {
                let constants = list.iter().map(constant).collect::<Result<_, _>>()?;
                self.compare(expr, if *negated { NotIn } else { In }, constants)
            }
            Expr::Between { expr, negated: false, low, high } => {
                self.compare(expr, AtLeast, vec![constant(low)?])?;
                self.compare(expr, AtMost, vec![constant(high)?])
            }
            Expr::Identifier(_) => self.compare(condition, In, vec![Kind::Bool(true)]),
            Expr::IsTrue(expr) => self.compare(expr, In, vec![Kind::Bool(true)]),
            Expr::IsFalse(expr) | Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
                self.compare(expr, In, vec![Kind::Bool(false)])
            }
            Expr::IsNotNull(expr) => {
                let (name, observed) = self.property(expr)?;
                if observed.is_some_and(|observed| observed.misfits > 0) {
                    return Err(mixed(&name));
                }
                self.push(&name, not_null());
                Ok(())
            }
            Expr::IsNull(_) => Err(unsupported("IS NULL")),
            _ => Err(unsupported("this kind of expression")),
        }
    }

    fn push(&mut self, name: &str, test: Test) {
        let condition = PropertyCondition { name: name.to_owned(), test: Some(test) };
        if !self.filter.properties.contains(&condition) {
            self.filter.properties.push(condition);
        }
    }

    /// Returns the name of the property that a column shows, and its statistics if the game has it.
    fn property(&self, expr: &Expr) -> Result<(String, Option<&'a PropertyStatus>), SqlError> {
        let written = column(expr).ok_or_else(|| unsupported("an expression in place of a column's name"))?;
        let column = spelled(written);
        let name = match column.strip_prefix("prop.") {
            _ if EVENT_COLUMNS.contains(&column.as_str()) => {
                return Err(unsupported(&format!("this test of {column}")));
            }
            Some(name) if EVENT_COLUMNS.contains(&name.trim_start_matches("prop.")) => name,
            _ => &column,
        };
        if let Some(observed) = self.properties.iter().find(|observed| observed.name == name) {
            return Ok((name.to_owned(), Some(observed)));
        }
        // A sink may precede its events, but a misspelt name would silently match none of them.
        let mut names = self.properties.iter().map(|observed| &observed.name);
        let similar = names.find(|observed| galoo_query::assumed_types::is_likely_meant(name, observed));
        match similar.or((written.value != column).then_some(&written.value)) {
            None => Ok((name.to_owned(), None)),
            Some(meant) => Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, format!("column {column:?} does not exist"))
                .with_hint(format!("for the property {meant:?}, write its exact name in double quotes"))),
        }
    }

    fn compare(&mut self, expr: &Expr, comparison: Comparison, constants: Vec<Kind>) -> Result<(), SqlError> {
        if comparison == Comparison::In && column(expr).is_some_and(|name| spelled(name) == "event_type") {
            return self.restrict_types(constants);
        }
        let (name, observed) = self.property(expr)?;
        let Some(first) = constants.first() else { return Err(syntax_error("IN needs at least one value")) };
        if constants.iter().any(|other| type_of(other) != type_of(first)) {
            return Err(SqlError::new(
                sqlstate::DATATYPE_MISMATCH,
                format!("{name:?} is compared with constants of different types"),
            ));
        }
        for constant in &constants {
            observed.map_or(Ok(()), |observed| check_values(observed, comparison, constant))?;
        }
        if comparison == Comparison::In {
            self.push(&name, Test::AnyOf(Values { values: constants.into_iter().map(value).collect() }));
            return Ok(());
        }
        for constant in constants {
            let test = match (comparison, constant) {
                (Comparison::In | Comparison::NotIn, Kind::Bool(flag)) => Test::Equals(value(Kind::Bool(!flag))),
                (Comparison::In | Comparison::NotIn, constant) => {
                    // Unlike `<>`, `NotEquals` holds for a null, and for a string in a column of numbers.
                    let is_number = Test::AtLeast(value(Kind::Float(f64::MIN)));
                    self.push(&name, if type_of(&constant) == Type::Number { is_number } else { not_null() });
                    Test::NotEquals(value(constant))
                }
                (Comparison::Less, constant) => Test::Less(value(constant)),
                (Comparison::AtMost, constant) => Test::AtMost(value(constant)),
                (Comparison::Greater, constant) => Test::Greater(value(constant)),
                (Comparison::AtLeast, constant) => Test::AtLeast(value(constant)),
            };
            self.push(&name, test);
        }
        Ok(())
    }

    fn restrict_types(&mut self, constants: Vec<Kind>) -> Result<(), SqlError> {
        let text = |constant| match constant {
            Kind::String(text) => Ok(text),
            _ => Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, "event_type must be compared with strings")),
        };
        let mut types = constants.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let earlier = &self.filter.event_types;
        types.retain(|name| earlier.is_empty() || earlier.contains(name));
        // An empty list would select every type.
        if types.is_empty() {
            return Err(SqlError::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                "the conditions on event_type exclude every event",
            ));
        }
        self.filter.event_types = types;
        Ok(())
    }
}

/// The classes of values that a filter can compare with each other.
#[derive(Clone, Copy, PartialEq)]
enum Type {
    Bool,
    Number,
    Text,
}

fn type_of(constant: &Kind) -> Type {
    match constant {
        Kind::Bool(_) => Type::Bool,
        Kind::Int(_) | Kind::Float(_) => Type::Number,
        _ => Type::Text,
    }
}

fn mixed(name: &str) -> SqlError {
    let message =
        format!("property {name:?} has values that SQL converts to the column's type, which a sink cannot do");
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
        .with_hint("see galoo.properties; filter on another property, or in the receiver")
}

/// Fails if the filter and SQL could disagree on a value that the property already has.
fn check_values(observed: &PropertyStatus, comparison: Comparison, constant: &Kind) -> Result<(), SqlError> {
    let numbers = observed.ints + observed.floats + observed.other_numbers;
    let values = observed.bools + numbers + observed.strings + observed.objects_and_arrays;
    let (column, own) = match observed.column_type.as_str() {
        _ if values == 0 && observed.declared() == ValueKind::Any => return Ok(()),
        "boolean" => (Type::Bool, observed.bools),
        "text" => (Type::Text, observed.strings),
        // A property beyond the limit on columns has no type.
        "" => return Ok(()),
        // A string in a numeric column is a quoted number or a misfit.
        _ => (Type::Number, numbers + observed.strings),
    };
    if column != type_of(constant) {
        let message =
            format!("column {:?} is of type {}, but its constant is not", observed.name, observed.column_type);
        return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message));
    }
    // The text of a number, a boolean, an array or an object cannot equal any other string.
    let is_only_a_string = |text: &str| {
        !text.starts_with(|first| matches!(first, '0'..='9' | '-' | '[' | '{')) && !matches!(text, "true" | "false")
    };
    let ignores_other_types = matches!(comparison, Comparison::In | Comparison::NotIn)
        && matches!(constant, Kind::String(text) if is_only_a_string(text));
    if ignores_other_types || (own == values && observed.misfits == 0) { Ok(()) } else { Err(mixed(&observed.name)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str) -> Result<EventFilter, SqlError> {
        let status = |name: &str, column_type: &str, ints, strings| PropertyStatus {
            name: name.to_owned(),
            column_type: column_type.to_owned(),
            ints,
            strings,
            ..PropertyStatus::default()
        };
        let misfit = PropertyStatus { misfits: 1, floats: 1, ..status("misfit", "bigint", 1, 0) };
        let (gold, host) = (status("gold", "bigint", 1, 0), status("Host", "text", 0, 1));
        convert(text, &[gold, host, misfit, status("quoted", "bigint", 1, 1), status("mixed", "text", 1, 1)])
    }

    #[test]
    fn sql_conditions_are_converted_to_sink_filters() {
        let (int, text) = (|int| value(Kind::Int(int)), |text: &str| value(Kind::String(text.to_owned())));
        let any = |values| Test::AnyOf(Values { values });
        let is_number = Test::AtLeast(value(Kind::Float(f64::MIN)));
        for (condition, name, tests) in [
            ("GOLD > 100", "gold", vec![Test::Greater(int(100))]),
            ("quoted > 1", "quoted", vec![Test::Greater(int(1))]),
            ("(-1.5 > (gold))", "gold", vec![Test::Less(value(Kind::Float(-1.5)))]),
            (
                "gold BETWEEN -9223372036854775808 AND 2",
                "gold",
                vec![Test::AtLeast(int(i64::MIN)), Test::AtMost(int(2))],
            ),
            ("gold NOT IN (1, 2)", "gold", vec![is_number, Test::NotEquals(int(1)), Test::NotEquals(int(2))]),
            ("\"Host\" <> 'a'", "Host", vec![not_null(), Test::NotEquals(text("a"))]),
            ("mixed IN ('a', 'b')", "mixed", vec![any(vec![text("a"), text("b")])]),
            ("later <> true", "later", vec![Test::Equals(value(Kind::Bool(false)))]),
            ("NOT later", "later", vec![any(vec![value(Kind::Bool(false))])]),
            ("\"prop.seq\" IS NOT NULL", "seq", vec![not_null()]),
            ("\"prop.x\" IS NOT NULL", "prop.x", vec![not_null()]),
        ] {
            let properties =
                tests.into_iter().map(|test| PropertyCondition { name: name.to_owned(), test: Some(test) });
            let expected = EventFilter { properties: properties.collect(), ..EventFilter::default() };
            assert_eq!(converted(condition), Ok(expected), "{condition}");
        }
        let types = converted("event_type IN ('a', 'b') AND gold = 1 AND 'b' = Event_Type").unwrap().event_types;
        assert_eq!(types, ["b"]);
    }

    #[test]
    fn a_condition_that_would_select_other_events_is_refused() {
        for (code, conditions) in [
            ("0A000", &["gold = 1 OR gold = 2", "gold IS NULL", "gold = NULL", "gold NOT IN (1, NULL)", "true"][..]),
            ("0A000", &["gold + 1 > 2", "gold > later", "NOT gold = 1", "gold NOT BETWEEN 1 AND 2", "gold > 1e30"]),
            ("0A000", &["event_type <> 'a'", "player_id = 'ann'", "seq > 1", "gold = $1", "gold = -'1'"]),
            ("0A000", &["mixed = '5'", "mixed > 'a'", "misfit > 1", "misfit IS NOT NULL"]),
            ("42804", &["gold = '1'", "\"Host\" = 1", "gold", "later IN (1, 'a')", "event_type = 1"]),
            ("42703", &["Host = 'a'", "host = 'a'", "\"GOLD\" = 1", "Later = 1"]),
            ("22023", &["event_type = 'a' AND event_type = 'b'"]),
            ("42601", &["gold = 1 gold", "gold ="]),
        ] {
            for condition in conditions {
                assert_eq!(converted(condition).map_err(|error| error.code), Err(code), "{condition}");
            }
        }
    }
}
