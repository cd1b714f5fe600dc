//! Edits of single cells by support staff.

use galoo_proto::{
    access::CELL_EDIT_EVENT_TYPE,
    admin::EditCellRequest,
    data::GetRequest,
    value::{Mutation, Value, value::Kind},
};
use serde_json::json;
use tonic::Code;

use crate::{
    harness::Cluster,
    requests::{FAMILY, GAME, QUALIFIER, put_score},
};

fn edit(expected_version: u64, score: Option<i64>) -> EditCellRequest {
    EditCellRequest {
        game: GAME.into(),
        player_id: "ann".into(),
        family: FAMILY.into(),
        qualifier: QUALIFIER.into(),
        expected_version,
        value: score.map(|score| Value { kind: Some(Kind::Int(score)) }),
        reason: "ticket 7".into(),
        source_and_sink: false,
    }
}

#[test]
fn an_edit_keeps_the_expiry_and_is_recorded_once() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let shown = node.mutate("ann", Mutation { ttl_ms: Some(3_600_000), ..put_score(100) }).version;
    let row = GetRequest { game: GAME.into(), player_id: "ann".into(), ..GetRequest::default() };
    let expires_ms = || node.run(node.reads().get(&row)).unwrap()[0].expires_ms;
    let before = expires_ms();

    let edited = node.run(node.service.edit_cell(edit(shown, Some(90)), "user sam")).unwrap().version;
    assert_eq!((node.score("ann"), expires_ms()), (Some(90), before));

    // A repeat, an attempt to create the cell, and invalid requests all change nothing.
    for (request, code, message) in [
        (edit(shown, Some(90)), Code::FailedPrecondition, "has changed since it was read"),
        (edit(0, Some(1)), Code::FailedPrecondition, "has changed since it was read"),
        (EditCellRequest { reason: " ".into(), ..edit(edited, None) }, Code::InvalidArgument, "reason is empty"),
        (EditCellRequest { family: "_galoo.x".into(), ..edit(0, Some(1)) }, Code::FailedPrecondition, "internal"),
        (EditCellRequest { qualifier: "other".into(), ..edit(0, None) }, Code::FailedPrecondition, "does not exist"),
    ] {
        let error = node.run(node.service.edit_cell(request, "user sam")).unwrap_err();
        assert!(error.code() == code && error.message().contains(message), "{error}");
    }
    let events = node.events();
    assert_eq!((events.len(), events[0].event_type.as_str()), (1, CELL_EDIT_EVENT_TYPE));
    let expected = json!({
        "edit_author": "user sam",
        "edit_reason": "ticket 7",
        "edit_family": FAMILY,
        "edit_qualifier": QUALIFIER,
        "edit_old": "100",
        "edit_new": "90",
    });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&events[0].properties).unwrap(), expected);

    node.run(node.service.edit_cell(edit(edited, None), "user sam")).unwrap();
    assert_eq!(node.score("ann"), None);
    node.run(node.service.edit_cell(edit(0, Some(5)), "user sam")).unwrap();
    assert_eq!((node.score("ann"), node.events().len()), (Some(5), 3));
}
