//! `pg_proc` with arrays for the argument columns, which `datafusion-pg-catalog` stores as text such as `['i', 'o']`.

use std::sync::{Arc, OnceLock};

use datafusion::{
    arrow::{
        array::{Array, ArrayRef, AsArray, ListBuilder, RecordBatch, StringBuilder},
        compute::{cast, concat_batches},
        datatypes::{DataType, Schema},
    },
    catalog::TableProvider,
    datasource::MemTable,
    error::{DataFusionError, Result},
};

/// Returns the table. It is converted once per process.
pub(super) fn table() -> Result<Arc<dyn TableProvider>> {
    static ROWS: OnceLock<RecordBatch> = OnceLock::new();
    let rows = match ROWS.get() {
        Some(rows) => rows,
        None => {
            let converted = convert()?;
            ROWS.get_or_init(|| converted)
        }
    };
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows.clone()]])?))
}

fn convert() -> Result<RecordBatch> {
    let tables = super::static_tables().map_err(|error| DataFusionError::External(Box::new(error)))?;
    let schema = tables.pg_proc.schema();
    let rows = concat_batches(&schema, tables.pg_proc.data())?;
    let mut fields = Vec::new();
    let mut columns = Vec::new();
    for (field, column) in schema.fields().iter().zip(rows.columns()) {
        let column = match field.name().as_str() {
            "proargnames" | "proargmodes" => lists(column, DataType::Utf8)?,
            "proallargtypes" => lists(column, DataType::Int32)?,
            _ => column.clone(),
        };
        fields.push(field.as_ref().clone().with_data_type(column.data_type().clone()));
        columns.push(column);
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}

fn lists(texts: &dyn Array, element: DataType) -> Result<ArrayRef> {
    let mut builder = ListBuilder::new(StringBuilder::new());
    for text in texts.as_string::<i32>() {
        let items = text.map(|text| text.trim_matches(['[', ']']).split(", "));
        builder.append_option(items.map(|items| items.map(|item| Some(item.trim_matches('\'')))));
    }
    Ok(cast(&builder.finish(), &DataType::new_list(element, true))?)
}
