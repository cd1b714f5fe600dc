//! Inspects and traverses syntax trees. The traversals stay within one query level: they skip subqueries.

use std::{fmt::Display, ops::ControlFlow};

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{
        Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, ObjectName, Query, Select,
        SelectItem, Value, Visitor, VisitorMut,
    },
};
use galoo_pgtypes::sqlstate;

use super::default_name;
use crate::{
    dialect::syntax::spelled,
    limits::TOO_COMPLEX,
    visit::{SyntaxNode, visit_tree, visit_tree_mut},
};

/// The aggregate functions, apart from the families that [`is_aggregate`] recognizes by prefix or suffix.
const AGGREGATES: &str = "any_value arbitrary avg bit_and bit_or bit_xor bool_and bool_or corr count count_if every \
    first first_value grouping histogram last last_value max max_by mean median min min_by mode nth_value \
    quantile_cont sum var variance";
const AGGREGATE_PREFIXES: [&str; 6] = ["approx_", "covar_", "percentile_", "regr_", "stddev", "var_"];

pub(super) fn error(code: &'static str, message: impl Into<String>) -> DataFusionError {
    DataFusionError::External(Box::new(galoo_pgtypes::Error::new(code, message)))
}

pub(super) fn unsupported(feature: impl Display) -> DataFusionError {
    DataFusionError::External(Box::new(galoo_pgtypes::Error::unsupported(feature)))
}

/// Fails if `count` exceeds `max`. `subject` is a plural noun phrase.
pub(super) fn at_most(count: usize, max: usize, subject: &str) -> Result<()> {
    if count <= max {
        Ok(())
    } else {
        Err(error(sqlstate::STATEMENT_TOO_COMPLEX, format!("{TOO_COMPLEX}: it has more than {max} {subject}")))
    }
}

pub(super) fn flow(result: Result<()>) -> ControlFlow<DataFusionError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

pub(super) fn result(flow: ControlFlow<DataFusionError>) -> Result<()> {
    flow.break_value().map_or(Ok(()), Err)
}

/// Calls `visit` on each expression, parents first. `visit` returns whether to continue with the children.
pub(super) fn walk(node: &mut impl SyntaxNode, visit: impl FnMut(&mut Expr) -> Result<bool>) -> Result<()> {
    result(visit_tree_mut(node, &mut Walk { visit, skipped: 0 }))
}

/// Calls `visit` on each expression.
pub(super) fn inspect(node: &impl SyntaxNode, visit: impl FnMut(&Expr)) {
    let _ = visit_tree(node, &mut Walk { visit, skipped: 0 });
}

pub(super) fn contains(node: &impl SyntaxNode, test: impl Fn(&Expr) -> bool) -> bool {
    let mut is_found = false;
    inspect(node, |expr| is_found = is_found || test(expr));
    is_found
}

struct Walk<F> {
    visit: F,
    /// The depth within a skipped subtree, or 0.
    skipped: usize,
}

impl<F: FnMut(&mut Expr) -> Result<bool>> VisitorMut for Walk<F> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.skipped += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.skipped -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        let descends = if self.skipped == 0 { (self.visit)(expr) } else { Ok(false) };
        flow(descends.map(|descends| self.skipped += usize::from(!descends)))
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<Self::Break> {
        self.skipped = self.skipped.saturating_sub(1);
        ControlFlow::Continue(())
    }
}

impl<F: FnMut(&Expr)> Visitor for Walk<F> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.skipped += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.skipped -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if self.skipped == 0 {
            (self.visit)(expr);
        }
        ControlFlow::Continue(())
    }
}

/// Removes the parentheses around an expression.
pub(super) fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

pub(super) fn last_name(name: &ObjectName) -> Option<String> {
    name.0.last()?.as_ident().map(spelled)
}

/// Returns the name of an unqualified column reference.
pub(super) fn identifier(expr: &Expr) -> Option<String> {
    if let Expr::Identifier(name) = bare(expr) { Some(spelled(name)) } else { None }
}

/// Returns the table, if given, and the name of a column reference.
pub(super) fn column(expr: &Expr) -> Option<(Option<String>, String)> {
    match bare(expr) {
        Expr::Identifier(name) => Some((None, spelled(name))),
        Expr::CompoundIdentifier(parts) => match parts.as_slice() {
            [.., table, name] => Some((Some(spelled(table)), spelled(name))),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the value of an unsigned integer literal.
pub(super) fn ordinal(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = bare(expr) else { return None };
    if let Value::Number(digits, _) = &value.value { digits.parse().ok() } else { None }
}

/// Whether two expressions are written alike, or are references to one column.
pub(super) fn same(left: &Expr, right: &Expr) -> bool {
    match (column(left), column(right)) {
        (Some(left), Some(right)) => left.1 == right.1 && (left.0.is_none() || right.0.is_none() || left.0 == right.0),
        _ => bare(left) == bare(right),
    }
}

pub(super) fn function_name(expr: &Expr) -> Option<String> {
    if let Expr::Function(function) = expr { last_name(&function.name) } else { None }
}

pub(super) fn is_call(expr: &Expr, names: &[&str]) -> bool {
    function_name(expr).is_some_and(|name| names.contains(&name.as_str()))
}

pub(super) fn arguments(function: &Function) -> &[FunctionArg] {
    match &function.args {
        FunctionArguments::List(list) => &list.args,
        FunctionArguments::None | FunctionArguments::Subquery(_) => &[],
    }
}

/// Returns the value of a positional argument.
pub(super) fn positional(argument: &FunctionArg) -> Option<&Expr> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument { Some(expr) } else { None }
}

pub(super) fn is_window(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if function.over.is_some())
}

pub(super) fn is_aggregate(expr: &Expr) -> bool {
    let (Expr::Function(function), Some(name)) = (expr, function_name(expr)) else { return false };
    function.over.is_none()
        && (function.filter.is_some()
            || !function.within_group.is_empty()
            || name.ends_with("_agg")
            || AGGREGATE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || AGGREGATES.split(' ').any(|aggregate| aggregate == name))
}

pub(super) fn is_grouped(select: &Select) -> bool {
    !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
        || select.having.is_some()
        || contains(&select.projection, is_aggregate)
}

/// Returns the expression of a select item, or `None` for a wildcard.
pub(super) fn item_expr(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// Returns the name on which DataFusion and PostgreSQL agree: the alias, or the name of a plain column.
pub(super) fn item_name(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(spelled(alias)),
        SelectItem::UnnamedExpr(expr) => column(expr).map(|(_, name)| name),
        _ => None,
    }
}

/// Returns PostgreSQL's name for a select item, or `None` for a wildcard.
pub(super) fn output_name(item: &SelectItem) -> Option<String> {
    let expr = item_expr(item)?;
    Some(item_name(item).or_else(|| default_name(expr)).unwrap_or_else(|| "?column?".to_owned()))
}

/// Whether a select item is a column under its own name.
pub(super) fn is_plain(item: &SelectItem) -> bool {
    item_expr(item).and_then(column).is_some_and(|(_, name)| Some(name) == item_name(item))
}

/// Returns the expression that an ordinal refers to, unless a wildcard hides the position.
pub(super) fn item_at<'a>(items: &'a [SelectItem], position: &Expr) -> Option<&'a Expr> {
    let (item, before) = items.get(..ordinal(position)?)?.split_last()?;
    item_expr(item).filter(|_| before.iter().all(|item| item_expr(item).is_some()))
}
