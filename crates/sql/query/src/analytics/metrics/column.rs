//! Resolves the game metrics options that name a column or a condition: a property, a nested path or an expression.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::{ast::Expr, tokenizer::Token};

use crate::{
    EventsTable, PROPERTY_PREFIX, dialect::syntax, limits, rollup::define::DefineError, visit::visit_expressions_mut,
};

/// Text that marks a value as an expression. A path such as `data.item-id` has none of it.
const OPERATORS: [&str; 8] = ["*", "/", "+", " - ", "(", "::", "||", "->"];

/// The start of the SQL for a path.
const PATH_START: &str = "json_extract_path_text(";

/// Returns the SQL for an option's value, or `None` if the value is to be taken as a column name. If `is_number`, the
/// result is a float.
pub(super) fn computed(events: &EventsTable, value: &str, is_number: bool) -> Result<Option<String>, DefineError> {
    if events.column(value).is_some() {
        return Ok(None);
    }
    let typed = |sql: String| if is_number { format!("CAST({sql} AS DOUBLE PRECISION)") } else { format!("({sql})") };
    let has_operator = OPERATORS.iter().any(|operator| value.contains(operator));
    let sql = match (path(events, value).filter(|_| !has_operator), expression(value)) {
        (Some(path), _) => path,
        (None, None | Some(Expr::Identifier(_) | Expr::CompoundIdentifier(_))) => return Ok(None),
        (None, Some(expr)) => with_paths(events, expr, &typed)?,
    };
    Ok(Some(typed(sql)))
}

/// Returns the SQL for a condition on an event, or `None` if the value is not an expression.
pub(super) fn condition(events: Option<&EventsTable>, value: &str) -> Result<Option<String>, DefineError> {
    if events.is_some_and(|events| events.column(value).is_some()) {
        return Ok(Some(format!("\"{}\"", value.replace('"', "\"\""))));
    }
    let Some(expr) = expression(value) else { return Ok(None) };
    limits::check_syntax(&expr)?;
    let is_path = matches!(expr, Expr::CompoundIdentifier(_));
    let sql = match events {
        Some(events) => with_paths(events, expr, &|path| format!("({path})"))?,
        None => syntax::text_of(&expr),
    };
    // A path is text.
    Ok(Some(if is_path { format!("TRY_CAST({sql} AS BOOLEAN)") } else { format!("({sql})") }))
}

/// Returns the SQL for an expression, in which `typed` wraps the text at each nested path.
fn with_paths(events: &EventsTable, mut expr: Expr, typed: &dyn Fn(String) -> String) -> Result<String, DefineError> {
    limits::check_syntax(&expr)?;
    let _all = visit_expressions_mut(&mut expr, |part| {
        if let Expr::CompoundIdentifier(names) = &*part {
            let dotted = names.iter().map(|name| name.value.as_str()).collect::<Vec<_>>().join(".");
            if let Some(nested) = path(events, &dotted).and_then(|sql| expression(&typed(sql))) {
                *part = nested;
            }
        }
        ControlFlow::<()>::Continue(())
    });
    Ok(syntax::text_of(&expr))
}

/// Parses the value of an option, if it is an SQL expression.
pub(super) fn expression(value: &str) -> Option<Expr> {
    let mut parser = syntax::parser(value).ok()?;
    let expr = parser.parse_expr().ok()?;
    (parser.peek_token().token == Token::EOF).then_some(expr)
}

/// Returns the SQL for a path such as `data.amount`, starting from the longest prefix that is a column. If there is
/// none, the path starts from its first name, which is then a property that no event has yet.
fn path(events: &EventsTable, value: &str) -> Option<String> {
    let from_column = value.rmatch_indices('.').find_map(|(at, _)| {
        let root = &value[..at];
        // An event's own property called `properties` takes precedence over the built-in column.
        let names = [format!("{PROPERTY_PREFIX}{root}"), root.to_owned()];
        let column = names.into_iter().find(|name| events.column(name).is_some())?;
        Some((column, &value[at + 1..]))
    });
    let (column, steps) = from_column.or_else(|| {
        let (root, steps) = value.split_once('.')?;
        let is_name = root.starts_with(|first: char| first.is_alphabetic() || first == '_') && root != "events";
        (is_name && !value.contains(char::is_whitespace)).then(|| (root.to_owned(), steps))
    })?;
    let column = column.replace('"', "\"\"");
    let steps: Vec<_> = steps.split('.').map(|step| format!("'{}'", step.replace('\'', "''"))).collect();
    Some(format!("{PATH_START}\"{column}\", {})", steps.join(", ")))
}

/// Returns the text at a path if `sql` converts it to a number, and otherwise `sql`.
pub(super) fn unconverted(sql: &str) -> &str {
    let inner = sql.strip_prefix("CAST(").and_then(|rest| rest.strip_suffix(" AS DOUBLE PRECISION)"));
    inner.filter(|inner| inner.starts_with(PATH_START) && inner.ends_with("')")).unwrap_or(sql)
}
