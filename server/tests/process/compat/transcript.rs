//! Replays the command transcripts that `tools/release/scenarios.py` records.
//!
//! A step is a mode, an exit code and a JSON array of arguments. The indented lines below it give the type and the path
//! of each JSON value that the command printed. The type `any` means that the release printed null.
//!
//! ```text
//! run 0 ["game", "list", "--json", "--addr", "{addr}"]
//!   array $
//!   string $[].name
//! ```
//!
//! | mode | action |
//! |---|---|
//! | `run` | Runs `galoo` with the arguments. |
//! | `poll` | Repeats the command until it matches, because its output depends on background work. |
//! | `password` | Runs the command with a password on standard input. |
//! | `stream` | Reads the first line of a long-running command and kills it. The exit code is unused. |
//! | `write` | Writes the second argument to the file in `{dir}` that the first argument names. |
//! | `stop` | Shuts the nodes down. |
//!
//! In arguments, `{dir}` is the test's directory, `{addr}` is the first node's gRPC address, and `{closed}` is an
//! address that refuses connections.

use std::{collections::BTreeSet, fs, net::SocketAddr, path::Path, process::Output};

use galoo_harness::Process;
use serde_json::Value;
use tokio::net::TcpSocket;

use super::{
    changelog::{BREAKS, Regression, removals},
    cli,
    deployment::{Deployment, poll},
    release::Release,
};
use crate::support::{self, done};

struct Step {
    mode: String,
    exit_code: i32,
    arguments: Vec<String>,
    /// The expected lines of the form `TYPE PATH`.
    keys: Vec<String>,
}

/// Returns a socket that is bound but does not listen. It refuses connections, and no other process can take its port.
pub fn closed_socket() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let addr = socket.local_addr().expect("a bound socket");
    (socket, addr)
}

/// Replays the transcript `list`, and returns the regressions that the changelog does not list.
///
/// Stops at a wrong exit code that is not listed, because later steps depend on it.
pub fn replay(release: &Release, list: &str, directory: &Path, mut deployment: Option<&mut Deployment>) -> Vec<String> {
    let (_closed, closed_addr) = closed_socket();
    let addr = deployment.as_ref().map_or(closed_addr, |deployment| deployment.grpc(0));
    let fill = |argument: &String| {
        argument
            .replace("{dir}", directory.to_str().expect("a UTF-8 path"))
            .replace("{addr}", &addr.to_string())
            .replace("{closed}", &closed_addr.to_string())
    };

    let command_lines = release.surface("cli");
    let mut regressions = Vec::new();
    for step in with_upgrade_steps(parse(&release.surface(list))) {
        let command = cli::command_of(&command_lines, &step.arguments);
        let unlisted_keys = |stdout: &[u8]| BREAKS.unlisted(missing_keys(&command, &step.keys, stdout));
        let arguments: Vec<String> = step.arguments.iter().map(fill).collect();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut has_failed = false;
        let mut compare = |output: Output| {
            has_failed = output.status.code() != Some(step.exit_code);
            if has_failed {
                let name = format!("{command} exit code {}", step.exit_code);
                BREAKS.unlisted([Regression { name, problem: format!("{output:?}") }])
            } else {
                unlisted_keys(&output.stdout)
            }
        };
        let problems = match step.mode.as_str() {
            "run" => compare(support::galoo(&arguments)),
            "poll" => poll(|| compare(support::galoo(&arguments))),
            "password" => compare(support::galoo_reads(&arguments, "password\n")),
            "stream" => unlisted_keys(first_line(&arguments, directory).as_bytes()),
            "write" => {
                fs::write(directory.join(arguments[0]), format!("{}\n", arguments[1])).expect("a writable directory");
                Vec::new()
            }
            "stop" => {
                deployment.as_mut().expect("nodes to stop").stop();
                Vec::new()
            }
            mode => panic!("unknown transcript mode {mode}"),
        };
        if problems.is_empty() || (has_failed && cli::uses_listed_removal(&command_lines, &step.arguments)) {
            continue;
        }
        regressions.extend(problems.iter().map(|problem| format!("galoo {}: {problem}", step.arguments.join(" "))));
        if has_failed {
            break;
        }
    }
    regressions
}

/// Applies the changelog's upgrade steps to the commands of a release. Later steps depend on these, so they cannot
/// just be listed as breaks.
fn with_upgrade_steps(steps: Vec<Step>) -> Vec<Step> {
    let has_operator = steps.iter().flat_map(|step| &step.arguments).any(|argument| argument == "--operator");
    let mut upgraded = Vec::new();
    let mut login = Vec::new();
    for mut step in steps {
        if let Some(position) = step.arguments.iter().position(|argument| argument == "--anonymous-id") {
            step.arguments[position + 1] = format!("device-{:032x}", 1);
        }
        if step.arguments.iter().any(|argument| argument == "--addr") {
            step.arguments.extend(login.iter().cloned());
        }

        // The first user must be an operator, and all later commands need credentials.
        if step.mode == "password" && login.is_empty() && !has_operator {
            let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
            for (mode, line) in
                [("write", "password password"), ("password", "user set admin --operator --addr {addr}")]
            {
                upgraded.push(Step { mode: mode.to_owned(), exit_code: 0, arguments: words(line), keys: Vec::new() });
            }
            login = words("--user admin --password-file {dir}/password");
            // That release made this user an operator too.
            step.arguments.extend(login.iter().cloned().chain(["--operator".to_owned()]));
        }
        upgraded.push(step);
    }
    upgraded
}

fn parse(lines: &[String]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in lines {
        if let Some(key) = line.strip_prefix("  ") {
            steps.last_mut().expect("a step before its keys").keys.push(key.to_owned());
            continue;
        }
        let fields: Vec<&str> = line.splitn(3, ' ').collect();
        let [mode, exit_code, arguments] = fields[..] else { panic!("invalid transcript line: {line}") };
        steps.push(Step {
            mode: mode.to_owned(),
            exit_code: exit_code.parse().expect("an exit code"),
            arguments: serde_json::from_str(arguments).expect("an array of arguments"),
            keys: Vec::new(),
        });
    }
    steps
}

/// Returns the first JSON object that a long-running command prints, and kills the command.
fn first_line(arguments: &[&str], directory: &Path) -> String {
    done(async {
        let mut process = Process::start(support::binary().command(arguments), &directory.join("stream.log"))?;
        process.wait_for_line("{").await
    })
}

/// Returns a regression for each expected key that the output of `command` lacks or has with another type.
fn missing_keys(command: &str, expected: &[String], stdout: &[u8]) -> Vec<Regression> {
    if expected.is_empty() {
        return Vec::new();
    }
    let mut actual = BTreeSet::new();
    for line in String::from_utf8_lossy(stdout).lines() {
        match serde_json::from_str::<Value>(line) {
            Ok(value) => collect_keys(&value, "$", &mut actual),
            Err(error) => {
                let problem = format!("the line {line:?} is not JSON: {error}");
                return vec![Regression { name: format!("{command} $"), problem }];
            }
        }
    }
    let name = |key: &str| format!("{command} {}", key.split_once(' ').expect("a type and a path").1);
    removals(expected, name, &['.', '['], |key| actual.contains(key))
}

fn collect_keys(value: &Value, path: &str, keys: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => "any",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(elements) => {
            for element in elements {
                collect_keys(element, &format!("{path}[]"), keys);
            }
            "array"
        }
        Value::Object(members) => {
            for (key, member) in members {
                collect_keys(member, &format!("{path}.{key}"), keys);
            }
            "object"
        }
    };
    keys.insert(format!("{kind} {path}"));
    keys.insert(format!("any {path}"));
}

#[test]
fn removed_and_retyped_keys_are_reported() {
    let expected = ["object $", "array $.a", "object $.a[]", "number $.a[].b", "any $.c"].map(str::to_owned);
    let names = |stdout: &str| -> Vec<String> {
        missing_keys("galoo x", &expected, stdout.as_bytes()).into_iter().map(|regression| regression.name).collect()
    };
    assert!(names(r#"{"a":[{"b":1,"new":2}],"c":"x"}"#).is_empty());
    assert_eq!(names(r#"{"a":[{"b":"1"}],"c":null}"#), ["galoo x $.a[].b"]);
    assert_eq!(names(r#"{"a":[]}"#), ["galoo x $.a[]", "galoo x $.a[]", "galoo x $.c"]);
}
