//! Translates the groups, aggregates and predicates of a query over `events` into those of a rollup definition.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::{
    common::{Column as ColumnRef, ScalarValue},
    logical_expr::{
        BinaryExpr, Expr, Operator, SortExpr as Sort,
        expr::{AggregateFunction, InList, NullTreatment},
    },
};
use galoo_proto::rollup::{
    Aggregate, Field, Function, Group, Literal, Operand, Predicate, Property, PropertyType, Test, literal, operand,
};
use galoo_storage::{properties::ColumnType, scan};

use super::define::{DefineError, unmaintainable};
use crate::{
    EventsTable,
    dialect::{approx_quantile, number_bucket, time_bucket},
};

/// The name of DataFusion's approximate distinct count.
const APPROX_DISTINCT: &str = "approx_distinct";

/// A GROUP BY expression.
pub(super) enum GroupExpr {
    /// A time bucket of this width, in milliseconds.
    Bucket(i64),
    /// Any other group.
    Group(Group),
}

/// Analyzes expressions over `events`.
///
/// Every method fails with the reason why a rollup cannot maintain the expression. The rollup rewrite shows the reasons
/// for groups and aggregates in EXPLAIN.
pub(crate) struct ExprAnalyzer<'a>(pub(crate) &'a EventsTable);

impl ExprAnalyzer<'_> {
    pub(super) fn group(&self, expr: &Expr) -> Result<GroupExpr, DefineError> {
        let group = unaliased(expr);
        if let Some((width, time)) = time_bucket::of(group)? {
            if self.operand(time)?.column != Some(operand::Column::Field(Field::EventTime.into())) {
                return Err(unmaintainable("the time bucket must be computed from event_time"));
            }
            return Ok(GroupExpr::Bucket(width));
        }
        let ranges = number_bucket::of(group, |number| Some(self.operand_type(number).ok()?.1))?;
        let (width, over) = ranges.map_or((None, group), |(width, over)| (Some(width), over));
        Ok(GroupExpr::Group(Group { operand: Some(self.operand(over)?), width }))
    }

    /// Returns an operand and its column's type.
    fn operand_type(&self, expr: &Expr) -> Result<(Operand, DataType), DefineError> {
        let operand = self.operand(expr)?;
        let data_type = match unaliased(expr) {
            Expr::Column(column) => self.0.column(&column.name).map(scan::Column::data_type),
            _ => None,
        };
        Ok((operand, data_type.unwrap_or(DataType::Null)))
    }

    /// Translates one conjunct of a WHERE clause.
    pub(crate) fn predicates(&self, expr: &Expr) -> Result<Vec<Predicate>, DefineError> {
        let refused = || {
            unmaintainable(format!(
                "WHERE {expr} is not supported; compare columns with constants of their type using =, <>, <, <=, >, \
                 >=, IN, NOT IN, BETWEEN or IS [NOT] NULL, joined by AND"
            ))
        };
        let of = |column: &Expr, test: Test, constants: &[&Expr]| -> Result<Predicate, DefineError> {
            let (operand, data_type) = self.operand_type(column)?;
            let literals = constants.iter().map(|value| constant(value).and_then(|value| literal(value, &data_type)));
            let literals = literals.collect::<Option<Vec<_>>>().ok_or_else(refused)?;
            Ok(Predicate { operand: Some(operand), test: test.into(), literals })
        };
        let is = |column: &Expr, value: bool| of(column, Test::Is, &[&Expr::Literal(value.into(), None)]);
        Ok(match expr {
            // The optimizer rewrites a short IN list as an OR.
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                let (mut left, right) = (self.predicates(left)?, self.predicates(right)?);
                match (left.as_mut_slice(), right.as_slice()) {
                    ([first], [other])
                        if first.operand == other.operand && [first.test(), other.test()] == [Test::Is; 2] =>
                    {
                        first.literals.extend_from_slice(&other.literals);
                    }
                    _ => return Err(refused()),
                }
                left
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let (column, op, value) = match (constant(left), constant(right)) {
                    (None, Some(_)) => (left, *op, right),
                    (Some(_), None) => (right, op.swap().ok_or_else(refused)?, left),
                    _ => return Err(refused()),
                };
                let test = match op {
                    Operator::Eq => Test::Is,
                    Operator::NotEq => Test::IsNot,
                    Operator::Lt => Test::Less,
                    Operator::LtEq => Test::AtMost,
                    Operator::Gt => Test::Greater,
                    Operator::GtEq => Test::AtLeast,
                    _ => return Err(refused()),
                };
                vec![of(column, test, &[value])?]
            }
            Expr::InList(InList { expr: column, list, negated }) => {
                let test = if *negated { Test::IsNot } else { Test::Is };
                vec![of(column, test, &list.iter().collect::<Vec<_>>())?]
            }
            Expr::Between(between) if !between.negated => {
                let column = &between.expr;
                vec![of(column, Test::AtLeast, &[&between.low])?, of(column, Test::AtMost, &[&between.high])?]
            }
            Expr::IsNull(column) => vec![of(column, Test::IsNull, &[])?],
            Expr::IsNotNull(column) => vec![of(column, Test::IsNotNull, &[])?],
            Expr::Column(_) => vec![is(expr, true)?],
            Expr::Not(column) => vec![is(column, false)?],
            _ => return Err(refused()),
        })
    }

    fn operand(&self, expr: &Expr) -> Result<Operand, DefineError> {
        let Expr::Column(ColumnRef { name, .. }) = unaliased(expr) else {
            return Err(unmaintainable(format!("{expr} is computed; groups and arguments must be columns of events")));
        };
        let field = |field: Field| Operand { column: Some(operand::Column::Field(field.into())) };
        match self.0.column(name) {
            Some(scan::Column::PlayerId) => Ok(field(Field::PlayerId)),
            Some(scan::Column::EventType) => Ok(field(Field::EventType)),
            Some(scan::Column::EventTime) => Ok(field(Field::EventTime)),
            Some(scan::Column::Property { name, column_type }) => {
                let kind = match column_type {
                    ColumnType::Bool => PropertyType::Bool,
                    ColumnType::Int => PropertyType::Int,
                    ColumnType::Decimal => PropertyType::Decimal,
                    ColumnType::Float => PropertyType::Float,
                    ColumnType::Text => PropertyType::Text,
                };
                let property = Property { name: name.clone(), r#type: kind.into() };
                Ok(Operand { column: Some(operand::Column::Property(property)) })
            }
            _ => Err(unmaintainable(format!("column {name:?} is not supported in rollups"))),
        }
    }

    pub(super) fn function(&self, expr: &Expr) -> Result<Aggregate, DefineError> {
        self.function_over(expr, None)
    }

    /// Translates an aggregate. If `computed` is given, it replaces the first argument and the FILTER clause.
    pub(super) fn function_over(&self, expr: &Expr, computed: Option<Operand>) -> Result<Aggregate, DefineError> {
        let Expr::AggregateFunction(AggregateFunction { func, params }) = unaliased(expr) else {
            return Err(unmaintainable(format!("{expr} is not an aggregate")));
        };
        let in_order = matches!(func.name(), "first_value" | "last_value");
        if params.filter.is_some() && computed.is_none() {
            return Err(unmaintainable(format!("{expr} has a FILTER clause")));
        }
        if !(in_order || params.order_by.is_empty()) {
            return Err(unmaintainable(format!("{expr}: ORDER BY in an aggregate is not supported")));
        }
        if in_order && !is_by_time(&params.order_by) {
            return Err(unmaintainable(format!("{expr} requires ORDER BY event_time or ORDER BY event_time, seq")));
        }
        let is_of_players = matches!(params.args.as_slice(), [Expr::Column(column)] if column.name == "player_id");
        let mut quantile = 0.0;
        let function = match (func.name(), params.distinct) {
            ("count", false) => Function::Count,
            ("count", true) => Function::CountPlayers,
            (APPROX_DISTINCT, false) if is_of_players => Function::CountDistinct,
            (APPROX_DISTINCT, false) => Function::ApproxValues,
            ("sum", false) => Function::Sum,
            ("min", _) => Function::Min,
            ("max", _) => Function::Max,
            ("avg", false) => Function::Avg,
            ("first_value", false) => Function::First,
            ("last_value", false) => Function::Last,
            (approx_quantile::NAME, false) => Function::Quantile,
            (name, _) => {
                return Err(unmaintainable(format!(
                    "{name} is not supported; use count, sum, min, max, avg, approx_quantile, approx_distinct, \
                     first_value, last_value or count(distinct player_id)"
                )));
            }
        };
        let operand = match params.args.as_slice() {
            [_] if computed.is_some() => computed,
            // count(*) is count(1).
            [Expr::Literal(value, _)] if function == Function::Count && !value.is_null() => None,
            [expr, Expr::Literal(value, _)] if function == Function::Quantile => {
                quantile = approx_quantile::quantile(value)?;
                Some(computed.map_or_else(|| self.operand(before_float(expr)), Ok)?)
            }
            [expr] if function == Function::Avg => Some(self.operand(before_float(expr))?),
            [expr] => Some(self.operand(expr)?),
            _ => return Err(unmaintainable(format!("{expr} must have exactly one argument"))),
        };
        let skips_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
        Ok(Aggregate { function: function.into(), operand, quantile, skips_nulls })
    }
}

pub(super) fn unaliased(expr: &Expr) -> &Expr {
    match expr {
        Expr::Alias(alias) => unaliased(&alias.expr),
        other => other,
    }
}

/// Removes the cast to float that DataFusion adds to an integer argument.
fn before_float(expr: &Expr) -> &Expr {
    match expr {
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Float64 => &cast.expr,
        other => other,
    }
}

/// Returns whether the order is ascending by `event_time`, optionally followed by `seq`.
fn is_by_time(order: &[Sort]) -> bool {
    let names = order.iter().map(|sort| match &sort.expr {
        Expr::Column(column) if sort.asc => column.name.as_str(),
        _ => "",
    });
    let names: Vec<_> = names.collect();
    matches!(names.as_slice(), ["event_time"] | ["event_time", "seq"])
}

fn constant(expr: &Expr) -> Option<&ScalarValue> {
    match expr {
        Expr::Literal(value, _) if !value.is_null() => Some(value),
        _ => None,
    }
}

/// Converts a constant to a literal of a column's type, if the conversion is lossless.
fn literal(value: &ScalarValue, data_type: &DataType) -> Option<Literal> {
    let is_text = |data_type: &DataType| data_type.is_string();
    let is_time = matches!(data_type, DataType::Timestamp(..));
    let cast = value.cast_to(data_type).ok()?;
    // A string is a valid time only if it has no precision below a millisecond. No other conversion to or from a string
    // is allowed.
    let nanoseconds = DataType::Timestamp(TimeUnit::Nanosecond, None);
    let is_same = is_time
        && is_text(&value.data_type())
        && cast.cast_to(&nanoseconds).ok()? == value.cast_to(&nanoseconds).ok()?
        || !(is_time && is_text(&value.data_type()))
            && is_text(data_type) == is_text(&value.data_type())
            && cast.cast_to(&value.data_type()).ok()? == *value;
    let kind = match cast {
        ScalarValue::Boolean(Some(value)) => literal::Kind::Bool(value),
        ScalarValue::Int64(Some(value)) | ScalarValue::TimestampMillisecond(Some(value), _) => {
            literal::Kind::Int(value)
        }
        ScalarValue::Float64(Some(value)) => literal::Kind::Float(value),
        other => literal::Kind::Text(other.try_as_str().flatten()?.to_owned()),
    };
    is_same.then_some(Literal { kind: Some(kind) })
}
