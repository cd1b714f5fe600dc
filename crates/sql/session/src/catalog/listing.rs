//! Lists the tables of one statement through a provider that all connections to a database share.
//!
//! The provider of `datafusion-pg-catalog` owns the OIDs, so it must be shared. It reads the tables from one
//! [`CatalogInfo`], and forgets the OID of each name that a scan does not list. Connections differ in their temporary
//! and uncommitted tables, so [`Listing`] takes columns only from the statement that is being polled. It also lists the
//! names that other statements have seen, which keeps their OIDs and yields no rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use async_trait::async_trait;
use datafusion::{
    arrow::{
        array::{AsArray, BooleanArray, RecordBatch},
        compute::filter_record_batch,
        datatypes::SchemaRef,
    },
    catalog::{SchemaProvider, TableProvider},
    datasource::TableType,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{stream::RecordBatchStreamAdapter, streaming::PartitionStream},
};
use datafusion_pg_catalog::pg_catalog::{
    PG_CATALOG_TABLES, PgCatalogSchemaProvider, PgCatalogTable, catalog_info::CatalogInfo,
};
use futures::{StreamExt, stream::poll_fn};

use super::{
    PG_CATALOG, Roles, Schemas, Tables,
    information_schema::{INFORMATION_SCHEMA, InformationSchema},
    static_tables,
};
use crate::SqlError;

/// Maximum number of table names whose OIDs a database retains. At the limit, the names that the current statement does
/// not see are forgotten, and get new OIDs when they are next used.
const NAMES_MAX: usize = 10_000;

tokio::task_local! {
    /// The scan that is being polled.
    static CURRENT: Arc<Scan>;
}

/// Table names by schema name.
type Names = BTreeMap<String, BTreeSet<String>>;

/// The catalog of one database.
#[derive(Debug)]
pub(super) struct Database {
    name: String,
    provider: PgCatalogSchemaProvider<Listing, Roles>,
    /// The tables of `pg_catalog` and `information_schema`.
    system: Schemas,
    /// The names that statements have seen.
    names: Mutex<Names>,
}

impl Database {
    pub(super) fn new(name: &str) -> Result<Self, SqlError> {
        let provider = PgCatalogSchemaProvider::try_new(Listing, static_tables()?, Roles)?;
        let mut tables = Tables::new();
        for name in PG_CATALOG_TABLES {
            if let Some(table) = provider.build_table_by_name(name)? {
                tables.insert((*name).to_owned(), (table.schema(), TableType::Base));
            }
        }
        let system = [(PG_CATALOG.to_owned(), tables), (INFORMATION_SCHEMA.to_owned(), InformationSchema::tables())];
        Ok(Self { name: name.to_owned(), provider, system: system.into(), names: Mutex::default() })
    }

    /// Returns the `pg_catalog` tables of a statement that sees the schemas `own` and the `games`.
    pub(super) fn tables(self: Arc<Self>, mut games: Vec<String>, own: &Schemas) -> Arc<dyn SchemaProvider> {
        games.extend(["postgres".to_owned(), self.name.clone()]);
        games.sort();
        games.dedup();
        let mut schemas = own.clone();
        schemas.extend(self.system.clone());
        {
            let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
            if names.values().map(BTreeSet::len).sum::<usize>() >= NAMES_MAX {
                names.clear();
            }
            for (schema, tables) in &schemas {
                names.entry(schema.clone()).or_default().extend(tables.keys().cloned());
            }
        }
        Arc::new(Snapshot { database: self, databases: games.into(), schemas: Arc::new(schemas) })
    }
}

/// The catalog as one statement sees it. It holds only names and schemas, so it pins no read snapshot.
#[derive(Debug, Clone)]
struct Snapshot {
    database: Arc<Database>,
    databases: Arc<[String]>,
    schemas: Arc<Schemas>,
}

#[async_trait]
impl SchemaProvider for Snapshot {
    fn table_names(&self) -> Vec<String> {
        self.database.provider.table_names()
    }

    fn table_exist(&self, name: &str) -> bool {
        self.database.provider.table_exist(name)
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let table = match self.database.provider.build_table_by_name(name)? {
            Some(PgCatalogTable::Dynamic(rows)) => {
                let scan = Scan { snapshot: self.clone(), assigns_oids: !name.eq_ignore_ascii_case("pg_tables"), rows };
                Some(PgCatalogTable::Dynamic(Arc::new(scan)))
            }
            other => other,
        };
        table.map(|table| table.try_into_table_provider()).transpose()
    }
}

/// A table whose rows the provider computes from a statement's snapshot.
#[derive(Debug, Clone)]
struct Scan {
    snapshot: Snapshot,
    /// False for `pg_tables`, which has a row for each listed name even if it has no columns.
    assigns_oids: bool,
    rows: Arc<dyn PartitionStream>,
}

impl Scan {
    /// Returns the statement's own names, extended with `others` from the names that all statements have seen.
    fn list<'a>(
        &self,
        own: impl Iterator<Item = &'a String>,
        others: impl FnOnce(&Names) -> BTreeSet<String>,
    ) -> Vec<String> {
        let mut names = BTreeSet::new();
        if self.assigns_oids {
            names = others(&self.snapshot.database.names.lock().unwrap_or_else(PoisonError::into_inner));
        }
        names.extend(own.cloned());
        names.into_iter().collect()
    }

    /// Removes the schemas of other connections from the rows of `pg_namespace`.
    fn without_other_schemas(&self, batch: RecordBatch) -> Result<RecordBatch> {
        let Some(names) = batch.column_by_name("nspname").and_then(|names| names.as_string_opt::<i32>()) else {
            return Ok(batch);
        };
        let is_own: BooleanArray =
            names.iter().map(|name| name.map(|name| self.snapshot.schemas.contains_key(name))).collect();
        Ok(filter_record_batch(&batch, &is_own)?)
    }
}

impl PartitionStream for Scan {
    fn schema(&self) -> &SchemaRef {
        self.rows.schema()
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let scan = Arc::new(self.clone());
        let mut rows = self.rows.execute(context);
        let polled = scan.clone();
        let rows = poll_fn(move |task| CURRENT.sync_scope(polled.clone(), || rows.poll_next_unpin(task)));
        let rows = rows.map(move |batch| scan.without_other_schemas(batch?));
        Box::pin(RecordBatchStreamAdapter::new(self.rows.schema().clone(), rows))
    }
}

/// Lists the tables of the scan that is being polled.
#[derive(Debug, Clone)]
struct Listing;

impl Listing {
    /// As in Postgres, a database lists the names of other databases but not their contents.
    fn read<T>(database: &str, read: impl FnOnce(&Scan) -> Option<T>) -> Option<T> {
        CURRENT.try_with(|scan| if scan.snapshot.database.name == database { read(scan) } else { None }).ok().flatten()
    }

    fn table(database: &str, schema: &str, table: &str) -> Option<(SchemaRef, TableType)> {
        Self::read(database, |scan| scan.snapshot.schemas.get(schema)?.get(table).cloned())
    }
}

#[async_trait]
impl CatalogInfo for Listing {
    async fn catalog_names(&self) -> Result<Vec<String>> {
        Ok(CURRENT.try_with(|scan| scan.snapshot.databases.to_vec()).unwrap_or_default())
    }

    async fn schema_names(&self, database: &str) -> Result<Option<Vec<String>>> {
        Ok(Self::read(database, |scan| {
            Some(scan.list(scan.snapshot.schemas.keys(), |names| names.keys().cloned().collect()))
        }))
    }

    async fn table_names(&self, database: &str, schema: &str) -> Result<Option<Vec<String>>> {
        Ok(Self::read(database, |scan| {
            let own = scan.snapshot.schemas.get(schema).into_iter().flat_map(Tables::iter);
            // `pg_tables` has no views.
            let own = own.filter(|(_, (_, kind))| scan.assigns_oids || *kind != TableType::View).map(|(name, _)| name);
            Some(scan.list(own, |names| names.get(schema).cloned().unwrap_or_default()))
        }))
    }

    async fn table_schema(&self, database: &str, schema: &str, table: &str) -> Result<Option<SchemaRef>> {
        Ok(Self::table(database, schema, table).map(|(columns, _)| columns))
    }

    async fn table_type(&self, database: &str, schema: &str, table: &str) -> Result<Option<TableType>> {
        Ok(Self::table(database, schema, table).map(|(_, kind)| kind))
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{
        arrow::{
            datatypes::{DataType, Field, Schema},
            util::display::array_value_to_string,
        },
        prelude::SessionContext,
    };

    use super::*;

    /// Returns the first column of the rows of `table` that match `condition`.
    async fn select(catalog: &Arc<dyn SchemaProvider>, table: &str, condition: &str) -> Vec<String> {
        let context = SessionContext::new();
        context.register_table("t", catalog.table(table).await.unwrap().unwrap()).unwrap();
        let rows = context.sql(&format!("select * from t where {condition}")).await.unwrap().collect().await.unwrap();
        let first = |batch: &RecordBatch| -> Vec<String> {
            (0..batch.num_rows()).map(|row| array_value_to_string(batch.column(0), row).unwrap()).collect()
        };
        rows.iter().flat_map(first).collect()
    }

    #[tokio::test]
    async fn a_statement_lists_only_its_own_temporary_tables_and_they_keep_their_oids() {
        let database = Arc::new(Database::new("game").unwrap());
        let columns = Arc::new(Schema::new(vec![Field::new("secret", DataType::Int64, true)]));
        let temp = Tables::from([("mine".to_owned(), (columns, TableType::Base))]);
        let owner = database.clone().tables(Vec::new(), &Schemas::from([("pg_temp".to_owned(), temp)]));
        let other = database.tables(Vec::new(), &Schemas::new());
        for (table, condition) in [
            ("pg_class", "relname = 'mine'"),
            ("pg_attribute", "attname = 'secret'"),
            ("pg_namespace", "nspname = 'pg_temp'"),
            ("pg_tables", "tablename = 'mine'"),
        ] {
            let before = select(&owner, table, condition).await;
            assert_eq!(before.len(), 1, "{table}");
            assert!(select(&other, table, condition).await.is_empty(), "{table}");
            assert_eq!(select(&owner, table, condition).await, before, "{table}");
        }
    }
}
