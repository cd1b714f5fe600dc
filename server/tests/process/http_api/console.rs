//! The routes that the console adds: its files, same-origin requests and gRPC-Web.

use std::io::Read;

use galoo_proto::admin::ActivityResponse;
use prost::Message;
use serde_json::json;

use super::Api;

const STATUS: &str = "galoo.admin.v1.Admin/Status";

/// Calls a method with an empty request. Returns the response message, or the gRPC status code.
fn call(api: &Api, method: &str, headers: &[&str]) -> Result<Vec<u8>, u32> {
    let (headers, mut all) = ([headers, &["Content-Type: application/grpc-web+proto"]].concat(), Vec::new());
    api.open("POST", &format!("/v1/rpc/{method}"), &headers, &[0; 5]).read_to_end(&mut all).expect("a response");
    let text = String::from_utf8_lossy(&all);
    let status = text.rsplit_once("grpc-status:").and_then(|(_, rest)| rest.lines().next()?.trim().parse().ok());
    match status.unwrap_or_else(|| panic!("no status: {text}")) {
        0 => {
            let frame = &all[text.find("\r\n\r\n").expect("headers") + 4..];
            Ok(frame[5..][..u32::from_be_bytes(frame[1..5].try_into().expect("a length")) as usize].to_vec())
        }
        code => Err(code),
    }
}

#[test]
fn files_have_a_security_policy_and_are_revalidated() {
    let api = Api::start("");
    for path in ["/", "/console/console.js", "/console/console.css", "/console/icon.svg"] {
        let head = api.get(path).head;
        assert!(head.contains(" 200 ") && head.contains("content-security-policy: default-src 'none'"), "{head}");
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("a tag");
        assert_eq!(api.send("GET", path, &[&format!("If-None-Match: {tag}")], b"").status, 304);
        assert_eq!(api.send("GET", path, &["If-None-Match: \"old\""], b"").status, 200);
    }
    api.get("/console/missing.js").error(404, "not_found");
}

#[test]
fn grpc_web_admits_only_the_nodes_own_pages_and_its_users() {
    let api = Api::start("");
    call(&api, STATUS, &["Host: localhost:7480", "Origin: http://localhost:7480"]).expect("the console's call");
    for headers in [
        &["Host: localhost:7480", "Origin: http://localhost:3000"][..],
        &["Host: localhost:7480", "Origin: null"],
        &["Host: rebound.example", "Origin: http://rebound.example"],
        &["Host: localhost", "Origin: http://localhost", "Sec-Fetch-Site: cross-site"],
    ] {
        assert_eq!(call(&api, STATUS, headers), Err(7), "{headers:?}");
    }
    for method in ["galoo.peer.v1.Peer/Identify", "arrow.flight.protocol.FlightService/ListActions"] {
        assert_eq!(call(&api, method, &["galoo-from: 2"]), Err(12), "{method}");
    }
    api.post(&format!("/v1/rpc/{STATUS}"), "{}").error(415, "unsupported_media_type");

    api.post("sql", json!({"query": "CREATE USER ann SUPERUSER PASSWORD 'secret'"})).ok();
    // ann:wrong and ann:secret
    for headers in [&["galoo-from: 2"], &["Authorization: Basic YW5uOndyb25n"]] {
        assert_eq!(call(&api, "galoo.admin.v1.Admin/SetUser", headers), Err(16));
    }
    call(&api, "galoo.access.v1.Access/WhoAmI", &["Authorization: Basic YW5uOnNlY3JldA=="]).expect("a user's call");
}

#[test]
fn activity_counts_each_operation_once() {
    let api = Api::start("");
    let player = |index: u32| if index.is_multiple_of(2) { "hot".to_owned() } else { index.to_string() };
    let events: Vec<_> = (0..4_000).map(|index| json!({"player_id": player(index), "event_type": "e"})).collect();
    api.post("events", json!(events)).ok();
    api.post("players/a/mutate", json!({"events": [{"event_type": "e"}]})).ok();
    api.post("read", json!({"player_ids": ["a", "b"]})).ok();
    let activity = call(&api, "galoo.admin.v1.Admin/Activity", &[]).expect("the activity");
    let ActivityResponse { shards, players, .. } = ActivityResponse::decode(&*activity).expect("decodes");
    assert_eq!(shards.iter().filter(|shard| shard.game == "g").flat_map(|shard| &shard.operations).sum::<u64>(), 4_003);
    // The estimate has a standard deviation of 173.
    assert!(players[0].player_id == "hot" && players[0].operations.abs_diff(2_000) < 1_200, "{players:?}");
}
