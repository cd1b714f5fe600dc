//! Refuses to run a prepared statement whose columns differ from those that its client knows.
//!
//! Drivers describe a statement once, and decode every later result with those types. In Galoo, any write can add a
//! column or widen its type.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use galoo_pgtypes::sqlstate;
use galoo_sql::{Columns, SqlError, parse::Parsed};

/// PostgreSQL's message, which some drivers compare. The hint therefore has the cause.
const MESSAGE: &str = "cached plan must not change result type";

/// The columns of the plan that a client last described, before any values were bound. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Reported(Arc<Mutex<Option<SchemaRef>>>);

impl Reported {
    pub(super) fn set(&self, columns: &SchemaRef) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(columns.clone());
    }

    /// Fails if the client would misread a result with the columns `own`.
    pub(super) fn check(&self, own: &SchemaRef, parsed: &Parsed) -> Result<(), SqlError> {
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(cached) if cached != own => {
                check_unchanged(&Columns::new(cached, &parsed.names), &Columns::new(own, &parsed.names))
            }
            _ => Ok(()),
        }
    }
}

/// Fails unless `own` has the names and the types of `cached`.
pub(super) fn check_unchanged(cached: &Columns, own: &Columns) -> Result<(), SqlError> {
    let differs = |(cached, own): &(&FieldRef, &FieldRef)| {
        // A cast to the cached scale of a `numeric` would round.
        cached != own
            && (cached.name() != own.name()
                || Columns::pg_type(cached) != Columns::pg_type(own)
                || (cached.data_type().is_decimal() && cached.data_type() != own.data_type()))
    };
    let shown = |field: &FieldRef| format!("\"{}\" of type {}", field.name(), Columns::pg_type(field).name());
    let change = if cached.fields.len() != own.fields.len() {
        format!("the result had {} columns and now has {}", cached.fields.len(), own.fields.len())
    } else if let Some((cached, own)) = cached.fields.iter().zip(&own.fields).find(differs) {
        format!("column {} is now {}", shown(cached), shown(own))
    } else {
        return Ok(());
    };
    let hint = format!("{change}; prepare the statement again");
    Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, MESSAGE).with_hint(hint))
}

/// Returns the `routine` field of an error, by which JDBC and asyncpg know to prepare the statement again.
pub(crate) fn routine_of(error: &SqlError) -> Option<&'static str> {
    (error.message == MESSAGE).then_some("RevalidateCachedQuery")
}
