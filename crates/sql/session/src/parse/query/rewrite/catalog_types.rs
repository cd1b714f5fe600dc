//! Rewrites for the types that only PostgreSQL's catalog has.
//!
//! | type | in Galoo | rewritten |
//! |---|---|---|
//! | `regtype`, `regclass` | an integer | its cast to text becomes a lookup of the name |
//! | `regproc` | the function's name | the OID 0 becomes `-`, which is its name |
//! | `int2vector`, `oidvector` in `pg_index` | an array | subscripts start at 0; clients get text such as `1 2` |
//!
//! Columns are recognized by their names, because the rewrites precede planning.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, DataType, Expr, Function, FunctionArguments, Ident, SelectItem, SetExpr, Statement,
    Subscript, Value,
};
use galoo_query::visit::visit_expressions_mut;

use super::{is_one_of, parse};

const VECTORS: &[&str] = &["indclass", "indcollation", "indkey", "indoption"];

const FUNCTION_REFERENCES: &[&str] =
    &["typanalyze", "typinput", "typmodin", "typmodout", "typoutput", "typreceive", "typsend", "typsubscript"];

/// Rewrites a statement in place.
pub(super) fn apply(statement: &mut Statement) {
    let _ = visit_expressions_mut(statement, |expr| {
        match expr {
            Expr::BinaryOp { left, op: BinaryOperator::Eq | BinaryOperator::NotEq, right }
                if column_among(left, FUNCTION_REFERENCES).is_some() && right.to_string() == "0" =>
            {
                **right = Expr::value(Value::SingleQuotedString("-".to_owned()));
            }
            Expr::CompoundFieldAccess { root, access_chain } => shift_subscript(root, access_chain),
            Expr::Cast { expr: operand, data_type, .. } => {
                if let Some(lookup) = name_lookup(operand, data_type) {
                    *expr = lookup;
                }
            }
            Expr::Function(function) => {
                if let Some(other) = vector_function(function) {
                    *expr = other;
                }
            }
            _ => {}
        }
        ControlFlow::<()>::Continue(())
    });
    send_vectors_as_text(statement);
}

/// Returns the name of the column to which `expr` refers, if it is one of `names`.
fn column_among(expr: &Expr, names: &[&str]) -> Option<String> {
    let column = match expr {
        Expr::Identifier(column) => column,
        Expr::CompoundIdentifier(parts) => parts.last()?,
        _ => return None,
    };
    Some(column.value.to_ascii_lowercase()).filter(|name| names.contains(&name.as_str()))
}

fn type_name(data_type: &DataType) -> String {
    data_type.to_string().to_ascii_lowercase().trim_start_matches("pg_catalog.").to_owned()
}

/// Returns the replacement of a cast that turns OIDs into names.
fn name_lookup(operand: &Expr, data_type: &DataType) -> Option<Expr> {
    match (type_name(data_type).as_str(), operand) {
        ("regtype[]", _) if !matches!(operand, Expr::Value(_) | Expr::Array(_)) => {
            parse(&format!("string_to_array(catalog_type_names({operand}), ',')"))
        }
        ("text" | "varchar" | "name", Expr::Cast { data_type: inner, .. }) => match type_name(inner).as_str() {
            "regtype" => parse(&format!("catalog_type_names({operand})")),
            "regclass" => parse(&format!("catalog_relation_name({operand})")),
            _ => None,
        },
        _ => None,
    }
}

fn shift_subscript(root: &Expr, access_chain: &mut [AccessExpr]) {
    let Some((AccessExpr::Subscript(Subscript::Index { index }), before)) = access_chain.split_last_mut() else {
        return;
    };
    let array = match before.last() {
        Some(AccessExpr::Dot(column)) => column,
        Some(AccessExpr::Subscript(_)) => return,
        None => root,
    };
    if column_among(array, VECTORS).is_some()
        && let Some(shifted) = parse(&format!("({index}) + 1"))
    {
        *index = shifted;
    }
}

/// Returns the replacement of a call that yields the subscripts of a vector, or that expands an array.
fn vector_function(function: &Function) -> Option<Expr> {
    let FunctionArguments::List(list) = &function.args else { return None };
    let is_expansion = function.name.to_string().to_ascii_lowercase().ends_with("_pg_expandarray");
    if !is_expansion && !is_one_of(function, &["array_lower", "array_upper", "generate_subscripts"]) {
        return None;
    }
    let array = parse(&list.args.first()?.to_string())?;
    let length = format!("cast(coalesce(array_length({array}), 0) as bigint)");
    if is_expansion {
        // Its positions start at 1 for a vector too.
        return parse(&format!("named_struct('x', unnest({array}), 'n', cast(unnest(range(1, {length} + 1)) as int))"));
    }

    column_among(&array, VECTORS)?;
    if is_one_of(function, &["generate_subscripts"]) {
        parse(&format!("unnest(range(0, {length}))"))
    } else {
        parse(&format!("({function} - 1)"))
    }
}

/// Formats the vectors among the result columns as PostgreSQL does. SQLAlchemy splits them at spaces.
fn send_vectors_as_text(statement: &mut Statement) {
    let Statement::Query(query) = statement else { return };
    let SetExpr::Select(select) = query.body.as_mut() else { return };

    // A subquery may use such a name for another type, as in `unnest(indkey) AS indkey`.
    let mut tables = Vec::new();
    for from in &select.from {
        tables.push(from.relation.to_string());
        tables.extend(from.joins.iter().map(|join| join.relation.to_string()));
    }
    if !tables.iter().any(|table| table.trim_start_matches("pg_catalog.").split(' ').next() == Some("pg_index")) {
        return;
    }

    for item in &mut select.projection {
        let (column, alias) = match &*item {
            SelectItem::UnnamedExpr(column) => (column, None),
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias.clone())),
            _ => continue,
        };
        if let Some(name) = column_among(column, VECTORS)
            && let Some(expr) = parse(&format!("array_to_string({column}, ' ')"))
        {
            *item = SelectItem::ExprWithAlias { expr, alias: alias.unwrap_or_else(|| Ident::new(name)) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::stored_query;

    #[test]
    fn catalog_types_are_rewritten() {
        for (sql, rewritten) in [
            ("select 1 where t.typsend != 0 and oid = 0", "SELECT 1 WHERE t.typsend <> '-' AND oid = 0"),
            ("select i.indkey[0], conkey[1]", "SELECT i.indkey[(0) + 1], conkey[1]"),
            ("select array_lower(indkey, 1)", "SELECT (array_lower(indkey, 1) - 1)"),
            ("select indkey from pg_index i", "SELECT array_to_string(indkey, ' ') AS indkey FROM pg_index i"),
            ("select indkey from (select 1) i", "SELECT indkey FROM (SELECT 1) i"),
        ] {
            let mut statement = Statement::Query(stored_query(sql).unwrap());
            apply(&mut statement);
            assert_eq!(statement, Statement::Query(stored_query(rewritten).unwrap()), "{sql}");
        }
    }
}
