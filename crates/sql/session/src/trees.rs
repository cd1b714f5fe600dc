//! Builds the queries that writes stand for, around the syntax trees of their clauses.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    AccessExpr, CastKind, DataType, Expr, FunctionArg, Ident, ObjectName, Query, Select, SelectItem, TableFactor,
    TableFunctionArgs, TableWithJoins, Value, ValueWithSpan,
};
use galoo_pgtypes::Type;
pub(crate) use galoo_query::semantics::build::{
    aliased, binary, column, combine, derived, null, number, qualified, text, wildcard,
};
use galoo_query::{
    semantics::{
        build::{self, argument, quoted, table_alias},
        exceeds_float,
    },
    visit::visit_expressions_mut,
};

use crate::parse::data_type;

/// Returns `(expr)`.
pub(crate) fn nested(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

/// Returns `CAST(expr AS data_type)`.
pub(crate) fn cast_to(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// Returns `CAST(expr AS kind)`.
pub(crate) fn cast(expr: Expr, kind: Type) -> Expr {
    cast_to(expr, data_type(&kind.to_string()).expect("the name of a type is valid SQL"))
}

/// Returns an expression in parentheses, and casts it to the type of its column if that has one.
pub(crate) fn assigned(expr: Expr, kind: Option<Type>) -> Expr {
    match kind {
        Some(kind) => cast(nested(expr), kind),
        None => nested(expr),
    }
}

fn named_table(name: ObjectName, alias: Option<&str>, arguments: Option<Vec<FunctionArg>>) -> TableFactor {
    TableFactor::Table {
        name,
        alias: alias.map(|alias| table_alias(alias, &[])),
        args: arguments.map(|args| TableFunctionArgs { args, settings: None }),
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_hints: Vec::new(),
    }
}

/// Returns a table by the parts of its name.
pub(crate) fn table(name: &[&str], alias: Option<&str>) -> TableFactor {
    named_table(ObjectName::from(name.iter().copied().map(quoted).collect::<Vec<_>>()), alias, None)
}

/// Returns a call of a table function.
pub(crate) fn table_function(name: &str, arguments: Vec<Expr>) -> TableFactor {
    named_table(Ident::new(name).into(), None, Some(arguments.into_iter().map(argument).collect()))
}

/// Returns a `FROM` clause of one table.
pub(crate) fn only(relation: TableFactor) -> Vec<TableWithJoins> {
    vec![TableWithJoins { relation, joins: Vec::new() }]
}

/// Gives expressions names that no column has.
pub(crate) fn numbered(exprs: impl IntoIterator<Item = Expr>) -> Vec<SelectItem> {
    exprs.into_iter().enumerate().map(|(at, expr)| aliased(expr, &format!("galoo {at}"))).collect()
}

/// Returns `SELECT items FROM from WHERE filter`.
pub(crate) fn select(items: Vec<SelectItem>, from: Vec<TableWithJoins>, filter: Option<Expr>) -> Query {
    build::select_query(Select { from, selection: filter, ..build::select(items, Vec::new()) })
}

/// Returns `SELECT * FROM table`.
pub(crate) fn select_all(table: TableFactor) -> Query {
    select(vec![wildcard()], only(table), None)
}

/// Repairs `t.column[1]`, in which sqlparser takes `t` for a column and `column` for its field.
pub(crate) fn qualify_subscripted(expr: &mut Expr) {
    if let Expr::CompoundFieldAccess { root, access_chain } = expr
        && let Expr::Identifier(table) = &**root
        && let Some(AccessExpr::Dot(Expr::Identifier(column))) = access_chain.first()
    {
        **root = nested(Expr::CompoundIdentifier(vec![table.clone(), column.clone()]));
        access_chain.remove(0);
    }
}

/// Casts each decimal constant that a float would round to `numeric`, in a query whose rows a table stores.
///
/// A query computes with decimal constants as floats unless they meet a `numeric`. The cast to a column's type follows
/// the query, and so comes too late.
pub(crate) fn with_exact_constants(mut query: Query) -> Query {
    let _ = visit_expressions_mut(&mut query, |expr| {
        if matches!(expr, Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) if exceeds_float(digits)) {
            *expr = cast(expr.clone(), Type::Numeric);
        }
        ControlFlow::<()>::Continue(())
    });
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_decimal_constants_are_cast() {
        let query = "SELECT 1.5, '0.12345678901234567', 12345678901234567, -0.12345678901234567";
        let exact = "SELECT 1.5, '0.12345678901234567', 12345678901234567, -CAST(0.12345678901234567 AS NUMERIC)";
        assert_eq!(with_exact_constants(*crate::parse::stored_query(query).unwrap()).to_string(), exact);
    }
}
