//! `"analysis.relevant"(condition)`: a filter that a scan may apply only approximately.
//!
//! An aggregate of this module ignores the events that meet none of its conditions, so filtering them out only saves
//! time. Once the scan has narrowed the event types, an exact filter would evaluate every condition a second time, and
//! copy most rows. The table `events` therefore consumes this call, and DataFusion does not apply it again.

use arrow::datatypes::DataType;
use datafusion::{
    common::internal_err,
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        simplify::{ExprSimplifyResult, SimplifyContext},
    },
};

use crate::optimizer::pushdown;

const NAME: &str = "analysis.relevant";

/// Creates the function, which returns its argument.
pub(super) fn function() -> ScalarUDF {
    ScalarUDF::new_from_impl(Relevant { signature: Signature::exact(vec![DataType::Boolean], Volatility::Immutable) })
}

/// Returns the condition if `filter` is a call of the function.
pub(crate) fn approximate_condition(filter: &Expr) -> Option<&Expr> {
    match filter {
        Expr::ScalarFunction(call) if call.func.name() == NAME => call.args.first(),
        _ => None,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Relevant {
    signature: Signature,
}

impl ScalarUDFImpl for Relevant {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let Some(condition) = args.args.pop() else { return internal_err!("{NAME} has no argument") };
        Ok(condition)
    }

    /// Makes the condition an ordinary filter, unless it will reach the scan and narrow the event types there.
    fn simplify(&self, mut args: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let reaches_scan =
            args.iter().all(|condition| !condition.is_volatile() && !condition.contains_scalar_subquery());
        if args.len() != 1 || (reaches_scan && pushdown::event_filter(&args).event_types.is_some()) {
            return Ok(ExprSimplifyResult::Original(args));
        }
        Ok(ExprSimplifyResult::Simplified(args.remove(0)))
    }
}
