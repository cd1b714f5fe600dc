//! API keys, SQL logins and requests from web pages.

use std::io::BufRead;

use super::Api;

const EVENT: &str = r#"{"player_id":"a","event_type":"e"}"#;
const QUERY: &str = r#"{"query":"SELECT 1"}"#;
/// Requests that change state or run SQL.
const WRITES: [(&str, &str); 4] = [
    ("events", EVENT),
    ("players/a/mutate", r#"{"events":[{"event_type":"e"}]}"#),
    ("transactions", r#"{"writes":[{"player_id":"a","events":[{"event_type":"e"}]}]}"#),
    ("sql", QUERY),
];
/// Routes that read with GET, other than the event stream and leaderboards.
const READS: [&str; 3] = ["events", "players/a", "players/a/events"];
const ROLLUP: &str = r#"{"query":
    "CREATE ROLLUP r AS SELECT time_bucket('1 day', event_time) AS bucket, count(*) AS n FROM events GROUP BY 1"}"#;

/// Creates a key and returns its header.
fn key(api: &Api, game: &str, scope: &str) -> String {
    let created = api.galoo(&["key", "create", game, "--scope", scope]);
    format!("Authorization: Bearer {}", created["key"].as_str().expect("a key"))
}

/// Asserts that reads, writes and management requests with `header` are refused with a message that has `reason`.
fn assert_refused(api: &Api, header: &str, reason: &str) {
    let stored = api.events().len();
    let reads = READS.into_iter().chain(["leaderboards/l/top", "/applications"]).map(|path| ("GET", path, ""));
    let others = [("scan", "{}"), ("read", r#"{"player_ids":["a"]}"#), ("/live/applications", r#"{"Name":"n"}"#)];
    let posts = WRITES.into_iter().chain(others).map(|(path, body)| ("POST", path, body));
    for (method, path, body) in reads.chain(posts) {
        // Basic credentials are not a key, and only the SQL route verifies them.
        for headers in [vec![header], vec![header, "Authorization: Basic YTpi"]] {
            let response = api.send(method, path, &headers, body.as_bytes());
            assert!(response.status == 403 && response.text.contains(reason), "{path}: {}", response.text);
        }
    }
    assert!(stream_head(api, "events/stream", header).contains(" 403 "));
    assert_eq!(api.events().len(), stored);
}

/// Returns the status line and the headers of a response that may never end, in lower case.
fn stream_head(api: &Api, path: &str, header: &str) -> String {
    let lines = api.open("GET", path, &[header], b"").lines().map(|line| line.expect("a header"));
    lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n").to_ascii_lowercase()
}

#[test]
fn the_wildcard_origin_allows_only_live_rollups_and_requests_with_a_key() {
    let api = Api::start(r#"http_allow_origin = "*""#);
    let (page, allowed) = ("Origin: https://any.example", "access-control-allow-origin: *");
    for header in [page, "Origin: null", "Origin: *"] {
        assert_refused(&api, header, "http_allow_origin");
    }
    assert_refused(&api, "Sec-Fetch-Site: cross-site", "CORS");
    assert!(!api.get("events").head.contains(allowed));
    let backend = key(&api, "g", "backend");
    assert!(api.send("OPTIONS", "events", &[page], b"").head.contains(allowed));
    for (path, body) in WRITES {
        api.post_with(path, &[page, &backend], body).ok();
    }
    for path in READS {
        let response = api.send("GET", path, &[page, &backend], b"");
        assert!(response.status == 200 && response.head.contains(allowed), "{path}: {}", response.head);
        let head = response.head.to_lowercase();
        assert!(head.contains("expose-headers: retry-after, galoo-route, date") && head.contains("\ndate: "), "{head}");
    }
    api.post("sql", ROLLUP).ok();
    let head = stream_head(&api, "/games/g/rollups/r/live", page);
    assert!(head.contains(" 200 ") && head.contains(allowed), "{head}");
}

#[test]
fn a_loopback_listener_refuses_other_host_names_without_a_key() {
    let api = Api::start("");
    let rebound = "Host: rebound.example:7480";
    assert_refused(&api, rebound, "DNS rebinding");
    for host in ["Host: localhost:7480", "Host: 127.0.0.1:7480", "Host: [::1]:7480"] {
        api.post_with("events", &[host], EVENT).ok();
    }
    api.post_with("events", &[rebound, &key(&api, "g", "ingest")], EVENT).ok();
    api.post("sql", ROLLUP).ok();
    for (path, status) in [("/healthz", " 200 "), ("/metrics", " 403 "), ("/games/g/rollups/r/live", " 403 ")] {
        assert!(stream_head(&api, path, rebound).contains(status), "{path}");
    }
}

#[test]
fn a_page_needs_the_allowed_origin_or_a_key() {
    let api = Api::start(r#"http_allow_origin = "https://good.example""#);
    let (plain, foreign) = ("Content-Type: text/plain;charset=UTF-8", "Origin: https://other.example");
    for (path, body) in WRITES {
        api.post_with(path, &[plain, foreign], body).error(403, "permission_denied");
    }
    assert!(api.events().is_empty());
    assert_refused(&api, foreign, "http_allow_origin");
    for path in READS {
        api.send("GET", path, &["Origin: https://good.example", "Sec-Fetch-Site: cross-site"], b"").ok();
    }
    let backend = key(&api, "g", "backend");
    for (path, body) in WRITES {
        api.post_with(path, &[plain, "Origin: https://good.example"], body).ok();
        api.post_with(path, &[plain, foreign, &backend], body).ok();
    }
    let allowed = "access-control-allow-origin: https://good.example";
    let preflight = api.send("OPTIONS", "events", &["Access-Control-Request-Headers: authorization"], b"");
    assert_eq!(preflight.status, 204);
    assert!(preflight.head.contains(allowed) && preflight.head.contains("allow-headers: authorization"));
    assert!(api.get("nothing").head.contains(allowed));
    assert!(!api.get("/metrics").head.contains(allowed));
}

#[test]
fn a_key_has_only_its_own_rights() {
    let api = Api::start("");
    api.post_with("events", &["Origin: null"], EVENT).error(403, "permission_denied");
    api.galoo(&["game", "create", "other", "--shards", "1"]);
    let (ingest, foreign) = (key(&api, "g", "ingest"), key(&api, "other", "backend"));
    let reads =
        ["events", "events/stream", "players/a", "players/a/events", "leaderboards/l/top", "leaderboards/l/players/a"];
    for header in [ingest.as_str(), foreign.as_str(), "Authorization: wrong"] {
        for path in reads {
            api.send("GET", path, &[header], b"").error(403, "permission_denied");
        }
        for path in ["scan", "read", "players/a/mutate", "transactions", "leaderboards/l/query"] {
            api.post_with(path, &[header], "{}").error(403, "permission_denied");
        }
        api.post_with("sql", &[header], r#"{"query":"SELECT count(*) FROM events"}"#).error(403, "permission_denied");
    }
    api.post_with("events", &[&foreign], EVENT).error(403, "permission_denied");
    api.post_with("events", &[&ingest], EVENT).ok();
    api.post_with("events", &[&ingest.replace("Bearer ", "")], EVENT).ok();
    assert_eq!(api.events().len(), 2);
}

#[test]
fn sql_needs_credentials_once_a_user_exists() {
    let api = Api::start("");
    let backend = key(&api, "g", "backend");
    api.post("sql", r#"{"query":"CREATE USER ann SUPERUSER PASSWORD 'secret'"}"#).ok();
    api.post("sql", QUERY).error(401, "unauthenticated");
    // ann:secret, ann:wrong and bob:secret
    api.post_with("sql", &["Authorization: Basic YW5uOnNlY3JldA=="], QUERY).ok();
    for header in ["Authorization: Basic YW5uOndyb25n", "Authorization: Basic Ym9iOnNlY3JldA=="] {
        api.post_with("sql", &[header], QUERY).error(401, "unauthenticated");
    }
    api.post_with("sql", &[&backend], QUERY).ok();
    api.post_with("sql", &[&backend], r#"{"query":"DROP USER ann"}"#).error(403, "permission_denied");
}
