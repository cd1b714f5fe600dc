//! Reports doubtful property types to the client ([`type_warnings`]).

use datafusion::{execution::SessionState, logical_expr::LogicalPlan};
use galoo_pgtypes::sqlstate;
use galoo_query::type_warnings;

use super::Planned;
use crate::SqlError;

impl Planned {
    /// Returns the warnings to send before the query's rows.
    pub fn warnings(&self) -> Vec<SqlError> {
        type_warnings::of_plan(&self.plan)
            .into_iter()
            .map(|message| SqlError::new(sqlstate::WARNING, message))
            .collect()
    }
}

/// Extends a planning error about text with the properties in `sql` that are text although they hold numbers.
pub(super) async fn with_cause(
    session: &SessionState,
    sql: &str,
    planned: Result<LogicalPlan, SqlError>,
) -> Result<LogicalPlan, SqlError> {
    let mut error = match planned {
        Ok(plan) => return Ok(plan),
        Err(error) => error,
    };
    let message = error.message.to_ascii_lowercase();
    if ["text", "utf8", "string"].iter().any(|name| message.contains(name)) {
        for cause in type_warnings::of_text(session, sql).await {
            error.message = format!("{}; {cause}", error.message);
        }
    }
    Err(error)
}
