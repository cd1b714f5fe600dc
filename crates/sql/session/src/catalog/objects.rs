//! A game's tables and indexes with their OIDs, and the catalog rows that describe them.
//!
//! `datafusion-pg-catalog` knows no indexes, reports most types as `text`, and claims that each table has one page.
//! This module corrects its `pg_class` and `pg_attribute`, and supplies the rows of `pg_index`, `pg_constraint`,
//! `pg_indexes` and the key views of `information_schema`.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{
    arrow::{
        array::{AsArray, RecordBatch},
        compute::concat_batches,
        datatypes::{DataType, Int16Type, Int32Type, SchemaRef},
    },
    catalog::{SchemaProvider, TableProvider},
    common::{internal_datafusion_err, internal_err},
    datasource::MemTable,
    error::Result,
    execution::session_state::SessionStateBuilder,
    physical_plan::collect,
};
use galoo_pgtypes::arrow::UNCONSTRAINED;
use pgwire::api::Type;

use super::{
    as_sent,
    indexes::{Declared, Index, IndexKind, IndexOids, Listed},
    relation::{Row, edited},
};
use crate::Columns;

/// The OID of `btree` in `pg_am`.
const BTREE: i32 = 403;

/// The OIDs of tables and views, by schema and name.
pub(super) type Oids = HashMap<(String, String), i32>;

/// One of the game's own tables or views.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) schema: String,
    pub(super) name: String,
    namespace: i32,
    columns: SchemaRef,
    /// The indexes by their OIDs.
    indexes: BTreeMap<i32, Index>,
}

/// The tables and indexes that one statement sees. It holds no provider, so it pins no read snapshot.
#[derive(Debug)]
pub(crate) struct Objects {
    database: String,
    /// The tables by their OIDs.
    tables: BTreeMap<i32, Table>,
    /// The OID of each index's table.
    index_tables: HashMap<i32, i32>,
    /// The schema and the name of each relation, including those of the catalog itself.
    names: HashMap<i32, (String, String)>,
    /// The schemas of `search_path` that exist.
    search_path: Vec<String>,
}

impl Objects {
    /// Describes the tables `listed`. Their OIDs are read from `catalog`, whose provider assigns them.
    pub(super) async fn read(
        database: &str,
        catalog: &dyn SchemaProvider,
        listed: Vec<Listed>,
        declared: Declared,
        index_oids: &Mutex<IndexOids>,
    ) -> Result<Self> {
        let namespaces = rows_of(catalog, "pg_namespace").await?;
        let classes = rows_of(catalog, "pg_class").await?;
        let schemas: HashMap<i32, &str> =
            integers(&namespaces, "oid")?.iter().copied().zip(texts(&namespaces, "nspname")?).collect();
        let mut listed: HashMap<(String, String), Listed> =
            listed.into_iter().map(|table| ((table.schema.clone(), table.name.clone()), table)).collect();

        let mut objects = Self {
            database: database.to_owned(),
            tables: BTreeMap::new(),
            index_tables: HashMap::new(),
            names: HashMap::new(),
            search_path: Vec::new(),
        };
        let mut index_oids = index_oids.lock().unwrap_or_else(PoisonError::into_inner);
        let oids = integers(&classes, "oid")?.iter().zip(integers(&classes, "relnamespace")?);
        for ((&oid, &namespace), name) in oids.zip(texts(&classes, "relname")?) {
            let Some(schema) = schemas.get(&namespace) else { continue };
            let names = ((*schema).to_owned(), name.to_owned());
            let table = listed.remove(&names);
            objects.names.insert(oid, names);
            let Some(table) = table else { continue };

            let mut indexes = BTreeMap::new();
            for index in declared.indexes_of(&table) {
                let index_oid = index_oids.get(database, oid, &index.name);
                objects.index_tables.insert(index_oid, oid);
                objects.names.insert(index_oid, (table.schema.clone(), index.name.clone()));
                indexes.insert(index_oid, index);
            }
            let columns = table.columns;
            objects.tables.insert(oid, Table { schema: table.schema, name: table.name, namespace, columns, indexes });
        }
        Ok(objects)
    }

    /// Returns the schema and the name of a table, a view or an index.
    pub(super) fn name_of(&self, oid: i32) -> Option<&(String, String)> {
        self.names.get(&oid)
    }

    pub(super) fn with_search_path(self, schemas: &[String]) -> Self {
        Self { search_path: schemas.to_vec(), ..self }
    }

    /// Returns whether `search_path` finds the relation `schema.name` by its name alone.
    pub(super) fn is_in_search_path(&self, schema: &str, name: &str) -> bool {
        let Some(position) = self.search_path.iter().position(|other| other == schema) else { return false };
        let earlier = &self.search_path[..position];
        earlier.is_empty() || !self.names.values().any(|(other, namesake)| namesake == name && earlier.contains(other))
    }

    /// Returns the OIDs of all tables and views. Indexes are left out, because one may have the name of a table.
    pub(super) fn oids(&self) -> Oids {
        let relations = self.names.iter().filter(|(oid, _)| !self.index_tables.contains_key(*oid));
        relations.map(|(oid, name)| (name.clone(), *oid)).collect()
    }

    /// Looks up an index and its table.
    pub(super) fn index(&self, oid: i32) -> Option<(&Table, &Index)> {
        let table = self.tables.get(self.index_tables.get(&oid)?)?;
        Some((table, table.indexes.get(&oid)?))
    }

    /// Looks up the index that implements a constraint.
    pub(super) fn constraint(&self, oid: i32) -> Option<&Index> {
        Some(self.index(oid.checked_sub(1)?)?.1)
    }

    /// Returns the rows of a relation that describes keys or indexes. Any other relation has none.
    pub(super) fn rows(&self, relation: &str) -> Vec<Row> {
        let mut rows = Vec::new();
        for (table_oid, table) in &self.tables {
            for (oid, index) in &table.indexes {
                match (relation, index.constraint_type()) {
                    ("pg_index", _) => rows.push(index_row(*table_oid, *oid, index)),
                    ("pg_indexes", _) => rows.push(vec![
                        ("schemaname", table.schema.clone()),
                        ("tablename", table.name.clone()),
                        ("indexname", index.name.clone()),
                        ("indexdef", index.definition(&table.schema, &table.name)),
                    ]),
                    ("pg_constraint", Some(_)) => rows.push(constraint_row(*table_oid, table, *oid, index)),
                    ("table_constraints", Some(kind)) => rows.push(self.standard_row(table, index, kind)),
                    ("key_column_usage" | "constraint_column_usage", Some(kind)) => {
                        for (position, column) in index.elements.iter().filter_map(|key| key.column).enumerate() {
                            let mut row = self.standard_row(table, index, kind);
                            row.push(("column_name", table.columns.field(column).name().clone()));
                            row.push(("#ordinal_position", (position + 1).to_string()));
                            rows.push(row);
                        }
                    }
                    _ => {}
                }
            }
        }
        rows
    }

    /// Describes a constraint for `information_schema`. Each of its views picks the columns that it has.
    fn standard_row(&self, table: &Table, index: &Index, kind: &str) -> Row {
        let cells = [
            ("constraint_catalog", self.database.as_str()),
            ("constraint_schema", table.schema.as_str()),
            ("constraint_name", index.name.as_str()),
            ("table_catalog", self.database.as_str()),
            ("table_schema", table.schema.as_str()),
            ("table_name", table.name.as_str()),
            ("constraint_type", kind),
            ("is_deferrable", "NO"),
            ("initially_deferred", "NO"),
            ("enforced", "YES"),
        ];
        cells.map(|(column, value)| (column, value.to_owned())).to_vec()
    }

    /// Returns `pg_class` or `pg_attribute` with corrected rows for the game's tables, and with rows for its indexes.
    pub(super) async fn corrected(&self, catalog: &dyn SchemaProvider, name: &str) -> Result<Arc<dyn TableProvider>> {
        let rows = rows_of(catalog, name).await?;
        let edits = if name == "pg_class" { self.class_edits(&rows)? } else { self.attribute_edits(&rows)? };
        Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![edited(&rows, &edits)?]])?))
    }

    fn class_edits(&self, classes: &RecordBatch) -> Result<Vec<(usize, Row)>> {
        let mut edits = Vec::new();
        for (row, oid) in integers(classes, "oid")?.iter().enumerate() {
            let indexes = self.tables.get(oid).map(|table| &table.indexes);
            let has_index = indexes.is_some_and(|indexes| !indexes.is_empty());
            // Rows have no `ctid`. DuckDB scans ranges of that column unless a table has no pages.
            edits.push((row, vec![("relpages", "0".to_owned()), ("relhasindex", has_index.to_string())]));

            // The row of an index is a copy of its table's row.
            for (index_oid, index) in indexes.into_iter().flatten() {
                let cells = vec![
                    ("oid", index_oid.to_string()),
                    ("relname", index.name.clone()),
                    ("relam", BTREE.to_string()),
                    ("relfilenode", index_oid.to_string()),
                    ("relpages", "0".to_owned()),
                    ("relkind", "i".to_owned()),
                    ("relnatts", index.elements.len().to_string()),
                    ("relreplident", "n".to_owned()),
                ];
                edits.push((row, cells));
            }
        }
        Ok(edits)
    }

    fn attribute_edits(&self, attributes: &RecordBatch) -> Result<Vec<(usize, Row)>> {
        let Some(numbers) = attributes.column_by_name("attnum").and_then(|all| all.as_primitive_opt::<Int16Type>())
        else {
            return internal_err!("pg_attribute lacks attnum");
        };
        let types: HashMap<i32, Vec<Row>> =
            self.tables.iter().map(|(oid, table)| (*oid, column_types(&table.columns))).collect();

        let mut edits = Vec::new();
        for (row, oid) in integers(attributes, "attrelid")?.iter().enumerate() {
            let (Some(table), Some(types)) = (self.tables.get(oid), types.get(oid)) else {
                edits.push((row, Row::new()));
                continue;
            };
            let column = usize::try_from(numbers.value(row) - 1).unwrap_or_default();
            edits.push((row, types.get(column).cloned().unwrap_or_default()));

            // An index's column is a copy of the table's column, and an expression is a copy of the first column.
            for (index_oid, index) in &table.indexes {
                for (position, element) in index.elements.iter().enumerate() {
                    if element.column.unwrap_or(0) != column {
                        continue;
                    }
                    let mut cells = match element.column {
                        Some(_) => types.get(column).cloned().unwrap_or_default(),
                        None => vec![("attname", "expr".to_owned()), ("atttypid", Type::TEXT.oid().to_string())],
                    };
                    cells.push(("attrelid", index_oid.to_string()));
                    cells.push(("attnum", (position + 1).to_string()));
                    cells.push(("attnotnull", false.to_string()));
                    edits.push((row, cells));
                }
            }
        }
        Ok(edits)
    }
}

/// Returns the cells of `pg_attribute` that describe each column's type. They must equal the type on the wire, because
/// DuckDB and ADBC decode a binary `COPY` with them.
fn column_types(columns: &SchemaRef) -> Vec<Row> {
    let sent = as_sent(columns);
    let mut rows = Vec::new();
    for (field, sent) in columns.fields().iter().zip(sent.fields().iter()) {
        let modifier = match field.data_type() {
            kind if *kind == UNCONSTRAINED => -1,
            // PostgreSQL packs the precision and the scale into one number, offset by 4.
            DataType::Decimal128(precision, scale @ 0..) | DataType::Decimal256(precision, scale @ 0..) => {
                (i32::from(*precision) << 16) + i32::from(*scale) + 4
            }
            _ => -1,
        };
        let dimensions = i32::from(matches!(sent.data_type(), DataType::List(_)));
        rows.push(vec![
            ("atttypid", Columns::pg_type(sent).oid().to_string()),
            ("atttypmod", modifier.to_string()),
            ("attndims", dimensions.to_string()),
        ]);
    }
    rows
}

/// Returns the column numbers of an index as a list. An expression has the number 0.
fn column_numbers(index: &Index) -> String {
    let numbers = index.elements.iter().map(|element| element.column.map_or(0, |at| at + 1).to_string());
    numbers.collect::<Vec<_>>().join(" ")
}

fn index_row(table_oid: i32, oid: i32, index: &Index) -> Row {
    let count = index.elements.len();
    let mut row = vec![
        ("#indexrelid", oid.to_string()),
        ("#indrelid", table_oid.to_string()),
        ("#indnatts", count.to_string()),
        ("#indnkeyatts", count.to_string()),
        ("?indisunique", (index.kind != IndexKind::Plain).to_string()),
        ("?indisprimary", (index.kind == IndexKind::PrimaryKey).to_string()),
        ("@indkey", column_numbers(index)),
    ];
    row.extend(["@indcollation", "@indclass", "@indoption"].map(|column| (column, vec!["0"; count].join(" "))));
    row.extend(["?indimmediate", "?indisvalid", "?indisready", "?indislive"].map(|column| (column, true.to_string())));
    let unset = ["?indnullsnotdistinct", "?indisexclusion", "?indisclustered", "?indcheckxmin", "?indisreplident"];
    row.extend(unset.map(|column| (column, false.to_string())));

    // These hold SQL text where PostgreSQL has a syntax tree, and `pg_get_expr` returns them unchanged.
    let expressions = index.elements.iter().filter(|element| element.column.is_none());
    let expressions: Vec<&str> = expressions.map(|element| element.text.as_str()).collect();
    row.extend((!expressions.is_empty()).then(|| ("indexprs", expressions.join(", "))));
    row.extend(index.predicate.clone().map(|predicate| ("indpred", predicate)));
    row
}

fn constraint_row(table_oid: i32, table: &Table, index_oid: i32, index: &Index) -> Row {
    let kind = if index.kind == IndexKind::PrimaryKey { "p" } else { "u" };
    let mut row = vec![
        ("#oid", (index_oid + 1).to_string()),
        ("conname", index.name.clone()),
        ("#connamespace", table.namespace.to_string()),
        ("contype", kind.to_owned()),
        ("#conrelid", table_oid.to_string()),
        ("#conindid", index_oid.to_string()),
        ("@conkey", column_numbers(index)),
    ];
    row.extend(["#contypid", "#conparentid", "#confrelid", "#coninhcount"].map(|column| (column, "0".to_owned())));
    row.extend(["confupdtype", "confdeltype", "confmatchtype"].map(|column| (column, " ".to_owned())));
    row.extend(["?condeferrable", "?condeferred"].map(|column| (column, false.to_string())));
    row.extend(["?convalidated", "?conislocal", "?connoinherit"].map(|column| (column, true.to_string())));
    row
}

/// Scans a table of `pg_catalog`. The statement's own session is not used, because its catalog must not refer back
/// to it.
pub(super) async fn rows_of(catalog: &dyn SchemaProvider, name: &str) -> Result<RecordBatch> {
    let Some(table) = catalog.table(name).await? else { return internal_err!("the catalog lacks {name}") };
    let session = SessionStateBuilder::new().build();
    let batches = collect(table.scan(&session, None, &[], None).await?, session.task_ctx()).await?;
    Ok(concat_batches(&table.schema(), &batches)?)
}

fn integers<'r>(rows: &'r RecordBatch, name: &str) -> Result<&'r [i32]> {
    let column = rows.column_by_name(name).and_then(|column| column.as_primitive_opt::<Int32Type>());
    let column = column.ok_or_else(|| internal_datafusion_err!("the catalog lacks the integer column {name}"))?;
    Ok(column.values().as_ref())
}

fn texts<'r>(rows: &'r RecordBatch, name: &str) -> Result<Vec<&'r str>> {
    let column = rows.column_by_name(name).and_then(|column| column.as_string_opt::<i32>());
    let column = column.ok_or_else(|| internal_datafusion_err!("the catalog lacks the text column {name}"))?;
    Ok(column.iter().map(Option::unwrap_or_default).collect())
}
