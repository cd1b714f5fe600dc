//! Rewrites of expressions that need no context: `COLLATE`, `OVERLAPS` and `ARRAY(subquery)`.

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{BinaryOperator, Expr, FunctionArguments, Query},
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, Builder},
    rows,
    tree::{self, error, unsupported},
};
use crate::visit::visit_expressions_mut;

/// The collations that order text by code point, as Galoo does.
const COLLATIONS: [&str; 7] = ["c", "c.utf-8", "c.utf8", "default", "pg_c_utf8", "posix", "ucs_basic"];

/// The aggregate gets the subquery's `ORDER BY` later, like any other that reads a sorted subquery.
const ARRAY: &str =
    r#"SELECT coalesce(array_agg("~element"), make_array()) AS "array" FROM elements AS "~elements" ("~element")"#;

pub(super) fn rewrite(query: &mut Query, build: &Builder) -> Result<()> {
    tree::result(visit_expressions_mut(query, |expr| tree::flow(replace(expr, build))))
}

fn replace(expr: &mut Expr, build: &Builder) -> Result<()> {
    let replacement = match expr {
        Expr::Collate { expr, collation } => {
            let name = tree::last_name(collation).unwrap_or_default();
            if !COLLATIONS.contains(&name.to_lowercase().as_str()) {
                return Err(unsupported(format!("collation \"{name}\"")));
            }
            build::take(expr)
        }
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => {
            let (Some(left), Some(right)) = (rows::fields(left), rows::fields(right)) else {
                return Err(error(sqlstate::SYNTAX_ERROR, "OVERLAPS needs a pair of values on each side"));
            };
            let ([start, end], [other_start, other_end]) = (left.as_slice(), right.as_slice()) else {
                return Err(error(sqlstate::SYNTAX_ERROR, "OVERLAPS needs a pair of values on each side"));
            };
            build::call("overlaps", [*start, *end, *other_start, *other_end].map(Expr::clone).into())
        }
        Expr::Function(function) => match &mut function.args {
            FunctionArguments::Subquery(query) if tree::last_name(&function.name).as_deref() == Some("array") => {
                let elements = build.query(ARRAY, &[], vec![("elements", build::take_query(query))])?;
                // Without the parentheses, `ANY` and `ALL` would compare with the subquery's rows.
                Expr::Nested(Box::new(Expr::Subquery(Box::new(elements))))
            }
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };
    *expr = replacement;
    Ok(())
}
