//! Exports leave no multipart uploads behind, and retention waits for Iceberg publishing.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use tokio_postgres::NoTls;

use crate::support::{self, Server};

const WAIT_MAX: Duration = Duration::from_secs(30);

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let since = Instant::now();
    while !condition() {
        assert!(since.elapsed() < WAIT_MAX, "timed out waiting until {description}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// A mock of S3 that completes no multipart upload. It rejects the parts of paths that contain `rejected`, and never
/// responds to other parts.
struct MockS3 {
    address: SocketAddr,
    /// The request lines received so far.
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockS3 {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let mock = Self { address: listener.local_addr().expect("an address"), requests: Arc::default() };
        let requests = mock.requests.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let requests = requests.clone();
                thread::spawn(move || Self::serve(&stream, &requests));
            }
        });
        mock
    }

    fn serve(mut stream: &TcpStream, requests: &Mutex<Vec<String>>) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        io::copy(&mut reader.by_ref().take(length.unwrap_or(0)), &mut io::sink())?;
        let Some(request) = head.first() else { return Ok(()) };
        requests.lock().expect("not poisoned").push(request.clone());
        let (status, body) = match request.split(' ').next() {
            Some("GET") if request.contains("list-type") => ("200 OK", "<ListBucketResult></ListBucketResult>"),
            Some("GET") => ("404 Not Found", ""),
            Some("POST") => {
                ("200 OK", "<InitiateMultipartUploadResult><UploadId>u1</UploadId></InitiateMultipartUploadResult>")
            }
            Some("PUT") if request.contains("partNumber") && request.contains("rejected") => ("403 Forbidden", ""),
            Some("PUT") if request.contains("partNumber") => return io::copy(&mut reader, &mut io::sink()).map(drop),
            _ => ("200 OK", ""),
        };
        let length = body.len();
        write!(stream, "HTTP/1.1 {status}\r\nETag: \"1\"\r\nContent-Length: {length}\r\n")?;
        write!(stream, "Connection: close\r\n\r\n{body}")
    }

    /// Waits for a request that has `method` and belongs to the multipart upload below `dir`.
    fn wait_for(&self, method: &str, dir: &str) {
        let matches = |line: &String| line.starts_with(method) && line.contains(dir) && line.contains("uploadId=u1");
        let received = || self.requests.lock().expect("not poisoned").iter().any(matches);
        wait_until(&format!("the store receives {method} for {dir}"), received);
    }
}

#[test]
fn failed_and_cancelled_uploads_are_aborted() {
    let (dir, store) = (tempfile::tempdir().expect("a directory"), MockS3::start());
    // With explicit credentials and this endpoint, which overrides the others, the node contacts only the mock.
    let mut nodes = support::cluster(dir.path(), 1)
        .with_variable("AWS_ENDPOINT_URL_S3", format!("http://{}", store.address))
        .with_variable("AWS_ALLOW_HTTP", "true")
        .with_variable("AWS_ACCESS_KEY_ID", "key")
        .with_variable("AWS_SECRET_ACCESS_KEY", "secret")
        .with_variable("NO_PROXY", "127.0.0.1");
    support::done(nodes.form());
    support::done(nodes.galoo().run(&["game", "create", "g", "--shards", "1", "--addr", &nodes.grpc(0)]));
    let port = nodes.nodes()[0].pg.port();
    // 12 MB, which is more than a single request uploads.
    let copy = |dir: &str| {
        format!("COPY (SELECT repeat('x', 1000) AS x FROM generate_series(1, 12000)) TO 's3://b/{dir}' (FORMAT csv)")
    };

    support::psql(port, "g", &copy("rejected")).expect_err("the store rejects the parts");
    store.wait_for("DELETE", "rejected");

    let (cancel, statement) = support::done(async {
        let parameters = format!("host=127.0.0.1 port={port} user=galoo dbname=g");
        let (client, connection) = tokio_postgres::connect(&parameters, NoTls).await?;
        tokio::spawn(connection);
        let (cancel, copy) = (client.cancel_token(), copy("stalled"));
        anyhow::Ok((cancel, tokio::spawn(async move { client.batch_execute(&copy).await })))
    });
    store.wait_for("PUT", "stalled");
    let outcome = support::done(async {
        cancel.cancel_query(NoTls).await?;
        anyhow::Ok(statement.await?)
    });
    outcome.expect_err("the statement was cancelled");
    store.wait_for("DELETE", "stalled");
}

/// Starts a node in `dir` with these lines in the `[iceberg]` section of its configuration.
fn start(dir: &Path, iceberg: &str) -> Server {
    let config = dir.join("galoo.toml");
    fs::write(&config, format!("[iceberg]\n{iceberg}\n")).expect("written");
    Server::start(&dir.join("data"), &["--config", config.to_str().expect("a path")])
}

fn galoo(server: &Server, arguments: &[&str]) {
    let output = support::galoo(&[arguments, &["--addr", &server.grpc().to_string()]].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the number of events of game `g`, or `None` if the query fails.
fn events(server: &Server) -> Option<u64> {
    support::psql(server.pg().port(), "g", "SELECT count(*) FROM events").ok()?[0][0].as_ref()?.parse().ok()
}

/// Sets a retention that all events exceed, and asserts that it stops with exactly one event left.
fn assert_one_event_is_held(server: &Server) {
    galoo(server, &["game", "alter", "g", "--retention", "1h"]);
    let is_held = || support::get(server.http(), "/metrics").contains("galoo_retention_holds_total{game=\"g\"}");
    wait_until("retention has run", || is_held() || events(server) == Some(0));
    assert_eq!(events(server), Some(1), "only the unpublished event is retained");
}

#[test]
fn retention_waits_for_the_first_periodic_publication() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = start(dir.path(), "folder = \"lake\"\nevery_ms = 3600000");
    galoo(&server, &["game", "create", "g", "--shards", "1"]);
    galoo(&server, &["append", "--game", "g", "ann", "login", "--time", "1700000000000"]);
    assert_one_event_is_held(&server);
    support::psql(server.pg().port(), "g", "COPY events TO 'lake/g/events' (FORMAT iceberg)").expect("published");
    wait_until("the published event expires", || events(&server) == Some(0));
}

#[test]
fn an_abandoned_table_holds_retention_only_up_to_the_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = start(dir.path(), "");
    galoo(&server, &["game", "create", "g", "--shards", "1"]);
    galoo(&server, &["append", "--game", "g", "ann", "login", "--time", "1700000000000"]);
    support::psql(server.pg().port(), "g", "COPY events TO 'table' (FORMAT iceberg)").expect("published");
    galoo(&server, &["append", "--game", "g", "bob", "login", "--time", "1700000060000"]);
    assert_one_event_is_held(&server);
    assert!(server.stop().success());
    let server = start(dir.path(), "hold_ms_max = 1");
    wait_until("the unpublished event expires", || events(&server) == Some(0));
}
