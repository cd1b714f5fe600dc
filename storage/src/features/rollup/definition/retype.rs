//! Rewrites a rollup's definition for the current column types of its properties.
//!
//! One mistyped value, such as the price `"free"`, makes an undeclared column text. A rollup that needs the numbers
//! keeps reading them ([`catalog_for`]), and the other values are null in it, as they are in a declared column.

use std::{borrow::Cow, collections::BTreeMap};

use galoo_proto::{
    rollup::{Group, Literal, Operand, Rollup, column, group::Width, literal::Kind, operand},
    value::ValueKind,
};

use super::Definition;
use crate::{
    properties::{ColumnType, Property, exact_float},
    rollup::{
        expression::{infer_type, stored_type},
        maintain::rebuild,
    },
    view::{Catalog, CatalogEntry},
};

/// The stored width of a group that has one row per distinct float.
pub const EACH_FLOAT: Width = Width::FloatWidth(0.0);

/// Returns the types in which `rollup` is to read its properties. Those are the types of `catalog`, except that an
/// undeclared property keeps its type in the rollup if the rollup cannot be computed with the current one.
pub fn catalog_for<'a>(rollup: &Rollup, catalog: &'a Catalog) -> Cow<'a, Catalog> {
    let Ok(definition) = Definition::parse(rollup) else { return Cow::Borrowed(catalog) };
    let mut changed: BTreeMap<&str, (ColumnType, &CatalogEntry)> = BTreeMap::new();
    for (name, stored) in definition.properties() {
        if let Some(entry) = catalog.get(name)
            && entry.declared == ValueKind::Any
            && entry.known_type().is_some_and(|current| current != stored)
        {
            changed.entry(name).or_insert((stored, entry));
        }
    }
    if changed.is_empty() {
        return Cow::Borrowed(catalog);
    }

    // An expression such as `price > 3` is valid for text too, but fails for each value that is not a number.
    let numeric_inputs = definition.numeric_inputs();
    let would_fail = |name: &str, stored: ColumnType, entry: &CatalogEntry| {
        stored.is_number() && entry.profile().has_non_numbers() && numeric_inputs.iter().any(|input| input == name)
    };
    // As floats, the builds "1.10" and "1.1" would share a row.
    let would_merge =
        |stored: ColumnType, entry: &CatalogEntry| stored == ColumnType::Text && entry.has_strings_as_floats();
    let is_fixed =
        |name: &str, stored, entry: &CatalogEntry| would_fail(name, stored, entry) || would_merge(stored, entry);
    if !changed.iter().any(|(name, (stored, entry))| is_fixed(name, *stored, entry))
        && next_version(rollup, catalog).is_some()
    {
        return Cow::Borrowed(catalog);
    }

    // The stored types are valid. From there, each property follows its values as far as the rollup allows.
    let mut types: BTreeMap<String, ColumnType> =
        changed.iter().map(|(name, (stored, _))| ((*name).to_owned(), *stored)).collect();
    for (name, (stored, entry)) in changed {
        let current = (!is_fixed(name, stored, entry)).then_some(entry.column_type);
        let widened = (stored == ColumnType::Int).then(|| entry.profile().number_type());
        for candidate in current.into_iter().chain(widened).filter(|candidate| *candidate != stored) {
            let mut tried = types.clone();
            tried.insert(name.to_owned(), candidate);
            if next_version(rollup, &catalog.with_types(&tried)).is_some() {
                types = tried;
                break;
            }
        }
    }
    Cow::Owned(catalog.with_types(&types))
}

/// Returns the definition that replaces `rollup` and reads each property with its current type. Returns `None` if the
/// rollup cannot be computed with those types, for example because it sums a property that has become text.
pub fn next_version(rollup: &Rollup, catalog: &Catalog) -> Option<Rollup> {
    let mut next = Rollup { converts_values: true, ..rebuild::next_version(rollup) };
    retype_expressions(&mut next, catalog)?;
    for column in &mut next.columns {
        match &mut column.kind {
            Some(column::Kind::Group(group)) => retype_group(group, catalog)?,
            Some(column::Kind::Aggregate(aggregate)) => {
                retype(&mut aggregate.operand, catalog);
            }
            _ => {}
        }
    }
    for predicate in &mut next.predicates {
        if let Some(column_type) = retype(&mut predicate.operand, catalog) {
            for Literal { kind } in &mut predicate.literals {
                *kind = Some(literal(kind.take()?, column_type)?);
            }
        }
    }
    Definition::parse(&next).is_ok().then_some(next)
}

/// Gives the inputs of each expression their current types, and the expression the resulting type. Returns `None` if an
/// expression is not valid for those types.
fn retype_expressions(rollup: &mut Rollup, catalog: &Catalog) -> Option<()> {
    // Returns the expression's type if it has changed.
    let retype = |operand: &mut Option<Operand>| {
        let Some(Operand { column: Some(operand::Column::Expression(stored)) }) = operand else { return Some(None) };
        for property in stored.inputs.iter_mut().filter_map(|input| input.property.as_mut()) {
            if let Some(column_type) = catalog.get(&property.name).and_then(|entry| entry.known_type()) {
                property.set_type(stored_type(column_type));
            }
        }
        let before = stored.r#type();
        infer_type(stored).ok()?;
        Some(Some(stored.r#type()).filter(|after| *after != before))
    };
    for column in &mut rollup.columns {
        match &mut column.kind {
            Some(column::Kind::Group(group)) => {
                if let Some(stored) = retype(&mut group.operand)? {
                    retype_width(group, crate::rollup::expression::column_type(stored))?;
                }
            }
            Some(column::Kind::Aggregate(aggregate)) => {
                retype(&mut aggregate.operand)?;
            }
            _ => {}
        }
    }
    rollup.predicates.iter_mut().try_for_each(|predicate| retype(&mut predicate.operand).map(|_| ()))
}

/// Gives a property its current type. Returns that type if it has changed.
fn retype(operand: &mut Option<Operand>, catalog: &Catalog) -> Option<ColumnType> {
    let Some(operand::Column::Property(property)) = operand.as_mut()?.column.as_mut() else { return None };
    let column_type = catalog.get(&property.name)?.known_type()?;
    let stored = stored_type(column_type);
    let has_changed = property.r#type() != stored;
    property.set_type(stored);
    has_changed.then_some(column_type)
}

fn retype_group(group: &mut Group, catalog: &Catalog) -> Option<()> {
    let Some(column_type) = retype(&mut group.operand, catalog) else { return Some(()) };
    retype_width(group, column_type)
}

fn retype_width(group: &mut Group, column_type: ColumnType) -> Option<()> {
    group.width = match (group.width.filter(|width| *width != EACH_FLOAT), column_type) {
        (None, ColumnType::Float) => Some(EACH_FLOAT),
        (None, _) => None,
        (Some(Width::IntWidth(width)), ColumnType::Float) => Some(Width::FloatWidth(exact_float(width)?)),
        (Some(Width::FloatWidth(width)), ColumnType::Int) => Some(Width::IntWidth(exact_integer(width)?)),
        (Some(_), _) => return None,
    };
    Some(())
}

/// Converts a constant as SQL does when it compares the constant with a column of this type.
fn literal(kind: Kind, column_type: ColumnType) -> Option<Kind> {
    use ColumnType::{Bool, Decimal, Float, Int};
    Some(match (kind, column_type) {
        (Kind::Int(int), Int | Decimal) => Kind::Int(int),
        (Kind::Int(int), Float) => Kind::Float(exact_float(int)?),
        (Kind::Float(float), Int | Decimal) => Kind::Int(exact_integer(float)?),
        (Kind::Text(text), Int | Decimal) => Kind::Int(text.parse().ok()?),
        (Kind::Text(text), Float) => Kind::Float(Property::String(text.into()).as_float()?),
        (Kind::Text(text), Bool) => Kind::Bool(text.parse().ok()?),
        _ => return None,
    })
}

/// Converts a float to an integer if it is a whole number within ±2^53.
pub fn exact_integer(float: f64) -> Option<i64> {
    Some(float as i64).filter(|int| exact_float(*int) == Some(float))
}
