//! Encodes rows and arrays as bytes, for `count(DISTINCT ...)`.
//!
//! DataFusion keeps each distinct nested value as a slice of its batch, and counts the whole batch for every slice.

use std::sync::Arc;

use arrow::{
    array::{Array, BinaryArray},
    datatypes::DataType,
    row::{RowConverter, SortField},
};
use datafusion::{
    error::Result,
    logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility},
};

/// Returns bytes that are equal for equal values, and null for null.
pub(in crate::dialect::semantics) fn distinct_key(value: Expr) -> Expr {
    ScalarUDF::new_from_impl(DistinctKey(Signature::any(1, Volatility::Immutable))).call(vec![value])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DistinctKey(Signature);

impl ScalarUDFImpl for DistinctKey {
    fn name(&self) -> &str {
        "distinct_key"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let columns = [call.args[0].to_array(call.number_rows)?];
        let values: &dyn Array = columns[0].as_ref();
        let rows = RowConverter::new(vec![SortField::new(values.data_type().clone())])?.convert_columns(&columns)?;
        let keys: BinaryArray =
            rows.iter().enumerate().map(|(at, row)| values.is_valid(at).then_some(row.data())).collect();
        Ok(ColumnarValue::Array(Arc::new(keys)))
    }
}
