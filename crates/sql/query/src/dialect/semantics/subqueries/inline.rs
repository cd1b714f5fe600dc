//! Evaluates the row-by-row operators at the top of a subquery directly on the outer rows.
//!
//! This applies if they read one row: either the subquery has no `FROM`, or it is an aggregate without `GROUP BY`. A
//! set-returning function thus becomes an `unnest` of the outer rows, and `count(*)` is zero for rows without a match.

use datafusion::{
    common::{Column, NullHandling},
    error::Result,
    functions_nested::expr_fn::array_length,
    logical_expr::{Aggregate, Expr, JoinType, LogicalPlan, Unnest, lit},
};

use super::{
    build::{self, inline_columns, nth, unsupported},
    keyed::with_empty_results,
    outer::Outer,
};

/// The number of rows that an inlined subquery has for each outer row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    One,
    /// One row for each element of a single `unnest`.
    Elements,
    Any,
}

impl Rows {
    /// Classifies a subquery, or returns `None` if it cannot be inlined.
    pub(super) fn of(plan: &LogicalPlan) -> Option<Self> {
        match plan {
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => Some(Self::One),
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => Some(Self::One),
            LogicalPlan::Projection(projection) => Self::of(&projection.input),
            LogicalPlan::SubqueryAlias(alias) => Self::of(&alias.input),
            LogicalPlan::Filter(filter) => Self::of(&filter.input).map(|_| Self::Any),
            LogicalPlan::Unnest(unnest) if unnest.list_type_columns.is_empty() => Self::of(&unnest.input),
            LogicalPlan::Unnest(unnest) => {
                let is_flat = unnest.list_type_columns.iter().all(|(_, list)| list.depth == 1);
                let is_plain = is_flat && !unnest.options.preserve_nulls();
                Self::of(&unnest.input)
                    .map(|rows| if rows == Self::One && is_plain { Self::Elements } else { Self::Any })
            }
            _ => None,
        }
    }
}

impl Outer<'_> {
    /// Applies a subquery that [`Rows::of`] accepts, and returns the expressions for its columns.
    ///
    /// With `has_elements`, an outer row whose arrays are empty is kept. The condition that is true for all other rows
    /// is stored there.
    pub(super) fn inline(&mut self, plan: &LogicalPlan, has_elements: Option<&mut Option<Expr>>) -> Result<Vec<Expr>> {
        match plan {
            LogicalPlan::EmptyRelation(_) => Ok(Vec::new()),
            LogicalPlan::Aggregate(aggregate) => self.join_aggregate(aggregate),
            LogicalPlan::SubqueryAlias(alias) => self.inline(&alias.input, has_elements),
            LogicalPlan::Projection(projection) => {
                let (input, values) = (projection.input.schema(), self.inline_stored(&projection.input, has_elements)?);
                projection.expr.iter().map(|expr| inline_columns(expr, input, &values, self.plan.schema())).collect()
            }
            LogicalPlan::Filter(filter) => {
                let values = self.inline_stored(&filter.input, has_elements)?;
                let predicate = inline_columns(&filter.predicate, filter.input.schema(), &values, self.plan.schema())?;
                self.plan = build::filter(self.plan.clone(), vec![predicate])?;
                Ok(values)
            }
            LogicalPlan::Unnest(unnest) => self.inline_unnest(unnest, has_elements),
            _ => Err(unsupported("this form of subquery")),
        }
    }

    /// Like [`Self::inline`], but computes each column once, however often it is used.
    fn inline_stored(&mut self, plan: &LogicalPlan, has_elements: Option<&mut Option<Expr>>) -> Result<Vec<Expr>> {
        let values = self.inline(plan, has_elements)?;
        if values.iter().all(|value| matches!(value, Expr::Column(_))) { Ok(values) } else { self.append(values) }
    }

    fn inline_unnest(&mut self, unnest: &Unnest, has_elements: Option<&mut Option<Expr>>) -> Result<Vec<Expr>> {
        let (input_elements, own_elements) =
            if unnest.list_type_columns.is_empty() { (has_elements, None) } else { (None, has_elements) };
        let values = self.inline(&unnest.input, input_elements)?;
        let outer_width = self.plan.schema().fields().len();
        let values = self.append(values)?;
        let renamed = |column: &Column| -> Result<Column> {
            Ok(Column::new_unqualified(
                nth(&values, unnest.input.schema().index_of_column(column)?)?.qualified_name().1,
            ))
        };
        let mut options = unnest.options.clone();
        for recursion in &mut options.recursions {
            recursion.input_column = renamed(&recursion.input_column)?;
            recursion.output_column = self.context.column();
        }
        if let Some(has_elements) = own_elements {
            let lists = unnest.list_type_columns.iter().filter_map(|(index, _)| values.get(*index));
            let is_filled = lists.map(|list| array_length(list.clone()).gt(lit(0_u64))).reduce(Expr::or);
            *has_elements = is_filled.map(|is_filled| self.stored(is_filled)).transpose()?;
            options.null_handling = NullHandling::PreserveAndExpandEmpty;
        }
        let lists = unnest.exec_columns.iter().map(renamed).collect::<Result<_>>()?;
        self.plan = build::unnest(self.plan.clone(), lists, options)?;
        Ok(build::columns(&self.plan).into_iter().skip(outer_width).take(unnest.schema.fields().len()).collect())
    }

    fn join_aggregate(&mut self, aggregate: &Aggregate) -> Result<Vec<Expr>> {
        let keyed = self.unnest(|unnester| unnester.group(aggregate))?;
        let conditions = keyed.matches_outer(self.plan.schema())?;
        let results = aggregate.schema.columns().into_iter().map(Expr::Column).collect();
        let (groups, results) = self.context.select(keyed.plan.clone(), keyed.key_columns(), results)?;
        let outer = self.plan.clone();
        // The hash table should hold the smaller side. There are usually fewer groups than outer rows, unless several
        // equalities select single rows of a table that the outer rows have not restricted.
        self.plan = match keyed.keys.as_slice() {
            [] => build::join(groups, outer, JoinType::Inner, conditions)?,
            keys if keys.len() > 1 && keys.iter().all(|key| key.is_substituted) => {
                build::join(outer, groups, JoinType::Left, conditions)?
            }
            _ => build::join(groups, outer, JoinType::Right, conditions)?,
        };
        with_empty_results(aggregate, results)
    }
}
