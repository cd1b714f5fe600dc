//! Operands that are SQL expressions over an event.
//!
//! A definition stores an expression's text, its input columns and its result type. This crate has no SQL engine, so
//! the process [`install`]s a [`Compiler`].
//!
//! An expression can fail for an event, as `'abc'::int` does. Folding then continues, and the event's cell records the
//! failure in a hidden part: the count and the sum of the failures' SQLSTATEs. That part merges and subtracts like any
//! other sum. Reading the cell fails, as the query on the raw events would (P7, never silently wrong). The exception is
//! a mistyped value in a group or in an aggregate's argument: it is null, and the reader gets the count for a warning.

pub(super) mod projection;

use std::sync::{Arc, OnceLock};

use arrow::{array::ArrayRef, datatypes::DataType, record_batch::RecordBatch};
use galoo_proto::rollup::{self, PropertyType};

use super::{
    Definition, Operand,
    aggregate::{accumulator::Accumulator, cell::Cell},
    definition::Part,
};
use crate::{Error, Result, properties::ColumnType, scan::Column};

/// The maximum size of an expression's text result.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

/// The SQLSTATE of a failure that has no more specific one.
pub const DATA_EXCEPTION: &str = "22000";

/// The SQLSTATE of a value that a cast cannot convert.
const MISTYPED: &str = "22P02";

/// The causes that an error message names, by SQLSTATE.
const CAUSES: [(&str, &str); 7] = [
    (MISTYPED, "invalid input syntax"),
    ("22003", "value out of range"),
    ("22007", "invalid input syntax for a date or time"),
    ("22008", "date or time out of range"),
    ("22012", "division by zero"),
    ("22023", "invalid parameter value"),
    ("54000", "value too long"),
];

/// A compiled expression.
pub trait Program: Send + Sync {
    /// Returns the type of the result.
    fn data_type(&self) -> DataType;

    /// Evaluates the expression for a batch of its inputs. Returns the SQLSTATE if it fails for any row.
    fn evaluate(&self, inputs: &RecordBatch) -> Result<ArrayRef, &'static str>;
}

/// Compiles SQL expressions.
pub trait Compiler: Send + Sync {
    /// Compiles `sql`, whose column names refer to `inputs`. Returns the reason if it is invalid.
    fn compile(&self, sql: &str, inputs: &[(String, Column)]) -> Result<Arc<dyn Program>, String>;

    /// Returns the properties that `sql` uses as numbers or casts to numbers.
    fn numeric_inputs(&self, sql: &str) -> Vec<String>;
}

static COMPILER: OnceLock<Box<dyn Compiler>> = OnceLock::new();

/// Sets the compiler of this process, unless it has one. Without a compiler, folding a rollup with expressions fails.
pub fn install(compiler: impl FnOnce() -> Box<dyn Compiler>) {
    COMPILER.get_or_init(compiler);
}

/// An expression over the columns of one event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Expression {
    sql: String,
    /// The columns that the expression reads, by SQL name.
    inputs: Vec<(String, Column)>,
    /// The type of the result, or `None` for a timestamp.
    column_type: Option<ColumnType>,
}

/// An operand that is computed from an expression.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Computed {
    /// The expression's value, which is null if it fails.
    Value(Arc<Expression>),
    /// The SQLSTATE of the expression's failure as a number, which is null if it succeeds.
    Failure(Arc<Expression>),
}

impl Computed {
    pub(super) fn column_type(&self) -> Option<ColumnType> {
        match self {
            Self::Value(expression) => expression.column_type,
            Self::Failure(_) => Some(ColumnType::Int),
        }
    }

    /// Returns a column that identifies the operand within a fold. It is never scanned ([`projection`]).
    pub(super) fn column(&self) -> Column {
        Column::Property { name: format!("\0{self:?}"), column_type: self.column_type().unwrap_or(ColumnType::Int) }
    }
}

impl Expression {
    /// Parses a stored expression.
    pub(super) fn parse(found: &rollup::Expression) -> Self {
        let input = |input: &rollup::ExpressionInput| {
            let column = match (&input.property, input.name.as_str()) {
                (Some(declared), _) => {
                    Column::Property { name: declared.name.clone(), column_type: column_type(declared.r#type()) }
                }
                (None, "player_id") => Column::PlayerId,
                (None, "event_time") => Column::EventTime,
                (None, "event_type") => Column::EventType,
                (None, "seq") => Column::Seq,
                (None, "ingest_time") => Column::IngestTime,
                (None, _) => Column::Properties,
            };
            (input.name.clone(), column)
        };
        let column_type = (!found.is_time).then(|| column_type(found.r#type()));
        Self { sql: found.sql.clone(), inputs: found.inputs.iter().map(input).collect(), column_type }
    }

    /// Iterates over the properties that the expression reads, with their types.
    pub(super) fn properties(&self) -> impl Iterator<Item = (&str, ColumnType)> {
        self.inputs.iter().filter_map(|(_, column)| match column {
            Column::Property { name, column_type } => Some((name.as_str(), *column_type)),
            _ => None,
        })
    }

    pub(super) fn sql(&self) -> &str {
        &self.sql
    }

    /// Returns whether the expression reads a column.
    pub(super) fn reads(&self, column: &Column) -> bool {
        self.inputs.iter().any(|(_, input)| input == column)
    }

    fn compile(&self) -> Result<Arc<dyn Program>, String> {
        COMPILER.get().ok_or("the SQL engine is not running")?.compile(&self.sql, &self.inputs)
    }
}

pub(super) fn column_type(stored: PropertyType) -> ColumnType {
    match stored {
        PropertyType::Bool => ColumnType::Bool,
        PropertyType::Int => ColumnType::Int,
        PropertyType::Decimal => ColumnType::Decimal,
        PropertyType::Float => ColumnType::Float,
        PropertyType::Text => ColumnType::Text,
    }
}

/// Returns the stored form of a column type.
pub fn stored_type(column_type: ColumnType) -> PropertyType {
    match column_type {
        ColumnType::Bool => PropertyType::Bool,
        ColumnType::Int => PropertyType::Int,
        ColumnType::Decimal => PropertyType::Decimal,
        ColumnType::Float => PropertyType::Float,
        ColumnType::Text => PropertyType::Text,
    }
}

/// Compiles a stored expression.
pub fn compile(stored: &rollup::Expression) -> Result<Arc<dyn Program>, String> {
    Expression::parse(stored).compile()
}

/// Sets the result type of a stored expression from its text and inputs. Returns the reason if a rollup cannot use it.
pub fn infer_type(stored: &mut rollup::Expression) -> Result<(), String> {
    let data_type = compile(stored)?.data_type();
    stored.is_time = matches!(data_type, DataType::Timestamp(_, None));
    stored.set_type(match data_type {
        DataType::Boolean => PropertyType::Bool,
        DataType::Timestamp(_, None) => PropertyType::Int,
        DataType::Decimal128(_, 0) | DataType::Decimal256(_, 0) => PropertyType::Decimal,
        other if other.is_integer() => PropertyType::Int,
        other if other.is_numeric() => PropertyType::Float,
        other if other.is_string() => PropertyType::Text,
        _ => return Err("its result must be a number, text, boolean or timestamp without time zone".to_owned()),
    });
    Ok(())
}

/// Returns the number under which cells record a SQLSTATE.
fn code_number(code: &str) -> i64 {
    i64::from_str_radix(code, 36).unwrap_or_default()
}

impl Operand {
    /// Returns the expression whose value the operand is.
    pub(super) fn expression(&self) -> Option<&Arc<Expression>> {
        if let Self::Computed(Computed::Value(expression)) = self { Some(expression) } else { None }
    }
}

impl Definition {
    /// Returns whether any group, predicate or aggregate is an expression.
    pub fn has_expressions(&self) -> bool {
        self.failure_parts().next().is_some()
    }

    /// Returns the properties that an expression uses as numbers or casts to numbers.
    pub(super) fn numeric_inputs(&self) -> Vec<String> {
        let Some(compiler) = COMPILER.get() else { return Vec::new() };
        self.failure_parts().flat_map(|(_, expression)| compiler.numeric_inputs(&expression.sql)).collect()
    }

    /// Appends the hidden part that records the failures of each expression, those of predicates first.
    pub(super) fn add_failure_parts(&mut self) {
        let operands = self.row_operands().chain(self.parts.iter().filter_map(Part::operand));
        let expressions: Vec<_> = operands.filter_map(Operand::expression).cloned().collect();
        for expression in expressions {
            let part = Part::Sum(Operand::Computed(Computed::Failure(expression)));
            if !self.parts.contains(&part) {
                self.parts.push(part);
            }
        }
    }

    /// Iterates over the operands that decide in which row an event is counted.
    fn row_operands(&self) -> impl Iterator<Item = &Operand> {
        self.predicates.iter().map(|predicate| &predicate.operand).chain(self.groups.iter().map(|group| &group.operand))
    }

    /// Iterates over the expressions, each with the index of the part that records its failures.
    pub(super) fn failure_parts(&self) -> impl Iterator<Item = (usize, &Arc<Expression>)> {
        self.parts.iter().enumerate().filter_map(|(position, part)| match part {
            Part::Sum(Operand::Computed(Computed::Failure(expression))) => Some((position, expression)),
            _ => None,
        })
    }

    /// Fails if a cell has an event for which a predicate, a group or one of `aggregates` failed. `None` stands for all
    /// aggregates. Mistyped values outside predicates are not an error: their number is returned.
    pub(super) fn check_cell(&self, cell: &Cell, aggregates: Option<&[usize]>) -> Result<u64> {
        let mut mistyped = 0;
        for (position, expression) in self.failure_parts() {
            let Some(Accumulator::IntSum(count @ 1.., sum)) = cell.parts.get(position) else { continue };
            let is_it = |operand: &Operand| operand.expression() == Some(expression);
            let uses = |aggregate: &usize| {
                self.part_indexes[*aggregate].and_then(|part| self.parts[part].operand()).is_some_and(is_it)
            };
            if self.row_operands().any(is_it) || aggregates.is_none_or(|all| all.iter().any(uses)) {
                let cause = CAUSES.iter().find(|(code, _)| i128::from(code_number(code)) * i128::from(*count) == *sum);
                let (code, cause) = cause.copied().unwrap_or((DATA_EXCEPTION, "invalid data"));
                // The cell counts an event whose predicate has failed, so that event cannot be left out.
                if code == MISTYPED && !self.predicates.iter().any(|predicate| is_it(&predicate.operand)) {
                    mistyped += *count;
                    continue;
                }
                let message = format!(
                    "{cause}: {} failed for {count} of the events in a row of rollup {:?}; run it on events to see \
                     the value, then read other buckets, or create the rollup again with a CASE or WHERE that excludes it",
                    expression.sql, self.name
                );
                return Err(Error::Expression { code, message });
            }
        }
        Ok(mistyped)
    }
}
