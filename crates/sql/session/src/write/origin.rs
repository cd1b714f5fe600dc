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

use std::ops::ControlFlow;

use datafusion::{
    arrow::datatypes::Schema,
    sql::sqlparser::ast::{
        BinaryOperator, CaseWhen, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments,
        helpers::attached_token::AttachedToken,
    },
};
use galoo_query::{
    property_name, spelled,
    visit::{visit_expressions, visit_expressions_mut},
};

use crate::trees::{self, nested};

/// Maximum nesting of parentheses and choices that is followed. A deeper expression counts as computed.
const DEPTH_MAX: usize = 32;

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
    /// The expression for an event's index in `origins`.
    pub(super) selector: Expr,
    /// The properties of the updated event that the expression names, also in conditions.
    pub(super) reads: Vec<String>,
}

impl Trace {
    /// Traces an expression over the table `alias`, which has the columns `schema`.
    pub(super) fn of(mut expr: Expr, alias: &str, schema: &Schema) -> Self {
        let mut is_random = false;
        let _ = visit_expressions_mut(&mut expr, |part| {
            trees::qualify_subscripted(part);
            is_random |= call(part, "random").is_some();
            ControlFlow::<()>::Continue(())
        });

        // The selector would draw other random numbers than the expression.
        let mut tracer = Tracer { alias, schema, origins: Vec::new() };
        let selector = if is_random { tracer.computed(&expr) } else { tracer.selector(&expr, 0) };

        let own = tracer.mentions(&expr).into_iter().filter(|(_, is_own)| *is_own);
        Self { reads: own.map(|(name, _)| name).collect(), origins: tracer.origins, selector }
    }
}

struct Tracer<'a> {
    alias: &'a str,
    schema: &'a Schema,
    origins: Vec<Origin>,
}

impl Tracer<'_> {
    /// Adds the origins of an expression, and returns its selector.
    fn selector(&mut self, expr: &Expr, depth: usize) -> Expr {
        if depth > DEPTH_MAX {
            return self.computed(expr);
        }
        if let Some(property) = self.property(expr) {
            return self.add(Origin::Stored(vec![property]));
        }
        if let Expr::Nested(inner) = expr {
            return self.selector(inner, depth + 1);
        }

        if let Expr::Case { operand, conditions, else_result, case_token: _, end_token: _ } = expr {
            let branch = |when: &CaseWhen| (when.condition.clone(), self.selector(&when.result, depth + 1));
            let branches = conditions.iter().map(branch).collect();
            let otherwise = match else_result {
                Some(result) => self.selector(result, depth + 1),
                None => self.add(Origin::Computed(Vec::new())),
            };
            return case(operand.clone(), branches, otherwise);
        }

        let is_not_null = |operand: &Expr| Expr::IsNotNull(Box::new(nested(operand.clone())));
        if let Some(arguments) = call(expr, "coalesce") {
            let branches = arguments.iter().map(|argument| (is_not_null(argument), self.selector(argument, depth + 1)));
            let branches = branches.collect();
            // A column that reads as null may still have a value that does not fit it.
            let properties = arguments.iter().filter_map(|argument| self.property(argument)).collect();
            return case(None, branches, self.add(Origin::Stored(properties)));
        }

        if let Some(&[first, _]) = call(expr, "nullif").as_deref() {
            let is_null = Expr::IsNull(Box::new(nested(first.clone())));
            let is_first = trees::binary(is_null, BinaryOperator::Or, is_not_null(expr));
            let branches = vec![(is_first, self.selector(first, depth + 1))];
            return case(None, branches, self.add(Origin::Computed(Vec::new())));
        }
        self.computed(expr)
    }

    fn add(&mut self, origin: Origin) -> Expr {
        self.origins.push(origin);
        trees::number(self.origins.len() - 1)
    }

    fn computed(&mut self, expr: &Expr) -> Expr {
        let properties = self.mentions(expr).into_iter().map(|(name, _)| name).collect();
        self.add(Origin::Computed(properties))
    }

    /// If an expression is the column of a property, returns the property, and whether its qualifier allows that it
    /// belongs to the updated event.
    fn column(&self, expr: &Expr) -> Option<(String, bool)> {
        let (column, is_own) = match expr {
            // sqlparser reads the other keywords that are values as calls.
            Expr::Identifier(name) if name.quote_style.is_none() && spelled(name) == "current_role" => return None,
            Expr::Identifier(name) => (spelled(name), true),
            Expr::CompoundIdentifier(parts) => {
                let [table, name] = parts.last_chunk()?;
                (spelled(name), spelled(table) == self.alias)
            }
            _ => return None,
        };
        self.schema.column_with_name(&column)?;
        Some((property_name(&column)?.to_owned(), is_own))
    }

    /// Returns the property of the updated event that an expression consists of.
    fn property(&self, expr: &Expr) -> Option<String> {
        self.column(expr).filter(|(_, is_own)| *is_own).map(|(property, _)| property)
    }

    /// Returns the result of [`Self::column`] for each name in an expression.
    fn mentions(&self, expr: &Expr) -> Vec<(String, bool)> {
        let mut found = Vec::new();
        let _ = visit_expressions(expr, |part| {
            found.extend(self.column(part));
            ControlFlow::<()>::Continue(())
        });
        found
    }
}

/// Returns `CASE` with branches of a condition and a result.
fn case(operand: Option<Box<Expr>>, branches: Vec<(Expr, Expr)>, otherwise: Expr) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand,
        conditions: branches.into_iter().map(|(condition, result)| CaseWhen { condition, result }).collect(),
        else_result: Some(Box::new(otherwise)),
    }
}

/// Returns the arguments of an expression that is a call of `function`.
fn call<'a>(expr: &'a Expr, function: &str) -> Option<Vec<&'a Expr>> {
    let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = expr else { return None };
    name.0.last()?.as_ident().filter(|name| spelled(name) == function)?;
    let unnamed = |argument: &'a FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    };
    list.args.iter().map(unnamed).collect()
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{DataType, Field};

    use super::*;

    fn trace(expression: &str) -> Trace {
        let fields = ["a", "b", "user", "seq", "prop.seq"].map(|name| Field::new(name, DataType::Utf8, true));
        Trace::of(crate::parse::expression(expression), "e", &Schema::new(fields.to_vec()))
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
        assert_eq!(trace("other.a + e.b + a(1) + other.a[1]").reads, ["b"]);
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
            ("nullif(a, 7)", "case when (a) is null or (nullif(a, 7)) is not null then 0 else 1 end"),
        ] {
            assert_eq!(trace(expression).selector.to_string().to_lowercase(), selector);
        }
    }
}
