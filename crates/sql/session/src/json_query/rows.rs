//! Encodes a query result as JSON, with the column types that the Postgres protocol reports.

use datafusion::arrow::{
    array::{ArrayRef, RecordBatch},
    datatypes::FieldRef,
};
use galoo_pgtypes::{
    Type, Value, Zone,
    arrow::{read, type_of_field, value_at},
    format, sqlstate,
};
use serde::de::IgnoredAny;

use crate::{Columns, SqlError};

/// Maximum size of a result. A larger one fails with 54000.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// A result that is being encoded.
pub(crate) struct JsonRows {
    columns: Vec<Column>,
    text: String,
    rows: usize,
    rows_max: usize,
}

struct Column {
    field: FieldRef,
    /// The type's name as `format_type` shows it, without `[]`.
    element_name: String,
    is_array: bool,
    /// The type and scale that determine the digits. A `numeric` that is computed as a float is reported as a float.
    shown: (Type, Option<u8>),
}

impl JsonRows {
    pub(crate) fn new(columns: Columns, rows_max: usize) -> Self {
        let columns: Vec<Column> = columns.fields.into_iter().map(Column::new).collect();
        let described = columns.iter().map(|column| {
            let kind = format!("{}{}", column.element_name, if column.is_array { "[]" } else { "" });
            format!(r#"{{"name":{},"type":{}}}"#, quoted(column.field.name()), quoted(&kind))
        });
        let text = format!(r#"{{"columns":[{}],"rows":["#, described.collect::<Vec<_>>().join(","));
        Self { columns, text, rows: 0, rows_max }
    }

    pub(crate) fn push(&mut self, batch: &RecordBatch) -> Result<(), SqlError> {
        if batch.num_columns() != self.columns.len() {
            let message = format!("result has {} columns instead of {}", batch.num_columns(), self.columns.len());
            return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
        }
        if batch.num_rows() > self.rows_max - self.rows {
            let message = format!("result exceeds the limit of {} rows (query.rows_max)", self.rows_max);
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let arrays = batch.columns().iter().zip(&self.columns);
        let arrays = arrays.map(|(array, column)| Columns::to_wire(array, column.field.data_type(), &Zone::UTC));
        let arrays = arrays.collect::<Result<Vec<ArrayRef>, SqlError>>()?;
        for row in 0..batch.num_rows() {
            self.text.push_str(if self.rows == 0 { "[" } else { ",[" });
            for (index, (array, column)) in arrays.iter().zip(&self.columns).enumerate() {
                if index > 0 {
                    self.text.push(',');
                }
                let (array, (sql, scale)) = (array.as_ref(), column.shown);
                // A float can be infinite, which a `numeric` cannot.
                let value = read(array, row, sql, scale).or_else(|_| value_at(array, row))?;
                self.text.push_str(&column.encode(&value)?);
                check_size(&self.text)?;
            }
            self.text.push(']');
            self.rows += 1;
        }
        check_size(&self.text)
    }

    pub(crate) fn finish(mut self) -> String {
        self.text.push_str("]}");
        self.text
    }
}

fn check_size(text: &str) -> Result<(), SqlError> {
    if text.len() <= RESULT_BYTES_MAX {
        return Ok(());
    }
    Err(SqlError::new(
        sqlstate::PROGRAM_LIMIT_EXCEEDED,
        format!("result exceeds the limit of {RESULT_BYTES_MAX} bytes of JSON"),
    )
    .with_hint("use LIMIT, or the Postgres protocol"))
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl Column {
    fn new(field: FieldRef) -> Self {
        let wire = Columns::pg_type(&field);
        // PostgreSQL names an array type after its element type, with a leading underscore.
        let is_array = wire.name().starts_with('_');
        let element_name = match wire.name().trim_start_matches('_') {
            "bool" => "boolean",
            "int2" => "smallint",
            "int4" => "integer",
            "int8" => "bigint",
            "float4" => "real",
            "float8" => "double precision",
            "varchar" => "character varying",
            "bpchar" => "character",
            "time" => "time without time zone",
            "timestamp" => "timestamp without time zone",
            "timestamptz" => "timestamp with time zone",
            other => other,
        };
        let shown = type_of_field(&field).unwrap_or((Type::Text, None));
        Self { field, element_name: element_name.to_owned(), is_array, shown }
    }

    /// Returns the JSON text of a value of this column, or of one of its elements.
    fn encode(&self, value: &Value<'_>) -> Result<String, SqlError> {
        let name = self.element_name.as_str();
        Ok(match value {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Numeric(value) => {
                let digits = value.to_plain_string();
                if name == "double precision" && !digits.contains('.') { format!("{digits}.0") } else { digits }
            }
            Value::Float(value) if value.is_nan() => r#"{"$float":"NaN"}"#.to_owned(),
            Value::Float(value) if value.is_infinite() => {
                format!(r#"{{"$float":"{}Infinity"}}"#, if *value < 0.0 { "-" } else { "" })
            }
            // Unlike `Display`, `Debug` always writes a fraction or an exponent.
            Value::Float(value) if name == "real" => format!("{:?}", *value as f32),
            Value::Float(value) => format!("{value:?}"),
            Value::Text(text) if name.starts_with("json") && serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                text.to_string()
            }
            Value::Text(text) => quoted(text),
            Value::Timestamp(_) => {
                let zone = if name == "timestamp with time zone" { "Z" } else { "" };
                let text = format(value, Type::Timestamp, &Zone::UTC)?;
                // The text of a year BC has a further word, which follows the zone, as in `to_json`.
                let words: Vec<&str> = text.splitn(3, ' ').collect();
                match words[..] {
                    [date, time] => format!(r#""{date}T{time}{zone}""#),
                    [date, time, era] => format!(r#""{date}T{time}{zone} {era}""#),
                    _ => quoted(&text),
                }
            }
            Value::Array(elements) => {
                let elements = elements.iter().map(|element| self.encode(element));
                format!("[{}]", elements.collect::<Result<Vec<String>, SqlError>>()?.join(","))
            }
            Value::Bytes(_) | Value::Date(_) | Value::Time(_) | Value::Interval(_) => {
                quoted(&format(value, self.shown.0.element(), &Zone::UTC)?)
            }
        })
    }
}
