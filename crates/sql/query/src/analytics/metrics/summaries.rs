//! Finds the [summaries](galoo_storage::rollup::summary) that a game's metrics use, for the task that maintains them.

use std::slice;

use galoo_proto::meta::ViewDefinition;
use galoo_storage::{
    Result,
    rollup::{
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::activity::{self, Reserve},
        summary::{Refresh, Subject, Summary},
    },
    view::View,
};

use super::{FACTS, native};

/// The rollup with a cell per player and day, from which the metrics are derived.
pub(super) struct Base {
    pub(super) rollup: RollupVersions,
    pub(super) is_extended: bool,
}

impl Base {
    /// Returns `None` if the game has no metrics.
    pub(super) fn of(shards: &[View]) -> Result<Option<Self>> {
        if let Some((rollup, _)) = RollupVersions::of_table(shards, FACTS)?
            && shards[0].rollup(rollup.newest.id)?.is_some_and(|stored| stored.is_metric)
        {
            return Ok(Some(Self { rollup, is_extended: true }));
        }
        let days = RollupVersions::of_table(shards, "player_days")?.map(|(rollup, _)| rollup);
        Ok(days.filter(|days| activity::can_index(&days.newest)).map(|rollup| Self { rollup, is_extended: false }))
    }

    /// Returns whether the rollup's rows are the cells of its newest version and of those that have ended.
    pub(super) fn has_current_cells(&self, shards: &[View]) -> Result<bool> {
        for (shard, version) in
            shards.iter().flat_map(|shard| self.rollup.earlier.iter().map(move |version| (shard, version)))
        {
            // Release 0.3.0 would scan only the newest version.
            let is_other_build = shard.remote_location().is_some_and(|remote| !remote.is_same_build);
            if is_other_build || shard.rollup(version.id)?.is_none_or(|stored| stored.ends_ms.is_none()) {
                return Ok(false);
            }
        }
        Ok(!rebuild::misses_deletions(shards, self.rollup.newest.id)?)
    }
}

/// Computes the writes that bring a shard's summaries up to date. `views` are those of the shard's game.
///
/// Each summary has its own result, so that one that fails or exceeds `reserve` does not hold up the other.
pub fn prepare(
    shard: &View,
    views: &[ViewDefinition],
    entity_prefixes: &[String],
    reserve: Reserve<'_>,
) -> Result<Vec<Result<Refresh>>> {
    let shards = slice::from_ref(shard);
    let Some(base) = Base::of(shards)? else { return Ok(Vec::new()) };
    let rules = native::session_rules(views, base.is_extended);
    let days = base.has_current_cells(shards)?.then_some(Subject::Days);
    let subjects = days.into_iter().chain(rules.as_ref().map(Subject::Sessions));

    let mut refreshes = Vec::new();
    for subject in subjects {
        let summary = Summary::open(shard, base.rollup.newest.id, entity_prefixes, subject)?;
        refreshes.extend(summary.prepare(reserve).transpose());
    }
    Ok(refreshes)
}
