//! Fast paths that bypass the optimizer, for queries that take longer to plan than to execute.
//!
//! There are two: the first or last events of one [`player`], and the rows of a [`rollup`] in their stored order. Both
//! are matched against the unoptimized logical plan. Any query that does not match exactly is planned as usual.

mod player;
mod rollup;

use std::{borrow::Cow, sync::Arc};

use datafusion::{
    catalog::TableProvider,
    common::{DFSchemaRef, ScalarValue},
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    execution::SessionState,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, simplify::SimplifyContext, utils::split_conjunction},
    optimizer::simplify_expressions::ExprSimplifier,
    physical_plan::ExecutionPlan,
};

use self::player::PlayerEvents;
use super::substitutes::{SpareCores, Substitutes};
use crate::{RollupTable, limits, semantics, semantics::optimizer::in_lists};

/// Creates the physical plan for a logical plan from [`semantics::plan`], using a fast path if
/// possible.
///
/// # Errors
/// The plan exceeds one of the [`limits`], or any error of [`SessionState::create_physical_plan`].
pub async fn physical_plan(session: &SessionState, plan: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>> {
    limits::check_plan(plan)?;
    let budget = limits::Budget::default();
    let mut plan = limits::guard_calls(semantics::unmarked(plan.clone()), &budget)?;
    let explained = match &mut plan {
        LogicalPlan::Explain(explain) => Some(&mut explain.plan),
        LogicalPlan::Analyze(analyze) => Some(&mut analyze.input),
        query => {
            if let Some(events) = PlayerEvents::of(session, query) {
                return events.read();
            }
            if let Some(rows) = rollup::read(session, query) {
                return rows;
            }
            None
        }
    };
    if let Some(query) = explained
        && let Some(events) = PlayerEvents::of(session, query)
    {
        *query = Arc::new(LogicalPlanBuilder::scan("events", provider_as_source(Arc::new(events)), None)?.build()?);
    }
    let plan = limits::guard_copies(session.optimize(&plan)?, &budget)?;
    let mut session = Cow::Borrowed(session);
    if reads_one_rollup(&plan) {
        // A rollup has one partition, so aggregate there. Repartitioning would add three tasks that each wait for a
        // CPU.
        session.to_mut().config_mut().options_mut().optimizer.repartition_aggregations = false;
    }
    let plan = session.query_planner().create_physical_plan(&plan, session.as_ref()).await?;
    let has_spare_cores = session.config().get_extension::<SpareCores>().is_some();
    Substitutes { budget: &budget, has_spare_cores }.apply(limits::guard_operators(plan, &budget)?)
}

/// Returns whether a plan is a linear chain of operators over one rollup.
fn reads_one_rollup(plan: &LogicalPlan) -> bool {
    match plan.inputs().as_slice() {
        [] => table(plan).is_some_and(|table| table.downcast_ref::<RollupTable>().is_some()),
        [input] => reads_one_rollup(input),
        _ => false,
    }
}

/// Returns the table if `plan` is a table scan, possibly with an alias.
fn table(plan: &LogicalPlan) -> Option<Arc<dyn TableProvider>> {
    let scan = match plan {
        LogicalPlan::SubqueryAlias(alias) => &alias.input,
        scan => scan,
    };
    let LogicalPlan::TableScan(scan) = scan else { return None };
    source_as_provider(&scan.source).ok()
}

/// Returns the first node of `plan` that is not a projection.
fn skip_projections(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(projection) => skip_projections(&projection.input),
        other => other,
    }
}

/// Returns the index of the output column of `plan` that `expr` refers to, or `None` if `expr` is not a column.
pub(crate) fn column_index_in(plan: &LogicalPlan, expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Alias(alias) => column_index_in(plan, &alias.expr),
        other => plan.schema().maybe_index_of_column(other.try_as_col()?),
    }
}

/// Returns the name in the scanned table of output column `index`, or `None` if the column is computed.
fn origin(plan: &LogicalPlan, index: usize) -> Option<&str> {
    match plan {
        LogicalPlan::TableScan(scan) => Some(scan.projected_schema.field(index).name()),
        LogicalPlan::Projection(to) => origin(&to.input, column_index_in(&to.input, to.expr.get(index)?)?),
        other => origin(other.inputs().pop()?, index),
    }
}

/// Returns the value of a literal LIMIT or OFFSET. A bound parameter may have any integer width.
pub(super) fn number(expr: &Expr) -> Option<usize> {
    match expr.as_literal()? {
        ScalarValue::Int16(number) => (*number)?.try_into().ok(),
        ScalarValue::Int32(number) => (*number)?.try_into().ok(),
        ScalarValue::Int64(number) => (*number)?.try_into().ok(),
        _ => None,
    }
}

/// Coerces and simplifies a predicate and splits it into conjuncts. This folds strings and arithmetic into timestamp
/// literals.
fn simplified(session: &SessionState, predicate: &Expr, schema: &DFSchemaRef) -> Option<Vec<Expr>> {
    let context = SimplifyContext::builder()
        .with_schema(schema.clone())
        .with_config_options(session.config_options().clone())
        .with_query_execution_start_time(session.execution_props().query_execution_start_time);
    let simplifier = ExprSimplifier::new(context.build());
    let separated = in_lists::separated(simplifier.coerce(predicate.clone(), schema).ok()?).ok()?;
    let simple = in_lists::rejoined(simplifier.simplify(separated.data).ok()?).ok()?.data;
    Some(split_conjunction(&simple).into_iter().cloned().collect())
}
