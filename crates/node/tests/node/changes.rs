//! Subscriptions to state changes, and filtered subscriptions to events.

use futures::{StreamExt, TryStreamExt};
use galoo_node::service::{Pages, RequestContext, Responses};
use galoo_proto::{
    Token, TokenRange,
    data::{TailRequest, WatchRequest, WatchResponse, watch_request::Start},
    value::{Event, Mutation, Value, value::Kind},
};
use tonic::{Code, Status};

use crate::{
    harness::{Cluster, TestNode, wait_until},
    requests::{FAMILY, GAME, increment_scores, login, put_score},
};

const DAY_MS: u64 = 86_400_000;

fn track(node: &TestNode, retention_ms: u64) {
    node.run(node.catalog().track_family(GAME, FAMILY, Some(retention_ms))).expect("the family is declared");
}

fn request(players: &[&str]) -> WatchRequest {
    let player_ids = players.iter().map(|player| (*player).to_owned()).collect();
    WatchRequest { game: GAME.into(), player_ids, ..WatchRequest::default() }
}

fn open(node: &TestNode, request: WatchRequest) -> Result<Responses<WatchResponse>, Status> {
    node.run(node.service.watch(RequestContext::default(), request))
}

/// Describes each change as `player kind old new`.
fn describe(response: &WatchResponse) -> Vec<String> {
    let score = |value: &Option<Value>| match value.as_ref().and_then(|value| value.kind.as_ref()) {
        Some(Kind::Int(score)) => score.to_string(),
        _ => "-".to_owned(),
    };
    let changes = response.changes.iter().map(|change| {
        format!("{} {:?} {} {}", change.player_id, change.kind(), score(&change.old_value), score(&change.new_value))
    });
    changes.collect()
}

/// Waits for `count` changes. Returns them and the last cursor.
fn take(node: &TestNode, responses: &mut Responses<WatchResponse>, count: usize) -> (Vec<String>, String) {
    let mut changes = Vec::new();
    loop {
        let response = node.run(responses.next()).expect("the stream is open").expect("a response");
        changes.extend(describe(&response));
        if changes.len() >= count {
            return (changes, response.cursor);
        }
    }
}

/// Returns the changes that are already committed, sorted, and the cursor after them.
fn catch_up(node: &TestNode, request: WatchRequest) -> (Vec<String>, String) {
    let responses = open(node, WatchRequest { until_now: true, ..request }).expect("the subscription starts");
    let responses: Vec<WatchResponse> = node.run(responses.try_collect()).expect("the subscription completes");
    let mut changes: Vec<_> = responses.iter().flat_map(describe).collect();
    changes.sort();
    (changes, responses.last().expect("a response").cursor.clone())
}

fn refusal(node: &TestNode, request: WatchRequest) -> Option<Code> {
    open(node, request).err().map(|status| status.code())
}

/// Splits the game's only shard between two players.
fn split_between(node: &TestNode, players: [&str; 2]) {
    let shard = node.shards()[0];
    let start = Token::of(players[0]).max(Token::of(players[1]));
    node.run(node.placement().plan_split(shard, start)).expect("the split is planned");
    wait_until("the shard has split", || (node.local().range(shard) != Some(TokenRange::FULL)).then_some(()));
}

#[test]
fn a_player_is_followed_through_an_expiry_a_transaction_and_an_erasure() {
    let cluster = Cluster::with_game(1, 4);
    let node = &cluster[0];
    node.mutate("ann", put_score(1));
    track(node, DAY_MS);
    let mut ann = open(node, WatchRequest { start: Start::Snapshot.into(), ..request(&["ann"]) }).unwrap();
    assert_eq!(take(node, &mut ann, 1).0, ["ann Snapshot - 1"]);

    node.mutate("bob", put_score(5));
    node.mutate("ann", Mutation { ttl_ms: Some(50), ..put_score(2) });
    assert_eq!(take(node, &mut ann, 2).0, ["ann Put 1 2", "ann Expiry 2 -"]);
    let players = ["bob", "ann", "cy"].map(str::to_owned);
    node.run(node.writes().transact(increment_scores(&players))).unwrap().unwrap();
    assert_eq!(take(node, &mut ann, 1).0, ["ann Put - 1"]);

    let receipt = node.run(node.writes().forget_player(GAME, "ann")).unwrap();
    assert!(format!("{receipt:?}").contains("state changes"), "{receipt:?}");
    assert_eq!(take(node, &mut ann, 1).0, ["ann Erasure - -"]);
    let (stored, _) = catch_up(node, WatchRequest { start: Start::Oldest.into(), ..request(&[]) });
    assert_eq!(stored, ["ann Erasure - -", "bob Put - 5", "bob Put 5 6", "cy Put - 1"]);
}

#[test]
fn subscriptions_and_cursors_survive_a_split() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    track(node, DAY_MS);
    let (_, before) = catch_up(node, request(&[]));
    let mut live = ["ann", "bob"].map(|player| (player, open(node, request(&[player])).unwrap()));
    let write_scores = |score| {
        for player in ["ann", "bob"] {
            node.mutate(player, put_score(score));
        }
    };

    write_scores(1);
    split_between(node, ["ann", "bob"]);
    write_scores(2);
    for (player, responses) in &mut live {
        let (changes, cursor) = take(node, responses, 2);
        assert_eq!(changes, [format!("{player} Put - 1"), format!("{player} Put 1 2")]);
        assert_eq!(refusal(node, WatchRequest { cursor, ..request(&[]) }), Some(Code::InvalidArgument));
    }

    // One change per call, so every call resumes from another cursor.
    let mut cursor = before;
    let mut all = Vec::new();
    for _ in 0..5 {
        let (changes, next) = catch_up(node, WatchRequest { cursor, limit: 1, ..request(&[]) });
        assert_eq!(changes.len(), usize::from(all.len() < 4));
        all.extend(changes);
        cursor = next;
    }
    all.sort();
    assert_eq!(all, ["ann Put - 1", "ann Put 1 2", "bob Put - 1", "bob Put 1 2"]);
}

#[test]
fn a_subscription_fails_instead_of_missing_changes() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let named = || WatchRequest { families: vec![FAMILY.into()], ..request(&[]) };
    assert_eq!(refusal(node, named()), Some(Code::FailedPrecondition));
    track(node, 1_000);
    assert_eq!(refusal(node, WatchRequest { cursor: "x".into(), ..named() }), Some(Code::InvalidArgument));

    let (_, cursor) = catch_up(node, named());
    node.mutate("ann", put_score(1));
    let resume = || WatchRequest { cursor: cursor.clone(), ..named() };
    assert_eq!(wait_until("the change is deleted", || refusal(node, resume())), Code::OutOfRange);

    let mut live = open(node, named()).unwrap();
    take(node, &mut live, 0);
    track(node, 0);
    let failure = node.run(live.try_collect::<Vec<_>>()).unwrap_err();
    assert!(failure.code() == Code::OutOfRange && failure.message().contains("interrupted"), "{failure}");
}

#[test]
fn ten_thousand_players_are_followed_at_once_beside_a_stalled_subscriber() {
    let cluster = Cluster::with_game(1, 2);
    let node = &cluster[0];
    track(node, DAY_MS);
    let mut stalled = open(node, request(&[])).unwrap();
    let mut players: Vec<_> =
        (0..10_000).map(|number| open(node, request(&[&format!("p{number}")])).unwrap()).collect();
    // A subscription registers with its shard's reader only after its client has taken the first response.
    for responses in &mut players {
        take(node, responses, 0);
    }

    for number in (0..10_000).step_by(500) {
        node.mutate(&format!("p{number}"), put_score(7));
        assert_eq!(take(node, &mut players[number], 1).0, [format!("p{number} Put - 7")]);
    }
    assert_eq!(take(node, &mut stalled, 20).0.len(), 20);
}

/// Waits for `count` events, and returns their times.
fn event_times(node: &TestNode, pages: &mut Pages, count: usize) -> Vec<i64> {
    let mut times = Vec::new();
    while times.len() < count {
        let page = node.run(pages.next()).expect("the stream is open").expect("a page");
        times.extend(page.events.into_iter().filter_map(|stored| stored.event).map(|event| event.event_time_ms));
    }
    times
}

#[test]
fn a_tail_selects_players_and_types_across_a_split() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let tail = |request: TailRequest| node.run(node.service.tail(RequestContext::default(), request)).unwrap();
    let buy = |player: &str, time_ms| Event { event_type: "buy".into(), ..login(player, time_ms) };
    let purchases = TailRequest { game: GAME.into(), event_types: vec!["buy".into()], ..TailRequest::default() };
    let of = |player: &str| TailRequest { player_ids: vec![player.into()], ..purchases.clone() };
    let mut all = tail(purchases.clone());
    let mut live = ["ann", "bob"].map(|player| tail(of(player)));
    let start = node.run(live[0].next()).unwrap().unwrap().positions;

    node.append(vec![login("ann", 1), buy("ann", 2), buy("bob", 3)]);
    split_between(node, ["ann", "bob"]);
    node.append(vec![buy("ann", 4), login("bob", 5), buy("bob", 6)]);
    let mut times = event_times(node, &mut all, 4);
    times.sort_unstable();
    assert_eq!(times, [2, 3, 4, 6]);
    for ((player, expected), pages) in [("ann", [2, 4]), ("bob", [3, 6])].into_iter().zip(&mut live) {
        assert_eq!(event_times(node, pages, 2), expected);
        let mut resumed = tail(TailRequest { after: start.clone(), until_now: true, ..of(player) });
        assert_eq!(event_times(node, &mut resumed, 2), expected);
        assert!(node.run(resumed.next()).is_none());
    }
}
