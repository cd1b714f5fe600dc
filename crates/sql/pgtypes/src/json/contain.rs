//! Containment, key existence and the sort key of `jsonb`.

use std::{borrow::Cow, cmp::Ordering, collections::HashSet};

use super::{Budget, TEXTS, as_text, scan, tree::Node};
use crate::{
    Call, Function, Result,
    Type::{Bool, Bytea, Jsonb, Text},
    Value,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("@>", &[Jsonb, Jsonb], Bool, |call| contains(call.text(0)?, call.text(1)?)),
    Function::new("<@", &[Jsonb, Jsonb], Bool, |call| contains(call.text(1)?, call.text(0)?)),
    Function::new("jsonb_contains", &[Jsonb, Jsonb], Bool, |call| contains(call.text(0)?, call.text(1)?)),
    Function::new("jsonb_contained", &[Jsonb, Jsonb], Bool, |call| contains(call.text(1)?, call.text(0)?)),
    Function::new("?", &[Jsonb, Text], Bool, exists),
    Function::new("?|", &[Jsonb, TEXTS], Bool, exists_any),
    Function::new("?&", &[Jsonb, TEXTS], Bool, exists_all),
    Function::new("jsonb_exists", &[Jsonb, Text], Bool, exists),
    Function::new("jsonb_exists_any", &[Jsonb, TEXTS], Bool, exists_any),
    Function::new("jsonb_exists_all", &[Jsonb, TEXTS], Bool, exists_all),
    Function::new("jsonb.key", &[Jsonb], Bytea, |call| {
        let text = call.text(0)?;
        Ok(Value::Bytes(Node::parse(text)?.unwrap_or(Node::String(text.into())).key()?.into()))
    }),
];

fn contains(outer: &str, inner: &str) -> Result<Value<'static>> {
    let (outer, mut inner) = (or_null!(Node::parse(outer)?), or_null!(Node::parse(inner)?));
    // Only at the top level, an array contains its scalar elements.
    if inner.is_scalar() && matches!(outer, Node::Array(_)) {
        inner = Node::Array(vec![inner]);
    }
    node_contains(&outer, &inner, &mut Budget::default()).map(Value::Bool)
}

fn node_contains(outer: &Node<'_>, inner: &Node<'_>, budget: &mut Budget) -> Result<bool> {
    budget.spend(outer.comparison_steps().max(inner.comparison_steps()))?;
    match (outer, inner) {
        (Node::Object(_), Node::Object(members)) => {
            for (key, wanted) in members {
                let Some(value) = outer.member(key) else { return Ok(false) };
                if !node_contains(value, wanted, budget)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (Node::Array(elements), Node::Array(all_wanted)) => {
            'wanted: for wanted in all_wanted {
                for element in elements {
                    if node_contains(element, wanted, budget)? {
                        continue 'wanted;
                    }
                }
                return Ok(false);
            }
            Ok(true)
        }
        _ => Ok(outer.compare_scalars(inner)? == Some(Ordering::Equal)),
    }
}

/// Visits the keys of an object, the strings of an array, or a string. Returns `None` if `text` is not JSON.
fn visit_keys<'a>(text: &'a str, mut visit: impl FnMut(Cow<'a, str>)) -> Option<()> {
    match text.trim_ascii_start().as_bytes().first()? {
        b'{' => scan::members(text, |key, _| visit(key)),
        b'[' => scan::elements(text, |_, element| scan::unquote(element).into_iter().for_each(&mut visit)).map(drop),
        _ => scan::validate(text).map(|scalar| scan::unquote(scalar).into_iter().for_each(visit)),
    }
}

fn exists<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (wanted, mut is_found) = (call.text(1)?, false);
    or_null!(visit_keys(call.text(0)?, |key| is_found |= key == wanted));
    Ok(Value::Bool(is_found))
}

fn exists_any<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let wanted: HashSet<&str> = call.array(1)?.iter().filter_map(as_text).collect();
    let mut is_found = false;
    or_null!(visit_keys(call.text(0)?, |key| is_found |= wanted.contains(&*key)));
    Ok(Value::Bool(is_found))
}

fn exists_all<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let mut missing: HashSet<&str> = call.array(1)?.iter().filter_map(as_text).collect();
    or_null!(visit_keys(call.text(0)?, |key| {
        missing.remove(&*key);
    }));
    Ok(Value::Bool(missing.is_empty()))
}
