//! Statements that are very long, deeply nested or build huge values either work or fail with an error. None of them
//! ends the node.

use std::path::Path;

use futures::{TryStreamExt, stream};
use prost::Message;
use prost_types::Any;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tonic::{Code, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Endpoint};
use tonic_prost::ProstCodec;

use crate::support::{self, Server, done};

/// Starts a server with a game `g` that has one event, and connects to the game.
fn start(dir: &Path) -> (Server, Client) {
    let server = Server::start(&dir.join("data"), &[]);
    let addr = server.grpc().to_string();
    for arguments in [&["game", "create", "g"][..], &["append", "--game", "g", "ann", "login"]] {
        let output = support::galoo(&[arguments, &["--addr", &addr]].concat());
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let client = connect(&server, "g");
    (server, client)
}

fn connect(server: &Server, database: &str) -> Client {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(server.pg().port()).dbname(database).user("galoo");
    done(async {
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    })
}

/// Runs a statement with the simple protocol. Returns its first cell, `ok` if it has none, or its SQLSTATE.
fn outcome(client: &Client, sql: &str) -> String {
    let first_cell = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("null").to_owned()),
        _ => None,
    };
    match done(async { Ok(client.simple_query(sql).await) }) {
        Ok(messages) => messages.iter().find_map(first_cell).unwrap_or_else(|| "ok".to_owned()),
        Err(error) => error.code().map_or_else(|| error.to_string(), |code| code.code().to_owned()),
    }
}

#[track_caller]
fn expect(client: &Client, sql: &str, expected: &str) {
    assert_eq!(outcome(client, sql), expected, "{sql:.200}");
}

/// Joins the terms for 1 to `count` with `separator`.
fn chain(count: usize, separator: &str, term: impl Fn(usize) -> String) -> String {
    (1..=count).map(term).collect::<Vec<_>>().join(separator)
}

fn ones(count: usize) -> String {
    vec!["1"; count].join("+")
}

/// Returns a condition with `count` terms that holds for the player `ann`.
fn any_player(count: usize) -> String {
    format!("{} OR player_id = 'ann'", chain(count - 1, " OR ", |n| format!("player_id = 'p{n}'")))
}

/// Returns a `WITH` clause that defines `t0` as `first`, and `t1` to `t{count}` by `step` from the previous name.
fn with_chain(count: usize, first: &str, step: impl Fn(&str) -> String) -> String {
    let next = |n: usize| format!("t{n} AS ({})", step(&format!("t{}", n - 1)));
    format!("WITH t0 AS ({first}), {}", chain(count, ", ", next))
}

#[test]
fn chains_of_two_thousand_terms_work() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, client) = start(dir.path());
    expect(&client, &format!("SELECT {}", ones(2_000)), "2000");
    // sqlparser's own dialect doubles the parsing time with each level of calls.
    let calls = format!("SELECT {}-1{}", "abs(".repeat(40), ")".repeat(40));
    expect(&client, &format!("CREATE VIEW calls AS {calls} AS n"), "ok");
    expect(&client, &format!("{calls} * n FROM calls"), "1");
    let count = format!("SELECT count(*) FROM events WHERE {}", any_player(2_000));
    assert_eq!(done(async { Ok(client.query_one(count.as_str(), &[]).await?) }).get::<_, i64>(0), 1);
    assert_eq!(flight_update(&server, &count).expect("runs"), 0);
}

#[test]
#[ignore = "full tier: an unoptimized build plans each of these for seconds"]
fn statements_at_the_limits_work() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, client) = start(dir.path());
    expect(&client, &format!("SELECT {}", ones(4_097)), "4097");
    expect(&connect(&server, "postgres"), &format!("SELECT {} FROM pg_database LIMIT 1", ones(2_000)), "2000");
    expect(&client, &format!("SELECT {} FROM generate_series(1, 1) AS t(n)", vec!["n"; 2_000].join("+")), "2000");
    expect(&client, &format!("SELECT 1{}", "::int".repeat(127)), "1");
    expect(&client, &format!("SELECT count(*) FROM ({})", vec!["SELECT 1"; 1_001].join(" UNION ALL ")), "1001");
    let ctes = with_chain(200, "SELECT 0 AS n", |from| format!("SELECT n + 1 AS n FROM {from}"));
    expect(&client, &format!("{ctes} SELECT n FROM t200"), "200");
    let count = format!("SELECT count(*) AS n FROM events WHERE {}", any_player(2_000));
    expect(&client, &format!("EXPLAIN {count}"), "logical_plan");
    expect(&client, &format!("CREATE VIEW chosen AS {count}"), "ok");
    expect(&client, "SELECT n FROM chosen", "1");
    let copied = support::psql(server.pg().port(), "g", &format!("COPY ({count}) TO STDOUT"));
    assert_eq!(copied, Ok(vec![vec![Some("1".to_owned())]]));
}

#[test]
fn statements_beyond_the_limits_are_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, client) = start(dir.path());
    let nested = |open: &str, close: &str, count: usize| format!("{}1{}", open.repeat(count), close.repeat(count));
    let doubled = with_chain(40, "SELECT seq AS n FROM events", |from| format!("SELECT n + n AS n FROM {from}"));
    let copied = with_chain(40, "SELECT 1", |from| format!("SELECT * FROM {from} UNION ALL SELECT * FROM {from}"));
    let long = ones(20_000);
    for sql in [
        format!("SELECT {long}"),
        format!("SELECT {}", ones(100_000)),
        format!("SELECT {long} FROM pg_class"),
        format!("EXPLAIN SELECT {long}"),
        format!("COPY (SELECT {long}) TO STDOUT"),
        format!("CREATE VIEW v AS SELECT {long}"),
        format!("CREATE ROLLUP r AS SELECT count(*) FROM events WHERE seq = {long}"),
        format!("ALTER ROLLUP r ADD sum({long})"),
        format!("SELECT 1{}", "::int".repeat(5_000)),
        format!("SELECT 1{}", " IS NULL".repeat(5_000)),
        format!("SELECT NULL::int{}", "[]".repeat(5_000)),
        format!("SELECT NULL::{}int", "ARRAY<".repeat(5_000)),
        format!("SELECT {}'1 day'", "INTERVAL ".repeat(5_000)),
        format!("SELECT {}", nested("(", ")", 5_000)),
        format!("SELECT {}", nested("ARRAY[", "]", 5_000)),
        format!("SELECT {}", nested("(SELECT ", ")", 5_000)),
        format!("SELECT {}", nested("coalesce(", ", seq)", 30)) + " FROM events",
        format!("SELECT arrow_cast(NULL, '{}')", nested("List(", ")", 5_000)),
        vec!["SELECT 1, 2"; 5_000].join(" UNION "),
        format!("SELECT 1 FROM events{}", " JOIN events".repeat(5_000)),
        format!("SELECT 1 FROM {}", chain(1_000, ", ", |n| format!("events e{n}"))),
        format!("SELECT 1 FROM events GROUP BY CUBE ({})", chain(40, ", ", |n| format!("seq + {n}"))),
        format!("{doubled} SELECT n FROM t40 WHERE n > 0"),
        format!("{copied} SELECT * FROM t40"),
        "SELECT NULL::int[2000000000]".to_owned(),
    ] {
        expect(&client, &sql, "54001");
    }
    // The parser backtracks exponentially in these. It reports the syntax error if it found one before giving up.
    for sql in [
        format!("SELECT {}", nested("cast(", ")", 40)),
        format!("SELECT {}", nested("CASE WHEN true THEN ", "", 40)),
        format!("CREATE VIEW v AS SELECT {}", nested("floor(", " +)", 40)),
    ] {
        assert!(["54001", "42601"].contains(&outcome(&client, &sql).as_str()), "{sql}");
    }
    expect(&client, &format!("SELECT {} FROM pg_class", nested("abs(", ")", 40)), "54001");
    let prepared = done(async { Ok(client.prepare(&format!("SELECT {long}")).await) }).expect_err("too complex");
    assert_eq!(prepared.code().map(|code| code.code()), Some("54001"));
    let refused = flight_update(&server, &format!("SELECT {long}")).expect_err("too complex");
    assert!(refused.message().contains("54001"), "{refused}");
    // These are parsed without recursion, or with a limit of their own.
    expect(&client, "SELECT length((repeat('[', 100000) || repeat(']', 100000)) -> 0)", "54001");
    assert_eq!(outcome(&client, "SELECT 'a' ~ (repeat('(', 10000) || repeat(')', 10000))").len(), "XX000".len());
    expect(&client, "SELECT count(*) FROM events", "1");
}

/// The sizes are just above the limits, so that a node without the limits survives the test.
#[test]
#[ignore = "full tier: slow"]
fn huge_values_are_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, client) = start(dir.path());
    for value in [
        "repeat('x', 40000000)",
        "repeat(player_id, 20000000)",
        "lpad('x', 40000000)",
        "rpad(player_id, 40000000, 'y')",
        "replace(repeat('x', 10000), 'x', repeat('y', 4000))",
        "regexp_replace(repeat('x', 10000), 'x', repeat('y', 4000), 'g')",
        "concat(repeat('x', 20000000), repeat('y', 20000000))",
        "concat_ws(repeat('x', 10000000), 'a', 'b', 'c', 'd', 'e')",
        "format('%s%s', repeat('x', 20000000), repeat('y', 20000000))",
        "encode(repeat('x', 20000000), 'hex')",
        "array_repeat(1, 5000000)",
        "array_resize(ARRAY[1], 5000000)",
        "array_to_string(range(10000), repeat('x', 4000))",
        "range(5000000)",
        "generate_series(timestamp '2026-01-01', timestamp '2026-03-01', interval '1 second')",
        "arrow_cast(NULL, 'FixedSizeBinary(40000000)')",
        "player_id ~ repeat('x', 300000)",
    ] {
        expect(&client, &format!("SELECT {value} FROM events"), "54000");
    }
    for sql in [
        "SELECT * FROM generate_series(1, 1) WHERE length(repeat('x', 40000000)) > 0",
        "SELECT max(length(repeat('x', 1000000 + n))) FROM generate_series(1, 300) AS t(n)",
        "SELECT repeat('x', 1000000) FROM generate_series(1, 300)",
        "SELECT string_agg(repeat(n::text, 1000), '') OVER () FROM generate_series(1, 400) AS t(n)",
        "WITH RECURSIVE t AS (SELECT repeat('x', 5000000) AS s, 0 AS n UNION ALL SELECT s || s, n + 1 FROM t \
         WHERE n < 4) SELECT max(octet_length(s)) FROM t",
    ] {
        expect(&client, sql, "54000");
    }
    expect(&connect(&server, "postgres"), "SELECT length(repeat('x', 40000000))", "54000");
    expect(&client, "SELECT octet_length(repeat('x', 30000000))", "30000000");
}

/// One row with a 1 MB text `s`, an array `a` of 1 MB, and the key 0. The optimizer cannot treat them as constants.
const BIG: &str = "(SELECT repeat('x', 1000000 + n) AS s, range(125000 + n) AS a, n / 2 AS k \
                   FROM generate_series(1, 1) AS b(n) LIMIT 1) AS big";
/// 300 rows with the key 0.
const MANY: &str = "(SELECT v, v / 1000 AS k FROM generate_series(1, 300) AS t(v)) AS many";
/// 300 rows, of which only the first has a 1 MB text `s`.
const SPARSE: &str = "(SELECT v, repeat('x', 1 / v * 1000000) AS s FROM generate_series(1, 300) AS t(v)) AS sparse";

/// Each statement makes about 300 MB of copies, so that a node without the limits survives the test.
#[test]
#[ignore = "full tier: slow"]
fn copies_of_large_values_are_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let (_server, client) = start(dir.path());
    let subquery = format!("(SELECT s FROM {BIG})");
    let repeated = chain(300, ", ", |n| format!("s AS c{n}"));
    let branches = chain(300, ", ", |n| format!("CASE WHEN k < {n} THEN s END"));
    for sql in [
        format!("SELECT max(length(s) + v) FROM {BIG} CROSS JOIN {MANY}"),
        format!("SELECT max(length(s) + v) FROM {MANY} CROSS JOIN {BIG}"),
        format!("SELECT max(length(s::text) + v) FROM {BIG} JOIN {MANY} USING (k)"),
        format!("SELECT max(a[v]) FROM {MANY} LEFT JOIN {BIG} USING (k)"),
        format!("SELECT max(a[v]) FROM {BIG} FULL JOIN {MANY} ON big.k < v"),
        format!("SELECT max(length(s) + v) FROM (SELECT s, unnest(range(300)) AS v FROM {BIG})"),
        format!("SELECT max(length(f)) FROM (SELECT first_value(s) OVER (ORDER BY v) AS f FROM {SPARSE})"),
        format!("SELECT max(length(f)) FROM (SELECT max(s) OVER () AS f FROM {SPARSE})"),
        format!("SELECT max(length(f)) FROM (SELECT max(s) FILTER (WHERE v = 1) OVER () AS f FROM {SPARSE})"),
        format!("SELECT length(max({subquery}::text)) FROM {MANY}"),
        format!("SELECT length(max(c1)) FROM (SELECT DISTINCT {repeated} FROM {BIG})"),
        format!("SELECT k FROM {BIG} ORDER BY {branches}"),
        format!("SELECT max(s) FROM {BIG} GROUP BY CUBE ({}) LIMIT 1", chain(9, ", ", |n| format!("k + {n}"))),
        // The join returns 20 batches, and the filter collects them.
        "SELECT max(length(s)) FROM (SELECT repeat('x', 1000000 + (random() + v + w)::int) AS s \
         FROM generate_series(1, 20) AS t(v), generate_series(1, 15) AS u(w)) WHERE s <> ''"
            .to_owned(),
    ] {
        expect(&client, &sql, "54000");
    }
    expect(&client, &format!("SELECT 1{}", " ".repeat(2_000_000)), "54001");
    expect(&client, "SELECT count(*) FROM events", "1");
}

#[test]
fn large_values_can_be_joined_and_unnested() {
    let dir = tempfile::tempdir().expect("directory");
    let (_server, client) = start(dir.path());
    let collected = "(SELECT 'ann' AS name, array_agg(n) AS a FROM generate_series(1, 500000) AS t(n))";
    for (sql, expected) in [
        (format!("SELECT count(name || n) FROM (SELECT name, unnest(a) AS n FROM {collected})"), "500000"),
        (format!("SELECT sum(a[v]) FROM {BIG} CROSS JOIN generate_series(1, 10) AS t(v)"), "45"),
        // The large row has one match, on either side.
        (format!("SELECT max(length(s) + n) FROM {SPARSE} JOIN generate_series(1, 20000) AS u(n) ON n = v"), "1000001"),
        (format!("SELECT max(length(s) + n) FROM generate_series(1, 300) AS u(n) JOIN {SPARSE} ON n = v"), "1000001"),
        (format!("SELECT max(length(s)) FROM {BIG} WHERE k IN (SELECT k FROM {MANY})"), "1000001"),
        // The copies are compared but not returned.
        (format!("SELECT count(*) FROM {BIG} JOIN {MANY} ON array_has(a, v)"), "300"),
        (format!("SELECT max(length(f)) FROM (SELECT lag(s) OVER (ORDER BY v) AS f FROM {SPARSE})"), "1000000"),
    ] {
        expect(&client, &sql, expected);
    }
}

#[test]
#[ignore = "full tier: buffers 1 GiB of rows"]
fn window_functions_buffer_a_limited_number_of_rows() {
    let dir = tempfile::tempdir().expect("directory");
    let (_server, client) = start(dir.path());
    let rows = "generate_series(1, 30000000) AS t(n)";
    expect(&client, &format!("SELECT max(c) FROM (SELECT sum(n) OVER () AS c FROM {rows})"), "54000");
}

/// A Flight message of which only field 1 is needed: a query text, a statement handle or a nested message.
#[derive(Clone, PartialEq, Message)]
struct FirstField {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Action {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(bytes = "vec", tag = "2")]
    body: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct FlightDescriptor {
    /// 2 for a command.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    command: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct FlightData {
    #[prost(message, optional, tag = "1")]
    descriptor: Option<FlightDescriptor>,
    #[prost(bytes = "vec", tag = "1000")]
    body: Vec<u8>,
}

/// Encodes a Flight SQL command whose only field is `bytes`.
fn command(name: &str, bytes: Vec<u8>) -> Vec<u8> {
    let type_url = format!("type.googleapis.com/arrow.flight.protocol.sql.{name}");
    Any { type_url, value: FirstField { bytes }.encode_to_vec() }.encode_to_vec()
}

/// Calls a Flight method and returns field 1 of its first response.
fn flight<T: Message + Send + 'static>(
    server: &Server,
    path: &'static str,
    messages: Vec<T>,
) -> Result<Vec<u8>, Status> {
    done(async {
        let mut grpc = Grpc::new(Endpoint::from_shared(format!("http://{}", server.grpc()))?.connect().await?);
        grpc.ready().await?;
        let (request, path) = (Request::new(stream::iter(messages)), PathAndQuery::from_static(path));
        let first = match grpc.streaming(request, path, ProstCodec::<T, FirstField>::default()).await {
            Ok(response) => response.into_inner().try_next().await,
            Err(status) => Err(status),
        };
        Ok(first.map(|message| message.unwrap_or_default().bytes))
    })
}

/// Prepares a statement, and sends the command `name` for it, followed by `more`.
fn flight_put(server: &Server, sql: &str, name: &str, more: Vec<FlightData>) -> Result<Vec<u8>, Status> {
    let body = command("ActionCreatePreparedStatementRequest", sql.into());
    let action = Action { kind: "CreatePreparedStatement".to_owned(), body };
    let prepared = flight(server, "/arrow.flight.protocol.FlightService/DoAction", vec![action])?;
    let prepared = Any::decode(prepared.as_slice()).expect("a result");
    let handle = FirstField::decode(prepared.value.as_slice()).expect("a handle").bytes;
    let descriptor = Some(FlightDescriptor { kind: 2, command: command(name, handle) });
    let messages = [vec![FlightData { descriptor, body: Vec::new() }], more].concat();
    flight(server, "/arrow.flight.protocol.FlightService/DoPut", messages)
}

/// Runs a statement as a prepared update, as JDBC does for a statement without columns, and returns the update count.
fn flight_update(server: &Server, sql: &str) -> Result<i64, Status> {
    let result = flight_put(server, sql, "CommandPreparedStatementUpdate", Vec::new())?;
    // `DoPutUpdateResult` has the layout of protobuf's `Int64Value`.
    Ok(i64::decode(result.as_slice()).expect("a count"))
}

#[test]
fn flight_runs_prepared_updates() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, client) = start(dir.path());
    assert_eq!(flight_update(&server, "CREATE VIEW names AS SELECT player_id FROM events").expect("created"), 0);
    expect(&client, "SELECT * FROM names", "ann");
    assert_eq!(flight_update(&server, "DROP VIEW names").expect("dropped"), 0);
    assert_eq!(flight_update(&server, "DROP VIEW names").expect_err("it is gone").code(), Code::InvalidArgument);
}

#[test]
fn flight_limits_the_size_of_parameters() {
    let dir = tempfile::tempdir().expect("directory");
    let (server, _client) = start(dir.path());
    for name in ["CommandPreparedStatementQuery", "CommandPreparedStatementUpdate"] {
        let parameters = vec![FlightData { descriptor: None, body: vec![0; 1 << 20] }; 8];
        let refused = flight_put(&server, "SELECT 1", name, parameters).expect_err("too large");
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    }
}
