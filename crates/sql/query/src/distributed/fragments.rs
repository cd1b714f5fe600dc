//! Decides which fragments of a plan run on the nodes that hold the shards.
//!
//! A fragment is a scan of remote shards with as many operators above it as give the same result on each node alone:
//! row-wise operators, partial aggregates, and the aggregates, windows and joins that are keyed by
//! [player](crate::optimizer::players). A large aggregate with other keys is shuffled, so that each node finishes a
//! share of its groups.

use std::{collections::HashMap, fmt, sync::Arc};

use datafusion::{
    config::ConfigOptions,
    error::Result,
    execution::SessionState,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, Partitioning,
        aggregates::{AggregateExec, AggregateMode},
        analyze::AnalyzeExec,
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        filter::FilterExec,
        joins::HashJoinExec,
        limit::LocalLimitExec,
        projection::ProjectionExec,
        recursive_query::RecursiveQueryExec,
        repartition::RepartitionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
    },
};
use datafusion_distributed::{NetworkCoalesceExec, NetworkShuffleExec};

use super::{SharedSession, parts, portable};
use crate::{
    analytics::analysis,
    limits,
    optimizer::players::{PlayerColumns, has_hash_keys},
    tables::scan::TableExec,
};

type Plan = Arc<dyn ExecutionPlan>;

/// An optimizer rule that distributes the scans of remote shards, together with the operators above them.
pub(super) struct SendFragments {
    pub(super) shared: SharedSession,
    /// The scanned rows from which an aggregate is shuffled.
    pub(super) shuffle_rows_min: u64,
}

impl fmt::Debug for SendFragments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SendFragments")
    }
}

impl PhysicalOptimizerRule for SendFragments {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        // EXPLAIN ANALYZE executes its input.
        if let Some(analyze) = plan.downcast_ref::<AnalyzeExec>() {
            let input = self.distribute(analyze.input())?;
            return with_children(&plan, vec![input]);
        }
        self.distribute(&plan)
    }

    fn name(&self) -> &'static str {
        "send_fragments"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

impl SendFragments {
    /// Distributes a complete plan. If any fragment is sent to another node, the result has a single partition.
    fn distribute(&self, plan: &Plan) -> Result<Plan> {
        let Some(shared) = self.shared.upgrade() else { return Ok(plan.clone()) };
        let placed = Planner { rule: self, shared, fragments: HashMap::new() }.place(plan, false)?;
        let is_one = Arc::ptr_eq(plan, &placed) || placed.output_partitioning().partition_count() == 1;
        Ok(if is_one { placed } else { Arc::new(CoalescePartitionsExec::new(placed)) })
    }
}

/// A plan that can run on each of several nodes.
#[derive(Clone)]
struct Fragment {
    plan: Plan,
    /// The snapshot that each node reads, in the order of the tasks. That of this node is `None`.
    snapshots: Vec<Option<u64>>,
    players: PlayerColumns,
    exchange: Option<Exchange>,
    /// Whether all nodes have this node's build. Others get only operators that every release runs alike.
    is_same_build: bool,
    /// The rows of its scans, if they are known.
    scanned_rows: u64,
    /// The deepest nesting of its protobuf encoding.
    levels: usize,
}

/// A redistribution of rows that is right only for certain consumers, so a fragment cannot end before the consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exchange {
    /// Within each node. The consumer must be keyed by player.
    Local,
    /// Between the nodes, for a final aggregate.
    Shuffle,
}

struct Planner<'a> {
    rule: &'a SendFragments,
    shared: Arc<SessionState>,
    /// The results of [`Self::fragment`], by the operator's address.
    fragments: HashMap<*const (), Option<Fragment>>,
}

impl Planner<'_> {
    /// Puts a network boundary above each of the largest fragments of `plan`. `keeps_partitioning` is whether an
    /// operator above may rely on the assignment of rows to partitions.
    fn place(&mut self, plan: &Plan, keeps_partitioning: bool) -> Result<Plan> {
        if let Some(fragment) = self.fragment(plan)?.filter(|fragment| fragment.exchange.is_none()) {
            let collected = Arc::new(NetworkCoalesceExec::try_new(fragment.plan, fragment.snapshots.len(), 1)?);
            let partitioning = plan.output_partitioning();
            if !keeps_partitioning || !has_hash_keys(partitioning) {
                return Ok(collected);
            }
            return Ok(Arc::new(RepartitionExec::try_new(collected, partitioning.clone())?.with_preserve_order()));
        }
        // A fragment can be executed only once, so the recursive term reads remote shards directly.
        if let Some(recursion) = plan.downcast_ref::<RecursiveQueryExec>() {
            let first = self.place(recursion.static_term(), false)?;
            return with_children(plan, vec![first, recursion.recursive_term().clone()]);
        }
        let redistributes =
            plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>();
        let inputs_keep = !redistributes && (keeps_partitioning || !is_partition_wise(plan));
        let inputs = plan.children().into_iter().map(|input| self.place(input, inputs_keep));
        with_children(plan, inputs.collect::<Result<_>>()?)
    }

    /// Returns `plan` as a fragment, if it can run on each node over that node's rows.
    fn fragment(&mut self, plan: &Plan) -> Result<Option<Fragment>> {
        let address = Arc::as_ptr(plan).cast();
        if let Some(fragment) = self.fragments.get(&address) {
            return Ok(fragment.clone());
        }
        let fragment = match plan.downcast_ref::<TableExec>() {
            Some(table) => scan(plan, table),
            None => {
                let inputs = plan.children().into_iter().map(|input| self.fragment(input));
                match inputs.collect::<Result<Option<Vec<_>>>>()? {
                    Some(inputs) => self.extend(plan, &inputs)?,
                    None => None,
                }
            }
        };
        self.fragments.insert(address, fragment.clone());
        Ok(fragment)
    }

    /// Adds an operator to the fragments of its inputs.
    fn extend(&self, plan: &Plan, inputs: &[Fragment]) -> Result<Option<Fragment>> {
        let extended = match inputs {
            [input] => self.over_one_input(plan, input),
            [left, right] => join(plan, left, right),
            _ => None,
        };
        let Some(mut fragment) = extended else { return Ok(None) };
        let is_portable = portable::calls_known_functions(plan, &self.shared)?;
        let Some(own_levels) = portable::expression_levels(plan)?.filter(|_| is_portable) else { return Ok(None) };

        // A join is later wrapped in an operator that lets it yield.
        fragment.levels = fragment.levels.max(own_levels) + 2 * inputs.len();
        fragment.plan = with_children(plan, inputs.iter().map(|input| input.plan.clone()).collect())?;
        if fragment.exchange == Some(Exchange::Shuffle) {
            fragment.plan = Arc::new(NetworkShuffleExec::try_new(fragment.plan, fragment.snapshots.len())?);
        }
        Ok((fragment.levels <= portable::FRAGMENT_LEVELS_MAX).then_some(fragment))
    }

    fn over_one_input(&self, plan: &Plan, input: &Fragment) -> Option<Fragment> {
        let players = input.players.through(plan);
        let extended = |players, exchange| Some(Fragment { players, exchange, ..input.clone() });
        let aggregate = plan.downcast_ref::<AggregateExec>();
        if input.exchange == Some(Exchange::Shuffle) {
            aggregate.filter(|aggregate| *aggregate.mode() == AggregateMode::FinalPartitioned)?;
            return extended(PlayerColumns::default(), None);
        }
        if plan.is::<CoalescePartitionsExec>() {
            // It collects the build side of a join.
            return extended(players, Some(Exchange::Local)).filter(|_| input.is_same_build && plan.fetch().is_none());
        }
        // In a single partition, an order or a limit holds for all rows.
        if plan.output_partitioning().partition_count() == 1 {
            return None;
        }
        if is_partition_wise(plan) {
            return extended(players, input.exchange);
        }
        if analysis::unnests_rows(plan) {
            return extended(PlayerColumns::default(), input.exchange).filter(|_| input.is_same_build);
        }
        if let Some(repartition) = plan.downcast_ref::<RepartitionExec>() {
            let is_large_aggregate = input.scanned_rows >= self.rule.shuffle_rows_min
                && input.exchange.is_none()
                && is_partial_aggregate(repartition.input())
                && !repartition.preserve_order();
            return match repartition.partitioning() {
                Partitioning::RoundRobinBatch(_) => extended(players, input.exchange),
                _ if !input.is_same_build => None,
                Partitioning::Hash(keys, _) if players.are_among(keys) => extended(players, Some(Exchange::Local)),
                Partitioning::Hash(..) if is_large_aggregate => extended(players, Some(Exchange::Shuffle)),
                _ => None,
            };
        }
        let windows = limits::window_calls(plan);
        let is_by_player = match aggregate {
            Some(_) => !players.is_empty(),
            None => !windows.is_empty() && windows.iter().all(|call| players.are_among(call.partition_by())),
        };
        extended(players, None).filter(|_| is_by_player && input.is_same_build)
    }
}

fn scan(plan: &Plan, table: &TableExec) -> Option<Fragment> {
    let shards = table.shards()?;
    let locations: Vec<_> = parts(shards)?.iter().map(|views| views.first()?.remote_location()).collect();
    Some(Fragment {
        plan: plan.clone(),
        snapshots: locations.iter().map(|location| location.map(|location| location.snapshot_id)).collect(),
        players: PlayerColumns::of_scan(plan, &shards.table),
        exchange: None,
        is_same_build: locations.iter().flatten().all(|location| location.is_same_build),
        scanned_rows: table.row_count().unwrap_or(0),
        levels: 0,
    })
}

/// Returns the fragment of a join by player whose inputs have each player in the same task.
fn join(plan: &Plan, left: &Fragment, right: &Fragment) -> Option<Fragment> {
    let players = PlayerColumns::of_join(plan.downcast_ref::<HashJoinExec>()?, &left.players, &right.players)?;
    let is_shuffled = [left, right].iter().any(|input| input.exchange == Some(Exchange::Shuffle));
    let is_local = left.snapshots == right.snapshots && left.is_same_build && !is_shuffled;
    (is_local && plan.output_partitioning().partition_count() > 1).then(|| Fragment {
        players,
        exchange: None,
        scanned_rows: left.scanned_rows.saturating_add(right.scanned_rows),
        levels: left.levels.max(right.levels),
        ..left.clone()
    })
}

fn is_partial_aggregate(plan: &Plan) -> bool {
    plan.downcast_ref::<AggregateExec>().is_some_and(|aggregate| *aggregate.mode() == AggregateMode::Partial)
}

/// Returns whether an operator is right however its rows are assigned to partitions.
fn is_partition_wise(plan: &Plan) -> bool {
    plan.is::<FilterExec>()
        || plan.is::<ProjectionExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<LocalLimitExec>()
        || is_partial_aggregate(plan)
        || plan.downcast_ref::<SortExec>().is_some_and(SortExec::preserve_partitioning)
}

/// Returns `plan` itself if its inputs are unchanged.
fn with_children(plan: &Plan, inputs: Vec<Plan>) -> Result<Plan> {
    if plan.children().into_iter().zip(&inputs).all(|(before, after)| Arc::ptr_eq(before, after)) {
        return Ok(plan.clone());
    }
    plan.clone().replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}
