//! Validates invariants, history retention, and requests for a player's history, a rollback or an edit.

use super::{Invalid, bounds, player_id, text, ttl};
use crate::{
    admin::{EditCellRequest, PlayerHistoryRequest, RollbackPlayerRequest},
    limits::{
        FAMILY_BYTES_MAX, HISTORY_PAGE_CHANGES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, INVARIANT_NAME_BYTES_MAX,
        QUALIFIER_BYTES_MAX, RETENTION_MS_MIN, ROLLBACK_REASON_BYTES_MAX,
    },
    value::Invariant,
};

fn optional_text(field: &'static str, value: &str, bytes_max: usize) -> Result<(), Invalid> {
    if value.is_empty() { Ok(()) } else { text(field, value, bytes_max) }
}

/// Checks an invariant's declaration.
pub fn invariant(invariant: &Invariant) -> Result<(), Invalid> {
    text("invariant.name", &invariant.name, INVARIANT_NAME_BYTES_MAX)?;
    text("invariant.family", &invariant.family, FAMILY_BYTES_MAX)?;
    if invariant.family.contains(':') {
        let (field, value) = ("invariant.family", invariant.family.clone());
        return Err(Invalid::Pattern {
            field,
            value,
            pattern: "a family without a colon; the qualifier has its own field",
        });
    }
    optional_text("invariant.qualifier", &invariant.qualifier, QUALIFIER_BYTES_MAX)?;
    if invariant.floor.is_none() && invariant.ceiling.is_none() && !invariant.conserved {
        return Err(Invalid::Missing { field: "the invariant's rule (floor, ceiling or conserved)" });
    }
    bounds("invariant.floor to ceiling", invariant.floor, invariant.ceiling)
}

/// Checks a game's history retention in milliseconds. 0 means the nodes' setting.
pub fn history_retention(retention_ms: u64) -> Result<(), Invalid> {
    if (1..RETENTION_MS_MIN).contains(&retention_ms) {
        let value = retention_ms.to_string();
        return Err(Invalid::Pattern { field: "history_retention_ms", value, pattern: "0 or at least 1000" });
    }
    ttl("history_retention_ms", retention_ms)
}

/// Checks a request for a page of a player's history.
pub fn player_history(request: &PlayerHistoryRequest) -> Result<(), Invalid> {
    player_id(&request.player_id)?;
    optional_text("family", &request.family, FAMILY_BYTES_MAX)?;
    optional_text("qualifier", &request.qualifier, QUALIFIER_BYTES_MAX)?;
    if request.family.is_empty() && !request.qualifier.is_empty() {
        return Err(Invalid::Missing { field: "family" });
    }
    if request.limit > HISTORY_PAGE_CHANGES_MAX {
        let (value, max) = (request.limit.into(), HISTORY_PAGE_CHANGES_MAX.into());
        return Err(Invalid::TooLarge { field: "limit", value, max });
    }
    let signed = |ms: u64| (ms > 0).then(|| i64::try_from(ms).unwrap_or(i64::MAX));
    bounds("from_ms to to_ms", signed(request.from_ms), signed(request.to_ms))
}

/// Checks a request for a rollback.
pub fn rollback(request: &RollbackPlayerRequest) -> Result<(), Invalid> {
    player_id(&request.player_id)?;
    if request.to_ms == 0 {
        return Err(Invalid::Missing { field: "to_ms" });
    }
    optional_text("family", &request.family, FAMILY_BYTES_MAX)?;
    optional_text("reason", &request.reason, ROLLBACK_REASON_BYTES_MAX)?;
    optional_text("idempotency_key", &request.idempotency_key, IDEMPOTENCY_KEY_BYTES_MAX)
}

/// Checks a request for an edit of a cell. The value is checked with the transaction that writes it.
pub fn cell_edit(request: &EditCellRequest) -> Result<(), Invalid> {
    player_id(&request.player_id)?;
    text("family", &request.family, FAMILY_BYTES_MAX)?;
    text("qualifier", &request.qualifier, QUALIFIER_BYTES_MAX)?;
    let reason = if request.reason.trim().is_empty() { "" } else { request.reason.as_str() };
    text("reason", reason, ROLLBACK_REASON_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invariant_needs_a_name_a_family_and_a_satisfiable_rule() {
        let valid = Invariant { name: "gold".into(), family: "wallet".into(), floor: Some(0), ..Invariant::default() };
        assert_eq!(invariant(&valid), Ok(()));
        for (invalid, message) in [
            (Invariant { name: "n".repeat(64), ..valid.clone() }, "invariant.name has 64 bytes"),
            (Invariant { family: String::new(), ..valid.clone() }, "invariant.family is empty"),
            (Invariant { floor: None, ..valid.clone() }, "floor, ceiling or conserved"),
            (Invariant { ceiling: Some(-1), ..valid.clone() }, "is 0 to -1"),
        ] {
            let error = invariant(&invalid).expect_err(message).to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn history_requests_are_bounded() {
        let valid = PlayerHistoryRequest { player_id: "ann".into(), from_ms: 5, ..PlayerHistoryRequest::default() };
        assert_eq!(player_history(&valid), Ok(()));
        for invalid in [
            PlayerHistoryRequest { qualifier: "gold".into(), ..valid.clone() },
            PlayerHistoryRequest { limit: HISTORY_PAGE_CHANGES_MAX + 1, ..valid.clone() },
            PlayerHistoryRequest { to_ms: 4, ..valid.clone() },
        ] {
            assert!(player_history(&invalid).is_err(), "{invalid:?}");
        }
        assert_eq!([0, 999, 1_000, u64::MAX].map(|ms| history_retention(ms).is_ok()), [true, false, true, false]);
    }
}
