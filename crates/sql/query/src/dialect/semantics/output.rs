//! Records the types of a plan's result columns in their field metadata, for protocols and for queries over a view.
//!
//! DataFusion does not carry metadata reliably through its operators. It is therefore added by a projection of its own
//! at the top of the plan, which is removed before the plan is used.

use std::{collections::BTreeMap, sync::Arc};

use datafusion::{
    common::metadata::FieldMetadata,
    error::Result,
    logical_expr::{Expr, LogicalPlan, Projection},
};
use galoo_pgtypes::{
    Type,
    arrow::{SCALE_KEY, TEXT_KEY, TYPE_KEY},
};

use super::types::{Relation, SqlType};

pub(super) fn marked(rows: Relation) -> Result<LogicalPlan> {
    let schema = rows.plan.schema().clone();
    let is_implied = |index: usize| {
        let (ty, implied) = (&rows.types[index], SqlType::of_field(schema.field(index)));
        ty.sql.is_none()
            || (ty.sql, ty.scale, ty.is_sent_as_text) == (implied.sql, implied.scale, implied.is_sent_as_text)
    };
    if (0..rows.types.len()).all(is_implied) {
        return Ok(rows.plan);
    }
    let columns = schema.columns().into_iter().zip(rows.types.iter()).enumerate().map(|(index, (column, ty))| {
        if is_implied(index) {
            return Expr::Column(column);
        }
        let entries = [
            (TYPE_KEY, ty.sql.map(|sql| sql.to_string())),
            (SCALE_KEY, ty.scale.map(|scale| scale.to_string())),
            (TEXT_KEY, ty.is_sent_as_text.then(String::new)),
        ];
        let entries: BTreeMap<_, _> =
            entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        let (relation, name) = (column.relation.clone(), column.name.clone());
        Expr::Column(column).alias_qualified_with_metadata(relation, name, Some(FieldMetadata::new(entries)))
    });
    let columns = columns.collect();
    Projection::try_new(columns, Arc::new(rows.plan)).map(LogicalPlan::Projection)
}

/// Like [`marked`], for a plan that only selects columns of a built-in table. `is_document` tells by its position whether
/// a column is the `properties` of `events`.
pub(crate) fn marked_as_stored(
    plan: LogicalPlan,
    has_zoned_times: bool,
    is_document: impl Fn(usize) -> bool,
) -> Result<LogicalPlan> {
    let types = plan.schema().fields().iter().enumerate().map(|(index, field)| match SqlType::of_field(field) {
        ty if has_zoned_times && ty.is_milliseconds() => SqlType::new(Type::TimestampTz, ty.arrow),
        ty if is_document(index) => SqlType { sql: Some(Type::Jsonb), is_sent_as_text: true, ..ty },
        ty => ty,
    });
    let types = types.collect();
    marked(Relation { plan, types })
}

/// Removes the projection that records the result types, if the plan has one.
pub fn unmarked(plan: LogicalPlan) -> LogicalPlan {
    let is_mark = |expr: &Expr| matches!(expr, Expr::Alias(alias) if alias.metadata.as_ref().is_some_and(|metadata| metadata.inner().contains_key(TYPE_KEY)));
    match plan {
        LogicalPlan::Projection(projection) if projection.expr.iter().any(is_mark) => {
            Arc::unwrap_or_clone(projection.input)
        }
        other => other,
    }
}
