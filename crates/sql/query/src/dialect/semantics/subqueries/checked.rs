//! A function that returns its first argument, or fails if its second argument is true.
//!
//! It raises the errors of a subquery in the expression that uses the result, so rows that are never used cannot fail.

use std::sync::Arc;

use arrow::{
    array::AsArray,
    datatypes::{DataType, Field, FieldRef},
};
use datafusion::{
    common::{ScalarValue, utils::take_function_args},
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
    },
};

use super::build::failure;

/// Returns `value`, whose type and metadata are those of `field`. Fails with `code` in a row where `fails` is true.
pub(super) fn checked(value: Expr, field: &Field, fails: Expr, code: &'static str, message: &'static str) -> Expr {
    let field = Arc::new(field.clone().with_nullable(true));
    let function = Checked { signature: Signature::any(2, Volatility::Immutable), field, code, message };
    ScalarUDF::new_from_impl(function).call(vec![value, fails])
}

/// Returns `value` in a form that the optimizer cannot see through.
pub(super) fn opaque(value: Expr, field: &Field) -> Expr {
    checked(value, field, lit(false), "", "")
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked {
    signature: Signature,
    field: FieldRef,
    code: &'static str,
    message: &'static str,
}

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &str {
        "subquery_value"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types.first().unwrap_or(self.field.data_type()).clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let data_type = args.arg_fields.first().unwrap_or(&self.field).data_type().clone();
        Ok(Arc::new(self.field.as_ref().clone().with_data_type(data_type)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, fails] = take_function_args(self.name(), args.args)?;
        let fails = match fails {
            ColumnarValue::Array(rows) => rows.as_boolean_opt().is_some_and(|rows| rows.true_count() > 0),
            ColumnarValue::Scalar(all) => args.number_rows > 0 && all == ScalarValue::Boolean(Some(true)),
        };
        if fails { Err(failure(self.code, self.message)) } else { Ok(value) }
    }
}
