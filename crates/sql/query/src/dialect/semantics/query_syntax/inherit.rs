//! Carries the order of a sorted subquery into the query that reads it.
//!
//! PostgreSQL delivers the rows of such a subquery in order, and `array_agg(x) FROM (... ORDER BY y)` relies on that.
//! DataFusion drops the sort, so it is repeated wherever the order is visible.

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        Distinct, Expr, FunctionArgumentClause, FunctionArguments, OrderByExpr, Select, SelectItem, WindowType,
    },
};

use super::{
    build::{self, Builder},
    scope::Scope,
    set_functions, tree,
};

const AGGREGATES: [&str; 6] =
    ["array_agg", "string_agg", "json_agg", "jsonb_agg", "json_object_agg", "jsonb_object_agg"];
const WINDOW_FUNCTIONS: [&str; 4] = ["row_number", "lag", "lead", "ntile"];

/// Whether a `SELECT` returns its input rows in their order.
pub(super) fn keeps_order(select: &Select) -> bool {
    matches!(select.distinct, None | Some(Distinct::All))
        && !tree::is_grouped(select)
        && !tree::contains(&select.projection, set_functions::returns_set)
}

/// Whether the values in a select list depend on the order of the input rows.
pub(super) fn depends_on_order(select: &Select) -> bool {
    let is_grouped = tree::is_grouped(select);
    tree::contains(&select.projection, |expr| is_unordered(expr, is_grouped))
}

fn is_unordered(expr: &Expr, is_grouped: bool) -> bool {
    let Expr::Function(function) = expr else { return false };
    match (&function.over, &function.args) {
        (None, FunctionArguments::List(list)) => {
            tree::is_call(expr, &AGGREGATES)
                && list.duplicate_treatment.is_none()
                && list.clauses.is_empty()
                && function.within_group.is_empty()
        }
        (Some(WindowType::WindowSpec(window)), _) => {
            !is_grouped && window.order_by.is_empty() && tree::is_call(expr, &WINDOW_FUNCTIONS)
        }
        _ => false,
    }
}

/// Orders the calls in the select list as the only table is sorted. Returns the keys for the `SELECT` itself.
pub(super) fn apply(select: &mut Select, scope: &Scope, build: &Builder) -> Result<Vec<OrderByExpr>> {
    let Some(relation) = scope.single().filter(|relation| !relation.columns.order.is_empty()) else {
        return Ok(Vec::new());
    };
    let table = relation.name();
    let column = |name: &str| table.as_ref().map_or_else(|| build::column(name), |table| build::qualified(table, name));
    let keys: Vec<OrderByExpr> =
        relation.columns.order.iter().map(|(name, options)| build::sort_key(column(name), *options)).collect();
    let is_grouped = tree::is_grouped(select);
    tree::walk(&mut select.projection, |expr| {
        if is_unordered(expr, is_grouped)
            && let Expr::Function(function) = expr
        {
            let keys = keys.iter().map(|key| build.copy(key)).collect::<Result<Vec<_>>>()?;
            match (&mut function.over, &mut function.args) {
                (Some(WindowType::WindowSpec(window)), _) => window.order_by = keys,
                (_, FunctionArguments::List(list)) => list.clauses.push(FunctionArgumentClause::OrderBy(keys)),
                _ => {}
            }
        }
        Ok(true)
    })?;
    // Without a qualifier, a key would refer to an output column of the same name.
    let hides_key = |item: &SelectItem| {
        let name = tree::output_name(item);
        !tree::is_plain(item) && relation.columns.order.iter().any(|(key, _)| Some(key) == name.as_ref())
    };
    Ok(if table.is_none() && select.projection.iter().any(hides_key) { Vec::new() } else { keys })
}
