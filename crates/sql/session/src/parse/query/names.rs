//! Names unaliased result columns as Postgres does.
//!
//! DataFusion names such a column after its expression (`count(*)`, `Int64(1)`) and rejects duplicates. Postgres names
//! it after its function (`count`) or cast, or calls it `?column?`, and allows duplicates. Duplicate expressions
//! therefore get unique aliases for planning, and the names that clients see are computed here from the syntax tree.
//! They include the names of columns and aliases that may be duplicates, which the semantics layer renames in the plan.

use std::collections::{HashMap, HashSet};

use datafusion::sql::sqlparser::ast::{Expr, Ident, SelectItem, SetExpr, Statement};
use galoo_query::{semantics::default_name, spelled};

/// The output column names that can be derived from a statement without its table schemas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutputNames {
    /// The names of the columns before the first `*`.
    first: Vec<Option<String>>,
    /// The names of the columns after the last `*`. Empty if there is no `*`.
    last: Vec<Option<String>>,
}

impl OutputNames {
    /// Returns the name of column `index` out of `count`, or `None` if the plan's name applies.
    pub(crate) fn get(&self, index: usize, count: usize) -> Option<&str> {
        let from_end = count - index;
        if let Some(name) = self.first.get(index) {
            return name.as_deref();
        }
        let position = self.last.len().checked_sub(from_end)?;
        self.last.get(position)?.as_deref()
    }
}

/// Computes a statement's output names, and aliases duplicate unnamed expressions in its outermost `SELECT`.
pub(crate) fn prepare(statement: &mut Statement) -> OutputNames {
    let Statement::Query(query) = statement else {
        return OutputNames::default();
    };
    let mut body = query.body.as_mut();
    // In a UNION the first SELECT names the columns.
    while let SetExpr::SetOperation { left, .. } = body {
        body = left.as_mut();
    }
    match body {
        SetExpr::Select(select) => of_items(&mut select.projection),
        SetExpr::Query(inner) => match inner.body.as_mut() {
            SetExpr::Select(select) => of_items(&mut select.projection),
            _ => OutputNames::default(),
        },
        _ => OutputNames::default(),
    }
}

fn of_items(items: &mut [SelectItem]) -> OutputNames {
    let mut seen = HashSet::new();
    let mut names = OutputNames::default();
    let mut is_after_star = false;
    let all: Vec<Option<String>> = items.iter().map(item_name).collect();
    let has_star = all.contains(&None);
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for name in all.iter().flatten() {
        *counts.entry(name).or_default() += 1;
    }
    for (index, item) in items.iter_mut().enumerate() {
        let name = match item {
            SelectItem::UnnamedExpr(expr) => {
                let name = unnamed(expr);
                if !seen.insert(expr.to_string()) {
                    let own = Ident::with_quote('"', format!("{} {index}", name.as_deref().unwrap_or("column")));
                    let expr = expr.clone();
                    let shown = name.or_else(|| column_name(&expr));
                    *item = SelectItem::ExprWithAlias { expr, alias: own };
                    shown
                } else {
                    name
                }
            }
            SelectItem::ExprWithAlias { .. } => None,
            _ => {
                is_after_star = true;
                names.last.clear();
                continue;
            }
        };
        let name = name.or_else(|| all[index].clone().filter(|name| has_star || counts[name.as_str()] > 1));
        if is_after_star {
            names.last.push(name);
        } else {
            names.first.push(name);
        }
    }
    names
}

/// Returns the name of a select item, or `None` for a `*`.
fn item_name(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::UnnamedExpr(expr) => column_name(expr).or_else(|| unnamed(expr)),
        SelectItem::ExprWithAlias { alias, .. } => Some(spelled(alias)),
        _ => None,
    }
}

fn column_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(ident) => Some(spelled(ident)),
        Expr::CompoundIdentifier(parts) => parts.last().map(spelled),
        _ => None,
    }
}

/// Returns the name of an unaliased expression, like `FigureColname` in Postgres. Returns `None` for a column
/// reference, which keeps its name.
fn unnamed(expr: &Expr) -> Option<String> {
    if column_name(expr).is_some() {
        return None;
    }
    Some(default_name(expr).unwrap_or_else(|| "?column?".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(sql: &str, count: usize) -> Vec<Option<String>> {
        let mut statement = Statement::Query(crate::parse::stored_query(sql).unwrap());
        let names = prepare(&mut statement);
        (0..count).map(|index| names.get(index, count).map(str::to_owned)).collect()
    }

    #[test]
    fn unnamed_columns_are_named_as_in_postgres() {
        let some = |name: &str| Some(name.to_owned());
        assert_eq!(
            names(
                "select count(*), 1, max(x)::int, '1'::bigint, a, b + 1, case when a then 1 end, (select 2), c as d",
                9
            ),
            [
                some("count"),
                some("?column?"),
                some("max"),
                some("int8"),
                None,
                some("?column?"),
                some("case"),
                some("?column?"),
                None
            ]
        );
    }

    #[test]
    fn nested_casts_keep_released_names_and_are_otherwise_named_as_in_postgres() {
        for (expr, name) in [
            ("'1'::bigint::text", "int8"),
            ("(case when a then 1 end)::text", "case"),
            ("'{}'::bigint[]::text", "text"),
            ("cast(cast('{}' as int[]) as bigint[])::text::varchar", "varchar"),
            ("'1'::jsonb::bigint", "int8"),
            ("'1'::text::jsonb", "jsonb"),
            ("json '1'::text", "text"),
            ("(case when a then '1' end)::json", "json"),
            ("case when a then b else '{}'::bigint[] end", "case"),
            ("a::bigint[]::text", "a"),
            ("array[1]::bigint[]::text", "array"),
            ("(select '{}'::bigint[])::text", "int8"),
        ] {
            assert_eq!(names(&format!("select {expr}"), 1), [Some(name.to_owned())], "{expr}");
        }
    }

    #[test]
    fn column_names_align_around_a_wildcard() {
        let some = |name: &str| Some(name.to_owned());
        assert_eq!(names("select now(), *, upper(a) from t", 5), [some("now"), None, None, None, some("upper")]);
        assert_eq!(names("select *, * from t", 4), [None, None, None, None]);
    }

    #[test]
    fn columns_and_aliases_that_may_be_duplicates_keep_their_names() {
        let some = |name: &str| Some(name.to_owned());
        assert_eq!(names("select t.a, 1 as A, b from t", 3), [some("a"), some("a"), None]);
        assert_eq!(names("select *, a from t", 3), [None, None, some("a")]);
    }

    #[test]
    fn duplicate_columns_are_aliased_only_in_the_plan() {
        let mut statement = Statement::Query(crate::parse::stored_query("select a, a, 1, 1 from t").unwrap());
        let names = prepare(&mut statement);
        assert_eq!(names.get(1, 4), Some("a"));
        assert_eq!(names.get(3, 4), Some("?column?"));
        assert!(statement.to_string().contains("a AS \"column 1\""), "{statement}");
    }
}
