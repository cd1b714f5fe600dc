//! Finds the properties that have no readable value, and the unlisted ones that the catalog has room for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::array::AsArray;
use galoo_proto::{
    command::{PropertyKinds, Recount},
    limits::{PROPERTIES_MAX, REMOVED_NAMES_MAX},
    record,
};
use prost::Message;

use super::{COMMAND_COLUMNS_MAX, Scope};
use crate::{
    Error, Result,
    alias::Attribution,
    engine::{Direction, Family},
    key::{self, NameHash},
    properties::{Kinds, Profile, count_members},
    rollup::Definition,
    scan::Column,
    view::{Source, View},
};

/// The number of unlisted properties that one pass examines.
const PASS_NAMES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct NameCounts {
    /// The listed properties of which no value has been found.
    listed: BTreeSet<String>,
    /// The same for the unlisted properties that had values.
    waiting: BTreeSet<NameHash>,
    /// The unlisted properties that have long had no value, as far as they exceed the limit.
    surplus: Vec<NameHash>,
    /// The number of properties that the catalog can still list.
    capacity: usize,
    /// The unlisted properties to record.
    found: BTreeMap<String, Kinds>,
    /// If the catalog [lacks properties](View::lacks_properties), all that it lists. The pass then looks for the others.
    recorded: Option<BTreeSet<String>>,
    /// The events from this sequence number on have been read. Newer sources come first, because they are not cold.
    read_from: u64,
}

impl NameCounts {
    pub(super) fn new(view: &View, scope: &Scope) -> Result<Self> {
        let mut counts = Self { read_from: u64::MAX, ..Self::default() };
        if !scope.has_properties || !scope.has_format_14 {
            return Ok(counts);
        }
        let mut listed: BTreeSet<String> = view.properties()?.into_keys().collect();
        counts.capacity = (PROPERTIES_MAX as usize).saturating_sub(listed.len());
        counts.recorded = view.lacks_properties().then(|| listed.clone());

        // A definition needs its columns, and its author has chosen their names.
        let declared = view.declared()?;
        for name in declared.properties.iter().map(|declared| &declared.name).chain(&declared.indexed) {
            listed.remove(name);
        }
        for rollup in view.rollups()?.iter() {
            for (name, _) in Definition::of_row(rollup)?.properties() {
                listed.remove(name);
            }
        }
        counts.listed = listed;
        counts.read_unlisted(view)?;
        Ok(counts)
    }

    fn read_unlisted(&mut self, view: &View) -> Result<()> {
        let count = usize::try_from(view.state().unlisted_properties).unwrap_or(usize::MAX);
        // If they do not fit into a pass, each begins elsewhere.
        let first = if count > PASS_NAMES_MAX { key::name_hash(&view.hlc().0.to_string()) } else { [0; _] };
        let start = key::unlisted_property(view.keyspace(), &first);
        let end = key::unlisted_properties(view.keyspace()).end;
        let mut rows = view.reader().rows(Family::Meta, &start..&end, Direction::Forward)?;
        let mut dead = Vec::new();
        while self.waiting.len() + dead.len() < PASS_NAMES_MAX
            && let Some((key, row)) = rows.next()?
        {
            let hash: NameHash = *key.last_chunk().ok_or_else(|| Error::row("property key", "too short"))?;
            let property = record::Property::decode(row).map_err(|error| Error::row("property", error))?;
            if Profile::live(&property) == Profile::default() {
                dead.push((property.last_seen_ms, hash));
            } else {
                self.waiting.insert(hash);
            }
        }
        dead.sort_unstable();
        dead.truncate(dead.len().saturating_sub(REMOVED_NAMES_MAX));
        self.surplus = dead.into_iter().map(|(_, hash)| hash).collect();
        Ok(())
    }

    /// Returns whether a value of the property would change the result.
    fn is_open(&self, name: &str) -> bool {
        self.listed.contains(name) || (!self.waiting.is_empty() && self.waiting.contains(&key::name_hash(name)))
    }

    fn note_readable(&mut self, name: &str) {
        let is_waiting =
            !self.listed.remove(name) && !self.waiting.is_empty() && self.waiting.remove(&key::name_hash(name));
        if is_waiting && self.found.len() < self.capacity {
            self.found.entry(name.to_owned()).or_default();
        }
    }

    fn note_stored(&mut self, name: &str, kind: Kinds) {
        if self.recorded.as_ref().is_some_and(|recorded| !recorded.contains(name)) && self.found.len() <= PASS_NAMES_MAX
        {
            let kinds = self.found.entry(name.to_owned()).or_default();
            *kinds = kinds.with(kind);
        }
    }

    /// Reads one source. Returns whether the counts had already ended.
    pub(super) fn step(&mut self, view: &View) -> Result<bool> {
        if self.listed.is_empty() && self.waiting.is_empty() && self.recorded.is_none() {
            return Ok(true);
        }
        // The copy of a moved event may be in another shard, but both forms are deleted together.
        let view = view.attributed(Attribution::Stored);
        let is_due = |source: &&Source| source.rows() > 0 && source.first_seq().0 < self.read_from;
        let Some(source) = view.sources()?.iter().rfind(is_due) else { return Ok(true) };
        self.read_from = source.first_seq().0;

        let Source::Segment(segment) = source else {
            for batch in view.source_batches(source, &Arc::from([Column::Properties]), &Arc::default())? {
                for json in batch?.column(0).as_string_view().iter().flatten() {
                    count_members(json, &mut |name, kind, _| {
                        self.note_stored(name, kind);
                        self.note_readable(name);
                    })?;
                }
            }
            return Ok(false);
        };

        // The footer has the names, but it also counts hidden events. If there may be any, a name's values are read.
        let mut stored = BTreeSet::new();
        view.file(segment)?.count_kinds(&mut |name, kind, _| {
            self.note_stored(name, kind);
            if self.is_open(name) && !stored.contains(name) {
                stored.insert(name.to_owned());
            }
        })?;
        let reads_all = view.reads_all_of(source)?;
        for name in stored {
            if reads_all || view.has_value(source, &name)? {
                self.note_readable(&name);
            }
        }
        Ok(false)
    }

    /// Returns the commands that store the results, without the time of their recount.
    pub(super) fn changes(&self) -> Vec<Recount> {
        // A catalog with room counts as complete, so one that cannot be completed must stay full.
        if self.found.len() > PASS_NAMES_MAX {
            return Vec::new();
        }
        let found = self.found.iter().map(|(name, kinds)| PropertyKinds { name: name.clone(), kinds: kinds.0.into() });
        let listed = Vec::from_iter(self.listed.iter().cloned());
        let hashes = Vec::from_iter(self.waiting.iter().chain(&self.surplus).map(|hash| hash.to_vec()));

        let mut commands = Vec::new();
        for found in Vec::from_iter(found).chunks(COMMAND_COLUMNS_MAX) {
            commands.push(Recount { found_properties: found.to_vec(), ..Recount::default() });
        }
        commands.extend(self.recorded.as_ref().map(|_| Recount { has_all_properties: true, ..Recount::default() }));
        for names in listed.chunks(COMMAND_COLUMNS_MAX) {
            commands.push(Recount { dead_properties: names.to_vec(), ..Recount::default() });
        }
        for hashes in hashes.chunks(COMMAND_COLUMNS_MAX) {
            commands.push(Recount { dead_hashes: hashes.to_vec(), ..Recount::default() });
        }
        commands
    }
}
