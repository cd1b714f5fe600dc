//! Runs real processes for the integration tests: `galoo server`, the `galoo` CLI and `psql`.
//!
//! [`galoo_harness`] starts and stops the processes. This module blocks on its futures, because test threads have no
//! async runtime. No helper sleeps, and no process outlives its test. A server's standard error is printed if its test
//! fails. The helpers panic on failure.

use std::{
    cell::Cell,
    env,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Output, Stdio},
    sync::LazyLock,
    time::Duration,
};

use anyhow::Context;
use galoo_harness::{Cluster, Galoo, Process};
use serde_json::Value;
use tokio::{io::AsyncWriteExt, process::Command, runtime::Runtime, time::timeout};

/// The timeout of a psql call. The longest query scans two million events.
const PSQL_WAIT_MAX: Duration = Duration::from_secs(300);
/// The timeout of [`galoo_reads`]. It is below the test runner's, so that a hang fails with the server's log.
const PIPED_WAIT_MAX: Duration = Duration::from_secs(300);

/// The cell separator, row separator and null marker are control characters that do not occur in test data.
const FIELD_SEPARATOR: char = '\x1f';
const RECORD_SEPARATOR: char = '\x1e';
const NULL: &str = "\x1d";

/// A result row as psql prints it. A null is `None`.
pub type Row = Vec<Option<String>>;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

/// Blocks on a future and panics if it returns an error.
pub fn done<T>(task: impl Future<Output = anyhow::Result<T>>) -> T {
    RUNTIME.block_on(task).unwrap_or_else(|error| panic!("{error:#}"))
}

/// The binary under test.
pub fn binary() -> Galoo {
    Galoo::new(env!("CARGO_BIN_EXE_galoo").into())
}

/// Starts importing a file into the game `g` in the background.
pub fn import(addrs: &str, events: &Path) -> Child {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_galoo"));
    command.args(["import", "--addr", addrs, "--game", "g", "--json"]).arg(events);
    command.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn().expect("starts")
}

/// Waits for an import that must succeed and returns its JSON report.
pub fn report(import: Child) -> Value {
    let output = import.wait_with_output().expect("ends");
    assert!(output.status.success(), "the import ended with {}", output.status);
    serde_json::from_slice(&output.stdout).expect("a report")
}

/// Verifies the derived data of the node at an address when it is dropped, unless the test has already failed.
struct Verification(SocketAddr);

impl Drop for Verification {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            binary().verify_derived(self.0);
        }
    }
}

/// A running `galoo server`. Dropping it verifies its derived data, and kills it.
pub struct Server {
    /// Declared first, so that it is dropped while the process runs.
    verification: Verification,
    process: Process,
    grpc: SocketAddr,
    pg: SocketAddr,
    http: SocketAddr,
}

impl Server {
    /// Starts a server on `data_dir` with free ports and `arguments`, and waits until it is ready.
    ///
    /// Its standard error is appended to a file next to `data_dir`, so a restart keeps the earlier output.
    pub fn start(data_dir: &Path, arguments: &[&str]) -> Server {
        Server::start_at(data_dir, "127.0.0.1:0", arguments)
    }

    /// Like [`Server::start`], with a fixed gRPC address, so that existing clients can reconnect after a restart.
    pub fn start_at(data_dir: &Path, grpc: &str, arguments: &[&str]) -> Server {
        let mut command = binary().command(&["server", "--grpc", grpc, "--pg", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        command.arg("--data-dir").arg(data_dir).args(arguments);
        done(async {
            let mut process = Process::start(command, &data_dir.with_extension("stderr"))?;
            let line = process.wait_for_line("galoo ready ").await?;
            let address = |key| address_of(&line, key).unwrap_or_else(|| panic!("no address {key} in '{line}'"));
            let grpc = address("grpc=");
            Ok(Server { verification: Verification(grpc), grpc, pg: address("pg="), http: address("http="), process })
        })
    }

    /// Returns the gRPC address.
    pub fn grpc(&self) -> SocketAddr {
        self.grpc
    }

    /// Returns the Postgres address.
    pub fn pg(&self) -> SocketAddr {
        self.pg
    }

    /// Returns the HTTP address.
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// Sends SIGTERM and returns the exit status. Panics if the server does not exit in time.
    pub fn stop(self) -> ExitStatus {
        drop(self.verification);
        done(self.process.stop())
    }

    /// Waits until the server exits on its own and returns the exit status.
    pub fn gone(self) -> ExitStatus {
        std::mem::forget(self.verification);
        done(self.process.gone())
    }

    /// Simulates a process crash with SIGKILL and waits until the server has exited.
    pub fn kill9(mut self) {
        // A verification would delay the crash.
        std::mem::forget(self.verification);
        self.process.kill().expect("runs");
        done(self.process.gone());
    }
}

/// Finds `key` among the words of a ready line and parses the address after it.
fn address_of(line: &str, key: &str) -> Option<SocketAddr> {
    line.split_whitespace().find_map(|word| word.strip_prefix(key))?.parse().ok()
}

/// Chooses ports, and data directories below `dir`, for `nodes` nodes without starting them.
pub fn cluster(dir: &Path, nodes: usize) -> Cluster {
    Cluster::new(binary(), dir, nodes).expect("free ports").verified()
}

thread_local! {
    static IS_BARE: Cell<bool> = const { Cell::new(false) };
}

/// Keeps [`galoo`] from giving the current test's games the standing rollups.
pub fn bare_because(_reason: &str) {
    IS_BARE.set(true);
}

/// Runs the `galoo` CLI to completion. A new game gets the standing rollups.
pub fn galoo(arguments: &[&str]) -> Output {
    let output = done(binary().output(arguments));
    let addr = arguments.iter().skip_while(|argument| **argument != "--addr").nth(1);
    if let (["game", "create", game, ..], Some(addr)) = (arguments, addr)
        && output.status.success()
        && !IS_BARE.get()
    {
        let script = include_str!("../../../tools/harness/standing_rollups.sql");
        let created = galoo_reads(&["sql", "--game", game, "--addr", addr], script);
        assert!(created.status.success(), "standing rollups: {}", String::from_utf8_lossy(&created.stderr));
    }
    output
}

/// Runs the `galoo` CLI to completion with `text` on its standard input.
pub fn galoo_reads(arguments: &[&str], text: &str) -> Output {
    let mut command = binary().command(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let run = async {
        let mut child = command.spawn()?;
        child.stdin.take().expect("is piped").write_all(text.as_bytes()).await?;
        Ok(child.wait_with_output().await?)
    };
    done(async { timeout(PIPED_WAIT_MAX, run).await.with_context(|| format!("galoo {arguments:?} timed out"))? })
}

/// Runs one statement through psql. The error is psql's standard error.
pub fn psql(port: u16, database: &str, sql: &str) -> Result<Vec<Row>, String> {
    psql_with(port, &format!("dbname={database} user=galoo"), sql)
}

/// Like [`psql`], with explicit connection parameters such as `user=ann password=...`.
pub fn psql_with(port: u16, parameters: &str, sql: &str) -> Result<Vec<Row>, String> {
    let mut command = Command::new("psql");
    command.env("PGCONNECT_TIMEOUT", "30");
    command.arg(format!("host=127.0.0.1 port={port} {parameters}"));
    command.args(["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only"]);
    command.arg(format!("--field-separator={FIELD_SEPARATOR}")).arg(format!("--record-separator={RECORD_SEPARATOR}"));
    command.arg(format!("--pset=null={NULL}")).args(["--set=ON_ERROR_STOP=1", "--command", sql]);
    let output = output(command, PSQL_WAIT_MAX);
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    let text = String::from_utf8(output.stdout).map_err(|error| format!("the answer is not UTF-8: {error}"))?;
    // psql ends the last record with a line feed instead of a separator, and prints nothing at all for no rows.
    let Some(records) = text.strip_suffix('\n') else { return Ok(Vec::new()) };
    Ok(records.split(RECORD_SEPARATOR).map(cells_of).collect())
}

/// Splits a psql record into its cells.
fn cells_of(record: &str) -> Row {
    record.split(FIELD_SEPARATOR).map(|cell| (cell != NULL).then(|| cell.to_owned())).collect()
}

/// Sends an HTTP GET request and returns the raw response, including the headers.
pub fn get(address: SocketAddr, path: &str) -> String {
    request(address, &format!("GET {path}"), "", "")
}

/// Like [`get`], for a POST request with a JSON body.
pub fn post(address: SocketAddr, path: &str, body: &str) -> String {
    request(address, &format!("POST {path}"), "Content-Type: application/json\r\n", body)
}

/// Sends an HTTP request with further `headers`, each of which ends its line. Returns the raw response.
pub fn request(address: SocketAddr, method_and_path: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connects");
    let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    let head = format!("{method_and_path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{length}{headers}\r\n");
    stream.write_all((head + body).as_bytes()).expect("asks");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("answers");
    response
}

/// Runs a command to completion and returns its output. Kills it and panics if it runs longer than `wait_max`.
pub fn output(command: Command, wait_max: Duration) -> Output {
    done(galoo_harness::output(command, wait_max))
}

/// Returns the directory of the shared data sets, which is `data` in `GALOO_SHARED`, or `None` if that is not set.
///
/// Panics if the directory is missing.
pub fn shared_data() -> Option<PathBuf> {
    let data = PathBuf::from(env::var_os("GALOO_SHARED")?).join("data");
    assert!(data.is_dir(), "GALOO_SHARED has no directory {}", data.display());
    Some(data)
}

/// Reports a skipped test, even if the test runner captures output.
pub fn skipped(test: &str, reason: &str) {
    // The runner captures only the print macros.
    writeln!(io::stderr(), "SKIPPED {test}: {reason}").expect("stderr can be written");
}
