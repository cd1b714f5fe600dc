//! Common mistakes of clients get an error that names the fix, and never a different result.

use serde_json::json;

use super::Api;
use crate::support;

const EVENT: &str = r#"{"player_id":"a","event_type":"e"}"#;
const NDJSON: &str = "Content-Type: application/x-ndjson";

#[test]
fn a_mislabelled_or_misaddressed_body_fails_as_a_whole() {
    let api = Api::start("");
    let utf16: Vec<u8> = EVENT.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (path, header, body, words) in [
        ("events", NDJSON, vec![0x1f, 0x8b, 8, b'\n', 0], "Content-Encoding: gzip"),
        ("events", NDJSON, utf16, "UTF-16"),
        ("events", NDJSON, format!("[\n{EVENT},\n{EVENT}\n]").into_bytes(), "application/json"),
        ("events", "Content-Type: text/plain", format!("{EVENT}\r\n{EVENT}").into_bytes(), "application/x-ndjson"),
        ("events?idempotency_key=k", NDJSON, EVENT.as_bytes().to_vec(), "unknown query parameter"),
        ("scan?player_id=a", "Content-Type: application/json", b"{}".to_vec(), "unknown query parameter"),
    ] {
        let error = api.send("POST", path, &[header], &body).error(400, "invalid_argument");
        assert!(error["message"].as_str().is_some_and(|message| message.contains(words)), "{error}");
    }
    assert!(api.events().is_empty());
    assert_eq!(api.post_with("events", &["Content-Type: application/jsonl"], EVENT).ok()["stored"], 1);
}

#[test]
fn the_pipeline_routes_skip_a_byte_order_mark() {
    let api = Api::start("");
    api.send("PUT", "/applications/g", &[], "\u{feff}{\"Name\":\"n\"}".as_bytes()).ok();
    let created = api.post("/applications/g/authorizations", json!({"Name": "n"})).ok();
    let key = format!("Authorization: {}", created["ApiKeyValue"].as_str().expect("a key"));
    let id = "3f2b8c1e-7a44-4d19-9c60-0b5e2d71a8f3";
    let body = json!({"events": [{"event_id": id, "event_type": "e", "event_name": "e", "event_timestamp": 1}]});
    assert_eq!(api.post_with("/applications/g/events", &[key.as_str()], format!("\u{feff}{body}")).ok()["Total"], 1);
}

#[test]
fn an_indented_event_is_printed_on_one_line() {
    let api = Api::start("");
    api.post("events", format!("{:#}", json!({"player_id": "a", "event_type": "e", "properties": {"n": [1]}}))).ok();
    let addr = api.server.grpc().to_string();
    let output = support::done(support::binary().run(&["scan", "--game", "g", "--json", "--addr", addr.as_str()]));
    assert_eq!(output.lines().count(), 1, "{output}");
}
