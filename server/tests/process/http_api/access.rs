//! API keys, SQL logins and requests from web pages.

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

/// Creates a key and returns its header.
fn key(api: &Api, game: &str, scope: &str) -> String {
    let created = api.galoo(&["key", "create", game, "--scope", scope]);
    format!("Authorization: Bearer {}", created["key"].as_str().expect("a key"))
}

#[test]
fn a_page_needs_the_allowed_origin_or_a_key() {
    let api = Api::start(r#"http_allow_origin = "https://good.example""#);
    let (plain, foreign) = ("Content-Type: text/plain;charset=UTF-8", "Origin: https://other.example");
    for (path, body) in WRITES {
        api.post_with(path, &[plain, foreign], body).error(403, "permission_denied");
    }
    assert!(api.events().is_empty());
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
        for path in ["scan", "read", "players/a/mutate", "transactions", "leaderboards/l/query", "sql"] {
            api.post_with(path, &[header], "{}").error(403, "permission_denied");
        }
    }
    api.post_with("events", &[&foreign], EVENT).error(403, "permission_denied");
    api.post_with("events", &[&ingest], EVENT).ok();
    api.post_with("events", &[&ingest.replace("Bearer ", "")], EVENT).ok();
    assert_eq!(api.events().len(), 2);
}

#[test]
fn sql_needs_credentials_once_a_user_exists() {
    let api = Api::start("");
    api.post("sql", r#"{"query":"CREATE USER ann PASSWORD 'secret'"}"#).ok();
    api.post("sql", QUERY).error(401, "unauthenticated");
    // ann:secret, ann:wrong and bob:secret
    api.post_with("sql", &["Authorization: Basic YW5uOnNlY3JldA=="], QUERY).ok();
    for header in ["Authorization: Basic YW5uOndyb25n", "Authorization: Basic Ym9iOnNlY3JldA=="] {
        api.post_with("sql", &[header], QUERY).error(403, "permission_denied");
    }
    let backend = key(&api, "g", "backend");
    api.post_with("sql", &[&backend], QUERY).ok();
    api.post_with("sql", &[&backend], r#"{"query":"DROP USER ann"}"#).error(403, "permission_denied");
}
