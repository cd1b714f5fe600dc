//! Leaderboards: backfill and expiry.

use galoo_node::service::RequestContext;
use galoo_proto::{
    data::{
        ReadLeaderboardRequest,
        read_leaderboard_request::{Query, Top},
    },
    value::{Leaderboard, Mutation, leaderboard::Mode, value::Kind},
};

use crate::{
    harness::{Cluster, TestNode, wait_until},
    requests::{FAMILY, GAME, QUALIFIER, put_score},
};

fn create(node: &TestNode, name: &str, mode: Mode) {
    let definition = Leaderboard {
        name: name.into(),
        family: FAMILY.into(),
        qualifier: QUALIFIER.into(),
        mode: mode.into(),
        ..Leaderboard::default()
    };
    let status = node.run(node.catalog().create_leaderboard(GAME, definition)).expect("the leaderboard is created");
    assert!(status.ready, "the backfill of {name} has not finished");
}

/// Returns the first entries as `"rank player score"`.
fn top(node: &TestNode, name: &str) -> Vec<String> {
    let query = Some(Query::Top(Top { limit: 10, offset: 0 }));
    let request = ReadLeaderboardRequest {
        game: GAME.into(),
        leaderboard: name.into(),
        at_ms: None,
        query,
        ..Default::default()
    };
    let response = node.run(node.service.read_leaderboard(RequestContext::default(), request));
    let entries = response.expect("the leaderboard is read").entries.into_iter();
    let entries = entries.map(|entry| match entry.score.and_then(|score| score.kind) {
        Some(Kind::Int(score)) => format!("{} {} {score}", entry.rank, entry.player_id),
        other => panic!("the score of {} is {other:?}", entry.player_id),
    });
    entries.collect()
}

#[test]
fn a_leaderboard_includes_scores_from_before_its_creation() {
    let cluster = Cluster::with_game(1, 3);
    let node = &cluster[0];
    node.mutate("ann", put_score(50));
    create(node, "best", Mode::Best);
    node.mutate("bob", put_score(70));
    node.mutate("ann", put_score(40));
    assert_eq!(top(node, "best"), ["1 bob 70", "2 ann 50"]);
}

#[test]
fn an_entry_of_a_latest_leaderboard_expires_with_its_cell() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    create(node, "now", Mode::Latest);
    create(node, "ever", Mode::Best);
    node.mutate("ann", put_score(1));
    node.mutate("bob", Mutation { ttl_ms: Some(200), ..put_score(2) });

    wait_until("the entry expires", || (top(node, "now") == ["1 ann 1"]).then_some(()));
    assert_eq!(top(node, "ever"), ["1 bob 2", "2 ann 1"]);
}
