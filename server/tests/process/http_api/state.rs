//! Reads, mutations, transactions and leaderboards.

use serde_json::{Value, json};

use super::Api;

fn put(qualifier: &str, value: Value) -> Value {
    json!({"op": "put", "family": "f", "qualifier": qualifier, "value": value})
}

fn add(player: &str, amount: i64) -> Value {
    let mutation = json!({"op": "increment", "family": "f", "qualifier": "gold", "value": amount, "floor": 0});
    json!({"player_id": player, "mutations": [mutation], "events": [{"event_type": "trade"}]})
}

#[test]
fn values_keep_their_type_and_text() {
    let api = Api::start("");
    assert_eq!(api.get("players/a").ok(), json!({"player_id": "a", "version": "0", "state": {}, "cells": []}));
    let values = [
        "null",
        "9007199254740993",
        "2.0",
        r#""x""#,
        r#"{"$bytes":"AP8="}"#,
        r#"{"$json":1}"#,
        r#"{"b": 1.50,"a":[]}"#,
    ];
    for text in values {
        let body = format!(r#"{{"mutations":[{{"op":"put","family":"f","qualifier":"q","value":{text}}}]}}"#);
        api.post("players/a/mutate", body).ok();
        let player = api.get("players/a?family=f&qualifier=q").text;
        assert!(player.starts_with(&format!(r#"{{"player_id":"a","state":{{"f":{{"q":{text}}}}}"#)), "{player}");
    }
    let append =
        |value: i64| json!({"op": "append", "family": "g", "qualifier": "l", "value": value, "max_elements": 1});
    let response = api.post("players/a/mutate", json!({"mutations": [append(1), append(2)]})).ok();
    assert_eq!(response["values"], json!([[1], [2]]));

    let version = api.get("players/a").ok()["version"].clone();
    assert_eq!(version, response["version"]);
    let delete = json!({"preconditions": [{"op": "version", "version": version}], "mutations": [{"op": "delete_row"}]});
    api.post("players/a/mutate", &delete).ok();
    assert_eq!(api.post("players/a/mutate", &delete).error(409, "precondition_failed")["found_version"], "0");

    for mutation in [
        json!({"op": "put", "family": "f", "qualifier": "q"}),
        json!({"op": "delete", "family": "f", "qualifier": "q", "value": 1}),
        json!({"op": "increment", "family": "f", "qualifier": "q", "value": 1.5}),
        put("q", json!(u64::MAX)),
    ] {
        api.post("players/a/mutate", json!({"mutations": [mutation]})).error(400, "invalid_argument");
    }
}

#[test]
fn a_trade_is_atomic_and_happens_once() {
    let api = Api::start("");
    api.post("players/a/mutate", json!({"mutations": [put("gold", json!(100))]})).ok();
    let trade = json!({"writes": [add("b", 60), add("a", -60)]});
    for is_repeat in [false, true] {
        let response = api.post_with("transactions", &["Idempotency-Key: t"], &trade).ok();
        assert_eq!(
            response["results"],
            json!([{"player_id": "b", "values": [60]}, {"player_id": "a", "values": [40]}])
        );
        assert_eq!(response["duplicate"], is_repeat);
    }
    let error = api.post("transactions", &trade).error(409, "cell_conflict");
    assert_eq!([&error["write"], &error["index"], &error["found"]], [&json!(1), &json!(0), &json!(40)]);
    let other = json!({"writes": [add("a", 1), add("b", 1)]});
    api.post_with("transactions", &["Idempotency-Key: t"], other).error(422, "idempotency_key_conflict");

    let read = api.post("read", json!({"player_ids": ["b", "nobody", "a"]})).ok();
    let states = [0, 1, 2].map(|index| read["players"][index]["state"].clone());
    assert_eq!(states, [json!({"f": {"gold": 60}}), json!({}), json!({"f": {"gold": 40}})]);
    assert_eq!(api.events().len(), 2);

    api.galoo(&["invariant", "set", "g", "money", "--cell", "f:gold", "--conserved"]);
    let error = api.post("transactions", json!({"writes": [add("a", 1)]})).error(409, "invariant_violated");
    assert_eq!(error["invariant"], "money");
    api.post("transactions", json!({"writes": [add("a", 1)], "source": true})).ok();
}

#[test]
fn leaderboards_rank_players() {
    let api = Api::start("");
    api.galoo(&["leaderboard", "create", "g", "rich", "--cell", "f:gold"]);
    api.post("transactions", json!({"writes": [add("a", 10), add("b", 30), add("c", 20)]})).ok();
    let ranks = |board: Value| -> Value {
        let entries = board["entries"].as_array().expect("entries").iter();
        entries.map(|entry| json!([entry["rank"], entry["player_id"], entry["score"]])).collect()
    };
    assert_eq!(ranks(api.get("leaderboards/rich/top?limit=1&offset=1").ok()), json!([[2, "c", 20]]));
    assert_eq!(ranks(api.get("leaderboards/rich/players/a?before=1").ok()), json!([[2, "c", 20], [3, "a", 10]]));
    assert_eq!(ranks(api.get("leaderboards/rich/players/nobody").ok()), json!([]));
    let among = api.post("leaderboards/rich/query", json!({"among": ["a", "c"]})).ok();
    assert_eq!(ranks(among), json!([[1, "c", 20], [2, "a", 10]]));
    assert_eq!(ranks(api.post("leaderboards/rich/query", json!({"among": []})).ok()), json!([]));
    api.post("leaderboards/rich/query", json!({"top": {}, "among": ["a"]})).error(400, "invalid_argument");
    api.get("leaderboards/other/top").error(404, "not_found");
}
