//! `to_char(timestamp, pattern)` with `strftime` patterns such as `%Y`, and for times that are text. Stored
//! views may have both. The semantics layer plans every call that PostgreSQL accepts.

use std::sync::Arc;

use chrono::DateTime;
use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray, StringArray},
        compute::cast,
        datatypes::{DataType, TimeUnit, TimestampMicrosecondType},
    },
    common::ScalarValue,
    error::{DataFusionError, Result},
    logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility},
};
use galoo_pgtypes::{Call, Type, Value, Zone, overloads, sqlstate};

use crate::SqlError;

/// Formats a time with PostgreSQL's patterns.
fn format(micros: i64, pattern: &str) -> Option<String> {
    let function =
        overloads("to_char").iter().find(|function| function.parameters.first() == Some(&Type::Timestamp))?;
    let args = [Value::Timestamp(micros), Value::Text(pattern.into())];
    let zone = Zone::default();
    match (function.kernel)(&Call { args: &args, zone: &zone }) {
        Ok(Value::Text(text)) => Some(text.into_owned()),
        _ => None,
    }
}

/// Implements `to_char`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct ToChar {
    signature: Signature,
}

impl ToChar {
    pub(crate) fn new() -> Self {
        Self { signature: Signature::any(2, Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for ToChar {
    fn name(&self) -> &str {
        "to_char"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types.first() {
            Some(DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 | DataType::Null) => Ok(DataType::Utf8),
            Some(DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) => Ok(DataType::Utf8),
            _ => Err(DataFusionError::External(Box::new(SqlError::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "to_char takes strftime patterns only for timestamps and dates",
            )))),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let [times, patterns] = arrays.as_slice() else {
            return Err(DataFusionError::Plan("function to_char expects 2 arguments".to_owned()));
        };
        let times = cast(times, &DataType::Timestamp(TimeUnit::Microsecond, None))?;
        let patterns = cast(patterns, &DataType::Utf8)?;
        let texts: StringArray = times
            .as_primitive::<TimestampMicrosecondType>()
            .iter()
            .zip(patterns.as_string::<i32>())
            .map(|(micros, pattern)| {
                let time = DateTime::from_timestamp_micros(micros?)?.naive_utc();
                let pattern = pattern?;
                if !pattern.contains('%') {
                    return format(micros?, pattern);
                }
                // Use `write_fmt`, which returns an error for an unknown `%` specifier. `to_string` would panic.
                let mut out = String::new();
                std::fmt::Write::write_fmt(&mut out, format_args!("{}", time.format(pattern))).ok()?;
                Some(out)
            })
            .collect();
        if args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_))) {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&texts, 0)?));
        }
        Ok(ColumnarValue::Array(Arc::new(texts) as ArrayRef))
    }
}

/// Returns a `to_char` function that uses Postgres template patterns, unlike DataFusion's function of that name.
pub fn to_char() -> ScalarUDF {
    ScalarUDF::new_from_impl(ToChar::new())
}
