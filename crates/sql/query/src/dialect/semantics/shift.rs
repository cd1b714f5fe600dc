//! `lag` and `lead` with an offset or a default that differs between rows. DataFusion accepts only constants.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, new_null_array},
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

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }
}

impl PartitionEvaluator for Shift {
    fn evaluate_all(&mut self, args: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        // The positions of the arrays from which a result is taken.
        const VALUES: usize = 0;
        const DEFAULTS: usize = 1;
        const NULLS: usize = 2;

        let nulls = new_null_array(args[0].data_type(), rows);
        let defaults = args.get(2).unwrap_or(&nulls);
        let offsets = cast(args[1].as_ref(), &DataType::Int64)?;
        let direction: i128 = if self.is_lead { 1 } else { -1 };
        let source = |(row, offset): (usize, Option<i64>)| {
            let Some(offset) = offset else { return (NULLS, row) };
            match usize::try_from(row as i128 + direction * i128::from(offset)) {
                Ok(other) if other < rows => (VALUES, other),
                _ => (DEFAULTS, row),
            }
        };
        let sources: Vec<(usize, usize)> = offsets.as_primitive::<Int64Type>().iter().enumerate().map(source).collect();
        Ok(interleave(&[args[0].as_ref(), defaults.as_ref(), nulls.as_ref()], &sources)?)
    }
}
