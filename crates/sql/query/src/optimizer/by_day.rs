//! Derives from one planned query the plans that return its rows by the UTC day of a column.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, Date32Array},
    compute::cast,
    datatypes::{DataType, TimeUnit},
};
use datafusion::{
    common::{Column, ScalarValue, tree_node::TreeNodeRecursion},
    datasource::source_as_provider,
    error::Result,
    execution::SessionState,
    logical_expr::{
        self, BinaryExpr, Expr, Filter, LogicalPlan, LogicalPlanBuilder, Operator, Projection, Sort, lit,
        utils::split_conjunction,
    },
};

use super::fast_path::column_index_in;
use crate::{EventsTable, limits, semantics};

const DAY_MS: i64 = 86_400_000;
const MILLISECONDS: DataType = DataType::Timestamp(TimeUnit::Millisecond, None);
/// A time that no query mentions, by which a filter is recognized after the optimizer has moved it.
const MARKER_MS: i64 = -7_654_321_987_654;

/// Returns the days of a column of dates or timestamps, as [`ByDay`] computes them.
///
/// # Errors
/// A time is out of range.
pub fn days_of(times: &ArrayRef) -> Result<Date32Array> {
    Ok(cast(&cast(times, &MILLISECONDS)?, &DataType::Date32)?.as_primitive().clone())
}

fn column(plan: &LogicalPlan, index: usize) -> Expr {
    Expr::Column(Column::from(plan.schema().qualified_field(index)))
}

fn day(plan: &LogicalPlan, index: usize) -> Expr {
    logical_expr::cast(logical_expr::cast(column(plan, index), MILLISECONDS), DataType::Date32)
}

fn time(at_ms: i64) -> Expr {
    lit(ScalarValue::TimestampMillisecond(Some(at_ms), None))
}

fn scans_events(plan: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = plan else { return false };
    source_as_provider(&scan.source).is_ok_and(|table| table.downcast_ref::<EventsTable>().is_some())
}

/// A query, and the position of one of its columns of dates or timestamps.
pub struct ByDay {
    plan: LogicalPlan,
    index: usize,
}

impl ByDay {
    /// Takes a plan from [`semantics::plan`].
    pub fn new(plan: LogicalPlan, index: usize) -> Self {
        Self { plan: semantics::unmarked(plan), index }
    }

    fn filtered(&self, condition: impl FnOnce(Expr) -> Expr) -> Result<LogicalPlan> {
        Filter::try_new(condition(column(&self.plan, self.index)), Arc::new(self.plan.clone())).map(LogicalPlan::Filter)
    }

    /// Returns whether the plan [of a day](Self::of_day) reads only the events of that day.
    ///
    /// # Errors
    /// The plan exceeds one of the [`limits`], or cannot be optimized.
    pub fn prunes_days(&self, session: &SessionState) -> Result<bool> {
        if *self.plan.schema().field(self.index).data_type() != MILLISECONDS {
            return Ok(false);
        }
        let marked = self.filtered(|column| column.not_eq(time(MARKER_MS)))?;
        limits::check_plan(&marked)?;
        let optimized = session.optimize(&limits::guard_calls(marked, &limits::Budget::default())?)?;

        let is_marker = |condition: &&Expr| {
            matches!(condition, Expr::BinaryExpr(BinaryExpr { left, op: Operator::NotEq, right })
                if **right == time(MARKER_MS) && left.try_as_col().is_some_and(|column| column.name == "event_time"))
        };
        let mut scans = 0;
        let mut pruned_scans = 0;
        optimized.apply_with_subqueries(|node| {
            scans += usize::from(scans_events(node));
            if let LogicalPlan::Filter(filter) = node {
                let has_marker = split_conjunction(&filter.predicate).iter().any(is_marker);
                pruned_scans += usize::from(has_marker && scans_events(&filter.input));
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(scans > 0 && pruned_scans == scans)
    }

    /// Returns the plan of one column with each day that has rows, in no particular order.
    ///
    /// # Errors
    /// DataFusion rejects the plan.
    pub fn days(&self) -> Result<LogicalPlan> {
        let days = [day(&self.plan, self.index)];
        LogicalPlanBuilder::from(self.plan.clone()).aggregate(days, Vec::<Expr>::new())?.build()
    }

    /// Returns the plan of the rows of one day, or of those without a time. It requires [`Self::prunes_days`].
    ///
    /// # Errors
    /// DataFusion rejects the plan.
    pub fn of_day(&self, day: Option<i32>) -> Result<LogicalPlan> {
        self.filtered(|column| match day.map(|day| i64::from(day) * DAY_MS) {
            Some(start_ms) => column.clone().gt_eq(time(start_ms)).and(column.lt(time(start_ms + DAY_MS))),
            None => column.is_null(),
        })
    }

    /// Returns the plan of all rows, sorted by day and then as the query sorts them.
    ///
    /// # Errors
    /// DataFusion rejects the plan.
    pub fn sorted(&self) -> Result<LogicalPlan> {
        sorted(&self.plan, self.index)
    }
}

fn sorted(plan: &LogicalPlan, index: usize) -> Result<LogicalPlan> {
    let sort_of = |plan: &LogicalPlan| if let LogicalPlan::Sort(sort) = plan { Some(sort.expr.clone()) } else { None };
    let keys = match plan {
        // The query's own keys may be columns that it does not return.
        LogicalPlan::Projection(Projection { expr, input, schema, .. }) => {
            if let Some(index) = column_index_in(input, &expr[index]) {
                let input = Arc::new(sorted(input, index)?);
                return Projection::try_new_with_schema(expr.clone(), input, schema.clone())
                    .map(LogicalPlan::Projection);
            }
            None
        }
        LogicalPlan::Limit(limit) => sort_of(&limit.input),
        other => sort_of(other),
    };
    let expr = [day(plan, index).sort(true, false)].into_iter().chain(keys.into_iter().flatten()).collect();
    Ok(LogicalPlan::Sort(Sort { expr, input: Arc::new(plan.clone()), fetch: None }))
}
