//! Makes `ORDER BY event_time DESC LIMIT n` read only the newest events.
//!
//! An optimizer rule passes `n` to the scan. Each partition, local or remote, first reads only the event times, newest
//! chunk or segment first, until it knows the time of its `n`th newest event. It then reads all columns from that time
//! onwards, and DataFusion sorts the result. This is correct only if no later filter drops an event that the scan
//! returns, so the rule applies only with exact filters on player, type and time.
//!
//! The rule also makes `ORDER BY rank LIMIT n` read only the first ranks of `leaderboards`.

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use arrow::{array::AsArray, datatypes::TimestampMillisecondType};
use datafusion::{
    catalog::TableProvider,
    common::tree_node::Transformed,
    datasource::source_as_provider,
    error::Result,
    logical_expr::{LogicalPlan, Sort, utils::split_conjunction},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};
use galoo_storage::scan::{Column, EventFilter};

use crate::{
    EventsTable,
    optimizer::{direct::FirstRows, fast_path::column_index_in, pushdown},
    tables::{events::ScanSource, leaderboards::LeaderboardsTable, scan},
};

/// The largest LIMIT to which the rule applies. Larger limits read all events.
const NEWEST_MAX: usize = 1 << 20;

/// The optimizer rule. It must run after filter and limit pushdown.
#[derive(Debug)]
pub(crate) struct LatestEventsRule;

impl OptimizerRule for LatestEventsRule {
    fn name(&self) -> &'static str {
        "read_newest"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let newest = if let LogicalPlan::Sort(sort) = &plan { newest_for(sort) } else { None };
        let Some(newest) = newest else { return Ok(Transformed::no(plan)) };
        scan::substitute(newest, plan)
    }
}

/// Returns the limited table if `sort` selects the newest events or the first ranks of a single scan.
fn newest_for(sort: &Sort) -> Option<Arc<dyn TableProvider>> {
    let count = sort.fetch.filter(|count| *count <= NEWEST_MAX)?;
    let (mut input, mut filters) = (sort.input.as_ref(), Vec::new());
    let key = sort.expr.first()?;
    let mut index = column_index_in(input, &key.expr)?;
    let scan = loop {
        input = match input {
            LogicalPlan::TableScan(scan) => break scan,
            LogicalPlan::Filter(filter) => {
                filters.extend(split_conjunction(&filter.predicate));
                &filter.input
            }
            // Filters above an alias or a projection would refer to different columns than the scan's.
            LogicalPlan::SubqueryAlias(alias) if filters.is_empty() => &alias.input,
            LogicalPlan::Projection(projection) if filters.is_empty() => {
                index = column_index_in(&projection.input, projection.expr.get(index)?)?;
                &projection.input
            }
            _ => return None,
        };
    };
    let provider = source_as_provider(&scan.source).ok().filter(|_| scan.fetch.is_none())?;
    let column = scan.projected_schema.field(index).name();
    if let Some(boards) = provider.downcast_ref::<LeaderboardsTable>() {
        let first = FirstRows { column, ascends: key.asc, count };
        return Some(Arc::new(boards.with_first(first, filters.into_iter().chain(&scan.filters))?));
    }
    let events = provider.downcast_ref::<EventsTable>()?;
    let is_newest_first = !key.asc && events.column(column) == Some(&Column::EventTime);
    let is_exact = filters.iter().all(|filter| scan.filters.contains(filter) && pushdown::is_exact(filter));
    (is_newest_first && is_exact).then(|| Arc::new(events.newest(count)) as _)
}

/// Narrows the filters of `parts` to the time range of their newest `count` events, including ties.
pub(crate) fn narrow(parts: &mut [ScanSource], count: usize) -> galoo_storage::Result<()> {
    let since = |filter: &EventFilter, from_ms: i64| {
        Arc::new(EventFilter { time_ms: filter.time_ms.start.max(from_ms)..filter.time_ms.end, ..filter.clone() })
    };
    let times = [Column::EventTime].into();
    let mut newest = BinaryHeap::new();
    let mut from_ms = i64::MIN;
    parts.sort_by_key(|(_, source, _)| Reverse(source.times().1));
    for (view, source, filter) in &*parts {
        if source.times().1 <= from_ms {
            break;
        }
        for batch in view.source_batches(source, &times, &since(filter, from_ms))? {
            for time_ms in batch?.column(0).as_primitive::<TimestampMillisecondType>().values() {
                if *time_ms > from_ms {
                    newest.push(Reverse(*time_ms));
                    // The oldest of the `count` newest times becomes the lower bound and leaves the heap.
                    if newest.len() >= count {
                        from_ms = newest.pop().map_or(from_ms, |Reverse(oldest)| oldest);
                    }
                }
            }
        }
    }
    parts.iter_mut().for_each(|(.., filter)| *filter = since(filter, from_ms));
    Ok(())
}
