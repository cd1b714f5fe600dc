//! Plans `SELECT *` of one wide table or view, with any condition, order and limit, without a projection of all columns.
//!
//! DataFusion's planner compares the text of each selected expression with that of every other, which takes seconds for
//! the columns of a wide game. So the query is planned with the columns that it names, and then gets the full table.

use std::{collections::BTreeSet, sync::Arc};

use arrow::datatypes::Schema;
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    execution::SessionState,
    logical_expr::{
        Filter, Limit, LogicalPlan, LogicalPlanBuilder, LogicalTableSource, Sort, SubqueryAlias, TableSource,
    },
    sql::sqlparser::ast::{Expr, OrderByKind, SelectItem, SetExpr, Statement, Value},
};

use super::{
    Environment, UsedColumns,
    provider::{self, Tables},
};

/// A table with fewer columns is planned as usual.
const COLUMNS_MIN: usize = 8;

/// Returns the untyped plan of such a query. Returns `None` for any other statement, and for an invalid one, so that
/// the regular planner reports the error.
pub(super) fn plan(
    session: &SessionState,
    environment: &Arc<Environment>,
    tables: &Tables,
    statement: &Statement,
) -> Option<LogicalPlan> {
    let (name, full) = tables.iter().next().filter(|_| tables.len() == 1)?;
    let schema = Some(full.schema()).filter(|schema| schema.fields().len() >= COLUMNS_MIN)?;
    let used = UsedColumns::of(&without_wildcard(statement)?, &name.table);
    if used.has_unnamed {
        return None;
    }
    // The first column stays, because `*` needs one.
    let names: BTreeSet<String> = used.names.iter().map(|name| name.to_lowercase()).collect();
    let named = schema.fields()[1..].iter().filter(|field| names.contains(&field.name().to_lowercase()));
    let fields: Vec<_> = schema.fields()[..1].iter().chain(named).cloned().collect();
    let stand_in: Arc<dyn TableSource> = Arc::new(LogicalTableSource::new(Arc::new(Schema::new(fields))));
    let narrow = Tables::from([(name.clone(), stand_in.clone())]);
    let plan = provider::plan(session, environment, narrow, statement.clone()).ok()?;

    // A subquery would keep the narrow table.
    let mut has_subquery = false;
    plan.apply_with_subqueries(|node| {
        has_subquery |= matches!(node, LogicalPlan::Subquery(_));
        Ok(TreeNodeRecursion::Continue)
    })
    .ok()?;
    widened(&plan, &stand_in, full).ok().flatten().filter(|_| !has_subquery)
}

/// Returns the statement with a constant in place of its select list, if that is a plain `*` to which no sort key
/// refers by position.
fn without_wildcard(statement: &Statement) -> Option<Statement> {
    let Statement::Query(query) = statement else { return None };
    let SetExpr::Select(select) = query.body.as_ref() else { return None };
    let [wildcard @ SelectItem::Wildcard(_)] = select.projection.as_slice() else { return None };
    let is_sorted_by_name = query.order_by.as_ref().is_none_or(|order| match &order.kind {
        OrderByKind::Expressions(keys) => {
            keys.iter().all(|key| matches!(key.expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)))
        }
        OrderByKind::All(_) => false,
    });
    if wildcard.to_string() != "*" || !is_sorted_by_name || query.with.is_some() {
        return None;
    }
    let mut query = query.clone();
    let mut select = select.clone();
    select.projection = vec![SelectItem::UnnamedExpr(Expr::value(Value::Null))];
    *query.body = SetExpr::Select(select);
    Some(Statement::Query(query))
}

/// Rebuilds a plan over `full` in place of `stand_in`, if each of its nodes passes on all columns of its input.
fn widened(
    plan: &LogicalPlan,
    stand_in: &Arc<dyn TableSource>,
    full: &Arc<dyn TableSource>,
) -> Result<Option<LogicalPlan>> {
    if let LogicalPlan::TableScan(scan) = plan {
        let widened = || LogicalPlanBuilder::scan(scan.table_name.clone(), full.clone(), None)?.build();
        return Arc::ptr_eq(&scan.source, stand_in).then(widened).transpose();
    }
    let [narrow] = plan.inputs()[..] else { return Ok(None) };
    let Some(input) = widened(narrow, stand_in, full)?.map(Arc::new) else { return Ok(None) };
    Ok(Some(match plan {
        LogicalPlan::Projection(projection) => {
            let columns = narrow.schema().columns();
            let is_identity = projection.expr.iter().map(|expr| expr.try_as_col()).eq(columns.iter().map(Some));
            return Ok(is_identity.then(|| Arc::unwrap_or_clone(input)));
        }
        LogicalPlan::SubqueryAlias(node) => {
            LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(input, node.alias.clone())?)
        }
        LogicalPlan::Filter(node) => LogicalPlan::Filter(Filter::try_new(node.predicate.clone(), input)?),
        LogicalPlan::Sort(node) => LogicalPlan::Sort(Sort { input, ..node.clone() }),
        LogicalPlan::Limit(node) => LogicalPlan::Limit(Limit { input, ..node.clone() }),
        _ => return Ok(None),
    }))
}
