//! Builds the groups, aggregates and predicates of a rollup that are expressions, from the statement's syntax tree.
//!
//! Planned expressions have no stable serialization, so a definition stores SQL text. Anything that [`ExprAnalyzer`]
//! can express without an expression keeps that form, which the rollup rewrite understands.

use std::ops::ControlFlow;

use datafusion::{
    execution::SessionState,
    logical_expr::{Expr as Planned, LogicalPlan, utils::split_conjunction},
    sql::sqlparser::ast::{
        BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Select, SelectItem, SetExpr,
    },
};
use galoo_proto::rollup::{
    self, Aggregate, Expression, ExpressionInput, Group, Literal, Operand, Predicate, Property, PropertyType, Test,
    literal, operand,
};
use galoo_storage::{
    rollup::{definition::retype::EACH_FLOAT, expression},
    scan::Column,
};

use super::{DefineError, unmaintainable};
use crate::{
    EventsTable, QuerySettings,
    dialect::{
        number_bucket,
        syntax::{self, spelled},
    },
    optimizer::pushdown,
    rollup::analyze::{ExprAnalyzer, GroupExpr, unaliased},
    visit::{SyntaxNode, visit_expressions, visit_expressions_mut},
};

/// The maximum size of an expression's text.
const SQL_BYTES_MAX: usize = 8 << 10;

/// The functions whose result depends on the time, the session or chance.
const UNSTABLE: &str = "now current_timestamp current_date current_time localtime localtimestamp clock_timestamp \
    statement_timestamp transaction_timestamp timeofday today random rand random_normal uuid gen_random_uuid version \
    current_setting current_user session_user user current_role current_catalog current_database current_schema \
    current_schemas pg_backend_pid";

/// Parses a rollup's SELECT. Column names lose their qualifiers, because the only table is `events`.
pub(super) fn select(sql: &str) -> Result<Select, DefineError> {
    let mut query = syntax::parser(sql)?.parse_query()?;
    let mut select = loop {
        match *query.body {
            SetExpr::Select(select) => break *select,
            SetExpr::Query(inner) => query = inner,
            _ => return Err(unmaintainable("it must be a single SELECT with aggregates and GROUP BY")),
        }
    };
    let _all = visit_expressions_mut(&mut select, |expr| {
        if let Expr::CompoundIdentifier(parts) = expr
            && let Some(name) = parts.pop()
        {
            *expr = Expr::Identifier(name);
        }
        ControlFlow::<()>::Continue(())
    });
    Ok(select)
}

/// Returns the first expression in `tree` that is `wanted`, as text.
fn find(tree: &impl SyntaxNode, wanted: impl Fn(&Expr) -> bool) -> Option<String> {
    let visit =
        |expr: &Expr| if wanted(expr) { ControlFlow::Break(expr.to_string()) } else { ControlFlow::Continue(()) };
    visit_expressions(tree, visit).break_value()
}

/// Rejects a SELECT in which an expression depends on anything but the event.
pub(super) fn check_deterministic(select: &Select) -> Result<(), DefineError> {
    if find(select, |expr| matches!(expr, Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. })).is_some()
    {
        return Err(unmaintainable("subqueries are not supported"));
    }
    let is_relative = |text: Option<String>| {
        text.is_some_and(|text| {
            ["now", "today", "tomorrow", "yesterday"].contains(&text.trim().to_lowercase().as_str())
        })
    };
    let names_now = |expr: &Expr| matches!(bare(expr), Expr::Value(value) if is_relative(value.clone().into_string()));
    let is_time = |expr: &Expr| is_column(expr, "event_time") || is_column(expr, "ingest_time");
    let unstable = find(select, |expr| match expr {
        Expr::Function(call) => {
            let name = name_of(call);
            UNSTABLE.split(' ').any(|unstable| unstable == name) || name == "age" && arguments(call).len() == 1
        }
        Expr::TypedString(typed) => is_relative(typed.value.clone().into_string()),
        Expr::Cast { expr, .. } => names_now(expr),
        Expr::BinaryOp { left, right, .. } => is_time(left) && names_now(right) || is_time(right) && names_now(left),
        Expr::Between { expr, low, high, .. } => is_time(expr) && (names_now(low) || names_now(high)),
        _ => false,
    });
    unstable.map_or(Ok(()), |text| {
        Err(unmaintainable(format!("{text} is not deterministic; use it when you query the rollup")))
    })
}

/// Removes the parentheses around an expression.
pub(super) fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

pub(super) fn is_column(expr: &Expr, name: &str) -> bool {
    matches!(bare(expr), Expr::Identifier(found) if spelled(found) == name)
}

/// Returns a function's name without its schema.
pub(super) fn name_of(call: &Function) -> String {
    call.name.0.last().and_then(|part| part.as_ident()).map(spelled).unwrap_or_default()
}

/// Returns the arguments of a call other than `*`, each with its name if it has one.
pub(super) fn arguments(call: &Function) -> Vec<(Option<String>, &Expr)> {
    let FunctionArguments::List(list) = &call.args else { return Vec::new() };
    let all = list.args.iter().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some((None, expr)),
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. }
        | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg: FunctionArgExpr::Expr(expr), .. } => {
            Some((Some(spelled(name)), expr))
        }
        _ => None,
    });
    all.collect()
}

/// Returns the expression of an item of the select list.
pub(super) fn item(item: Option<&SelectItem>) -> Result<&Expr, DefineError> {
    match item {
        Some(SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => Ok(bare(expr)),
        _ => Err(unmaintainable("the select list must name each column")),
    }
}

/// Returns whether an expression casts anything but a constant. The planner drops a cast to a column's current type,
/// but the cast matters once the property's type changes.
fn has_cast(expr: &Expr) -> bool {
    find(expr, |expr| matches!(expr, Expr::Cast { expr, .. } if find(&**expr, is_identifier).is_some())).is_some()
}

fn is_identifier(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_))
}

/// Translates the parts of one rollup's SELECT.
pub(super) struct Translator<'a> {
    pub(super) session: &'a SessionState,
    pub(super) events: &'a EventsTable,
}

impl Translator<'_> {
    /// Returns the stored form of the text `sql`, whose columns are those of `parts`. Its result type is not set.
    pub(super) fn untyped(&self, sql: String, parts: &[&Expr]) -> Result<Expression, DefineError> {
        if sql.len() > SQL_BYTES_MAX {
            return Err(unmaintainable(format!("an expression has {} bytes; the limit is {SQL_BYTES_MAX}", sql.len())));
        }
        let mut inputs: Vec<ExpressionInput> = Vec::new();
        for part in parts {
            let _all = visit_expressions(*part, |expr| {
                if let Expr::Identifier(name) = expr
                    && let name = spelled(name)
                    && let Some(column) = self.events.column(&name)
                    && inputs.iter().all(|input| input.name != name)
                {
                    let property = match column {
                        Column::Property { name, column_type } => {
                            Some(Property { name: name.clone(), r#type: expression::stored_type(*column_type).into() })
                        }
                        _ => None,
                    };
                    inputs.push(ExpressionInput { name, property });
                }
                ControlFlow::<()>::Continue(())
            });
        }
        let has_instant =
            QuerySettings::has_zoned_times(self.session) && inputs.iter().any(|input| input.name == "event_time");
        let sql = if has_instant { super::zones::with_instants(&sql)? } else { sql };
        Ok(Expression { sql, inputs, ..Expression::default() })
    }

    fn typed(&self, sql: String, parts: &[&Expr]) -> Result<Expression, DefineError> {
        let mut stored = self.untyped(sql, parts)?;
        expression::infer_type(&mut stored).map_err(|reason| unmaintainable(format!("{}: {reason}", stored.sql)))?;
        Ok(stored)
    }

    /// Translates a WHERE clause into the counted event types and the predicates.
    pub(super) async fn filter(&self, clause: Option<&Expr>) -> Result<(Vec<String>, Vec<Predicate>), DefineError> {
        let (mut event_types, mut predicates) = (Vec::new(), Vec::new());
        let mut pending: Vec<&Expr> = clause.into_iter().collect();
        while let Some(conjunct) = pending.pop() {
            if let Expr::BinaryOp { left, op: BinaryOperator::And, right } = bare(conjunct) {
                pending.extend([&**right, &**left]);
                continue;
            }
            let sql = syntax::text_of(bare(conjunct));
            let plan = syntax::plan(self.session, &format!("SELECT 1 FROM events WHERE {sql}")).await?;
            let planned = match plan.inputs().first().copied() {
                Some(LogicalPlan::Filter(filter)) if !has_cast(conjunct) => split_conjunction(&filter.predicate),
                _ => Vec::new(),
            };
            if let [predicate] = planned.as_slice()
                && let Some(("event_type", types)) = pushdown::alternatives(predicate)
                && event_types.is_empty()
            {
                event_types = types;
                continue;
            }
            let simple = planned.iter().map(|predicate| ExprAnalyzer(self.events).predicates(predicate));
            match simple.collect::<Result<Vec<_>, _>>() {
                Ok(simple) if !simple.is_empty() => predicates.extend(simple.into_iter().flatten()),
                _ => predicates.push(Predicate {
                    operand: Some(operand_of(self.typed(format!("({sql}) IS TRUE"), &[conjunct])?)),
                    test: Test::Is.into(),
                    literals: vec![Literal { kind: Some(literal::Kind::Bool(true)) }],
                }),
            }
        }
        Ok((event_types, predicates))
    }

    /// Translates a group that is not the time bucket.
    pub(super) fn group(&self, written: &Expr, planned: &Planned) -> Result<Group, DefineError> {
        let numbers = match written {
            Expr::Function(call) if name_of(call) == "number_bucket" => arguments(call).pop().map(|(_, last)| last),
            _ => None,
        };
        let over = bare(numbers.unwrap_or(written));
        if is_identifier(over)
            && let Ok(GroupExpr::Group(group)) = ExprAnalyzer(self.events).group(planned)
        {
            return Ok(group);
        }
        if numbers.is_some() {
            let stored = self.typed(syntax::text_of(over), &[over])?;
            let float = (stored.r#type() == PropertyType::Float).then_some(arrow::datatypes::DataType::Float64);
            if let Some((width, _)) = number_bucket::of(unaliased(planned), |_| float.clone())? {
                return Ok(Group { operand: Some(operand_of(stored)), width: Some(width) });
            }
        }
        let stored = without_player_ids(self.typed(syntax::text_of(written), &[written])?, written)?;
        let width = (stored.r#type() == PropertyType::Float).then_some(EACH_FLOAT);
        Ok(Group { operand: Some(operand_of(stored)), width })
    }

    /// Translates an aggregate. `f(x) FILTER (WHERE c)` becomes `f(CASE WHEN c THEN x END)`.
    pub(super) fn aggregate(&self, written: &Expr, planned: &Planned) -> Result<Aggregate, DefineError> {
        use rollup::Function::{Avg, Count, CountDistinct, CountPlayers, First, Last, Quantile};
        let analyzer = ExprAnalyzer(self.events);
        let Expr::Function(call) = written else { return analyzer.function(planned) };
        let argument = arguments(call).first().map(|(_, first)| bare(first));
        let aggregate = analyzer.function_over(planned, Some(Operand::default()))?;
        let (function, filter) = (aggregate.function(), call.filter.as_deref());
        if function == CountPlayers
            && let Some(value) = argument.filter(|value| !is_column(value, "player_id"))
        {
            return Err(self.distinct_count_error(value));
        }

        if let Ok(simple) = analyzer.function(planned)
            && filter.is_none()
            && (matches!(function, Avg | Quantile) && is_float_cast(argument)
                || function == CountDistinct
                || !argument.is_some_and(has_cast))
        {
            return Ok(simple);
        }
        let value = match (function, argument) {
            // The expression only selects the events whose players are counted.
            (CountPlayers | CountDistinct, _) => None,
            (First | Last, _) if filter.is_some() && !aggregate.skips_nulls => {
                return Err(unmaintainable(format!("{written}: FILTER requires IGNORE NULLS")));
            }
            (_, argument) => argument,
        };
        let mut sql = value.map_or_else(|| "true".to_owned(), syntax::text_of);
        if function == Count && value.is_some() {
            // Any type can be counted.
            sql = format!("CASE WHEN ({sql}) IS NOT NULL THEN true END");
        }
        if let Some(filter) = filter {
            sql = format!("CASE WHEN {} THEN {sql} END", syntax::text_of(filter));
        }
        let stored = self.typed(sql, &value.into_iter().chain(filter).collect::<Vec<_>>())?;
        let stored = match value {
            Some(value) => without_player_ids(stored, value)?,
            None => stored,
        };
        Ok(Aggregate { operand: Some(operand_of(stored)), ..aggregate })
    }

    /// Returns the error for `count(DISTINCT value)` of anything but the player id, which names the estimate to use.
    fn distinct_count_error(&self, value: &Expr) -> DefineError {
        let sql = syntax::text_of(value);
        // `approx_distinct` takes neither floats nor rows.
        let is_accepted = self.typed(sql.clone(), &[value]).is_ok_and(|stored| stored.r#type() != PropertyType::Float);
        let estimated = if is_accepted { sql.clone() } else { format!("CAST({sql} AS TEXT)") };
        unmaintainable(format!(
            "count(DISTINCT {sql}) is not supported, because a rollup has exact distinct counts only of player_id; use \
             approx_distinct({estimated}) for an estimate"
        ))
    }
}

/// Returns whether an argument is a cast to `double precision`, which does not change an average or a quantile.
fn is_float_cast(argument: Option<&Expr>) -> bool {
    let Some(Expr::Cast { expr, data_type, .. }) = argument else { return false };
    let name = data_type.to_string();
    is_identifier(bare(expr)) && (name.starts_with("DOUBLE") || name == "FLOAT8")
}

/// Rejects a cast of the player id, and text that is computed from it, because erasure would not find them in the
/// cells.
fn without_player_ids(stored: Expression, value: &Expr) -> Result<Expression, DefineError> {
    let mut uncast = bare(value);
    while let Expr::Cast { expr, .. } = uncast {
        uncast = bare(expr);
    }
    let is_text = stored.r#type() == PropertyType::Text;
    let reveals =
        is_text && find(value, |expr| is_column(expr, "player_id")).is_some() || is_column(uncast, "player_id");
    // The argument of a count is stored as a boolean.
    if reveals && stored.r#type() != PropertyType::Bool {
        return Err(unmaintainable(format!(
            "{value} would retain the ids of forgotten players; group by player_id instead"
        )));
    }
    Ok(stored)
}

fn operand_of(stored: Expression) -> Operand {
    Operand { column: Some(operand::Column::Expression(stored)) }
}
