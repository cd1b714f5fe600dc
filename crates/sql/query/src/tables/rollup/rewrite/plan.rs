//! Builds the rewritten plan, which combines a rollup's buckets with the events at the edges of the time range.

use std::{ops::Range, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        Column, ScalarValue,
        tree_node::{Transformed, TreeNode},
    },
    datasource::provider_as_source,
    error::Result,
    functions_aggregate::expr_fn::{count, max, min},
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, lit, utils::conjunction, when},
};
use galoo_storage::rollup::{Accuracy, Aggregate, definition::versions::RollupVersions};

use super::{AggregateQuery, GroupKey, RollupMatch, sketches};
use crate::rollup::{RollupTable, aggregate_type, analyze::unaliased};

// Internal column names, chosen to be unlikely to collide with a property.
pub(super) const BUCKET: &str = "bucket #";

pub(super) fn group_name(index: usize) -> String {
    format!("group #{}", index + 1)
}

pub(super) fn part_name(index: usize) -> String {
    format!("part #{}", index + 1)
}

pub(super) fn column(name: impl Into<String>) -> Expr {
    Expr::Column(Column::from_name(name))
}

fn sum(value: Expr) -> Expr {
    crate::semantics::aggregates::checked_sum().call(vec![value])
}

fn time(at_ms: i64) -> Expr {
    lit(ScalarValue::TimestampMillisecond(Some(at_ms), None))
}

/// Returns the mergeable parts of an aggregate, or `None` if it cannot be merged across buckets and groups.
pub(super) fn parts(aggregate: &Aggregate) -> Option<Vec<Aggregate>> {
    match aggregate {
        Aggregate::Avg(operand) => {
            Some(vec![Aggregate::Total(operand.clone()), Aggregate::Count(Some(operand.clone()))])
        }
        Aggregate::First(..) | Aggregate::Last(..) => None,
        // The sets of players have no size limit, so they do not leave the rollup's read.
        Aggregate::DistinctPlayers(Accuracy::Exact) => None,
        _ => Some(vec![aggregate.clone()]),
    }
}

impl AggregateQuery<'_> {
    /// Builds an equivalent plan that reads the rollup instead of the events that it contains.
    pub(super) fn plan(&self, matched: &RollupMatch) -> Result<LogicalPlan> {
        let mut all = self.rollup_rows(matched)?;
        let (queried, covered) = (&self.time_ms, &matched.buckets_ms);
        for edge_ms in [queried.start..covered.start, covered.end..queried.end] {
            if matched.edges.is_none() && !edge_ms.is_empty() {
                all = all.union(self.raw_rows(matched, &edge_ms)?)?;
            }
        }
        let groups: Vec<Expr> = (0..self.groups.len()).map(|index| column(group_name(index))).collect();
        let mut aggregates: Vec<Expr> = Vec::new();
        if matched.has_same_grouping {
            aggregates.extend((0..self.aggregates.len()).map(|index| column(part_name(index))));
        } else {
            let merged = matched.definition.aggregates.iter().enumerate().map(|(index, part)| {
                let part_of = column(part_name(index));
                match part {
                    Aggregate::Min(_) => min(part_of),
                    Aggregate::Max(_) => max(part_of),
                    _ => sketches::merged(part, &part_of).unwrap_or_else(|| sum(part_of)),
                }
            });
            all = all.aggregate(groups.clone(), merged.collect::<Vec<_>>())?;
            let merged = all.schema().columns().into_iter().skip(groups.len()).map(Expr::Column);
            let mut merged = merged.collect::<Vec<_>>().into_iter();
            for aggregate in &self.aggregates {
                let Some(first) = merged.next() else { break };
                aggregates.push(match (aggregate, merged.as_slice().first()) {
                    (Aggregate::Avg(_), Some(count)) => {
                        let count = cast(count.clone(), DataType::Float64);
                        merged.next();
                        first / count
                    }
                    // Without GROUP BY there is a row even for empty input. Parent plans assume that a count is not
                    // nullable, and DataFusion infers that for this form of CASE.
                    (Aggregate::Count(_) | Aggregate::DistinctPlayers(_) | Aggregate::DistinctValues(_), _) => {
                        when(first.clone().is_not_null(), first).otherwise(lit(0_i64))?
                    }
                    _ => first,
                });
            }
        }
        let schema = &self.aggregate.schema;
        let shown = groups.into_iter().chain(aggregates).zip(schema.iter()).map(|(expr, (relation, field))| {
            cast(expr, field.data_type().clone()).alias_qualified(relation.cloned(), field.name())
        });
        all.project(shown.collect::<Vec<_>>())?.build()
    }

    fn rollup_rows(&self, matched: &RollupMatch) -> Result<LogicalPlanBuilder> {
        let RollupMatch { definition, tier, buckets_ms, edges, filters, .. } = matched;
        let (views, cache) = (self.events.views.clone(), self.events.cache.clone());
        let rollup = RollupVersions { newest: definition.clone(), earlier: Vec::new() };
        let table = RollupTable::new(views, rollup, *tier, cache);
        let table = if matched.has_same_grouping { table } else { table.with_sketches() };
        let (table, buckets_ms) = match edges {
            Some(edges) => (table.of_time(buckets_ms.clone(), edges.clone()), &(i64::MIN..i64::MAX)),
            None => (table, buckets_ms),
        };
        let rows = LogicalPlanBuilder::scan(definition.table(*tier), provider_as_source(Arc::new(table)), None)?;
        let rows = within(rows, BUCKET, buckets_ms, filters)?;
        let mut shown = Vec::new();
        for (index, (wanted, expr)) in self.groups.iter().zip(&self.aggregate.group_expr).enumerate() {
            let group = match wanted {
                GroupKey::Times { .. } => {
                    let of_bucket = unaliased(expr).clone().transform(|expr| {
                        let is_time = matches!(&expr, Expr::Column(_));
                        Ok(if is_time { Transformed::yes(column(BUCKET)) } else { Transformed::no(expr) })
                    });
                    of_bucket?.data
                }
                GroupKey::Group(group) => {
                    let index = definition.groups.iter().position(|candidate| candidate == group);
                    column(group_name(index.unwrap_or_default()))
                }
            };
            shown.push((group, group_name(index)));
        }
        shown.extend((0..definition.aggregates.len()).map(|index| (column(part_name(index)), part_name(index))));
        rows.project(shown.into_iter().map(|(expr, name)| expr.alias(name)).collect::<Vec<_>>())
    }

    /// Aggregates the raw events in `time_ms` into rows with the same columns as the rollup's rows.
    fn raw_rows(&self, matched: &RollupMatch, time_ms: &Range<i64>) -> Result<LogicalPlan> {
        let input = within(LogicalPlanBuilder::from(self.aggregate.input.clone()), "event_time", time_ms, &[])?;
        let aggregates = match matched.has_same_grouping {
            true => self.aggregate.aggr_expr.clone(),
            false => {
                let parts = self.aggregate.aggr_expr.iter().zip(&self.aggregates);
                let parts = parts.flat_map(|(expr, of)| raw_parts(expr, of)).enumerate();
                parts.map(|(index, part)| part.alias(part_name(index))).collect()
            }
        };
        let all = input.aggregate(self.aggregate.group_expr.clone(), aggregates)?;
        let groups = self.groups.len();
        let shown = all.schema().columns().into_iter().enumerate().map(|(index, column)| {
            let column = Expr::Column(column);
            match index.checked_sub(groups) {
                None => column.alias(group_name(index)),
                Some(index) => {
                    cast(column, aggregate_type(&matched.definition.aggregates[index])).alias(part_name(index))
                }
            }
        });
        let shown: Vec<_> = shown.collect();
        all.project(shown)?.build()
    }
}

/// Filters `rows` by `filters` and by the timestamp column `of` being in `time_ms`.
fn within(rows: LogicalPlanBuilder, of: &str, time_ms: &Range<i64>, filters: &[Expr]) -> Result<LogicalPlanBuilder> {
    let from = (time_ms.start != i64::MIN).then(|| column(of).gt_eq(time(time_ms.start)));
    let to = (time_ms.end != i64::MAX).then(|| column(of).lt(time(time_ms.end)));
    match conjunction(from.into_iter().chain(to).chain(filters.iter().cloned())) {
        Some(filter) => rows.filter(filter),
        None => Ok(rows),
    }
}

/// Returns the expressions that compute the [`parts`] of an aggregate from raw events.
fn raw_parts(expr: &Expr, aggregate: &Aggregate) -> Vec<Expr> {
    let (Aggregate::Avg(_), Expr::AggregateFunction(function)) = (aggregate, unaliased(expr)) else {
        return vec![expr.clone()];
    };
    let Some(over) = function.params.args.first() else { return vec![expr.clone()] };
    vec![sum(over.clone()), count(over.clone())]
}
