//! The definitions and dependencies of views, and comments, in the catalog.
//!
//! They appear in `pg_views`, `pg_rewrite`, `pg_depend` and `pg_description`, and through `pg_get_viewdef`,
//! `obj_description` and `col_description`. As in PostgreSQL, a view has one rewrite rule, which depends on the view
//! itself (`i`) and on each relation that the view reads (`n`). dbt uses these rows to predict what `CASCADE` drops.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray, RecordBatch, StringArray},
        compute::cast,
        datatypes::DataType,
    },
    catalog::{SchemaProvider, TableProvider},
    datasource::MemTable,
    error::Result,
    logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility},
    prelude::SessionContext,
};

use super::{
    OWNER, PG_CATALOG, Schemas,
    objects::{Oids, rows_of},
    relation::Row,
};
use crate::{boxed::forward_async, definitions::Definitions};

/// The OID of a view's rule is that of the view plus this number, which no relation's OID reaches.
const RULE_OID_OFFSET: i32 = 1 << 30;

/// Results of a function, by its arguments as text, joined by colons.
type Results = BTreeMap<String, String>;

/// The tables of `pg_catalog`, with the rows that describe a game's views and comments.
#[derive(Debug)]
pub(super) struct Described {
    tables: Arc<dyn SchemaProvider>,
    rows: HashMap<&'static str, Vec<Row>>,
    view_texts: Results,
    relation_comments: Results,
    column_comments: Results,
}

/// Returns the definitions that the statement of `context` sees.
pub(super) fn definitions_of(context: &SessionContext) -> Arc<Definitions> {
    context.state_ref().read().config().get_extension::<Definitions>().unwrap_or_default()
}

/// Returns a view's query as PostgreSQL shows it, with a final semicolon.
pub(super) fn shown_query(query: &str) -> String {
    format!("{query};")
}

impl Described {
    /// Describes the `definitions` of a statement that sees the schemas `own` and the `pg_catalog` tables `tables`.
    pub(super) fn new(tables: Arc<dyn SchemaProvider>, definitions: &Definitions, own: &Schemas, oids: &Oids) -> Self {
        let mut described = Self {
            tables,
            rows: HashMap::new(),
            view_texts: Results::new(),
            relation_comments: Results::new(),
            column_comments: Results::new(),
        };
        described.add_views(definitions, oids);
        described.add_comments(definitions, oids, own);
        described
    }

    fn add_views(&mut self, definitions: &Definitions, oids: &Oids) {
        let [class, rewrite] = ["pg_class", "pg_rewrite"].map(|name| oid_of(oids, (PG_CATALOG, name)).unwrap_or(0));
        for view in definitions.views.iter() {
            // A view that no longer plans has no OID. It is still listed, so that dbt can replace it.
            let (schema, name) = definitions.split(&view.name);
            let text = shown_query(&view.query);
            let row = [("schemaname", schema), ("viewname", name), ("viewowner", OWNER), ("definition", text.as_str())];
            self.add_row("pg_views", &[], &row);
            let Some(oid) = oid_of(oids, (schema, name)) else { continue };
            for key in [oid.to_string(), view.name.clone(), format!("{schema}.{name}")] {
                self.view_texts.insert(key, text.clone());
            }

            let rule = oid.saturating_add(RULE_OID_OFFSET);
            let kind = [
                ("rulename", "_RETURN"),
                ("ev_type", "1"),
                ("ev_enabled", "O"),
                ("is_instead", "true"),
                ("ev_qual", "<>"),
                ("ev_action", "<>"),
            ];
            self.add_row("pg_rewrite", &[("oid", rule), ("ev_class", oid)], &kind);
            let read: BTreeSet<i32> =
                view.reads.iter().filter_map(|read| oid_of(oids, definitions.split(read))).collect();
            for (referenced, kind) in [(oid, "i")].into_iter().chain(read.into_iter().map(|read| (read, "n"))) {
                let numbers = [
                    ("classid", rewrite),
                    ("objid", rule),
                    ("objsubid", 0),
                    ("refclassid", class),
                    ("refobjid", referenced),
                    ("refobjsubid", 0),
                ];
                self.add_row("pg_depend", &numbers, &[("deptype", kind)]);
            }
        }
    }

    fn add_comments(&mut self, definitions: &Definitions, oids: &Oids, own: &Schemas) {
        let class = oid_of(oids, (PG_CATALOG, "pg_class")).unwrap_or(0);
        for comment in &definitions.namespace.comments {
            let (schema, name) = definitions.split(&comment.relation);
            let Some(oid) = oid_of(oids, (schema, name)) else { continue };
            let mut number = 0;
            if comment.column.is_empty() {
                for key in [oid.to_string(), format!("{oid}:pg_class")] {
                    self.relation_comments.insert(key, comment.text.clone());
                }
            } else {
                // A replaced view may have lost the column.
                let table = own.get(schema).and_then(|tables| tables.get(name));
                let Some(index) = table.and_then(|(columns, _)| columns.index_of(&comment.column).ok()) else {
                    continue;
                };
                number = i32::try_from(index + 1).unwrap_or(i32::MAX);
                self.column_comments.insert(format!("{oid}:{number}"), comment.text.clone());
            }
            let numbers = [("objoid", oid), ("classoid", class), ("objsubid", number)];
            self.add_row("pg_description", &numbers, &[("description", comment.text.as_str())]);
        }
    }

    fn add_row(&mut self, table: &'static str, numbers: &[(&'static str, i32)], texts: &[(&'static str, &str)]) {
        let numbers = numbers.iter().map(|(column, number)| (*column, number.to_string()));
        let texts = texts.iter().map(|(column, text)| (*column, (*text).to_owned()));
        self.rows.entry(table).or_default().push(numbers.chain(texts).collect());
    }

    /// Registers the functions that return definitions and comments.
    pub(super) fn register_functions(&self, context: &SessionContext) {
        for (name, key_arguments, results) in [
            // Its second argument only selects a layout.
            ("pg_get_viewdef", 1, &self.view_texts),
            ("obj_description", 2, &self.relation_comments),
            ("col_description", 2, &self.column_comments),
        ] {
            let signature = Signature::variadic_any(Volatility::Stable);
            let function = TextFunction { name, key_arguments, results: results.clone(), signature };
            context.register_udf(ScalarUDF::new_from_impl(function));
        }
    }

    /// Implements [`SchemaProvider::table`].
    async fn find_table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let Some(rows) = self.rows.get(name) else { return self.tables.table(name).await };
        let existing = rows_of(self.tables.as_ref(), name).await?;
        let schema = existing.schema();
        let mut columns = Vec::new();
        for field in schema.fields() {
            let values = rows.iter().map(|row| row.iter().find(|(column, _)| *column == field.name().as_str()));
            let values: StringArray = values.map(|cell| cell.map(|(_, value)| value.as_str())).collect();
            columns.push(cast(&values, field.data_type())?);
        }
        let batches = vec![existing, RecordBatch::try_new(schema.clone(), columns)?];
        Ok(Some(Arc::new(MemTable::try_new(schema, vec![batches])?)))
    }
}

impl SchemaProvider for Described {
    fn table_names(&self) -> Vec<String> {
        self.tables.table_names()
    }

    forward_async!(fn table<'a>(name: &'a str) -> Result<Option<Arc<dyn TableProvider>>> => Described::find_table);

    fn table_exist(&self, name: &str) -> bool {
        self.tables.table_exist(name)
    }
}

fn oid_of(oids: &Oids, (schema, name): (&str, &str)) -> Option<i32> {
    oids.get(&(schema.to_owned(), name.to_owned())).copied()
}

fn text_rows(arrays: &[ArrayRef], count: usize) -> Result<Vec<Vec<String>>> {
    let mut rows = vec![Vec::new(); count];
    for array in arrays {
        let texts = cast(array.as_ref(), &DataType::Utf8)?;
        for (row, text) in rows.iter_mut().zip(texts.as_string::<i32>()) {
            row.push(text.unwrap_or_default().to_owned());
        }
    }
    Ok(rows)
}

/// A function whose results are listed. It returns null for all other arguments.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TextFunction {
    name: &'static str,
    /// The number of leading arguments that select the result.
    key_arguments: usize,
    results: Results,
    signature: Signature,
}

impl ScalarUDFImpl for TextFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = args.args.iter().take(self.key_arguments).map(|argument| argument.to_array(args.number_rows));
        let keys = text_rows(&arrays.collect::<Result<Vec<_>>>()?, args.number_rows)?;
        let results: StringArray = keys.iter().map(|key| self.results.get(&key.join(":"))).collect();
        Ok(ColumnarValue::Array(Arc::new(results)))
    }
}
