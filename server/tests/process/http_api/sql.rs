//! SQL over HTTP: types, parameters, writes, limits and cancellation.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Api, RESPONSE_TIMEOUT, Response};

fn run(api: &Api, query: &str, parameters: Value) -> Response {
    api.post("sql", json!({"query": query, "parameters": parameters}))
}

#[test]
fn results_have_postgres_types_and_json_values() {
    let api = Api::start("");
    for (expression, kind, text) in [
        ("9007199254740993", "bigint", "9007199254740993"),
        ("true", "boolean", "true"),
        ("2::float8", "double precision", "2.0"),
        ("'NaN'::float8", "double precision", r#"{"$float":"NaN"}"#),
        ("'12345678901234567890.125'::numeric(30, 3)", "numeric", "12345678901234567890.125"),
        ("NULL::text", "text", "null"),
        ("'[1]'::jsonb", "jsonb", "[1]"),
        ("'[1]'::text", "text", r#""[1]""#),
        ("'2024-01-02 03:04:05.5+01'::timestamptz", "timestamp with time zone", r#""2024-01-02T02:04:05.5Z""#),
        ("'2024-01-02 03:04:05'::timestamp", "timestamp without time zone", r#""2024-01-02T03:04:05""#),
        ("'2024-01-02'::date", "date", r#""2024-01-02""#),
        ("'{1,NULL}'::bigint[]", "bigint[]", "[1,null]"),
    ] {
        let expected = format!(r#"{{"columns":[{{"name":"v","type":"{kind}"}}],"rows":[[{text}]]}}"#);
        assert_eq!(run(&api, &format!("SELECT {expression} AS v"), json!([])).text, expected);
    }
}

#[test]
fn statements_take_parameters_and_commit() {
    let api = Api::start("[query]\nrows_max = 2");
    let insert = "INSERT INTO events (player_id, event_type, event_time) VALUES ($1, 'e', $2)";
    for (player, time) in [("a", "2024-01-01T00:00:00Z"), ("b", "2024-01-03T00:00:00Z"), ("c", "2024-01-04T00:00:00Z")]
    {
        assert_eq!(run(&api, insert, json!([player, time])).ok(), json!({"columns": [], "rows": []}));
    }
    let query = "SELECT player_id FROM events WHERE event_time > $1 AND player_id = ANY($2)";
    assert_eq!(run(&api, query, json!(["2024-01-02", ["a", "b"]])).ok()["rows"], json!([["b"]]));
    let values = json!([1.5, 9_007_199_254_740_993_i64, true, null, "x"]);
    assert_eq!(run(&api, "SELECT $1, $2, $3, $4, $5", values.clone()).ok()["rows"][0], values);

    for (query, sqlstate) in [
        ("SELEC", "42601"),
        ("SELECT 1; SELECT 2", "42601"),
        ("SELECT * FROM missing", "42P01"),
        ("SELECT $1", "42P02"),
        ("BEGIN", "0A000"),
        ("SELECT player_id FROM events", "54000"),
        ("SELECT repeat(player_id, 17000000), repeat(event_type, 17000000) FROM events LIMIT 2", "54000"),
    ] {
        assert_eq!(run(&api, query, json!([])).error(400, "sql_error")["sqlstate"], sqlstate, "{query}");
    }
    api.post("/v1/games/other/sql", json!({"query": "SELECT 1"})).error(404, "not_found");
}

#[test]
fn closing_the_connection_cancels_the_statement() {
    let api = Api::start("");
    let wait_for = |count: u64| {
        let (query, deadline) =
            ("SELECT count(*) FROM galoo.queries WHERE query LIKE $1", Instant::now() + RESPONSE_TIMEOUT);
        while run(&api, query, json!(["%generate_series%"])).ok()["rows"][0][0] != count {
            assert!(Instant::now() < deadline, "the node never ran {count} such statements");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let endless = json!({"query": "SELECT max(n % 7) FROM generate_series(1, 1000000000000) AS t(n)"});
    let connection = api.open("POST", "sql", &[], endless.to_string().as_bytes());
    wait_for(1);
    drop(connection);
    wait_for(0);
}
