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

use super::deployment::{Deployment, poll};
use crate::support::{self, done};

struct Step {
    mode: String,
    exit_code: i32,
    arguments: Vec<String>,
    /// The expected lines of the form `TYPE PATH`.
    keys: Vec<String>,
}

/// Replays a transcript and returns the regressions. Stops at a wrong exit code, because later steps depend on it.
pub fn replay(lines: &[String], directory: &Path, mut deployment: Option<&mut Deployment>) -> Vec<String> {
    // A socket that is bound but does not listen refuses connections, and no other process can take its port.
    let closed = TcpSocket::new_v4().expect("a socket");
    closed.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let closed_addr = closed.local_addr().expect("a bound socket");
    let addr = deployment.as_ref().map_or(closed_addr, |deployment| deployment.grpc(0));
    let fill = |argument: &String| {
        argument
            .replace("{dir}", directory.to_str().expect("a UTF-8 path"))
            .replace("{addr}", &addr.to_string())
            .replace("{closed}", &closed_addr.to_string())
    };

    let mut regressions = Vec::new();
    for step in parse(lines) {
        let arguments: Vec<String> = step.arguments.iter().map(fill).collect();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut has_failed = false;
        let mut compare = |output: Output| {
            has_failed = output.status.code() != Some(step.exit_code);
            if has_failed {
                vec![format!("expected exit code {}: {output:?}", step.exit_code)]
            } else {
                missing_keys(&step.keys, &output.stdout)
            }
        };
        let problems = match step.mode.as_str() {
            "run" => compare(support::galoo(&arguments)),
            "poll" => poll(|| compare(support::galoo(&arguments))),
            "password" => compare(support::galoo_reads(&arguments, "password\n")),
            "stream" => missing_keys(&step.keys, first_line(&arguments, directory).as_bytes()),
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
        regressions.extend(problems.iter().map(|problem| format!("galoo {}: {problem}", step.arguments.join(" "))));
        if has_failed {
            break;
        }
    }
    regressions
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

/// Describes each expected key that the output lacks or has with another type.
fn missing_keys(expected: &[String], stdout: &[u8]) -> Vec<String> {
    if expected.is_empty() {
        return Vec::new();
    }
    let mut actual = BTreeSet::new();
    for line in String::from_utf8_lossy(stdout).lines() {
        match serde_json::from_str::<Value>(line) {
            Ok(value) => collect_keys(&value, "$", &mut actual),
            Err(error) => return vec![format!("the line {line:?} is not JSON: {error}")],
        }
    }
    expected.iter().filter(|key| !actual.contains(*key)).map(|key| format!("the output has no {key}")).collect()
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
    let expected = ["number $.a[].b".to_owned(), "any $.c".to_owned()];
    assert!(missing_keys(&expected, br#"{"a":[{"b":1,"new":2}],"c":"x"}"#).is_empty());
    assert_eq!(missing_keys(&expected, br#"{"a":[{"b":"1"}],"c":null}"#).len(), 1);
    assert_eq!(missing_keys(&expected, br#"{"a":[]}"#).len(), 2);
}
