//! Computes the columns that a rollup with expressions folds from the columns of a scan.
//!
//! An expression is evaluated only for the events that pass the predicates before it, so `WHERE` can guard a cast.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, UInt32Array, new_null_array},
    compute::{CastOptions, cast, cast_with_options, concat, take},
    datatypes::{DataType, Float64Type},
    record_batch::{RecordBatch, RecordBatchOptions},
};

use super::{Computed, DATA_EXCEPTION, Expression, Program, TEXT_BYTES_MAX, code_number};
use crate::{
    Error, Result,
    rollup::{Definition, Operand},
    scan::Column,
};

/// The mapping from a scan's columns to those of one rollup.
pub(in crate::features::rollup) struct Projection {
    /// For each of the rollup's columns, its index in the scan, or `None` if it is computed.
    scanned: Vec<Option<usize>>,
    /// The expressions, those of predicates first.
    steps: Vec<Step>,
}

struct Step {
    program: Arc<dyn Program>,
    /// The inputs, and their indexes in the scan.
    columns: Vec<Column>,
    inputs: Vec<usize>,
    data_type: DataType,
    is_predicate: bool,
    /// The indexes of the value and of the failure among the rollup's columns.
    value: Option<usize>,
    failure: Option<usize>,
}

impl Projection {
    /// Compiles the expressions of a rollup that folds the columns `own`, and adds the columns that it needs to `scan`.
    pub(in crate::features::rollup) fn new(
        definition: &Definition,
        own: &[Column],
        scan: &mut Vec<Column>,
    ) -> Result<Self> {
        let mut scan_index = |column: &Column| {
            scan.iter().position(|existing| existing == column).unwrap_or_else(|| {
                scan.push(column.clone());
                scan.len() - 1
            })
        };
        let own_index = |computed: Computed| {
            let wanted = computed.column();
            own.iter().position(|column| *column == wanted)
        };
        let mut steps = Vec::new();
        for (_, expression) in definition.failure_parts() {
            let columns: Vec<_> = expression.inputs.iter().map(|(_, column)| column.clone()).collect();
            steps.push(Step {
                program: compile(definition, expression)?,
                inputs: columns.iter().map(&mut scan_index).collect(),
                columns,
                data_type: Operand::Computed(Computed::Value(expression.clone())).data_type(),
                is_predicate: definition
                    .predicates
                    .iter()
                    .any(|predicate| predicate.operand.expression() == Some(expression)),
                value: own_index(Computed::Value(expression.clone())),
                failure: own_index(Computed::Failure(expression.clone())),
            });
        }
        let is_computed =
            |position: usize| steps.iter().any(|step| [step.value, step.failure].contains(&Some(position)));
        let scanned =
            own.iter().enumerate().map(|(position, column)| (!is_computed(position)).then(|| scan_index(column)));
        let scanned = scanned.collect();
        Ok(Self { scanned, steps })
    }

    /// Returns the rollup's columns for a batch of the scan. `mask` selects events by the columns that are not
    /// computed.
    pub(in crate::features::rollup) fn apply(
        &self,
        batch: &RecordBatch,
        mask: impl FnOnce(&[ArrayRef]) -> Result<Option<BooleanArray>>,
    ) -> Result<Vec<ArrayRef>> {
        let count = batch.num_rows();
        let nulls = new_null_array(&DataType::Int64, batch.num_rows());
        let column = |position: &Option<usize>| position.map_or(&nulls, |position| batch.column(position)).clone();
        let mut columns: Vec<ArrayRef> = self.scanned.iter().map(column).collect();
        let mask = mask(&columns)?;
        // The events that are still to be evaluated, and those for which a predicate has failed.
        let mut rows: Vec<usize> = (0..count).filter(|row| mask.as_ref().is_none_or(|mask| mask.value(*row))).collect();
        let mut is_undecided = vec![false; count];
        for step in &self.steps {
            let (mut values, failures) = step.evaluate(batch, &rows)?;
            if let Some(holds) = values.as_boolean_opt().filter(|_| step.is_predicate) {
                let holds = |row: usize| holds.is_valid(row) && holds.value(row);
                rows.iter().for_each(|row| is_undecided[*row] = failures.is_valid(*row));
                rows.retain(|row| holds(*row));
                // An event whose predicate fails is counted, so that its cell records the failure.
                let counted: Vec<bool> = (0..count).map(|row| holds(row) || is_undecided[row]).collect();
                values = Arc::new(BooleanArray::from(counted));
            }
            for (position, array) in [(step.value, values), (step.failure, Arc::new(failures) as ArrayRef)] {
                if let Some(position) = position {
                    columns[position] = array;
                }
            }
        }
        Ok(columns)
    }
}

fn compile(definition: &Definition, expression: &Expression) -> Result<Arc<dyn Program>> {
    expression.compile().map_err(|reason| Error::Expression {
        code: "55000",
        message: format!("cannot compile {} in rollup {:?}: {reason}", expression.sql, definition.name),
    })
}

impl Step {
    /// Returns the values and the failures of all events of a batch. Both are null except in `rows`.
    fn evaluate(&self, batch: &RecordBatch, rows: &[usize]) -> Result<(ArrayRef, Int64Array)> {
        let selected = UInt32Array::from_iter_values(rows.iter().map(|row| *row as u32));
        let inputs = self.inputs.iter().map(|position| take(batch.column(*position).as_ref(), &selected, None));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        let inputs = RecordBatch::try_new_with_options(Column::schema(&self.columns), inputs, &options)?;
        let (mut pieces, mut failures) = (Vec::new(), vec![None; batch.num_rows()]);
        let mut positions = vec![None; batch.num_rows()];
        let mut taken = 0_u32;
        // A range that fails is halved until the failing events are isolated.
        let mut ranges: Vec<_> = Some(0..rows.len()).into_iter().filter(|range| !range.is_empty()).collect();
        while let Some(range) = ranges.pop() {
            let values = self.program.evaluate(&inputs.slice(range.start, range.len()));
            match values.and_then(|values| converted(&values, &self.data_type)) {
                Ok(values) => {
                    for row in &rows[range] {
                        positions[*row] = Some(taken);
                        taken += 1;
                    }
                    pieces.push(values);
                }
                Err(code) if range.len() == 1 => failures[rows[range.start]] = Some(code_number(code)),
                Err(_) => {
                    let middle = range.start + range.len() / 2;
                    ranges.extend([middle..range.end, range.start..middle]);
                }
            }
        }
        let pieces: Vec<&dyn Array> = pieces.iter().map(|piece| piece.as_ref()).collect();
        let values = match pieces.is_empty() {
            true => new_null_array(&self.data_type, batch.num_rows()),
            false => take(concat(&pieces)?.as_ref(), &UInt32Array::from(positions), None)?,
        };
        Ok((values, Int64Array::from(failures)))
    }
}

/// Converts results to the type that cells store. Returns a SQLSTATE if a cell cannot hold one of them.
fn converted(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, &'static str> {
    let from = values.data_type();
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    // Arrow converts a decimal to a float by dividing two rounded floats, which can turn 199 into 198.99999999999997.
    let source = match from {
        DataType::Decimal128(..) | DataType::Decimal256(..) if *to == DataType::Float64 => {
            cast(values, &DataType::Utf8).map_err(|_| DATA_EXCEPTION)?
        }
        _ => values.clone(),
    };
    let result = cast_with_options(&source, to, &strict).map_err(|_| "22003")?;
    let failure = match to {
        DataType::Float64 => {
            result.as_primitive::<Float64Type>().iter().flatten().any(|value| !value.is_finite()).then_some("22003")
        }
        DataType::Utf8View => {
            result.as_string_view().iter().flatten().any(|text| text.len() > TEXT_BYTES_MAX).then_some("54000")
        }
        DataType::Timestamp(..) => {
            (!cast(&result, from).is_ok_and(|back| back.to_data() == values.to_data())).then_some("22008")
        }
        _ => None,
    };
    failure.map_or(Ok(result), Err)
}
