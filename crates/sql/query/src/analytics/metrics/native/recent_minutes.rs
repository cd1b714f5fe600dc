//! Makes `concurrent_players WHERE minute >= ...` read only the minutes from then on.
//!
//! The view is a running sum, so DataFusion cannot push the condition below its window. This rule passes the time to
//! the scan, which replaces the earlier minutes with one row that holds their sum.

use std::sync::Arc;

use datafusion::{
    common::tree_node::{Transformed, TreeNode},
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    logical_expr::{Expr, LogicalPlan},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};
use galoo_proto::peer::{MetricScan, metric_scan::Kind};

use super::scan::MetricTable;
use crate::optimizer::pushdown;

/// The optimizer rule. It must run after filter pushdown.
#[derive(Debug)]
pub(crate) struct RecentMinutesRule;

impl OptimizerRule for RecentMinutesRule {
    fn name(&self) -> &'static str {
        "read_recent_minutes"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let Some(table) = narrowed(&plan) else { return Ok(Transformed::no(plan)) };
        let source = provider_as_source(Arc::new(table));
        plan.transform_down(|plan| {
            let LogicalPlan::TableScan(mut scan) = plan else { return Ok(Transformed::no(plan)) };
            scan.source = source.clone();
            Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
        })
    }
}

/// Returns the table to scan instead, if `plan` is a filter with a lower bound on the running sum of the view.
fn narrowed(plan: &LogicalPlan) -> Option<MetricTable> {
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
