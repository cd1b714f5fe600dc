//! Type drift: keeps a rollup equal to the raw query after the column type of one of its properties has changed.
//!
//! A rollup version reads each property with a fixed type, so its cells omit values of other types. Such a version is
//! **outdated**. Readers put a **transient** version in front of it, which has the current types ([`retype`]) and no
//! stored cells, so it aggregates the retained events at read time. Meanwhile the node stores the same definition as a
//! new version, which is backfilled like any other ([`super::versions`]).
//!
//! A version that may count deleted events gets a transient version in the same way, until it is [rebuilt](rebuild).
//!
//! An outdated version serves only the buckets that have lost events to retention. A read fails if a retained event of
//! those buckets has a value that the version counted differently than raw SQL does. It also fails if the rollup cannot
//! be computed with a declared type at all. An undeclared property never has that effect ([`retype::catalog_for`]): the
//! rollup reads its mistyped values as null, and [`Drift::misfits`] names it.

use std::{borrow::Cow, collections::BTreeSet, fmt, iter, ops::Range, sync::Arc};

use galoo_proto::{Hlc, RollupId, rollup::Rollup, value::ValueKind};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{Definition, Operand, Part, entities, retype, versions::RollupVersions};
use crate::{
    Error, Result,
    properties::{ColumnType, Kinds, Property},
    rollup::maintain::rebuild,
    scan::EventFilter,
    view::{Catalog, View},
};

/// The bit that marks the id of a transient version. The meta group assigns ids from 1 upwards.
const TRANSIENT: u64 = 1 << 63;
/// The kinds of numbers that an integer column cannot hold.
const FRACTIONS: Kinds = Kinds(Kinds::FLOAT.0 | Kinds::NUMBER.0);
/// The delay with which events are expected to arrive at most.
const LATE_MS: i64 = 86_400_000;

/// A property that a rollup version does not read as the `events` table does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The property's name.
    pub property: String,
    /// The property's type in the version.
    pub stored: ColumnType,
    /// The property's type in the `events` table. If it equals `stored`, the version omits values that need conversion.
    pub current: ColumnType,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let property = &self.property;
        let stored = self.stored.sql_name();
        let current = self.current.sql_name();
        match self.stored == self.current {
            true => write!(f, "property {property:?} has values that are not written as {stored}"),
            false => write!(f, "property {property:?} has changed from {stored} to {current}"),
        }
    }
}

impl Change {
    /// Returns the command that makes the property usable by the version again. It never proposes a type that would
    /// turn numbers into nulls, so there is none for a change between numeric types.
    fn declaration(&self, catalog: &Catalog) -> Option<String> {
        if self.stored == self.current || self.stored.is_number() && self.current.is_number() {
            return None;
        }
        let has_fractions = !catalog.get(&self.property)?.profile().kinds.within(Kinds(!FRACTIONS.0));
        let declared = if self.stored.is_number() && has_fractions { ColumnType::Float } else { self.stored };
        Some(format!("`galoo property declare --game GAME {} {}`", self.property, declared.declared_name()))
    }

    /// Returns whether `version` counts a value differently than raw SQL.
    fn affects(&self, version: &Definition, value: &Property<'_>) -> bool {
        let is_read = version.converts(self.stored) || value.kind().within(self.stored.kinds());
        (is_read && value.fits(self.stored)) != value.fits(self.current)
    }
}

impl Definition {
    /// Returns whether this version exists only for the duration of a read.
    pub(super) fn is_transient(&self) -> bool {
        self.id.0 & TRANSIENT != 0
    }

    /// Returns whether the version reads a property of this type as the `events` table does.
    pub(in crate::features::rollup) fn converts(&self, column_type: ColumnType) -> bool {
        self.converts_values || !matches!(column_type, ColumnType::Int | ColumnType::Float)
    }

    /// Iterates over the properties that the version reads, with their types. A property may be repeated.
    pub fn properties(&self) -> impl Iterator<Item = (&str, ColumnType)> {
        let groups = self.groups.iter().map(|group| &group.operand);
        let predicates = self.predicates.iter().map(|predicate| &predicate.operand);
        let operands = groups.chain(predicates).chain(self.parts.iter().filter_map(Part::operand));
        let plain = operands.filter_map(|operand| match operand {
            Operand::Property { name, column_type } => Some((name.as_str(), *column_type)),
            _ => None,
        });
        plain.chain(self.failure_parts().flat_map(|(_, expression)| expression.properties()))
    }

    /// Returns the changes that make this version outdated.
    pub fn changes(&self, catalog: &Catalog) -> Vec<Change> {
        let mut changes = Vec::new();
        for (name, stored) in self.properties() {
            let Some(entry) = catalog.get(name) else { continue };
            let Some(current) = entry.known_type() else { continue };
            let reads_all = self.converts(stored) || !entry.profile().needs_conversion(stored);
            let change = Change { property: name.to_owned(), stored, current };
            if (stored != current || !reads_all) && !changes.contains(&change) {
                changes.push(change);
            }
        }
        changes
    }
}

/// A property that is read as a type which may not hold all its values. Those values are null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misfit {
    /// The property's name.
    pub property: String,
    /// The type in which it is read.
    pub column_type: ColumnType,
    /// The kinds of all its values.
    pub kinds: Kinds,
}

impl Misfit {
    /// Returns the misfit of a property that is read with its type in `catalog`, or `None` if all its values fit.
    pub fn of(catalog: &Catalog, name: &str) -> Option<Self> {
        let entry = catalog.get(name)?;
        let column_type = entry.column_type;
        let profile = entry.profile();
        (!profile.fits(column_type)).then(|| Self { property: name.to_owned(), column_type, kinds: profile.kinds })
    }
}

/// The differences between a rollup's versions and the `events` table in one read snapshot. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Drift {
    /// The outdated versions, newest first, each with at least one change.
    outdated: Vec<(Arc<Definition>, Vec<Change>)>,
    /// Why the rollup cannot be computed with the current types.
    refusal: Option<String>,
    /// The properties whose values the rollup may omit, each with whether it is declared.
    misfits: Vec<(Misfit, bool)>,
    /// The properties that the rollup reads and no event has.
    missing: Vec<String>,
}

impl Drift {
    /// Returns the versions that serve reads of `rollup`, and their drift. `catalog` is called only if the rollup reads
    /// a property.
    pub fn of(
        views: &[View],
        rollup: RollupVersions,
        catalog: impl FnOnce() -> Result<Arc<Catalog>>,
    ) -> Result<(RollupVersions, Self)> {
        Self::with_entities(views, rollup, catalog, None)
    }

    /// Like [`Self::of`]. If the game's `entity_prefixes` are given, a rollup of the game metrics excludes exactly
    /// those [entities], even if its stored version does not yet.
    pub fn with_entities(
        views: &[View],
        mut rollup: RollupVersions,
        catalog: impl FnOnce() -> Result<Arc<Catalog>>,
        entity_prefixes: Option<&[String]>,
    ) -> Result<(RollupVersions, Self)> {
        let newest = rollup.newest.clone();
        let mut drift = Self::default();
        let Some(view) = views.first() else { return Ok((rollup, drift)) };
        let mut next = None;
        if newest.properties().next().is_some() {
            let catalog = catalog()?.with_unlisted(views, newest.properties().map(|(name, _)| name))?;
            next = drift.retype(view, &rollup, &catalog)?;
        }
        if next.is_none() && drift.refusal.is_none() && rebuild::misses_deletions(views, newest.id)? {
            next = view.rollup(newest.id)?.as_ref().map(rebuild::next_version);
        }
        if let Some(prefixes) = entity_prefixes
            && drift.refusal.is_none()
            && (!prefixes.is_empty() || newest.entity_filter().is_some())
            && let Some(stored) = view.rollup(newest.id)?
        {
            let current = next.clone().unwrap_or_else(|| rebuild::next_version(&stored));
            next = entities::refiltered(&current, prefixes).or(next);
        }

        if let Some(mut next) = next {
            // The id identifies the definition in the rollup cache.
            next.id = TRANSIENT | xxh3_64(&next.encode_to_vec());
            rollup.newest = Arc::new(Definition::of_row(&next)?);
            rollup.earlier.insert(0, newest);
        }
        Ok((rollup, drift))
    }

    /// Records the outdated versions. If the newest is among them, returns its definition with the current types, or
    /// records why there is none.
    fn retype(&mut self, view: &View, rollup: &RollupVersions, catalog: &Catalog) -> Result<Option<Rollup>> {
        let newest = &rollup.newest;
        let stored = if newest.changes(catalog).is_empty() { None } else { view.rollup(newest.id)? };
        let served = stored.as_ref().map_or(Cow::Borrowed(catalog), |stored| retype::catalog_for(stored, catalog));
        for name in newest.properties().map(|(name, _)| name).collect::<BTreeSet<_>>() {
            match catalog.get(name) {
                Some(entry) => {
                    let is_declared = entry.declared != ValueKind::Any;
                    self.misfits.extend(Misfit::of(&served, name).map(|misfit| (misfit, is_declared)));
                }
                None if !catalog.is_incomplete() => self.missing.push(name.to_owned()),
                None => {}
            }
        }

        let catalog: &Catalog = &served;
        let versions =
            iter::once(newest).chain(&rollup.earlier).map(|candidate| (candidate.clone(), candidate.changes(catalog)));
        self.outdated = versions.filter(|(_, changes)| !changes.is_empty()).collect();
        let Some(changes) = self.changes_of(newest.id) else { return Ok(None) };
        let next = stored.and_then(|stored| retype::next_version(&stored, catalog));
        if next.is_none() {
            let changes = changes.iter().filter(|change| change.stored != change.current);
            let causes: Vec<_> = changes.clone().map(Change::to_string).collect();
            let fixes: Vec<_> = changes.filter_map(|change| change.declaration(catalog)).collect();
            let fixes = if fixes.is_empty() { String::new() } else { format!("run {}, or ", fixes.join(" and ")) };
            self.refusal = Some(format!(
                "rollup {:?} cannot be computed, because {}; {fixes}drop the rollup and create it again",
                newest.name,
                causes.join(" and ")
            ));
        }
        Ok(next)
    }

    fn changes_of(&self, version: RollupId) -> Option<&[Change]> {
        self.outdated.iter().find(|(candidate, _)| candidate.id == version).map(|(_, changes)| changes.as_slice())
    }

    /// Returns whether the stored cells of all versions of a rollup with one tier can be read as they are.
    pub fn allows_stored_cells(&self, rollup: &RollupVersions, views: &[View]) -> bool {
        self.is_empty()
            || (!rollup.newest.is_transient()
                && self.warning(views, 0).is_none()
                && self.stretches(rollup, views, 0, usize::MAX, &(i64::MIN..i64::MAX)).is_ok())
    }

    /// Returns whether no version is outdated.
    pub fn is_empty(&self) -> bool {
        self.outdated.is_empty()
    }

    /// Iterates over the properties whose values the rollup may omit.
    pub fn misfits(&self) -> impl Iterator<Item = &Misfit> {
        self.misfits.iter().map(|(misfit, _)| misfit)
    }

    /// Returns the properties that the rollup reads and no event has.
    pub fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Fails if the rollup cannot be computed with the current types.
    pub fn check(&self) -> Result<()> {
        self.refusal.clone().map_or(Ok(()), |refusal| Err(Error::PropertyType(refusal)))
    }

    /// Like [`RollupVersions::stretches`], but fails if a range would differ from raw SQL.
    pub fn stretches(
        &self,
        rollup: &RollupVersions,
        views: &[View],
        tier: usize,
        aggregates: usize,
        buckets_ms: &Range<i64>,
    ) -> Result<Vec<(Arc<Definition>, Range<i64>)>> {
        self.check()?;
        let mut buckets_ms = buckets_ms.clone();
        // No shard expires the buckets of a transient version, so it takes the bounds of the version before it.
        if let Some(stored) = rollup.earlier.first().filter(|_| rollup.newest.is_transient()) {
            for view in views {
                let retained_ms = view.rollup(stored.id)?.and_then(|stored| stored.tiers.get(tier)?.from_ms);
                buckets_ms.start = buckets_ms.start.max(retained_ms.unwrap_or(i64::MIN));
            }
        }
        let stretches = rollup.stretches(views, tier, aggregates, &buckets_ms)?;
        for (version, buckets_ms) in &stretches {
            for change in self.changes_of(version.id).unwrap_or_default() {
                let filter = EventFilter {
                    time_ms: buckets_ms.clone(),
                    event_types: version.event_types.clone(),
                    ..EventFilter::default()
                };
                for view in views {
                    if view.count_values(&change.property, filter.clone(), |value| change.affects(version, value))? > 0
                    {
                        return Err(self.unreadable(version));
                    }
                }
            }
        }
        Ok(stretches)
    }

    /// Returns the error for buckets of an outdated version that cannot be made equal to raw SQL.
    pub fn unreadable(&self, version: &Definition) -> Error {
        let causes: Vec<_> = self.changes_of(version.id).unwrap_or_default().iter().map(Change::to_string).collect();
        Error::PropertyType(format!(
            "the oldest buckets of rollup {:?} cannot be corrected, because {} and some of their events have expired; \
             read a narrower tier or only the buckets after the oldest retained event, or drop the rollup and create \
             it again",
            version.name,
            causes.join(" and ")
        ))
    }

    /// Returns a warning if buckets of `tier` with expired events may lack values. That applies to versions from before
    /// cluster version 2, which were replaced too late, and to versions that serve a bucket which was still open when
    /// they were replaced.
    pub fn warning(&self, views: &[View], tier: usize) -> Option<String> {
        let serves_open_bucket = |version: &Definition, view: &View| {
            // The read itself reports a shard that cannot be read.
            let rollups = view.rollups().unwrap_or_default();
            rollups.iter().filter(|next| next.replaces == version.id.0 && next.events_from_ms > 0).any(|next| {
                let replaced_ms = Hlc(next.defined_hlc).millis().cast_signed();
                let end_ms = version.tiers[tier].first_from(next.events_from_ms);
                end_ms > replaced_ms - LATE_MS
            })
        };
        let (version, changes) = self.outdated.iter().find(|(version, _)| {
            !version.converts_values || views.iter().any(|view| serves_open_bucket(version, view))
        })?;
        views.iter().any(|view| view.state().events_from_ms > 0).then(|| {
            format!("buckets of rollup {:?} whose events have expired may lack values: {}", version.name, changes[0])
        })
    }

    /// Describes the drift of `rollup` for the operator, or returns `None` if there is none.
    pub fn status(&self, rollup: &RollupVersions) -> Option<String> {
        let Some((version, changes)) = self.outdated.first() else {
            let (Misfit { property, column_type, .. }, _) =
                self.misfits.iter().find(|(_, is_declared)| !is_declared)?;
            let sql_name = column_type.sql_name();
            return Some(format!(
                "property {property:?} has had values that are not {sql_name}; they are read as null"
            ));
        };
        let effect = match version.ends_ms {
            _ if self.refusal.is_some() => return self.refusal.clone(),
            _ if rollup.newest.is_transient() => "queries read the events until the rollup is rebuilt",
            None => "the rollup is being rebuilt",
            Some(_) => "buckets whose events had expired were not rebuilt and may lack values",
        };
        Some(format!("{}; {effect}", changes[0]))
    }
}
