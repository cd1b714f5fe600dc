//! Converts a rollup row to named columns for a response, matching the rollup's SQL table.

use galoo_proto::{
    data::RollupColumn,
    value::{self, Null, value::Kind},
};
use galoo_storage::rollup::{
    Definition, OutputColumn,
    aggregate::{accumulator::SumTooLarge, cell::Value},
    read::RollupRow,
};

/// Returns the columns of a row in table order.
pub fn columns(definition: &Definition, row: &RollupRow<'_>) -> galoo_storage::Result<Vec<RollupColumn>> {
    let groups = row.groups()?;
    let column = |(name, shown): &(String, OutputColumn)| -> galoo_storage::Result<_> {
        let kind = match shown {
            OutputColumn::Bucket => Kind::Int(row.bucket_ms()?),
            OutputColumn::Group(index) => kind(&groups[*index]),
            OutputColumn::IsOther => Kind::Bool(row.is_other()),
            OutputColumn::Aggregate(index) => match row.value(*index) {
                Ok(value) => kind(&value),
                Err(SumTooLarge(sum)) => Kind::String(sum.to_string()),
            },
        };
        Ok(RollupColumn { name: name.clone(), value: Some(value::Value { kind: Some(kind) }) })
    };
    definition.columns.iter().map(column).collect()
}

fn kind(value: &Value<'_>) -> Kind {
    match value {
        Value::Null => Kind::Null(Null::Null.into()),
        Value::Bool(value) => Kind::Bool(*value),
        Value::Int(value) => Kind::Int(*value),
        Value::Float(value) => Kind::Float(*value),
        Value::Text(text) => Kind::String(text.to_string()),
    }
}
