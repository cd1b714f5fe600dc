//! The names and types of result columns, as Postgres clients expect them.
//!
//! An Arrow type without a Postgres equivalent maps to the nearest type or to text. The catalog reports the same types.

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
    /// The names and wire types. Each batch is cast to these types.
    pub fields: Vec<FieldRef>,
    /// Whether lists of `Int32` are reported as `oid[]`.
    pub has_oid_lists: bool,
}

impl Columns {
    /// Derives the result columns from a plan's schema.
    pub fn new(schema: &Schema, names: &OutputNames) -> Self {
        let count = schema.fields().len();
        let fields = schema.fields().iter().enumerate().map(|(index, field)| {
            let name = names.get(index, count).unwrap_or(field.name());
            let kind = wire_type(field.data_type());
            let mut metadata = field.metadata().clone();
            if kind != DataType::Int32 {
                // DataFusion keeps the OID marker after a cast to text, but the value is no longer an OID.
                metadata.remove(PG_OID_ALIAS_KEY);
            }
            Arc::new(Field::new(name, kind, true).with_metadata(metadata))
        });
        Self { fields: fields.collect(), has_oid_lists: false }
    }

    /// Derives the result columns of a query. In a catalog-only query, lists of `Int32` are reported as `oid[]`.
    pub fn of_query(plan: &LogicalPlan, parsed: &Parsed) -> Self {
        Self { has_oid_lists: parsed.is_of_catalog(), ..Self::new(plan.schema().as_arrow(), &parsed.names) }
    }
}

/// Returns the Arrow type in which a column of type `kind` is sent.
pub(crate) fn wire_type(kind: &DataType) -> DataType {
    match kind {
        // An all-null column, or a parameter whose type is unknown until it is bound.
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
            // `arrow-pg` limits decimals to 96 bits, whereas text keeps every digit.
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
