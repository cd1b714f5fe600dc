//! Functions that return parts of a value. They scan the text, and parse only the parts that they return as `jsonb`.

use std::borrow::Cow;

use super::{
    TEXTS, VALUES_MAX, as_text, check_count, deeper, invalid_parameter, rows, scan,
    tree::{Node, canonical_members},
};
use crate::{
    Call, Function, Result,
    Type::{self, AnyAsText, Array, Bool, Int4, Int8, Json, Jsonb, Text},
    Value,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("->", &[Json, Text], Json, |call| by_key(call, json)),
    Function::new("->", &[Json, Int8], Json, |call| json_by_index(call, json)),
    Function::new("#>", &[Json, TEXTS], Json, |call| by_path(call, call.array(1)?, json)),
    Function::new("->>", &[Json, Text], Text, |call| by_key(call, json_text)),
    Function::new("->>", &[Json, Int8], Text, |call| json_by_index(call, json_text)),
    Function::new("#>>", &[Json, TEXTS], Text, |call| by_path(call, call.array(1)?, json_text)),
    Function::new("json_extract_path", &[Json, AnyAsText], Json, |call| by_steps(call, json)).variadic(),
    Function::new("json_array_elements", &[Json], Array(&Json), |call| elements(call, json)),
    Function::new("json_each.key", &[Json], TEXTS, |call| keys(call, Json)),
    Function::new("json_each.value", &[Json], Array(&Json), |call| values(call, Json, json)),
    Function::new("json_extract_path_text", &[Json, AnyAsText], Text, |call| by_steps(call, json_text)).variadic(),
    Function::new("json_array_elements_text", &[Json], Array(&Text), |call| elements(call, json_text)),
    Function::new("json_each_text.key", &[Json], TEXTS, |call| keys(call, Json)),
    Function::new("json_each_text.value", &[Json], Array(&Text), |call| values(call, Json, json_text)),
    Function::new("json_object_keys", &[Json], TEXTS, |call| keys(call, Json)),
    Function::new("json_typeof", &[Json], Text, type_of),
    Function::new("is_json", &[AnyAsText, Text], Bool, is_json),
    Function::new("json_array_length", &[Json], Int4, array_length),
    Function::new("->", &[Jsonb, Text], Jsonb, |call| by_key(call, jsonb)),
    Function::new("->", &[Jsonb, Int8], Jsonb, |call| jsonb_by_index(call, jsonb)),
    Function::new("#>", &[Jsonb, TEXTS], Jsonb, |call| by_path(call, call.array(1)?, jsonb)),
    Function::new("->>", &[Jsonb, Text], Text, |call| by_key(call, jsonb_text)),
    Function::new("->>", &[Jsonb, Int8], Text, |call| jsonb_by_index(call, jsonb_text)),
    Function::new("#>>", &[Jsonb, TEXTS], Text, |call| by_path(call, call.array(1)?, jsonb_text)),
    Function::new("jsonb_extract_path", &[Jsonb, AnyAsText], Jsonb, |call| by_steps(call, jsonb)).variadic(),
    Function::new("jsonb_array_elements", &[Jsonb], Array(&Jsonb), |call| elements(call, jsonb)),
    Function::new("jsonb_each.key", &[Jsonb], TEXTS, |call| keys(call, Jsonb)),
    Function::new("jsonb_each.value", &[Jsonb], Array(&Jsonb), |call| values(call, Jsonb, jsonb)),
    Function::new("jsonb_extract_path_text", &[Jsonb, AnyAsText], Text, |call| by_steps(call, jsonb_text)).variadic(),
    Function::new("jsonb_array_elements_text", &[Jsonb], Array(&Text), |call| elements(call, jsonb_text)),
    Function::new("jsonb_each_text.key", &[Jsonb], TEXTS, |call| keys(call, Jsonb)),
    Function::new("jsonb_each_text.value", &[Jsonb], Array(&Text), |call| values(call, Jsonb, jsonb_text)),
    Function::new("jsonb_object_keys", &[Jsonb], TEXTS, |call| keys(call, Jsonb)),
    Function::new("jsonb_typeof", &[Jsonb], Text, type_of),
    Function::new("jsonb_array_length", &[Jsonb], Int4, array_length),
    Function::new("text_array.from_json", &[Json], TEXTS, |call| elements(call, json_text)),
];

/// Converts a valid, trimmed JSON value to a function's result type.
pub(super) type Form = for<'a> fn(&'a str) -> Result<Value<'a>>;

/// Returns the original text.
pub(super) fn json(part: &str) -> Result<Value<'_>> {
    Ok(Value::Text(Cow::Borrowed(part)))
}

/// Returns the canonical text.
pub(super) fn jsonb(part: &str) -> Result<Value<'_>> {
    or_null!(Node::parse(part)?).to_value()
}

/// Returns the content of a string, SQL null for JSON null, and otherwise the original text.
pub(super) fn json_text(part: &str) -> Result<Value<'_>> {
    match part {
        "null" => Ok(Value::Null),
        _ if part.starts_with('"') => Ok(Value::Text(or_null!(scan::unquote(part)))),
        _ => json(part),
    }
}

fn jsonb_text(part: &str) -> Result<Value<'_>> {
    if part.starts_with(['"', 'n', 't', 'f']) { json_text(part) } else { jsonb(part) }
}

fn by_key<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    form(or_null!(scan::member(call.text(0)?, call.text(1)?)))
}

fn json_by_index<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    form(or_null!(scan::element(call.text(0)?, call.int(1)?)))
}

fn jsonb_by_index<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    let text = call.text(0)?;
    // PostgreSQL stores a `jsonb` scalar as an array of one element, and this operator exposes that.
    if matches!(call.int(1)?, 0 | -1) && !scan::is_container(text.trim_ascii_start()) {
        return form(or_null!(scan::validate(text)));
    }
    json_by_index(call, form)
}

fn by_steps<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    by_path(call, call.args.get(1..).unwrap_or_default(), form)
}

/// Follows `path` from the first argument.
pub(super) fn by_path<'a>(call: &Call<'a>, path: &[Value<'_>], form: Form) -> Result<Value<'a>> {
    let mut part = call.text(0)?;
    if path.is_empty() {
        part = or_null!(scan::validate(part));
    }
    for (depth, step) in path.iter().enumerate() {
        deeper(depth)?;
        part = or_null!(as_text(step).and_then(|step| scan::child(part, step)));
    }
    form(part)
}

fn type_of<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(Value::Text(scan::type_name(or_null!(scan::validate(call.text(0)?))).into()))
}

/// Implements `IS JSON`. The second argument is `value`, `scalar`, `object` or `array`.
fn is_json<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let Some(json) = scan::validate(call.text(0)?) else { return Ok(Value::Bool(false)) };
    let found = scan::type_name(json);
    Ok(Value::Bool(match call.text(1)? {
        "value" => true,
        "scalar" => found != "object" && found != "array",
        wanted => found == wanted,
    }))
}

fn array_length<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    match scan::elements(text, |_, _| {}) {
        Some(length) => Ok(Value::Int(length as i64)),
        None => reject_json(text, "get array length of").map(|()| Value::Null),
    }
}

/// Fails if `text`, on which `action` failed, is JSON.
fn reject_json(text: &str, action: &str) -> Result<()> {
    let Some(json) = scan::validate(text) else { return Ok(()) };
    let kind = match scan::type_name(json) {
        "object" => "an object",
        "array" => "an array",
        _ => "a scalar",
    };
    Err(invalid_parameter(format!("cannot {action} {kind}")))
}

fn elements<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    let (text, mut parts) = (call.text(0)?, Vec::new());
    match scan::elements(text, |position, part| parts.extend((position < VALUES_MAX).then_some(part))) {
        Some(length) => check_count(length).and_then(|()| rows(parts.into_iter().map(form))),
        None => reject_json(text, "extract elements from").map(|()| Value::Array(Vec::new())),
    }
}

fn members<'a>(call: &Call<'a>, of: Type) -> Result<Vec<(Cow<'a, str>, &'a str)>> {
    let (text, mut members) = (call.text(0)?, Vec::new());
    if scan::members(text, |key, part| members.extend((members.len() <= VALUES_MAX).then_some((key, part)))).is_none() {
        return reject_json(text, "extract keys from").map(|()| Vec::new());
    }
    check_count(members.len())?;
    Ok(if of == Jsonb { canonical_members(members) } else { members })
}

fn keys<'a>(call: &Call<'a>, of: Type) -> Result<Value<'a>> {
    rows(members(call, of)?.into_iter().map(|(key, _)| Ok(Value::Text(key))))
}

fn values<'a>(call: &Call<'a>, of: Type, form: Form) -> Result<Value<'a>> {
    rows(members(call, of)?.into_iter().map(|(_, part)| form(part)))
}
