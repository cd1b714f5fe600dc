//! Moves of unusual events, and the end of their records.

use galoo_node::service::RequestContext;
use galoo_proto::{
    Token,
    admin::ForgetPlayerRequest,
    data::{AliasPair, AliasRequest},
    value::Event,
};
use galoo_storage::{
    engine::{Direction, Family},
    key::{self, RowKind},
};

use crate::{
    harness::{Cluster, TestNode, wait_until},
    requests::{GAME, login},
};

/// Creates aliases, and returns for each whether its events are still pending.
fn alias(node: &TestNode, pairs: &[(&str, &str)]) -> Vec<bool> {
    let pair = |(from, to): &(&str, &str)| AliasPair { from_id: (*from).into(), to_id: (*to).into() };
    let request =
        AliasRequest { game: GAME.into(), aliases: pairs.iter().map(pair).collect(), ..AliasRequest::default() };
    node.run(node.writes().alias(request))
        .expect("the aliases are created")
        .iter()
        .map(|result| result.pending)
        .collect()
}

fn count_events(node: &TestNode, player: &str) -> u64 {
    node.run(node.reads().player_view(GAME, player)).expect("opens").count_events(player).expect("reads")
}

/// The list of their names is larger than the events of one move, and exceeds the limit of a command.
#[test]
fn events_with_ever_new_property_names_move_in_smaller_parts() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let event = |number: i64| {
        let members: Vec<_> = (0..256).map(|member| format!(r#""{number:04}_{member:03}":1"#)).collect();
        Event { properties: format!("{{{}}}", members.join(",")), ..login("device", number) }
    };
    for first in (0..800).step_by(100) {
        node.append((first..first + 100).map(event).collect());
    }
    node.append(vec![login("phone", 1)]);

    alias(node, &[("device", "ann"), ("phone", "bob")]);
    wait_until("all events have moved", || {
        (["ann", "bob"].map(|player| count_events(node, player)) == [800, 1]).then_some(())
    });
    assert_eq!(node.run(node.status().own_status()).unwrap().failing_work, Vec::<String>::new());
}

#[test]
fn the_log_of_moves_loses_the_entries_of_an_erased_alias() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    node.append(vec![login("device", 1), login("phone", 2)]);
    assert_eq!(alias(node, &[("device", "ann"), ("phone", "bob")]), [false, false]);
    let has_entry = |alias: &str| {
        let view = node.run(node.reads().player_view(GAME, alias)).unwrap();
        let keys = key::keyspace_range(view.keyspace());
        let mut rows =
            node.local().engine().rows(Family::Producers, &keys.start..&keys.end, Direction::Forward).unwrap();
        let token = Token::of(alias).0.to_le_bytes();
        let mut is_found = false;
        while let Some((key, row)) = rows.next().unwrap() {
            is_found |= RowKind::of(key) == Some(RowKind::Move) && row.windows(8).any(|bytes| bytes == token);
        }
        is_found
    };
    assert!(has_entry("device"));

    let request = ForgetPlayerRequest { game: GAME.into(), player_id: "ann".into(), ..Default::default() };
    node.run(node.service.forget_player(RequestContext::default(), request)).unwrap();
    wait_until("the entry is deleted", || (!has_entry("device")).then_some(()));
    assert!(has_entry("phone"));
}
