//! Recognizes the filters on cells that an index may be able to serve.
//!
//! A condition only describes a filter. [`super::indexes`] decides whether an index has every row that can pass it.

use arrow::datatypes::DataType;
use datafusion::{
    common::ScalarValue,
    logical_expr::{
        BinaryExpr, Expr, Operator,
        expr::{InList, ScalarFunction},
        utils::split_conjunction,
    },
};
use galoo_pgtypes::{
    Type,
    arrow::{Operation, Routine},
};
use galoo_proto::{
    index::{Bound, Column},
    value::{Value, ValueKind, value::Kind},
};
use galoo_storage::properties::Kinds;

use super::StateTable;
use crate::semantics::kernel::{BUILD, CALL};

/// How an expression presents the value that an index would store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// A boolean column.
    Bool,
    /// An integer or float column.
    Number,
    /// A text column or the result of `->>`. Values other than strings appear as text too.
    Text,
    /// `lower` of such a text.
    LowerText,
    /// A number that a cast has parsed from such a text, or has rounded.
    Converted,
    /// JSON, from which a member can be selected. Its `null` is not null in SQL, so no condition tests it.
    Json,
}

/// An expression on one cell. Unless it is JSON, it is null if the cell or the member is missing.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Operand {
    pub(super) column: Column,
    /// The kinds of all values that the cell has had in the table's rows.
    pub(super) kinds: Kinds,
    pub(super) reading: Reading,
}

/// A test that fails for null. Its constants are neither null nor NaN.
#[derive(Debug)]
pub(super) enum Test {
    OneOf(Vec<Kind>),
    Above(Bound),
    Below(Bound),
    NotNull,
}

/// A test that every selected row passes.
#[derive(Debug)]
pub(super) struct Condition {
    pub(super) operand: Operand,
    pub(super) test: Test,
}

impl StateTable {
    /// Returns the conditions among the conjuncts of `filters`. Indexes have no history, so `AS OF` has none.
    pub(super) fn conditions(&self, filters: &[Expr]) -> Vec<Condition> {
        if self.as_of.is_some() {
            return Vec::new();
        }
        let conjuncts = filters.iter().flat_map(split_conjunction);
        let conditions = conjuncts.filter_map(|conjunct| self.condition(conjunct));
        // An index does not order the numeric strings of a mixed column among its numbers.
        let is_usable = |Operand { reading, kinds, .. }: &Operand| {
            *reading != Reading::Json && (*reading != Reading::Number || kinds.column_type().is_number())
        };
        conditions.filter(|condition| is_usable(&condition.operand)).collect()
    }

    fn condition(&self, filter: &Expr) -> Option<Condition> {
        let is_boolean = |expr: &Expr, value: bool| {
            let operand = self.operand(expr).filter(|operand| operand.reading == Reading::Bool)?;
            Some(Condition { operand, test: Test::OneOf(vec![Kind::Bool(value)]) })
        };
        match filter {
            // The optimizer rewrites a short IN list as an OR.
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                let mut both = self.condition(left)?;
                let other = self.condition(right).filter(|other| other.operand == both.operand)?;
                let (Test::OneOf(values), Test::OneOf(more)) = (&mut both.test, other.test) else { return None };
                values.extend(more);
                Some(both)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match left.as_literal() {
                Some(value) => self.comparison(right, op.swap()?, value),
                None => self.comparison(left, *op, right.as_literal()?),
            },
            Expr::InList(InList { expr, list, negated: false }) => {
                let operand = self.operand(expr)?;
                // Null equals nothing.
                let listed = list.iter().filter(|item| !item.as_literal().is_some_and(ScalarValue::is_null));
                let values = listed.map(|item| constant(item.as_literal()?, operand.reading));
                let test = Test::OneOf(values.collect::<Option<_>>()?);
                Some(Condition { operand, test })
            }
            Expr::IsNotNull(expr) => Some(Condition { operand: self.operand(expr)?, test: Test::NotNull }),
            // The optimizer rewrites `= true` and `= false` as the column and its negation.
            Expr::Column(_) => is_boolean(filter, true),
            Expr::IsTrue(expr) => is_boolean(expr, true),
            Expr::Not(expr) | Expr::IsFalse(expr) => is_boolean(expr, false),
            _ => None,
        }
    }

    fn comparison(&self, expr: &Expr, operator: Operator, value: &ScalarValue) -> Option<Condition> {
        let operand = self.operand(expr)?;
        let kind = constant(value, operand.reading)?;
        let exclusive = matches!(operator, Operator::Gt | Operator::Lt);
        let bound = |kind: Kind| Bound { value: Some(Value { kind: Some(kind) }), exclusive };
        let test = match operator {
            Operator::Eq => Test::OneOf(vec![kind]),
            Operator::Gt | Operator::GtEq => Test::Above(bound(kind)),
            Operator::Lt | Operator::LtEq => Test::Below(bound(kind)),
            _ => return None,
        };
        Some(Condition { operand, test })
    }

    fn operand(&self, expr: &Expr) -> Option<Operand> {
        match expr {
            Expr::Column(named) => {
                let mut cells = self.columns.iter().skip(1).zip(self.kinds.iter());
                let (cell, kinds) = cells.find(|(cell, _)| cell.name == named.name)?;
                let reading = match cell.kind() {
                    ValueKind::Bool => Reading::Bool,
                    ValueKind::Int | ValueKind::Float => Reading::Number,
                    _ => Reading::Text,
                };
                let column =
                    Column { family: cell.family.clone(), qualifier: cell.qualifier.clone(), path: Vec::new() };
                Some(Operand { column, kinds: *kinds, reading })
            }
            Expr::Cast(cast) => {
                let operand = self.operand(&cast.expr)?;
                match (operand.reading, cast.field.data_type()) {
                    (Reading::Text | Reading::LowerText | Reading::Json, to) if to.is_string() => Some(operand),
                    (Reading::Number | Reading::Converted, DataType::Float64) => {
                        Some(Operand { reading: Reading::Converted, ..operand })
                    }
                    _ => None,
                }
            }
            Expr::ScalarFunction(call) => self.called_operand(call),
            _ => None,
        }
    }

    fn called_operand(&self, call: &ScalarFunction) -> Option<Operand> {
        let [routine, input, further @ ..] = call.args.as_slice() else { return None };
        let mut operand = self.operand(input).filter(|_| [CALL, BUILD].contains(&call.name()))?;
        let routine: Routine = text(routine)?.parse().ok()?;

        // SQL finds members in any text that is JSON, but an index looks only into JSON cells.
        let is_text = operand.reading == Reading::Text;
        let is_json_cell = is_text && operand.column.path.is_empty() && !Kinds::STRING.within(operand.kinds);
        let is_json = is_json_cell || operand.reading == Reading::Json;
        operand.reading = match (routine.operation, further) {
            (Operation::Function(function), [name]) if is_json && ["->", "->>"].contains(&function.name) => {
                operand.column.path.push(text(name)?.to_owned());
                if function.name == "->" { Reading::Json } else { Reading::Text }
            }
            (Operation::Function(function), []) if is_text && function.name == "lower" => Reading::LowerText,
            (Operation::Cast(Type::Json | Type::Jsonb), []) if is_json => Reading::Json,
            (Operation::Cast(Type::Int2 | Type::Int4 | Type::Int8 | Type::Float8 | Type::Numeric), []) if is_text => {
                Reading::Converted
            }
            _ => return None,
        };
        Some(operand)
    }
}

fn text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str().flatten()
}

/// Converts a constant that is compared with an operand. For a converted operand, it is the nearest float.
fn constant(value: &ScalarValue, reading: Reading) -> Option<Kind> {
    let decimal = |digits: String, scale: i8| format!("{digits}e{}", -i32::from(scale)).parse::<f64>().ok();
    let kind = match (reading, value) {
        (Reading::Bool, ScalarValue::Boolean(Some(value))) => Kind::Bool(*value),
        (Reading::Number, ScalarValue::Int64(Some(int))) => Kind::Int(*int),
        (Reading::Number | Reading::Converted, ScalarValue::Float64(Some(float))) => Kind::Float(*float),
        (Reading::Converted, ScalarValue::Int16(Some(int))) => Kind::Float(f64::from(*int)),
        (Reading::Converted, ScalarValue::Int32(Some(int))) => Kind::Float(f64::from(*int)),
        (Reading::Converted, ScalarValue::Int64(Some(int))) => Kind::Float(*int as f64),
        (Reading::Converted, ScalarValue::Decimal256(Some(digits), _, scale)) => {
            Kind::Float(decimal(digits.to_string(), *scale)?)
        }
        (Reading::Text | Reading::LowerText, value) => Kind::String(value.try_as_str().flatten()?.to_owned()),
        _ => return None,
    };
    // A NaN with a sign bit sorts first in a filter, and last in an index.
    if matches!(kind, Kind::Float(float) if float.is_nan()) { None } else { Some(kind) }
}
