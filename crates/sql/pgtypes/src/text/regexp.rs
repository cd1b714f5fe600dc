//! The SQL functions on regular expressions.

use std::{ops::Range, rc::Rc};

use super::{
    BoundedArray, BoundedText, borrowed, check_pattern,
    matcher::{Matcher, checked_translation},
    offset_after, similar,
    translate::Options,
};
use crate::{
    Call, Error, Function, Result,
    Type::{self, Array, Bool, Int8, Json, Text},
    Value, sqlstate,
};

const TEXTS: Type = Array(&Text);

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("regex.translate", &[Text, Text], Text, translate),
    Function::new("similar_to_escape", &[Text], Text, similar_to_escape),
    Function::new("similar_to_escape", &[Text, Text], Text, similar_to_escape),
    Function::new("substring", &[Text, Text], Text, substring),
    Function::new("substring", &[Text, Text, Text], Text, substring_similar),
    Function::new("regexp_like", &[Text, Text], Bool, like),
    Function::new("regexp_like", &[Text, Text, Text], Bool, like),
    Function::new("regexp_match", &[Text, Text], TEXTS, first_match),
    Function::new("regexp_match", &[Text, Text, Text], TEXTS, first_match),
    Function::new("regexp_matches.json", &[Text, Text], Array(&Json), all_matches),
    Function::new("regexp_matches.json", &[Text, Text, Text], Array(&Json), all_matches),
    Function::new("regexp_split_to_array", &[Text, Text], TEXTS, split),
    Function::new("regexp_split_to_array", &[Text, Text, Text], TEXTS, split),
    Function::new("regexp_split_to_table", &[Text, Text], TEXTS, split),
    Function::new("regexp_split_to_table", &[Text, Text, Text], TEXTS, split),
    Function::new("regexp_replace", &[Text, Text, Text], Text, replace),
    Function::new("regexp_replace", &[Text, Text, Text, Text], Text, replace),
    Function::new("regexp_replace", &[Text, Text, Text, Int8], Text, replace_from),
    Function::new("regexp_replace", &[Text, Text, Text, Int8, Int8], Text, replace_from),
    Function::new("regexp_replace", &[Text, Text, Text, Int8, Int8, Text], Text, replace_from),
    Function::new("regexp_count", &[Text, Text], Int8, count),
    Function::new("regexp_count", &[Text, Text, Int8], Int8, count),
    Function::new("regexp_count", &[Text, Text, Int8, Text], Int8, count),
    Function::new("regexp_substr", &[Text, Text], Text, substr),
    Function::new("regexp_substr", &[Text, Text, Int8], Text, substr),
    Function::new("regexp_substr", &[Text, Text, Int8, Int8], Text, substr),
    Function::new("regexp_substr", &[Text, Text, Int8, Int8, Text], Text, substr),
    Function::new("regexp_substr", &[Text, Text, Int8, Int8, Text, Int8], Text, substr),
    Function::new("regexp_extract", &[Text, Text], Text, extract),
    Function::new("regexp_extract", &[Text, Text, Int8], Text, extract),
    Function::new("regexp_instr", &[Text, Text], Int8, instr),
    Function::new("regexp_instr", &[Text, Text, Int8], Int8, instr),
    Function::new("regexp_instr", &[Text, Text, Int8, Int8], Int8, instr),
    Function::new("regexp_instr", &[Text, Text, Int8, Int8, Int8], Int8, instr),
    Function::new("regexp_instr", &[Text, Text, Int8, Int8, Int8, Text], Int8, instr),
    Function::new("regexp_instr", &[Text, Text, Int8, Int8, Int8, Text, Int8], Int8, instr),
];

/// Reads the optional flags in argument `index`. Returns the options, and whether `g` is among the flags.
fn flags(call: &Call, index: usize) -> Result<(Options, bool)> {
    let letters = if call.is_null(index) { "" } else { call.text(index)? };
    let mut options = Options::default();
    letters.chars().filter(|&letter| letter != 'g').try_for_each(|letter| options.set(letter))?;
    Ok((options, letters.contains('g')))
}

/// Compiles the pattern in argument 1 for a function that does not take the flag `g`.
fn matcher(call: &Call, flags_index: usize) -> Result<Rc<Matcher>> {
    match flags(call, flags_index)? {
        (_, true) => {
            Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, "this function does not support the \"global\" option"))
        }
        (options, false) => Matcher::cached(call.text(1)?, options),
    }
}

/// Reads an optional integer argument, whose default is also its minimum.
fn at_least(call: &Call, index: usize, name: &str, min: i64) -> Result<usize> {
    let value = if call.is_null(index) { min } else { call.int(index)? };
    if value < min {
        return Err(invalid_parameter(name, value));
    }
    Ok(usize::try_from(value).unwrap_or(usize::MAX))
}

fn invalid_parameter(name: &str, value: impl std::fmt::Display) -> Error {
    Error::new(sqlstate::INVALID_PARAMETER_VALUE, format!("invalid value for parameter \"{name}\": {value}"))
}

/// Returns the byte offset of the optional start position in argument `index`, or `None` if it is beyond the text.
fn start(call: &Call, index: usize) -> Result<Option<usize>> {
    Ok(offset_after(call.text(0)?, at_least(call, index, "start", 1)? - 1))
}

fn slice(text: &str, range: Option<Range<usize>>) -> Value<'_> {
    range.map_or(Value::Null, |range| borrowed(&text[range]))
}

/// Returns the groups of a match, or the whole match if the pattern has no groups.
fn reported(matcher: &Matcher, text: &str, found: Range<usize>) -> impl Iterator<Item = Option<Range<usize>>> {
    matcher.groups(text, found).into_iter().skip(matcher.group_count().min(1))
}

fn translate<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    checked_translation(call.text(0)?, flags(call, 1)?.0).map(Value::from)
}

fn similar_to_escape<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    similar::to_regex(call.text(0)?, if call.is_null(1) { "\\" } else { call.text(1)? }).map(Value::from)
}

fn first_group<'a>(text: &'a str, pattern: &str) -> Result<Value<'a>> {
    let matcher = Matcher::cached(pattern, Options::default())?;
    let found = matcher.matches(text, 0).next();
    Ok(slice(text, found.and_then(|found| reported(&matcher, text, found).next().flatten())))
}

fn substring<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    first_group(call.text(0)?, call.text(1)?)
}

fn substring_similar<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    first_group(call.text(0)?, &similar::to_regex(call.text(1)?, call.text(2)?)?)
}

fn like<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(Value::Bool(matcher(call, 2)?.is_match(call.text(0)?)))
}

fn first_match<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (text, matcher) = (call.text(0)?, matcher(call, 2)?);
    let Some(found) = matcher.matches(text, 0).next() else { return Ok(Value::Null) };
    let mut groups = BoundedArray::default();
    reported(&matcher, text, found).try_for_each(|group| groups.push(slice(text, group)))?;
    Ok(groups.finish())
}

/// Returns the rows of `regexp_matches` as JSON arrays, because arrays have only one dimension.
fn all_matches<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (text, (options, is_global)) = (call.text(0)?, flags(call, 2)?);
    let matcher = Matcher::cached(call.text(1)?, options)?;
    let mut rows = BoundedArray::default();
    for found in matcher.matches(text, 0).take(if is_global { usize::MAX } else { 1 }) {
        let mut row = BoundedText::default();
        for (index, group) in reported(&matcher, text, found).enumerate() {
            row.push(if index == 0 { "[" } else { "," })?;
            row.push(&serde_json::Value::from(group.map(|range| &text[range])).to_string())?;
        }
        row.push("]")?;
        rows.push(row.0.into())?;
    }
    Ok(rows.finish())
}

fn split<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (text, matcher) = (call.text(0)?, matcher(call, 2)?);
    let (mut parts, mut from) = (BoundedArray::default(), 0);
    for found in matcher.matches(text, 0) {
        // An empty match does not split at either end of the text, or directly after another match.
        if found.start < text.len() && found.end > from {
            parts.push(borrowed(&text[from..found.start]))?;
            from = found.end;
        }
    }
    parts.push(borrowed(&text[from..]))?;
    Ok(parts.finish())
}

fn replace<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (options, is_global) = flags(call, 3)?;
    replace_matches(call, options, Some(0), usize::from(!is_global))
}

fn replace_from<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let nth = if call.is_null(4) { 1 } else { at_least(call, 4, "n", 0)? };
    replace_matches(call, flags(call, 5)?.0, start(call, 3)?, nth)
}

/// Replaces match number `nth` from byte offset `from`, or all matches if `nth` is 0.
fn replace_matches<'a>(call: &Call<'a>, options: Options, from: Option<usize>, nth: usize) -> Result<Value<'a>> {
    let (text, replacement) = (call.text(0)?, call.text(2)?);
    let matcher = Matcher::cached(call.text(1)?, options)?;
    let Some(from) = from else { return Ok(borrowed(text)) };
    let has_escapes = replacement.contains('\\');
    if has_escapes {
        check_pattern(replacement)?;
    }
    let (mut out, mut copied) = (BoundedText::default(), 0);
    for found in matcher.matches(text, from).skip(nth.saturating_sub(1)).take(if nth == 0 { usize::MAX } else { 1 }) {
        out.push(&text[copied..found.start])?;
        copied = found.end;
        if has_escapes {
            expand(replacement, text, &matcher.groups(text, found), &mut out)?;
        } else {
            out.push(replacement)?;
        }
    }
    out.push(&text[copied..])?;
    Ok(out.0.into())
}

/// Appends `replacement` with `\1` to `\9`, `\&` and `\\` substituted. Any other backslash stands for itself.
fn expand(mut replacement: &str, text: &str, groups: &[Option<Range<usize>>], out: &mut BoundedText) -> Result<()> {
    let group = |index: u8| groups.get(usize::from(index)).cloned().flatten().map_or("", |range| &text[range]);
    while let Some((before, after)) = replacement.split_once('\\') {
        let (substitute, length) = match after.bytes().next() {
            Some(digit @ b'1'..=b'9') => (group(digit - b'0'), 1),
            Some(b'&') => (group(0), 1),
            next => ("\\", usize::from(next == Some(b'\\'))),
        };
        out.push(before)?;
        out.push(substitute)?;
        replacement = &after[length..];
    }
    out.push(replacement)
}

fn count<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    let from = start(call, 2)?;
    let matcher = matcher(call, 3)?;
    Ok(Value::Int(from.map_or(0, |from| matcher.matches(text, from).count() as i64)))
}

/// Finds the group that `regexp_substr` or `regexp_instr` selects. Its number is the argument after the flags.
fn locate(call: &Call, flags_index: usize) -> Result<Option<Range<usize>>> {
    let text = call.text(0)?;
    let from = start(call, 2)?;
    let nth = at_least(call, 3, "n", 1)?;
    let (group, matcher) = (at_least(call, flags_index + 1, "subexpr", 0)?, matcher(call, flags_index)?);
    let found = from.and_then(|from| matcher.matches(text, from).nth(nth - 1));
    Ok(if group == 0 { found } else { found.and_then(|found| reported(&matcher, text, found).nth(group - 1)?) })
}

fn substr<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(slice(call.text(0)?, locate(call, 4)?))
}

/// Returns a group of the first match, as in Presto. Group 0, the default, is the whole match.
fn extract<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    let matcher = Matcher::cached(call.text(1)?, Options::default())?;
    let group = at_least(call, 2, "group", 0)?;
    if group > matcher.group_count() {
        return Err(invalid_parameter("group", group));
    }
    let found = matcher.matches(text, 0).next();
    Ok(slice(text, found.and_then(|found| matcher.groups(text, found).into_iter().nth(group).flatten())))
}

fn instr<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (text, end_option) = (call.text(0)?, at_least(call, 4, "endoption", 0)?);
    if end_option > 1 {
        return Err(invalid_parameter("endoption", end_option));
    }
    let offset = locate(call, 5)?.map(|range| if end_option == 0 { range.start } else { range.end });
    Ok(Value::Int(offset.map_or(0, |offset| text[..offset].chars().count() as i64 + 1)))
}
