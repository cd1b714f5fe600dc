//! Faster forms of the expressions that an aggregate of events evaluates most.
//!
//! | Expression | The usual form |
//! |---|---|
//! | `text = 'constant'`, `IS TRUE` | branches on an outcome that changes from row to row |
//! | `date_trunc` to days, hours or minutes | divides by a variable, which takes longer than decoding the time |
//! | a cast of a time to `date`, and its hour or minute | builds a calendar date for each row |
//!
//! They cannot be sent to another node, so they are substituted only when the aggregate starts.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, StringViewArray, make_view},
    datatypes::{DataType, Date32Type, Field, Int32Type, Schema, TimeUnit, TimestampMillisecondType},
};
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{ColumnarValue, Operator, Volatility, create_udf},
    physical_expr::{
        PhysicalExpr, ScalarFunctionExpr,
        expressions::{BinaryExpr, CastExpr, Literal},
    },
};
use galoo_storage::scan::bits_where;

/// The length up to which a view holds its whole string. A longer one has its length and first four bytes in 64 bits.
const INLINE_BYTES_MAX: usize = 12;

type Kernel = Box<dyn Fn(&ArrayRef) -> ArrayRef + Send + Sync>;

/// Returns an expression with the same values as `root`.
pub(super) fn with_fast_forms(
    root: Arc<dyn PhysicalExpr>,
    schema: &Schema,
    options: &Arc<ConfigOptions>,
) -> Result<Arc<dyn PhysicalExpr>> {
    let replaced = root.transform_up(|expr| {
        let Some((operand, kernel)) = kernel(expr.as_ref(), schema) else { return Ok(Transformed::no(expr)) };
        let operand_type = operand.data_type(schema)?;
        let result_type = expr.data_type(schema)?;

        let invoke = move |arguments: &[ColumnarValue]| -> Result<ColumnarValue> {
            Ok(match &arguments[0] {
                ColumnarValue::Array(values) => ColumnarValue::Array(kernel(values)),
                ColumnarValue::Scalar(value) => ScalarValue::try_from_array(&kernel(&value.to_array()?), 0)?.into(),
            })
        };
        // Physical expressions are equal if their functions' names are, so the name includes the constant.
        let name = expr.to_string();
        let function =
            create_udf(&name, vec![operand_type], result_type.clone(), Volatility::Immutable, Arc::new(invoke));
        let field = Arc::new(Field::new(&name, result_type, expr.nullable(schema)?));
        let call = ScalarFunctionExpr::new(&name, Arc::new(function), vec![operand], field, Arc::clone(options));
        Ok(Transformed::yes(Arc::new(call) as Arc<dyn PhysicalExpr>))
    });
    Ok(replaced?.data)
}

/// Returns the only operand of an expression that is not a constant, and a function of it that equals the expression.
fn kernel(expr: &dyn PhysicalExpr, schema: &Schema) -> Option<(Arc<dyn PhysicalExpr>, Kernel)> {
    let milliseconds = DataType::Timestamp(TimeUnit::Millisecond, None);
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        let is_date = *cast.cast_type() == DataType::Date32 && cast.expr().data_type(schema).ok()? == milliseconds;
        return is_date.then(|| (Arc::clone(cast.expr()), Box::new(dates) as Kernel));
    }
    if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        let [unit, time] = call.args() else { return None };
        let unit = unit.downcast_ref::<Literal>()?.value().try_as_str()??.to_ascii_lowercase();
        let is_time = *call.return_type() == milliseconds;
        let is_integer = *call.return_type() == DataType::Int32;
        let kernel: Kernel = match (call.name(), unit.as_str()) {
            _ if time.data_type(schema).ok()? != milliseconds => return None,
            ("date_trunc", "day") if is_time => Box::new(truncated::<86_400_000>),
            ("date_trunc", "hour") if is_time => Box::new(truncated::<3_600_000>),
            ("date_trunc", "minute") if is_time => Box::new(truncated::<60_000>),
            ("date_part", "hour") if is_integer => Box::new(field::<3_600_000, 24>),
            ("date_part", "minute") if is_integer => Box::new(field::<60_000, 60>),
            _ => return None,
        };
        return Some((Arc::clone(time), kernel));
    }

    let binary = expr.downcast_ref::<BinaryExpr>()?;
    let constant = binary.right().downcast_ref::<Literal>()?.value();
    let kernel: Kernel = match (binary.left().data_type(schema).ok()?, binary.op(), constant) {
        (DataType::Utf8View, Operator::Eq, ScalarValue::Utf8View(Some(text))) => {
            let text = text.clone();
            Box::new(move |values: &ArrayRef| Arc::new(equals(values.as_string_view(), &text)))
        }
        (DataType::Boolean, Operator::IsNotDistinctFrom, ScalarValue::Boolean(Some(true))) => {
            Box::new(|values: &ArrayRef| Arc::new(is_true(values.as_boolean())))
        }
        _ => return None,
    };
    Some((Arc::clone(binary.left()), kernel))
}

fn truncated<const UNIT_MS: i64>(times: &ArrayRef) -> ArrayRef {
    let times = times.as_primitive::<TimestampMillisecondType>();
    Arc::new(times.unary::<_, TimestampMillisecondType>(|time| time.wrapping_sub(time.rem_euclid(UNIT_MS))))
}

/// Returns the number of whole units since the start of a period of `UNITS` of them.
fn field<const UNIT_MS: i64, const UNITS: i64>(times: &ArrayRef) -> ArrayRef {
    let times = times.as_primitive::<TimestampMillisecondType>();
    Arc::new(times.unary::<_, Int32Type>(|time| (time.rem_euclid(UNIT_MS * UNITS) / UNIT_MS) as i32))
}

fn dates(times: &ArrayRef) -> ArrayRef {
    // A valid timestamp is less than 300,000 years from 1970.
    let times = times.as_primitive::<TimestampMillisecondType>();
    Arc::new(times.unary::<_, Date32Type>(|time| time.div_euclid(86_400_000) as i32))
}

fn is_true(values: &BooleanArray) -> BooleanArray {
    let bits = values.nulls().map_or_else(|| values.values().clone(), |nulls| values.values() & nulls.inner());
    BooleanArray::new(bits, None)
}

fn equals(values: &StringViewArray, text: &str) -> BooleanArray {
    let views: &[u128] = values.views();
    let wanted = make_view(text.as_bytes(), 0, 0);
    if text.len() <= INLINE_BYTES_MAX {
        let bits = bits_where(views, |view| view == wanted);
        return BooleanArray::new(bits, values.nulls().cloned());
    }

    let candidates = bits_where(views, |view| view as u64 == wanted as u64);
    let mut bits = BooleanBufferBuilder::new(views.len());
    bits.append_buffer(&candidates);
    // The rows of a dictionary-encoded page repeat a few views, and equal views in one array are equal strings.
    let mut verified = None;
    for row in candidates.set_indices() {
        if verified == Some(views[row]) {
            continue;
        }
        if values.is_valid(row) && values.value(row) == text {
            verified = Some(views[row]);
        } else {
            bits.set_bit(row, false);
        }
    }
    BooleanArray::new(bits.finish(), values.nulls().cloned())
}

#[cfg(test)]
mod tests {
    use arrow::{array::RecordBatch, compute::take};
    use datafusion::{
        functions::datetime,
        physical_expr::expressions::{col, lit},
    };
    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    /// Texts around the inline length, which mostly share their length and their first bytes.
    const TEXT: &str = "(level_compl)?[aé]{0,2}";

    proptest! {
        #[test]
        fn the_fast_times_equal_the_original_ones(times in vec(option::of(-1_i64 << 41..1 << 42), 1..50)) {
            let times: ArrayRef = Arc::new(arrow::array::TimestampMillisecondArray::from(times));
            let batch = RecordBatch::try_from_iter_with_nullable([("time", times, true)])?;
            let schema = batch.schema();
            for function in [datetime::date_part(), datetime::date_trunc()] {
                for unit in ["HOUR", "minute"] {
                    let arguments = vec![lit(unit), col("time", &schema)?];
                    let call = ScalarFunctionExpr::try_new(function.clone(), arguments, &schema, Arc::default())?;
                    let original: Arc<dyn PhysicalExpr> = Arc::new(call);
                    let fast = with_fast_forms(Arc::clone(&original), &schema, &Arc::default())?;
                    prop_assert_eq!(fast.children().len(), 1);
                    let values = |expr: Arc<dyn PhysicalExpr>| expr.evaluate(&batch)?.into_array(batch.num_rows());
                    prop_assert_eq!(values(fast)?.to_data(), values(original)?.to_data());
                }
            }
        }

        #[test]
        fn the_fast_conditions_equal_the_original_ones(
            texts in vec(option::of(TEXT), 4),
            rows in vec(option::of(0..4u32), 1..200),
            wanted in TEXT,
        ) {
            let texts = take(&StringViewArray::from_iter(texts), &arrow::array::UInt32Array::from(rows), None)?;
            let batch = RecordBatch::try_from_iter_with_nullable([("text", texts.slice(1, texts.len() - 1), true)])?;
            let schema = batch.schema();
            let constant = lit(ScalarValue::Utf8View(Some(wanted)));
            let binary = |left, op, right| Arc::new(BinaryExpr::new(left, op, right)) as Arc<dyn PhysicalExpr>;
            let equal = binary(col("text", &schema)?, Operator::Eq, Arc::clone(&constant));
            let is_equal = binary(Arc::clone(&equal), Operator::IsNotDistinctFrom, lit(true));
            for original in [equal, is_equal, binary(Arc::clone(&constant), Operator::Eq, constant)] {
                let fast = with_fast_forms(Arc::clone(&original), &schema, &Arc::default())?;
                prop_assert!(fast.downcast_ref::<BinaryExpr>().is_none());
                let values = |expr: Arc<dyn PhysicalExpr>| expr.evaluate(&batch)?.into_array(batch.num_rows());
                prop_assert_eq!(values(fast)?.to_data(), values(original)?.to_data());
            }
        }
    }
}
