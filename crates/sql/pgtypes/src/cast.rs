//! Input, output and casts of every type.

use std::borrow::Cow;

use crate::{Call, Error, Function, Result, Type, Value, Zone, array, json, number, sqlstate, time};

pub(crate) static FUNCTIONS: &[Function] =
    &[Function::new("pg_input_is_valid", &[Type::Text, Type::Text], Type::Bool, input_is_valid)];

/// Returns whether a text can be cast to the type that the second argument names.
fn input_is_valid<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let name = call.text(1)?.trim().to_ascii_lowercase();
    let kind = match name.as_str() {
        "bool" => Type::Bool,
        "int2" => Type::Int2,
        "int" | "int4" => Type::Int4,
        "int8" => Type::Int8,
        "decimal" => Type::Numeric,
        "float4" => Type::Float4,
        "float" | "float8" => Type::Float8,
        "time" => Type::Time,
        "timestamp" => Type::Timestamp,
        "timestamptz" => Type::TimestampTz,
        _ => Type::named(&name)
            .ok_or_else(|| Error::new(sqlstate::UNDEFINED_OBJECT, format!("type \"{name}\" does not exist")))?,
    };
    Ok(Value::Bool(parse(call.text(0)?, kind, call.zone).is_ok()))
}

/// Parses the text form of a value, like PostgreSQL's input function of the type `to`.
pub fn parse(text: &str, to: Type, zone: &Zone) -> Result<Value<'static>> {
    Ok(match to {
        Type::Bool => Value::Bool(parse_bool(text)?),
        Type::Int2 | Type::Int4 | Type::Int8 => Value::Int(number::parse_integer(text, to)?),
        Type::Numeric => Value::Numeric(number::parse_numeric(text)?),
        Type::Float4 | Type::Float8 => Value::Float(number::parse_float(text, to)?),
        Type::Text | Type::AnyAsText => text.to_owned().into(),
        Type::Bytea => Value::Bytes(Cow::Owned(parse_bytes(text)?)),
        Type::Date => Value::Date(time::parse_date(text)?),
        Type::Time => Value::Time(time::parse_time(text)?),
        Type::Timestamp => Value::Timestamp(time::parse_timestamp(text)?),
        Type::TimestampTz => Value::Timestamp(time::parse_timestamptz(text, zone)?),
        Type::Interval => Value::Interval(time::parse_interval(text)?),
        Type::Json | Type::AnyAsJson => json::check(text).map(|()| text.to_owned())?.into(),
        Type::Jsonb => json::normalize(text)?.into(),
        Type::Array(element) => {
            let value = |text: Option<String>| text.map_or(Ok(Value::Null), |text| parse(&text, *element, zone));
            Value::Array(array::split(text)?.into_iter().map(value).collect::<Result<_>>()?)
        }
    })
}

fn parse_bool(text: &str) -> Result<bool> {
    let word = text.trim_ascii().to_ascii_lowercase();
    let abbreviates = |full_word: &str| !word.is_empty() && full_word.starts_with(&word);
    match word.as_str() {
        "1" | "on" => Ok(true),
        "0" | "of" | "off" => Ok(false),
        _ if abbreviates("true") || abbreviates("yes") => Ok(true),
        _ if abbreviates("false") || abbreviates("no") => Ok(false),
        _ => Err(Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "boolean", text)),
    }
}

/// Parses the hex format or the escape format of `bytea`.
fn parse_bytes(text: &str) -> Result<Vec<u8>> {
    let invalid = || Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "bytea", text);
    if let Some(digits) = text.strip_prefix("\\x") {
        let digits: Vec<u8> = digits.bytes().filter(|digit| !digit.is_ascii_whitespace()).collect();
        return hex::decode(digits).map_err(|_| invalid());
    }

    let octal_byte = |digits: &[u8]| {
        let add = |sum: u32, digit: &u8| Some(sum * 8 + char::from(*digit).to_digit(8)?);
        digits.iter().try_fold(0, add).and_then(|sum| u8::try_from(sum).ok()).ok_or_else(invalid)
    };
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (next, length) = match rest {
            [] => return Ok(bytes),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', octal @ ..] => (octal_byte(octal.get(..3).ok_or_else(invalid)?)?, 4),
            [plain, ..] => (*plain, 1),
        };
        bytes.push(next);
        rest = &rest[length..];
    }
}

/// Returns the text form of a value, like PostgreSQL's output function of the type `of`. Null is the empty string.
pub fn format(value: &Value<'_>, of: Type, zone: &Zone) -> Result<String> {
    Ok(match value {
        Value::Null => String::new(),
        Value::Bool(value) => if *value { "t" } else { "f" }.to_owned(),
        Value::Int(value) => value.to_string(),
        Value::Numeric(value) => value.to_plain_string(),
        Value::Float(value) => number::format_float(*value, of),
        Value::Text(text) => text.to_string(),
        Value::Bytes(bytes) => format!("\\x{}", hex::encode(bytes)),
        Value::Date(days) => time::format_date(*days)?,
        Value::Time(micros) => time::format_time(*micros)?,
        Value::Timestamp(micros) if of == Type::TimestampTz => time::format_timestamptz(*micros, zone)?,
        Value::Timestamp(micros) => time::format_timestamp(*micros)?,
        Value::Interval(interval) => time::format_interval(*interval)?,
        Value::Array(elements) => array::join(elements.iter().map(|element| match element {
            Value::Null => Ok(None),
            element => format(element, of.element(), zone).map(Some),
        }))?,
    })
}

/// Returns whether [`cast`] converts between two types.
pub fn can_cast(from: Type, to: Type) -> bool {
    match (from, to) {
        (Type::Text, _) | (_, Type::Text | Type::AnyAsText | Type::AnyAsJson) => true,
        (Type::Array(from), Type::Array(to)) => can_cast(*from, *to),
        (Type::Json | Type::Jsonb, _) => to.is_json() || to.is_number() || to == Type::Bool,
        (Type::Bool, _) if to.is_integer() => true,
        (_, Type::Bool) if from.is_integer() => true,
        _ => from == to || from.is_number() && to.is_number() || time::can_cast(from, to),
    }
}

/// Converts a value as `CAST` does.
pub fn cast<'a>(value: &Value<'a>, from: Type, to: Type, zone: &Zone) -> Result<Value<'a>> {
    let impossible = || Error::new(sqlstate::CANNOT_COERCE, format!("cannot cast type {from} to {to}"));
    Ok(match (value, to) {
        _ if from == to => value.clone(),
        (Value::Null, _) => Value::Null,
        (_, Type::AnyAsJson) => to_json(value, from, zone)?.into(),
        (Value::Bool(value), Type::Text) => value.to_string().into(),
        (_, Type::Text | Type::AnyAsText) => format(value, from, zone)?.into(),
        (Value::Text(text), _) if from == Type::Text || to.is_json() => parse(text, to, zone)?,
        (Value::Text(text), _) => from_json(text.trim_ascii(), to, zone)?,
        (Value::Bool(value), _) if to.is_integer() => Value::Int(i64::from(*value)),
        (Value::Int(value), Type::Bool) => Value::Bool(*value != 0),
        (Value::Int(value), Type::Numeric) => Value::Numeric((*value).into()),
        (Value::Int(value), Type::Float4) => Value::Float(f64::from(*value as f32)),
        (Value::Int(value), Type::Float8) => Value::Float(*value as f64),
        (Value::Int(value), _) if to.is_integer() => Value::Int(number::narrow(*value, to)?),
        (Value::Float(value), Type::Numeric) => {
            Value::Numeric(number::decimal_of(*value, Some(if from == Type::Float4 { 6 } else { 15 }))?)
        }
        (Value::Float(value), Type::Float4 | Type::Float8) => Value::Float(number::narrow_float(*value, to)?),
        (Value::Float(value), _) if to.is_integer() => Value::Int(number::round_float(*value, to)?),
        (Value::Numeric(value), Type::Float4 | Type::Float8) => {
            Value::Float(number::narrow_float(number::float_of(value)?, to)?)
        }
        (Value::Numeric(value), _) if to.is_integer() => Value::Int(number::round_decimal(value, to)?),
        (Value::Array(elements), Type::Array(to)) => {
            let elements = elements.iter().map(|element| cast(element, from.element(), *to, zone));
            Value::Array(elements.collect::<Result<_>>()?)
        }
        _ => time::cast(value, from, to, zone).ok_or_else(impossible)??,
    })
}

/// Converts a JSON number or boolean to the SQL type `to`.
fn from_json(json: &str, to: Type, zone: &Zone) -> Result<Value<'static>> {
    let kind = match json.as_bytes().first() {
        Some(b'n') => return Ok(Value::Null),
        Some(b't' | b'f') if to == Type::Bool => return parse(json, to, zone),
        Some(b't' | b'f') => "boolean",
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        _ if to.is_number() => return cast(&parse(json, Type::Numeric, zone)?, Type::Numeric, to, zone),
        _ => "numeric",
    };
    Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, format!("cannot cast jsonb {kind} to type {to}")))
}

/// Returns the JSON text of a value, like `to_json`.
pub fn to_json(value: &Value<'_>, of: Type, zone: &Zone) -> Result<String> {
    let text = match value {
        Value::Null => return Ok("null".to_owned()),
        Value::Bool(value) => return Ok(value.to_string()),
        Value::Int(_) | Value::Numeric(_) => return format(value, of, zone),
        Value::Float(float) if float.is_finite() => return format(value, of, zone),
        Value::Text(json) if of.is_json() => return Ok(json.to_string()),
        Value::Array(elements) => {
            let elements = elements.iter().map(|element| to_json(element, of.element(), zone));
            return Ok(format!("[{}]", elements.collect::<Result<Vec<_>>>()?.join(",")));
        }
        Value::Timestamp(micros) if of == Type::TimestampTz => time::json_timestamptz(*micros, zone)?,
        Value::Timestamp(micros) => time::json_timestamp(*micros)?,
        _ => format(value, of, zone)?,
    };
    Ok(serde_json::Value::String(text).to_string())
}
