//! Passes the conditions above a metric's window function to its scan, which DataFusion cannot do.
//!
//! - `concurrent_players WHERE minute >= ...` is a running sum. The scan replaces the earlier minutes with one row that
//!   holds their sum.
//! - `leaderboard` with a highest `rank`, or with a limit in the order of ranks, needs only each shard's best players.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{Transformed, TreeNode},
    },
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Window, utils::split_conjunction},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};
use galoo_proto::peer::{MetricScan, metric_scan::Kind};

use super::scan::MetricTable;
use crate::optimizer::pushdown;

/// The highest rank for which a scan looks for the leading players. Their number limits the memory that it needs.
const RANK_MAX: u32 = 10_000;

/// The optimizer rule. It must run after filter pushdown.
#[derive(Debug)]
pub(crate) struct NarrowingRule;

impl OptimizerRule for NarrowingRule {
    fn name(&self) -> &'static str {
        "narrow_game_metrics"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let Some(table) = recent_minutes(&plan).or_else(|| leading_scores(&plan)) else {
            return Ok(Transformed::no(plan));
        };
        let source = provider_as_source(Arc::new(table));
        plan.transform_down(|plan| {
            let LogicalPlan::TableScan(mut scan) = plan else { return Ok(Transformed::no(plan)) };
            scan.source = source.clone();
            Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
        })
    }
}

/// Returns the table to scan instead, if `plan` is a filter with a lower bound on the running sum of the view.
fn recent_minutes(plan: &LogicalPlan) -> Option<MetricTable> {
    let LogicalPlan::Filter(filter) = plan else { return None };

    // A projection that computed or renamed a column could give `minute` another meaning.
    let mut input = filter.input.as_ref();
    while let LogicalPlan::Projection(projection) = input
        && projection.expr.iter().all(|expr| matches!(expr, Expr::Column(_)))
    {
        input = projection.input.as_ref();
    }
    let LogicalPlan::Window(window) = input else { return None };

    // If the query does not use the view's window, the sum is gone too, and this window is one of the query's own.
    let LogicalPlan::Aggregate(aggregate) = below_projections(&window.input) else { return None };
    let LogicalPlan::TableScan(scan) = below_projections(&aggregate.input) else { return None };
    let provider = source_as_provider(&scan.source).ok()?;
    let table = provider.downcast_ref::<MetricTable>()?;
    if table.scan.kind() != Kind::Minutes || aggregate.aggr_expr.is_empty() {
        return None;
    }
    let from_ms = pushdown::time_range(std::slice::from_ref(&filter.predicate), "minute").start;
    (from_ms > table.scan.from_ms.unwrap_or(i64::MIN))
        .then(|| MetricTable { scan: MetricScan { from_ms: Some(from_ms), ..table.scan.clone() }, ..table.clone() })
}

fn below_projections(mut plan: &LogicalPlan) -> &LogicalPlan {
    loop {
        plan = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            _ => return plan,
        };
    }
}

/// Returns the table to scan instead, if `plan` needs only the first ranks of the leaderboard.
fn leading_scores(plan: &LogicalPlan) -> Option<MetricTable> {
    let (table, rank_max) = match plan {
        LogicalPlan::Sort(sort) => {
            let first = sort.expr.first()?;
            let (table, measure) = origin(&first.expr, &sort.input)?;
            (table, u32::try_from(sort.fetch.filter(|_| first.asc == (measure == Measure::Rank))?).ok()?)
        }
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate).into_iter().find_map(|condition| {
            let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
            let (table, measure) = origin(left, &filter.input)?;
            let rank_max = match right.as_literal()? {
                ScalarValue::Int64(rank) => u32::try_from((*rank)?).ok()?,
                ScalarValue::UInt64(rank) => u32::try_from((*rank)?).ok()?,
                _ => return None,
            };
            let is_bound = matches!(op, Operator::Lt | Operator::LtEq | Operator::Eq);
            (is_bound && measure == Measure::Rank).then_some((table, rank_max))
        })?,
        _ => return None,
    };
    (rank_max <= RANK_MAX && table.scan.rank_max.is_none())
        .then(|| MetricTable { scan: MetricScan { rank_max: Some(rank_max), ..table.scan.clone() }, ..table })
}

#[derive(Clone, Copy, PartialEq)]
enum Measure {
    Score,
    Rank,
}

/// Returns the scan behind `expr`, if that is the score or the rank of the players and `input` has all of them.
fn origin(expr: &Expr, input: &LogicalPlan) -> Option<(MetricTable, Measure)> {
    match expr {
        Expr::Alias(alias) => origin(&alias.expr, input),
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Int64 => {
            origin(&cast.expr, input).filter(|(_, measure)| *measure == Measure::Rank)
        }
        Expr::Column(column) => origin_at(input.schema().maybe_index_of_column(column)?, input),
        _ => None,
    }
}

/// Like [`origin`], for the column of `plan` at `index`.
fn origin_at(index: usize, plan: &LogicalPlan) -> Option<(MetricTable, Measure)> {
    match plan {
        LogicalPlan::Projection(projection) => origin(&projection.expr[index], &projection.input),
        LogicalPlan::SubqueryAlias(alias) => origin_at(index, &alias.input),
        LogicalPlan::Window(window) => {
            let table = ranked(window)?;
            let is_rank = index == window.input.schema().fields().len();
            if is_rank { Some((table, Measure::Rank)) } else { origin_at(index, &window.input) }
        }
        LogicalPlan::TableScan(scan) if scan.filters.is_empty() && scan.fetch.is_none() => {
            let provider = source_as_provider(&scan.source).ok()?;
            let table = provider.downcast_ref::<MetricTable>().filter(|table| table.scan.kind() == Kind::Scores)?;
            (scan.projected_schema.field(index).name() != "player_id").then(|| (table.clone(), Measure::Score))
        }
        _ => None,
    }
}

/// Returns the scan whose players a window ranks by their score. Any other window function could need all players.
fn ranked(window: &Window) -> Option<MetricTable> {
    let [only] = window.window_expr.as_slice() else { return None };
    let Expr::WindowFunction(function) = only.clone().unalias() else { return None };
    let [key] = function.params.order_by.as_slice() else { return None };
    let (table, measure) = origin(&key.expr, &window.input)?;
    let is_rank = function.fun.name() == "rank" && function.params.partition_by.is_empty();
    (is_rank && !key.asc && measure == Measure::Score).then_some(table)
}
