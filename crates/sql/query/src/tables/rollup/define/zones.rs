//! Keeps a rollup independent of any session's time zone. Its expressions are evaluated in UTC.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator::{Minus, Plus},
    DataType, DateTimeField, Expr, SelectItem, TimezoneInfo,
};
use galoo_pgtypes::{Type, Zone, parse};

use super::{
    DefineError,
    computed::{self, arguments, bare, is_column, name_of},
    unmaintainable,
};
use crate::{
    dialect::syntax,
    rollup::statement::Statement,
    semantics::instants::INSTANT,
    visit::{SyntaxNode, visit_expressions, visit_expressions_mut},
};

/// The functions that return one of their arguments, or do not look at it.
const NEUTRAL: [&str; 9] =
    ["min", "max", "count", "approx_distinct", "first_value", "last_value", "coalesce", "least", "greatest"];

/// Makes `event_time` a `timestamptz` in an expression. The compiler of stored expressions reads it as a `timestamp`.
pub(super) fn with_instants(sql: &str) -> Result<String, DefineError> {
    let instant = syntax::parser(&format!("\"{INSTANT}\"(event_time)"))?.parse_expr()?;
    let mut expr = syntax::parser(sql)?.parse_expr()?;
    let _all = visit_expressions_mut(&mut expr, |expr| {
        if matches!(expr, Expr::Identifier(_)) && is_column(expr, "event_time") {
            *expr = instant.clone();
        }
        ControlFlow::<()>::Continue(())
    });
    Ok(syntax::text_of(&expr))
}

/// Applies [`check_expressions`] to what a statement adds to a rollup.
pub(crate) fn check_rollup(statement: &Statement, zone: &Zone) -> Result<(), DefineError> {
    match statement {
        _ if zone.is_utc() => Ok(()),
        Statement::Create { rollup, .. } => check_expressions(&computed::select(&rollup.select)?, zone),
        Statement::Alter { added, .. } => added.iter().try_for_each(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => check_expressions(expr, zone),
            _ => Ok(()),
        }),
        Statement::Drop { .. } => Ok(()),
    }
}

/// Fails if an expression means something else in `zone` than in UTC.
pub(crate) fn check_expressions(node: &impl SyntaxNode, zone: &Zone) -> Result<(), DefineError> {
    let visit = |expr: &Expr| match !zone.is_utc() && depends_on(expr, zone) {
        true => ControlFlow::Break(expr.to_string()),
        false => ControlFlow::Continue(()),
    };
    let ControlFlow::Break(expr) = visit_expressions(node, visit) else { return Ok(()) };
    let name = zone.name();
    Err(unmaintainable(format!(
        "{expr} depends on the connection's time zone, {name}; name the zone, as in time_bucket('1 day', event_time, \
         '{name}') or event_time AT TIME ZONE '{name}', or SET TimeZone = 'UTC'"
    )))
}

/// Returns whether an expression is `event_time`, or a `timestamptz` that is derived from it.
fn is_instant(expr: &Expr) -> bool {
    match bare(expr) {
        Expr::Function(call) => {
            let name = name_of(call);
            let keeps_type = ["time_bucket", "date_trunc", "coalesce", "least", "greatest"].contains(&name.as_str());
            keeps_type && arguments(call).iter().any(|(_, argument)| is_instant(argument))
        }
        Expr::Cast {
            expr, data_type: DataType::Timestamp(_, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone), ..
        } => is_instant(expr),
        Expr::BinaryOp { left, op: Plus | Minus, right } => is_instant(left) != is_instant(right),
        Expr::CompoundIdentifier(parts) => parts.last().is_some_and(|name| syntax::spelled(name) == "event_time"),
        other => is_column(other, "event_time"),
    }
}

fn depends_on(expr: &Expr, zone: &Zone) -> bool {
    // A constant without an offset is a local time.
    let is_local = |operand: &Expr| {
        let text = match bare(operand) {
            Expr::Value(value) => value.clone().into_string(),
            Expr::TypedString(typed) => typed.value.clone().into_string(),
            _ => None,
        };
        text.is_some_and(|text| {
            parse(&text, Type::TimestampTz, zone).ok() != parse(&text, Type::TimestampTz, &Zone::UTC).ok()
        })
    };
    match expr {
        Expr::Cast { data_type: DataType::Timestamp(_, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone), .. } => false,
        Expr::Cast { expr, .. } => is_instant(expr),
        Expr::Extract { field, expr, .. } => *field != DateTimeField::Epoch && is_instant(expr),
        Expr::BinaryOp { left, right, .. } => {
            is_instant(left) && is_local(right) || is_instant(right) && is_local(left)
        }
        Expr::Between { expr, low, high, .. } => is_instant(expr) && (is_local(low) || is_local(high)),
        Expr::Function(call) => {
            let arguments = arguments(call);
            let is_independent = match name_of(call).as_str() {
                "time_bucket" | "timezone" => true,
                "date_trunc" => arguments.len() == 3,
                name => NEUTRAL.contains(&name),
            };
            !is_independent && arguments.iter().any(|(_, argument)| is_instant(argument))
        }
        _ => false,
    }
}
