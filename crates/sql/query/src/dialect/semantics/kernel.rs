//! The scalar function that runs a [`Routine`].
//!
//! Its first argument is the routine's text. Another node therefore needs to know only the function's name, and finds
//! the result type in the plan.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use arrow::{array::Array, datatypes::DataType};
use datafusion::{
    common::{ScalarValue, exec_err},
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
        simplify::{ExprSimplifyResult, SimplifyContext},
    },
};
use galoo_pgtypes::{
    Type,
    arrow::{Argument, Operation, Routine},
};

use super::raised;

/// The name of a call whose result is not much larger than its arguments.
pub(crate) const CALL: &str = "pg_call";
/// The name of any other call.
pub(crate) const BUILD: &str = "pg_build";

#[derive(Debug)]
struct Kernel {
    name: &'static str,
    /// The routine, or `None` if it must be parsed from the first argument.
    routine: Option<Routine>,
    returns: DataType,
    signature: Signature,
}

// The first argument identifies the routine.
impl PartialEq for Kernel {
    fn eq(&self, other: &Self) -> bool {
        (self.name, &self.returns) == (other.name, &other.returns)
    }
}

impl Eq for Kernel {}

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.returns.hash(state);
    }
}

fn function(name: &'static str, routine: Option<Routine>, returns: DataType) -> ScalarUDF {
    ScalarUDF::new_from_impl(Kernel {
        name,
        routine,
        returns,
        signature: Signature::variadic_any(Volatility::Immutable),
    })
}

/// Returns the functions that run the calls in other nodes' plans.
pub(super) fn decoders() -> [Arc<ScalarUDF>; 2] {
    [CALL, BUILD].map(|name| Arc::new(function(name, None, DataType::Null)))
}

/// Returns a call of `routine`.
pub(super) fn call(routine: Routine, args: Vec<Expr>, returns: DataType) -> Expr {
    let can_grow = matches!(&routine.operation, Operation::Function(function)
        if !["->", "->>", "#>", "#>>"].contains(&function.name) && !returns.is_primitive() && returns != DataType::Boolean);
    let args = [lit(routine.to_string())].into_iter().chain(args).collect();
    function(if can_grow { BUILD } else { CALL }, Some(routine), returns).call(args)
}

/// Returns the routine of an expression that [`call`] built.
pub(super) fn routine_of(expr: &Expr) -> Option<&Routine> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().downcast_ref::<Kernel>()?.routine.as_ref()
}

/// Evaluates a routine on constants.
pub(super) fn fold(routine: &Routine, args: &[&ScalarValue], returns: &DataType) -> Result<ScalarValue> {
    let args = args.iter().map(|value| Ok(Argument { array: value.to_array()?, is_scalar: true }));
    let result = routine.evaluate(&args.collect::<Result<Vec<_>>>()?, 1, returns).map_err(raised)?;
    ScalarValue::try_from_array(&result, 0)
}

impl ScalarUDFImpl for Kernel {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.returns.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [ColumnarValue::Scalar(text), args @ ..] = call.args.as_slice() else {
            return exec_err!("{} needs a routine", self.name);
        };
        let parsed: Routine;
        let routine = match &self.routine {
            Some(routine) => routine,
            None => {
                parsed = text.try_as_str().flatten().unwrap_or_default().parse().map_err(raised)?;
                &parsed
            }
        };
        let rows = args.iter().find_map(|arg| match arg {
            ColumnarValue::Array(array) => Some(array.len()),
            ColumnarValue::Scalar(_) => None,
        });
        // A constant call must not fail for rows that do not exist.
        let count = rows.unwrap_or(call.number_rows.min(1));
        let args = args.iter().map(|arg| match arg {
            ColumnarValue::Array(array) => Ok(Argument { array: array.clone(), is_scalar: false }),
            ColumnarValue::Scalar(value) => Ok(Argument { array: value.to_array()?, is_scalar: true }),
        });
        let returns = call.return_field.data_type();
        if count == 0 {
            return Ok(ColumnarValue::Array(arrow::array::new_empty_array(returns)));
        }
        let result = routine.evaluate(&args.collect::<Result<Vec<_>>>()?, count, returns).map_err(raised)?;
        Ok(match rows {
            Some(_) => ColumnarValue::Array(result),
            None => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
        })
    }

    /// Turns `x = ANY (constant)` into an `IN` list, which scans can use.
    fn simplify(&self, args: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if let Some(Routine { operation: Operation::Quantified(operator, is_all), arguments, .. }) = &self.routine
            && operator == if *is_all { "<>" } else { "=" }
            && !matches!(arguments.first(), Some((Type::Interval, _)))
            && let [_, value, Expr::Literal(ScalarValue::List(list), _)] = args.as_slice()
            && list.is_valid(0)
            && list.value_length(0) > 0
        {
            let elements = list.value(0);
            let elements = (0..elements.len()).map(|index| ScalarValue::try_from_array(&elements, index).map(lit));
            return Ok(ExprSimplifyResult::Simplified(
                value.clone().in_list(elements.collect::<Result<_>>()?, *is_all),
            ));
        }
        Ok(ExprSimplifyResult::Original(args))
    }
}
