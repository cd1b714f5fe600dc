//! Wraps some of DataFusion's operators in a finished plan, so that faster code runs in their place.
//!
//! | Operator | Position | Wrapper |
//! |---|---|---|
//! | first stage of an aggregate | above a scan of events, or a chain | [`FirstStage`] |
//! | aggregate | in a [chain by player](super::player_slices) | [`OnlyStage`] |
//! | sort, window | in such a chain | [`PlayerOrder`], [`PlayerWindows`] |
//! | first stage, sort with a limit, chain | above a scan of many players | [`ScanThread`] |
//!
//! This follows the [guards](crate::limits), which recognize operators by their types.

use std::sync::Arc;

use datafusion::{
    error::Result,
    physical_plan::{ExecutionPlan, aggregates::AggregateExec, sorts::sort::SortExec},
};
use datafusion_distributed::NetworkBoundaryExt;

use super::{
    grouping::{self, FirstStage, OnlyStage},
    pass_through::PassThroughExec,
    player_slices::{SlicesExec, is_row_wise, order::PlayerOrder, partial_stage, windows::PlayerWindows, with_inputs},
};
use crate::{
    limits::{self, Budget},
    tables::{scan::TableExec, stream::ScanThread},
};

type Plan = Arc<dyn ExecutionPlan>;

/// A session extension of a node with at least two cores for each partition. Its scans keep threads of their own.
pub(crate) struct SpareCores;

/// The settings for one plan.
pub(crate) struct Substitutes<'b> {
    /// The budget of the plan's guards.
    pub(crate) budget: &'b Budget,
    pub(crate) has_spare_cores: bool,
}

/// Returns the scan from which `plan` computes its rows one by one.
fn scan_of(plan: &Plan) -> Option<&TableExec> {
    match plan.downcast_ref::<TableExec>() {
        None if is_row_wise(plan) || limits::is_guard(plan) => scan_of(plan.children()[0]),
        scan => scan,
    }
}

/// Returns whether `plan` computes its rows one by one from events, or from the output of a chain by player.
fn has_repeated_keys(plan: &Plan) -> bool {
    if is_row_wise(plan) || limits::is_guard(plan) || plan.is::<PassThroughExec<ScanThread>>() {
        return has_repeated_keys(plan.children()[0]);
    }
    plan.is::<SlicesExec>() || plan.downcast_ref::<TableExec>().is_some_and(TableExec::reads_events)
}

impl Substitutes<'_> {
    /// Returns a guarded plan with the wrappers.
    pub(crate) fn apply(&self, plan: Plan) -> Result<Plan> {
        self.wrap(plan, false)
    }

    fn wrap(&self, plan: Plan, is_in_chain: bool) -> Result<Plan> {
        // The inputs of a network operator are sent to other nodes, and a wrapper cannot be encoded.
        if plan.is_network_boundary() {
            return Ok(plan);
        }
        let inputs = plan.children().into_iter();
        let inputs = inputs.map(|input| self.wrap(input.clone(), is_in_chain || plan.is::<SlicesExec>()));
        let inputs = inputs.collect::<Result<Vec<_>>>()?;
        let plan = with_inputs(plan, inputs)?;

        let is_supported = plan.downcast_ref::<AggregateExec>().is_some_and(grouping::is_supported);
        let is_partial = partial_stage(&plan).is_some();
        if is_in_chain {
            return Ok(match PlayerWindows::of(&plan, self.budget) {
                Some(windows) => PassThroughExec::wrap(plan, windows),
                None if plan.is::<SortExec>() => PassThroughExec::wrap(plan, PlayerOrder),
                None if is_supported && OnlyStage::can_run(&plan) => PassThroughExec::wrap(plan, OnlyStage),
                None => plan,
            });
        }

        let reduces = is_partial || plan.is::<SortExec>() && plan.fetch().is_some();
        let scan = plan.children().first().copied().filter(|_| reduces).and_then(scan_of);
        let shares_thread = plan.is::<SlicesExec>() || scan.is_some_and(TableExec::reads_many_players);
        let plan = match is_partial && is_supported && has_repeated_keys(plan.children()[0]) {
            true => PassThroughExec::wrap(plan, FirstStage),
            false => plan,
        };
        Ok(if shares_thread && !self.has_spare_cores { PassThroughExec::wrap(plan, ScanThread) } else { plan })
    }
}
