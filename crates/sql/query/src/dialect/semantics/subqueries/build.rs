//! Constructors for the operators and expressions that replace subqueries.
//!
//! Added columns have names that are unique in the statement, so a table can appear on both sides of a join.

use std::{cell::Cell, fmt::Display, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        Column, DFSchema, NullEquality, ScalarValue, UnnestOptions,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    error::{DataFusionError, Result},
    functions_window::row_number::row_number_udwf,
    logical_expr::{
        Aggregate, DistinctOn, EmptyRelation, Expr, ExprSchemable, Filter, Join, JoinConstraint, JoinType, LogicalPlan,
        Projection, Sort, SortExpr, Union, Unnest, Values, Window, WindowFrame,
        expr::{Case, WindowFunction},
        lit,
        utils::{conjunction, split_conjunction_owned},
    },
};
use galoo_pgtypes::sqlstate;

use super::checked;
use crate::limits::TOO_COMPLEX;

/// Maximum number of operators that a statement copies to compute domains. Copies multiply with each level of nesting.
const COPIED_OPERATORS_MAX: usize = 5_000;

/// The state of one statement's rewrite.
#[derive(Default)]
pub(super) struct Context {
    columns: Cell<usize>,
    copied_operators: Cell<usize>,
}

impl Context {
    /// Returns a new column name.
    pub(super) fn column(&self) -> Column {
        self.columns.set(self.columns.get() + 1);
        Column::new_unqualified(format!("__subquery_{}", self.columns.get()))
    }

    /// Counts a second use of `plan` against [`COPIED_OPERATORS_MAX`].
    pub(super) fn count_copy(&self, plan: &LogicalPlan) -> Result<()> {
        plan.apply_with_subqueries(|_| {
            self.copied_operators.set(self.copied_operators.get() + 1);
            if self.copied_operators.get() > COPIED_OPERATORS_MAX {
                let excess = format!("its subqueries repeat more than {COPIED_OPERATORS_MAX} operators");
                return Err(DataFusionError::Execution(format!("{TOO_COMPLEX}: {excess}")));
            }
            Ok(TreeNodeRecursion::Continue)
        })
        .map(drop)
    }

    /// Projects the columns `retained`, followed by `exprs` under new names. Returns references to the new columns.
    pub(super) fn select(
        &self,
        plan: LogicalPlan,
        retained: Vec<Column>,
        exprs: Vec<Expr>,
    ) -> Result<(LogicalPlan, Vec<Expr>)> {
        let added: Vec<Column> = exprs.iter().map(|_| self.column()).collect();
        let exprs = exprs.into_iter().zip(&added).map(|(expr, column)| named(expr, column));
        let plan = project(plan, retained.into_iter().map(Expr::Column).chain(exprs).collect())?;
        Ok((plan, added.into_iter().map(Expr::Column).collect()))
    }

    /// Adds `exprs` to the columns of `plan`. Returns references to the new columns.
    pub(super) fn append(&self, plan: LogicalPlan, exprs: Vec<Expr>) -> Result<(LogicalPlan, Vec<Expr>)> {
        if exprs.is_empty() {
            return Ok((plan, exprs));
        }
        let retained = plan.schema().columns();
        self.select(plan, retained, exprs)
    }

    /// Adds a column that numbers the rows of each partition from 1, and returns a reference to it.
    pub(super) fn number_rows(
        &self,
        plan: LogicalPlan,
        partition_by: Vec<Expr>,
        order_by: Vec<SortExpr>,
    ) -> Result<(LogicalPlan, Expr)> {
        let (mut call, column) = (WindowFunction::new(row_number_udwf(), Vec::new()), self.column());
        call.params.partition_by = partition_by;
        call.params.order_by = order_by;
        call.params.window_frame = WindowFrame::new(Some(true));
        let plan = windows(plan, vec![named(Expr::WindowFunction(Box::new(call)), &column)])?;
        Ok((plan, Expr::Column(column)))
    }

    /// Rewrites `DISTINCT ON` as a filter on row numbers.
    pub(super) fn distinct_as_window(&self, distinct: &DistinctOn) -> Result<LogicalPlan> {
        let order = distinct.sort_expr.clone().unwrap_or_default();
        let (plan, number) =
            self.number_rows(distinct.input.as_ref().clone(), distinct.on_expr.clone(), order.clone())?;
        let plan = filter(plan, vec![number.eq(lit(1_u64))])?;
        project(if order.is_empty() { plan } else { sort(plan, order) }, distinct.select_expr.clone())
    }

    /// Rewrites `VALUES` as a union of projections, because DataFusion evaluates `VALUES` while it plans.
    pub(super) fn values_as_union(&self, values: Values) -> Result<LogicalPlan> {
        let columns: Vec<Column> = values.schema.fields().iter().map(|_| self.column()).collect();
        let rows = values.values.into_iter().map(|row| {
            project(one_row(), row.into_iter().zip(&columns).map(|(value, column)| named(value, column)).collect())
        });
        rename(union(rows.collect::<Result<_>>()?)?, &values.schema.columns())
    }
}

pub(super) fn failure(code: &'static str, message: impl Into<String>) -> DataFusionError {
    DataFusionError::External(Box::new(galoo_pgtypes::Error::new(code, message)))
}

pub(super) fn unsupported(feature: impl Display) -> DataFusionError {
    DataFusionError::External(Box::new(galoo_pgtypes::Error::unsupported(feature)))
}

/// Returns whether `test` holds for an expression or a part of it, outside the plans of subqueries.
pub(super) fn contains(expr: &Expr, test: impl Fn(&Expr) -> bool) -> bool {
    expr.exists(|part| Ok(test(part))).unwrap_or(true)
}

/// Returns whether `test` holds for a part of one operator's expressions.
pub(super) fn any_expr(plan: &LogicalPlan, test: impl Fn(&Expr) -> bool) -> bool {
    let search = plan.apply_expressions(|expr| {
        Ok(if contains(expr, &test) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    !matches!(search, Ok(TreeNodeRecursion::Continue | TreeNodeRecursion::Jump))
}

/// Returns whether `test` holds for an operator of a plan.
pub(super) fn any_operator(plan: &LogicalPlan, test: impl Fn(&LogicalPlan) -> bool) -> bool {
    plan.exists(|node| Ok(test(node))).unwrap_or(true)
}

/// Returns whether a schema has a column with exactly this qualifier and name.
pub(super) fn has_column(schema: &DFSchema, column: &Column) -> bool {
    schema.iter().any(|(qualifier, field)| field.name() == &column.name && qualifier == column.relation.as_ref())
}

/// Returns whether an expression is an outer reference to a column of `scope`.
pub(super) fn refers_to(expr: &Expr, scope: &DFSchema) -> bool {
    matches!(expr, Expr::OuterReferenceColumn(_, column) if has_column(scope, column))
}

/// Returns whether a plan has an outer reference to a column of `scope`.
pub(super) fn depends_on(plan: &LogicalPlan, scope: &DFSchema) -> bool {
    any_operator(plan, |node| any_expr(node, |expr| refers_to(expr, scope)))
}

/// Moves an expression from a subquery to the outer query: the columns of `input` become `values`, and outer references
/// to `scope` become columns.
pub(super) fn inline_columns(expr: &Expr, input: &DFSchema, values: &[Expr], scope: &DFSchema) -> Result<Expr> {
    let moved = expr.clone().unalias().transform_up(|expr| match expr {
        Expr::Column(column) => Ok(Transformed::yes(nth(values, input.index_of_column(&column)?)?)),
        Expr::OuterReferenceColumn(_, column) if has_column(scope, &column) => {
            Ok(Transformed::yes(Expr::Column(column)))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(moved?.data)
}

/// Moves an expression into a subquery: the columns of `scope` become outer references.
pub(super) fn push_down(expr: Expr, scope: &DFSchema) -> Result<Expr> {
    let moved = expr.transform_up(|expr| match &expr {
        Expr::Column(column) if has_column(scope, column) => {
            Ok(Transformed::yes(Expr::OuterReferenceColumn(expr.to_field(scope)?.1, column.clone())))
        }
        _ => Ok(Transformed::no(expr)),
    });
    Ok(moved?.data)
}

/// Returns one of a subquery's values.
pub(super) fn nth(values: &[Expr], index: usize) -> Result<Expr> {
    values.get(index).cloned().ok_or_else(|| failure(sqlstate::SYNTAX_ERROR, "subquery has too few columns"))
}

/// Returns references to all columns of a plan.
pub(super) fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

/// Gives an expression the qualifier and name of `column`.
pub(super) fn named(expr: Expr, column: &Column) -> Expr {
    match expr {
        Expr::Column(own) if own == *column => Expr::Column(own),
        Expr::Alias(mut alias) => {
            alias.relation.clone_from(&column.relation);
            alias.name.clone_from(&column.name);
            Expr::Alias(alias)
        }
        other => other.alias_qualified(column.relation.clone(), &column.name),
    }
}

/// Changes an expression without changing the name of the column that it defines.
pub(super) fn keep_name(expr: Expr, change: impl FnOnce(Expr) -> Result<Expr>) -> Result<Expr> {
    let name = expr.qualified_name();
    let expr = change(expr)?;
    if matches!(expr, Expr::GroupingSet(_)) || expr.qualified_name() == name {
        return Ok(expr);
    }
    Ok(named(expr, &Column::new(name.0, name.1)))
}

/// Builds `CASE WHEN ... THEN ... ELSE ... END`.
pub(super) fn case(branches: Vec<(Expr, Expr)>, otherwise: Option<Expr>) -> Expr {
    let branches = branches.into_iter().map(|(when, then)| (Box::new(when), Box::new(then)));
    Expr::Case(Case::new(None, branches.collect(), otherwise.map(Box::new)))
}

/// Replaces null with `default`.
pub(super) fn or_default(value: Expr, default: Expr) -> Expr {
    case(vec![(value.clone().is_null(), default)], Some(value))
}

/// Builds `left IS NOT DISTINCT FROM right` from plain equalities. DataFusion has one null setting for all keys of a
/// join, and its optimizer moves keys between joins without regard to that setting.
pub(super) fn not_distinct(left: Expr, right: Expr, data_type: &DataType) -> Result<Expr> {
    if data_type.is_null() {
        return Ok(lit(true));
    }
    let default = lit(ScalarValue::new_default(data_type)?);
    let both_or_neither = left.clone().is_null().eq(right.clone().is_null());
    Ok(or_default(left, default.clone()).eq(or_default(right, default)).and(both_or_neither))
}

/// Returns the keys and the filter of a join as conjuncts.
pub(super) fn conditions(join: &Join) -> Result<Vec<Expr>> {
    let keys = join.on.iter().map(|(left, right)| match join.null_equality {
        NullEquality::NullEqualsNothing => Ok(left.clone().eq(right.clone())),
        NullEquality::NullEqualsNull => not_distinct(left.clone(), right.clone(), &left.get_type(join.left.schema())?),
    });
    let filters = join.filter.clone().into_iter().flat_map(split_conjunction_owned);
    keys.chain(filters.filter(|filter| *filter != lit(true)).map(Ok)).collect()
}

/// Returns a plan with one row and no columns.
pub(super) fn one_row() -> LogicalPlan {
    LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: true, schema: Arc::new(DFSchema::empty()) })
}

pub(super) fn project(plan: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(exprs, Arc::new(plan)).map(LogicalPlan::Projection)
}

/// Keeps only the given columns, in that order.
pub(super) fn keep(plan: LogicalPlan, columns: Vec<Column>) -> Result<LogicalPlan> {
    if plan.schema().columns() == columns {
        return Ok(plan);
    }
    project(plan, columns.into_iter().map(Expr::Column).collect())
}

/// Renames the columns of a plan by position.
pub(super) fn rename(plan: LogicalPlan, names: &[Column]) -> Result<LogicalPlan> {
    if plan.schema().columns() == names {
        return Ok(plan);
    }
    let exprs = columns(&plan).into_iter().zip(names).map(|(own, name)| named(own, name)).collect();
    project(plan, exprs)
}

pub(super) fn filter(plan: LogicalPlan, conjuncts: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(conjuncts) {
        Some(predicate) => Filter::try_new(predicate, Arc::new(plan)).map(LogicalPlan::Filter),
        None => Ok(plan),
    }
}

pub(super) fn sort(plan: LogicalPlan, order: Vec<SortExpr>) -> LogicalPlan {
    LogicalPlan::Sort(Sort { expr: order, input: Arc::new(plan), fetch: None })
}

pub(super) fn aggregate(plan: LogicalPlan, groups: Vec<Expr>, calls: Vec<Expr>) -> Result<LogicalPlan> {
    Aggregate::try_new(Arc::new(plan), groups, calls).map(LogicalPlan::Aggregate)
}

/// Adds one operator per window function, because the functions of one operator must have the same sort order.
pub(super) fn windows(plan: LogicalPlan, calls: Vec<Expr>) -> Result<LogicalPlan> {
    calls.into_iter().try_fold(plan, |plan, call| Window::try_new(vec![call], Arc::new(plan)).map(LogicalPlan::Window))
}

pub(super) fn union(inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    if let [only] = inputs.as_slice() {
        return Ok(only.clone());
    }
    Union::try_new_with_loose_types(inputs.into_iter().map(Arc::new).collect()).map(LogicalPlan::Union)
}

/// Joins two plans. Without statistics, DataFusion builds the hash table from `left`.
pub(super) fn join(left: LogicalPlan, right: LogicalPlan, kind: JoinType, conjuncts: Vec<Expr>) -> Result<LogicalPlan> {
    let filter = conjunction(conjuncts).or_else(|| (kind != JoinType::Inner).then(|| lit(true)));
    let left = Arc::new(left);
    let right = Arc::new(right);
    let nulls = NullEquality::NullEqualsNothing;
    Join::try_new(left, right, Vec::new(), filter, kind, JoinConstraint::On, nulls, false).map(LogicalPlan::Join)
}

/// Unnests the columns `lists`.
pub(super) fn unnest(mut plan: LogicalPlan, lists: Vec<Column>, options: UnnestOptions) -> Result<LogicalPlan> {
    // DataFusion assumes that a unique key of the input is also unique after `unnest`, and drops grouping and sort keys
    // on that basis. It does not follow a key through a function call.
    let makes_key = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::Distinct(_) | LogicalPlan::Aggregate(_))
            || !node.schema().functional_dependencies().is_empty()
    };
    if any_operator(&plan, makes_key) {
        let hidden = plan.schema().iter().map(|(qualifier, field)| {
            let column = Column::new(qualifier.cloned(), field.name());
            named(checked::opaque(Expr::Column(column.clone()), field), &column)
        });
        let hidden = hidden.collect();
        plan = project(plan, hidden)?;
    }
    Unnest::try_new(Arc::new(plan), lists, options).map(LogicalPlan::Unnest)
}
