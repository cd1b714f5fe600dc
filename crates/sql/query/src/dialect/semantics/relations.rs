//! Rebuilds an untyped plan from its leaves. Every node keeps the names and the order of its columns.

use std::{collections::HashMap, sync::Arc};

use arrow::datatypes::{Field, Schema};
use datafusion::{
    common::{Column, DFSchema, JoinConstraint, JoinType, NullEquality},
    datasource::{cte_worktable::CteWorkTable, provider_as_source, source_as_provider},
    error::Result,
    logical_expr::{
        Analyze, Distinct, DistinctOn, Explain, Expr, Filter, Join, Limit, LogicalPlan, LogicalPlanBuilder, Projection,
        RecursiveQuery, Sort, SortExpr, SubqueryAlias, TableScan, Union, Unnest, Values, build_join_schema,
    },
};
use galoo_pgtypes::{Type, sqlstate};

use super::{
    Typer,
    coerce::common_or_fail,
    expression::subquery,
    failure,
    grouping::groups_by_key,
    instants,
    output::unmarked,
    overloads::{exactly, unsupported},
    provider::TypedView,
    types::{Relation, Scope, SqlType, Typed},
};
use crate::EventsTable;

/// Gives an expression the name of a column.
pub(super) fn named(expr: Expr, name: &Column) -> Expr {
    let (relation, own) = expr.qualified_name();
    if relation == name.relation && own == name.name {
        expr
    } else {
        expr.alias_qualified(name.relation.clone(), &name.name)
    }
}

pub(super) fn project(input: LogicalPlan, values: Vec<Typed>, names: &[Column]) -> Result<Relation> {
    if values.len() != names.len() {
        return datafusion::common::internal_err!("{} values for {} columns", values.len(), names.len());
    }
    let (exprs, types): (Vec<_>, Vec<_>) =
        values.into_iter().zip(names).map(|(value, name)| (named(value.expr, name), value.ty)).unzip();
    Ok(Relation::new(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?), types))
}

impl Relation {
    /// Returns a relation of `values`, without a projection if they are this relation's columns.
    pub(super) fn project_columns(self, values: Vec<Typed>, names: &[Column]) -> Result<Self> {
        let own = self.plan.schema().columns();
        if own == names && values.iter().map(|value| value.expr.try_as_col()).eq(own.iter().map(Some)) {
            return Ok(Self::new(self.plan, values.into_iter().map(|value| value.ty)));
        }
        project(self.plan, values, names)
    }

    /// Replaces each column with a value of the same name.
    pub(super) fn replace_columns(self, values: Vec<Typed>) -> Result<Self> {
        let names = self.plan.schema().columns();
        self.project_columns(values, &names)
    }

    /// Puts a node with the same columns above this relation.
    fn with_parent(self, node: impl FnOnce(Arc<LogicalPlan>) -> Result<LogicalPlan>) -> Result<Self> {
        Ok(Self { plan: node(Arc::new(self.plan))?, types: self.types })
    }
}

impl Typer<'_> {
    pub(super) fn relation(&self, plan: &LogicalPlan) -> Result<Relation> {
        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan),
            LogicalPlan::Projection(node) => {
                let input = self.relation(&node.input)?;
                let values = self.resolve_expressions(&node.expr, &input.scope())?;
                project(input.plan, values, &node.schema.columns())
            }
            LogicalPlan::Filter(node) => {
                let input = self.relation(&node.input)?;
                let predicate = self.condition(&node.predicate, &input.scope(), "WHERE")?;
                input.with_parent(|input| Filter::try_new(predicate, input).map(LogicalPlan::Filter))
            }
            LogicalPlan::Sort(node) => {
                let input = self.relation(&node.input)?;
                let expr = self.sort_keys(&node.expr, &input.scope())?;
                input.with_parent(|input| Ok(LogicalPlan::Sort(Sort { expr, input, fetch: node.fetch })))
            }
            LogicalPlan::Limit(node) => {
                let count = |count: &Expr| {
                    Ok(Box::new(self.convert(self.expression(count, &Scope::empty())?, &SqlType::of(Type::Int8))?.expr))
                };
                let count = |expr: &Option<Box<Expr>>| -> Result<_> { expr.as_deref().map(count).transpose() };
                let (skip, fetch) = (count(&node.skip)?, count(&node.fetch)?);
                self.relation(&node.input)?.with_parent(|input| Ok(LogicalPlan::Limit(Limit { skip, fetch, input })))
            }
            LogicalPlan::SubqueryAlias(node) => self
                .relation(&node.input)?
                .with_parent(|input| SubqueryAlias::try_new(input, node.alias.clone()).map(LogicalPlan::SubqueryAlias)),
            LogicalPlan::Subquery(node) => {
                let rows = self.relation(&node.subquery)?;
                Ok(Relation { types: rows.types.clone(), plan: LogicalPlan::Subquery(subquery(rows, node)) })
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let input = self.relation(input)?;
                let columns = input.scope().columns();
                if columns.iter().any(groups_by_key) {
                    return self.group(input, columns, Vec::new(), &plan.schema().columns());
                }
                input.with_parent(|input| Ok(LogicalPlan::Distinct(Distinct::All(input))))
            }
            LogicalPlan::Distinct(Distinct::On(node)) => self.distinct_on(node),
            LogicalPlan::Aggregate(node) => self.aggregation(node),
            LogicalPlan::Window(node) => self.windows(node),
            LogicalPlan::Join(node) => self.join(node),
            LogicalPlan::Union(node) => self.union(node),
            LogicalPlan::Values(node) => self.values(node),
            LogicalPlan::Unnest(node) => self.unnest(node),
            LogicalPlan::RecursiveQuery(node) => self.recursion(node),
            LogicalPlan::Explain(node) => {
                let (plan, stringified_plans) = (Arc::new(self.relation(&node.plan)?.plan), Vec::new());
                Ok(Relation::new(LogicalPlan::Explain(Explain { plan, stringified_plans, ..node.clone() }), []))
            }
            LogicalPlan::Analyze(node) => {
                let input = Arc::new(self.relation(&node.input)?.plan);
                Ok(Relation::new(LogicalPlan::Analyze(Analyze { input, ..node.clone() }), []))
            }
            LogicalPlan::EmptyRelation(_) => Ok(Relation::new(plan.clone(), [])),
            _ => Err(unsupported("this kind of statement")),
        }
    }

    fn resolve_expressions(&self, exprs: &[Expr], scope: &Scope) -> Result<Vec<Typed>> {
        exprs.iter().map(|expr| self.resolve_untyped(self.expression(expr, scope)?)).collect()
    }

    fn scan(&self, scan: &TableScan) -> Result<Relation> {
        let name = &scan.table_name;
        let mut rows = Relation::new(LogicalPlan::TableScan(scan.clone()), []);
        let table = source_as_provider(&scan.source).ok();
        let view = TypedView::of(scan.source.as_ref());
        if let Some(TypedView(plan)) = view {
            rows.plan =
                LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(unmarked(plan.clone())), name.clone())?);
        }
        if table.as_ref().is_some_and(|table| table.downcast_ref::<CteWorkTable>().is_some())
            && let Some((own, scope)) = self.recursive.borrow().iter().rev().find(|(own, _)| own == name.table())
        {
            let fields =
                scope.schema.fields().iter().map(|field| Field::new(field.name(), field.data_type().clone(), true));
            let table = CteWorkTable::new(own, Arc::new(Schema::new(fields.collect::<Vec<_>>())));
            let plan = LogicalPlanBuilder::scan(name.clone(), provider_as_source(Arc::new(table)), None)?.build()?;
            return Ok(Relation::new(plan, scope.types.iter().cloned()));
        }
        if let Some(table) = &table {
            let fields = scan.projected_schema.fields().iter().zip(rows.types.iter());
            let typed =
                fields.map(|(field, ty)| match instants::is_instant(table.as_ref(), field, self.has_zoned_times) {
                    true => SqlType::new(Type::TimestampTz, ty.arrow.clone()),
                    false => ty.clone(),
                });
            rows.types = typed.collect();
        }
        // With AS OF, the events are a view.
        if table.is_some_and(|table| table.downcast_ref::<EventsTable>().is_some())
            || view.is_some() && matches!(name.table(), "events" | crate::tables::game::TIED_EVENTS)
        {
            let mut types = rows.types.to_vec();
            if let Some(properties) = scan.projected_schema.index_of_column_by_name(None, "properties") {
                types[properties] =
                    SqlType { sql: Some(Type::Jsonb), is_sent_as_text: true, ..types[properties].clone() };
            }
            rows.types = types.into();
        }
        Ok(rows)
    }

    fn distinct_on(&self, node: &DistinctOn) -> Result<Relation> {
        let input = self.relation(&node.input)?;
        let scope = input.scope();
        let keys = node.on_expr.iter().map(|key| self.peer_key(key, &scope));
        let sort_key = |key: &SortExpr| Ok(key.with_expr(self.peer_key(&key.expr, &scope)?));
        let order = node.sort_expr.as_ref().map(|keys| keys.iter().map(sort_key).collect::<Result<_>>()).transpose()?;
        let values = self.resolve_expressions(&node.select_expr, &scope)?.into_iter().zip(node.schema.columns());
        let (exprs, types): (Vec<_>, Vec<_>) = values.map(|(value, name)| (named(value.expr, &name), value.ty)).unzip();
        let node = DistinctOn::try_new(keys.collect::<Result<_>>()?, exprs, order, Arc::new(input.plan))?;
        Ok(Relation::new(LogicalPlan::Distinct(Distinct::On(node)), types))
    }

    fn join(&self, node: &Join) -> Result<Relation> {
        let mut left = self.relation(&node.left)?;
        let right = self.nested(&node.right, &left.scope())?;
        // INTERSECT and EXCEPT return the common type of their inputs.
        if node.null_equality == NullEquality::NullEqualsNull && left.types.len() == right.types.len() {
            let common = |(left_type, right_type)| common_or_fail("INTERSECT or EXCEPT", &[left_type, right_type]);
            let types = left.types.iter().zip(right.types.iter()).map(common).collect::<Result<Vec<_>>>()?;
            left = self.widened(left, &types)?;
        }
        let mut on = Vec::new();
        for (left_key, right_key) in &node.on {
            let keys = vec![self.expression(left_key, &left.scope())?, self.expression(right_key, &right.scope())?];
            let [left_key, right_key] = exactly("=", self.comparable(keys)?)?;
            on.push((left_key.expr, right_key.expr));
        }
        let (left_schema, right_schema) = (left.plan.schema(), right.plan.schema());
        let types: Arc<[SqlType]> = left.types.iter().chain(right.types.iter()).cloned().collect();
        let filter = match &node.filter {
            Some(filter) => {
                let both = Scope { schema: Arc::new(left_schema.join(right_schema)?), types: types.clone() };
                Some(self.condition(filter, &both, "JOIN/ON")?)
            }
            None => None,
        };
        let schema = Arc::new(build_join_schema(left_schema, right_schema, &node.join_type)?);
        let is_right_only = matches!(node.join_type, JoinType::RightSemi | JoinType::RightAnti);
        let types = if is_right_only { right.types } else { types };
        let join_constraint = if on == node.on { node.join_constraint } else { JoinConstraint::On };
        let (left, right) = (Arc::new(left.plan), Arc::new(right.plan));
        let join = Join { left, right, on, filter, schema, join_constraint, ..node.clone() };
        Ok(Relation::new(LogicalPlan::Join(join), types.iter().cloned()))
    }

    fn union(&self, node: &Union) -> Result<Relation> {
        let inputs = node.inputs.iter().map(|input| self.relation(input)).collect::<Result<Vec<_>>>()?;
        let column =
            |index: usize| common_or_fail("UNION", &inputs.iter().map(|input| &input.types[index]).collect::<Vec<_>>());
        let types = (0..node.schema.fields().len()).map(column).collect::<Result<Vec<_>>>()?;
        let inputs = inputs.into_iter().map(|input| Ok(Arc::new(self.widened(input, &types)?.plan)));
        let union = Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?;
        let rows = Relation::new(LogicalPlan::Union(union), types);
        let columns = rows.scope().columns();
        rows.project_columns(columns, &node.schema.columns())
    }

    fn widened(&self, rows: Relation, types: &[SqlType]) -> Result<Relation> {
        let values = rows.scope().columns().into_iter().zip(types).map(|(value, ty)| self.widen(value, ty));
        rows.replace_columns(values.collect::<Result<_>>()?)
    }

    fn values(&self, node: &Values) -> Result<Relation> {
        let (scope, mut values) = (Scope::empty(), vec![Vec::new(); node.values.len()]);
        let (mut fields, mut types) = (Vec::new(), Vec::new());
        for (index, field) in node.schema.fields().iter().enumerate() {
            let cells =
                node.values.iter().map(|row| self.expression(&row[index], &scope)).collect::<Result<Vec<_>>>()?;
            // A column of strings can still become another type, as INSERT needs.
            let is_unknown = cells.iter().all(|cell| cell.ty.is_unknown);
            let (cells, ty) = self.unify("VALUES", cells)?;
            values.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell.expr));
            fields.push(Field::new(field.name(), ty.arrow.clone(), true));
            types.push(SqlType { is_unknown, ..ty });
        }
        let schema = Arc::new(DFSchema::from_unqualified_fields(fields.into(), HashMap::new())?);
        Ok(Relation::new(LogicalPlan::Values(Values { schema, values }), types))
    }

    fn unnest(&self, node: &Unnest) -> Result<Relation> {
        let Relation { plan, types } = self.relation(&node.input)?;
        let plan = LogicalPlanBuilder::from(plan)
            .unnest_columns_with_options(node.exec_columns.clone(), node.options.clone())?
            .build()?;
        let LogicalPlan::Unnest(unnest) = &plan else { return Ok(Relation::new(plan, [])) };
        let outputs = unnest.dependency_indices.iter().zip(unnest.schema.fields()).map(|(source, field)| {
            let ty = &types[*source];
            if ty.arrow == *field.data_type() {
                ty.clone()
            } else {
                ty.element().unwrap_or_else(|| SqlType::of_field(field))
            }
        });
        let outputs: Vec<_> = outputs.collect();
        Ok(Relation::new(plan, outputs))
    }

    fn recursion(&self, node: &RecursiveQuery) -> Result<Relation> {
        let first = self.relation(&node.static_term)?;
        // Later rows may have more fractional digits, or need a finer representation.
        let general = |ty: &SqlType| match ty.sql {
            Some(Type::Numeric) if ty.is_decimal() => SqlType::decimal(None),
            Some(Type::Numeric) => SqlType::inexact(None),
            Some(sql @ (Type::Interval | Type::Timestamp | Type::Text)) => SqlType::of(sql),
            Some(sql) if ty.is_instant() => SqlType::of(sql),
            _ => SqlType { is_unknown: false, ..ty.clone() },
        };
        let types: Vec<SqlType> = first.types.iter().map(general).collect();
        let first = self.widened(first, &types)?;
        self.recursive.borrow_mut().push((node.name.clone(), first.scope()));
        let rest = self.relation(&node.recursive_term);
        self.recursive.borrow_mut().pop();
        let rest = rest?;
        let mut pairs = (1..).zip(types.iter().zip(rest.types.iter()));
        if let Some((number, (ty, later))) = pairs
            .find(|(_, (ty, later))| ty.arrow.is_integer() && later.arrow.is_numeric() && !later.arrow.is_integer())
        {
            let message = format!(
                "recursive query \"{}\" column {number} has type {ty} in non-recursive term but type {later} overall",
                node.name
            );
            return Err(failure(sqlstate::DATATYPE_MISMATCH, message));
        }
        let (first, rest) = (Arc::new(first.plan), Arc::new(self.widened(rest, &types)?.plan));
        Ok(Relation::new(
            LogicalPlan::RecursiveQuery(RecursiveQuery::try_new(node.name.clone(), first, rest, node.is_distinct)?),
            types,
        ))
    }
}
