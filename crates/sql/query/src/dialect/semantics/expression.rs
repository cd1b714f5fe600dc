//! Types an expression of an untyped plan.

use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TreeNode},
    },
    error::Result,
    logical_expr::{
        Case, Expr, ExprSchemable, Operator, Subquery, binary_expr,
        expr::{Exists, InSubquery, SetComparison},
    },
};
use galoo_pgtypes::{Type, sqlstate};

use super::{
    Typer,
    conditional::lazy_case,
    expression_syntax::NATIVE_CAST,
    failure,
    overloads::exactly,
    pending::{Callee, Pending},
    types::{Relation, Scope, SqlType, Typed},
};

impl Typer<'_> {
    pub(super) fn expressions(&self, exprs: &[Expr], scope: &Scope) -> Result<Vec<Typed>> {
        exprs.iter().map(|expr| self.expression(expr, scope)).collect()
    }

    /// Types an expression over the columns of `scope`. The result has no aliases.
    pub(super) fn expression(&self, expr: &Expr, scope: &Scope) -> Result<Typed> {
        let typed = |expr: &Expr| self.expression(expr, scope);
        let negated = |is_negated: bool, test: Expr| Typed::boolean(if is_negated { !test } else { test });
        if let Some((callee, args)) = Pending::of(expr) {
            return match (callee, args) {
                (Callee::Function(name), [Expr::Cast(cast)]) if name == NATIVE_CAST => {
                    let to = SqlType::of_field(&cast.field);
                    let value = typed(&cast.expr)?;
                    let value = if value.ty.arrow.is_null() { self.convert(value, &to)? } else { value };
                    Ok(Typed::new(
                        Expr::Cast(datafusion::logical_expr::Cast { expr: Box::new(value.expr), ..cast.clone() }),
                        to,
                    ))
                }
                _ => self.resolve(callee, self.expressions(args, scope)?),
            };
        }
        Ok(match expr {
            Expr::Alias(alias) => typed(&alias.expr)?,
            // The planner inserted this cast by its own rules.
            Expr::Cast(cast) => typed(&cast.expr)?,
            Expr::Column(column) => match scope.find(column) {
                Some(ty) => Typed::new(expr.clone(), ty.clone()),
                None => Typed::new(expr.clone(), SqlType::of_arrow(expr.get_type(&scope.schema)?)),
            },
            Expr::OuterReferenceColumn(field, column) => self.outer_column(field, column),
            Expr::Literal(value, _) => Typed::constant(value.clone()),
            Expr::Placeholder(placeholder) => self.parameter(&placeholder.id),
            Expr::BinaryExpr(binary) if matches!(binary.op, Operator::And | Operator::Or) => {
                let operand = |expr: &Expr| self.condition(expr, scope, &binary.op.to_string());
                Typed::boolean(binary_expr(operand(&binary.left)?, binary.op, operand(&binary.right)?))
            }
            Expr::BinaryExpr(binary) if super::compare::comparison(&symbol_of(binary.op)).is_some() => {
                Typed::boolean(self.compare(typed(&binary.left)?, binary.op, typed(&binary.right)?)?)
            }
            Expr::BinaryExpr(binary) => self.native_operator(typed(&binary.left)?, binary.op, typed(&binary.right)?)?,
            Expr::Not(_)
            | Expr::IsTrue(_)
            | Expr::IsFalse(_)
            | Expr::IsUnknown(_)
            | Expr::IsNotTrue(_)
            | Expr::IsNotFalse(_)
            | Expr::IsNotUnknown(_) => Typed::boolean(
                expr.clone().map_children(|test| self.condition(&test, scope, "NOT or IS").map(Transformed::yes))?.data,
            ),
            Expr::IsNull(value) => Typed::boolean(self.resolve_untyped(typed(value)?)?.expr.is_null()),
            Expr::IsNotNull(value) => Typed::boolean(self.resolve_untyped(typed(value)?)?.expr.is_not_null()),
            Expr::Negative(value) => self.negate(typed(value)?)?,
            Expr::Like(like) => self.like(
                like.negated,
                like.case_insensitive,
                typed(&like.expr)?,
                typed(&like.pattern)?,
                like.escape_char,
            )?,
            Expr::Between(between) => negated(
                between.negated,
                self.between(typed(&between.expr)?, typed(&between.low)?, typed(&between.high)?)?,
            ),
            Expr::InList(list) => {
                Typed::boolean(self.in_list(typed(&list.expr)?, self.expressions(&list.list, scope)?, list.negated)?)
            }
            Expr::Case(case) => self.case(case, scope)?,
            Expr::ScalarFunction(call) => {
                let mut args = self.expressions(&call.args, scope)?;
                // These come from subscripts. DataFusion counts a negative one from the end.
                let minimums: &[i64] = match call.name() {
                    "array_element" => &[0],
                    "array_slice" => &[1, 0],
                    _ => &[],
                };
                for (index, minimum) in args.iter_mut().skip(1).zip(minimums) {
                    let integer = self.convert(index.clone(), &SqlType::of(Type::Int8))?;
                    *index = self.function("greatest", vec![integer, Typed::constant(*minimum)])?;
                }
                self.call_builtin(call.func.clone(), args)?
            }
            Expr::AggregateFunction(call) => self.aggregate(call, scope)?,
            Expr::WindowFunction(call) => self.window(call, scope)?,
            Expr::ScalarSubquery(query) => {
                let rows = self.nested(&query.subquery, scope)?;
                let ty = rows
                    .types
                    .first()
                    .cloned()
                    .ok_or_else(|| failure(sqlstate::SYNTAX_ERROR, "subquery must return one column"))?;
                Typed::new(Expr::ScalarSubquery(subquery(rows, query)), ty)
            }
            Expr::Exists(exists) => {
                let rows = self.nested(&exists.subquery.subquery, scope)?;
                Typed::boolean(Expr::Exists(Exists::new(subquery(rows, &exists.subquery), exists.negated)))
            }
            Expr::InSubquery(test) => {
                let (value, query) = self.against_subquery(typed(&test.expr)?, &test.subquery, scope)?;
                Typed::boolean(Expr::InSubquery(InSubquery::new(value, query, test.negated)))
            }
            Expr::SetComparison(test) => {
                let (expr, subquery) = self.against_subquery(typed(&test.expr)?, &test.subquery, scope)?;
                Typed::boolean(Expr::SetComparison(SetComparison { expr, subquery, ..test.clone() }))
            }
            _ => {
                let child = |child: Expr| Ok(Transformed::yes(self.resolve_untyped(typed(&child)?)?.expr));
                let expr = expr.clone().map_children(child)?.data;
                let ty = SqlType::of_arrow(expr.get_type(&scope.schema)?);
                Typed::new(expr, ty)
            }
        })
    }

    /// Types an expression that must be a boolean. `construct` names its use in an error.
    pub(super) fn condition(&self, expr: &Expr, scope: &Scope, construct: &str) -> Result<Expr> {
        let value = self.expression(expr, scope)?;
        if !value.ty.is_unknown && !value.ty.is(Type::Bool) {
            return Err(failure(
                sqlstate::DATATYPE_MISMATCH,
                format!("argument of {construct} must be type boolean, not type {}", value.ty),
            ));
        }
        Ok(self.coerce(value, Type::Bool)?.expr)
    }

    fn outer_column(&self, field: &Field, column: &Column) -> Typed {
        let found = self.outer.borrow().iter().rev().find_map(|scope| scope.find(column).cloned());
        let ty = found.unwrap_or_else(|| SqlType::of_field(field));
        let field = Field::new(field.name(), ty.arrow.clone(), true);
        Typed::new(Expr::OuterReferenceColumn(Arc::new(field), column.clone()), ty)
    }

    fn case(&self, case: &Case, scope: &Scope) -> Result<Typed> {
        let tests = case.when_then_expr.iter().map(|(test, _)| test.as_ref());
        let (operand, tests): (_, Vec<Expr>) = match &case.expr {
            Some(operand) => {
                let values = [operand.as_ref()].into_iter().chain(tests).map(|value| self.expression(value, scope));
                let keys = self.comparable(values.collect::<Result<_>>()?)?;
                let mut keys = keys.into_iter().map(super::compare::without_negative_zero);
                (keys.next().map(Box::new), keys.collect())
            }
            None => (None, tests.map(|test| self.condition(test, scope, "CASE/WHEN")).collect::<Result<_>>()?),
        };
        let results = case.when_then_expr.iter().map(|(_, result)| result).chain(&case.else_expr);
        let (results, ty) =
            self.unify("CASE", results.map(|result| self.expression(result, scope)).collect::<Result<_>>()?)?;
        let mut results = results.into_iter().map(|result| Box::new(result.expr));
        let branches = tests.into_iter().map(Box::new).zip(results.by_ref()).collect();
        Ok(Typed::new(lazy_case(Case::new(operand, branches, results.next()), ty.is(Type::Bool)), ty))
    }

    /// Types a plan that can refer to the columns of `scope`.
    pub(super) fn nested(&self, plan: &datafusion::logical_expr::LogicalPlan, scope: &Scope) -> Result<Relation> {
        self.outer.borrow_mut().push(scope.clone());
        let rows = self.relation(plan);
        self.outer.borrow_mut().pop();
        rows
    }

    /// Makes a value and the column of a subquery comparable.
    fn against_subquery(&self, value: Typed, query: &Subquery, scope: &Scope) -> Result<(Box<Expr>, Subquery)> {
        let rows = self.nested(&query.subquery, scope)?;
        let [column] = <[Typed; 1]>::try_from(rows.scope().columns())
            .map_err(|_| failure(sqlstate::SYNTAX_ERROR, "subquery has too many columns"))?;
        let [value, key] = exactly("IN", self.comparable(vec![value, column])?)?;
        Ok((Box::new(value.expr), subquery(rows.replace_columns(vec![key])?, query)))
    }
}

fn symbol_of(operator: Operator) -> String {
    if operator == Operator::NotEq { "<>".to_owned() } else { operator.to_string() }
}

/// Returns `untyped` with the plan of `rows`.
pub(super) fn subquery(rows: Relation, untyped: &Subquery) -> Subquery {
    Subquery {
        outer_ref_columns: rows.plan.all_out_ref_exprs(),
        subquery: Arc::new(rows.plan),
        spans: untyped.spans.clone(),
    }
}
