//! Functions that return a modified or reformatted value.

use std::{borrow::Cow, collections::HashSet};

use super::{
    TEXTS, as_text,
    build::join,
    invalid, invalid_parameter, scan,
    tree::{Node, canonical_members, search},
};
use crate::{
    Call, Error, Function, Result,
    Type::{Bool, Int8, Json, Jsonb, Text},
    Value, sqlstate,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("||", &[Jsonb, Jsonb], Jsonb, concatenate),
    Function::new("-", &[Jsonb, Text], Jsonb, |call| delete_keys(call, call.args.get(1..).unwrap_or_default())),
    Function::new("-", &[Jsonb, TEXTS], Jsonb, |call| delete_keys(call, call.array(1)?)),
    Function::new("-", &[Jsonb, Int8], Jsonb, delete_element),
    Function::new("#-", &[Jsonb, TEXTS], Jsonb, |call| edit(call, Edit::Delete)),
    Function::new("jsonb_set", &[Jsonb, TEXTS, Jsonb], Jsonb, |call| edit(call, Edit::Set)),
    Function::new("jsonb_set", &[Jsonb, TEXTS, Jsonb, Bool], Jsonb, |call| {
        edit(call, if call.bool(3)? { Edit::Set } else { Edit::Replace })
    }),
    Function::new("jsonb_insert", &[Jsonb, TEXTS, Jsonb], Jsonb, |call| edit(call, Edit::InsertBefore)),
    Function::new("jsonb_insert", &[Jsonb, TEXTS, Jsonb, Bool], Jsonb, |call| {
        edit(call, if call.bool(3)? { Edit::InsertAfter } else { Edit::InsertBefore })
    }),
    Function::new("json_strip_nulls", &[Json], Json, |call| strip_nulls(call.text(0)?)),
    Function::new("jsonb_strip_nulls", &[Jsonb], Jsonb, |call| {
        let mut root = or_null!(Node::parse(call.text(0)?)?);
        strip_null_members(&mut root);
        root.to_value()
    }),
    Function::new("jsonb_pretty", &[Jsonb], Text, |call| {
        let mut out = String::new();
        or_null!(Node::parse(call.text(0)?)?).write(&mut out, Some(0))?;
        Ok(out.into())
    }),
];

/// A change at the end of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edit {
    Delete,
    /// Replaces an existing value.
    Replace,
    /// Replaces an existing value, or adds a missing one.
    Set,
    InsertBefore,
    InsertAfter,
}

impl Edit {
    fn adds(self) -> bool {
        !matches!(self, Self::Delete | Self::Replace)
    }
}

fn concatenate<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let into_elements = |node| match node {
        Node::Array(elements) => elements,
        other => vec![other],
    };
    match (or_null!(Node::parse(call.text(0)?)?), or_null!(Node::parse(call.text(1)?)?)) {
        (Node::Object(mut left), Node::Object(right)) => {
            left.extend(right);
            Node::Object(canonical_members(left)).to_value()
        }
        (left, right) => Node::Array([left, right].into_iter().flat_map(into_elements).collect()).to_value(),
    }
}

fn delete_keys<'a>(call: &Call<'a>, keys: &[Value<'_>]) -> Result<Value<'a>> {
    let keys: HashSet<&str> = keys.iter().filter_map(as_text).collect();
    let mut root = or_null!(Node::parse(call.text(0)?)?);
    match &mut root {
        Node::Object(members) => members.retain(|(key, _)| !keys.contains(&**key)),
        Node::Array(elements) => elements.retain(|node| !matches!(node, Node::String(key) if keys.contains(&**key))),
        _ => return Err(invalid_parameter("cannot delete from scalar")),
    }
    root.to_value()
}

fn delete_element<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let mut root = or_null!(Node::parse(call.text(0)?)?);
    match &mut root {
        Node::Array(elements) => {
            if let Ok(position) = locate(elements, call.int(1)?) {
                elements.remove(position);
            }
        }
        Node::Object(_) => return Err(invalid_parameter("cannot delete from object using integer index")),
        _ => return Err(invalid_parameter("cannot delete from scalar")),
    }
    root.to_value()
}

/// Returns the position of an array index, or else the nearest end of the array.
fn locate(elements: &[Node<'_>], index: i64) -> std::result::Result<usize, usize> {
    let position = if index < 0 { index + elements.len() as i64 } else { index };
    match usize::try_from(position) {
        Ok(position) if position < elements.len() => Ok(position),
        Ok(_) => Err(elements.len()),
        Err(_) => Err(0),
    }
}

fn edit<'a>(call: &Call<'a>, edit: Edit) -> Result<Value<'a>> {
    let mut root = or_null!(Node::parse(call.text(0)?)?);
    let new = if edit == Edit::Delete { Node::Null } else { or_null!(Node::parse(call.text(2)?)?) };
    let is_empty = match &root {
        Node::Array(elements) => elements.is_empty(),
        Node::Object(members) => members.is_empty(),
        _ if edit == Edit::Delete => return Err(invalid_parameter("cannot delete path in scalar")),
        _ => return Err(invalid_parameter("cannot set path in scalar")),
    };
    if edit.adds() || !is_empty {
        edit_path(&mut root, call.array(1)?, edit, new)?;
    }
    root.to_value()
}

/// Applies `edit` at the end of `path`. Does nothing if an earlier step is missing.
fn edit_path<'a>(mut node: &mut Node<'a>, path: &'a [Value<'a>], edit: Edit, new: Node<'a>) -> Result<()> {
    for (number, step) in (1..).zip(path) {
        let error = |code, fault| Error::new(code, format!("path element at position {number} is {fault}"));
        let step = as_text(step).ok_or_else(|| error(sqlstate::NULL_VALUE_NOT_ALLOWED, "null"))?;
        node = match node {
            Node::Object(members) => match search(members, step) {
                found if number == path.len() => return edit_member(members, found, step, edit, new),
                Ok(position) => &mut members[position].1,
                Err(_) => break,
            },
            Node::Array(elements) => {
                match locate(
                    elements,
                    scan::parse_index(step)
                        .ok_or_else(|| error(sqlstate::INVALID_TEXT_REPRESENTATION, "not an integer"))?,
                ) {
                    found if number == path.len() => {
                        edit_element(elements, found, edit, new);
                        break;
                    }
                    Ok(position) => &mut elements[position],
                    Err(_) => break,
                }
            }
            _ => break,
        };
    }
    Ok(())
}

fn edit_member<'a>(
    members: &mut Vec<(Cow<'a, str>, Node<'a>)>,
    found: std::result::Result<usize, usize>,
    key: &'a str,
    edit: Edit,
    new: Node<'a>,
) -> Result<()> {
    match (found, edit) {
        (Ok(position), Edit::Delete) => drop(members.remove(position)),
        (Ok(position), Edit::Replace | Edit::Set) => members[position].1 = new,
        (Ok(_), _) => {
            return Err(invalid_parameter("cannot replace existing key").with_hint("Use jsonb_set to replace a value."));
        }
        (Err(position), _) if edit.adds() => members.insert(position, (key.into(), new)),
        (Err(_), _) => {}
    }
    Ok(())
}

fn edit_element<'a>(elements: &mut Vec<Node<'a>>, found: std::result::Result<usize, usize>, edit: Edit, new: Node<'a>) {
    match (found, edit) {
        (Ok(position), Edit::Delete) => drop(elements.remove(position)),
        (Ok(position), Edit::Replace | Edit::Set) => elements[position] = new,
        (Ok(position), Edit::InsertAfter) => elements.insert(position + 1, new),
        (Ok(position) | Err(position), _) if edit.adds() => elements.insert(position, new),
        _ => {}
    }
}

fn strip_null_members(node: &mut Node<'_>) {
    match node {
        Node::Array(elements) => elements.iter_mut().for_each(strip_null_members),
        Node::Object(members) => members.retain_mut(|(_, value)| {
            strip_null_members(value);
            !matches!(value, Node::Null)
        }),
        _ => {}
    }
}

/// Removes null members and white space. Keeps the order of keys, duplicate keys and the spelling of numbers.
fn strip_nulls(text: &str) -> Result<Value<'static>> {
    let mut tokens = scan::tokens(or_null!(scan::validate(text))).filter(|token| *token != ",").peekable();
    let respell = |token: &str| match scan::unquote(token) {
        Some(string) => Ok(scan::quote(&string)),
        None if token.starts_with('"') => Err(invalid(text)),
        None => Ok(token.to_owned()),
    };
    let mut follows_value = false;
    let parts = std::iter::from_fn(|| {
        let token = tokens.next()?;
        let is_key = tokens.next_if_eq(&":").is_some();
        if is_key && tokens.next_if_eq(&"null").is_some() {
            return Some(Ok(String::new()));
        }
        let comma = if follows_value && !matches!(token, "]" | "}") { "," } else { "" };
        follows_value = !is_key && !scan::is_container(token);
        Some(respell(token).map(|token| [comma, &token, if is_key { ":" } else { "" }].concat()))
    });
    join([""; 3], parts)
}
