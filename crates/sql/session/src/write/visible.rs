//! Lookup tables and temporary tables as DataFusion tables.
//!
//! Lookup tables are part of the read snapshot, so views see them. Temporary tables are layered over the `public`
//! schema of one statement, so views do not.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;
use datafusion::{
    arrow::{array::RecordBatch, datatypes::SchemaRef, ipc::reader::StreamReader},
    catalog::{SchemaProvider, Session, TableProvider},
    datasource::{MemTable, TableType},
    error::{DataFusionError, Result},
    logical_expr::Expr,
    physical_plan::ExecutionPlan,
    prelude::SessionContext,
};
use galoo_pgtypes::sqlstate;
use galoo_proto::meta::LookupTable;
use galoo_query::{large_table::LargeTable, semantics::KeyedTable};

use super::{
    TEMP_SCHEMA,
    definition::{Constraints, Definition},
    table::{Part, Table},
    uncommitted_events,
};
use crate::{SqlError, boxed::forward_async, catalog::PUBLIC};

/// The committed lookup tables of a game at one instant.
pub(crate) type Lookups = Arc<[Arc<LookupTable>]>;

/// Tables by name.
pub(super) type Entries = BTreeMap<String, Entry>;

/// The rows of a table.
#[derive(Debug, Clone)]
pub(super) enum Entry {
    Memory(SchemaRef, Vec<RecordBatch>),
    Open(Arc<Definition>, Vec<RecordBatch>),
    Stored(Arc<LookupTable>),
    /// The columns and parts of a large table. If the schema has one more column, that has the row ids.
    Large(SchemaRef, Vec<Part>),
    /// The name of a table whose rows at the time of `AS OF` are not known.
    Changed(String),
}

impl Entry {
    pub(super) fn of(table: &Table) -> Self {
        if !table.parts().is_empty() {
            return Self::Large(table.definition.schema.clone(), table.parts().to_vec());
        }
        Self::Open(table.definition.clone(), table.batches().to_vec())
    }

    fn provider(&self) -> Result<Arc<dyn TableProvider>> {
        Ok(match self {
            Self::Changed(name) => {
                let message = format!("table \"{name}\" has no history, and may have changed since the time of AS OF");
                let error = SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
                    .with_hint("to use its current rows, copy them to a temporary table");
                return Err(DataFusionError::External(Box::new(error)));
            }
            Self::Memory(schema, batches) => Arc::new(MemTable::try_new(schema.clone(), vec![batches.clone()])?),
            Self::Open(definition, batches) => {
                let rows = MemTable::try_new(definition.schema.clone(), vec![batches.clone()])?;
                Arc::new(KeyedTable {
                    rows: Arc::new(rows),
                    key: definition.constraints.primary_key(&definition.schema),
                    unique_keys: definition.constraints.unique_keys(),
                })
            }
            Self::Large(schema, parts) => {
                let parts = parts.iter().map(|part| part.stored.clone()).collect();
                Arc::new(LargeTable { schema: schema.clone(), parts })
            }
            Self::Stored(stored) if !stored.parts.is_empty() => {
                let schema = StreamReader::try_new(stored.rows.as_slice(), None)?.schema();
                Arc::new(LargeTable { schema, parts: stored.parts.clone() })
            }
            Self::Stored(stored) => {
                let schema = StreamReader::try_new(stored.rows.as_slice(), None)?.schema();
                // A corrupt definition fails writes, but the rows stay readable.
                let constraints = serde_json::from_str::<Constraints>(&stored.definition);
                let unique_keys = constraints.as_ref().map(Constraints::unique_keys).unwrap_or_default();
                let key = constraints.map(|constraints| constraints.primary_key(&schema)).unwrap_or_default();
                Arc::new(KeyedTable {
                    rows: Arc::new(StoredTable { schema, stored: stored.clone() }),
                    key,
                    unique_keys,
                })
            }
        })
    }
}

/// The tables and uncommitted writes of its own connection that a statement sees.
#[derive(Debug, Clone, Default)]
pub struct VisibleTables {
    pub(super) temp: Entries,
    /// The transaction's versions of lookup tables. `None` is a dropped table.
    pub(super) lookups: BTreeMap<String, Option<Entry>>,
    /// The transaction's changes to views, schemas and comments.
    pub(crate) edits: Vec<crate::definitions::Edit>,
    /// The names that the statement reads, other than temporary tables and system tables.
    pub(crate) relations: BTreeSet<String>,
    /// Whether the statement runs in a transaction that has uncommitted events.
    pub(super) hides_events: bool,
    /// Whether the statement's result may differ from that of the same statement on another connection.
    pub(crate) is_private: bool,
}

impl VisibleTables {
    /// Returns the game's lookup tables, with the transaction's changes. With `as_of_ms`, a table that has changed since
    /// that time cannot be read.
    pub(crate) fn lookups(&self, committed: &Lookups, as_of_ms: Option<i64>) -> Option<Arc<dyn SchemaProvider>> {
        let stored = committed.iter().filter(|table| !self.lookups.contains_key(&table.name));
        let mut entries: Entries = stored.map(|table| (table.name.clone(), Entry::Stored(table.clone()))).collect();
        entries.extend(self.lookups.iter().filter_map(|(name, entry)| Some((name.clone(), entry.clone()?))));
        if let Some(as_of_ms) = as_of_ms {
            let is_unchanged = |stored: &LookupTable| (1..=as_of_ms).contains(&stored.changed_ms.cast_signed());
            for (name, entry) in &mut entries {
                if !matches!(entry, Entry::Stored(stored) if is_unchanged(stored)) {
                    *entry = Entry::Changed(name.clone());
                }
            }
        }
        (!entries.is_empty()).then(|| Arc::new(Layer { entries, fallback: None }) as Arc<dyn SchemaProvider>)
    }

    /// Adds the temporary tables to a game's context. Fails if the statement would miss uncommitted events.
    pub(crate) fn install(
        &self,
        context: &SessionContext,
        game: &str,
        committed: &Lookups,
        is_entity_table: impl Fn(&str) -> bool,
    ) -> Result<(), SqlError> {
        let Some(catalog) = context.catalog(game).filter(|_| self.is_private) else { return Ok(()) };
        let Some(public) = catalog.schema(PUBLIC) else { return Ok(()) };
        let has_no_events = |name: &String| {
            ["state", "state_versions", "players"].contains(&name.as_str())
                || is_entity_table(name)
                || self.lookups.contains_key(name)
                || committed.iter().any(|table| table.name == *name)
        };
        if self.hides_events && self.relations.iter().any(|name| !has_no_events(name) && public.table_exist(name)) {
            return Err(uncommitted_events());
        }
        if !self.temp.is_empty() {
            catalog.register_schema(PUBLIC, Arc::new(Layer { entries: self.temp.clone(), fallback: Some(public) }))?;
            catalog.register_schema(TEMP_SCHEMA, Arc::new(Layer { entries: self.temp.clone(), fallback: None }))?;
        }
        Ok(())
    }
}

/// A schema of tables that hide those of another schema. It lists the other schema's names if there is one.
#[derive(Debug)]
struct Layer {
    entries: Entries,
    fallback: Option<Arc<dyn SchemaProvider>>,
}

#[async_trait]
impl SchemaProvider for Layer {
    fn table_names(&self) -> Vec<String> {
        self.fallback.as_ref().map_or_else(|| self.entries.keys().cloned().collect(), |fallback| fallback.table_names())
    }

    fn table_exist(&self, name: &str) -> bool {
        self.entries.contains_key(name) || self.fallback.as_ref().is_some_and(|fallback| fallback.table_exist(name))
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        match (self.entries.get(name), &self.fallback) {
            (None, Some(fallback)) => fallback.table(name).await,
            (entry, _) => entry.map(Entry::provider).transpose(),
        }
    }

    async fn table_type(&self, name: &str) -> Result<Option<TableType>> {
        match (self.entries.get(name), &self.fallback) {
            (None, Some(fallback)) => fallback.table_type(name).await,
            (entry, _) => Ok(entry.map(|_| TableType::Base)),
        }
    }
}

/// A committed lookup table. Its rows are decoded for each scan, so an unused table takes only its compressed size.
#[derive(Debug)]
struct StoredTable {
    schema: SchemaRef,
    stored: Arc<LookupTable>,
}

impl StoredTable {
    /// Implements [`TableProvider::scan`].
    async fn plan_scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let batches = StreamReader::try_new(self.stored.rows.as_slice(), None)?.collect::<Result<Vec<_>, _>>()?;
        let table = MemTable::try_new(self.schema.clone(), vec![batches])?;
        table.scan(state, projection, filters, limit).await
    }
}

impl TableProvider for StoredTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    forward_async!(
        fn scan<'a, 'b, 'c>(
            state: &'a dyn Session,
            projection: Option<&'b Vec<usize>>,
            filters: &'c [Expr],
            limit: Option<usize>,
        ) -> Result<Arc<dyn ExecutionPlan>>
        => StoredTable::plan_scan
    );
}
