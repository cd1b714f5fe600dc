//! Data directories that a release wrote still open, return the same results and accept writes.
//!
//! Each fixture was archived after `kill -9`, so opening it also replays Raft log entries in the released format. The
//! release itself produced all expected results, including those that follow the writes of this test.
//!
//! The fixtures `single` and `cluster` hold events, state and rollups. From release 0.2.0 on, `single-features` and
//! `cluster-features` hold every other kind of data that the release stores, including a backup repository. Those need
//! Kafka and Redis clients and a webhook receiver, so `tools/release/feature_replay.py` checks them.

mod old_peers;

use std::{collections::BTreeMap, fs, path::Path, process::Command, time::Duration};

use galoo_proto::ClusterVersion;

use serde::Deserialize;
use serde_json::Value;

use super::{
    deployment::{Deployment, poll},
    release::Release,
};
use crate::{
    scripts::run_script,
    support::{self, Row},
};

/// The releases before the last one, newest first. Their nodes raise the cluster version when they start.
const EARLIER_RELEASES: [&str; 3] = ["1764012", "9544a2f", FIRST_RELEASE];
/// Release 0.1.0 has no feature fixtures. A missing fixture of any other release fails the test.
const FIRST_RELEASE: &str = "d188639";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// The contents of `NAME.expected.json`, as written by `tools/release/data_fixture.py`.
#[derive(Deserialize)]
struct Expected {
    game: String,
    user: String,
    password: String,
    forgotten_players: Vec<String>,
    verified_rollups: Vec<String>,
    /// A summary of each node's data directory. The test only counts them.
    nodes: Vec<Value>,
    /// Results on the unpacked archive.
    before: Vec<Check>,
    /// Further events, state changes and repeated imports.
    writes: Vec<Check>,
    /// Results after `writes`.
    after: Vec<Check>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Check {
    /// A statement and the rows that psql prints.
    Sql { sql: String, rows: Vec<Row> },
    /// A command and the lines that it prints with `--json`. `{dir}` stands for the unpacked archive.
    Command { args: Vec<String>, output: Vec<Value> },
}

/// What becomes of the last node of a fixture.
#[derive(Clone, Copy, PartialEq)]
enum LastNode {
    /// It starts with the others.
    Starts,
    /// It starts after the others have raised the cluster version and accepted writes.
    Returns,
    /// It never starts, and an empty node replaces it.
    IsGone,
}

#[test]
fn released_standalone_data_opens_and_accepts_writes() {
    for release in Release::all() {
        upgrade(&release, "single", LastNode::Starts);
    }
}

#[test]
fn cluster_data_of_the_last_release_opens_and_accepts_writes() {
    upgrade(&Release::last(), "cluster", LastNode::Starts);
}

#[test]
fn cluster_data_of_an_earlier_release_opens_with_a_node_that_returns() {
    upgrade(&earlier_releases()[0], "cluster", LastNode::Returns);
}

#[test]
#[ignore = "full tier: slow"]
fn cluster_data_of_earlier_releases_opens_and_accepts_writes() {
    for release in earlier_releases() {
        upgrade(&release, "cluster", LastNode::Starts);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn cluster_data_of_the_other_releases_opens_with_a_node_that_returns() {
    for release in Release::all().into_iter().filter(|release| !release.is(EARLIER_RELEASES[0])) {
        upgrade(&release, "cluster", LastNode::Returns);
    }
}

#[test]
fn cluster_data_of_the_first_release_opens_with_a_node_that_is_gone() {
    for release in Release::all().into_iter().filter(|release| release.is(FIRST_RELEASE)) {
        upgrade(&release, "cluster", LastNode::IsGone);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn cluster_data_of_the_other_releases_opens_with_a_node_that_is_gone() {
    for release in Release::all().into_iter().filter(|release| !release.is(FIRST_RELEASE)) {
        upgrade(&release, "cluster", LastNode::IsGone);
    }
}

#[test]
fn released_standalone_features_work_and_restore() {
    for release in Release::all().into_iter().filter(|release| !release.is(FIRST_RELEASE)) {
        replay_features(&release, "single-features");
    }
}

#[test]
fn cluster_features_of_the_last_release_work_and_restore() {
    replay_features(&Release::last(), "cluster-features");
}

#[test]
#[ignore = "full tier: slow"]
fn cluster_features_of_earlier_releases_work_and_restore() {
    for release in earlier_releases().into_iter().filter(|release| !release.is(FIRST_RELEASE)) {
        replay_features(&release, "cluster-features");
    }
}

fn earlier_releases() -> Vec<Release> {
    assert_eq!(Release::all().len(), EARLIER_RELEASES.len() + 1, "every release but the last must be listed");
    let find = |commit| Release::all().into_iter().find(|release| release.is(commit)).expect("is recorded");
    EARLIER_RELEASES.map(find).into()
}

fn unpack(release: &Release, name: &str, directory: &Path) {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(release.path(&format!("{name}.tar.gz"))).arg("-C").arg(directory);
    assert!(tar.status().expect("tar runs").success(), "cannot unpack the {name} fixture");
}

fn replay_features(release: &Release, name: &str) {
    let fixture = release.path(name);
    let fixture = fixture.to_str().expect("a UTF-8 path");
    run_script("../../tools/release/feature_replay.py", "from typing import Self", &[fixture]);
}

fn upgrade(release: &Release, name: &str, last_node: LastNode) {
    let expected: Expected =
        serde_json::from_str(&release.read(&format!("{name}.expected.json"))).expect("valid expected results");
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let directory = temporary.path();
    unpack(release, name, directory);

    // The archived configuration disables age-based compaction, so the queries read the released chunks.
    let config = directory.join("galoo.toml");
    if last_node == LastNode::IsGone {
        // The balancer moves the replicas of a removed node.
        let archived = fs::read_to_string(&config).expect("reads");
        fs::write(&config, archived.replace("balance = false", "balance = true")).expect("writes");
    }
    let node_count = expected.nodes.len();
    let running = node_count - usize::from(last_node != LastNode::Starts);
    let deployment =
        Deployment::open(directory, node_count, running, &["--config", config.to_str().expect("a UTF-8 path")]);
    let mut fixture = Fixture { release, expected: &expected, directory, deployment, is_upgraded: false };
    for node in 0..running {
        let status = fixture.galoo(node, &["status"]).expect("a status");
        assert_eq!(status[0]["cluster_version"], ClusterVersion::OLDEST.number(), "only the operator goes further");
    }
    fixture.verify("after opening", &expected.before);

    release.assert_compatible(&fixture.differences("while writing", 0, &expected.writes));
    release.assert_compatible(&poll(|| fixture.differences("after writing", 0, &expected.after)));

    match last_node {
        LastNode::Starts => {}
        LastNode::Returns => {
            fixture.deployment.start(running..node_count);
            fixture.verify("after the last node has returned", &expected.after);
        }
        LastNode::IsGone => {
            let refusal = fixture.galoo(0, &["cluster", "upgrade"]).expect_err("the newest version needs every member");
            assert!(refusal.contains("galoo node remove n3"), "{refusal}");
            // A removal waits until another node has taken over the replicas.
            fs::remove_dir_all(directory.join("node3")).expect("deletes");
            fixture.deployment.start(running..node_count);
            fixture.galoo(0, &["node", "remove", "n3", "--dead"]).expect("the node is removed");
            fixture.verify("after the last node was replaced", &expected.after);
        }
    }

    fixture.deployment.crash_and_restart();
    fixture.verify("after a restart", &expected.after);

    // The release's rows and segments must also survive a compaction in the newest formats.
    fixture.galoo(0, &["cluster", "upgrade", "--require-credentials"]).expect("the cluster version is raised");
    fixture.is_upgraded = true;
    fixture.galoo(0, &["compact", "--game", &expected.game]).expect("compaction succeeds");
    fixture.verify("after an upgrade and a compaction", &expected.after);

    // The release split a shard after it had materialized `hourly`. These players are on both sides of that split.
    for player in ["p00", "p01", "p02", "p03", "p04", "p05", "p06", "p07"] {
        fixture.galoo(0, &["forget", "--game", &expected.game, player]).expect("the player is forgotten");
    }
    let sql = "SET galoo.rewrite = off; SELECT (SELECT sum(events) FROM hourly) - (SELECT count(*) FROM events)";
    let no_excess = [Check::Sql { sql: sql.to_owned(), rows: vec![vec![Some("0".to_owned())]] }];
    release.assert_compatible(&poll(|| fixture.differences("after erasures", 0, &no_excess)));

    fixture.deployment.stop();
    for node in 1..=node_count {
        let data = directory.join(format!("node{node}"));
        let output = support::galoo(&["debug", "check", data.to_str().expect("a UTF-8 path")]);
        assert!(output.status.success(), "node {node} fails the integrity check: {output:?}");
    }
}

/// Removes the `.0` that release 0.1.0 appends to a whole float, and PostgreSQL does not.
fn without_empty_fractions(rows: &[Vec<Option<String>>]) -> Vec<Vec<Option<&str>>> {
    fn plain(cell: &str) -> &str {
        cell.strip_suffix(".0").filter(|integer| integer.parse::<i64>().is_ok()).unwrap_or(cell)
    }
    rows.iter().map(|row| row.iter().map(|cell| cell.as_deref().map(plain)).collect()).collect()
}

/// Removes the zone that event times have after the upgrade. The results of views and rollups must not change.
fn without_zones(sql: &str, mut rows: Vec<Row>) -> Vec<Row> {
    for cell in rows.iter_mut().flatten().flatten().filter(|_| sql.contains("FROM events")) {
        *cell = cell.trim_end_matches("+00").to_owned();
    }
    rows
}

/// Corrects a recorded result: releases up to 0.3.0 ignore the second key of this `ORDER BY`.
fn with_sorted_ties(sql: &str, rows: &[Vec<Option<String>>]) -> Vec<Vec<Option<String>>> {
    let mut rows = rows.to_vec();
    if sql == "SELECT * FROM leaderboard ORDER BY 1, 2" {
        rows.chunk_by_mut(|previous, next| previous[0] == next[0]).for_each(<[_]>::sort);
    }
    rows
}

/// An unpacked fixture with its running nodes.
struct Fixture<'a> {
    release: &'a Release,
    expected: &'a Expected,
    directory: &'a Path,
    deployment: Deployment,
    /// Whether the cluster version has been raised. Commands then log in as the fixture's user.
    is_upgraded: bool,
}

impl Fixture<'_> {
    /// Checks the results on every node, and everything else that must hold in each phase of the test.
    fn verify(&self, phase: &str, checks: &[Check]) {
        let Expected { game, user, forgotten_players, verified_rollups, .. } = self.expected;
        for node in 0..self.deployment.node_count() {
            // Each replica removes erased players from its rollups in the background, also after a log replay.
            self.release.assert_compatible(&poll(|| self.differences(phase, node, checks)));
        }
        for player in forgotten_players {
            // An export lists the player's cells, events and rollup rows.
            assert_eq!(self.galoo(0, &["export", "--game", game, player]), Ok(Vec::new()), "{phase}: {player}");
        }
        let mut compared_events = 0;
        for table in verified_rollups {
            let report = self.galoo(0, &["rollup", "verify", "--game", game, table]);
            let report = report.unwrap_or_else(|error| panic!("{phase}: {table} differs from the events: {error}"));
            compared_events += report[0]["events"].as_u64().expect("an event count");
        }
        assert!(compared_events > 0, "{phase}: the verification of the rollups compared no events");
        let intruder = format!("dbname={game} user={user} password=wrong");
        let login = support::psql_with(self.deployment.pg(0).port(), &intruder, "SELECT 1");
        assert!(login.is_err(), "{phase}: a wrong password was accepted");
        self.release.assert_compatible(&poll(|| self.diverged_replicas(phase)));
    }

    /// Compares every node's checksums with the first node's. They also differ while a replica is lagging.
    fn diverged_replicas(&self, phase: &str) -> Vec<String> {
        let Deployment::Cluster(_) = &self.deployment else { return Vec::new() };
        let of_node = |node: usize| -> BTreeMap<String, [Value; 3]> {
            let lines = self.galoo(node, &["checksum", "--local", "--game", &self.expected.game]).expect("checksums");
            let state = |shard: &Value| ["applied", "events", "checksum"].map(|key| shard[key].clone());
            lines[0]
                .as_array()
                .expect("shards")
                .iter()
                .map(|shard| (shard["shard"].to_string(), state(shard)))
                .collect()
        };
        let replicas: Vec<_> = (0..self.deployment.node_count()).map(of_node).collect();
        if replicas.iter().all(|shards| !shards.is_empty() && *shards == replicas[0]) {
            Vec::new()
        } else {
            vec![format!("{phase}: the replicas' checksums differ: {replicas:?}")]
        }
    }

    fn differences(&self, phase: &str, node: usize, checks: &[Check]) -> Vec<String> {
        let differences = checks.iter().filter_map(|check| self.difference(node, check));
        differences.map(|text| format!("{phase}, node {}: {text}", node + 1)).collect()
    }

    /// Runs a check and describes the difference, if there is one.
    fn difference(&self, node: usize, check: &Check) -> Option<String> {
        match check {
            Check::Sql { sql, rows } => {
                let Expected { game, user, password, .. } = self.expected;
                let parameters = format!("dbname={game} user={user} password={password}");
                let actual = support::psql_with(self.deployment.pg(node).port(), &parameters, sql);
                let actual = actual.map(|rows| if self.is_upgraded { without_zones(sql, rows) } else { rows });
                let rows = &with_sorted_ties(sql, rows);
                let matches = actual
                    .as_ref()
                    .is_ok_and(|actual| without_empty_fractions(actual) == without_empty_fractions(rows));
                (!matches).then(|| format!("{sql}\n  expected {rows:?}\n  actual {actual:?}"))
            }
            Check::Command { args, output } => {
                let directory = self.directory.to_str().expect("a UTF-8 path");
                let arguments: Vec<String> = args.iter().map(|argument| argument.replace("{dir}", directory)).collect();
                let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
                let actual = self.galoo(node, &arguments);
                let matches = match &actual {
                    // Release 0.1.0 recorded no lines, so a repeated import of its files is refused. The results after
                    // the writes show that it stored nothing.
                    _ if self.release.is(FIRST_RELEASE) && repeats_released_import(args) => {
                        actual.as_ref().is_err_and(|refusal| refusal.contains("without recording its lines"))
                    }
                    Ok(actual) => extends_each(actual, output),
                    Err(_) => false,
                };
                (!matches).then(|| format!("galoo {}\n  expected {output:?}\n  actual {actual:?}", args.join(" ")))
            }
        }
    }

    /// Runs a client command with `--json` against a node. Returns its lines, or its output if it fails.
    fn galoo(&self, node: usize, arguments: &[&str]) -> Result<Vec<Value>, String> {
        let mut command = support::binary().command(arguments);
        command.args(["--json", "--addr"]).arg(self.deployment.grpc(node).to_string());
        command.env("PGPASSWORD", &self.expected.password);
        if self.is_upgraded {
            command.env("GALOO_USER", &self.expected.user).env("GALOO_PASSWORD", &self.expected.password);
        }
        let output = support::output(command, COMMAND_TIMEOUT);
        if !output.status.success() {
            return Err(format!("{output:?}"));
        }
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        lines.collect::<Result<Vec<Value>, _>>().map_err(|error| format!("invalid JSON: {error}"))
    }
}

/// Returns whether a command imports a file that the release has imported. `upgrade.ndjson` is the only new one.
fn repeats_released_import(arguments: &[String]) -> bool {
    arguments[0] == "import" && !arguments.iter().any(|argument| argument.ends_with("upgrade.ndjson"))
}

/// Returns whether `actual` equals `expected`, ignoring object keys that only `actual` has.
fn extends(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            expected.iter().all(|(key, expected)| actual.get(key).is_some_and(|actual| extends(actual, expected)))
        }
        (Value::Array(actual), Value::Array(expected)) => extends_each(actual, expected),
        _ => actual == expected,
    }
}

fn extends_each(actual: &[Value], expected: &[Value]) -> bool {
    actual.len() == expected.len() && actual.iter().zip(expected).all(|(actual, expected)| extends(actual, expected))
}

#[test]
fn comparison_allows_new_keys_only() {
    use serde_json::json;

    let expected = json!([{"a": 1, "b": null}]);
    assert!(extends(&json!([{"a": 1, "b": null, "c": 2}]), &expected));
    for changed in [json!([{"a": 1}]), json!([{"a": 2, "b": null}]), json!([]), json!([{"a": 1, "b": null}, {}])] {
        assert!(!extends(&changed, &expected), "{changed}");
    }
}
