//! Adds the values of scalar subqueries, `EXISTS`, `IN`, `ANY` and `ALL` to the rows of the outer query.
//!
//! A conjunct of a filter becomes a semi or anti join where null and false need not be distinguished. Every other
//! subquery is expressed through aggregates without `GROUP BY`, which have exactly one row for each outer row.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        Column, ScalarValue, Spans,
        tree_node::{Transformed, TreeNode},
    },
    error::Result,
    functions_aggregate::expr_fn::{count, first_value, max, min},
    logical_expr::{
        Distinct, Expr, ExprSchemable, FetchType, JoinType, Limit, LogicalPlan, Operator, Subquery, binary_expr,
        expr::SetQuantifier, lit,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, Context, case, columns, contains, depends_on, inline_columns, nth, unsupported},
    checked::checked,
    keyed::{Keyed, Unnester},
    needs_join, repeatable,
};

/// The input of an operator, with the joins that its subqueries have added so far.
pub(super) struct Outer<'a> {
    pub(super) context: &'a Context,
    pub(super) plan: LogicalPlan,
    /// The input without those joins, which is cheaper to evaluate again.
    source: LogicalPlan,
    /// The subqueries that were already replaced, with their values.
    replaced: Vec<(Expr, Expr)>,
}

/// Keeps the rows of `input` that satisfy all `conjuncts`, which may have subqueries.
pub(super) fn filter(context: &Context, input: LogicalPlan, conjuncts: Vec<Expr>) -> Result<LogicalPlan> {
    let retained = input.schema().columns();
    let (late, early): (Vec<_>, Vec<_>) =
        conjuncts.into_iter().partition(|conjunct| contains(conjunct, needs_join) || conjunct.is_volatile());
    let mut outer = Outer::new(context, build::filter(input, early)?);
    for conjunct in late {
        outer.require(conjunct)?;
    }
    build::keep(outer.plan, retained)
}

/// Converts a scalar subquery into a plan with exactly one row: null without rows, and an error with several.
pub(super) fn single_row(context: &Context, plan: LogicalPlan) -> Result<LogicalPlan> {
    let column = nth(&columns(&plan), 0)?;
    let (qualifier, field) = column.to_field(plan.schema())?;
    // The select list is evaluated last, so that it cannot fail on rows that no outer row uses.
    let (value, input) = match plan {
        LogicalPlan::Projection(select) => (nth(&select.expr, 0)?.unalias(), Arc::unwrap_or_clone(select.input)),
        other => (column, other),
    };
    let rows = context.column();
    let mut calls = Vec::new();
    let mut picked = Vec::<(Column, Column)>::new();
    let value = value.transform_up(|expr| {
        let Expr::Column(column) = &expr else { return Ok(Transformed::no(expr)) };
        if let Some((_, name)) = picked.iter().find(|(source, _)| source == column) {
            return Ok(Transformed::yes(Expr::Column(name.clone())));
        }
        let name = context.column();
        calls.push(build::named(any_value(expr.clone(), &expr.get_type(input.schema())?), &name));
        picked.push((column.clone(), name.clone()));
        Ok(Transformed::yes(Expr::Column(name)))
    })?;
    calls.push(build::named(count(lit(1_i64)), &rows));
    let rows = Expr::Column(rows);
    let value = case(vec![(rows.clone().eq(lit(1_i64)), value.data)], None);
    let message = "more than one row returned by a subquery used as an expression";
    let value = checked(value, &field, rows.gt(lit(1_i64)), sqlstate::CARDINALITY_VIOLATION, message);
    let value = build::named(value, &Column::new(qualifier, field.name()));
    build::project(build::aggregate(input, Vec::new(), calls)?, vec![value])
}

/// Returns an aggregate that yields the value of a group with one row, in a form that is vectorized where possible.
fn any_value(value: Expr, data_type: &DataType) -> Expr {
    if data_type.is_integer() || matches!(data_type, DataType::Utf8 | DataType::Utf8View) {
        return max(value);
    }
    let order = if data_type.is_primitive() { vec![value.clone().sort(true, false)] } else { Vec::new() };
    first_value(value, order)
}

/// Removes the operators at the top of a plan that do not affect whether it has rows.
fn for_existence(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(projection) => for_existence(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => for_existence(&alias.input),
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => for_existence(&sort.input),
        LogicalPlan::Distinct(Distinct::All(input)) => for_existence(input),
        LogicalPlan::Limit(limit)
            if limit.skip.is_none() && matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(1..)))) =>
        {
            for_existence(&limit.input)
        }
        other => other,
    }
}

impl<'a> Outer<'a> {
    pub(super) fn new(context: &'a Context, input: LogicalPlan) -> Self {
        Self { context, plan: input.clone(), source: input, replaced: Vec::new() }
    }

    /// Replaces the subqueries in an expression with expressions over [`Self::plan`].
    pub(super) fn replace(&mut self, expr: Expr) -> Result<Expr> {
        let replaced = expr.transform_up(|expr| {
            if !needs_join(&expr) {
                return Ok(Transformed::no(expr));
            }
            if let Some((_, value)) = self.replaced.iter().find(|(original, _)| *original == expr) {
                return Ok(Transformed::yes(value.clone()));
            }
            let value = self.value(&expr)?;
            self.replaced.push((expr, value.clone()));
            Ok(Transformed::yes(value))
        });
        Ok(replaced?.data)
    }

    /// Runs `unnest` for a subquery of this input. If the result evaluates the input again, the input is made
    /// repeatable.
    pub(super) fn unnest(&mut self, unnest: impl FnOnce(&mut Unnester<'_>) -> Result<Keyed>) -> Result<Keyed> {
        let mut unnester = Unnester::new(self.context, &self.plan, &self.source);
        let keyed = unnest(&mut unnester)?;
        if unnester.uses_domain {
            self.plan = repeatable::break_ties(self.plan.clone())?;
        }
        Ok(keyed)
    }

    /// Adds columns, and returns references to them.
    pub(super) fn append(&mut self, exprs: Vec<Expr>) -> Result<Vec<Expr>> {
        let (plan, added) = self.context.append(self.plan.clone(), exprs)?;
        self.plan = plan;
        Ok(added)
    }

    /// Returns a column or a literal with the value of `expr`, so that the value can be used several times.
    pub(super) fn stored(&mut self, expr: Expr) -> Result<Expr> {
        if matches!(expr, Expr::Column(_) | Expr::Literal(..)) { Ok(expr) } else { nth(&self.append(vec![expr])?, 0) }
    }

    fn value(&mut self, expr: &Expr) -> Result<Expr> {
        let negate = |value: Expr, is_negated: bool| if is_negated { !value } else { value };
        match expr {
            Expr::ScalarSubquery(scalar) => nth(&self.inline(&scalar.subquery, None)?, 0),
            Expr::Exists(test) => {
                Ok(negate(self.exists(for_existence(&test.subquery.subquery).clone())?, test.negated))
            }
            Expr::InSubquery(test) => {
                Ok(negate(self.any(&test.expr, Operator::Eq, &test.subquery.subquery)?, test.negated))
            }
            Expr::SetComparison(test) => match (test.quantifier, test.op.negate()) {
                (SetQuantifier::All, Some(opposite)) => Ok(!self.any(&test.expr, opposite, &test.subquery.subquery)?),
                (SetQuantifier::Any, _) => self.any(&test.expr, test.op, &test.subquery.subquery),
                (SetQuantifier::All, None) => Err(unsupported(format!("{} ALL (subquery)", test.op))),
            },
            other => Ok(other.clone()),
        }
    }

    fn exists(&mut self, plan: LogicalPlan) -> Result<Expr> {
        let rows = build::named(count(lit(1_i64)), &self.context.column());
        let rows = if plan.all_out_ref_exprs().is_empty() {
            let first = Limit { skip: None, fetch: Some(Box::new(lit(1_i64))), input: Arc::new(plan) };
            let subquery = Arc::new(build::aggregate(LogicalPlan::Limit(first), Vec::new(), vec![rows])?);
            Expr::ScalarSubquery(Subquery { subquery, outer_ref_columns: Vec::new(), spans: Spans::new() })
        } else {
            nth(&self.inline(&build::aggregate(plan, Vec::new(), vec![rows])?, None)?, 0)?
        };
        Ok(rows.gt(lit(0_i64)))
    }

    /// Computes `operand op ANY (plan)`: true if a comparison is true, otherwise null if one is null, otherwise false.
    fn any(&mut self, operand: &Expr, op: Operator, plan: &LogicalPlan) -> Result<Expr> {
        let (operand, element) = (self.stored(operand.clone())?, nth(&columns(plan), 0)?);
        let mut calls = vec![count(lit(1_i64)), count(element.clone())];
        calls.extend(match op {
            Operator::Eq => Vec::new(),
            Operator::Lt | Operator::LtEq => vec![max(element.clone())],
            Operator::Gt | Operator::GtEq => vec![min(element.clone())],
            Operator::NotEq => vec![min(element.clone()), max(element.clone())],
            other => return Err(unsupported(format!("the operator {other} with ANY or ALL of a subquery"))),
        });
        let calls = calls.into_iter().map(|call| build::named(call, &self.context.column())).collect();
        let summary = self.inline(&build::aggregate(plan.clone(), Vec::new(), calls)?, None)?;
        let extremes = summary.iter().skip(2).map(|extreme| binary_expr(operand.clone(), op, extreme.clone()));
        let is_true = match extremes.reduce(Expr::or) {
            Some(is_true) => is_true,
            None => {
                self.context.count_copy(plan)?;
                let wanted = build::push_down(operand.clone(), self.plan.schema())?;
                self.exists(build::filter(plan.clone(), vec![element.eq(wanted)])?)?
            }
        };
        let (rows, values) = (nth(&summary, 0)?, nth(&summary, 1)?);
        let is_unknown = rows.clone().gt(lit(0_i64)).and(operand.is_null().or(values.lt(rows)));
        Ok(case(vec![(is_true, lit(true)), (is_unknown, lit(ScalarValue::Boolean(None)))], Some(lit(false))))
    }

    /// Keeps the rows for which `conjunct` is true.
    fn require(&mut self, conjunct: Expr) -> Result<()> {
        match conjunct {
            Expr::Exists(test) => {
                let kind = if test.negated { JoinType::LeftAnti } else { JoinType::LeftSemi };
                self.semi_join(for_existence(&test.subquery.subquery), None, kind)
            }
            Expr::InSubquery(test) if !test.negated => {
                let operand = self.replace(*test.expr)?;
                self.semi_join(&test.subquery.subquery, Some(operand), JoinType::LeftSemi)
            }
            Expr::SetComparison(test) if test.op == Operator::Eq && test.quantifier == SetQuantifier::Any => {
                let operand = self.replace(*test.expr)?;
                self.semi_join(&test.subquery.subquery, Some(operand), JoinType::LeftSemi)
            }
            other => {
                let predicate = self.replace(other)?;
                self.plan = build::filter(self.plan.clone(), vec![predicate])?;
                Ok(())
            }
        }
    }

    /// Keeps the rows for which `plan` has a row, or has none. With `operand`, only rows equal to it count.
    fn semi_join(&mut self, plan: &LogicalPlan, operand: Option<Expr>, kind: JoinType) -> Result<()> {
        let scope = self.plan.schema().clone();
        if operand.is_none() && !depends_on(plan, &scope) {
            let exists = self.exists(plan.clone())?;
            let predicate = if kind == JoinType::LeftAnti { !exists } else { exists };
            self.plan = build::filter(self.plan.clone(), vec![predicate])?;
            return Ok(());
        }
        let (selected, inner_plan) = match plan {
            LogicalPlan::Projection(select) => (select.expr.clone(), select.input.as_ref()),
            other => (columns(other), other),
        };
        let (right, element, mut conditions) = match inner_plan {
            // A correlated filter at the top is the join condition, whatever its operators are.
            LogicalPlan::Filter(filter) if !depends_on(&filter.input, &scope) => {
                let input = filter.input.as_ref();
                let (right, values) = self.context.select(input.clone(), Vec::new(), columns(input))?;
                let inline_columns = |expr: &Expr| inline_columns(expr, input.schema(), &values, &scope);
                (right, selected.first().map(inline_columns).transpose()?, vec![inline_columns(&filter.predicate)?])
            }
            _ => {
                let keyed = self.unnest(|unnester| unnester.unnest(plan))?;
                let conditions = keyed.matches_outer(&scope)?;
                let (right, values) = self.context.select(keyed.plan.clone(), keyed.key_columns(), columns(plan))?;
                (right, values.into_iter().next(), conditions)
            }
        };
        conditions.extend(operand.zip(element).map(|(operand, element)| operand.eq(element)));
        self.plan = build::join(self.plan.clone(), right, kind, conditions)?;
        Ok(())
    }
}
