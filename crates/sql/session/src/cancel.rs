//! Statement cancellation and timeouts, shared by all protocols.

use galoo_pgtypes::sqlstate;
use tokio::time::Instant;

use crate::SqlError;

/// Returns the error (57014) of a cancelled statement. `by` names the cause, such as `statement timeout`.
pub fn canceled(by: &str) -> SqlError {
    SqlError::new(sqlstate::QUERY_CANCELED, format!("canceling statement due to {by}"))
}

/// Sleeps until `deadline`, or forever if there is none.
pub async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
