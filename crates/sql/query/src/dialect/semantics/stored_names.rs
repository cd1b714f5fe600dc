//! Preserves the column names of SQL that was stored before cluster version 5.
//!
//! Those releases made every letter of an unquoted column alias in `FROM` and `WITH` lower case, not only the ASCII
//! ones. Other stored SQL refers to the resulting names, and `jsonb_to_record` takes them as keys.

use std::{collections::HashSet, ops::ControlFlow};

use datafusion::sql::sqlparser::ast::{Expr, Ident, Query, Statement, TableAlias, TableFactor, VisitorMut};

use crate::{
    dialect::syntax::spelled,
    visit::{visit_expressions, visit_tree_mut},
};

/// Rewrites a statement so that its aliases mean what they meant when it was stored.
pub(super) fn preserve(statement: &mut Statement) {
    let mut qualifiers = HashSet::new();
    let _all = visit_expressions(statement, |expr| {
        if let Expr::CompoundIdentifier(parts) = expr {
            qualifiers.extend(parts.first().map(spelled));
        }
        ControlFlow::<()>::Continue(())
    });
    let _all = visit_tree_mut(statement, &mut Aliases { qualifiers });
}

struct Aliases {
    /// The names with which the statement qualifies columns.
    qualifiers: HashSet<String>,
}

fn fold(name: &mut Ident) {
    if name.quote_style.is_none() {
        name.value = name.value.to_lowercase();
    }
}

fn fold_columns(alias: &mut TableAlias) {
    alias.columns.iter_mut().for_each(|column| fold(&mut column.name));
}

impl VisitorMut for Aliases {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        query.with.iter_mut().flat_map(|with| &mut with.cte_tables).for_each(|cte| fold_columns(&mut cte.alias));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        match factor {
            TableFactor::Table { alias: Some(alias), args: Some(_), .. }
            | TableFactor::Function { alias: Some(alias), .. }
            | TableFactor::UNNEST { alias: Some(alias), .. } => {
                // Without a list, the alias of a function also names its column.
                if alias.columns.is_empty() && !self.qualifiers.contains(&spelled(&alias.name)) {
                    fold(&mut alias.name);
                }
                fold_columns(alias);
            }
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. }
            | TableFactor::NestedJoin { alias: Some(alias), .. } => fold_columns(alias),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use crate::{QuerySettings, fixture::Fixture};

    #[tokio::test]
    async fn stored_aliases_are_folded_as_when_they_were_stored() {
        let world = Fixture::new();
        assert!(!QuerySettings::has_zoned_times(&world.context().state()));
        for sql in [
            "SELECT выручка FROM (VALUES (7)) AS t (Выручка)",
            "WITH t (Выручка) AS (SELECT 7) SELECT выручка FROM t",
            "SELECT выручка FROM unnest(ARRAY[7]) AS Выручка",
            r#"SELECT выручка FROM jsonb_to_record('{"выручка": 7, "Выручка": 8}') AS t (Выручка int)"#,
            r#"SELECT "Выручка" FROM (VALUES (7)) AS t ("Выручка")"#,
        ] {
            assert_eq!(world.rows(sql).await, world.rows("SELECT 7 AS выручка").await, "{sql}");
        }
    }
}
