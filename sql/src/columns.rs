//! The names and types of result columns, as Postgres clients expect them.
//!
//! An Arrow type without a Postgres equivalent maps to a neighbouring type or to text. The catalog reports the same types.

use std::sync::Arc;

use arrow_pg::datatypes::PG_OID_ALIAS_KEY;
use datafusion::{
    arrow::datatypes::{DataType, Field, FieldRef, Schema, TimeUnit},
    logical_expr::LogicalPlan,
};

use crate::plan::{OutputNames, Parsed};

/// The columns of a result as the client sees them.
#[derive(Debug, Clone)]
pub struct Columns {
    /// Names and wire types; a batch's columns are cast to them.
    pub fields: Vec<FieldRef>,
    /// Whether lists of integers are told to be lists of object ids.
    pub has_oid_lists: bool,
}

impl Columns {
    /// Takes the columns of a plan.
    pub fn new(schema: &Schema, names: &OutputNames) -> Self {
        let count = schema.fields().len();
        let fields = schema.fields().iter().enumerate().map(|(index, field)| {
            let name = names.get(index, count).unwrap_or(field.name());
            let kind = wire_type(field.data_type());
            let mut metadata = field.metadata().clone();
            if kind != DataType::Int32 {
                // DataFusion keeps the mark of an object id on its cast to text, which is no id any more.
                metadata.remove(PG_OID_ALIAS_KEY);
            }
            Arc::new(Field::new(name, kind, true).with_metadata(metadata))
        });
        Self { fields: fields.collect(), has_oid_lists: false }
    }

    /// Takes the columns of a query; in one about the catalog only, lists of integers are lists of object ids.
    pub fn of_query(plan: &LogicalPlan, parsed: &Parsed) -> Self {
        Self { has_oid_lists: parsed.is_of_catalog(), ..Self::new(plan.schema().as_arrow(), &parsed.names) }
    }
}

/// The type in which a column is sent.
pub(crate) fn wire_type(kind: &DataType) -> DataType {
    match kind {
        // A column of nulls only, or of a parameter whose type is not known before its value.
        DataType::Null => DataType::Utf8,
        DataType::Int8 => DataType::Int16,
        DataType::UInt64 => DataType::Int64,
        DataType::Float16 => DataType::Float32,
        DataType::Date64 => DataType::Date32,
        DataType::Decimal32(precision, scale) | DataType::Decimal64(precision, scale) => {
            DataType::Decimal128(*precision, *scale)
        }
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some("+00:00".into())),
        DataType::Dictionary(_, values) => wire_type(values),
        DataType::RunEndEncoded(_, values) => wire_type(values.data_type()),
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::ListView(field)
        | DataType::LargeListView(field) => match wire_type(field.data_type()) {
            DataType::List(_) => DataType::Utf8,
            // Not `arrow-pg`'s 96 bits: text keeps every digit.
            DataType::Decimal128(..) | DataType::Decimal256(..) => list_of(DataType::Utf8),
            inner => list_of(inner),
        },
        DataType::Struct(_) | DataType::Map(..) | DataType::Union(..) => DataType::Utf8,
        DataType::Duration(_) => DataType::Duration(TimeUnit::Microsecond),
        other => other.clone(),
    }
}

fn list_of(inner: DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(inner, true)))
}
