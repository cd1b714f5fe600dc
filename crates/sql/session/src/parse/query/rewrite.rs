//! Rewrites of catalog queries, in addition to those of `datafusion-pg-catalog`.
//!
//! Each rewrite replaces a construct that tools send and DataFusion cannot plan. Some replace a subquery with null,
//! because the catalog data that it reads does not exist in Galoo. They match on names and text, so they preserve the
//! result only for the forms that tools send.
//!
//! The `LIKE` and `OPERATOR` rewrites apply to every query. The others apply to catalog queries, and as a fallback to
//! some other queries that cannot be planned as written.

mod catalog_types;

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, BinaryOperator, CastKind, DataType, Expr, Function, FunctionArguments, Query, Select,
    SelectItem, SetExpr, Statement, Value, ValueWithSpan, VisitorMut,
};
use galoo_query::visit::{SyntaxNode, visit_expressions, visit_expressions_mut, visit_tree_mut};

/// Aggregate functions. A subquery that selects one of them returns a row even from an empty relation.
const AGGREGATES: &[&str] = &[
    "any_value",
    "array_agg",
    "avg",
    "bit_and",
    "bit_or",
    "bool_and",
    "bool_or",
    "count",
    "every",
    "first_value",
    "json_agg",
    "last_value",
    "max",
    "median",
    "min",
    "string_agg",
    "stddev",
    "sum",
    "var_pop",
    "var_samp",
];

/// Catalog relations that are empty in every Galoo database.
const ALWAYS_EMPTY: &[&str] = &["pg_attrdef", "pg_sequence", "pg_inherits", "pg_trigger"];

/// Further empty relations, which tools read in `array(subquery)` expressions.
const NEVER_LISTED: &[&str] = &["pg_auth_members", "pg_enum", "pg_policy"];

/// Substrings that identify an array subquery over options, privileges or policy roles. Those are always null or empty.
const NULL_LISTS: &[&str] = &["options", "acl", "polroles"];

/// Rewrites a statement in place.
pub(crate) fn apply(statement: &mut Statement) {
    let _ = visit_tree_mut(statement, &mut Rewrites);
}

/// Rewrites the uses of types that only the catalog has. It must precede the rules of `datafusion-pg-catalog`, which
/// replace casts to those types.
pub(crate) fn apply_to_catalog_types(statement: &mut Statement) {
    catalog_types::apply(statement);
}

/// Whether `ANY` or `ALL` is applied to a parameter without a cast, as in `relkind = ANY($1)`.
pub(crate) fn has_array_parameter(statement: &Statement) -> bool {
    let find = |expr: &Expr| match expr {
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
            if matches!(right.as_ref(), Expr::Value(ValueWithSpan { value: Value::Placeholder(_), .. })) =>
        {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    };
    visit_expressions(statement, find).is_break()
}

/// Replaces `IN (subquery)` if the subquery splits the setting `search_path`, as Grafana's does, and returns whether
/// there was one. DataFusion cannot plan that subquery.
pub(crate) fn resolve_search_path(statement: &mut Statement) -> bool {
    let mut is_found = false;
    let _ = visit_expressions_mut(statement, |expr| {
        if let Expr::InSubquery { expr: schema, subquery, negated } = expr
            && subquery.to_string().contains("array_lower(string_to_array(current_setting('search_path'), ','), 1)")
            && let Some(current) = parse("current_schema()")
        {
            *expr = Expr::InList { expr: schema.clone(), list: vec![current], negated: *negated };
            is_found = true;
        }
        ControlFlow::<()>::Continue(())
    });
    is_found
}

/// Replaces a string that is cast to `regproc` with the unqualified function name, because the catalog stores function
/// references as text. Example: `typinput = 'pg_catalog.array_in'::regproc`.
pub(crate) fn name_functions(statement: &mut Statement) {
    let _ = visit_expressions_mut(statement, |expr| {
        if let Expr::Cast { expr: name, data_type, .. } = expr
            && let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) = name.as_mut()
            && data_type.to_string().eq_ignore_ascii_case("regproc")
        {
            let plain = text.rsplit('.').next().unwrap_or_default().to_owned();
            *text = plain;
            *expr = name.as_ref().clone();
        }
        ControlFlow::<()>::Continue(())
    });
}

/// Qualifies the name of a catalog table that is cast to `regclass`, as in `classid = 'pg_rewrite'::regclass`. No other
/// table's name begins with `pg_`.
pub(crate) fn qualify_catalog_tables(statement: &mut Statement) {
    let _ = visit_expressions_mut(statement, |expr| {
        if let Expr::Cast { expr: name, data_type, .. } = expr
            && let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) = name.as_mut()
            && is_regclass(data_type)
            && text.starts_with("pg_")
            && !text.contains('.')
        {
            text.insert_str(0, "pg_catalog.");
        }
        ControlFlow::<()>::Continue(())
    });
}

/// Returns the parameters that are cast to `oid[]`. Clients expect that type, although it is an integer list
/// internally.
pub(crate) fn oid_lists(statement: &Statement) -> Vec<String> {
    let mut found = Vec::new();
    let _ = visit_expressions(statement, |expr| {
        if let Expr::Cast { expr, data_type, .. } = expr
            && let Expr::Value(ValueWithSpan { value: Value::Placeholder(name), .. }) = expr.as_ref()
            && data_type.to_string().eq_ignore_ascii_case("oid[]")
        {
            found.push(name.clone());
        }
        ControlFlow::<()>::Continue(())
    });
    found
}

/// Returns the name of a function other than `ARRAY` whose argument is a subquery, if there is one. DataFusion would
/// silently drop the subquery.
pub(crate) fn function_of_a_query(statement: &Statement) -> Option<String> {
    let find = |expr: &Expr| match expr {
        Expr::Function(function)
            if matches!(function.args, FunctionArguments::Subquery(_)) && !is_one_of(function, &["array"]) =>
        {
            ControlFlow::Break(function.name.to_string())
        }
        _ => ControlFlow::Continue(()),
    };
    visit_expressions(statement, find).break_value()
}

/// Applies the rewrites that non-catalog statements need too: `OPERATOR(...)`, and `LIKE` with a custom escape
/// character.
pub(crate) fn apply_to_plain(statement: &mut impl SyntaxNode) {
    let _ = visit_tree_mut(statement, &mut Plain);
}

/// Rewrites the Postgres syntax that DataFusion lacks in a non-catalog query, currently `LIKE ... ESCAPE`.
pub fn plain_form(mut query: Box<Query>) -> Box<Query> {
    apply_to_plain(query.as_mut());
    query
}

struct Plain;

impl VisitorMut for Plain {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        unqualify_operator(expr);
        if let Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } = expr {
            escape_with_backslash(pattern, escape_char);
        }
        ControlFlow::Continue(())
    }
}

struct Rewrites;

impl VisitorMut for Rewrites {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        unqualify_operator(expr);
        match expr {
            Expr::Subquery(query) if reads_nothing(query) => *expr = Expr::Value(Value::Null.into()),
            Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
                escape_with_backslash(pattern, escape_char);
            }
            Expr::Function(function) => {
                if let Some(other) = instead_of(function) {
                    *expr = other;
                }
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                if let [AccessExpr::Dot(Expr::Identifier(field))] = access_chain.as_slice()
                    && let Some(member) = parse(&format!("get_field({root}, '{}')", field.value))
                {
                    *expr = member;
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Replaces `OPERATOR(pg_catalog.=)` and the like, which the JDBC driver sends, with the plain operator.
fn unqualify_operator(expr: &mut Expr) {
    let Expr::BinaryOp { left, op: BinaryOperator::PGCustomBinaryOperator(name), right } = expr else { return };
    let symbol = match name.as_slice() {
        [symbol] => symbol,
        [schema, symbol] if schema.trim_matches('"').eq_ignore_ascii_case("pg_catalog") => symbol,
        _ => return,
    };
    let written = match symbol.as_str() {
        "~~" => "LIKE",
        "!~~" => "NOT LIKE",
        "~~*" => "ILIKE",
        "!~~*" => "NOT ILIKE",
        other => other,
    };
    let Some(mut plain) = parse(&format!("a {written} b")) else { return };
    if let Expr::BinaryOp { left: first, right: second, .. }
    | Expr::Like { expr: first, pattern: second, .. }
    | Expr::ILike { expr: first, pattern: second, .. } = &mut plain
    {
        std::mem::swap(first, left);
        std::mem::swap(second, right);
        *expr = plain;
    }
}

fn has_aggregate(expr: &Expr) -> bool {
    let is_aggregate = |expr: &Expr| match expr {
        Expr::Function(function) if is_one_of(function, AGGREGATES) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    visit_expressions(expr, is_aggregate).is_break()
}

/// Whether a scalar subquery is always null in Galoo, which is true in three cases:
///
/// * Its first relation is always empty.
/// * It is a recursive query from a domain to its base type, and there are no domains.
/// * It is psql's query for a column whose collation differs from that of its type, and there are no such columns.
fn reads_nothing(query: &Query) -> bool {
    if query.with.as_ref().is_some_and(|with| with.recursive) {
        return query.to_string().to_ascii_lowercase().contains("typbasetype");
    }
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let [SelectItem::UnnamedExpr(item) | SelectItem::ExprWithAlias { expr: item, .. }] = select.projection.as_slice()
    else {
        return false;
    };
    let name = first_relation(select);
    let condition = select.selection.as_ref().map(ToString::to_string).unwrap_or_default();
    !has_aggregate(item)
        && (ALWAYS_EMPTY.contains(&name.as_str())
            || (name == "pg_collation" && condition.ends_with("a.attcollation <> t.typcollation")))
}

/// Returns the name of the first relation in `FROM` without the `pg_catalog.` prefix, or an empty string if there is
/// none.
fn first_relation(select: &Select) -> String {
    let first = select.from.first().map(|from| from.relation.to_string().to_ascii_lowercase()).unwrap_or_default();
    first.strip_prefix("pg_catalog.").unwrap_or(&first).split(' ').next().unwrap_or_default().to_owned()
}

/// Whether `array(query)` can be replaced with null. Recognizes only the forms that tools send.
fn lists_nothing(query: &Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let name = first_relation(select);
    let text = query.to_string().to_ascii_lowercase();
    ALWAYS_EMPTY.contains(&name.as_str())
        || NEVER_LISTED.contains(&name.as_str())
        || NULL_LISTS.iter().any(|word| text.contains(word))
}

/// Rewrites a `LIKE` pattern to use a backslash as its escape character, the only one that DataFusion supports.
fn escape_with_backslash(pattern: &mut Expr, escape: &mut Option<ValueWithSpan>) {
    let Some(Value::SingleQuotedString(char)) = escape.as_ref().map(|escape| &escape.value) else { return };
    if char == "\\" {
        return;
    }
    if let Expr::Value(constant) = pattern
        && let Value::SingleQuotedString(text) = &mut constant.value
        && char.chars().count() <= 1
    {
        *text = with_backslashes(text, char.chars().next());
        *escape = None;
        return;
    }
    let doubled = format!(r"replace({pattern}, '\', '\\')");
    let changed =
        if char.is_empty() { doubled } else { format!(r"replace({doubled}, '{}', '\')", char.replace('\'', "''")) };
    if let Some(changed) = parse(&changed) {
        *pattern = changed;
        *escape = None;
    }
}

/// Translates a constant pattern. Unlike `replace`, this also handles an escape character that escapes itself.
fn with_backslashes(pattern: &str, escape: Option<char>) -> String {
    let mut translated = String::new();
    let mut is_escaped = false;
    for character in pattern.chars() {
        if !is_escaped && Some(character) == escape {
            is_escaped = true;
            continue;
        }
        if character == '\\' || (is_escaped && matches!(character, '%' | '_')) {
            translated.push('\\');
        }
        translated.push(character);
        is_escaped = false;
    }
    translated.extend(is_escaped.then_some('\\'));
    translated
}

fn instead_of(function: &Function) -> Option<Expr> {
    match &function.args {
        FunctionArguments::Subquery(query) if is_one_of(function, &["array"]) && lists_nothing(query) => {
            Some(Expr::Cast {
                kind: CastKind::DoubleColon,
                expr: Box::new(Expr::Value(Value::Null.into())),
                data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::Text), None)),
                array: false,
                format: None,
            })
        }
        FunctionArguments::List(list) => {
            if let ([array, _], true) = (list.args.as_slice(), is_one_of(function, &["generate_subscripts"])) {
                return parse(&format!("unnest(range(1, cast(coalesce(array_length({array}), 0) as bigint) + 1))"));
            }
            // Tools compute the OID with casts that cannot be planned, and then get no comment.
            let is_computed = || visit_expressions(&function.args, stop_at_cast).is_break();
            if is_one_of(function, &["shobj_description"])
                || (is_one_of(function, &["col_description", "obj_description"]) && is_computed())
            {
                return parse("cast(null as text)");
            }
            let [argument] = list.args.as_slice() else { return None };
            let find = |table: &str, column: &str| {
                parse(&format!("(select max(oid) from pg_catalog.{table} where {column} = cast({argument} as text))"))
            };
            if is_one_of(function, &["to_regtype"]) {
                find("pg_type", "typname")
            } else if is_one_of(function, &["to_regclass"]) {
                find("pg_class", "relname")
            } else {
                None
            }
        }
        _ => None,
    }
}

/// Stops at a cast to `regclass`. Such a cast of a string constant has already become a subquery.
fn stop_at_cast(expr: &Expr) -> ControlFlow<()> {
    match expr {
        Expr::Cast { data_type, .. } if is_regclass(data_type) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    }
}

fn is_regclass(data_type: &DataType) -> bool {
    data_type.to_string().to_ascii_lowercase().trim_start_matches("pg_catalog.") == "regclass"
}

fn is_one_of(function: &Function, names: &[&str]) -> bool {
    let name = function.name.to_string().to_ascii_lowercase();
    let name = name.strip_prefix("pg_catalog.").unwrap_or(&name);
    names.contains(&name)
}

fn parse(expr: &str) -> Option<Expr> {
    galoo_query::semantics::build::template_parser(expr).ok()?.parse_expr().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_that_cannot_be_planned_are_replaced() {
        for (sql, rewritten) in [
            ("select array(select 1)", "SELECT array(SELECT 1)"),
            ("select array(select unnest(c.reloptions))", "SELECT NULL::TEXT[]"),
            ("select array(select a from pg_auth_members)", "SELECT NULL::TEXT[]"),
            (
                "select to_regtype($1)",
                "SELECT (SELECT max(oid) FROM pg_catalog.pg_type WHERE typname = CAST($1 AS TEXT))",
            ),
            ("select a operator(pg_catalog.=) 1 or b", "SELECT a = 1 OR b"),
            ("select a OPERATOR(pg_catalog.||) b OPERATOR(pg_catalog.!~~) $1", "SELECT a || b NOT LIKE $1"),
            ("select a OPERATOR(other.=) b", "SELECT a OPERATOR(other.=) b"),
            ("select a where (select d.b from pg_attrdef d where d.c = a)", "SELECT a WHERE NULL"),
            ("select (select count(*) from c)", "SELECT (SELECT count(*) FROM c)"),
            ("select (select count(*) + 1 from pg_index)", "SELECT (SELECT count(*) + 1 FROM pg_index)"),
            ("select (select a from c group by a)", "SELECT (SELECT a FROM c GROUP BY a)"),
            ("select a where exists(select 1 from c)", "SELECT a WHERE EXISTS (SELECT 1 FROM c)"),
            ("select a like $1 escape '/'", r"SELECT a LIKE replace(replace($1, '\', '\\'), '/', '\')"),
            ("select (select b from c limit 1)", "SELECT (SELECT b FROM c LIMIT 1)"),
        ] {
            let mut statement = Statement::Query(crate::parse::stored_query(sql).unwrap());
            apply(&mut statement);
            assert_eq!(statement.to_string(), rewritten);
        }
    }
}
