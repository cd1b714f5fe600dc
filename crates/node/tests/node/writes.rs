//! Appends and transactions: validation, atomicity and idempotency keys.

use galoo_node::ErrorKind;
use galoo_proto::{
    command::rejection::Reason,
    data::TransactRequest,
    value::{Event, Null, Precondition, precondition::Test},
};

use crate::{
    harness::Cluster,
    requests::{FAMILY, QUALIFIER, batch, increment_scores, login, logins, put_score},
};

#[test]
fn one_invalid_event_fails_its_batch_on_all_shards() {
    let cluster = Cluster::with_game(1, 3);
    let node = &cluster[0];
    for (invalid, expected) in [
        (login("", 1), "player_id is empty"),
        (login("ann", -1), "event_time_ms is -1"),
        (Event { event_type: String::new(), ..login("ann", 1) }, "event_type is empty"),
        (Event { properties: "[1]".into(), ..login("ann", 1) }, "properties is not valid"),
    ] {
        let mut events = logins(1..20);
        events.push(invalid);
        let Err(error) = node.run(node.writes().append(batch(events))) else { panic!("accepted although {expected}") };
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(node.events().len(), 0);
}

#[test]
fn a_batch_with_an_idempotency_key_is_stored_once() {
    let cluster = Cluster::with_game(1, 3);
    let node = &cluster[0];
    for is_retry in [false, true] {
        for part in node.run(node.writes().append_once(batch(logins(1..21)), "k1")).unwrap() {
            assert_eq!(part.result.unwrap().unwrap().duplicate, is_retry);
        }
    }
    assert_eq!(node.events().len(), 20);
}

#[test]
fn a_transaction_across_shards_is_atomic_and_idempotent() {
    let cluster = Cluster::with_game(1, 4);
    let node = &cluster[0];
    let players: Vec<_> = (1..9).map(|number| format!("p{number}")).collect();
    assert!(node.append(logins(1..9)).len() > 1, "the players are in one shard");
    let scores = || players.iter().map(|player| node.score(player)).collect::<Vec<_>>();

    // A failed precondition of the last player prevents the writes of all players.
    let mut request = increment_scores(&players);
    let test = Some(Test::Exists(Null::Null.into()));
    request.writes[7].preconditions.push(Precondition { family: FAMILY.into(), qualifier: QUALIFIER.into(), test });
    let rejection = node.run(node.writes().transact(request.clone())).unwrap().unwrap_err();
    assert_eq!((rejection.reason(), rejection.write), (Reason::PreconditionFailed, Some(7)));
    assert_eq!(scores(), [None; 8]);

    node.mutate(&players[7], put_score(0));
    let request = TransactRequest { idempotency_key: "t1".into(), ..request };
    let first = node.run(node.writes().transact(request.clone())).unwrap().unwrap();
    let retry = node.run(node.writes().transact(request)).unwrap().unwrap();
    assert_eq!((first.duplicate, retry.duplicate), (false, true));
    assert_eq!((retry.version, retry.results), (first.version, first.results));
    assert_eq!(scores(), [Some(1); 8]);
}
