//! PostgreSQL's names for unaliased result columns.

use datafusion::sql::sqlparser::ast::{AccessExpr, DataType, Expr, SelectItem, SetExpr};

use super::tree::{bare, column, identifier};

/// Returns the name of an unaliased expression, like `FigureColname` in PostgreSQL, or `None` for `?column?`.
pub fn default_name(expr: &Expr) -> Option<String> {
    Some(name_and_strength(expr)?.0)
}

/// Whether an enclosing cast or `CASE` replaces a name. In PostgreSQL, it replaces all but a strong name.
#[derive(Clone, Copy, PartialEq)]
enum Strength {
    /// The name of a column or a function.
    Strong,
    /// The name of a type or of `CASE`, which release 0.1.0 does not replace. Clients may depend on that.
    Released,
    /// The same for an expression with a JSON value or an array literal, which that release rejects.
    Weak,
}

fn name_and_strength(expr: &Expr) -> Option<(String, Strength)> {
    let is_json = |kind: &DataType| matches!(kind, DataType::JSON | DataType::JSONB);
    let of_type = |kind: &DataType| {
        let is_new = is_json(kind) || matches!(kind, DataType::Array(_));
        Some((cast_name(&kind.to_string())?, if is_new { Strength::Weak } else { Strength::Released }))
    };
    match expr {
        Expr::Nested(expr) | Expr::Collate { expr, .. } => name_and_strength(expr),
        Expr::TypedString(typed) => of_type(&typed.data_type),
        Expr::Interval(_) => Some(("interval".to_owned(), Strength::Released)),
        Expr::Cast { expr, data_type, .. } => match name_and_strength(expr) {
            Some((_, Strength::Weak)) => Some((of_type(data_type)?.0, Strength::Weak)),
            Some((_, Strength::Released)) if is_json(data_type) => of_type(data_type),
            inner => inner.or_else(|| of_type(data_type)),
        },
        Expr::Case { else_result, .. } => match else_result.as_deref().and_then(name_and_strength) {
            Some((_, Strength::Weak)) => Some(("case".to_owned(), Strength::Weak)),
            inner => inner.or_else(|| Some(("case".to_owned(), Strength::Released))),
        },
        _ => Some((strong_name(expr)?, Strength::Strong)),
    }
}

fn strong_name(expr: &Expr) -> Option<String> {
    let name = match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => return column(expr).map(|(_, name)| name),
        Expr::CompoundFieldAccess { root, access_chain } if matches!(bare(root), Expr::Function(_)) => {
            let [AccessExpr::Dot(field)] = access_chain.as_slice() else { return None };
            return identifier(field);
        }
        Expr::Function(function) => return Some(function.name.0.last()?.as_ident()?.value.to_ascii_lowercase()),
        Expr::Subquery(query) => match query.body.as_ref() {
            SetExpr::Select(select) => match select.projection.first()? {
                SelectItem::UnnamedExpr(expr) => return default_name(expr),
                SelectItem::ExprWithAlias { alias, .. } => return Some(alias.value.clone()),
                _ => return None,
            },
            _ => return None,
        },
        Expr::Exists { .. } => "exists",
        Expr::Array(_) => "array",
        Expr::Extract { .. } => "extract",
        Expr::Substring { .. } => "substring",
        Expr::Trim { .. } => "btrim",
        Expr::Position { .. } => "position",
        Expr::Ceil { .. } => "ceil",
        Expr::Floor { .. } => "floor",
        Expr::AtTimeZone { .. } => "timezone",
        _ => return None,
    };
    Some(name.to_owned())
}

/// Maps a SQL type name to its catalog name, for example `integer` to `int4`.
fn cast_name(sql: &str) -> Option<String> {
    let lower = sql.to_ascii_lowercase();
    let plain = lower.split(['(', '[']).next()?.trim();
    Some(
        match plain {
            "int" | "integer" => "int4",
            "bigint" => "int8",
            "smallint" => "int2",
            "double precision" | "double" | "float" => "float8",
            "real" => "float4",
            "boolean" => "bool",
            "decimal" | "dec" => "numeric",
            "character varying" => "varchar",
            "timestamp without time zone" => "timestamp",
            "timestamp with time zone" => "timestamptz",
            other => other.rsplit('.').next()?,
        }
        .to_owned(),
    )
}
