//! The result of `DESCRIBE`, with the SQL names of types.

use arrow::datatypes::Fields;
use datafusion::{
    error::Result,
    logical_expr::{LogicalPlan, LogicalPlanBuilder, col, lit},
};
use galoo_pgtypes::Type;

use super::types::SqlType;

/// Returns a plan with one row for each field. `types` has the type of each.
pub(super) fn plan(fields: &Fields, types: &[SqlType]) -> Result<LogicalPlan> {
    let rows = fields.iter().zip(types).map(|(field, ty)| {
        // Clients receive these as text.
        let name = if ty.is_unknown || ty.is_sent_as_text { Type::Text.to_string() } else { ty.to_string() };
        vec![lit(field.name().as_str()), lit(name), lit(if field.is_nullable() { "YES" } else { "NO" })]
    });
    let columns =
        [col("column1").alias("column_name"), col("column2").alias("data_type"), col("column3").alias("is_nullable")];
    LogicalPlanBuilder::values(rows.collect())?.project(columns)?.build()
}
