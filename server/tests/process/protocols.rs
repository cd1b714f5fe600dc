//! The node's protocols: gRPC (health, reflection, scans and the change stream), HTTP, and the Postgres protocol
//! through tokio-postgres and psql.

use std::{error::Error, fs, path::Path, pin::Pin};

use bytes::BytesMut;
use futures::{Stream, StreamExt, TryStreamExt};
use galoo_proto::{
    data::{AppendRequest, ScanGameRequest, ScanPlayerRequest, ScanResponse, ShardPosition, TailRequest},
    value::Event,
};
use tokio_postgres::{
    Client, NoTls, RowStream,
    types::{Format, IsNull, ToSql, Type},
};
use tonic::transport::Endpoint;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

use crate::support::{self, Row, Server, done};

/// Returns more rows than any socket buffer holds, so the statement runs until it is cancelled.
const ENDLESS: &str = "select * from generate_series(1, 1000000000000)";

/// Starts a server with a game `g` that has one event.
fn server_with_game(dir: &Path) -> Server {
    configured(dir, &[])
}

/// Like [`server_with_game`], with additional server arguments.
fn configured(dir: &Path, arguments: &[&str]) -> Server {
    let server = Server::start(&dir.join("data"), arguments);
    let addr = server.grpc().to_string();
    for arguments in [&["game", "create", "g"][..], &["append", "--game", "g", "ann", "login"]] {
        let output = support::galoo(&[arguments, &["--addr", &addr]].concat());
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    server
}

fn connect(server: &Server) -> Client {
    connect_as(server, "galoo", "")
}

fn connect_as(server: &Server, user: &str, password: &str) -> Client {
    let address = server.pg();
    let mut config = tokio_postgres::Config::new();
    config.host(address.ip().to_string()).port(address.port()).dbname("g").user(user).password(password);
    done(async {
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    })
}

/// Returns the SQLSTATE of an error, or its message if it has none.
fn code(error: &tokio_postgres::Error) -> String {
    error.code().map_or_else(|| error.to_string(), |code| code.code().to_owned())
}

/// Starts the endless statement and waits for its first row.
fn start_endless(client: &Client) -> Pin<Box<RowStream>> {
    done(async {
        let mut rows = Box::pin(client.query_raw(ENDLESS, std::iter::empty::<i32>()).await?);
        assert!(rows.try_next().await?.is_some(), "the first row comes");
        Ok(rows)
    })
}

/// Reads rows until the statement fails and returns the SQLSTATE.
async fn end_of(mut rows: Pin<Box<RowStream>>) -> anyhow::Result<String> {
    while let Some(row) = rows.next().await {
        if let Err(error) = row {
            return Ok(code(&error));
        }
    }
    anyhow::bail!("an endless statement ended well")
}

#[test]
fn grpc_serves_health_checks_and_reflection() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let names = done(async {
        let channel = Endpoint::from_shared(format!("http://{}", server.grpc()))?.connect().await?;
        for service in ["", "galoo.data.v1.Data", "galoo.admin.v1.Admin"] {
            let request = HealthCheckRequest { service: service.to_owned() };
            let mut statuses = HealthClient::new(channel.clone()).watch(request).await?.into_inner();
            // The first status may predate the moment when the server began to accept clients.
            loop {
                let response = statuses.message().await?.ok_or_else(|| anyhow::anyhow!("{service:?}: no answer"))?;
                if response.status() == ServingStatus::Serving {
                    break;
                }
            }
        }
        let list = MessageRequest::ListServices(String::new());
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(list) };
        let reflection =
            ServerReflectionClient::new(channel).server_reflection_info(tokio_stream::once(request)).await?;
        match reflection.into_inner().message().await?.and_then(|response| response.message_response) {
            Some(MessageResponse::ListServicesResponse(list)) => {
                Ok(list.service.into_iter().map(|service| service.name).collect::<Vec<_>>())
            }
            other => anyhow::bail!("no list of services: {other:?}"),
        }
    });
    for service in [
        "galoo.data.v1.Data",
        "galoo.admin.v1.Admin",
        "galoo.peer.v1.Peer",
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
    ] {
        assert!(names.iter().any(|name| name == service), "{service} is not among {names:?}");
    }
    assert!(server.stop().success());
}

#[test]
fn http_serves_liveness_and_metrics() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let health = support::get(server.http(), "/healthz");
    assert!(health.starts_with("HTTP/1.1 200") && health.ends_with("ok\n"), "{health}");
    let metrics = support::get(server.http(), "/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains("galoo_events_stored_total 1"), "{metrics}");
    assert!(support::get(server.http(), "/other").starts_with("HTTP/1.1 404"));
    assert!(server.stop().success());
}

/// A parameter that is sent in text format, regardless of its type.
#[derive(Debug)]
struct AsText(&'static str);

impl ToSql for AsText {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn to_sql_checked(&self, kind: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.to_sql(kind, out)
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }
}

#[test]
fn parameters_are_taken_as_text_and_as_binary() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let client = connect(&server);
    let parameters: [&[&(dyn ToSql + Sync)]; 2] = [&[&41_i64, &"ann"], &[&AsText("41"), &AsText("ann")]];
    for parameters in parameters {
        let sql = "select $1::bigint + 1, player_id from events where player_id = $2";
        let row = done(async { Ok(client.query_one(sql, parameters).await?) });
        assert_eq!((row.get::<_, i64>(0), row.get::<_, &str>(1)), (42, "ann"), "{parameters:?}");
    }
    drop(client);
    assert!(server.stop().success());
}

/// A prepared statement reuses its plan, but each execution gets a new read snapshot and a new `now()`.
#[test]
fn a_prepared_statement_reads_current_data() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let client = connect(&server);
    let sql = "select count(*), now()::text from events where player_id = $1";
    let prepared = done(async { Ok(client.prepare(sql).await?) });
    let mut before = String::new();
    for events in 1..=3_i64 {
        let append = ["append", "--game", "g", "zoe", "login", "--addr", &server.grpc().to_string()];
        assert!(support::galoo(&append).status.success());
        let row = done(async { Ok(client.query_one(&prepared, &[&"zoe"]).await?) });
        assert_eq!(row.get::<_, i64>(0), events);
        assert_ne!(std::mem::replace(&mut before, row.get(1)), before);
    }
    drop(client);
    assert!(server.stop().success());
}

#[test]
fn transactions_hold_their_state_and_writes_are_refused() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let client = connect(&server);
    let run = |sql: &str| done(async { Ok(client.batch_execute(sql).await.map_err(|error| code(&error))) });
    let refused = |state: &str| Err(state.to_owned());
    assert_eq!(run("BEGIN; select count(*) from events; COMMIT"), Ok(()));
    assert_eq!(run("BEGIN"), Ok(()));
    assert_eq!(run("insert into events values (1)"), refused("23502"));
    assert_eq!(run("select 1"), refused("25P02"));
    // `COMMIT` rolls back a failed transaction, and the session remains usable.
    assert_eq!(run("COMMIT"), Ok(()));
    assert_eq!(run("select 1"), Ok(()));
    assert_eq!(run("update events set player_id = 'bob'"), refused("25006"));
    assert_eq!(run("delete from events"), refused("25006"));
    drop(client);
    assert!(server.stop().success());
}

#[test]
fn a_running_query_ends_when_its_client_cancels_it() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let client = connect(&server);
    let rows = start_endless(&client);
    let ended = done(async {
        client.cancel_token().cancel_query(NoTls).await?;
        end_of(rows).await
    });
    assert_eq!(ended, "57014");
    // The connection remains usable.
    let row = done(async { Ok(client.query_one("select count(*) from events", &[]).await?) });
    assert_eq!(row.get::<_, i64>(0), 1);
    drop(client);
    assert!(server.stop().success());
}

#[test]
fn a_running_query_gets_an_error_on_shutdown() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let client = connect(&server);
    let rows = start_endless(&client);
    let reading = done(async { Ok(tokio::spawn(end_of(rows))) });
    assert!(server.stop().success());
    assert_eq!(done(async { reading.await? }), "57P01");
}

#[test]
fn psql_lists_and_describes_tables() {
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let query = |command: &str| support::psql(server.pg().port(), "g", command).expect(command);
    let has = |rows: &[Row], index: usize, text: &str| {
        rows.iter().any(|row| row.get(index).is_some_and(|cell| cell.as_deref() == Some(text)))
    };
    let tables = query("\\dt");
    for table in ["events", "state"] {
        assert!(has(&tables, 1, table), "{table} is not among {tables:?}");
    }
    let columns = query("\\d events");
    for column in ["player_id", "event_type"] {
        assert!(has(&columns, 0, column), "{column} is not among {columns:?}");
    }
    let subquery = "select (select nspname from pg_namespace n where n.oid = c.relnamespace), \
                    exists(select 1 from pg_attribute a where a.attrelid = c.oid) \
                    from pg_class c where relname = 'events'";
    assert_eq!(query(subquery), [[Some("public".to_owned()), Some("t".to_owned())]]);
    assert!(server.stop().success());
}

/// Once a user exists, SQL clients must authenticate with a password and may use TLS. Passwords do not appear in
/// `pg_stat_activity`.
#[test]
fn users_have_passwords_and_clients_may_encrypt() {
    let dir = tempfile::tempdir().expect("directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    let (certificate, key, config) = (path("node.pem"), path("node.key"), path("galoo.toml"));
    let certify = || {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        fs::write(&certificate, made.cert.pem()).expect("writes");
        fs::write(&key, made.signing_key.serialize_pem()).expect("writes");
    };
    certify();
    fs::write(&config, format!("[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n")).expect("writes");
    let server = configured(dir.path(), &["--config", &config]);
    let query = |who: &str, sql: &str| support::psql_with(server.pg().port(), &format!("dbname=g {who}"), sql);
    let refused = |who: &str, expected: &str| {
        let error = query(who, "SELECT 1").expect_err(who);
        assert!(error.contains(expected), "{who}: {error}");
    };
    let addr = server.grpc().to_string();
    let user = |arguments: &[&str], typed: &str| {
        let output = support::galoo_reads(&[&["user"], arguments, &["--addr", &addr, "--json"]].concat(), typed);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    query("user=unknown", "SELECT 1").expect("there are no users yet");
    assert_eq!(user(&["set", "ann", "--operator"], "\n").0, Some(3), "the password is empty");
    assert_eq!(user(&["set", "ann", "--operator"], "first one\n"), (Some(0), r#"{"user":"ann"}"#.to_owned()));

    refused("user=ann", "no password supplied");
    for who in ["ann", "bob"] {
        let wrong = format!("password authentication failed for user \"{who}\"");
        refused(&format!("user={who} password=other"), &wrong);
    }
    let (ann, checked) = ("user=ann password='first one'", format!("sslmode=verify-full sslrootcert={certificate}"));
    let events = "SELECT count(*) FROM events";
    for encryption in ["sslmode=disable", "sslmode=require", checked.as_str()] {
        let counted = query(&format!("{ann} {encryption}"), events).expect(encryption);
        assert_eq!(counted, [[Some("1".to_owned())]], "{encryption}");
    }
    certify();
    query(&format!("{ann} {checked}"), events).expect("the new certificate is served");

    query(ann, "CREATE USER bob SUPERUSER PASSWORD 'second'").expect("makes a user");
    assert!(query(ann, "CREATE USER bob PASSWORD 'x'").expect_err("is there").contains("\"bob\" already exists"));
    let bob = connect_as(&server, "bob", "second");
    done(async { Ok(bob.batch_execute("ALTER USER ann WITH PASSWORD 'third'").await?) });
    refused(ann, "password authentication failed");
    let shown = query("user=ann password=third", "SELECT query FROM pg_stat_activity WHERE usename = 'bob'");
    assert_eq!(shown.expect("asks"), [[Some("ALTER USER \"ann\"".to_owned())]]);
    drop(bob);

    server.kill9();
    let server = Server::start_at(&dir.path().join("data"), &addr, &[]);
    let query = |who: &str| support::psql_with(server.pg().port(), &format!("dbname=g {who}"), "SELECT 1");
    assert!(query("user=unknown").is_err() && query("user=ann password=third").is_ok(), "users outlive a crash");
    let password = dir.path().join("password").display().to_string();
    fs::write(&password, "second").expect("writes");
    let as_bob = |arguments: &[&str]| user(&[arguments, &["--user", "bob", "--password-file", &password]].concat(), "");
    assert_eq!(user(&["list"], "").0, Some(3), "the CLI needs credentials too");
    assert_eq!(as_bob(&["list"]), (Some(0), r#"["ann","bob"]"#.to_owned()));
    assert_eq!((as_bob(&["drop", "ann"]).0, as_bob(&["drop", "ann"]).0), (Some(0), Some(3)));
    assert!(query("user=ann password=third").is_err() && query("user=bob password=second").is_ok());
    assert_eq!(as_bob(&["drop", "bob"]).0, Some(3), "the last operator stays");
    assert!(server.stop().success());
}

/// The system tables describe nodes, shards, segments, rollups and running queries.
#[test]
fn system_tables_report_the_cluster_state() {
    support::bare_because("it lists the rollups");
    let dir = tempfile::tempdir().expect("directory");
    let server = server_with_game(dir.path());
    let query = |sql: &str| support::psql(server.pg().port(), "g", sql).expect(sql);
    let text = |cell: &str| Some(cell.to_owned());
    assert_eq!(query("SELECT node, state, is_reachable FROM galoo.nodes"), [[text("1"), text("active"), text("t")]]);
    assert_eq!(
        query("SELECT count(*), sum(events), max(nodes) FROM galoo.shards"),
        [[text("8"), text("1"), text("{1}")]]
    );
    let stored = "SELECT kind, events, first_event_time = last_event_time FROM galoo.segments";
    assert_eq!(query(stored), [[text("chunk"), text("1"), text("t")]]);
    query(
        "CREATE ROLLUP hours AS SELECT time_bucket('1 hour', event_time) AS hour, count(*) AS n FROM events GROUP BY 1 \
         WITH (tiers = '1 hour, 1 day', retention = '90 days, none')",
    );
    let rollups = query("SHOW ROLLUPS");
    let shown: Vec<_> = rollups.iter().map(|row| row[1..6].to_vec()).collect();
    let hours = [text("hours"), text("1h"), text("90d"), text("1"), text("1")];
    assert_eq!(shown, [hours, [text("hours_1d"), text("1d"), None, text("1"), text("1")]]);
    let verified = query("VERIFY ROLLUP hours_1d");
    assert_eq!([&verified[0][0], &verified[0][1], &verified[0][3]], [&text("1"), &text("1"), &text("0")]);
    let early = query("VERIFY ROLLUP hours BETWEEN '2001-01-01' AND '2001-01-02'");
    assert_eq!(early[0][0], text("0"));
    let found =
        "SELECT table_name, buckets_verified, buckets_different FROM galoo.rollups WHERE verified_at IS NOT NULL";
    assert_eq!(query(found)[1], [text("hours_1d"), text("1"), text("0")]);
    assert!(support::psql(server.pg().port(), "g", "VERIFY ROLLUP days").is_err(), "there is none");
    let columns = query("\\d galoo.shards");
    assert!(columns.iter().any(|row| row[0] == text("leader")), "{columns:?}");

    let client = connect(&server);
    let rows = start_endless(&client);
    let running = query("SELECT query, seconds >= 0 FROM galoo.queries WHERE query LIKE '%generate_series(1, 1%'");
    assert_eq!(running[0], [text(ENDLESS), text("t")]);
    let stopped = query(
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity \
                       WHERE state = 'active' AND query_start <= now() AND query LIKE 'select * from generate%'",
    );
    assert_eq!(stopped, [[text("t")]]);
    assert_eq!(done(end_of(rows)), "57014");
    drop(client);
    assert!(server.stop().success());
}

/// Returns the position of each event in a page as `(shard, seq)`.
fn event_positions(page: &ScanResponse) -> Vec<(u64, u64)> {
    page.events.iter().map(|event| (event.shard, event.seq)).collect()
}

/// Reads a response stream to its end. Returns the positions of the events and the final cursor.
async fn read(
    stream: impl Stream<Item = galoo_client::Result<ScanResponse>>,
) -> anyhow::Result<(Vec<(u64, u64)>, Vec<u8>)> {
    let pages: Vec<_> = stream.try_collect().await?;
    let cursor = pages.last().map(|page| page.cursor.clone()).unwrap_or_default();
    Ok((pages.iter().flat_map(event_positions).collect(), cursor))
}

/// A client that resumes from a scan cursor or a change stream position sees no gaps or duplicates, even after a
/// compaction and a restart (P6, ordered).
#[test]
fn scans_and_subscribers_resume_after_a_compaction_and_a_restart() {
    const EVENTS: i64 = 900;
    let dir = tempfile::tempdir().expect("directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    let event = |at: i64| Event {
        player_id: format!("p{}", at % 9),
        event_time_ms: at,
        event_type: "hit".to_owned(),
        ..Event::default()
    };
    let append = |events: std::ops::Range<i64>| AppendRequest {
        game: "g".to_owned(),
        producer: None,
        events: events.map(event).collect(),
    };
    let of_player = |newest_first, limit, cursor| ScanPlayerRequest {
        game: "g".to_owned(),
        player_id: "p1".to_owned(),
        newest_first,
        limit,
        cursor,
        ..ScanPlayerRequest::default()
    };
    let of_game = |newest_first, limit, cursor| ScanGameRequest {
        game: "g".to_owned(),
        newest_first,
        limit,
        cursor,
        ..ScanGameRequest::default()
    };
    let stored = || TailRequest { game: "g".to_owned(), from_start: true, until_now: true, ..TailRequest::default() };

    let (before, begun, all) = done(async {
        let client = galoo_client::Client::connect(&server.grpc().to_string()).await?;
        client.create_game("g", 3, 1).await?;
        client.append(append(0..EVENTS)).await?;
        let (mut before, mut begun) = (Vec::new(), Vec::new());
        for newest_first in [false, true] {
            before.push(read(client.scan_player(of_player(newest_first, 0, vec![])).await?).await?.0);
            before.push(read(client.scan_game(of_game(newest_first, 0, vec![])).await?).await?.0);
            begun.push(read(client.scan_player(of_player(newest_first, 30, vec![])).await?).await?);
            begun.push(read(client.scan_game(of_game(newest_first, 400, vec![])).await?).await?);
        }
        Ok((before, begun, read(client.tail(stored()).await?).await?.0))
    });
    let mut reversed = before[3].clone();
    reversed.reverse();
    assert_eq!((before[1].len() as i64, &before[1]), (EVENTS, &reversed));
    assert!(before[1].is_sorted() && before[0].len() == 100);
    let sorted = |mut pairs: Vec<(u64, u64)>| {
        pairs.sort_unstable();
        pairs
    };
    assert_eq!(sorted(all), before[1]);

    let addr = server.grpc().to_string();
    let compacted = support::galoo(&["compact", "--game", "g", "--addr", &addr]);
    assert!(compacted.status.success(), "{}", String::from_utf8_lossy(&compacted.stderr));
    server.kill9();
    let server = Server::start(&data, &[]);
    done(async {
        let client = galoo_client::Client::connect(&server.grpc().to_string()).await?;
        for (index, (mut found, cursor)) in begun.into_iter().enumerate() {
            let (newest_first, wrong) = (index >= 2, cursor.clone());
            let (rest, refused) = if index.is_multiple_of(2) {
                let rest = read(client.scan_player(of_player(newest_first, 0, cursor)).await?).await?.0;
                (rest, client.scan_player(of_player(!newest_first, 0, wrong)).await.err())
            } else {
                let rest = read(client.scan_game(of_game(newest_first, 0, cursor)).await?).await?.0;
                (rest, client.scan_game(of_game(!newest_first, 0, wrong)).await.err())
            };
            found.extend(rest);
            assert_eq!(found, before[index]);
            let refused = refused.map(|error| error.to_string()).unwrap_or_default();
            assert!(refused.contains("cursor does not belong to this scan"), "{refused:?}");
        }

        // A subscriber first receives its start positions and then new events. A later subscriber can resume from these
        // positions.
        let follow = |after| TailRequest { game: "g".to_owned(), after, ..TailRequest::default() };
        let mut stream = Box::pin(client.tail(follow(Vec::new())).await?);
        let positions = stream.try_next().await?.map(|page| page.positions).unwrap_or_default();
        assert_eq!(positions.iter().map(|position| position.seq.cast_signed()).sum::<i64>(), EVENTS);
        client.append(append(EVENTS..EVENTS + 50)).await?;
        let mut received = Vec::new();
        while received.len() < 50 {
            let page = stream.try_next().await?.ok_or_else(|| anyhow::anyhow!("the change stream ended"))?;
            received.extend(event_positions(&page));
        }
        let since = TailRequest { until_now: true, ..follow(positions.clone()) };
        assert_eq!(sorted(read(client.tail(since).await?).await?.0), sorted(received.clone()));
        let begin = positions.iter().find(|position| position.shard == received[0].0);
        let ShardPosition { shard, seq } = *begin.expect("of each shard");
        let range = TailRequest { through: vec![ShardPosition { shard, seq: seq + 3 }], ..follow(positions) };
        let range = read(client.tail(range).await?).await?.0;
        assert_eq!(range, (1..4).map(|next| (shard, seq + next)).collect::<Vec<_>>());
        let unknown = client.tail(follow(vec![ShardPosition { shard: 99, seq: 0 }])).await.err();
        let unknown = unknown.map(|error| error.to_string()).unwrap_or_default();
        assert!(unknown.contains("game \"g\" has no shard s99"), "{unknown:?}");
        Ok(())
    });
    assert!(server.stop().success());
}
