//! Presto's JSON functions. Their paths select one value, as in `$.items[0]["full name"]`.

use super::{
    check, deeper,
    extract::{Form, by_path, json, json_text},
    scan,
};
use crate::{
    Call, Error, Function, Result,
    Type::{Int8, Json, Text},
    Value,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("json_extract", &[Json, Text], Json, |call| extract(call, json)),
    Function::new("json_extract_scalar", &[Json, Text], Text, |call| {
        extract(call, |part| if scan::is_container(part) { Ok(Value::Null) } else { json_text(part) })
    }),
    Function::new("json_size", &[Json, Text], Int8, |call| extract(call, size)),
    Function::new("json_format", &[Json], Text, compact),
    Function::new("json_parse", &[Text], Json, |call| check(call.text(0)?).and_then(|()| compact(call))),
];

fn compact<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(scan::tokens(or_null!(scan::validate(call.text(0)?))).collect::<String>().into())
}

fn size(part: &str) -> Result<Value<'_>> {
    let mut members = 0;
    scan::members(part, |_, _| members += 1);
    Ok(Value::Int(scan::elements(part, |_, _| {}).unwrap_or(members) as i64))
}

fn extract<'a>(call: &Call<'a>, form: Form) -> Result<Value<'a>> {
    let path = call.text(1)?;
    let unsupported = || {
        Error::unsupported(format_args!("the JSON path \"{path:.200}\""))
            .with_hint("Use keys and array indexes, as in $.items[0].name, or use jsonb_path_query.")
    };
    let (mut rest, mut steps) = (path.strip_prefix('$').ok_or_else(unsupported)?, Vec::new());
    while !rest.is_empty() {
        deeper(steps.len())?;
        let step;
        (step, rest) = split_step(rest).ok_or_else(unsupported)?;
        steps.push(step);
    }
    by_path(call, &steps, form)
}

/// Splits the first step from a path: `.key`, `."key"`, `[0]`, `["key"]` or `['key']`.
fn split_step(path: &str) -> Option<(Value<'_>, &str)> {
    let (text, close) =
        path.strip_prefix('.').map(|text| (text, "")).or(path.strip_prefix('[').map(|text| (text, "]")))?;
    let (step, rest) = if text.starts_with('"') {
        let (literal, rest) = text.split_at_checked(scan::string_length(text)?)?;
        (scan::unquote(literal)?, rest)
    } else if let Some(quoted) = text.strip_prefix('\'') {
        let (key, rest) = quoted.split_once('\'').filter(|(key, _)| !key.contains('\\'))?;
        (key.into(), rest)
    } else {
        let rest = text.trim_start_matches(|letter: char| letter.is_alphanumeric() || "_-".contains(letter));
        (Some(&text[..text.len() - rest.len()]).filter(|key| !key.is_empty())?.into(), rest)
    };
    Some((Value::Text(step), rest.strip_prefix(close)?))
}
