//! API keys, the ingest listener and the AWS Game Analytics Pipeline routes.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
};

use serde_json::{Value, json};

use super::{
    Nodes, WAIT_MAX, galoo,
    support::{self, done},
    wait_until,
};

/// Sends a request and returns the raw response. Each line of `headers` ends with CRLF.
fn send(addr: SocketAddr, route: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(addr).expect("connects");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("sets a timeout");
    let head = format!("Host: {addr}\r\nConnection: close\r\nContent-Type: application/json\r\n{headers}");
    // One write, so that an early response cannot reset the connection before the body is sent.
    let request = format!("{route} HTTP/1.1\r\n{head}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).expect("sends");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("receives");
    response
}

/// Returns the status code and JSON body of a request, such as `POST /applications`. An empty key is not sent.
fn call(addr: SocketAddr, route: &str, key: &str, body: &Value) -> (u16, Value) {
    let headers = if key.is_empty() { String::new() } else { format!("Authorization: {key}\r\n") };
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = send(addr, route, &headers, &body);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head[9..12].parse().expect("a status code"), serde_json::from_str(body).unwrap_or_default())
}

fn formed(count: usize) -> Nodes {
    let Nodes { cluster, dir } = Nodes::new(count);
    let mut nodes = Nodes { cluster: cluster.with_ingest().expect("free ports"), dir };
    done(nodes.form());
    nodes
}

fn ingest(nodes: &Nodes, node: usize) -> SocketAddr {
    nodes.nodes()[node].ingest.expect("an ingest listener")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

/// Creates a key and returns its id and secret.
fn create_key(addr: &str, game: &str, scope: &str) -> (String, String) {
    let created = galoo(&["key", "create", game, "--scope", scope, "--addr", addr]).expect("a key");
    (text(&created["id"]), text(&created["key"]))
}

/// Appends an event to the game `g` and returns the status code.
fn append(addr: SocketAddr, key: &str) -> u16 {
    call(addr, "POST /v1/games/g/events", key, &json!({"player_id": "ann", "event_type": "login"})).0
}

fn pipeline_event(number: u32, data: &Value) -> Value {
    json!({
        "event_id": format!("{number:08x}-7a44-4d19-9c60-0b5e2d71a8f3"),
        "event_type": "level_started",
        "event_name": "level_started",
        "event_timestamp": 1_740_823_200,
        "event_data": data,
    })
}

#[test]
fn a_key_works_on_every_node_until_it_is_withdrawn() {
    let nodes = formed(3);
    let addr = nodes.grpc(0);
    let run = |arguments: &[&str]| galoo(&[arguments, &["--addr", addr.as_str()]].concat());
    let everywhere = |key: &str| [0, 1, 2].map(|node| append(ingest(&nodes, node), key));
    run(&["game", "create", "g", "--shards", "1"]).expect("a game");
    let (id, key) = create_key(&addr, "g", "ingest");
    assert_eq!(everywhere(&key), [200; 3]);
    let listed = run(&["key", "list", "g"]).expect("a list");
    assert!(listed[0]["id"] == id && listed[0]["scope"] == "ingest" && !listed.to_string().contains(&key), "{listed}");

    run(&["key", "disable", "g", &id]).expect("disables");
    wait_until("the key is disabled", || (everywhere(&key) == [403; 3]).then_some(()));
    run(&["key", "enable", "g", &id]).expect("enables");
    assert_eq!(everywhere(&key), [200; 3]);
    run(&["key", "revoke", "g", &id]).expect("revokes");
    wait_until("the key is revoked", || (everywhere(&key) == [403; 3]).then_some(()));
    assert_eq!(run(&["key", "enable", "g", &id]).expect_err("is unknown").0, Some(3));

    let (_, key) = create_key(&addr, "g", "backend");
    run(&["game", "drop", "g"]).expect("drops");
    run(&["game", "create", "g", "--shards", "1"]).expect("a game");
    assert_eq!(append(ingest(&nodes, 0), &key), 403, "a key is dropped with its game");
}

#[test]
#[ignore = "full tier: waits ten seconds for a node to distrust its keys"]
fn a_node_without_a_quorum_stops_accepting_keys() {
    let mut nodes = formed(3);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &nodes.grpc(0)]).expect("a game");
    let (_, key) = create_key(&nodes.grpc(0), "g", "ingest");
    // An empty batch gets 400 once the key is accepted, and needs no shard.
    let addr = ingest(&nodes, 0);
    let probe = || call(addr, "POST /applications/g/events", &key, &json!({"events": []})).0;
    assert_eq!(probe(), 400);
    done(nodes.kill(&[1, 2]));
    wait_until("the node distrusts its keys", || (probe() == 503).then_some(()));
    done(nodes.start_again(&[1, 2]));
    wait_until("the key works again", || (probe() == 400).then_some(()));
}

#[test]
fn the_ingest_listener_only_appends_with_a_key() {
    let nodes = formed(1);
    let (addr, ingest) = (nodes.grpc(0), ingest(&nodes, 0));
    for game in ["g", "other"] {
        galoo(&["game", "create", game, "--shards", "1", "--addr", &addr]).expect("a game");
    }
    let (backend, foreign) = (create_key(&addr, "g", "backend").1, create_key(&addr, "other", "ingest").1);
    let (bearer, unknown) = (format!("Bearer {backend}"), format!("gk_{}", "0".repeat(64)));
    let batch = json!({"events": [pipeline_event(1, &json!({}))]});
    for (key, native, aws) in [
        ("", 401, 403),
        ("wrong", 403, 403),
        (unknown.as_str(), 403, 403),
        (foreign.as_str(), 403, 403),
        (bearer.as_str(), 200, 200),
    ] {
        assert_eq!((append(ingest, key), call(ingest, "POST /applications/g/events", key, &batch).0), (native, aws));
    }
    assert_eq!(nodes.events(0, "g").as_deref(), Ok("2"));
    for route in [
        "GET /metrics",
        "GET /readyz",
        "GET /v1/games/g/events",
        "GET /v1/games/g/players/ann",
        "POST /v1/games/g/sql",
        "POST /v1/games/g/transactions",
        "GET /games/g/rollups/r/live",
        "GET /applications",
        "POST /live/applications/g/authorizations",
    ] {
        assert!(matches!(call(ingest, route, &backend, &Value::Null).0, 404 | 405), "{route}");
    }
    assert_eq!(call(ingest, "GET /healthz", "", &Value::Null).0, 200);
    for path in ["/v1/games/g/events", "/live/applications/g/events"] {
        let headers = "Origin: https://game.example\r\nAccess-Control-Request-Method: POST\r\n";
        let response = send(ingest, &format!("OPTIONS {path}"), headers, "").to_lowercase();
        assert!(response.starts_with("http/1.1 20") && response.contains("access-control-allow-origin"), "{response}");
    }
}

#[test]
fn a_pipeline_client_manages_an_application_and_sends_events() {
    let nodes = formed(1);
    let (http, ingest) = (nodes.nodes()[0].http, ingest(&nodes, 0));
    let manage = |route: &str, body: Value| call(http, route, "AWS4-HMAC-SHA256 Signature=00", &body);
    assert_eq!(manage("POST /applications", json!({})).1["error"], "InvalidParameterException");
    let from_page = send(http, "POST /applications", "Origin: https://page.example\r\n", r#"{"Name":"x"}"#);
    assert!(from_page.starts_with("HTTP/1.1 403"), "{from_page}");
    let (_, application) = manage("POST /live/applications", json!({"Name": "Arena", "PlayerPath": "who.id"}));
    let id = text(&application["ApplicationId"]);
    let path = format!("/applications/{id}");
    assert_eq!(manage(&format!("GET {path}"), Value::Null).1, application);
    assert_eq!(manage("GET /applications", Value::Null).1, json!({"Applications": [application], "Count": 1}));

    let (_, created) = manage(&format!("POST {path}/authorizations"), json!({"Name": "clients"}));
    let (key, key_path) =
        (text(&created["ApiKeyValue"]), format!("{path}/authorizations/{}", text(&created["ApiKeyId"])));
    create_key(&nodes.grpc(0), &id, "backend");
    let (_, listed) = manage(&format!("GET {path}/authorizations"), Value::Null);
    assert!(listed["Count"] == 1 && !listed.to_string().contains(&key), "{listed}");
    assert_eq!(call(http, &format!("DELETE {path}"), &key, &Value::Null).0, 403);

    let post = |events: &[Value]| call(ingest, &format!("POST /live{path}/events"), &key, &json!({"events": events}));
    let mut events: Vec<Value> = (1..20).map(|number| pipeline_event(number, &json!({"level_id": "1"}))).collect();
    events.push(pipeline_event(0, &json!({"level_id": "2", "who": {"id": "ann"}})));
    let stored = json!({"Total": 20, "FailedRecordCount": 0, "Events": vec![json!({"Result": "Ok"}); 20]});
    for _attempt in 0..2 {
        assert_eq!(post(&events), (200, stored.clone()));
    }
    let (status, error) = post(&[pipeline_event(99, &json!({})), json!({"event_id": "x"})]);
    assert!(status == 400 && error["error"] == "BadRequest", "{error}");
    assert_eq!(nodes.events(0, &id).as_deref(), Ok("20"));
    let query = "SELECT json_extract_scalar(event_data, '$.level_id'), level_id, application_id FROM events \
                 WHERE player_id = 'ann'";
    let row = ["2", "2", id.as_str()].map(|cell| Some(cell.to_owned())).to_vec();
    assert_eq!(support::psql(nodes.pg(0), &id, query), Ok(vec![row]));

    for (enabled, status) in [(false, 403), (true, 200)] {
        assert_eq!(manage(&format!("PUT {key_path}"), json!({"Enabled": enabled})).1["Enabled"], enabled);
        assert_eq!(post(&events).0, status);
    }
    assert_eq!(manage(&format!("DELETE {path}"), Value::Null).0, 200);
    assert_eq!(post(&events).1["error"], "AccessDenied");
    for gone in [&path, &key_path] {
        assert_eq!(manage(&format!("GET {gone}"), Value::Null).0, 404);
    }
    assert_eq!(nodes.events(0, &id).as_deref(), Ok("20"), "the events remain");

    assert_eq!(manage(&format!("PUT {path}"), json!({"Name": "Again"})).1["ApplicationName"], "Again");
    let (_, created) = manage(&format!("POST {path}/authorizations"), json!({"Name": "clients"}));
    let key_path = format!("{path}/authorizations/{}", text(&created["ApiKeyId"]));
    for (method, status) in [("GET", 200), ("DELETE", 200), ("DELETE", 200), ("GET", 404)] {
        assert_eq!(manage(&format!("{method} {key_path}"), Value::Null).0, status, "{method}");
    }
}
