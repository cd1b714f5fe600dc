//! The schemas that users create.
//!
//! A game has one flat set of *stored names*. The stored name of a relation in `public` is its name, and that of any
//! other is `schema.name`. A schema's name has no period. A table in `public` may have one, so a stored name is split
//! only if the game has a schema of that name.

use std::sync::Arc;

use datafusion::{
    catalog::SchemaProvider,
    error::{DataFusionError, Result},
    logical_expr::TableType,
    prelude::SessionContext,
};
use futures::future::BoxFuture;

use crate::{
    PUBLIC,
    tables::{
        game::GameTables,
        provider_methods::{TableFuture, forward_table},
    },
};

/// Maximum length of the name of a schema, a table or a view.
pub const NAME_BYTES_MAX: usize = 63;

/// Returns whether users can create a schema with this name.
pub fn is_user_schema(name: &str) -> bool {
    is_valid_name(name) && !name.contains('.') && ![PUBLIC, "galoo", "information_schema"].contains(&name)
}

/// Returns whether a table can have this name.
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with("pg_")
}

/// Returns the stored name of a relation. Only a user's schema becomes part of it.
pub fn stored_name(schema: &str, name: &str) -> String {
    if is_user_schema(schema) { format!("{schema}.{name}") } else { name.to_owned() }
}

/// Splits a stored name into its schema and its name, given the game's schemas.
pub fn split<'a>(schemas: &[String], stored: &'a str) -> (&'a str, &'a str) {
    let parts = stored.split_once('.').filter(|(schema, _)| schemas.iter().any(|name| name == schema));
    parts.unwrap_or((PUBLIC, stored))
}

/// Adds the game's schemas to a context whose `public` schema is `tables`.
pub(crate) fn register(context: &SessionContext, tables: &Arc<GameTables>) -> Result<()> {
    for name in &tables.snapshot.schemas {
        let catalog = context.catalog(&tables.game);
        let catalog = catalog.ok_or_else(|| DataFusionError::Internal("the context lacks its catalog".to_owned()))?;
        catalog.register_schema(name, Arc::new(UserSchema { name: name.clone(), tables: tables.clone() }))?;
    }
    Ok(())
}

/// The tables and views of one schema.
#[derive(Debug)]
struct UserSchema {
    name: String,
    tables: Arc<GameTables>,
}

impl UserSchema {
    /// Implements [`SchemaProvider::table`].
    fn find_table<'a>(&'a self, name: &'a str) -> TableFuture<'a> {
        Box::pin(async move { self.tables.table(&stored_name(&self.name, name)).await })
    }

    /// Implements [`SchemaProvider::table_type`].
    fn find_type<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<TableType>>> {
        Box::pin(async move { self.tables.table_type(&stored_name(&self.name, name)).await })
    }
}

impl SchemaProvider for UserSchema {
    fn table_names(&self) -> Vec<String> {
        let snapshot = &self.tables.snapshot;
        let tables = snapshot.lookups.iter().flat_map(|lookups| lookups.table_names());
        let stored = tables.chain(snapshot.views.iter().map(|view| view.name.clone()));
        let prefix = stored_name(&self.name, "");
        stored.filter_map(|stored| stored.strip_prefix(prefix.as_str()).map(str::to_owned)).collect()
    }

    fn table_exist(&self, name: &str) -> bool {
        self.tables.table_exist(&stored_name(&self.name, name))
    }

    forward_table!(find_table);

    // See `provider_methods` for the reason for this signature.
    fn table_type<'schema: 'future, 'name: 'future, 'future>(
        &'schema self,
        name: &'name str,
    ) -> BoxFuture<'future, Result<Option<TableType>>> {
        self.find_type(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_name_is_split_only_at_an_existing_schema() {
        let schemas = ["marts".to_owned()];
        for (schema, name) in [("marts", "events"), ("marts", "a.b"), ("public", "t"), ("public", "a.b")] {
            assert_eq!(split(&schemas, &stored_name(schema, name)), (schema, name));
        }
        for name in ["public", "galoo", "pg_temp", "information_schema", "a.b", ""] {
            assert!(!is_user_schema(name), "{name}");
        }
    }
}
