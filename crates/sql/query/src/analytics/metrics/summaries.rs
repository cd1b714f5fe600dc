//! Finds the [summaries](galoo_storage::rollup::summary) that a game's metrics use, for the task that maintains them.

use std::slice;

use galoo_proto::{ClusterVersion, meta::ViewDefinition};
use galoo_storage::{
    Result,
    properties::ColumnType,
    rollup::{
        Aggregate, Definition, Operand, OutputColumn,
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::cache::RollupCache,
        summary::{DAY_MS, Subject, Summary},
    },
    view::View,
};

use super::{FACTS, native};

/// A rollup with a cell per player and day, from which metrics are derived.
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
        Ok(days.filter(|days| counts_player_days(&days.newest)).map(|rollup| Self { rollup, is_extended: false }))
    }

    /// Returns the rollup of the scores and their type, if all its versions take them from a numeric property. The
    /// mistyped values of an expression are counted only by reading all cells.
    pub(super) fn of_scores(shards: &[View]) -> Result<Option<(Self, ColumnType)>> {
        for (name, is_extended) in [("score_facts", true), ("player_scores", false)] {
            if let Some((rollup, _)) = RollupVersions::of_table(shards, name)?
                && shards[0].rollup(rollup.newest.id)?.is_some_and(|stored| stored.is_metric)
            {
                let of_all = |newest: &ColumnType| rollup.earlier.iter().all(|old| score_type(old) == Some(*newest));
                let score_type = score_type(&rollup.newest).filter(of_all);
                return Ok(score_type.map(|score_type| (Self { rollup, is_extended }, score_type)));
            }
        }
        Ok(None)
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

/// Returns whether a rollup counts all events by player and UTC day, and retains all days.
fn counts_player_days(definition: &Definition) -> bool {
    definition.groups.len() == 1
        && definition.groups_by_player()
        && definition.event_types.is_none()
        && definition.predicates.is_empty()
        && definition.groups_max.is_none()
        && definition.tiers.first().is_some_and(|tier| tier.bucket_ms == DAY_MS && tier.retention_ms.is_none())
}

fn score_type(definition: &Definition) -> Option<ColumnType> {
    let OutputColumn::Aggregate(index) = definition.column("score")? else { return None };
    let Aggregate::Max(Operand::Property { column_type, .. }) = definition.aggregates[index] else { return None };
    matches!(column_type, ColumnType::Int | ColumnType::Float).then_some(column_type)
}

/// Opens the summaries that a shard should have. `views` are those of the shard's game.
///
/// `work` has its own result for each, so that one that fails does not hold up the others.
pub fn for_each<T>(
    shard: &View,
    views: &[ViewDefinition],
    entity_prefixes: &[String],
    version: ClusterVersion,
    cache: &RollupCache,
    work: impl Fn(&Summary<'_>) -> T,
) -> Result<Vec<T>> {
    let shards = slice::from_ref(shard);
    let Some(base) = Base::of(shards)? else { return Ok(Vec::new()) };
    let rules = native::session_rules(views, base.is_extended);
    let funnel = native::funnel_options(views, base.is_extended);

    let days = base.has_current_cells(shards)?.then_some(Subject::Days);
    let subjects = days.into_iter().chain(rules.as_ref().map(Subject::Sessions));
    let mut wanted: Vec<_> = subjects.map(|subject| (base.rollup.newest.id, subject)).collect();
    if version >= ClusterVersion::V4 {
        wanted.extend(funnel.as_ref().map(|funnel| (base.rollup.newest.id, Subject::Funnel(funnel))));
        let activity = rules.as_ref().filter(|_| base.is_extended && native::has_view(views, native::MINUTES));
        wanted.extend(activity.map(|rules| (base.rollup.newest.id, Subject::Activity(rules))));
        if let Some((scores, _)) = Base::of_scores(shards)?
            && scores.has_current_cells(shards)?
        {
            wanted.push((scores.rollup.newest.id, Subject::Scores));
        }
    }

    let open = |(rollup, subject)| Summary::open(shard, rollup, entity_prefixes, subject, cache);
    wanted.into_iter().map(|wanted| Ok(work(&open(wanted)?))).collect()
}
