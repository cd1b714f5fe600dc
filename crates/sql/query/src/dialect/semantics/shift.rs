//! `lag` and `lead` with an offset that may be null, with an offset or a default that differs between rows, or with
//! `IGNORE NULLS` and an offset.
//!
//! DataFusion accepts only constants, takes a null offset for 1, and loses count of the nulls if it looks more than one
//! value ahead.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, new_null_array},
    compute::{cast, interleave},
    datatypes::{DataType, Field, FieldRef, Int64Type},
};
use datafusion::{
    error::Result,
    logical_expr::{
        PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl,
        function::{PartitionEvaluatorArgs, WindowUDFFieldArgs},
    },
};

/// Returns the function. Its arguments are the value, the offset, and optionally a default of the value's type.
pub(super) fn function(is_lead: bool) -> Arc<WindowUDF> {
    Arc::new(WindowUDF::new_from_impl(Shift { is_lead, signature: Signature::variadic_any(Volatility::Immutable) }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Shift {
    is_lead: bool,
    signature: Signature,
}

impl WindowUDFImpl for Shift {
    fn name(&self) -> &str {
        if self.is_lead { "lead_by_row" } else { "lag_by_row" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        let data_type = args.get_input_field(0).map_or(DataType::Null, |value| value.data_type().clone());
        Ok(Arc::new(Field::new(args.name(), data_type, true)))
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Evaluator { is_lead: self.is_lead, ignores_nulls: args.ignore_nulls() }))
    }
}

#[derive(Debug)]
struct Evaluator {
    is_lead: bool,
    ignores_nulls: bool,
}

impl PartitionEvaluator for Evaluator {
    fn evaluate_all(&mut self, args: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        // The positions of the arrays from which a result is taken.
        const VALUES: usize = 0;
        const DEFAULTS: usize = 1;
        const NULLS: usize = 2;

        let nulls = new_null_array(args[0].data_type(), rows);
        let defaults = args.get(2).unwrap_or(&nulls);
        let offsets = cast(args[1].as_ref(), &DataType::Int64)?;
        let direction: i128 = if self.is_lead { 1 } else { -1 };
        let ignored = args[0].logical_nulls().filter(|_| self.ignores_nulls);
        let counted: Vec<usize> = ignored.map_or_else(|| (0..rows).collect(), |nulls| nulls.valid_indices().collect());
        let source = |(row, offset): (usize, Option<i64>)| {
            let Some(offset) = offset else { return (NULLS, row) };
            let position = match direction * i128::from(offset) {
                0 => return (VALUES, row),
                ahead @ 1.. => counted.partition_point(|other| *other <= row) as i128 + ahead - 1,
                back => counted.partition_point(|other| *other < row) as i128 + back,
            };
            let other = usize::try_from(position).ok().and_then(|position| counted.get(position));
            other.map_or((DEFAULTS, row), |other| (VALUES, *other))
        };
        let sources: Vec<(usize, usize)> = offsets.as_primitive::<Int64Type>().iter().enumerate().map(source).collect();
        Ok(interleave(&[args[0].as_ref(), defaults.as_ref(), nulls.as_ref()], &sources)?)
    }
}
