//! Guards for scalar functions and for the operands of operators.

use std::{
    hash::{Hash, Hasher},
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::AtomicUsize},
};

use arrow::{
    array::Array,
    compute::concat,
    datatypes::{DataType, FieldRef},
};
use datafusion::{
    common::{exec_err, internal_err},
    config::ConfigOptions,
    error::Result,
    logical_expr::{
        ColumnarValue, Documentation, Expr, ExpressionPlacement, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
        ScalarUDFImpl, Signature, Volatility,
        expr::ScalarFunction,
        interval_arithmetic::Interval,
        preimage::PreimageResult,
        simplify::{ExprSimplifyResult, SimplifyContext},
        sort_properties::{ExprProperties, SortProperties},
    },
};

use super::{
    BATCH_BYTES_MAX, Budget, PATTERN_BYTES_MAX, VALUE_BYTES_MAX, at_most, check_type, fits,
    growth::{Arguments, Growth},
    size,
};

/// Functions that DataFusion's optimizer recognizes by their Rust type, which a guard would hide. None of them copies
/// its arguments.
const UNGUARDED: [&str; 3] = ["get_field", "log", "power"];
/// Maximum length of the type name of `arrow_cast`, which Arrow parses recursively.
const TYPE_NAME_BYTES_MAX: usize = 1_024;
/// The size up to which a constant can be copied into every row of a batch without a check.
pub(super) const SMALL_BYTES_MAX: usize = 4 << 10;

/// One expression's part of a [`Budget`]. All charges are equal, so that guards do not make equal expressions differ.
#[derive(Debug)]
struct Charge {
    /// `None` for a function in a session's registry, which all statements share.
    budget: Option<Budget>,
    bytes: AtomicUsize,
}

impl Charge {
    fn new(budget: Option<&Budget>) -> Self {
        Self { budget: budget.cloned(), bytes: AtomicUsize::new(0) }
    }

    /// Replaces the expression's charge, and fails if the statement is over its budget.
    fn set(&self, bytes: usize) -> Result<()> {
        fits(bytes, BATCH_BYTES_MAX, "the values computed for one batch of rows")?;
        let Some(budget) = &self.budget else { return Ok(()) };
        budget.replace_computed(&self.bytes, bytes)
    }
}

impl PartialEq for Charge {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Charge {}

impl Hash for Charge {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Returns whether a function takes the name of an Arrow type as an argument.
pub(super) fn parses_type(name: &str) -> bool {
    ["arrow_cast", "arrow_try_cast"].contains(&name)
}

/// Returns a function that has the name and the results of `function`, but fails instead of building a value that is
/// too large or panicking. Replaces any guard that the function already has.
pub(crate) fn guarded(function: &Arc<ScalarUDF>, budget: Option<&Budget>) -> Arc<ScalarUDF> {
    if UNGUARDED.contains(&function.name()) {
        return function.clone();
    }
    Arc::new(ScalarUDF::new_from_impl(Guarded { function: unguarded(function), charge: Charge::new(budget) }))
}

fn unguarded(function: &Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    function.inner().downcast_ref::<Guarded>().map_or(function, |guard| &guard.function).clone()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Guarded {
    function: Arc<ScalarUDF>,
    charge: Charge,
}

impl Guarded {
    fn inner(&self) -> &dyn ScalarUDFImpl {
        self.function.inner().as_ref()
    }

    fn call(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = catch_unwind(AssertUnwindSafe(|| self.inner().invoke_with_args(args)));
        result.unwrap_or_else(|_| exec_err!("internal error: function {} panicked", self.name()))
    }

    /// Divides `rows` into ranges whose estimates are within the value limit, and appends them to `slices`.
    fn divide(&self, args: &Arguments, rows: Range<usize>, slices: &mut Vec<Range<usize>>) -> Result<()> {
        let bytes = Growth::of(self.name()).estimate(args, rows.clone());
        if bytes > VALUE_BYTES_MAX && rows.len() > 1 {
            let middle = rows.start + rows.len() / 2;
            self.divide(args, rows.start..middle, slices)?;
            return self.divide(args, middle..rows.end, slices);
        }
        // An aggregate can return a value above the limit. Functions that do not enlarge it may still read it.
        if bytes > VALUE_BYTES_MAX && bytes > args.largest_bytes(rows.start).saturating_add(SMALL_BYTES_MAX) {
            fits(bytes, VALUE_BYTES_MAX, &format!("the result of {}", self.name()))?;
        }
        slices.push(rows);
        Ok(())
    }

    fn call_in_slices(&self, args: &ScalarFunctionArgs, slices: Vec<Range<usize>>) -> Result<ColumnarValue> {
        let (mut parts, mut bytes) = (Vec::new(), 0_usize);
        for rows in slices {
            let slice = |value: &ColumnarValue| match value {
                ColumnarValue::Array(array) => ColumnarValue::Array(array.slice(rows.start, rows.len())),
                scalar => scalar.clone(),
            };
            let part = self.call(ScalarFunctionArgs {
                args: args.args.iter().map(slice).collect(),
                arg_fields: args.arg_fields.clone(),
                number_rows: rows.len(),
                return_field: args.return_field.clone(),
                config_options: args.config_options.clone(),
            })?;
            bytes = bytes.saturating_add(size::of_column(&part, rows.len()));
            self.charge.set(bytes)?;
            parts.push(part.into_array(rows.len())?);
        }
        let parts: Vec<&dyn Array> = parts.iter().map(|part| part.as_ref()).collect();
        Ok(ColumnarValue::Array(concat(&parts)?))
    }
}

impl ScalarUDFImpl for Guarded {
    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if let Some(pattern) = args.args.get(1).filter(|_| self.name().starts_with("regexp_")) {
            size::check_each(pattern, PATTERN_BYTES_MAX, "a pattern")?;
        }
        let (mut constant_bytes, mut array_rows) = (0, None);
        for arg in &args.args {
            match arg {
                ColumnarValue::Scalar(value) => constant_bytes += size::of_scalar(value),
                ColumnarValue::Array(array) => array_rows = Some(array.len()),
            }
        }
        let result_type = args.return_field.data_type();
        if (result_type.is_primitive() || *result_type == DataType::Boolean) && constant_bytes <= SMALL_BYTES_MAX {
            return self.call(args);
        }
        // Fail before the allocation if other expressions have already exhausted the budget.
        self.charge.set(0)?;
        // A call with only scalar arguments builds its value even for an empty batch.
        let rows = array_rows.unwrap_or(args.number_rows.max(1));
        let mut slices = Vec::new();
        self.divide(&Arguments::new(Growth::of(self.name()), &args.args)?, 0..rows, &mut slices)?;
        if slices.len() > 1 {
            return self.call_in_slices(&args, slices);
        }
        let result = self.call(args)?;
        self.charge.set(size::of_column(&result, rows))?;
        Ok(result)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        if parses_type(self.name())
            && let Some(Some(name)) = args.scalar_arguments.get(1)
        {
            at_most(size::of_scalar(name), TYPE_NAME_BYTES_MAX, "bytes in a type name")?;
        }
        let field = self.inner().return_field_from_args(args)?;
        check_type(field.data_type())?;
        Ok(field)
    }

    fn simplify(&self, mut args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        // These merge their constant arguments without a call, and so without a check.
        if ["concat", "concat_ws"].contains(&self.name()) {
            let largest = args.iter().filter_map(Expr::as_literal).map(size::of_scalar).max().unwrap_or(0);
            if largest.saturating_mul(args.len()) > SMALL_BYTES_MAX {
                return Ok(ExprSimplifyResult::Original(args));
            }
        }
        // DataFusion turns `x = ANY(ARRAY[a, b])` into `x IN (a, b)` only if it recognizes the constructor.
        if self.name() == "array_has"
            && let Some(Expr::ScalarFunction(call)) = args.first_mut()
            && call.func.name() == "make_array"
        {
            call.func = unguarded(&call.func);
        }
        Ok(match self.inner().simplify(args, info)? {
            ExprSimplifyResult::Simplified(Expr::ScalarFunction(ScalarFunction { func, args })) => {
                let func = guarded(&func, self.charge.budget.as_ref());
                ExprSimplifyResult::Simplified(Expr::ScalarFunction(ScalarFunction { func, args }))
            }
            other => other,
        })
    }

    fn with_updated_config(&self, config: &ConfigOptions) -> Option<ScalarUDF> {
        let updated = Arc::new(self.inner().with_updated_config(config)?);
        Some(Arc::unwrap_or_clone(guarded(&updated, self.charge.budget.as_ref())))
    }

    fn name(&self) -> &str {
        self.inner().name()
    }

    fn aliases(&self) -> &[String] {
        self.inner().aliases()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.inner().schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.inner().signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner().return_type(types)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner().coerce_types(types)
    }

    fn is_strict(&self) -> bool {
        self.inner().is_strict()
    }

    fn preimage(&self, args: &[Expr], literal: &Expr, info: &SimplifyContext) -> Result<PreimageResult> {
        self.inner().preimage(args, literal, info)
    }

    fn short_circuits(&self) -> bool {
        self.inner().short_circuits()
    }

    fn conditional_arguments<'a>(&self, args: &'a [Expr]) -> Option<(Vec<&'a Expr>, Vec<&'a Expr>)> {
        self.inner().conditional_arguments(args)
    }

    fn evaluate_bounds(&self, inputs: &[&Interval]) -> Result<Interval> {
        self.inner().evaluate_bounds(inputs)
    }

    fn propagate_constraints(&self, interval: &Interval, inputs: &[&Interval]) -> Result<Option<Vec<Interval>>> {
        self.inner().propagate_constraints(interval, inputs)
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        self.inner().output_ordering(inputs)
    }

    fn preserves_lex_ordering(&self, inputs: &[ExprProperties]) -> Result<bool> {
        self.inner().preserves_lex_ordering(inputs)
    }

    fn strictly_order_preserving(&self, inputs: &[ExprProperties]) -> Result<bool> {
        self.inner().strictly_order_preserving(inputs)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner().documentation()
    }

    fn placement(&self, args: &[ExpressionPlacement]) -> ExpressionPlacement {
        self.inner().placement(args)
    }
}

/// How an operator uses a value, which determines the value's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Usage {
    /// It is copied into each row of a batch.
    Copied,
    /// It is an operand of `||`.
    Concatenated,
    /// It is compiled as a pattern.
    Pattern,
    /// It is an element of an `IN` list that varies by row. The call returns an array even for an empty batch, because
    /// DataFusion takes an element for a constant if evaluating it on such a batch gives a scalar, as `CASE` can.
    Listed,
}

/// Wraps an operand in a call that returns it unchanged, or fails if it is too large for its use.
pub(super) fn checked(operand: Expr, usage: Usage, budget: &Budget) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::new_from_impl(CheckSize { usage, charge: Charge::new(Some(budget)), signature }).call(vec![operand])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckSize {
    usage: Usage,
    charge: Charge,
    signature: Signature,
}

impl ScalarUDFImpl for CheckSize {
    fn name(&self) -> &str {
        "check_size"
    }

    /// Returns the operand's name, because other operators refer to columns by the names of their expressions.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|operand| operand.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.first().cloned().map_or_else(|| internal_err!("check_size has no operand"), Ok)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        args.arg_fields.first().cloned().map_or_else(|| internal_err!("check_size has no operand"), Ok)
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let Some(operand) = args.args.pop() else { return internal_err!("check_size has no operand") };
        match self.usage {
            Usage::Pattern => return size::check_each(&operand, PATTERN_BYTES_MAX, "a pattern").map(|()| operand),
            Usage::Concatenated => size::check_each(&operand, VALUE_BYTES_MAX, "an operand of ||")?,
            Usage::Copied | Usage::Listed => {}
        }
        self.charge.set(size::of_column(&operand, args.number_rows))?;
        match self.usage {
            Usage::Listed => operand.into_array(args.number_rows).map(ColumnarValue::Array),
            _ => Ok(operand),
        }
    }
}
