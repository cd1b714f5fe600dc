//! Queries that a table answers as it lies, past the optimizer: to plan them takes longer than to answer.
//!
//! Those are the first or last events of one [`player`], and the rows of a [`rollup`] in its own order. Each is recognised in the plan as it was
//! written; whatever is not exactly of its shape is planned as usual.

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
use crate::RollupTable;

/// Makes what runs a statement, of the plan that [`SessionState::statement_to_plan`] gave.
///
/// # Errors
/// Those of [`SessionState::create_physical_plan`].
pub async fn physical_plan(session: &SessionState, plan: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>> {
    let mut plan = plan.clone();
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
    let plan = session.optimize(&plan)?;
    let mut session = Cow::Borrowed(session);
    if reads_one_rollup(&plan) {
        // Its rows come in one partition, and are aggregated there: to spread what is left takes three more tasks, which wait for a processor each.
        session.to_mut().config_mut().options_mut().optimizer.repartition_aggregations = false;
    }
    session.query_planner().create_physical_plan(&plan, session.as_ref()).await
}

/// Whether a plan is one chain of steps over a rollup.
fn reads_one_rollup(plan: &LogicalPlan) -> bool {
    match plan.inputs().as_slice() {
        [] => table(plan).is_some_and(|table| table.downcast_ref::<RollupTable>().is_some()),
        [input] => reads_one_rollup(input),
        _ => false,
    }
}

/// The table that a plan is, perhaps under another name.
fn table(plan: &LogicalPlan) -> Option<Arc<dyn TableProvider>> {
    let scan = match plan {
        LogicalPlan::SubqueryAlias(alias) => &alias.input,
        scan => scan,
    };
    let LogicalPlan::TableScan(scan) = scan else { return None };
    source_as_provider(&scan.source).ok()
}

/// What is below the nodes that only choose, compute and name columns.
fn below_names(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(projection) => below_names(&projection.input),
        other => other,
    }
}

/// Which of a plan's columns an expression over it is.
pub(crate) fn column_index_in(plan: &LogicalPlan, expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Alias(alias) => column_index_in(plan, &alias.expr),
        other => plan.schema().maybe_index_of_column(other.try_as_col()?),
    }
}

/// The name that a column of such a query has in its table; `None` if it is computed.
fn origin(plan: &LogicalPlan, place: usize) -> Option<&str> {
    match plan {
        LogicalPlan::TableScan(scan) => Some(scan.projected_schema.field(place).name()),
        LogicalPlan::Projection(to) => origin(&to.input, column_index_in(&to.input, to.expr.get(place)?)?),
        other => origin(other.inputs().pop()?, place),
    }
}

/// The number of a LIMIT or an OFFSET; a parameter may be of any width.
fn number(expr: &Expr) -> Option<usize> {
    match expr.as_literal()? {
        ScalarValue::Int16(number) => (*number)?.try_into().ok(),
        ScalarValue::Int32(number) => (*number)?.try_into().ok(),
        ScalarValue::Int64(number) => (*number)?.try_into().ok(),
        _ => None,
    }
}

/// The filters that a predicate comes to: times are texts or sums until then.
fn simplified(session: &SessionState, predicate: &Expr, schema: &DFSchemaRef) -> Option<Vec<Expr>> {
    let context = SimplifyContext::builder()
        .with_schema(schema.clone())
        .with_config_options(session.config_options().clone())
        .with_query_execution_start_time(session.execution_props().query_execution_start_time);
    let simplifier = ExprSimplifier::new(context.build());
    let simple = simplifier.simplify(simplifier.coerce(predicate.clone(), schema).ok()?).ok()?;
    Some(split_conjunction(&simple).into_iter().cloned().collect())
}
