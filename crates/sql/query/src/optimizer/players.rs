//! Traces the columns that hold the id of the player whose shard a row comes from.
//!
//! A player lives in one shard, so all rows with the same value in such a column are on one node. An operator that
//! combines only rows that agree in it gives the same result on each node alone, and on each slice of the token ring.

use std::sync::Arc;

use datafusion::{
    common::{JoinType, tree_node::TreeNode},
    physical_expr::{
        Partitioning, PhysicalExpr,
        expressions::{Column, UnKnownColumn},
    },
    physical_plan::{
        ExecutionPlan, aggregates::AggregateExec, filter::FilterExec, joins::HashJoinExec, projection::ProjectionExec,
    },
};
use galoo_proto::peer::{events_column, metric_scan::Kind, state_column, table_scan::Table};

/// Returns whether rows are partitioned by keys that an operator could rely on, because no projection has dropped one.
pub(crate) fn has_hash_keys(partitioning: &Partitioning) -> bool {
    let is_dropped = |key: &Arc<dyn PhysicalExpr>| key.exists(|part| Ok(part.is::<UnKnownColumn>()));
    matches!(partitioning, Partitioning::Hash(keys, _) if keys.iter().all(|key| matches!(is_dropped(key), Ok(false))))
}

/// The indexes of an operator's output columns that hold the player's id, which is never null.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlayerColumns(Vec<usize>);

impl PlayerColumns {
    /// Returns those of `plan`, which scans `table`.
    pub(crate) fn of_scan(plan: &Arc<dyn ExecutionPlan>, table: &Table) -> Self {
        let is_player = |name: &str| match table {
            Table::Events(scan) => scan
                .columns
                .iter()
                .any(|column| column.name == name && column.source() == events_column::Source::PlayerId),
            Table::State(scan) => scan
                .columns
                .iter()
                .any(|column| column.name == name && column.source() == state_column::Source::PlayerId),
            Table::Metric(scan) => matches!(scan.kind(), Kind::Sessions | Kind::Lifetimes) && name == "player_id",
        };
        Self::positions(plan.schema().fields().iter().map(|field| is_player(field.name())))
    }

    fn positions(is_player: impl Iterator<Item = bool>) -> Self {
        Self(is_player.enumerate().filter_map(|(index, is_player)| is_player.then_some(index)).collect())
    }

    fn select(&self, columns: Option<&[usize]>) -> Self {
        columns.map_or_else(|| self.clone(), |columns| Self::positions(columns.iter().map(|at| self.0.contains(at))))
    }

    pub(crate) fn has(&self, expression: &Arc<dyn PhysicalExpr>) -> bool {
        expression.downcast_ref::<Column>().is_some_and(|column| self.0.contains(&column.index()))
    }

    /// Returns whether one of `keys` is the player.
    pub(crate) fn are_among(&self, keys: &[Arc<dyn PhysicalExpr>]) -> bool {
        keys.iter().any(|key| self.has(key))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns those of `plan`, given that these are its only input's. An operator of any kind but a projection, a
    /// filter or an aggregate must keep its input's columns in their positions.
    pub(crate) fn through(&self, plan: &Arc<dyn ExecutionPlan>) -> Self {
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            Self::positions(projection.expr().iter().map(|item| self.has(&item.expr)))
        } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            self.select(filter.projection().as_deref())
        } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            // A grouping set without the player has null in its place.
            let groups = aggregate.group_expr();
            Self::positions(groups.expr().iter().map(|(key, _)| groups.is_single() && self.has(key)))
        } else {
            self.clone()
        }
    }

    /// Returns those of a join, or `None` unless it matches only rows of the same player.
    pub(crate) fn of_join(join: &HashJoinExec, left: &Self, right: &Self) -> Option<Self> {
        // The result of a null-aware join depends on all rows of its other input.
        if join.null_aware || !join.on().iter().any(|(a, b)| left.has(a) && right.has(b)) {
            return None;
        }
        let after_left = right.0.iter().map(|index| index + join.left().schema().fields().len());
        // The optional side of an outer join has nulls, which are on any node.
        let columns = match join.join_type() {
            JoinType::Inner => left.0.iter().copied().chain(after_left).collect(),
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => left.0.clone(),
            JoinType::Right => after_left.collect(),
            JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => right.0.clone(),
            JoinType::Full => Vec::new(),
        };
        Some(Self(columns).select(join.projection.as_deref()))
    }
}
