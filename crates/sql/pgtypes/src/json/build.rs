//! Constructors, and the final steps of aggregates. A `jsonb` is built as a `json` and then made canonical.

use std::borrow::Cow;

use super::{TEXTS, as_text, check_size, invalid, invalid_parameter, scan, tree::Node};
use crate::{
    Call, Error, Function, Result,
    Type::{AnyAsJson, AnyAsText, Bool, Json, Jsonb, Text},
    Value, sqlstate,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("to_json", &[AnyAsJson], Json, to_json),
    Function::new("to_jsonb", &[AnyAsJson], Jsonb, |call| canonical(to_json(call)?)),
    Function::new("row_to_json", &[AnyAsJson], Json, to_json),
    Function::new("row_to_json", &[AnyAsJson, Bool], Json, to_json_lines),
    Function::new("array_to_json", &[AnyAsJson], Json, to_json),
    Function::new("array_to_json", &[AnyAsJson, Bool], Json, to_json_lines),
    Function::new("json_build_array", &[AnyAsJson], Json, |call| array(call.args, ", ")).variadic().accepting_nulls(),
    Function::new("jsonb_build_array", &[AnyAsJson], Jsonb, |call| canonical(array(call.args, ",")?))
        .variadic()
        .accepting_nulls(),
    Function::new("json_build_object", &[AnyAsJson], Json, |call| object(call, " : ", ", "))
        .variadic()
        .accepting_nulls(),
    Function::new("jsonb_build_object", &[AnyAsJson], Jsonb, |call| canonical(object(call, ":", ",")?))
        .variadic()
        .accepting_nulls(),
    Function::new("json_object", &[TEXTS], Json, object_of_pairs),
    Function::new("jsonb_object", &[TEXTS], Jsonb, |call| canonical(object_of_pairs(call)?)),
    Function::new("json_object", &[TEXTS, TEXTS], Json, object_of_columns),
    Function::new("jsonb_object", &[TEXTS, TEXTS], Jsonb, |call| canonical(object_of_columns(call)?)),
    Function::new("row.json", &[AnyAsJson], Json, |call| object(call, ":", ",")).variadic().accepting_nulls(),
    Function::new("json.member", &[AnyAsText, AnyAsJson], Text, member).accepting_nulls(),
    Function::new("json_agg.finish", &[TEXTS], Json, aggregate_array),
    Function::new("json_agg.finish", &[TEXTS, Bool], Json, aggregate_array),
    Function::new("jsonb_agg.finish", &[TEXTS], Jsonb, |call| canonical(aggregate_array(call)?)),
    Function::new("json_object_agg.finish", &[TEXTS], Json, aggregate_object),
    Function::new("jsonb_object_agg.finish", &[TEXTS], Jsonb, |call| canonical(aggregate_object(call)?)),
];

fn canonical(json: Value<'_>) -> Result<Value<'static>> {
    let text = or_null!(as_text(&json));
    Node::parse(text)?.ok_or_else(|| invalid(text))?.to_value()
}

/// Returns the JSON text with which a value is embedded in another.
fn embed<'a>(value: &'a Value<'_>) -> Cow<'a, str> {
    match as_text(value) {
        None => Cow::Borrowed("null"),
        Some(text) if scan::validate(text).is_some() => Cow::Borrowed(text),
        Some(text) => Cow::Owned(scan::quote(text)),
    }
}

/// Joins `parts` between brackets, within the size limit.
pub(super) fn join<T: AsRef<str>>(
    [open, separator, close]: [&str; 3],
    parts: impl Iterator<Item = Result<T>>,
) -> Result<Value<'static>> {
    let mut out = open.to_owned();
    for (position, part) in parts.enumerate() {
        if position > 0 {
            out.push_str(separator);
        }
        out.push_str(part?.as_ref());
        check_size(out.len() + close.len())?;
    }
    Ok((out + close).into())
}

fn to_json<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(Value::Text(embed(or_null!(call.args.first()))))
}

/// Puts each top-level element or member on its own line, if the second argument is true.
fn to_json_lines<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if !call.bool(1)? {
        return to_json(call);
    }
    let json = embed(or_null!(call.args.first()));
    let (mut depth, mut rest) = (0, &*json);
    let parts = scan::tokens(&json).map(|token| {
        let part;
        (part, rest) = rest.split_at(rest.len() - rest.trim_ascii_start().len() + token.len());
        match token {
            "[" | "{" => depth += 1,
            "]" | "}" => depth -= 1,
            "," if depth == 1 => return Ok(",\n "),
            _ => {}
        }
        Ok(part)
    });
    join([""; 3], parts)
}

fn array(elements: &[Value<'_>], comma: &str) -> Result<Value<'static>> {
    join(["[", comma, "]"], elements.iter().map(|element| Ok(embed(element))))
}

fn object(call: &Call<'_>, colon: &str, comma: &str) -> Result<Value<'static>> {
    let (pairs, []) = call.args.as_chunks() else {
        return Err(invalid_parameter("argument list must have even number of elements")
            .with_hint("The arguments must consist of alternating keys and values."));
    };
    let members = pairs.iter().enumerate().map(|(position, [key, value])| {
        if *key == Value::Null {
            return Err(invalid_parameter(format!("argument {} cannot be null", 2 * position + 1)));
        }
        let (key, value) = (embed(key), embed(value));
        match scan::type_name(key.trim_ascii()) {
            "string" => Ok(format!("{key}{colon}{value}")),
            "number" | "boolean" => Ok(format!("{}{colon}{value}", scan::quote(&key))),
            _ => Err(invalid_parameter("key value must be scalar, not array, composite, or json")),
        }
    });
    join(["{", comma, "}"], members)
}

fn object_of_pairs<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (pairs, []) = call.array(0)?.as_chunks() else {
        return Err(Error::new(sqlstate::ARRAY_SUBSCRIPT_ERROR, "array must have even number of elements"));
    };
    object_of_strings(pairs.iter().map(|[key, value]| (key, value)))
}

fn object_of_columns<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (keys, values) = (call.array(0)?, call.array(1)?);
    if keys.len() != values.len() {
        return Err(Error::new(sqlstate::ARRAY_SUBSCRIPT_ERROR, "mismatched array dimensions"));
    }
    object_of_strings(keys.iter().zip(values))
}

fn object_of_strings<'a>(pairs: impl Iterator<Item = (&'a Value<'a>, &'a Value<'a>)>) -> Result<Value<'static>> {
    let members = pairs.map(|(key, value)| {
        let key = as_text(key)
            .ok_or_else(|| Error::new(sqlstate::NULL_VALUE_NOT_ALLOWED, "null value not allowed for object key"))?;
        Ok(format!("{} : {}", scan::quote(key), as_text(value).map_or_else(|| "null".to_owned(), scan::quote)))
    });
    join(["{", ", ", "}"], members)
}

fn member<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let [Value::Text(key), value] = call.args else { return Err(invalid_parameter("field name must not be null")) };
    Ok(format!("{} : {}", scan::quote(key), embed(value)).into())
}

/// The optional second argument says that the inputs are SQL rows or arrays, which PostgreSQL puts on separate lines.
fn aggregate_array<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (elements, has_lines) = (call.array(0)?, call.bool(1).unwrap_or(false));
    if elements.is_empty() {
        return Ok(Value::Null);
    }
    let parts = elements.iter().enumerate().map(|(position, element)| {
        let starts_line = has_lines && position > 0 && *element != Value::Null;
        Ok(if starts_line { format!("\n {}", embed(element)).into() } else { embed(element) })
    });
    join(["[", ", ", "]"], parts)
}

fn aggregate_object<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let mut members = call.array(0)?.iter().filter_map(as_text).peekable();
    or_null!(members.peek());
    join(["{ ", ", ", " }"], members.map(Ok))
}
