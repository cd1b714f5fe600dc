//! Converts cell values to statement parameters.
//!
//! A number, a boolean, bytes and a JSON object have their own types. A string, null and a JSON array take the type
//! that their place in the statement implies, as a quoted literal does, and are otherwise text.

use datafusion::{
    common::{ParamValues, ScalarValue},
    logical_expr::LogicalPlan,
};
use galoo_pgtypes::{
    Type, Value as SqlValue, Zone,
    arrow::{Builder, data_type_of, type_of},
    parse, sqlstate,
};
use galoo_proto::value::{Value, value::Kind};
use serde_json::value::RawValue;

use crate::SqlError;

/// Maximum size of a JSON array that becomes a SQL array. Its elements take up to 30 times as much memory.
const ARRAY_BYTES_MAX: usize = 1 << 20;

/// Returns the type of a parameter, or `None` if the planner infers it.
pub(super) fn declared_type(value: &Value) -> Option<Type> {
    match value.kind.as_ref()? {
        Kind::Bool(_) => Some(Type::Bool),
        Kind::Int(_) => Some(Type::Int8),
        Kind::Float(_) => Some(Type::Float8),
        Kind::Bytes(_) => Some(Type::Bytea),
        Kind::Json(text) if !text.starts_with('[') => Some(Type::Jsonb),
        Kind::Json(_) | Kind::String(_) | Kind::Null(_) => None,
    }
}

/// Returns whether [`convert`] needs a plan for any of the values.
pub(super) fn need_inference(values: &[Value]) -> bool {
    values.iter().any(|value| declared_type(value).is_none())
}

/// Converts the values to the types that they declare or that `plan` infers. Returns `None` if there are no values.
pub(super) fn convert(values: &[Value], plan: Option<&LogicalPlan>) -> Result<Option<ParamValues>, SqlError> {
    if values.is_empty() {
        return Ok(None);
    }
    let inferred = plan.map(LogicalPlan::get_parameter_types).transpose()?.unwrap_or_default();
    let convert_value = |(index, value): (usize, &Value)| {
        let name = format!("${}", index + 1);
        let inferred = inferred.get(&name).and_then(Option::as_ref).and_then(type_of);
        scalar(value, declared_type(value).or(inferred).unwrap_or(Type::Text))
            .map_err(|error| SqlError { message: format!("{} (parameter {name})", error.message), ..error })
    };
    let scalars = values.iter().enumerate().map(convert_value).collect::<Result<Vec<ScalarValue>, SqlError>>()?;
    Ok(Some(ParamValues::from(scalars)))
}

fn scalar(value: &Value, sql: Type) -> Result<ScalarValue, SqlError> {
    let value = match (&value.kind, sql) {
        (None | Some(Kind::Null(_)), _) => SqlValue::Null,
        (Some(Kind::Bool(value)), _) => SqlValue::Bool(*value),
        (Some(Kind::Int(value)), _) => SqlValue::Int(*value),
        (Some(Kind::Float(value)), _) => SqlValue::Float(*value),
        (Some(Kind::Bytes(bytes)), _) => return Ok(ScalarValue::Binary(Some(bytes.clone()))),
        (Some(Kind::Json(text)), Type::Array(element)) => array(text, *element)?,
        (Some(Kind::String(text) | Kind::Json(text)), _) => parse(text, sql, &Zone::UTC)?,
    };
    if let SqlValue::Text(text) = value {
        return Ok(ScalarValue::Utf8(Some(text.into_owned())));
    }
    let mut builder = Builder::new(&data_type_of(sql), 1);
    builder.append(&value)?;
    Ok(ScalarValue::try_from_array(&builder.finish()?, 0)?)
}

/// Converts a JSON array to a SQL array of `element`.
fn array(text: &str, element: Type) -> Result<SqlValue<'static>, SqlError> {
    if text.len() > ARRAY_BYTES_MAX {
        return Err(SqlError::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("array exceeds the limit of {ARRAY_BYTES_MAX} bytes"),
        ));
    }
    let invalid = |error: serde_json::Error| {
        SqlError::new(sqlstate::INVALID_TEXT_REPRESENTATION, format!("invalid array: {error}"))
    };
    let mut elements = Vec::new();
    for raw in serde_json::from_str::<Vec<&RawValue>>(text).map_err(invalid)? {
        elements.push(match raw.get() {
            "null" => SqlValue::Null,
            quoted if quoted.starts_with('"') => {
                parse(&serde_json::from_str::<String>(quoted).map_err(invalid)?, element, &Zone::UTC)?
            }
            other => parse(other, element, &Zone::UTC)?,
        });
    }
    Ok(SqlValue::Array(elements))
}
