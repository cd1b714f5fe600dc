//! Rollups that `ALTER ROLLUP` put in the place of others, under one name.
//!
//! With more aggregates it is another rollup, filled from the oldest event on as any that is new. Until its cells are as far as those of the one
//! before, that one answers what it can. Then the one before **ends**: it counts no event any more of which the new one shows the bucket. Where no
//! events had been dropped by then it goes as a whole; else it keeps the buckets of those that were, without what was added, as long as its tiers do.
//! Players who were forgotten before are in none that is new, and so not in it either, whatever became of them in the one before.

use std::{iter, ops::Range, sync::Arc};

use galoo_proto::{Hlc, RollupId, rollup::Rollup};

use crate::{
    Result,
    rollup::{
        Definition,
        maintain::{expiry::kept_from, watermark},
        read::full_buckets,
    },
    view::View,
};

/// A rollup with those whose place it took.
#[derive(Clone, Debug)]
pub struct RollupVersions {
    /// The one that shows all aggregates.
    pub newest: Arc<Definition>,
    /// Those before it, the latest first.
    pub earlier: Vec<Arc<Definition>>,
}

impl RollupVersions {
    /// The rollups of a game's shards, those of one name together: what not all of them know yet is left out.
    pub fn all(views: &[View]) -> Result<Vec<Self>> {
        for view in views {
            // Together they are read faster than one by one.
            view.rollups()?;
        }
        Self::some(views, |_| true)
    }

    /// The one that has a table, and which of its tiers that is. No other is read.
    pub fn of_table(views: &[View], table: &str) -> Result<Option<(Self, usize)>> {
        let tier_of = |rollup: &Self| (0..rollup.newest.tiers.len()).find(|tier| rollup.newest.table(*tier) == table);
        let rollups = Self::some(views, |rollup| rollup.tables().any(|name| name == table))?;
        Ok(rollups.into_iter().find_map(|rollup| tier_of(&rollup).map(|tier| (rollup, tier))))
    }

    /// Those of one name have the same tables.
    fn some(views: &[View], is_wanted: impl Fn(&Rollup) -> bool) -> Result<Vec<Self>> {
        let Some((first, others)) = views.split_first() else { return Ok(Vec::new()) };
        let mut rollups = Vec::new();
        'rollups: for rollup in first.rollups()?.iter().filter(|rollup| is_wanted(rollup)) {
            let mut definition = Definition::of_row(rollup)?;
            for view in others {
                let Some(told) = view.rollup(definition.id)? else { continue 'rollups };
                // That it ended holds for all as soon as one of them knows.
                definition.ends_ms = definition.ends_ms.or(told.ends_ms);
            }
            rollups.push(Arc::new(definition));
        }
        Ok(Self::of(&rollups))
    }

    fn of(rollups: &[Arc<Definition>]) -> Vec<Self> {
        let is_replaced = |one: &Arc<Definition>| rollups.iter().any(|other| other.replaces == Some(one.id));
        // One that has ended shows nothing by itself, also while others are told that it goes.
        let is_newest = |one: &&Arc<Definition>| one.ends_ms.is_none() && !is_replaced(one);
        let before = |one: &Arc<Definition>| rollups.iter().find(|other| one.replaces == Some(other.id)).cloned();
        let rollup_versions = |newest: &Arc<Definition>| Self {
            newest: newest.clone(),
            earlier: iter::successors(before(newest), before).collect(),
        };
        rollups.iter().filter(is_newest).map(rollup_versions).collect()
    }

    /// Those that count every event: the newest one, and the one before until that ends.
    pub fn counting(&self) -> impl Iterator<Item = &Arc<Definition>> {
        iter::once(&self.newest).chain(self.earlier.iter().filter(|one| one.ends_ms.is_none()))
    }

    /// Which of them has which of some buckets of a tier, the earliest first, for a reader of the first `aggregates` of the newest one.
    pub fn stretches(
        &self,
        views: &[View],
        tier: usize,
        aggregates: usize,
        buckets_ms: &Range<i64>,
    ) -> Result<Vec<(Arc<Definition>, Range<i64>)>> {
        let (mut stretches, mut later) = (Vec::new(), &self.newest);
        let mut end_ms = buckets_ms.end.max(buckets_ms.start);
        for one in &self.earlier {
            let answers_all = one.ends_ms.is_none() && aggregates <= one.aggregates.len();
            let from_ms = match answers_all && is_behind(views, later, one)? {
                true => end_ms,
                false => complete_from(views, later, tier)?,
            };
            let from_ms = from_ms.clamp(buckets_ms.start, end_ms);
            stretches.push((later.clone(), from_ms..end_ms));
            (later, end_ms) = (one, from_ms);
        }
        stretches.push((later.clone(), buckets_ms.start..end_ms));
        stretches.retain(|(_, buckets_ms)| !buckets_ms.is_empty());
        stretches.reverse();
        Ok(stretches)
    }

    /// What is to be done now about those whose place was taken, the earliest first: each ends before a bucket, or goes.
    pub fn endings(&self, views: &[View]) -> Result<Vec<(RollupId, Option<i64>)>> {
        let (mut endings, mut is_first) = (Vec::new(), true);
        for (place, one) in self.earlier.iter().enumerate().rev() {
            let later = if place == 0 { &self.newest } else { &self.earlier[place - 1] };
            let ending = match one.ends_ms {
                None if !is_behind(views, later, one)? => {
                    let ends_ms = complete_from(views, later, later.tiers.len() - 1)?;
                    Some(Some(ends_ms).filter(|ends_ms| *ends_ms > i64::MIN))
                }
                Some(ends_ms) if has_expired(views, one, ends_ms) => Some(None),
                _ => None,
            };
            // Those before one would lose who took their place.
            endings.extend(ending.filter(|ends_ms| is_first || ends_ms.is_some()).map(|ends_ms| (one.id, ends_ms)));
            is_first &= ending == Some(None);
        }
        Ok(endings)
    }
}

/// Whether the cells of a rollup are behind those of the one before in any shard.
fn is_behind(views: &[View], later: &Definition, before: &Definition) -> Result<bool> {
    for view in views {
        if watermark::of(view, later.id)?.seq < watermark::of(view, before.id)?.seq {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The first bucket of a tier of which no event had been dropped in any shard when it was told of a rollup.
fn complete_from(views: &[View], rollup: &Definition, tier: usize) -> Result<i64> {
    let (mut from_ms, width_ms) = (i64::MIN, rollup.tiers[tier].bucket_ms);
    for view in views {
        let dropped_ms = view.rollup(rollup.id)?.map_or(0, |told| told.events_from_ms);
        if dropped_ms > 0 {
            from_ms = from_ms.max(full_buckets(&(dropped_ms..i64::MAX), width_ms).start);
        }
    }
    Ok(from_ms)
}

/// Whether every tier of a rollup gives up all buckets before one by now.
fn has_expired(views: &[View], rollup: &Definition, ends_ms: i64) -> bool {
    let now = views.iter().map(View::hlc).max().unwrap_or(Hlc(0));
    rollup.tiers.iter().all(|tier| {
        let kept_from = tier.retention_ms.and_then(|retention_ms| kept_from(now, retention_ms, tier.bucket_ms));
        kept_from.is_some_and(|from_ms| from_ms >= ends_ms)
    })
}
