//! Tables with a primary key.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::{
    catalog::{Session, TableProvider},
    logical_expr::{Expr, TableType},
};

use crate::tables::provider_methods::ScanFuture;

/// A table whose primary key lets a query that groups by it read the other columns.
///
/// The key is not one of DataFusion's constraints, because its planner assumes that those still hold after `unnest`.
#[derive(Debug)]
pub struct KeyedTable {
    /// The table.
    pub rows: Arc<dyn TableProvider>,
    /// The names of the key's columns.
    pub key: Vec<String>,
    /// All keys of the table, for the catalog.
    pub unique_keys: Vec<UniqueKey>,
}

/// A primary key, a unique constraint or a unique index.
#[derive(Debug)]
pub struct UniqueKey {
    /// The name of the constraint or the index.
    pub name: String,
    /// The positions of its columns.
    pub columns: Vec<usize>,
    /// Whether it was declared as `PRIMARY KEY`.
    pub is_primary: bool,
    /// Whether `CREATE UNIQUE INDEX` declared it.
    pub is_index: bool,
}

impl TableProvider for KeyedTable {
    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }

    fn table_type(&self) -> TableType {
        self.rows.table_type()
    }

    fn scan<'table: 'future, 'session: 'future, 'projection: 'future, 'filters: 'future, 'future>(
        &'table self,
        session: &'session dyn Session,
        projection: Option<&'projection Vec<usize>>,
        filters: &'filters [Expr],
        limit: Option<usize>,
    ) -> ScanFuture<'future> {
        self.rows.scan(session, projection, filters, limit)
    }
}
