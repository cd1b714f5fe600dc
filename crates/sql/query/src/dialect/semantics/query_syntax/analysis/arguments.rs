//! Takes the named arguments of a call one by one, and checks their form. The planner checks their types.

use std::ops::RangeInclusive;

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr},
};

use super::super::{from::stop_if, set_functions::returns_set, tree};
use crate::{
    analytics::analysis::{Kind, invalid},
    dialect::syntax::spelled,
    visit::{SyntaxNode, visit_expressions},
};

pub(super) struct Arguments {
    kind: Kind,
    /// The arguments that have not been taken.
    given: Vec<(String, Expr)>,
    /// The names that the function has looked for.
    accepted: Vec<&'static str>,
}

impl Arguments {
    pub(super) fn of(kind: Kind, arguments: &[FunctionArg]) -> Result<Self> {
        let mut given: Vec<(String, Expr)> = Vec::new();
        for argument in arguments {
            let (FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. }
            | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg: FunctionArgExpr::Expr(value), .. }) =
                argument
            else {
                return Err(invalid(kind, "each argument must be written as name => value"));
            };
            let name = spelled(name);
            if given.iter().any(|(earlier, _)| *earlier == name) {
                return Err(invalid(kind, format!("the argument {name} is given more than once")));
            }
            given.push((name, value.clone()));
        }
        Ok(Self { kind, given, accepted: Vec::new() })
    }

    fn take(&mut self, name: &'static str) -> Option<Expr> {
        self.accepted.push(name);
        let position = self.given.iter().position(|(given, _)| given == name)?;
        Some(self.given.remove(position).1)
    }

    /// Takes an expression that is evaluated for each event or player.
    pub(super) fn expression(&mut self, name: &'static str) -> Result<Option<Expr>> {
        let value = self.take(name);
        self.check_per_row(name, &value)?;
        Ok(value)
    }

    pub(super) fn required(&mut self, name: &'static str) -> Result<Expr> {
        self.expression(name)?.ok_or_else(|| self.missing(name))
    }

    /// Takes an expression that has one value for the whole call. It may have parameters.
    pub(super) fn constant(&mut self, name: &'static str) -> Result<Option<Expr>> {
        let value = self.take(name);
        self.check_constant(name, &value)?;
        Ok(value)
    }

    /// Takes the elements of an `ARRAY[...]`, which need not have one type.
    pub(super) fn list(&mut self, name: &'static str, lengths: RangeInclusive<usize>) -> Result<Option<Vec<Expr>>> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let Expr::Array(array) = tree::bare(&value) else {
            return Err(invalid(self.kind, format!("{name} must be written as ARRAY[...]")));
        };
        if !lengths.contains(&array.elem.len()) {
            let (least, most) = lengths.into_inner();
            let allowed = if least == most { most.to_string() } else { format!("{least} to {most}") };
            return Err(invalid(
                self.kind,
                format!("{name} has {} elements; it must have {allowed}", array.elem.len()),
            ));
        }
        Ok(Some(array.elem.clone()))
    }

    /// Like [`Self::list`], for constants.
    pub(super) fn constants(
        &mut self,
        name: &'static str,
        lengths: RangeInclusive<usize>,
    ) -> Result<Option<Vec<Expr>>> {
        let values = self.list(name, lengths)?;
        self.check_constant(name, &values)?;
        Ok(values)
    }

    /// Rejects the functions that would change the number of rows, or combine the rows of several events.
    pub(super) fn check_per_row(&self, name: &str, value: &impl SyntaxNode) -> Result<()> {
        if tree::contains(value, |expr| tree::is_aggregate(expr) || tree::is_window(expr) || returns_set(expr)) {
            return Err(invalid(
                self.kind,
                format!("{name} cannot call an aggregate, window or set-returning function"),
            ));
        }
        Ok(())
    }

    fn check_constant(&self, name: &str, value: &impl SyntaxNode) -> Result<()> {
        let varies = |expr: &Expr| {
            tree::column(expr).is_some()
                || tree::is_call(expr, &["random"])
                || matches!(expr, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. })
        };
        if visit_expressions(value, |expr| stop_if(varies(expr))).is_break() {
            return Err(invalid(self.kind, format!("{name} must be a constant, without a column or a subquery")));
        }
        self.check_per_row(name, value)
    }

    pub(super) fn missing(&self, name: &str) -> DataFusionError {
        invalid(self.kind, format!("the argument {name} is required"))
    }

    /// Fails if an argument has not been taken.
    pub(super) fn finish(&self) -> Result<()> {
        let Some((name, _)) = self.given.first() else { return Ok(()) };
        Err(invalid(self.kind, format!("there is no argument {name}; the arguments are {}", self.accepted.join(", "))))
    }
}
