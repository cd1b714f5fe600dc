//! Computes the events that replace those of an `UPDATE events`.
//!
//! Every assignment reads the stored event, so `SET a = b, b = a` is a swap. A value that an expression only passes on
//! keeps its JSON text ([`super::origin`]), and the properties without an assignment keep theirs ([`super::payload`]).

use std::{
    borrow::Cow,
    sync::atomic::{AtomicUsize, Ordering},
};

use datafusion::{arrow::datatypes::Schema, sql::sqlparser::ast::Expr};
use galoo_pgtypes::{Type, Value, Zone, sqlstate};
use galoo_proto::value::Event;
use galoo_query::{property_name, semantics::build::quoted};
use galoo_storage::properties;

use super::{
    convert::Datum,
    events::{DEFAULT_COLUMNS, EventColumns, invalid_properties, text, with_original_kind},
    origin::{Origin, Trace},
    payload::{member, nested_in, with_copies, with_member},
};
use crate::{SqlError, parse::write::Change, trees};

/// The position of `properties` in a row, which starts with the [`DEFAULT_COLUMNS`] of the replacement.
const PROPERTIES_AT: usize = 3;
/// The number of columns of a row that precede [`EventUpdate::items`]: the player and the time.
const KEYS: usize = 2;

/// The assignment of one property. The fields that end in `_at` are positions in a row.
#[derive(Debug)]
struct Assignment {
    property: String,
    /// The position in the `SET` clause.
    position: usize,
    trace: Trace,
    value_at: usize,
    /// The index of the value's origin, if there are several.
    origin_at: Option<usize>,
    /// Whether the property's column reads as null, if an assignment names that column.
    is_null_at: Option<usize>,
    /// The number of events that have retained a value which does not fit the column.
    retained_misfits: AtomicUsize,
}

impl Assignment {
    fn origin(&self, row: &[Datum<'_>]) -> &Origin {
        let index = match self.origin_at.map(|at| &row[at].0) {
            Some(Value::Int(index)) => usize::try_from(*index).ok(),
            Some(_) => None,
            None => Some(0),
        };
        &self.trace.origins[index.expect("every branch of a selector is an index")]
    }

    /// Returns the property's JSON in `stored` if an assignment reads it as null, because it does not fit the column.
    fn misfit<'s>(&self, row: &[Datum<'_>], stored: &'s str) -> Option<&'s str> {
        self.is_null_at.filter(|at| row[*at].0 == Value::Bool(true))?;
        member(stored, &self.property).filter(|json| *json != "null")
    }
}

/// The effect of an assignment on one event.
#[derive(Debug, PartialEq)]
enum Effect<'a> {
    Retain,
    Remove,
    /// The property gets this JSON.
    Set(Cow<'a, str>),
}

/// The `SET` clause of an `UPDATE events`.
#[derive(Debug)]
pub(super) struct EventUpdate {
    /// The expressions that the query selects after the player and the time.
    pub(super) items: Vec<Expr>,
    /// The assigned columns.
    targets: EventColumns,
    /// The columns with which a row starts.
    defaults: EventColumns,
    assignments: Vec<Assignment>,
    /// The position of the stored properties in a row.
    stored_at: usize,
}

impl EventUpdate {
    /// Resolves the assignments of a change. Unless the query `runs`, it only casts the new values, which gives
    /// parameters their types.
    pub(super) fn new(
        change: &Change,
        schema: &Schema,
        runs: bool,
        writer: super::Writer<'_>,
    ) -> Result<Self, SqlError> {
        let names: Vec<String> = change.assignments.iter().map(|(name, _)| name.clone()).collect();
        let targets = EventColumns::new(&names, schema, false, writer)?;
        let defaults = EventColumns::new(&DEFAULT_COLUMNS.map(str::to_owned), schema, false, writer)?;
        let own = |column: &str| trees::qualified(&change.alias, column);
        let expression = |position: usize| change.assignments[position].1.clone().unwrap_or_else(trees::null);
        let value = |position: usize| trees::assigned(expression(position), targets.kind(position).filter(|_| !runs));

        let mut items = Vec::new();
        let mut select = |item: Expr| {
            items.push(item);
            KEYS + items.len() - 1
        };
        for column in &DEFAULT_COLUMNS[KEYS..] {
            let position = names.iter().position(|name| name == column);
            select(position.map_or_else(|| own(column), value));
        }
        let replaces_all = names.iter().any(|name| name == "properties");
        let stored_at = if replaces_all { select(own("properties")) } else { PROPERTIES_AT };

        let mut assignments = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let Some(property) = property_name(name) else { continue };
            let trace = Trace::of(expression(position), &change.alias, schema);
            assignments.push(Assignment {
                property: property.to_owned(),
                position,
                value_at: select(value(position)),
                origin_at: (runs && trace.origins.len() > 1).then(|| select(trace.selector.clone())),
                trace,
                is_null_at: None,
                retained_misfits: AtomicUsize::new(0),
            });
        }

        // A stored value that the query reads as null does not fit its column.
        let reads: Vec<String> = assignments.iter().flat_map(|assignment| assignment.trace.reads.clone()).collect();
        for assignment in assignments.iter_mut().filter(|assignment| runs && reads.contains(&assignment.property)) {
            assignment.is_null_at = Some(select(Expr::IsNull(Box::new(own(&names[assignment.position])))));
        }
        Ok(Self { items, targets, defaults, assignments, stored_at })
    }

    /// Builds and validates a replacement. `row` has the player, the time and the values of [`Self::items`].
    pub(super) fn event(&self, mut row: Vec<Datum<'_>>, zone: &Zone) -> Result<Event, SqlError> {
        let stored = text(row[self.stored_at].clone(), zone)?.unwrap_or_default();
        let mut object = text(row[PROPERTIES_AT].clone(), zone)?.unwrap_or_default();
        if self.stored_at != PROPERTIES_AT {
            properties::check(&object).map_err(|error| invalid_properties(&error))?;
        }

        let mut effects = Vec::new();
        for assignment in &self.assignments {
            effects.push(self.effect(assignment, &row, &stored, zone)?);
        }
        self.check_misfits(&effects, &row, &stored)?;

        let mut edits = Vec::new();
        for (assignment, effect) in self.assignments.iter().zip(&effects) {
            match effect {
                Effect::Retain => {}
                Effect::Remove => edits.push((assignment.property.as_str(), None)),
                Effect::Set(json) => edits.push((assignment.property.as_str(), Some(&**json))),
            }
        }
        // The copies change first: the old values identify them, and an assignment of their envelope overrides them.
        for (name, new) in &edits {
            object = with_copies(&object, name, *new);
        }
        for (name, new) in &edits {
            object = with_member(&object, name, *new);
        }

        row.truncate(PROPERTIES_AT);
        row.push((Value::Text(Cow::Owned(object)), Type::Text));
        self.defaults.event(row, zone)
    }

    /// Returns the effect of an assignment on the event with the properties `stored`.
    fn effect<'s>(
        &self,
        assignment: &Assignment,
        row: &[Datum<'_>],
        stored: &'s str,
        zone: &Zone,
    ) -> Result<Effect<'s>, SqlError> {
        let Assignment { property, trace, .. } = assignment;
        let datum = &row[assignment.value_at];
        let old = member(stored, property);
        let inputs = match assignment.origin(row) {
            Origin::Stored(sources) => {
                let values: Vec<&str> = sources.iter().filter_map(|source| member(stored, source)).collect();
                if let Some(&json) = values.iter().find(|json| **json != "null").or(values.first()) {
                    return Ok(Effect::Set(Cow::Borrowed(json)));
                }
                sources
            }
            Origin::Computed(inputs) => inputs,
        };

        if datum.0 == Value::Null {
            if trace.reads.contains(property) && assignment.misfit(row, stored).is_some() {
                assignment.retained_misfits.fetch_add(1, Ordering::Relaxed);
                return Ok(Effect::Retain);
            }
            // A key that is only in an envelope reads as null too, so `usd = usd * 2` must not remove it.
            let is_unseen = old.is_none() && !inputs.is_empty() && self.stored_at == PROPERTIES_AT;
            return Ok(if is_unseen { Effect::Retain } else { Effect::Remove });
        }

        let json = self.targets.property_json(assignment.position, property, datum.clone(), zone)?;
        if matches!(datum.1, Type::Json | Type::Jsonb) {
            return Ok(Effect::Set(Cow::Owned(json)));
        }
        let json = with_original_kind(json, old);
        let is_string = |input: &String| member(stored, input).is_some_and(|value| value.starts_with('"'));
        if nested_in(&json).is_some() && !inputs.iter().all(is_string) {
            let message = format!("the new value of property \"{property}\" is text that holds an array or an object");
            return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message)
                .with_hint("cast it to json to store the array or the object, or use to_json() to store a string"));
        }
        Ok(Effect::Set(Cow::Owned(json)))
    }

    /// Fails if an event would lose a value that the assignment of another property has read as null.
    fn check_misfits(&self, effects: &[Effect<'_>], row: &[Datum<'_>], stored: &str) -> Result<(), SqlError> {
        for (assignment, effect) in self.assignments.iter().zip(effects) {
            let Some(misfit) = assignment.misfit(row, stored) else { continue };
            if *effect == Effect::Retain || effects.iter().any(|any| matches!(any, Effect::Set(json) if json == misfit))
            {
                continue;
            }
            let name = &assignment.property;
            let mut others = self.assignments.iter().filter(|other| other.property != *name);
            if let Some(reader) = others.find(|other| other.trace.reads.contains(name)) {
                let message = format!(
                    "the update would lose a value of property \"{name}\" that is not {}, which the expression for \
                     \"{}\" reads as null",
                    self.kind(assignment),
                    reader.property
                );
                return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message).with_hint(format!(
                    "assign the column alone to move its values, or add {} IS NOT NULL to the condition",
                    quoted(name)
                )));
            }
        }
        Ok(())
    }

    /// Returns the type of an assigned column.
    fn kind(&self, assignment: &Assignment) -> Type {
        self.targets.kind(assignment.position).unwrap_or(Type::Text)
    }

    /// Returns a warning for each property of which the update has left values unchanged.
    pub(super) fn warnings(&self) -> impl Iterator<Item = SqlError> {
        self.assignments.iter().filter_map(|assignment| {
            let count = Some(assignment.retained_misfits.load(Ordering::Relaxed)).filter(|count| *count > 0)?;
            let name = &assignment.property;
            let kind = self.kind(assignment);
            let message = format!("property \"{name}\" is not {kind} in {count} of the events, which keep their value");
            Some(SqlError::new(sqlstate::WARNING, message).with_hint(format!("read it with properties ->> '{name}'")))
        })
    }
}
