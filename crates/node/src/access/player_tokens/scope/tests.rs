//! Each test starts from a permitted request, and changes one part of it at a time.

use galoo_proto::{
    access::{IssuePlayerTokenRequest, ROLLBACK_EVENT_TYPE},
    data::AliasPair,
    value::{PlayerWrite, precondition::Test},
};

use super::*;

/// A change to a request, and a part of the message with which it is denied.
type Case<R> = (fn(&mut R), &'static str);

fn token() -> PlayerToken {
    let request = IssuePlayerTokenRequest {
        game: "rpg".into(),
        player_id: "ann".into(),
        anonymous_id: "device".into(),
        read_families: vec!["wallet".into()],
        write_families: vec!["save".into()],
        ..Default::default()
    };
    PlayerToken::new(request, 0)
}

fn event(player: &str) -> Event {
    Event { player_id: player.into(), event_type: "tap".into(), ..Default::default() }
}

fn write() -> PlayerWrite {
    let exists =
        |family: &str| Precondition { family: family.into(), qualifier: "q".into(), test: Some(Test::Exists(0)) };
    let increment = Some(Change::Increment(1));
    PlayerWrite {
        player_id: "ann".into(),
        preconditions: vec![exists("save"), exists("wallet")],
        mutations: vec![
            Mutation { family: "save".into(), change: Some(Change::DeleteFamily(0)), ..Default::default() },
            Mutation { family: "save".into(), qualifier: "q".into(), change: increment, ..Default::default() },
        ],
        events: vec![event("ann"), event("ann")],
    }
}

fn mutate(write: PlayerWrite) -> MutateRequest {
    let PlayerWrite { player_id, preconditions, mutations, events } = write;
    MutateRequest { game: "rpg".into(), player_id, preconditions, mutations, events, ..Default::default() }
}

/// Returns a transaction whose second write is `last`.
fn transact(last: PlayerWrite) -> TransactRequest {
    TransactRequest { game: "rpg".into(), writes: vec![write(), last], ..Default::default() }
}

#[track_caller]
fn assert_denied(result: Result<(), NodeError>, expected: &str) {
    let is_denied = matches!(&result, Err(NodeError::PermissionDenied(message)) if message.contains(expected));
    assert!(is_denied, "{result:?} does not mention {expected:?}");
}

/// Checks the request that `wrap` makes of `permitted`, and of each of its variations.
fn assert_cases<P: Clone, R: DataRequest>(permitted: P, wrap: impl Fn(P) -> R, cases: &[Case<P>]) {
    wrap(permitted.clone()).check_scope(&token()).unwrap();
    for (change, expected) in cases {
        let mut changed = permitted.clone();
        change(&mut changed);
        assert_denied(wrap(changed).check_scope(&token()), expected);
    }
}

#[test]
fn an_append_has_only_the_events_of_the_player_and_the_anonymous_id() {
    let batch = AppendRequest { game: "rpg".into(), producer: None, events: vec![event("ann"), event("device")] };
    let cases: &[Case<AppendRequest>] = &[
        (|batch| batch.game = "other".into(), "another game"),
        (|batch| batch.events.push(event("bob")), "another player"),
        (|batch| batch.events[1].event_type = ROLLBACK_EVENT_TYPE.into(), "reserved"),
        (|batch| batch.producer = Some(BatchId::default()), "producer"),
    ];
    assert_cases(batch, |batch| batch, cases);
}

#[test]
fn a_write_touches_only_the_chosen_families_of_the_own_row() {
    let cases: &[Case<PlayerWrite>] = &[
        (|write| write.player_id = "bob".into(), "another player"),
        (|write| write.player_id = "device".into(), "another player"),
        (|write| write.events.push(event("bob")), "another player"),
        (|write| write.events[1].event_type = ROLLBACK_EVENT_TYPE.into(), "reserved"),
        (|write| write.preconditions[1].family = "flags".into(), r#"read the family "flags""#),
        (|write| write.preconditions[1] = Precondition::default(), "whole row"),
        (|write| write.mutations[1].family = "wallet".into(), r#"write the family "wallet""#),
        (|write| write.mutations[0].family = "saves".into(), r#"write the family "saves""#),
        (|write| write.mutations[0].change = Some(Change::DeleteRow(0)), "whole row"),
        (|write| write.mutations[1].ttl_ms = Some(0), "expiry"),
        (|write| write.mutations[1].expires_at_ms = Some(1), "expiry"),
        (|write| write.mutations[1].skips_periodic_leaderboards = true, "leaderboards"),
        (|write| write.mutations[1].summand = Some(1.0), "leaderboards"),
        (|write| write.mutations[1].restored_from_ms = Some(1), "leaderboards"),
    ];
    assert_cases(write(), mutate, cases);
    assert_cases(write(), transact, cases);
}

#[test]
fn a_write_has_no_producer_source_or_sink() {
    let cases: &[Case<MutateRequest>] = &[
        (|request| request.game = "other".into(), "another game"),
        (|request| request.producer = Some(BatchId::default()), "producer"),
    ];
    assert_cases(mutate(write()), |request| request, cases);
    let cases: &[Case<TransactRequest>] = &[
        (|request| request.game = "other".into(), "another game"),
        (|request| request.source = true, "source"),
        (|request| request.sink = true, "sink"),
        (|request| request.sources.push("gold".into()), "source"),
        (|request| request.sinks.push("gold".into()), "sink"),
        (|request| request.is_maintenance = true, "leaderboards"),
    ];
    assert_cases(transact(write()), |request| request, cases);
}

#[test]
fn a_read_names_one_readable_family_of_the_current_row() {
    let read = GetRequest { game: "rpg".into(), player_id: "ann".into(), family: "save".into(), ..Default::default() };
    let many = |read: GetRequest| GetManyRequest {
        player_ids: vec!["ann".into(), read.player_id.clone()],
        of_each: Some(GetRequest { player_id: String::new(), ..read }),
    };
    let cases: &[Case<GetRequest>] = &[
        (|read| read.game = "other".into(), "another game"),
        (|read| read.player_id = "device".into(), "another player"),
        (|read| read.family = "flags".into(), r#"read the family "flags""#),
        (|read| read.family.clear(), "name a family"),
        (|read| read.with_row_version = true, "whole row"),
        (|read| read.as_of = 1, "past state"),
    ];
    assert_cases(read.clone(), |read| read, cases);
    assert_cases(read, many, cases);
    assert_denied(GetManyRequest::default().check_scope(&token()), "another game");
}

#[test]
fn only_the_anonymous_id_is_merged_and_only_into_the_player() {
    let pair = AliasPair { from_id: "device".into(), to_id: "ann".into() };
    let request = AliasRequest { game: "rpg".into(), aliases: vec![pair; 2], ..AliasRequest::default() };
    let cases: &[Case<AliasRequest>] = &[
        (|request| request.game = "other".into(), "another game"),
        (|request| request.source = "source:s".into(), "an import"),
        (|request| request.aliases[1].from_id = "bob".into(), "merge"),
        (|request| request.aliases[1].to_id = "bob".into(), "merge"),
    ];
    assert_cases(request, |request| request, cases);

    let mut without = token();
    without.anonymous_id.clear();
    let aliases = vec![AliasPair { from_id: String::new(), to_id: "ann".into() }];
    assert_denied(
        AliasRequest { game: "rpg".into(), aliases, ..AliasRequest::default() }.check_scope(&without),
        "merge",
    );
    assert_denied(without.check_append("rpg", &[event("")]), "another player");
}

#[test]
fn a_refused_alias_does_not_name_the_other_player() {
    let result = |status: Status, player: &str| AliasResult {
        status: status.into(),
        player_id: player.into(),
        reason: player.into(),
        pending: false,
    };
    let mut results = [result(Status::Refused, "bob"), result(Status::Exists, "ann")];
    PlayerToken::redact_aliases(&mut results);
    assert!(!format!("{results:?}").contains("bob") && results[0].status() == Status::Refused);
    assert_eq!(results[1], result(Status::Exists, "ann"));
}

#[test]
fn a_watch_names_the_own_row_and_readable_families() {
    let watch = WatchRequest {
        game: "rpg".into(),
        player_ids: vec!["ann".into()],
        families: vec!["wallet".into(), "save".into()],
        ..Default::default()
    };
    token().check_watch(&watch).unwrap();
    let cases: &[Case<WatchRequest>] = &[
        (|watch| watch.game = "other".into(), "another game"),
        (|watch| watch.player_ids.clear(), "all players"),
        (|watch| watch.player_ids.push("bob".into()), "another player"),
        (|watch| watch.families.clear(), "all families"),
        (|watch| watch.families.push("flags".into()), r#"read the family "flags""#),
    ];
    for (change, expected) in cases {
        let mut changed = watch.clone();
        change(&mut changed);
        assert_denied(token().check_watch(&changed), expected);
    }
}
