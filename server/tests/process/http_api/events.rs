//! Appends, scans, the event stream, and the errors that all routes share.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use super::Api;

fn event(player: &str, number: u64) -> Value {
    json!({"player_id": player, "event_type": "e", "event_time_ms": 1_000 + number, "properties": {"n": number}})
}

fn batch(numbers: std::ops::Range<u64>) -> Value {
    numbers.map(|number| event(&format!("p{}", number % 16), number)).collect()
}

fn numbers(events: &[Value]) -> Vec<u64> {
    events.iter().map(|event| event["properties"]["n"].as_u64().expect("a number")).collect()
}

fn sorted(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable();
    numbers
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("compresses");
    encoder.finish().expect("compresses")
}

#[test]
fn every_body_format_stores_its_valid_events_once() {
    let api = Api::start("");
    assert_eq!(api.post("events", event("a", 0)).ok()["stored"], 1);
    assert_eq!(api.post("events", json!({"events": batch(1..3)})).ok()["stored"], 2);
    assert_eq!(api.post("events", "[]").ok()["results"], json!([]));
    let lines = format!("{}\r\n\nnot json\n{}", event("a", 3), event("b", 4));
    let headers = ["Content-Type: application/x-ndjson", "Content-Encoding: gzip"];
    let response = api.send("POST", "events", &headers, &gzip(lines.as_bytes())).ok();
    assert_eq!((&response["stored"], &response["results"][1]["status"]), (&json!(2), &json!("error")));

    // The events have no time, so a retry is recognized only if the node's default time is not part of its content.
    let mixed = json!([
        {"player_id": 7, "event_type": "e", "properties": {"n": 5}},
        {"player_id": "", "event_type": "e"},
        {"player_id": "a", "event_type": "e", "typo": 1},
        {"player_id": "a", "event_type": "e", "properties": [1]},
        {"player_id": "b", "event_type": "e", "properties": {"n": 6}},
    ]);
    for is_repeat in [false, true] {
        let response = api.post_with("events", &["Idempotency-Key: k"], &mixed).ok();
        let statuses = [0, 1, 2, 3, 4].map(|index| response["results"][index]["status"].clone());
        assert_eq!(statuses, ["ok", "error", "error", "error", "ok"]);
        assert_eq!((&response["failed"], &response["duplicate"]), (&json!(3), &json!(is_repeat)));
    }
    api.post_with("events", &["Idempotency-Key: k"], event("7", 9)).error(422, "idempotency_key_conflict");
    assert_eq!(sorted(numbers(&api.events())), [0, 1, 2, 3, 4, 5, 6]);
    assert!(api.get("players/7/events").ok()["events"][0]["event_time_ms"].as_i64() > Some(1_600_000_000_000));

    api.post("events", r#"{"player_id":"a/b é","event_type":"e","properties":{"id":9007199254740993}}"#).ok();
    assert!(api.get("players/a%2Fb%20%C3%A9/events").text.contains("9007199254740993"));
    let metric = r#"galoo_http_requests_total{listener="http",route="append",status="422"} 1"#;
    assert!(api.get("/metrics").text.contains(metric));
}

#[test]
fn a_time_of_zero_is_refused() {
    let api = Api::start("");
    let timed = |player: &str, time: Value| json!({"player_id": player, "event_type": "e", "event_time_ms": time});
    let events = json!([{}, timed("", json!(0)), timed("a", json!(0)), timed("b", Value::Null), timed("c", json!(1))]);
    let response = api.post("events", events).ok();
    let results = &response["results"];
    assert_eq!([0, 1, 2, 3, 4].map(|index| results[index]["status"] == "ok"), [false, false, false, true, true]);
    assert!(results[2].to_string().contains("event_time_ms is 0"), "{results}");
    assert_eq!(api.get("players/a/events").ok()["events"], json!([]));
    assert!(api.get("players/b/events").ok()["events"][0]["event_time_ms"].as_i64() > Some(1_600_000_000_000));
    api.post("events", timed("d", json!(0))).error(400, "invalid_argument");
}

#[test]
fn invalid_requests_get_json_errors_and_store_nothing() {
    let api = Api::start("");
    let deep = "[".repeat(100_000);
    for body in ["", "7", "{", r#"{"player_id":"","event_type":"e"}"#, r#"{"events":[],"more":1}"#, deep.as_str()] {
        assert_eq!(api.post("events", body).error(400, "invalid_argument")["retryable"], false);
    }
    for query in ["limit=0", "limit=10001", "limit=1&limit=2", "typo=1", "cursor=AAAA", "from_ms=x"] {
        api.get(&format!("events?{query}")).error(400, "invalid_argument");
    }
    api.get("events/stream?cursor=x").error(400, "invalid_argument");
    api.get("players/%FF").error(400, "invalid_argument");
    api.post_with("events", &["Idempotency-Key: a b"], event("a", 0)).error(400, "invalid_argument");
    api.post_with("events", &["Content-Encoding: gzip"], event("a", 0)).error(400, "invalid_argument");
    api.post("/v1/games/other/events", event("a", 0)).error(404, "not_found");
    api.get("nothing").error(404, "not_found");
    api.get("transactions").error(405, "method_not_allowed");
    for header in ["Content-Type: text/csv", "Content-Encoding: br"] {
        api.post_with("events", &[header], event("a", 0)).error(415, "unsupported_media_type");
    }

    let spaces = vec![b' '; (8 << 20) + 1];
    api.send("POST", "events", &[], &spaces).error(413, "too_large");
    api.send("POST", "events", &["Content-Encoding: gzip"], &gzip(&spaces)).error(413, "too_large");
    api.post("events", batch(0..10_001)).error(413, "too_large");
    let large = json!({"player_id": "a", "event_type": "e", "properties": {"text": "x".repeat(900_000)}});
    api.post("events", Value::Array(vec![large; 5])).error(413, "too_large");
    assert!(api.events().is_empty());
    assert!(api.get("/v1/openapi.json").ok()["openapi"].is_string());
}

#[test]
fn scans_filter_and_page() {
    let api = Api::start("");
    api.post("events", batch(0..2_500)).ok();
    let (mut found, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let page = api.post("scan", json!({"limit": 1_100, "cursor": cursor})).ok();
        let events = page["events"].as_array().expect("events");
        assert!(events.len() <= 1_100);
        found.extend(numbers(events));
        cursor = page["cursor"].clone();
        if cursor.is_null() {
            break;
        }
    }
    assert!(sorted(found).into_iter().eq(0..2_500));

    let scanned = |page: Value| numbers(page["events"].as_array().expect("events"));
    assert_eq!(scanned(api.get("players/p1/events?to_ms=1040&newest_first&type=e&type=f").ok()), [33, 17, 1]);
    assert!(scanned(api.get("events?type=f").ok()).is_empty());
    let conditions =
        json!([{"property": "n", "op": "in", "value": [3, 4, 5]}, {"property": "n", "op": "gt", "value": 3}]);
    assert_eq!(sorted(scanned(api.post("scan", json!({"where": conditions})).ok())), [4, 5]);
    let projected = api.post("scan", json!({"player_id": "p1", "properties": ["other"], "limit": 1})).ok();
    assert_eq!(projected["events"][0]["properties"], json!({}));
}

/// Reads messages until they have at least `count` events. Returns the events' numbers and the last id.
fn receive(stream: &mut BufReader<TcpStream>, count: usize) -> (Vec<u64>, String) {
    let (mut found, mut id) = (Vec::new(), String::new());
    for line in stream.lines() {
        let line = line.expect("a line");
        if let Some(text) = line.strip_prefix("id: ") {
            text.clone_into(&mut id);
        } else if let Some(text) = line.strip_prefix("data: ") {
            let data: Value = serde_json::from_str(text).expect("one line of JSON");
            assert!(data["error"].is_null(), "{data}");
            found.extend(data["events"].as_array().map(|events| numbers(events)).unwrap_or_default());
            if found.len() >= count {
                return (sorted(found), id);
            }
        }
    }
    panic!("the stream ended after {found:?}");
}

#[test]
fn a_stream_resumes_across_a_split_without_gaps_or_repeats() {
    let api = Api::start("");
    api.post("events", batch(0..40)).ok();
    let mut stream = api.open("GET", "events/stream", &[], b"");
    assert!(receive(&mut stream, 0).0.is_empty());
    api.post("events", format!("{:#}", batch(40..80))).ok();
    let (found, id) = receive(&mut stream, 40);
    assert!(found.into_iter().eq(40..80));
    drop(stream);

    api.post("events", batch(80..120)).ok();
    api.galoo(&["shard", "split", &format!("s{}", api.events()[0]["shard"])]);
    api.post("events", batch(120..160)).ok();
    let header = format!("Last-Event-ID: {id}");
    let (found, id) = receive(&mut api.open("GET", "events/stream?from=start", &[&header], b""), 80);
    assert!(found.into_iter().eq(80..160));
    api.post("events", batch(160..200)).ok();
    let (found, _) = receive(&mut api.open("GET", &format!("events/stream?cursor={id}"), &[], b""), 40);
    assert!(found.into_iter().eq(160..200));

    let mut stream = api.open("GET", "events/stream?from=start", &[], b"");
    assert!(receive(&mut stream, 200).0.into_iter().eq(0..200));
    assert!(api.server.stop().success());
    assert!(stream.lines().any(|line| line.expect("a line") == "event: failed"));
}
