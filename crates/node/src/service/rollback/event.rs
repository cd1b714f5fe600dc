//! The event that records a rollback, and that identifies a repeat by its idempotency key.

use galoo_proto::{
    Hlc, Seq,
    access::ROLLBACK_EVENT_TYPE,
    admin::{RollbackPlayerRequest, RollbackPlayerResponse},
    limits::HISTORY_PAGE_CHANGES_MAX,
    value::Event,
};
use galoo_storage::{
    engine::Direction,
    key::Selection,
    scan::{Column, EventFilter},
    view::{HistoryQuery, RollbackPlan, View},
};
use serde::Deserialize;
use serde_json::json;

use crate::NodeError;

/// Maximum total length of the cell names in the event, before JSON escaping.
const CELL_NAMES_BYTES_MAX: usize = 64 << 10;
/// Events per read while searching for a key.
const PAGE_EVENTS: usize = 16;

/// The properties that identify a rollback. Their prefix keeps them from changing the types of the game's own columns.
#[derive(Deserialize)]
struct Recorded {
    rollback_key: String,
    rollback_to_ms: u64,
    rollback_family: String,
    rollback_cell_count: u64,
}

/// Returns the event of a planned rollback.
pub(super) fn of(request: &RollbackPlayerRequest, plan: &RollbackPlan) -> Event {
    let mut bytes = 0;
    let names = plan.changes.iter().map(|change| format!("{}:{}", change.family, change.qualifier));
    let fits = |name: &String| {
        bytes += name.len();
        bytes <= CELL_NAMES_BYTES_MAX
    };
    let cells: Vec<String> = names.take_while(fits).collect();
    let properties = json!({
        "rollback_to_ms": request.to_ms,
        "rollback_reason": request.reason,
        "rollback_family": request.family,
        "rollback_cells": cells,
        "rollback_cell_count": plan.changes.len(),
        "rollback_key": request.idempotency_key,
    });
    Event {
        player_id: request.player_id.clone(),
        event_time_ms: plan.now.millis().cast_signed(),
        event_type: ROLLBACK_EVENT_TYPE.to_owned(),
        properties: properties.to_string(),
        event_id: String::new(),
    }
}

/// Returns the result of the player's earlier rollback with the request's key. Fails if it had another target.
pub(super) fn first_result(
    view: &View,
    request: &RollbackPlayerRequest,
) -> Result<Option<RollbackPlayerResponse>, NodeError> {
    if request.idempotency_key.is_empty() {
        return Ok(None);
    }
    let player = request.player_id.as_str();
    let filter = EventFilter { event_types: Some(vec![ROLLBACK_EVENT_TYPE.to_owned()]), ..EventFilter::player(player) };
    let columns = Column::event(None);
    let mut after = None;
    loop {
        let page = view.player_page(&filter, &columns, Direction::Backward, after, PAGE_EVENTS)?;
        if page.events.is_empty() {
            return Ok(None);
        }
        for stored in page.events {
            let version = stored.ingest_hlc;
            let event = stored.event.unwrap_or_default();
            after = Some((event.event_time_ms, Seq(stored.seq)));
            let recorded = serde_json::from_str::<Recorded>(&event.properties).ok();
            let Some(recorded) = recorded.filter(|recorded| recorded.rollback_key == request.idempotency_key) else {
                continue;
            };
            let times = Hlc(version)..Hlc(version.saturating_add(1));
            let limit = HISTORY_PAGE_CHANGES_MAX as usize;
            let query = HistoryQuery { selection: Selection::Row, times, cursor: None, limit };
            let mut changes = view.history(player, &query)?.changes;
            changes.sort_by(|left, right| (&left.family, &left.qualifier).cmp(&(&right.family, &right.qualifier)));
            // A backend can append an event of this type, but an append changes no cells.
            if changes.is_empty() && version > view.state().gc_hlc {
                continue;
            }
            if recorded.rollback_to_ms != request.to_ms || recorded.rollback_family != request.family {
                return Err(NodeError::InvalidRequest(format!(
                    "idempotency key {:?} was used for a different rollback of this player (to {}, family {:?})",
                    request.idempotency_key, recorded.rollback_to_ms, recorded.rollback_family
                )));
            }
            let cells_changed = recorded.rollback_cell_count;
            let violations = Vec::new();
            return Ok(Some(RollbackPlayerResponse { changes, cells_changed, version, duplicate: true, violations }));
        }
        if !page.more {
            return Ok(None);
        }
    }
}
