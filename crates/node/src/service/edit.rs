//! Edits one cell on behalf of support staff, and records the author and the reason.
//!
//! The change and its event are one transaction, on the condition that the cell still has the version that the author
//! saw. That condition also makes a retry safe, so an edit has no idempotency key.

use galoo_proto::{
    access::CELL_EDIT_EVENT_TYPE,
    admin::{EditCellRequest, EditCellResponse},
    command::rejection::Reason,
    data::{GetRequest, TransactRequest},
    limits::EVENT_TIME_UNSET,
    state,
    topic::INTERNAL_FAMILY_PREFIX,
    validate,
    value::{
        Event, Mutation, Null, PlayerWrite, Precondition, Value, mutation::Change, precondition::Test, value::Kind,
    },
};
use serde_json::json;
use tonic::Status;

use super::{RequestContext, Service};
use crate::NodeError;

/// Maximum length of a string or a JSON value in the event.
const RECORDED_BYTES_MAX: usize = 4 << 10;

impl Service {
    /// Sets or deletes one cell. `author` names the authenticated client in the event.
    pub async fn edit_cell(&self, request: EditCellRequest, author: &str) -> Result<EditCellResponse, Status> {
        validate::cell_edit(&request).map_err(NodeError::from)?;
        let node = self.node()?;
        if request.family.starts_with(INTERNAL_FAMILY_PREFIX) {
            let message = format!("family {:?} is internal to Galoo, and cannot be edited", request.family);
            return Err(NodeError::InvalidRequest(message).into());
        }

        // The event's old value comes from this read and not from the client, so that it cannot be misreported.
        let read = GetRequest {
            game: request.game.clone(),
            player_id: request.player_id.clone(),
            family: request.family.clone(),
            qualifier: request.qualifier.clone(),
            ..GetRequest::default()
        };
        let response = self.get(RequestContext::default(), read).await?;
        let old = response.cells.into_iter().next().unwrap_or_default();
        if old.version != request.expected_version {
            return Err(conflict(&request, old.version).into());
        }
        if old.version == 0 && request.value.is_none() {
            let message = format!("cannot delete {}:{}: the cell does not exist", request.family, request.qualifier);
            return Err(NodeError::InvalidState(message).into());
        }

        let mut transaction = transaction(&request, old.value.as_ref(), author);
        if let Some(mutation) = transaction.writes.iter_mut().flat_map(|write| &mut write.mutations).next()
            && let (Some(old), Some(Change::Put(new))) = (&old.value, &mutation.change)
        {
            mutation.summand = state::summand(old.kind.as_ref(), new.kind.as_ref());
        }
        match Box::pin(node.writes().transact(transaction)).await? {
            Ok(committed) => Ok(EditCellResponse { version: committed.version }),
            Err(rejection) if rejection.reason() == Reason::PreconditionFailed => {
                Err(conflict(&request, rejection.found_version).into())
            }
            Err(rejection) => {
                Err(NodeError::InvalidState(format!("cannot edit the cell: {}", rejection.detail)).into())
            }
        }
    }
}

fn conflict(request: &EditCellRequest, found_version: u64) -> NodeError {
    NodeError::InvalidState(format!(
        "{}:{} has changed since it was read: its version is {found_version} instead of {}; read it again",
        request.family, request.qualifier, request.expected_version
    ))
}

fn transaction(request: &EditCellRequest, old: Option<&Value>, author: &str) -> TransactRequest {
    let unchanged = Precondition {
        family: request.family.clone(),
        qualifier: request.qualifier.clone(),
        test: Some(Test::Version(request.expected_version)),
    };
    let mutation = Mutation {
        family: request.family.clone(),
        qualifier: request.qualifier.clone(),
        change: Some(change(old, request.value.as_ref())),
        keep_expiry: request.value.is_some(),
        ..Mutation::default()
    };
    // The prefix keeps these properties from changing the types of the game's own columns.
    let properties = json!({
        "edit_author": author,
        "edit_reason": request.reason,
        "edit_family": request.family,
        "edit_qualifier": request.qualifier,
        "edit_old": old.map(describe),
        "edit_new": request.value.as_ref().map(describe),
    });
    let event = Event {
        player_id: request.player_id.clone(),
        event_time_ms: EVENT_TIME_UNSET,
        event_type: CELL_EDIT_EVENT_TYPE.to_owned(),
        properties: properties.to_string(),
        ..Event::default()
    };
    let write = PlayerWrite {
        player_id: request.player_id.clone(),
        preconditions: vec![unchanged],
        mutations: vec![mutation],
        events: vec![event],
    };
    TransactRequest {
        game: request.game.clone(),
        writes: vec![write],
        source: request.source_and_sink,
        sink: request.source_and_sink,
        is_maintenance: true,
        ..TransactRequest::default()
    }
}

/// Replaces an integer by an increment, because a put would add the whole new value to a `sum` leaderboard.
fn change(old: Option<&Value>, new: Option<&Value>) -> Change {
    let Some(new) = new else { return Change::Delete(Null::Null.into()) };
    let difference = match (old.and_then(Value::as_integer), &new.kind) {
        (Some(before), Some(Kind::Int(after))) => after.checked_sub(before),
        _ => None,
    };
    difference.map_or_else(|| Change::Put(new.clone()), Change::Increment)
}

/// Returns a value as text for the event. Strings are quoted, and long values end with an ellipsis.
fn describe(value: &Value) -> String {
    let shortened = |text: &str| {
        let end = text.floor_char_boundary(RECORDED_BYTES_MAX);
        if end < text.len() { format!("{}…", &text[..end]) } else { text.to_owned() }
    };
    match &value.kind {
        None | Some(Kind::Null(_)) => "null".to_owned(),
        Some(Kind::Bool(flag)) => flag.to_string(),
        Some(Kind::Int(int)) => int.to_string(),
        Some(Kind::Float(float)) => format!("{float:?}"),
        Some(Kind::String(text)) => serde_json::Value::from(shortened(text)).to_string(),
        Some(Kind::Bytes(bytes)) => format!("({} bytes)", bytes.len()),
        Some(Kind::Json(text)) => shortened(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(kind: Kind) -> Value {
        Value { kind: Some(kind) }
    }

    #[test]
    fn only_an_integer_that_replaces_an_integer_is_an_increment() {
        let new = value(Kind::Int(90));
        assert_eq!(change(Some(&value(Kind::Int(100))), Some(&new)), Change::Increment(-10));
        for old in [None, Some(value(Kind::Float(0.5))), Some(value(Kind::Int(i64::MIN)))] {
            assert_eq!(change(old.as_ref(), Some(&new)), Change::Put(new.clone()), "{old:?}");
        }
    }

    #[test]
    fn recorded_values_show_their_type_and_are_bounded() {
        assert_eq!(describe(&value(Kind::String("7".into()))), "\"7\"");
        assert_eq!(describe(&value(Kind::Float(7.0))), "7.0");
        let long = describe(&value(Kind::Json(format!("\"{}\"", "é".repeat(RECORDED_BYTES_MAX)))));
        assert!(long.ends_with("é…") && long.len() <= RECORDED_BYTES_MAX + "…".len());
    }
}
