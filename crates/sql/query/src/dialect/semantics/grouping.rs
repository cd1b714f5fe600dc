//! Types the plan nodes that call aggregate and window functions.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TreeNode},
    },
    error::Result,
    functions_aggregate::first_last::first_value_udaf,
    logical_expr::{
        Aggregate, Expr, LogicalPlan, Window,
        utils::{find_aggregate_exprs, find_window_exprs, grouping_set_to_exprlist},
    },
};

use super::{
    Typer,
    relations::{named, project},
    types::{Relation, Typed},
};

/// Returns whether values that PostgreSQL groups together can differ, as `24 hours` and `1 day` do.
pub(super) fn groups_by_key(value: &Typed) -> bool {
    matches!(value.ty.arrow, DataType::Interval(_))
}

impl Typer<'_> {
    pub(super) fn aggregation(&self, node: &Aggregate) -> Result<Relation> {
        let input = self.relation(&node.input)?;
        let names = node.schema.columns();
        if !matches!(node.group_expr.as_slice(), [Expr::GroupingSet(_)]) {
            let scope = input.scope();
            // A repeated key has one column.
            let keys = grouping_set_to_exprlist(&node.group_expr)?.into_iter();
            let groups = keys.map(|key| self.expression(key, &scope)).collect::<Result<_>>()?;
            let calls = self.expressions(&node.aggr_expr, &scope)?;
            return self.group(input, groups, calls, &names);
        }
        // The members of grouping sets cannot have aliases, so they become columns first.
        let scope = input.scope();
        let members = grouping_set_to_exprlist(&node.group_expr)?;
        let computed: Vec<(&Expr, &Column)> =
            members.into_iter().zip(&names).filter(|(member, _)| !matches!(member, Expr::Column(_))).collect();
        let (mut values, mut columns) = (scope.columns(), scope.schema.columns());
        for (member, name) in &computed {
            values.push(self.resolve_untyped(self.expression(member, &scope)?)?);
            columns.push((*name).clone());
        }
        let input = if computed.is_empty() { input } else { project(input.plan, values, &columns)? };
        let substitute = |parent: &Expr| {
            let column = |child: Expr| match computed.iter().find(|(member, _)| **member == child) {
                Some((_, name)) => Ok(Transformed::yes(Expr::Column((*name).clone()))),
                None => Ok(Transformed::no(child)),
            };
            parent.clone().map_children(column).map(|parent| parent.data)
        };
        let (sets, scope) = (substitute(&node.group_expr[0])?, input.scope());
        let members: Vec<Expr> = grouping_set_to_exprlist(std::slice::from_ref(&sets))?.into_iter().cloned().collect();
        let mut outputs = self.expressions(&members, &scope)?;
        let id = Column::from_name(Aggregate::INTERNAL_GROUPING_ID);
        let id_type = node.schema.field(outputs.len()).data_type().clone();
        outputs.push(Typed::new(Expr::Column(id), super::types::SqlType::of_arrow(id_type)));
        for call in &node.aggr_expr {
            let is_grouping = matches!(call, Expr::AggregateFunction(call) if call.func.name() == "grouping");
            outputs.push(self.expression(&if is_grouping { substitute(call)? } else { call.clone() }, &scope)?);
        }
        let (calls, outputs) = extract(outputs, &names, |expr| find_aggregate_exprs([expr]))?;
        let plan = Aggregate::try_new(Arc::new(input.plan), vec![sets], calls)?;
        let rows = Relation::new(LogicalPlan::Aggregate(plan), []);
        if outputs.iter().all(|output| output.expr.try_as_col().is_some()) {
            return rows.project_columns(outputs, &names);
        }
        // DataFusion removes its own column when it resolves `grouping`.
        let shown = outputs.into_iter().zip(names).filter(|(_, name)| name.name != Aggregate::INTERNAL_GROUPING_ID);
        let (outputs, names): (Vec<_>, Vec<_>) = shown.unzip();
        project(rows.plan, outputs, &names)
    }

    /// Aggregates `input`. The result has a column for each group and call, with the given names.
    pub(super) fn group(
        &self,
        input: Relation,
        groups: Vec<Typed>,
        calls: Vec<Typed>,
        names: &[Column],
    ) -> Result<Relation> {
        let (mut keys, mut outputs) = (Vec::new(), Vec::new());
        for (group, name) in groups.into_iter().zip(names) {
            let group = self.resolve_untyped(group)?;
            if groups_by_key(&group) {
                keys.push(self.sort_key(group.clone())?.expr.alias(format!("key of {}", name.flat_name())));
                outputs.push(Typed::new(first_value_udaf().call(vec![group.expr]), group.ty));
            } else {
                keys.push(named(group.expr, name));
                outputs.push(Typed::new(Expr::Column(name.clone()), group.ty));
            }
        }
        outputs.extend(calls);
        if outputs.len() != names.len() {
            return datafusion::common::internal_err!("{} aggregates for {} columns", outputs.len(), names.len());
        }
        let (calls, outputs) = extract(outputs, names, |expr| find_aggregate_exprs([expr]))?;
        Relation::new(LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input.plan), keys, calls)?), [])
            .project_columns(outputs, names)
    }

    pub(super) fn windows(&self, node: &Window) -> Result<Relation> {
        let (input, names) = (self.relation(&node.input)?, node.schema.columns());
        let scope = input.scope();
        let outputs = scope.columns().into_iter().chain(self.expressions(&node.window_expr, &scope)?).collect();
        let (calls, outputs) = extract(outputs, &names, |expr| find_window_exprs([expr]))?;
        Relation::new(LogicalPlan::Window(Window::try_new(calls, Arc::new(input.plan))?), [])
            .project_columns(outputs, &names)
    }
}

/// Replaces the calls that `find` returns in each output with columns. Returns the calls and the new outputs.
fn extract(
    outputs: Vec<Typed>,
    names: &[Column],
    find: impl Fn(&Expr) -> Vec<Expr>,
) -> Result<(Vec<Expr>, Vec<Typed>)> {
    let mut calls = Vec::new();
    let mut rest = Vec::new();
    // A rewritten call can contain another output's call, and DataFusion cannot plan a window that has both.
    let mut extracted: Vec<(Expr, Column)> = Vec::new();
    for (Typed { mut expr, ty, .. }, name) in outputs.into_iter().zip(names) {
        for (index, call) in find(&expr).into_iter().enumerate() {
            let earlier = extracted.iter().find(|(other, _)| *other == call).map(|(_, column)| column.clone());
            let column = match index {
                _ if let Some(column) = &earlier => column.clone(),
                0 if call == expr => name.clone(),
                0 => Column::from_name(format!("part of {}", name.flat_name())),
                _ => Column::from_name(format!("part {} of {}", index + 1, name.flat_name())),
            };
            let replace = |part: Expr| {
                Ok(if part == call { Transformed::yes(Expr::Column(column.clone())) } else { Transformed::no(part) })
            };
            expr = expr.transform_down(replace)?.data;
            if earlier.is_none() {
                if matches!(call, Expr::WindowFunction(_)) && !call.is_volatile() {
                    extracted.push((call.clone(), column.clone()));
                }
                calls.push(named(call, &column));
            }
        }
        rest.push(Typed::new(expr, ty));
    }
    Ok((calls, rest))
}
