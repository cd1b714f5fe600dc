//! Evaluates the aggregates and windows of events by player on one slice of the token ring at a time.
//!
//! ```sql
//! SELECT player_id, count(*) FROM events GROUP BY 1;
//! SELECT event_time::date, count(DISTINCT player_id) FROM events GROUP BY 1;  -- first groups by day and player
//! SELECT lag(event_time) OVER (PARTITION BY player_id ORDER BY event_time) FROM events;
//! ```
//!
//! DataFusion repartitions the rows by a hash of the player, and aggregates both before and after that. But all rows of
//! a player have the same token, and the runs of segments are sorted by token. This rule therefore finds a *chain* of
//! operators by player above a scan, removes its repartitions, and runs it once for each slice ([`execution`]).
//!
//! Within a chain, an order that starts with the player means only that each player's rows are adjacent ([`order`]).
//! That suffices for its [`windows`] and aggregates. A chain whose order matters to an operator above it is not sliced.
//!
//! The rule runs after DataFusion's own, and leaves scans of remote shards unchanged. A worker applies it to its large
//! fragments.

mod execution;
pub(super) mod order;
#[cfg(test)]
pub(super) mod tests;
pub(super) mod windows;

use std::sync::Arc;

use datafusion::{
    config::ConfigOptions,
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, InputOrderMode, Partitioning,
        aggregates::{AggregateExec, AggregateMode},
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        filter::FilterExec,
        projection::ProjectionExec,
        repartition::RepartitionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
    },
};
use galoo_proto::peer::table_scan::Table;
use galoo_storage::view::View;

pub(crate) use self::execution::{Slice, SlicesExec};
use super::players::{PlayerColumns, has_hash_keys};
use crate::{limits, tables::scan::TableExec};

type Plan = Arc<dyn ExecutionPlan>;

/// A worker slices only scans of at least this many rows, because `EXPLAIN ANALYZE` has no metrics for their fragments.
const FRAGMENT_ROWS_MIN: u64 = 1 << 20;

/// The optimizer rule.
#[derive(Debug, Default)]
pub(crate) struct PlayerSlicesRule {
    /// Whether the plans are fragments, whose order the coordinator may rely on.
    pub(crate) is_for_fragments: bool,
}

impl PhysicalOptimizerRule for PlayerSlicesRule {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        self.rewrite(plan, Reliance { on_partitioning: false, on_order: self.is_for_fragments })
    }

    fn name(&self) -> &'static str {
        "player_slices"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The properties of a plan's output that an operator above it may rely on.
#[derive(Clone, Copy)]
struct Reliance {
    on_partitioning: bool,
    on_order: bool,
}

impl Reliance {
    /// Returns the reliance on an input of `plan`, given this one on its output.
    fn on_input(self, plan: &Plan, index: usize) -> Result<Self> {
        let redistributes =
            plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>();
        let is_indifferent = is_row_wise(plan)
            || plan.is::<SortExec>()
            || partial_stage(plan).is_some()
            || crate::analytics::analysis::unnests_rows(plan);

        // A sort and an aggregate use an order that they do not require.
        let input = plan.children()[index];
        let on_order = if input.output_ordering().is_none() {
            false
        } else if let Some(sort) = plan.downcast_ref::<SortExec>() {
            input.equivalence_properties().ordering_satisfy([sort.expr().first().clone()])?
        } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            *aggregate.input_order_mode() != InputOrderMode::Linear
                || aggregate.aggr_expr().iter().any(|call| !call.order_bys().is_empty())
        } else {
            self.on_order && plan.output_ordering().is_some() || plan.required_input_ordering()[index].is_some()
        };
        Ok(Self { on_partitioning: !redistributes && (self.on_partitioning || !is_indifferent), on_order })
    }
}

/// Operators above a scan that give the same result on each slice alone.
struct Chain {
    /// The operators without their repartitions.
    plan: Plan,
    players: PlayerColumns,
    shards: Arc<[View]>,
    has_lost_repartition: bool,
}

impl PlayerSlicesRule {
    fn rewrite(&self, plan: Plan, reliance: Reliance) -> Result<Plan> {
        let is_last_stage = plan.is::<AggregateExec>() && partial_stage(&plan).is_none();
        if (is_last_stage || !limits::window_calls(&plan).is_empty())
            && !(reliance.on_order && plan.output_ordering().is_some())
            && let Some(chain) = self.chain(&plan)?
            && chain.has_lost_repartition
            && chain.plan.schema() == plan.schema()
        {
            let partitioning = plan.output_partitioning();
            let sliced = Arc::new(SlicesExec::new(chain.plan, &chain.shards, partitioning.partition_count()));
            return Ok(match reliance.on_partitioning && has_hash_keys(partitioning) {
                true => Arc::new(RepartitionExec::try_new(sliced, partitioning.clone())?),
                false => sliced,
            });
        }

        let mut inputs = Vec::new();
        for (index, input) in plan.children().into_iter().enumerate() {
            inputs.push(self.rewrite(input.clone(), reliance.on_input(&plan, index)?)?);
        }
        with_inputs(plan, inputs)
    }

    /// Returns the chain that ends with `plan`, if there is one.
    fn chain(&self, plan: &Plan) -> Result<Option<Chain>> {
        if plan.fetch().is_some() {
            return Ok(None);
        }
        if let Some(scan) = plan.downcast_ref::<TableExec>() {
            return Ok(self.scan(plan, scan));
        }
        let [input] = plan.children()[..] else { return Ok(None) };
        let Some(chain) = self.chain(input)? else { return Ok(None) };

        if let Some(repartition) = plan.downcast_ref::<RepartitionExec>() {
            let is_by_player =
                matches!(repartition.partitioning(), Partitioning::Hash(keys, _) if chain.players.are_among(keys));
            // The operators above were not planned for an order that the repartition has destroyed.
            let reveals_order =
                input.output_ordering().is_some() && !repartition.preserve_order() && partial_stage(input).is_none();
            return Ok((is_by_player && !reveals_order).then_some(Chain { has_lost_repartition: true, ..chain }));
        }

        let players = chain.players.through(plan);
        let windows = limits::window_calls(plan);
        let aggregate = plan.downcast_ref::<AggregateExec>();
        let is_by_player = if let Some(aggregate) = aggregate {
            !players.is_empty() && aggregate.limit_options().is_none()
        } else if let Some(sort) = plan.downcast_ref::<SortExec>() {
            sort.preserve_partitioning() && players.has(&sort.expr().first().expr)
        } else {
            is_row_wise(plan)
                || !windows.is_empty() && windows.iter().all(|call| players.are_among(call.partition_by()))
        };
        if !is_by_player {
            return Ok(None);
        }

        let is_final = aggregate.is_some_and(|aggregate| *aggregate.mode() == AggregateMode::FinalPartitioned);
        let plan: Plan = match partial_stage(&chain.plan).filter(|_| is_final) {
            Some(partial) => Arc::new(AggregateExec::try_new(
                AggregateMode::SinglePartitioned,
                partial.group_expr().clone(),
                partial.aggr_expr().to_vec(),
                partial.filter_expr().to_vec(),
                partial.input().clone(),
                partial.input_schema(),
            )?),
            None if Arc::ptr_eq(input, &chain.plan) => plan.clone(),
            None => {
                let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
                plan.clone().replace_children(vec![chain.plan], options)?
            }
        };
        Ok(Some(Chain { plan, players, shards: chain.shards, has_lost_repartition: chain.has_lost_repartition }))
    }

    fn scan(&self, plan: &Plan, exec: &TableExec) -> Option<Chain> {
        let shards = exec.shards().filter(|shards| !shards.has_remote() && !shards.views.is_empty())?;
        let Table::Events(scan) = shards.table.as_ref() else { return None };
        let is_large = !self.is_for_fragments || exec.row_count() >= Some(FRAGMENT_ROWS_MIN);
        (is_large && scan.players.is_none() && scan.newest.is_none()).then(|| Chain {
            plan: plan.clone(),
            players: PlayerColumns::of_scan(plan, &shards.table),
            shards: shards.views.clone(),
            has_lost_repartition: false,
        })
    }
}

/// Returns `plan` if it is the first of two stages of an aggregate.
pub(super) fn partial_stage(plan: &Plan) -> Option<&AggregateExec> {
    plan.downcast_ref::<AggregateExec>().filter(|aggregate| *aggregate.mode() == AggregateMode::Partial)
}

pub(super) fn is_row_wise(plan: &Plan) -> bool {
    plan.is::<ProjectionExec>() || plan.is::<FilterExec>() || plan.is::<CooperativeExec>()
}

/// Replaces the inputs of a finished plan, and keeps its properties.
pub(super) fn with_inputs(plan: Plan, inputs: Vec<Plan>) -> Result<Plan> {
    if plan.children().into_iter().zip(&inputs).all(|(before, after)| Arc::ptr_eq(before, after)) {
        return Ok(plan);
    }
    plan.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep))
}
