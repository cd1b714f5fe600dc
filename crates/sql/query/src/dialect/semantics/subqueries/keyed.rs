//! Turns a correlated subquery into a plan that computes its result for all outer rows at once.
//!
//! Each value that the subquery takes from the outer row is a *parameter*, and becomes a key column of the plan. The
//! rows with a given key are the subquery's result for those parameter values. A key has one of two origins:
//!
//! - Substitution: a filter equates the parameter with an expression of the subquery, which then is the key.
//! - The *domain*: the distinct parameter values of the outer rows, joined where they are first needed. This evaluates
//!   the outer plan again (see [`repeatable`]).
//!
//! Every operator above adds the keys to its groups, partitions or join conditions. It keeps its own columns under
//! their names, but may have further columns in any position.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::{
    common::{
        Column, DFSchema,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        Aggregate, Distinct, Expr, ExprSchemable, Join, JoinType, Limit, LogicalPlan, Operator, SortExpr,
        SubqueryAlias, Union, Window, cast, lit, utils::split_conjunction_owned,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, Context, any_expr, any_operator, contains, depends_on, has_column, refers_to, unsupported},
    checked::checked,
    repeatable,
};

/// Unsupported because outer rows with equal parameters share one result.
const VOLATILE: &str = "a volatile function in a correlated subquery with FROM";

/// A column that holds the value of a parameter.
#[derive(Clone)]
pub(super) struct Key {
    /// An expression of outer references.
    parameter: Expr,
    column: Column,
    /// Whether the key comes from an equality. It is then never null.
    pub(super) is_substituted: bool,
}

impl Key {
    fn value(&self) -> Expr {
        Expr::Column(self.column.clone())
    }

    /// Returns the condition that `other` is the same value of the parameter, where null is a value.
    fn matches(&self, other: Expr, is_other_substituted: bool) -> Result<Expr> {
        if self.is_substituted || is_other_substituted {
            return Ok(self.value().eq(other));
        }
        build::not_distinct(self.value(), other, &self.parameter.get_type(&DFSchema::empty())?)
    }
}

/// A part of a subquery, with a key for each parameter that it uses.
pub(super) struct Keyed {
    pub(super) plan: LogicalPlan,
    pub(super) keys: Vec<Key>,
    /// The order of the rows of each key, on added columns. The plan itself is not sorted.
    pub(super) order: Vec<SortExpr>,
}

impl Keyed {
    fn unordered(plan: LogicalPlan, keys: Vec<Key>) -> Self {
        Self { plan, keys, order: Vec::new() }
    }

    pub(super) fn key_columns(&self) -> Vec<Column> {
        self.keys.iter().map(|key| key.column.clone()).collect()
    }

    /// Returns the conditions that select the rows for an outer row.
    pub(super) fn matches_outer(&self, scope: &DFSchema) -> Result<Vec<Expr>> {
        self.keys.iter().map(|key| key.matches(outer_value(&key.parameter, scope)?, false)).collect()
    }

    /// Returns the conditions that the parameters which both plans use have the same values.
    fn matches(&self, other: &Self) -> Result<Vec<Expr>> {
        let pairs = self.keys.iter().filter_map(|key| Some((key, other.key(&key.parameter)?)));
        pairs.map(|(own, other)| own.matches(other.value(), other.is_substituted)).collect()
    }

    fn key(&self, parameter: &Expr) -> Option<&Key> {
        self.keys.iter().find(|key| key.parameter == *parameter)
    }

    fn key_values(&self) -> Vec<Expr> {
        self.keys.iter().map(Key::value).collect()
    }

    fn parameters(&self) -> Vec<Expr> {
        self.keys.iter().map(|key| key.parameter.clone()).collect()
    }

    /// Replaces parameters with keys in expressions that define columns.
    fn definitions(&self, exprs: &[Expr]) -> Result<Vec<Expr>> {
        exprs.iter().map(|expr| build::keep_name(expr.clone(), |expr| substitute(expr, &self.keys))).collect()
    }
}

/// Replaces parameters with their keys.
fn substitute(expr: Expr, keys: &[Key]) -> Result<Expr> {
    let replaced = expr.transform_down(|expr| match keys.iter().find(|key| key.parameter == expr) {
        Some(key) => Ok(Transformed::yes(key.value())),
        None => Ok(Transformed::no(expr)),
    });
    Ok(replaced?.data)
}

fn substitute_all(exprs: Vec<Expr>, keys: &[Key]) -> Result<Vec<Expr>> {
    exprs.into_iter().map(|expr| substitute(expr, keys)).collect()
}

/// Returns a parameter as an expression of the outer query.
fn outer_value(parameter: &Expr, scope: &DFSchema) -> Result<Expr> {
    build::inline_columns(parameter, &DFSchema::empty(), &[], scope)
}

/// Replaces the nulls that an outer join put in place of a missing group with each aggregate's result for no rows.
pub(super) fn with_empty_results(aggregate: &Aggregate, results: Vec<Expr>) -> Result<Vec<Expr>> {
    let calls = aggregate.aggr_expr.iter().zip(aggregate.schema.fields());
    let results = calls.zip(results).map(|((call, field), result)| {
        let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else { return Ok(result) };
        let empty = call.func.default_value(field.data_type())?;
        Ok(if empty.is_null() { result } else { build::or_default(result, lit(empty.cast_to(field.data_type())?)) })
    });
    results.collect()
}

/// Returns whether a plan's row order comes from a sort at its top.
fn is_sorted(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(sort) => sort.fetch.is_none(),
        LogicalPlan::Distinct(Distinct::On(distinct)) => distinct.sort_expr.is_some(),
        LogicalPlan::Projection(projection) => is_sorted(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_sorted(&alias.input),
        _ => false,
    }
}

/// Unnests the subqueries of one outer plan.
pub(super) struct Unnester<'a> {
    context: &'a Context,
    outer: &'a LogicalPlan,
    /// A part of `outer` that has all of its rows and most of its columns.
    source: &'a LogicalPlan,
    pub(super) uses_domain: bool,
}

impl<'a> Unnester<'a> {
    pub(super) fn new(context: &'a Context, outer: &'a LogicalPlan, source: &'a LogicalPlan) -> Self {
        Self { context, outer, source, uses_domain: false }
    }

    /// Removes the references to the outer plan from `plan`.
    pub(super) fn unnest(&mut self, plan: &LogicalPlan) -> Result<Keyed> {
        if !depends_on(plan, self.outer.schema()) {
            if !is_sorted(plan) {
                return Ok(Keyed::unordered(plan.clone(), Vec::new()));
            }
        } else if any_expr(plan, Expr::is_volatile_node) {
            return Err(unsupported(VOLATILE));
        }
        match plan {
            LogicalPlan::Filter(filter) => {
                let input = self.unnest(&filter.input)?;
                self.filter(input, split_conjunction_owned(filter.predicate.clone()))
            }
            LogicalPlan::Projection(projection) => {
                let input = self.input(&projection.input, &projection.expr)?;
                let mut exprs = input.definitions(&projection.expr)?;
                exprs.extend(input.key_values());
                exprs.extend(input.order.iter().map(|key| key.expr.clone()));
                Ok(Keyed { plan: build::project(input.plan, exprs)?, ..input })
            }
            LogicalPlan::SubqueryAlias(alias) => self.alias(alias),
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let exprs: Vec<Expr> = sort.expr.iter().map(|key| key.expr.clone()).collect();
                let input = self.input(&sort.input, &exprs)?;
                let (plan, values) = self.context.append(input.plan, substitute_all(exprs, &input.keys)?)?;
                let order = sort.expr.iter().zip(values).map(|(key, value)| key.with_expr(value)).collect();
                Ok(Keyed { plan, keys: input.keys, order })
            }
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate),
            LogicalPlan::Window(window) => self.window(window),
            LogicalPlan::Distinct(Distinct::All(rows)) => {
                let input = self.unnest(rows)?;
                let retained = rows.schema().columns().into_iter().chain(input.key_columns()).collect();
                let distinct = Distinct::All(Arc::new(build::keep(input.plan, retained)?));
                Ok(Keyed::unordered(LogicalPlan::Distinct(distinct), input.keys))
            }
            LogicalPlan::Distinct(Distinct::On(distinct)) => self.unnest(&self.context.distinct_as_window(distinct)?),
            LogicalPlan::Unnest(unnest) => {
                let input = self.unnest(&unnest.input)?;
                let plan = build::unnest(input.plan, unnest.exec_columns.clone(), unnest.options.clone())?;
                Ok(Keyed::unordered(plan, input.keys))
            }
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Union(union) => self.union(union),
            LogicalPlan::RecursiveQuery(_) => Err(unsupported("a recursive query that reads an outer query's columns")),
            _ => Err(unsupported("this form of correlated subquery")),
        }
    }

    fn is_dependent(&self, expr: &Expr) -> bool {
        contains(expr, |part| refers_to(part, self.outer.schema()))
    }

    /// Returns the outer references in `exprs` that `keys` do not replace.
    fn missing(&self, exprs: &[Expr], keys: &[Key]) -> Result<Vec<Expr>> {
        let mut found = Vec::new();
        for expr in exprs {
            substitute(expr.clone(), keys)?.apply(|part| {
                if refers_to(part, self.outer.schema()) {
                    found.push(part.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        Ok(found)
    }

    /// Unnests an operator's input, with keys for the parameters of the operator's expressions.
    fn input(&mut self, plan: &LogicalPlan, exprs: &[Expr]) -> Result<Keyed> {
        let input = self.unnest(plan)?;
        let missing = self.missing(exprs, &input.keys)?;
        self.bind(input, missing)
    }

    /// Returns the distinct values that `parameters` have in the outer rows.
    fn domain(&mut self, parameters: Vec<Expr>) -> Result<Keyed> {
        let values = parameters.iter().map(|parameter| outer_value(parameter, self.outer.schema()));
        let values = values.collect::<Result<Vec<_>>>()?;
        let in_source =
            values.iter().flat_map(Expr::column_refs).all(|column| has_column(self.source.schema(), column));
        let rows = if in_source { self.source } else { self.outer };
        self.context.count_copy(rows)?;
        repeatable::check(rows, &values)?;
        self.uses_domain = true;
        let keys = self.new_keys(parameters, false);
        let values = values.into_iter().zip(&keys).map(|(value, key)| build::named(value, &key.column)).collect();
        let rows = build::project(repeatable::break_ties(rows.clone())?, values)?;
        Ok(Keyed::unordered(build::aggregate(rows, keys.iter().map(Key::value).collect(), Vec::new())?, keys))
    }

    fn new_keys(&self, parameters: Vec<Expr>, is_substituted: bool) -> Vec<Key> {
        let key = |parameter| Key { parameter, column: self.context.column(), is_substituted };
        parameters.into_iter().map(key).collect()
    }

    /// Joins the domain if `input` lacks a key for one of `parameters`.
    fn bind(&mut self, mut input: Keyed, parameters: Vec<Expr>) -> Result<Keyed> {
        let mut all = input.parameters();
        for parameter in parameters {
            if !all.contains(&parameter) {
                all.push(parameter);
            }
        }
        let existing_keys = input.keys.len();
        if all.len() > existing_keys {
            let domain = self.domain(all)?;
            let conditions = domain.matches(&input)?;
            input.plan = build::join(domain.plan, input.plan, JoinType::Inner, conditions)?;
            input.keys.extend(domain.keys.into_iter().skip(existing_keys));
        }
        Ok(input)
    }

    /// Splits `parameter = value` into its sides, if `value` can be the key of that parameter.
    fn equality<'e>(&self, conjunct: &'e Expr, input: &DFSchema) -> Option<(&'e Expr, &'e Expr)> {
        let Expr::BinaryExpr(binary) = conjunct else { return None };
        let (left, right) = (binary.left.as_ref(), binary.right.as_ref());
        let (parameter, value) = if self.is_dependent(left) { (left, right) } else { (right, left) };
        let is_foreign = |part: &Expr| {
            matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..)) && !refers_to(part, self.outer.schema())
        };
        let is_separated = binary.op == Operator::Eq && !contains(parameter, is_foreign) && !self.is_dependent(value);
        (is_separated && parameter.get_type(input).ok()? == value.get_type(input).ok()?).then_some((parameter, value))
    }

    fn filter(&mut self, mut input: Keyed, conjuncts: Vec<Expr>) -> Result<Keyed> {
        let (dependent, local): (Vec<_>, Vec<_>) =
            substitute_all(conjuncts, &input.keys)?.into_iter().partition(|conjunct| self.is_dependent(conjunct));
        input.plan = build::filter(input.plan, local)?;
        if dependent.is_empty() {
            return Ok(input);
        }
        let mut parameters = Vec::new();
        let mut values = Vec::new();
        let mut rest = Vec::new();
        for conjunct in &dependent {
            match self.equality(conjunct, input.plan.schema()) {
                Some((parameter, value)) if !parameters.contains(parameter) => {
                    parameters.push(parameter.clone());
                    values.push(value.clone());
                }
                _ => rest.push(conjunct.clone()),
            }
        }
        let keys = self.new_keys(parameters, true);
        if self.missing(&rest, &keys)?.is_empty() {
            let mut exprs = build::columns(&input.plan);
            exprs.extend(values.into_iter().zip(&keys).map(|(value, key)| build::named(value, &key.column)));
            input.plan = build::project(input.plan, exprs)?;
            rest.extend(keys.iter().map(|key| key.value().is_not_null()));
            input.keys.extend(keys);
        } else {
            let missing = self.missing(&dependent, &[])?;
            input = self.bind(input, missing)?;
            rest = dependent;
        }
        input.plan = build::filter(input.plan, substitute_all(rest, &input.keys)?)?;
        Ok(input)
    }

    fn alias(&mut self, alias: &SubqueryAlias) -> Result<Keyed> {
        let mut input = self.unnest(&alias.input)?;
        input.plan = LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(input.plan), alias.alias.clone())?);
        for key in &mut input.keys {
            key.column.relation = Some(alias.alias.clone());
        }
        for key in &mut input.order {
            if let Expr::Column(column) = &mut key.expr {
                column.relation = Some(alias.alias.clone());
            }
        }
        Ok(input)
    }

    /// Records the order of unnested elements, which would be lost when the rows are sorted by key.
    fn in_element_order(&self, mut input: Keyed, original: &LogicalPlan) -> Result<Keyed> {
        if input.order.is_empty() && any_operator(original, |node| matches!(node, LogicalPlan::Unnest(_))) {
            let (plan, number) = self.context.number_rows(input.plan, Vec::new(), Vec::new())?;
            (input.plan, input.order) = (plan, vec![number.sort(true, false)]);
        }
        Ok(input)
    }

    /// Applies `LIMIT` and `OFFSET` to the rows of each key.
    pub(super) fn limit(&mut self, limit: &Limit) -> Result<Keyed> {
        let count = |count: Option<&Expr>, default: i64, code, message| {
            let Some(count) = count else { return lit(default) };
            let (field, is_negative) = (Field::new("count", DataType::Int64, true), count.clone().lt(lit(0_i64)));
            build::or_default(checked(count.clone(), &field, is_negative, code, message), lit(default))
        };
        let skip = count(
            limit.skip.as_deref(),
            0,
            sqlstate::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
            "OFFSET must not be negative",
        );
        let fetch = count(
            limit.fetch.as_deref(),
            i64::MAX,
            sqlstate::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
            "LIMIT must not be negative",
        );
        let input = self.input(&limit.input, &[skip.clone(), fetch.clone()])?;
        let input = self.in_element_order(input, &limit.input)?;
        let partition = input.key_values();
        let (plan, number) = self.context.number_rows(input.plan, partition, input.order.clone())?;
        let position = cast(number, DataType::Int64) - skip;
        let bounds = substitute_all(vec![position.clone().gt(lit(0_i64)), position.lt_eq(fetch)], &input.keys)?;
        Ok(Keyed { plan: build::filter(plan, bounds)?, ..input })
    }

    fn window(&mut self, window: &Window) -> Result<Keyed> {
        let input = self.input(&window.input, &window.window_expr)?;
        let input = self.in_element_order(input, &window.input)?;
        let partition = |call: Expr| {
            let call = call.transform_up(|mut expr| {
                let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
                call.params.partition_by.extend(input.key_values());
                if call.params.order_by.is_empty() && repeatable::depends_on_position(call) {
                    call.params.order_by.clone_from(&input.order);
                }
                Ok(Transformed::yes(expr))
            });
            substitute(call?.data, &input.keys)
        };
        let calls = window.window_expr.iter().map(|call| build::keep_name(call.clone(), partition));
        let calls = calls.collect::<Result<_>>()?;
        Ok(Keyed { plan: build::windows(input.plan, calls)?, ..input })
    }

    /// Aggregates the rows of each key. A key without rows has no group, even if the aggregate has no `GROUP BY`.
    pub(super) fn group(&mut self, aggregate: &Aggregate) -> Result<Keyed> {
        if aggregate.group_expr.iter().any(|group| matches!(group, Expr::GroupingSet(_))) {
            return Err(unsupported("ROLLUP, CUBE or GROUPING SETS in a correlated subquery"));
        }
        let input = self.input(&aggregate.input, &[&aggregate.group_expr[..], &aggregate.aggr_expr[..]].concat())?;
        if !input.keys.is_empty() && aggregate.aggr_expr.iter().any(Expr::is_volatile) {
            return Err(unsupported(VOLATILE));
        }
        let mut groups = input.definitions(&aggregate.group_expr)?;
        groups.extend(input.key_values());
        // `array_agg` and similar aggregates collect the rows of a sorted subquery in order.
        let ordered = |call: Expr| {
            let call = call.transform_up(|mut expr| {
                let Expr::AggregateFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
                if call.func.name().ends_with("_agg") && call.params.order_by.is_empty() && !call.params.distinct {
                    call.params.order_by.clone_from(&input.order);
                }
                Ok(Transformed::yes(expr))
            });
            substitute(call?.data, &input.keys)
        };
        let calls = aggregate.aggr_expr.iter().map(|call| build::keep_name(call.clone(), ordered));
        let calls = calls.collect::<Result<_>>()?;
        Ok(Keyed::unordered(build::aggregate(input.plan, groups, calls)?, input.keys))
    }

    fn aggregate(&mut self, aggregate: &Aggregate) -> Result<Keyed> {
        let groups = self.group(aggregate)?;
        if !aggregate.group_expr.is_empty() {
            return Ok(groups);
        }
        let domain = self.domain(groups.parameters())?;
        let (conditions, names) = (domain.matches(&groups)?, aggregate.schema.columns());
        let results = with_empty_results(aggregate, names.iter().cloned().map(Expr::Column).collect())?;
        let results = results.into_iter().zip(&names).map(|(result, name)| build::named(result, name));
        let exprs = results.chain(domain.key_values()).collect();
        let plan = build::join(domain.plan, groups.plan, JoinType::Left, conditions)?;
        Ok(Keyed::unordered(build::project(plan, exprs)?, domain.keys))
    }

    fn join(&mut self, join: &Join) -> Result<Keyed> {
        let (mut left, mut right) = (self.unnest(&join.left)?, self.unnest(&join.right)?);
        let (kind, conditions) = (join.join_type, build::conditions(join)?);
        let mut keys = left.keys.clone();
        keys.extend(right.keys.iter().filter(|key| left.key(&key.parameter).is_none()).cloned());
        if kind == JoinType::Inner {
            let same_keys = left.matches(&right)?;
            let plan = build::join(left.plan, right.plan, kind, same_keys)?;
            return self.filter(Keyed::unordered(plan, keys), conditions);
        }
        // A side whose rows can appear without a match needs every key.
        let mut parameters = self.missing(&conditions, &keys)?;
        parameters.extend(keys.into_iter().map(|key| key.parameter));
        let keeps_right = matches!(kind, JoinType::Right | JoinType::RightSemi | JoinType::RightAnti);
        if !keeps_right {
            left = self.bind(left, parameters.clone())?;
        }
        if keeps_right || kind == JoinType::Full {
            right = self.bind(right, parameters)?;
        }
        let mut keys = if keeps_right { right.keys.clone() } else { left.keys.clone() };
        let mut conditions = substitute_all(conditions, &keys)?;
        conditions.extend(left.matches(&right)?);
        let mut plan = build::join(left.plan, right.plan.clone(), kind, conditions)?;
        if kind == JoinType::Full {
            let mut exprs = build::columns(&plan);
            for key in &mut keys {
                let Some(other) = right.key(&key.parameter) else { continue };
                let either = build::or_default(key.value(), other.value());
                (key.column, key.is_substituted) = (self.context.column(), false);
                exprs.push(build::named(either, &key.column));
            }
            plan = build::project(plan, exprs)?;
        }
        Ok(Keyed::unordered(plan, keys))
    }

    fn union(&mut self, union: &Union) -> Result<Keyed> {
        let inputs = union.inputs.iter().map(|input| self.unnest(input)).collect::<Result<Vec<_>>>()?;
        let mut parameters = Vec::new();
        for parameter in inputs.iter().flat_map(Keyed::parameters) {
            if !parameters.contains(&parameter) {
                parameters.push(parameter);
            }
        }
        let keys = self.new_keys(parameters.clone(), false);
        let (mut names, mut branches) = (union.schema.columns(), Vec::new());
        names.extend(keys.iter().map(|key| key.column.clone()));
        let common: Vec<Column> = names.iter().map(|_| self.context.column()).collect();
        for (input, original) in inputs.into_iter().zip(&union.inputs) {
            let input = self.bind(input, parameters.clone())?;
            let exprs = build::columns(original).into_iter().chain(substitute_all(parameters.clone(), &input.keys)?);
            let exprs = exprs.zip(&common).map(|(expr, name)| build::named(expr, name)).collect();
            branches.push(build::project(input.plan, exprs)?);
        }
        Ok(Keyed::unordered(build::rename(build::union(branches)?, &names)?, keys))
    }
}
