//! Tells `events`, `players` and the tables of entities which statement they are created for.
//!
//! DataFusion asks a schema for a table by name only, and several schemas may wrap that of the game. The statement
//! therefore travels in a task-local variable for the duration of the lookup. It is analyzed only if such a table is
//! created, so other statements pay nothing.

use std::sync::Arc;

use datafusion::{
    catalog::{SchemaProvider, TableProvider},
    error::Result,
    sql::{parser::Statement, sqlparser::ast},
};
use futures::future::BoxFuture;

use crate::{EventsTable, semantics::UsedColumns};

tokio::task_local! {
    /// The statement whose table is being looked up.
    static CURRENT: Arc<Lookup>;
}

struct Lookup {
    statement: Arc<Statement>,
    /// If the statement is the query of a view, the lookup of that view.
    outer: Option<Arc<Lookup>>,
}

/// Like [`SchemaProvider::table`], but a table of player state has every column that `statement` names, even if
/// `SELECT *` and the catalogs do not list it. `events` lacks the properties that a query cannot use.
pub fn table_for_statement<'a>(
    statement: &Arc<Statement>,
    schema: &'a dyn SchemaProvider,
    name: &'a str,
) -> BoxFuture<'a, Result<Option<Arc<dyn TableProvider>>>> {
    let lookup = Lookup { statement: statement.clone(), outer: CURRENT.try_with(Arc::clone).ok() };
    let statement = statement.clone();
    Box::pin(async move {
        let Some(table) = CURRENT.scope(Arc::new(lookup), schema.table(name)).await? else { return Ok(None) };
        let (Some(events), Statement::Statement(query)) = (table.downcast_ref::<EventsTable>(), &*statement) else {
            return Ok(Some(table));
        };
        let used = UsedColumns::of(query, name);
        let is_query = matches!(**query, ast::Statement::Query(_) | ast::Statement::Explain { .. });
        Ok(Some(if is_query && !used.has_unnamed { Arc::new(events.with_only(&used.names)) } else { table }))
    })
}

/// Returns the columns that `table` needs in the current lookup. Without a statement, it needs the listed ones.
pub(crate) fn used_columns(table: &str) -> UsedColumns {
    let listed = || UsedColumns::named([], true);
    let of_lookup = |lookup: &Lookup| match lookup.statement.as_ref() {
        Statement::Statement(statement) => UsedColumns::of(statement, table),
        _ => listed(),
    };
    let Ok(lookup) = CURRENT.try_with(Arc::clone) else { return listed() };

    // The `*` of a view must have the columns that its readers name.
    let mut used = of_lookup(&lookup);
    let mut next = lookup.outer.as_deref().filter(|_| used.has_unnamed);
    while let Some(outer) = next {
        used.names.extend(of_lookup(outer).names);
        next = outer.outer.as_deref();
    }
    used
}
