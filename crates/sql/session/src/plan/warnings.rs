//! Reports doubtful property types ([`type_warnings`]) and omitted values ([`Omissions`]) to the client.

use datafusion::{
    execution::{SendableRecordBatchStream, SessionState},
    logical_expr::LogicalPlan,
    physical_plan::stream::RecordBatchStreamAdapter,
    sql::sqlparser::ast::Statement,
};
use futures::{FutureExt, StreamExt, future, stream};
use galoo_pgtypes::sqlstate;
use galoo_query::{omissions::Omissions, type_warnings};

use super::Planned;
use crate::{SqlError, write::SessionWrites};

impl Planned {
    /// Returns the warnings to send before the query's rows.
    pub fn warnings(&self) -> Vec<SqlError> {
        type_warnings::of_plan(&self.plan)
            .into_iter()
            .map(|message| SqlError::new(sqlstate::WARNING, message))
            .collect()
    }

    /// Returns all warnings for a client that cannot receive any after the rows.
    pub(crate) fn early_warnings(&self) -> Vec<String> {
        let mut warnings = type_warnings::of_plan(&self.plan);
        warnings.extend(Omissions::of(&self.session, &self.plan).iter().flat_map(Omissions::early_warnings));
        warnings
    }

    /// Adds the warnings to those of the statement's writes.
    pub(crate) fn queue_warnings(&self) {
        self.writes.warn(type_warnings::of_plan(&self.plan));
    }

    /// Fails if the query orders numbers as text. It would then choose the wrong rows for a change.
    pub(crate) fn check_order(&self) -> Result<(), SqlError> {
        let refusal =
            |cause: String| SqlError::new(sqlstate::DATATYPE_MISMATCH, format!("nothing was changed: {cause}"));
        type_warnings::misordered(&self.plan).map_or(Ok(()), |cause| Err(refusal(cause)))
    }

    /// Fails if a wildcard lacks columns. A copy of the rows would look complete.
    pub(crate) fn check_complete(&self) -> Result<(), SqlError> {
        let omitted = Omissions::of(&self.session, &self.plan).and_then(Omissions::into_incomplete_wildcard);
        omitted.map_or(Ok(()), |message| Err(SqlError::new(sqlstate::TOO_MANY_COLUMNS, message)))
    }

    /// Returns the warnings about the properties in the query that no event has yet.
    pub(crate) fn missing_properties(&self) -> Vec<String> {
        Omissions::of(&self.session, &self.plan).map(|omissions| omissions.missing_warnings()).unwrap_or_default()
    }
}

/// Queues the warnings about omitted values when `rows` ends. Some of those values are counted by the read itself.
pub(super) fn after_last_row(
    rows: SendableRecordBatchStream,
    omissions: Omissions,
    writes: SessionWrites,
) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let warn = async move { writes.warn(omissions.into_warnings().await) };
    let end = stream::once(warn.boxed()).filter_map(|()| future::ready(None));
    Box::pin(RecordBatchStreamAdapter::new(schema, rows.chain(end)))
}

/// Extends a planning error about text with the properties in `statement` that are text although they hold numbers.
pub(super) async fn with_cause(
    session: &SessionState,
    statement: &Statement,
    planned: Result<LogicalPlan, SqlError>,
) -> Result<LogicalPlan, SqlError> {
    let mut error = match planned {
        Ok(plan) => return Ok(plan),
        Err(error) => error,
    };
    let message = error.message.to_ascii_lowercase();
    if ["text", "utf8", "string"].iter().any(|name| message.contains(name)) {
        for cause in type_warnings::of_text(session, statement).await {
            error.message = format!("{}; {cause}", error.message);
        }
    }
    Err(error)
}
