//! Leaderboards: backfill, expiry, declarations and end events.

use galoo_node::{NodeError, service::RequestContext};
use galoo_proto::{
    Token,
    data::{
        ReadLeaderboardRequest, TransactRequest,
        read_leaderboard_request::{Query, Top},
    },
    leaderboard::END_EVENT_PLAYER,
    value::{
        Leaderboard, Mutation,
        leaderboard::{Mode, Period},
        value::Kind,
    },
};

use crate::{
    harness::{Cluster, TestNode, wait_until},
    requests::{FAMILY, GAME, QUALIFIER, increment_scores, put_score},
};

fn definition(name: &str, mode: Mode) -> Leaderboard {
    Leaderboard {
        name: name.into(),
        family: FAMILY.into(),
        qualifier: QUALIFIER.into(),
        mode: mode.into(),
        ..Leaderboard::default()
    }
}

fn create(node: &TestNode, name: &str, mode: Mode) {
    let status =
        node.run(node.catalog().create_leaderboard(GAME, definition(name, mode))).expect("the leaderboard is created");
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
        Some(Kind::Float(score)) => format!("{} {} {score:?}", entry.rank, entry.player_id),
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

#[test]
fn concurrent_declarations_create_a_leaderboard_once() {
    let cluster = Cluster::with_game(1, 2);
    let node = &cluster[0];
    let declare = |mode| node.catalog().declare_leaderboard(GAME, definition("top", mode));
    let declared = node.run(futures::future::try_join_all([Mode::Best; 4].map(declare))).expect("all succeed");
    assert_eq!(declared.iter().filter(|response| response.created).count(), 1);
    assert!(declared.iter().all(|response| response.status == declared[0].status));

    let error = node.run(declare(Mode::Sum)).expect_err("the mode differs");
    assert!(matches!(error, NodeError::LeaderboardDiffers { .. }), "{error}");
}

/// Returns the start of the period of each end event, in Unix milliseconds.
fn ended_periods(node: &TestNode) -> Vec<i64> {
    let starts = node.events().into_iter().map(|event| {
        let properties: serde_json::Value = serde_json::from_str(&event.properties).expect("the properties are JSON");
        properties["leaderboard_start_ms"].as_i64().expect("the event has a start")
    });
    starts.collect()
}

#[test]
fn each_period_has_one_end_event_across_a_failover() {
    let mut cluster = Cluster::with_game(3, 3);
    let seasons = Leaderboard {
        period: Period::Season.into(),
        season_length_ms: 1_000,
        end_events: true,
        ..definition("seasons", Mode::Best)
    };
    cluster[0].run(cluster[0].catalog().create_leaderboard(GAME, seasons)).expect("the leaderboard is created");
    let before = wait_until("a period ends", || Some(ended_periods(&cluster[0]).len()).filter(|count| *count > 0));

    let router = cluster[0].local().router();
    let (home, _) = router.game(GAME).expect("the game exists").shards.find(Token::of(END_EVENT_PLAYER));
    let leader = cluster.wait_for_leader(home);
    cluster.stop(leader);
    let survivor = &cluster[(leader + 1) % 3];
    for shard in survivor.shards() {
        cluster.wait_for_leader(shard);
    }
    let starts = wait_until("more periods end", || Some(ended_periods(survivor)).filter(|all| all.len() > before + 1));
    assert!(starts.windows(2).all(|pair| pair[1] == pair[0] + 1_000), "{starts:?}");
}

#[test]
fn an_edit_enters_no_player_in_a_season() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let season = Leaderboard {
        period: Period::Season.into(),
        season_length_ms: 3_000_000_000_000,
        ..definition("season", Mode::Best)
    };
    node.run(node.catalog().create_leaderboard(GAME, season)).expect("the leaderboard is created");
    create(node, "now", Mode::Latest);
    let request = galoo_proto::admin::EditCellRequest {
        game: GAME.into(),
        player_id: "ann".into(),
        family: FAMILY.into(),
        qualifier: QUALIFIER.into(),
        value: Some(galoo_proto::value::Value { kind: Some(Kind::Int(7)) }),
        reason: "ticket 7".into(),
        ..Default::default()
    };
    node.run(node.service.edit_cell(request, "user sam")).expect("commits");
    assert_eq!(top(node, "now"), ["1 ann 7"]);
    assert!(top(node, "season").is_empty());
}

#[test]
fn a_client_marks_maintenance_only_on_the_transaction_and_a_retry_may_omit_it() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let mut request = TransactRequest { idempotency_key: "k".into(), ..increment_scores(&["ann".to_owned()]) };
    for is_maintenance in [false, true] {
        let committed = node.run(node.writes().transact(TransactRequest { is_maintenance, ..request.clone() }));
        assert_eq!(committed.expect("responds").expect("commits").duplicate, is_maintenance);
    }

    request.writes[0].mutations[0].restored_entries.push(Default::default());
    let error = node.run(node.writes().transact(request)).expect_err("is refused");
    assert!(error.to_string().contains("only the server"), "{error}");
}

#[test]
fn an_edit_of_a_float_changes_a_sum_by_the_difference() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    create(node, "sum", Mode::Sum);
    let mut expected_version = 0;
    for score in [100.5, 90.5] {
        let request = galoo_proto::admin::EditCellRequest {
            game: GAME.into(),
            player_id: "ann".into(),
            family: FAMILY.into(),
            qualifier: QUALIFIER.into(),
            expected_version,
            value: Some(galoo_proto::value::Value { kind: Some(Kind::Float(score)) }),
            reason: "ticket 7".into(),
            source_and_sink: false,
        };
        expected_version = node.run(node.service.edit_cell(request, "user sam")).expect("commits").version;
        assert_eq!(top(node, "sum"), [format!("1 ann {score}")]);
    }
}
