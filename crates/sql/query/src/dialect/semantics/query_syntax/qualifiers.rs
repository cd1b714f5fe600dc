//! Rejects the references `schema.table.column` that DataFusion would bind to the wrong table.
//!
//! DataFusion ignores a reference's schema if the relation has none, which is the case for an alias, an unqualified
//! table and the target of `UPDATE` or `DELETE`. In `DELETE FROM a.t USING b.t WHERE a.t.id = b.t.id`, both sides would
//! be the target's column, and every row would be deleted.

use std::ops::ControlFlow;

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{Expr, Query, Select, TableFactor, TableWithJoins, Visitor},
};
use galoo_pgtypes::sqlstate;

use super::tree::{self, error};
use crate::{PUBLIC, dialect::syntax::spelled, schemas::is_user_schema, visit::visit_tree};

/// The name under which a `FROM` clause provides a relation.
enum RelationName {
    Alias(String),
    Table { schema: Option<String>, name: String },
}

/// The relations of each enclosing query, innermost last.
#[derive(Default)]
struct Scopes(Vec<Vec<RelationName>>);

/// Fails with 42702 if a reference with a schema also matches a relation other than its own.
pub(super) fn check(query: &Query) -> Result<()> {
    tree::result(visit_tree(query, &mut Scopes::default()))
}

fn add_names(table: &TableWithJoins, names: &mut Vec<RelationName>) {
    for factor in std::iter::once(&table.relation).chain(table.joins.iter().map(|join| &join.relation)) {
        match factor {
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. }
            | TableFactor::NestedJoin { alias: Some(alias), .. } => {
                names.push(RelationName::Alias(spelled(&alias.name)));
            }
            TableFactor::Table { name, .. } => {
                let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident().map(spelled));
                let name = parts.next().unwrap_or_default();
                names.push(RelationName::Table { schema: parts.next(), name });
            }
            TableFactor::NestedJoin { table_with_joins, .. } => add_names(table_with_joins, names),
            _ => {}
        }
    }
}

impl Scopes {
    /// Returns whether DataFusion could bind the qualifier `schema.table` to more than one relation.
    fn is_ambiguous(&self, schema: &str, table: &str) -> bool {
        let mut others = 0;
        for scope in self.0.iter().rev() {
            let mut has_table = false;
            for relation in scope {
                match relation {
                    RelationName::Alias(alias) if alias == table => others += 1,
                    RelationName::Table { schema: own, name } if name == table => {
                        if own.as_deref().unwrap_or(PUBLIC) == schema {
                            has_table = true;
                        } else if own.is_none() {
                            others += 1;
                        }
                    }
                    _ => {}
                }
            }
            if has_table {
                return others > 0;
            }
        }
        // One alias stands for the table itself: the target of a write, or a renamed table in a view.
        others > 1
    }
}

impl Visitor for Scopes {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<DataFusionError> {
        self.0.push(Vec::new());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<DataFusionError> {
        self.0.pop();
        ControlFlow::Continue(())
    }

    // The names stay in scope after the `SELECT`, for its `ORDER BY`.
    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<DataFusionError> {
        if let Some(names) = self.0.last_mut() {
            names.clear();
            for table in &select.from {
                add_names(table, names);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<DataFusionError> {
        let Expr::CompoundIdentifier(parts) = expr else { return ControlFlow::Continue(()) };
        let [.., schema, table, _] = parts.as_slice() else { return ControlFlow::Continue(()) };
        let schema = spelled(schema);
        let table = spelled(table);
        if (schema == PUBLIC || is_user_schema(&schema)) && self.is_ambiguous(&schema, &table) {
            let message = format!(
                "column reference {expr} is ambiguous, because several tables are named \"{table}\"; give them \
                 different aliases"
            );
            return ControlFlow::Break(error(sqlstate::AMBIGUOUS_COLUMN, message));
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_that_matches_another_table_is_rejected() {
        for (sql, is_valid) in [
            ("SELECT a.t.x, g.b.t.x FROM a.t JOIN g.b.t ON true", true),
            ("SELECT public.t.x FROM t, b.t", true),
            ("SELECT g.a.t.x FROM target AS t, u", true),
            ("SELECT 1 FROM target AS t WHERE EXISTS (SELECT 1 FROM b.t WHERE b.t.x = a.t.x)", true),
            ("SELECT 1 FROM (SELECT a.t.x FROM a.t) AS t", true),
            ("SELECT 1 FROM t UNION SELECT b.t.x FROM b.t", true),
            ("SELECT 1 FROM target AS t, b.t WHERE a.t.x = b.t.x", false),
            ("SELECT 1 FROM target AS t, public.t WHERE public.t.x = 1", false),
            ("SELECT 1 FROM t, b.t ORDER BY b.t.x", false),
            ("SELECT 1 FROM b.t WHERE EXISTS (SELECT 1 FROM t WHERE public.t.x = b.t.x)", false),
            ("SELECT 1 FROM target AS t WHERE EXISTS (SELECT 1 FROM t WHERE public.t.x = a.t.x)", false),
        ] {
            let query = crate::dialect::syntax::parser(sql).unwrap().parse_query().unwrap();
            assert_eq!(check(&query).is_ok(), is_valid, "{sql}");
        }
    }
}
