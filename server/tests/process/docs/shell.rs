//! A bash process that runs the blocks of one page, so that variables and background jobs last from block to block.
//!
//! The shell leads its own process group, which contains everything that the examples start. The group is killed when
//! the [`Shell`] is dropped, and also when bash exits: after a failed command, or because the test process died and
//! closed its standard input.
//!
//! ```text
//! work/         the working directory, with bin/galoo and examples/
//! input         the current block
//! N.out         standard output and standard error of block N and of its background jobs
//! N.jobs        the shell's jobs after block N; appears when the block has finished
//! exited        the shell's exit status
//! ```

use std::{
    collections::BTreeSet,
    env, fs,
    io::Write,
    net::{SocketAddr, TcpStream},
    os::unix::{fs::symlink, process::CommandExt},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use super::ports::{Ports, free_port};
use crate::support;

/// Timeout of a block, of a node's start and of the final kill. A whole page takes far less on an idle machine.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The status is renamed into place, because a redirection creates its file before the command writes to it.
const PROLOGUE: &str = r#"set -euo pipefail
trap 'echo $? >"$DOCS_TEST_DIR/status"; mv "$DOCS_TEST_DIR/status" "$DOCS_TEST_DIR/exited"; kill -KILL -- -$$' EXIT"#;

pub struct Shell {
    /// Not reaped before `drop`, so that its id, which is also the group's id, cannot be reused.
    bash: Child,
    dir: TempDir,
    ports: Ports,
    blocks: usize,
    /// The process ids of all nodes started so far.
    node_pids: BTreeSet<u32>,
    /// Their Postgres addresses, oldest block first.
    pg_addresses: Vec<SocketAddr>,
}

impl Shell {
    /// Starts bash in a new directory that contains `bin/galoo` and a copy of the files in `examples`.
    pub fn start(examples: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let work = dir.path().join("work");
        fs::create_dir_all(work.join("bin")).expect("creates bin/");
        symlink(support::binary().binary(), work.join("bin/galoo")).expect("links the binary");
        fs::create_dir(work.join("examples")).expect("creates examples/");
        for entry in fs::read_dir(examples).expect("lists examples/") {
            let entry = entry.expect("a directory entry");
            if entry.path().is_file() {
                fs::copy(entry.path(), work.join("examples").join(entry.file_name())).expect("copies an example");
            }
        }

        let mut command = Command::new("bash");
        for (name, _) in env::vars_os() {
            if ["GALOO_", "PG", "AWS_"].into_iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        // These variables redirect the commands that rely on a default address.
        let mut ports = Ports::default();
        for (name, port) in [("GALOO_ADDR", 7400), ("GALOO_GRPC", 7400), ("GALOO_PG", 5433), ("GALOO_HTTP", 7480)] {
            command.env(name, ports.replace(&format!("127.0.0.1:{port}")));
        }
        // A psql example that omits the port must fail instead of reaching a PostgreSQL server on this machine.
        command.env("PGPORT", free_port().to_string());
        let cache = env::var("GALOO_CACHE").unwrap_or_default();
        let path = env::var("PATH").expect("PATH is set");
        command.env("PATH", format!("{}:{path}:{cache}/redis/bin", work.join("bin").display()));
        command.env("HOME", dir.path()).env("DOCS_TEST_DIR", dir.path()).env("no_proxy", "*").current_dir(&work);
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        let bash = command.spawn().expect("bash starts");
        let mut shell = Self { bash, dir, ports, blocks: 0, node_pids: BTreeSet::new(), pg_addresses: Vec::new() };
        shell.send(PROLOGUE);
        shell
    }

    /// Returns `text` with the documented ports replaced by the ones that this shell uses.
    pub fn replace_ports(&mut self, text: &str) -> String {
        self.ports.replace(text)
    }

    /// Runs a script, waits for the nodes that it started, and returns its output. Panics if a command fails.
    pub fn run(&mut self, location: &str, script: &str) -> String {
        self.execute(location, r#"source "$DOCS_TEST_DIR/input""#, script)
    }

    /// Saves `content`, with its ports replaced, as the file `name` in the shell's current directory.
    pub fn save(&mut self, location: &str, name: &str, content: &str) {
        self.execute(location, &format!(r#"cp "$DOCS_TEST_DIR/input" '{name}'"#), content);
    }

    /// Runs SQL in psql and returns its output. An earlier block may export `PGUSER` and `PGPASSWORD`.
    pub fn run_sql(&mut self, location: &str, game: &str, sql: &str) -> String {
        let address = self.pg_addresses.iter().copied().find(|address| TcpStream::connect(*address).is_ok());
        let port = address.unwrap_or_else(|| panic!("{location}: no node is running")).port();
        let connection = format!(r#""host=127.0.0.1 port={port} dbname={game} user=${{PGUSER:-galoo}}""#);
        let options = r#"--no-psqlrc --no-password --set=ON_ERROR_STOP=1 --file "$DOCS_TEST_DIR/input""#;
        self.execute(location, &format!("psql {options} {connection}"), sql)
    }

    /// Writes `input` to the file of that name and runs `command`, which reads it.
    fn execute(&mut self, location: &str, command: &str, input: &str) -> String {
        self.blocks += 1;
        let (out, jobs) = (format!("{}.out", self.blocks), format!("{}.jobs", self.blocks));
        let input = self.ports.replace(input);
        fs::write(self.dir.path().join("input"), input).expect("writes the block");
        self.send(&format!(r#"{command} </dev/null >>"$DOCS_TEST_DIR/{out}" 2>&1"#));
        self.send(&format!(r#"jobs -l >"$DOCS_TEST_DIR/jobs"; mv "$DOCS_TEST_DIR/jobs" "$DOCS_TEST_DIR/{jobs}""#));

        let exists = |name: &str| self.dir.path().join(name).exists();
        let ended = wait_until(|| exists(&jobs) || exists("exited"));
        assert!(ended, "{location}: the block did not finish within {WAIT_MAX:?}:\n{}", self.read(&out));
        assert!(exists(&jobs), "{location}: exit status {}:\n{}", self.read("exited").trim(), self.read(&out));

        let started: Vec<u32> = node_pids(&self.read(&jobs)).difference(&self.node_pids).copied().collect();
        self.node_pids.extend(started.iter().copied());
        let all_listen = || pg_addresses(&self.read(&out)).len() >= started.len();
        wait_until(|| all_listen() || !started.iter().copied().all(is_running));
        assert!(all_listen(), "{location}: a node printed no `galoo ready` or `galoo waiting`:\n{}", self.read(&out));

        let output = self.read(&out);
        self.pg_addresses.extend(pg_addresses(&output));
        output
    }

    fn send(&mut self, line: &str) {
        // The write fails if bash has already exited, which `execute` reports along with the block's output.
        let _ = writeln!(self.bash.stdin.as_mut().expect("standard input is piped"), "{line}");
    }

    /// Returns the content of one of the shell's files, or an empty string if it does not exist.
    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join(name)).unwrap_or_default()).into_owned()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The standard library cannot signal a process group.
        let kill = format!("kill -KILL -- -{}", self.bash.id());
        let _ = Command::new("bash").arg("-c").arg(kill).stderr(Stdio::null()).status();
        let _ = self.bash.wait();
        // The nodes must have stopped writing before their directory is removed.
        wait_until(|| !self.node_pids.iter().copied().any(is_running));
        if thread::panicking() {
            for block in 1..self.blocks {
                let output = self.read(&format!("{block}.out"));
                // Ignore write errors: a second panic would abort the process.
                let _ = writeln!(std::io::stderr(), "--- output of block {block}\n{output}");
            }
        }
    }
}

/// Polls `condition` until it holds. Returns `false` if it does not within [`WAIT_MAX`].
fn wait_until(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + WAIT_MAX;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Returns whether a process exists and is not a zombie.
fn is_running(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Returns the ids of the nodes in the output of `jobs -l`, whose lines look like `[1]+ 42 Running galoo server &`.
fn node_pids(jobs: &str) -> BTreeSet<u32> {
    let nodes = jobs.lines().filter(|job| job.contains("galoo server"));
    nodes.filter_map(|job| job.split_whitespace().nth(1)?.parse::<u32>().ok()).collect()
}

/// Returns the Postgres addresses in the `galoo ready` and `galoo waiting` lines of `output`.
fn pg_addresses(output: &str) -> BTreeSet<SocketAddr> {
    let lines = output.lines().filter(|line| line.contains("galoo ready ") || line.contains("galoo waiting "));
    lines.filter_map(|line| line.split_once(" pg=")?.1.split_once(' ')?.0.parse::<SocketAddr>().ok()).collect()
}

#[test]
#[should_panic(expected = "second: exit status 7")]
fn variables_outlast_their_block_and_a_failed_command_fails_the_page() {
    let mut shell = Shell::start(&super::repository().join("examples"));
    shell.run("first", "code=7");
    shell.run("second", "(exit $code) | cat\ntrue");
}

#[test]
#[should_panic(expected = "second: exit status 7")]
fn an_exit_status_that_is_written_slowly_is_reported() {
    let mut shell = Shell::start(&super::repository().join("examples"));
    shell.run("first", r#"echo() { sleep 0.2; builtin echo "$@"; }"#);
    shell.run("second", "exit 7");
}

#[test]
fn a_file_is_saved_in_the_current_directory() {
    let mut shell = Shell::start(&super::repository().join("examples"));
    shell.run("first", "mkdir nested && cd nested");
    shell.save("second", "address.txt", "localhost:7480\n");
    let expected = shell.replace_ports("localhost:7480\n");
    assert_eq!(shell.run("third", "cat ../nested/address.txt"), expected);
}

#[test]
fn background_jobs_end_with_the_shell() {
    let mut shell = Shell::start(&super::repository().join("examples"));
    let pid: u32 = shell.run("block", "sleep 1000 &\necho $!").trim().parse().expect("a process id");
    assert!(is_running(pid));
    drop(shell);
    assert!(wait_until(|| !is_running(pid)), "process {pid} still runs");
}
