//! The names of tables in a view's query: finding them, and rewriting them after a rename.
//!
//! A view is stored as text. In PostgreSQL a view refers to a table's identity and therefore follows a rename, which
//! rewriting the text reproduces.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, TableAlias, TableFactor,
    VisitorMut,
};

use crate::{
    PUBLIC,
    dialect::syntax::{self, spelled, text_of},
    rollup::define::DefineError,
    schemas::{is_user_schema, stored_name},
    visit::{SyntaxNode, visit_tree_mut},
};

/// Returns the stored name of a table, or `None` if its schema is a system schema. A database name is ignored.
pub(crate) fn table(name: &ObjectName) -> Option<String> {
    let parts: Option<Vec<String>> = name.0.iter().map(|part| part.as_ident().map(spelled)).collect();
    match parts?.as_slice() {
        [table] => Some(table.clone()),
        [schema, table] | [_, schema, table] if schema == PUBLIC || is_user_schema(schema) => {
            Some(stored_name(schema, table))
        }
        _ => None,
    }
}

/// Returns whether a table's name has no database, or has that of `game`.
pub(crate) fn is_in_game(name: &ObjectName, game: &str) -> bool {
    name.0.len() < 3 || name.0[0].as_ident().is_some_and(|database| spelled(database) == game)
}

/// The `WITH` queries of one query.
struct Scope {
    names: Vec<String>,
    /// The number of `names` whose queries have been visited. Only these are visible, unless they are recursive.
    visited: usize,
    is_recursive: bool,
}

/// Calls a closure on the name and alias of each table that is neither a `WITH` query nor a function.
struct Tables<F> {
    scopes: Vec<Scope>,
    visit: F,
}

impl<F: FnMut(&mut ObjectName, &mut Option<TableAlias>)> VisitorMut for Tables<F> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let names = query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| spelled(&cte.alias.name)).collect();
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        self.scopes.push(Scope { names, visited: 0, is_recursive });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.pop();
        // The first queries inside a query are those of its `WITH` clause, in order.
        if let Some(outer) = self.scopes.last_mut() {
            outer.visited = outer.names.len().min(outer.visited + 1);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { name, alias, args: None, .. } = factor else { return ControlFlow::Continue(()) };
        let is_with_query = table(name).filter(|_| name.0.len() == 1).is_some_and(|name| {
            self.scopes.iter().any(|scope| {
                let visible = if scope.is_recursive { scope.names.len() } else { scope.visited };
                scope.names[..visible].contains(&name)
            })
        });
        if !is_with_query {
            (self.visit)(name, alias);
        }
        ControlFlow::Continue(())
    }
}

/// Calls `visit` on the name and the alias of each table that is neither a `WITH` query nor a function.
pub fn for_each_table(query: &mut impl SyntaxNode, visit: impl FnMut(&mut ObjectName, &mut Option<TableAlias>)) {
    let _all = visit_tree_mut(query, &mut Tables { scopes: Vec::new(), visit });
}

/// Calls a closure on the qualifiers of each column reference and each `table.*`. It may change them, and returns
/// how many to remove from the front.
struct Qualifiers<F>(F);

impl<F: FnMut(&mut [Ident]) -> usize> VisitorMut for Qualifiers<F> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item {
                let mut parts: Vec<Ident> = name.0.iter().filter_map(|part| part.as_ident().cloned()).collect();
                let count = (self.0)(&mut parts);
                *name = ObjectName::from(parts.split_off(count));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::CompoundIdentifier(parts) = expr {
            let count = parts.split_last_mut().map_or(0, |(_, qualifiers)| (self.0)(qualifiers));
            parts.drain(..count);
        }
        ControlFlow::Continue(())
    }
}

/// Removes the name of `game` from a query, because a game can be restored under another name. Returns the stored name
/// of each table that the query reads, once per reference.
///
/// # Errors
/// The query reads another database or a system schema.
pub(super) fn localize(query: &mut Query, game: &str) -> Result<Vec<String>, DefineError> {
    let mut tables = Vec::new();
    let mut foreign = None;
    for_each_table(query, |name, _| match table(name).filter(|_| is_in_game(name, game)) {
        Some(stored) => {
            tables.push(stored);
            if name.0.len() == 3 {
                name.0.remove(0);
            }
        }
        None => foreign = Some(name.to_string()),
    });
    if let Some(name) = foreign {
        return Err(DefineError::View(format!("it reads {name}, but a view can read only the tables of its own game")));
    }
    let database = |parts: &mut [Ident]| usize::from(parts.len() == 3 && spelled(&parts[0]) == game);
    let _all = visit_tree_mut(query, &mut Qualifiers(database));
    Ok(tables)
}

/// Returns a view's query after the table with the stored name `from` has become `schema.to`.
///
/// The table keeps its old name as an alias, so that the references to its columns stay valid. If the query tells it
/// from another table of that name by their schemas, the references get the new name instead.
///
/// # Errors
/// The query cannot be parsed.
pub fn with_renamed_table(sql: &str, from: &str, schema: &str, to: &str) -> Result<String, DefineError> {
    let mut query = syntax::parser(sql)?.parse_query()?;
    let old_name = from.strip_prefix(stored_name(schema, "").as_str()).unwrap_or(from);
    let mut has_namesake = false;
    for_each_table(&mut query, |name, alias| {
        let last = name.0.last().and_then(|part| part.as_ident()).map(spelled);
        has_namesake |= alias.is_none() && last.as_deref() == Some(old_name) && table(name).as_deref() != Some(from);
    });
    let mut has_short_reference = false;
    let find_short = |parts: &mut [Ident]| {
        has_short_reference |= parts.len() == 1 && spelled(&parts[0]) == old_name;
        0
    };
    let _all = visit_tree_mut(&mut query, &mut Qualifiers(find_short));
    let needs_alias = !has_namesake || has_short_reference;

    for_each_table(&mut query, |name, alias| {
        if table(name).as_deref() != Some(from) {
            return;
        }
        let old_name = name.0.last().and_then(|part| part.as_ident()).filter(|_| needs_alias).cloned();
        let old_alias = old_name.map(|name| TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        *alias = alias.take().or(old_alias);
        // No `WITH` query can hide a qualified name.
        *name = ObjectName::from(vec![Ident::with_quote('"', schema), Ident::with_quote('"', to)]);
    });

    // An alias has no schema, so `schema.table.column` becomes `table.column`, unless a namesake could capture that.
    let old_schema = |parts: &mut [Ident]| {
        let is_renamed = parts.len() == 2 && table(&ObjectName::from(parts.to_vec())).as_deref() == Some(from);
        if is_renamed && !needs_alias {
            parts[1] = Ident::with_quote('"', to);
        }
        usize::from(is_renamed && !has_namesake)
    };
    let _all = visit_tree_mut(&mut query, &mut Qualifiers(old_schema));
    Ok(text_of(&query))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rename_changes_the_table_and_no_other_use_of_its_name() {
        for (sql, expected) in [
            ("SELECT t.a, 'it''s t' FROM t", "SELECT t.a, 'it''s t' FROM NEW AS t"),
            ("SELECT public.t.a, public.t.* FROM public.t", "SELECT t.a, t.* FROM NEW AS t"),
            ("SELECT public.t.a, s.t.a FROM public.t, s.t", "SELECT public.\"new\".a, s.t.a FROM NEW, s.t"),
            (
                "SELECT t.a FROM t WHERE EXISTS (SELECT 1 FROM s.t WHERE s.t.a = public.t.a)",
                "SELECT t.a FROM NEW AS t WHERE EXISTS (SELECT 1 FROM s.t WHERE s.t.a = public.t.a)",
            ),
            ("SELECT 1 FROM t AS x, s.t, u AS t", "SELECT 1 FROM NEW AS x, s.t, u AS t"),
            ("WITH t AS (SELECT * FROM t) SELECT * FROM t", "WITH t AS (SELECT * FROM NEW AS t) SELECT * FROM t"),
            (
                "WITH a AS (SELECT (SELECT 1) FROM t), t AS (SELECT 1), b AS (SELECT * FROM t) SELECT * FROM public.t",
                "WITH a AS (SELECT (SELECT 1) FROM NEW AS t), t AS (SELECT 1), b AS (SELECT * FROM t) \
                 SELECT * FROM NEW AS t",
            ),
            (
                "WITH RECURSIVE t AS (SELECT 1 UNION SELECT 1 FROM t) SELECT 1",
                "WITH RECURSIVE t AS (SELECT 1 UNION SELECT 1 FROM t) SELECT 1",
            ),
            (
                "SELECT 1 FROM (WITH t AS (SELECT 1) SELECT * FROM t) AS x, t",
                "SELECT 1 FROM (WITH t AS (SELECT 1) SELECT * FROM t) AS x, NEW AS t",
            ),
        ] {
            let renamed = with_renamed_table(sql, "t", "public", "new").unwrap();
            assert_eq!(renamed, expected.replace("NEW", "\"public\".\"new\""));
        }
    }

    #[test]
    fn a_stored_query_does_not_name_its_game() {
        let parse = |sql: &str| syntax::parser(sql).unwrap().parse_query().unwrap();
        let mut query = parse("WITH w AS (SELECT 1) SELECT g.s.t.a, g.s.t.* FROM g.s.t, w, G.public.u, u");
        assert_eq!(localize(&mut query, "g").unwrap(), ["s.t", "u", "u"]);
        assert_eq!(query.to_string(), "WITH w AS (SELECT 1) SELECT s.t.a, s.t.* FROM s.t, w, public.u, u");
        for sql in ["SELECT 1 FROM other.public.t", "SELECT 1 FROM galoo.shards"] {
            assert!(localize(&mut parse(sql), "g").is_err(), "{sql}");
        }
    }
}
