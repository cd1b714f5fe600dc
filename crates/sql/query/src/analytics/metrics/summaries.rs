//! Finds the [summaries](galoo_storage::rollup::summary) that a game's metrics use, for the task that maintains them.

use std::slice;

use galoo_proto::meta::ViewDefinition;
use galoo_storage::{
    Result,
    properties::ColumnType,
    rollup::{
        Aggregate, Definition, Operand, OutputColumn,
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::cache::RollupCache,
        summary::{Subject, Summary},
    },
    view::View,
};

use super::{FACTS, native};

/// A rollup with a cell per player and day, from which metrics are derived.
pub(super) struct Base {
    pub(super) rollup: RollupVersions,
}

impl Base {
    /// Returns `None` if the game has no metrics.
    pub(super) fn of(shards: &[View]) -> Result<Option<Self>> {
        Self::named(shards, FACTS)
    }

    fn named(shards: &[View], name: &str) -> Result<Option<Self>> {
        let Some((rollup, _)) = RollupVersions::of_table(shards, name)? else { return Ok(None) };
        let is_metric = shards[0].rollup(rollup.newest.id)?.is_some_and(|stored| stored.is_metric);
        Ok(is_metric.then_some(Self { rollup }))
    }

    /// Returns the rollup of the scores and their type, if all its versions take them from a numeric property. The
    /// mistyped values of an expression are counted only by reading all cells.
    pub(super) fn of_scores(shards: &[View]) -> Result<Option<(Self, ColumnType)>> {
        let Some(base) = Self::named(shards, "score_facts")? else { return Ok(None) };
        let of_all = |newest: &ColumnType| base.rollup.earlier.iter().all(|old| score_type(old) == Some(*newest));
        let score_type = score_type(&base.rollup.newest).filter(of_all);
        Ok(score_type.map(|score_type| (base, score_type)))
    }

    /// Returns whether the rollup's rows are the cells of its newest version and of those that have ended.
    pub(super) fn has_current_cells(&self, shards: &[View]) -> Result<bool> {
        for (shard, version) in
            shards.iter().flat_map(|shard| self.rollup.earlier.iter().map(move |version| (shard, version)))
        {
            if shard.rollup(version.id)?.is_none_or(|stored| stored.ends_ms.is_none()) {
                return Ok(false);
            }
        }
        Ok(!rebuild::misses_deletions(shards, self.rollup.newest.id)?)
    }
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
    cache: &RollupCache,
    work: impl Fn(&Summary<'_>) -> T,
) -> Result<Vec<T>> {
    let shards = slice::from_ref(shard);
    let Some(base) = Base::of(shards)? else { return Ok(Vec::new()) };
    let rules = native::session_rules(views);
    let funnel = native::funnel_options(views);

    let days = base.has_current_cells(shards)?.then_some(Subject::Days);
    let activity = rules.as_ref().filter(|_| native::has_view(views, native::MINUTES)).map(Subject::Activity);
    let subjects = [days, rules.as_ref().map(Subject::Sessions), funnel.as_ref().map(Subject::Funnel), activity];
    let mut wanted: Vec<_> = subjects.into_iter().flatten().map(|subject| (base.rollup.newest.id, subject)).collect();
    if let Some((scores, _)) = Base::of_scores(shards)?
        && scores.has_current_cells(shards)?
    {
        wanted.push((scores.rollup.newest.id, Subject::Scores));
    }

    let open = |(rollup, subject)| Summary::open(shard, rollup, entity_prefixes, subject, cache);
    wanted.into_iter().map(|wanted| Ok(work(&open(wanted)?))).collect()
}
