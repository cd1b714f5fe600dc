//! Finds the kinds of the values that a shard's events still have.

use std::collections::{BTreeSet, HashMap};

use galoo_proto::command::PropertyKinds;

use super::{Scope, Witnesses};
use crate::{
    Result,
    alias::Attribution,
    properties::{ColumnType, Kinds, Profile},
    rollup::Definition,
    scan::EventFilter,
    view::{Source, View},
};

struct PropertyCount {
    name: String,
    stored: Profile,
    found: Profile,
    /// A sequence number in the source to read first. Once the count is decided, one in the source that decided it.
    witness: Option<u64>,
    /// The events from this sequence number on have been read. Newer sources come first, because they are not cold.
    read_from: u64,
}

impl PropertyCount {
    /// Returns whether further values cannot lead to another column type than the stored one.
    fn is_decided(&self) -> bool {
        self.found == self.stored || self.found.is_mixed()
    }
}

pub(super) struct PropertyCounts {
    unread: Vec<PropertyCount>,
    ended: Vec<PropertyCount>,
}

/// Returns the properties that a rollup reads as text, if the rollup may have values whose events have expired.
fn read_as_text(view: &View) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for rollup in view.rollups()?.iter().filter(|_| view.state().events_from_ms > 0) {
        let definition = Definition::of_row(rollup)?;
        let texts = definition.properties().filter(|(_, column_type)| *column_type == ColumnType::Text);
        names.extend(texts.map(|(name, _)| name.to_owned()));
    }
    Ok(names)
}

impl PropertyCounts {
    pub(super) fn new(view: &View, scope: &Scope, witnesses: &Witnesses) -> Result<Self> {
        let mut unread = Vec::new();
        if scope.has_properties {
            let declared = view.declared()?.properties;
            let texts = read_as_text(view)?;
            for (name, property) in view.properties()? {
                let stored = Profile::live(&property);
                let is_odd = !stored.column_type().is_number() && scope.mixed_in_game.contains(&name);
                let is_fixed = || texts.contains(&name) || declared.iter().any(|declared| declared.name == name);
                if (stored.is_mixed() || is_odd) && !is_fixed() {
                    // Nulls fit every type, so they are not looked for.
                    let found = Kinds(stored.kinds.0 & Kinds::NULL.0).into();
                    let witness = witnesses.properties.get(&name).copied();
                    unread.push(PropertyCount { name, stored, found, witness, read_from: u64::MAX });
                }
            }
        }
        Ok(Self { unread, ended: Vec::new() })
    }

    /// Reads one property of one source. Returns whether all counts had already ended.
    pub(super) fn step(&mut self, view: &View) -> Result<bool> {
        let Some(mut count) = self.unread.pop() else { return Ok(true) };
        // The copy of a moved event may be in another shard, but both forms are deleted together.
        let view = view.attributed(Attribution::Stored);
        let witness = count.witness.take();
        let last_seq = witness.unwrap_or(count.read_from.saturating_sub(1));
        let is_due = |source: &&Source| source.rows() > 0 && source.first_seq().0 <= last_seq;
        let source = view.sources()?.iter().rfind(is_due);

        if let Some(source) = source {
            view.visit_values(source, &count.name, EventFilter::default(), &mut |value, json| {
                count.found = count.found.with(Profile::of(value, json));
            })?;
            if count.is_decided() {
                count.witness = Some(source.first_seq().0);
            } else if witness.is_none() {
                count.read_from = source.first_seq().0;
            }
        }
        let has_ended = count.is_decided() || (source.is_none() && witness.is_none());
        if has_ended { &mut self.ended } else { &mut self.unread }.push(count);
        Ok(false)
    }

    pub(super) fn witnesses(&self) -> HashMap<String, u64> {
        self.ended.iter().filter_map(|count| Some((count.name.clone(), count.witness?))).collect()
    }

    pub(super) fn changes(&self) -> Vec<PropertyKinds> {
        let narrowed = self.ended.iter().filter(|count| !count.is_decided());
        narrowed.map(|count| PropertyKinds { name: count.name.clone(), kinds: count.found.bits() }).collect()
    }
}
