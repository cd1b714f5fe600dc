//! Rollup versions: the rollups that `ALTER ROLLUP` creates under one name, and the cutover between them.
//!
//! Adding aggregates creates a new rollup, which is backfilled from the oldest event like any other. Until its
//! watermark catches up, the previous version serves the queries that it can. The previous version then **ends**: it
//! stops counting events in the buckets that the new version serves. If no events had been dropped by then, it is
//! deleted entirely. Otherwise it keeps the buckets of the dropped events, without the added aggregates, for as long as
//! its tiers retain them.
//!
//! `ALTER GAME METRICS` may change anything else too. The previous version then serves only those oldest buckets.
//!
//! Players forgotten earlier are not in the new version, regardless of how the previous version treated them. A
//! [`rebuild`] relies on this. A version that needs one serves no bucket that its replacement can serve.

use std::{iter, ops::Range, sync::Arc};

use galoo_proto::{Hlc, RollupId, rollup::Rollup};

use crate::{
    Result,
    properties::ColumnType,
    rollup::{
        Definition, OutputColumn,
        maintain::{expiry::retained_from, rebuild, watermark},
    },
    view::View,
};

/// A rollup and the earlier versions that it replaced.
#[derive(Clone, Debug)]
pub struct RollupVersions {
    /// The newest version, which has all aggregates.
    pub newest: Arc<Definition>,
    /// The earlier versions, newest first.
    pub earlier: Vec<Arc<Definition>>,
}

impl RollupVersions {
    /// Returns the rollups of a game's shards, grouped by name. Omits those that some shard has not applied yet.
    pub fn all(views: &[View]) -> Result<Vec<Self>> {
        for view in views {
            // Load all definitions at once, which is faster than reading them one by one.
            view.rollups()?;
        }
        Self::some(views, |_| true)
    }

    /// Returns the rollup that provides `table`, and the table's tier. Does not parse other rollups.
    pub fn of_table(views: &[View], table: &str) -> Result<Option<(Self, usize)>> {
        let tier_of = |rollup: &Self| (0..rollup.newest.tiers.len()).find(|tier| rollup.newest.table(*tier) == table);
        let rollups = Self::some(views, |rollup| rollup.tables().any(|name| name == table))?;
        Ok(rollups.into_iter().find_map(|rollup| tier_of(&rollup).map(|tier| (rollup, tier))))
    }

    /// Returns the wanted rollups, grouped by name. Versions of one rollup have the same tables, so filtering by table
    /// keeps them together.
    fn some(views: &[View], is_wanted: impl Fn(&Rollup) -> bool) -> Result<Vec<Self>> {
        let Some((first, others)) = views.split_first() else { return Ok(Vec::new()) };
        let mut rollups = Vec::new();
        'rollups: for rollup in first.rollups()?.iter().filter(|rollup| is_wanted(rollup)) {
            let mut definition = Definition::of_row(rollup)?;
            for view in others {
                let Some(stored) = view.rollup(definition.id)? else { continue 'rollups };
                // A rollup has ended for all shards as soon as one of them has applied the end.
                definition.ends_ms = definition.ends_ms.or(stored.ends_ms);
            }
            rollups.push(Arc::new(definition));
        }
        Ok(Self::of(&rollups))
    }

    fn of(rollups: &[Arc<Definition>]) -> Vec<Self> {
        let is_replaced = |version: &Arc<Definition>| rollups.iter().any(|other| other.replaces == Some(version.id));
        // An ended version is never served on its own, even while the drop of its replacement is still propagating.
        let is_newest = |version: &&Arc<Definition>| version.ends_ms.is_none() && !is_replaced(version);
        let before =
            |version: &Arc<Definition>| rollups.iter().find(|other| version.replaces == Some(other.id)).cloned();
        let rollup_versions = |newest: &Arc<Definition>| Self {
            newest: newest.clone(),
            earlier: iter::successors(before(newest), before).collect(),
        };
        rollups.iter().filter(is_newest).map(rollup_versions).collect()
    }

    /// Returns the versions that count every event: the newest one, and the previous one until it ends.
    pub fn counting(&self) -> impl Iterator<Item = &Arc<Definition>> {
        iter::once(&self.newest).chain(self.earlier.iter().filter(|version| version.ends_ms.is_none()))
    }

    /// Divides `buckets_ms` of a tier into ranges, each with the version that serves it, earliest first. The reader
    /// needs the first `aggregates` aggregates of the newest version.
    pub fn stretches(
        &self,
        views: &[View],
        tier: usize,
        aggregates: usize,
        buckets_ms: &Range<i64>,
    ) -> Result<Vec<(Arc<Definition>, Range<i64>)>> {
        let mut stretches = Vec::new();
        let mut later = &self.newest;
        let mut end_ms = buckets_ms.end.max(buckets_ms.start);
        for version in &self.earlier {
            let serves_all =
                version.ends_ms.is_none() && aggregates <= version.aggregates.len() && reads_alike(later, version);
            let substitutes =
                serves_all && lags(views, later, version)? && !rebuild::misses_erasures(views, version.id)?;
            let from_ms = match substitutes {
                true => end_ms,
                false => complete_from(views, later, tier)?,
            };
            let from_ms = from_ms.clamp(buckets_ms.start, end_ms);
            stretches.push((later.clone(), from_ms..end_ms));
            (later, end_ms) = (version, from_ms);
        }
        stretches.push((later.clone(), buckets_ms.start..end_ms));
        stretches.retain(|(_, buckets_ms)| !buckets_ms.is_empty());
        stretches.reverse();
        Ok(stretches)
    }

    /// Returns the cutover actions that are due for replaced versions, oldest first. `Some(ms)` ends a version before
    /// that bucket, and `None` drops it.
    pub fn endings(&self, views: &[View]) -> Result<Vec<(RollupId, Option<i64>)>> {
        let mut endings = Vec::new();
        let mut is_first = true;
        for (position, version) in self.earlier.iter().enumerate().rev() {
            let later = if position == 0 { &self.newest } else { &self.earlier[position - 1] };
            let ending = match version.ends_ms {
                None if !lags(views, later, version)? => {
                    let ends_ms = complete_from(views, later, later.tiers.len() - 1)?;
                    Some(Some(ends_ms).filter(|ends_ms| *ends_ms > i64::MIN))
                }
                Some(ends_ms) if has_expired(views, version, ends_ms) => Some(None),
                _ => None,
            };
            // Only the oldest version may be dropped. Otherwise older versions would lose the link to their
            // replacement.
            endings.extend(ending.filter(|ends_ms| is_first || ends_ms.is_some()).map(|ends_ms| (version.id, ends_ms)));
            is_first &= ending == Some(None);
        }
        Ok(endings)
    }
}

/// Returns whether `later` only adds aggregates to `before`, and reads its properties with the same types
/// ([`super::drift`]).
fn reads_alike(later: &Definition, before: &Definition) -> bool {
    let is_alike = |property: (&str, ColumnType)| {
        later.converts(property.1) == before.converts(property.1) && later.properties().any(|other| other == property)
    };
    !later.is_transient()
        && before.properties().all(is_alike)
        && (&later.event_types, &later.predicates) == (&before.event_types, &before.predicates)
        && (&later.tiers, &later.groups) == (&before.tiers, &before.groups)
        && later.aggregates.starts_with(&before.aggregates)
}

/// Returns why the buckets of `before` cannot be shown in the table of `later`, whose columns are matched by name.
pub fn conflict(later: &Definition, before: &Definition) -> Option<String> {
    if later.tiers != before.tiers {
        return Some("its buckets would change".to_owned());
    }
    let group_type = |version: &Definition, name: &str| match version.column(name)? {
        OutputColumn::Group(index) => Some(version.groups[index].operand.data_type()),
        _ => None,
    };
    let is_lost = |name: &&String| group_type(before, name).is_some_and(|old| group_type(later, name) != Some(old));
    let lost = before.columns.iter().map(|(name, _)| name).find(is_lost)?;
    Some(format!("its column {lost:?} would be removed or change its type"))
}

/// Returns whether the watermark of `later` is lower than that of `before` in any shard.
fn lags(views: &[View], later: &Definition, before: &Definition) -> Result<bool> {
    for view in views {
        if watermark::of(view, later.id)?.seq < watermark::of(view, before.id)?.seq {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first bucket of a tier from which no shard had dropped events when it applied the rollup's definition.
/// For a transient version, that time is the present.
fn complete_from(views: &[View], rollup: &Definition, tier: usize) -> Result<i64> {
    let mut from_ms = i64::MIN;
    for view in views {
        let dropped_ms = view.rollup(rollup.id)?.map_or(view.state().events_from_ms, |stored| stored.events_from_ms);
        if dropped_ms > 0 {
            from_ms = from_ms.max(rollup.tiers[tier].first_from(dropped_ms));
        }
    }
    Ok(from_ms)
}

/// Returns whether all buckets before `ends_ms` have expired in every tier of a rollup.
fn has_expired(views: &[View], rollup: &Definition, ends_ms: i64) -> bool {
    let now = views.iter().map(View::hlc).max().unwrap_or(Hlc(0));
    rollup.tiers.iter().all(|tier| {
        let retained_from = tier.retention_ms.and_then(|retention_ms| retained_from(now, retention_ms, tier));
        retained_from.is_some_and(|from_ms| from_ms >= ends_ms)
    })
}
