//! `galoo demo --once` passes its checks despite a killed node, with simulated events and with a file. It leaves no
//! processes or directories behind, even if its output is closed early.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

use galoo_harness::Process;
use galoo_workload::{Config, Simulation, Step, ndjson};
use serde_json::Value;

use crate::support;

const EVENTS: u64 = 60_000;

fn demo(directory: &Path, arguments: &[&str]) -> Value {
    let dir = directory.to_str().expect("UTF-8");
    let output = support::galoo(&[&["demo", "--once", "--json", "--dir", dir], arguments].concat());
    let (printed, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}: {printed}\n{stderr}", output.status);
    let report: Value = serde_json::from_str(&printed).expect("one JSON object");
    for proof in ["rollup = raw", "acknowledged = stored", "same everywhere", "trade", "gold conserved", "rank"] {
        assert_eq!(report[proof]["holds"], true, "{proof}: {}", report[proof]["found"]);
    }
    assert!(report["restart"]["killed"].is_string(), "no node was killed: {report}");
    let nodes = report["nodes"].as_array().expect("nodes");
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        let process = node["process"].as_str().expect("a process");
        assert!(!Path::new("/proc").join(process).exists(), "process {process} still runs");
    }
    report
}

#[test]
fn a_simulated_game_is_loaded_through_an_outage_and_verified() {
    let directory = tempfile::tempdir().expect("directory");
    let report = demo(directory.path(), &["--events", &EVENTS.to_string()]);
    assert_eq!((&report["events"], &report["load"]["events"]), (&EVENTS.into(), &EVENTS.into()));
    assert!(report["state"].as_array().is_some_and(|cells| !cells.is_empty()));
    assert_eq!(fs::read_dir(directory.path()).expect("lists").count(), 0, "directories are left");
}

#[test]
#[ignore = "full tier: slow"]
fn a_file_is_imported_through_an_outage_and_verified() {
    let directory = tempfile::tempdir().expect("directory");
    let (nodes, file) = (directory.path().join("nodes"), directory.path().join("game.ndjson"));
    fs::create_dir(&nodes).expect("creates");
    let mut text = String::new();
    for step in Simulation::new(Config::new(2, EVENTS)).expect("a simulation") {
        if let Step::Event(event) = step {
            ndjson::push_line(&mut text, &event);
        }
    }
    fs::write(&file, text).expect("writes");
    let report = demo(&nodes, &["--data", file.to_str().expect("UTF-8")]);
    assert_eq!(report["events"], EVENTS);
    assert_eq!(fs::read_dir(&nodes).expect("lists").count(), 0, "directories are left");
}

/// The reader closes the pipe while the nodes are running, as in `galoo demo 2>&1 | head`.
#[test]
fn the_demo_cleans_up_after_a_broken_pipe() {
    let directory = tempfile::tempdir().expect("directory");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut command = Command::new(env!("CARGO_BIN_EXE_galoo"));
    command.args(["demo", "--once", "--events", &EVENTS.to_string(), "--dir"]).arg(directory.path());
    command.stdout(writer.try_clone().expect("a second end")).stderr(writer);
    let mut demo = command.spawn().expect("starts");
    // The command holds write ends of the pipe, which would prevent this test from seeing the end of the output.
    drop(command);
    let mut processes = Vec::new();
    for line in BufReader::new(reader).lines() {
        let line = line.expect("a line of text");
        if line.starts_with("Three nodes formed a cluster") {
            break;
        }
        let words: Vec<_> = line.split_whitespace().collect();
        if let ["n1" | "n2" | "n3", .., process] = words[..] {
            processes.push(process.to_owned());
        }
    }
    // The demo exits as it does on Ctrl-C.
    let ended = demo.wait().expect("ends");
    assert_eq!(ended.code(), Some(1), "{ended}");
    assert_eq!(processes.len(), 3);
    for process in processes {
        assert!(!Path::new("/proc").join(&process).exists(), "process {process} still runs");
    }
    assert_eq!(fs::read_dir(directory.path()).expect("lists").count(), 0, "directories are left");
}

#[test]
#[ignore = "full tier: runs the whole demo before the live game starts"]
fn the_demo_keeps_a_game_running_for_the_console() {
    let directory = tempfile::tempdir().expect("directory");
    let dir = directory.path().to_str().expect("UTF-8");
    let command = support::binary().command(&["demo", "--events", "20000", "--dir", dir]);
    let mut demo = support::done(async { Process::start(command, &directory.path().join("demo.log")) });
    let line = support::done(demo.wait_for_line("The cluster is running."));
    let http = line.split('/').nth(2).and_then(|address| address.parse().ok()).expect("the console's address");
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_millis();
    let has_new_events = (0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        support::get(http, &format!("/v1/games/live/events?from_ms={now_ms}")).contains("player-")
    });
    let ranks = support::get(http, "/v1/games/live/leaderboards/best_run/top");
    assert!(support::done(demo.stop()).success());
    assert!(has_new_events && ranks.contains("player-"), "{ranks}");
}
