//! Functions that join and split strings, and change their case.

use super::{BoundedArray, BoundedText, borrowed, check_size};
use crate::{
    Call, Error, Function, Result,
    Type::{AnyAsText, Array, Bool, Int4, Int8, Text},
    Value, sqlstate,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("^@", &[Text, Text], Bool, |call| Ok(Value::Bool(call.text(0)?.starts_with(call.text(1)?)))),
    Function::new("concat", &[AnyAsText], Text, |call| join(call.args, "")).variadic().accepting_nulls(),
    Function::new("concat_ws", &[Text, AnyAsText], Text, concat_ws).variadic().accepting_nulls(),
    Function::new("num_nulls", &[AnyAsText], Int4, |call| Ok(count(call, true))).variadic().accepting_nulls(),
    Function::new("num_nonnulls", &[AnyAsText], Int4, |call| Ok(count(call, false))).variadic().accepting_nulls(),
    Function::new("string_to_table", &[Text, Text], Array(&Text), split).accepting_nulls(),
    Function::new("string_to_table", &[Text, Text, Text], Array(&Text), split).accepting_nulls(),
    Function::new("split_part", &[Text, Text, Int8], Text, split_part),
    Function::new("upper", &[Text], Text, |call| change_case(call.text(0)?, str::to_ascii_uppercase, upper)),
    Function::new("lower", &[Text], Text, |call| change_case(call.text(0)?, str::to_ascii_lowercase, lower)),
    Function::new("initcap", &[Text], Text, initcap),
    Function::new("chr", &[Int8], Text, chr),
];

/// Joins the values that are not null.
fn join(values: &[Value], separator: &str) -> Result<Value<'static>> {
    let mut out = BoundedText::default();
    let texts = values.iter().filter_map(|value| if let Value::Text(text) = value { Some(text) } else { None });
    for (index, text) in texts.enumerate() {
        out.push(if index == 0 { "" } else { separator })?;
        out.push(text)?;
    }
    Ok(out.0.into())
}

fn concat_ws<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if call.is_null(0) { Ok(Value::Null) } else { join(&call.args[1..], call.text(0)?) }
}

fn count(call: &Call, is_null: bool) -> Value<'static> {
    Value::Int((0..call.args.len()).filter(|&index| call.is_null(index) == is_null).count() as i64)
}

/// Splits at a delimiter, or into characters if it is null. A part that equals the third argument becomes null.
fn split<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if call.is_null(0) {
        return Ok(Value::Null);
    }
    let (text, null_text) = (call.text(0)?, call.text(2).ok());
    let mut parts = BoundedArray::default();
    let mut push = |part| parts.push(if Some(part) == null_text { Value::Null } else { borrowed(part) });
    match call.text(1).ok() {
        _ if text.is_empty() => {}
        None => text.split_inclusive(|_| true).try_for_each(push)?,
        Some("") => push(text)?,
        Some(delimiter) => text.split(delimiter).try_for_each(push)?,
    }
    Ok(parts.finish())
}

fn split_part<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    let delimiter = call.text(1)?;
    let position = call.int(2)?;
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    let part = match position {
        0 => return Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, "field position must not be zero")),
        _ if delimiter.is_empty() => (distance == 1).then_some(text),
        1.. => text.split(delimiter).nth(distance - 1),
        // Delimiters that overlap are matched from the left, even if the parts are counted from the right.
        _ => text.split(delimiter).count().checked_sub(distance).and_then(|index| text.split(delimiter).nth(index)),
    };
    Ok(borrowed(part.unwrap_or_default()))
}

/// Maps a character to exactly one character, as PostgreSQL does: `ß` stays `ß`.
fn upper(char: char) -> char {
    let mut mapped = char.to_uppercase();
    if mapped.len() == 1 { mapped.next().unwrap_or(char) } else { char }
}

fn lower(char: char) -> char {
    char.to_lowercase().next().unwrap_or(char)
}

/// Collects `chars`, which can take more bytes than the characters that they were mapped from.
fn collect(chars: impl Iterator<Item = char> + Clone) -> Result<Value<'static>> {
    check_size(chars.clone().map(char::len_utf8).sum())?;
    Ok(chars.collect::<String>().into())
}

fn change_case(text: &str, ascii: fn(&str) -> String, unicode: fn(char) -> char) -> Result<Value<'static>> {
    if text.is_ascii() { Ok(ascii(text).into()) } else { collect(text.chars().map(unicode)) }
}

fn initcap<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    collect(call.text(0)?.chars().scan(false, |is_in_word, char| {
        let continues_word = std::mem::replace(is_in_word, char.is_alphabetic() || char.is_ascii_digit());
        Some(if continues_word { lower(char) } else { upper(char) })
    }))
}

fn chr<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    match call.int(0)? {
        ..0 => Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, "character number must be positive")),
        0 => Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, "null character not permitted")),
        code => {
            let char = u32::try_from(code).ok().and_then(char::from_u32);
            let invalid = || {
                Error::new(
                    sqlstate::PROGRAM_LIMIT_EXCEEDED,
                    format!("requested character not valid for encoding: {code}"),
                )
            };
            char.map(|char| char.to_string().into()).ok_or_else(invalid)
        }
    }
}
