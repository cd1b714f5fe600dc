//! `INTERSECT ALL` and `EXCEPT ALL`, which DataFusion plans as joins that ignore how often a row occurs.
//!
//! Numbering the duplicates on each side makes all rows distinct, so the plain operation gives the right counts.

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{SetExpr, SetOperator},
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, Builder},
    names::Taken,
    scope::Columns,
    tree::error,
};

/// Rewrites such an operation. `left_columns` describes its left side. Returns the columns of the result.
pub(super) fn count_duplicates(body: &mut SetExpr, left_columns: &Columns, build: &Builder) -> Result<Columns> {
    let SetExpr::SetOperation { left, op, right, .. } = body else { return Ok(left_columns.clone()) };
    let op = if *op == SetOperator::Intersect { "INTERSECT" } else { "EXCEPT" };
    if !left_columns.is_complete || left_columns.names.is_empty() {
        return Err(error(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("{op} ALL is not supported with SELECT * from a table; list the columns"),
        ));
    }
    let inner: Vec<String> = left_columns.names.iter().map(|_| build.fresh_name()).collect();
    let list = inner.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ");
    let side = |table: &str| {
        format!(
            r#"SELECT {list}, row_number() OVER (PARTITION BY {list}) AS "~copy" FROM {table} AS "~{table}" ({list})"#
        )
    };
    let sides = vec![("lhs", build::query(build::take_body(left))), ("rhs", build::query(build::take_body(right)))];
    let numbered = build.query(&format!("{} {op} {}", side("lhs"), side("rhs")), &[], sides)?;
    let mut taken = Taken::default();
    let names: Vec<String> =
        left_columns.names.iter().map(|name| taken.unique(name.as_deref().unwrap_or("?column?"))).collect();
    let items = inner.iter().zip(&names).map(|(inner, name)| build::aliased(build::column(inner), name)).collect();
    *body = SetExpr::Select(Box::new(build::select(items, vec![build::derived(numbered, "~numbered", &[])])));
    Ok(Columns::of(names))
}
