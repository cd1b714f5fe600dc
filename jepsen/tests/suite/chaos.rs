//! The chaos runner, through its command line: a smoke run, an existing cluster, and systems that it must convict.

use std::{fs, path::PathBuf, process::Command};

use galoo_client::Client;
use galoo_harness::{Cluster, Galoo, tier};
use galoo_jepsen::process;
use serde_json::Value;
use tempfile::TempDir;

struct Run {
    dir: TempDir,
    printed: String,
}

/// Runs `galoo-jepsen run`, which must exit with `code`. Keeps the results if it does not.
fn run(arguments: &str, code: i32) -> Run {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_galoo-jepsen"));
    command.arg("run").args(shlex::split(arguments).expect("balanced quotes")).arg("--out").arg(dir.path());
    // Other tests share the machine, so the load stays light.
    if !arguments.contains("--clients") {
        command.args(["--clients", "6"]);
    }
    if !arguments.contains("--seed") {
        command.args(["--seed", &tier::seed(1).to_string()]);
    }
    let output = command.output().expect("runs");
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{printed}\nresults: {}", dir.keep().display());
    Run { dir, printed }
}

impl Run {
    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).expect("a result file")
    }

    fn result(&self) -> Value {
        serde_json::from_str(&self.read("result.json")).expect("JSON")
    }

    /// Returns whether an operation began and succeeded within the first fault, after its first ten seconds.
    fn succeeded_during_the_fault(&self, name: &str) -> bool {
        let time_ns = |value: &Value, field: &str| value[field].as_u64().expect("a time");
        let round = self.result()["rounds"][0].clone();
        let fault = time_ns(&round, "began_ns") + 10_000_000_000..time_ns(&round, "healed_ns");
        let history = self.read("history.jsonl");
        history.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")).any(|operation| {
            let is_inside = ["began_ns", "ended_ns"].iter().all(|field| fault.contains(&time_ns(&operation, field)));
            operation["f"] == name && operation["type"] == "ok" && is_inside
        })
    }

    fn assert_found(&self, kind: &str) {
        let result = self.result();
        let mut anomalies = result["anomalies"].as_array().expect("anomalies").iter();
        assert!(anomalies.any(|anomaly| anomaly["kind"] == kind), "{}", self.printed);
        assert!(self.read("junit.xml").contains("<failure") && self.read("report.html").contains(kind));
    }
}

fn release(commit: &str) -> PathBuf {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/release/build");
    let built = Command::new(script).arg(commit).output().expect("runs");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    String::from_utf8_lossy(&built.stdout).trim().into()
}

#[test]
#[ignore = "full tier: two runs of half a minute"]
fn snapshot_reads_complete_under_continuous_transfers_over_slow_links() {
    for nodes in [3, 5] {
        let run = run(&format!("--workload bank --nodes {nodes} --clients 12 --latency-ms 20 --time 20s"), 0);
        let history = run.read("history.jsonl");
        let operations = history.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let reads: Vec<_> = operations.filter(|operation| operation["f"] == "read").collect();
        assert!(reads.len() > 10, "{} reads", reads.len());
        assert!(reads.iter().all(|read| read["type"] == "ok"), "{:?}", reads.iter().find(|read| read["type"] != "ok"));
        println!("{nodes} nodes: {} reads", reads.len());
    }
}

#[test]
fn transactions_survive_a_fault_of_each_layer() {
    let run = run("--workload list-append --nemesis kill,power-loss,partition-leader,clock-jump,split --time 20s", 0);
    let result = run.result();
    let (operations, rounds) =
        (run.read("history.jsonl").lines().count(), result["rounds"].as_array().expect("rounds"));
    assert_eq!(result["operations"], operations);
    assert_eq!(run.read("history.edn").lines().count(), 2 * (operations + rounds.len()));
    assert!(run.read("junit.xml").contains(r#"tests="1" failures="0""#));
    assert!(run.read("report.html").contains("cut the power") && run.read("replay.txt").contains("--seed"));
    assert!(run.read("node3.log").contains("connected to peer"));
    assert!(!run.dir.path().join("data").exists());
}

#[test]
#[ignore = "full tier: takes a minute"]
fn aliases_and_deletions_survive_splits_and_lost_leaders() {
    run("--workload corrections --nemesis split,merge,kill,partition-leader --time 20s", 0);
}

#[test]
#[ignore = "full tier: takes a minute"]
fn indexes_and_the_change_stream_survive_splits_and_lost_leaders() {
    // With four nodes, some lack a replica, so they read remote shards and relay subscriptions.
    run("--workload accounts --nemesis split,merge,kill,partition-leader --nodes 4 --time 20s", 0);
}

#[test]
fn a_game_equals_its_model() {
    run("--workload game --nemesis split,kill --hold 3s --time 15s", 0);
}

#[test]
#[ignore = "full tier: three runs of two minutes, or GALOO_GAME_SEEDS"]
fn games_equal_their_models_under_faults() {
    let first = tier::seed(1);
    for offset in 0..tier::number("GALOO_GAME_SEEDS").unwrap_or(3) {
        let faults = "split,merge,move,kill,partition-leader";
        run(&format!("--workload game --nemesis {faults} --time 2m --seed {}", first.wrapping_add(offset)), 0);
    }
}

#[test]
#[ignore = "full tier: takes over a minute"]
fn a_timed_suite_runs_mixed_faults_and_reports_totals() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_galoo-jepsen"));
    command.args("suite --minutes 1 --workloads register --clients 12 --time 20s --out".split(' ')).arg(dir.path());
    let output = command.output().expect("runs");
    assert!(output.status.success(), "{output:?}\nresults: {}", dir.keep().display());
    assert!(fs::read_to_string(dir.path().join("summary.md")).expect("a summary").contains("Checked: "));
    assert!(dir.path().join("001-register-mixed/result.json").exists());
}

#[test]
fn unsupported_runs_are_refused() {
    for (arguments, code, cause) in [
        ("--workload nothing", 2, "expected one of"),
        ("--workload log --nemesis kill,flood", 2, "unknown fault \"flood\""),
        ("--workload log --nodes 2", 2, "3..=5"),
        ("--workload log --time 2h", 2, "from 1s to 1h"),
        ("--workload log --nemesis kill --against unused", 2, "cannot be used with"),
        ("--workload log --nemesis upgrade", 3, "needs --previous"),
        ("--workload bank --nemesis upgrade", 3, "does not run on the release"),
        ("--workload kafka --secure", 3, "does not support --secure"),
        ("--workload log --steps append", 3, "does not support --steps"),
        ("--workload log --binary missing", 3, "no galoo binary at missing"),
        ("--workload log --binary /bin/false", 3, "exit status: 1"),
    ] {
        let printed = run(arguments, code).printed;
        assert!(printed.contains(cause), "{arguments}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: runs the workloads one after another"]
async fn the_workloads_run_on_an_existing_cluster_and_clean_up() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::new(Galoo::new(process::binary()?), dir.path(), 3)?.with_kafka()?.with_redis()?;
    cluster.form().await?;
    let (grpc, node) = (cluster.grpc(0), &cluster.nodes()[0]);
    let (kafka, redis) = node.kafka.zip(node.redis).expect("listeners");
    for workload in galoo_chaos_workloads::WORKLOADS {
        let code = if workload.requires == galoo_chaos_workloads::Requirement::OwnCluster { 3 } else { 0 };
        let workload = workload.name;
        run(&format!("--workload {workload} --against {grpc} --kafka {kafka} --redis {redis} --time 6s"), code);
    }
    let games = Client::connect(&grpc).await?.list_games().await?;
    let topics = cluster.galoo().run(&["topic", "list", "--addr", &grpc]).await?;
    let keys =
        cluster.galoo().run(&["sql", "--game", "redis", "-c", "SELECT player_id FROM state", "--addr", &grpc]).await?;
    let left = format!("{games:?}\n{topics}\n{keys}");
    assert!(!left.contains("jepsen_"), "{left}");
    Ok(())
}

#[test]
#[ignore = "full tier: starts another cluster"]
fn ignored_syncs_are_detected() {
    run("--workload log --nemesis power-loss --time 1s --recovery 30s --ignore-syncs", 1).assert_found("lost-write");
}

#[test]
#[ignore = "full tier: takes two minutes"]
fn pipes_survive_the_loss_of_a_zone_in_secure_mode() {
    run("--workload pipes --nemesis zone-loss,kill,split --nodes 5 --secure --cold --time 20s", 0);
}

#[test]
#[ignore = "full tier: takes two minutes"]
fn the_log_archive_survives_a_replaced_node_in_secure_mode() {
    run("--workload archive --nemesis replace-and-stop,partition-leader --secure --cold --time 30s", 0);
}

#[test]
#[ignore = "full tier: takes a minute"]
fn backups_and_restores_succeed_while_shards_change() {
    run("--workload archive --nemesis split,merge,move --time 20s", 0);
}

#[test]
#[ignore = "full tier: builds a Go program and starts two clusters"]
fn porcupine_agrees_on_real_histories() {
    for (faults, code, verdict) in
        [("partition-leader,pause", 0, "linearizable"), ("power-loss --ignore-syncs", 1, "not-linearizable")]
    {
        let run = run(&format!("--workload register --time 1s --nemesis {faults}"), code);
        let mut porcupine = Command::new("go");
        porcupine.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/porcupine")).args(["run", "."]);
        let output = porcupine.arg(run.dir.path().join("history.jsonl")).output().expect("Go is installed");
        assert!(output.stdout.starts_with(verdict.as_bytes()), "{output:?}\n{}", run.printed);
    }
}

#[test]
fn all_nodes_serve_while_the_link_between_two_is_cut() {
    run("--workload trade --nemesis partition-bridge --hold 32s --time 1s", 0);
}

#[test]
#[ignore = "full tier: five faults of 40 seconds"]
fn the_other_nodes_serve_while_one_works_only_in_part() {
    run("--workload trade --nemesis delay,slow-catch-up,disk-low,disk-hang,pause --hold 36s --time 1s", 0);
}

#[test]
#[ignore = "full tier: takes two minutes"]
fn a_node_whose_disk_hangs_exits() {
    let run = run("--workload register --nemesis disk-hang --hold 70s --time 1s", 0);
    assert!(run.printed.contains("which exited"), "{}", run.printed);
}

#[test]
#[ignore = "full tier: takes two minutes"]
fn nodes_that_lack_replicas_serve_across_a_partial_partition_in_secure_mode() {
    run("--workload log --nemesis partition-bridge,kill --nodes 4 --secure --hold 36s --time 1s", 0);
}

#[test]
#[ignore = "full tier: takes a minute"]
fn a_rolling_replacement_of_all_disks_loses_nothing() {
    run("--workload log --nemesis rolling-wipe --time 1s", 0);
}

#[test]
#[ignore = "full tier: takes a minute"]
fn backups_complete_while_one_node_is_distant() {
    let run = run("--workload backup --nemesis delay --hold 45s --time 1s", 0);
    assert!(run.succeeded_during_the_fault("start-backup"), "{}", run.printed);
}

#[test]
#[ignore = "full tier: three runs of two minutes on five nodes"]
fn three_distant_zones_serve_before_and_after_the_loss_of_the_leaders_zone() {
    // A trade's reads are SQL.
    for (workload, operations) in
        [("trade", &["transfer", "read"][..]), ("leaderboard", &["write", "top"]), ("backup", &["start-backup"])]
    {
        let layout = "--nodes 5 --zone-latency-ms 40 --nemesis zone-loss --hold 45s --time 1s --recovery 3m";
        let run = run(&format!("--workload {workload} {layout}"), 0);
        for operation in operations {
            assert!(run.succeeded_during_the_fault(operation), "{workload}: no {operation}\n{}", run.printed);
        }
    }
}

/// Part of the suite `releases`, which the Makefile selects by this module's name.
mod upgrade {
    use super::{release, run};

    #[test]
    #[ignore = "full tier: builds and runs the previous release"]
    fn a_rolling_upgrade_with_a_rollback_loses_nothing() {
        let run = run(&format!("--workload log --nemesis upgrade --time 1s --previous {:?}", release("fbc1263")), 0);
        assert!(run.read("report.html").contains("upgraded all nodes"), "{}", run.printed);
    }
}

/// Releases with bugs that have since been fixed. Only `make known-bugs` runs these tests.
mod known_bugs {
    use super::{release, run};

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn data_loss_after_a_clock_jump_is_detected_in_release_0_1() {
        let arguments = format!("--workload log --nemesis clock-jump --time 1s --binary {:?}", release("d188639"));
        run(&arguments, 1).assert_found("lost-write");
    }

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn inconsistent_snapshots_are_detected_in_release_0_1() {
        run(&format!("--workload snapshot --time 20s --binary {:?}", release("d188639")), 1)
            .assert_found("torn-snapshot");
    }

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn a_replaced_node_that_keeps_its_votes_is_detected_in_release_0_2() {
        let binary = release("9544a2f");
        let run =
            run(&format!("--workload log --nemesis replace-and-stop --time 1s --recovery 30s --binary {binary:?}"), 1);
        run.assert_found("no-recovery");
        assert!(run.printed.contains("is being repaired"), "{}", run.printed);
    }

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn half_working_nodes_are_detected_in_release_0_3() {
        let binary = release("1764012");
        for fault in ["partition-bridge", "disk-hang"] {
            let arguments = format!("--workload log --nemesis {fault} --hold 32s --time 1s --binary {binary:?}");
            run(&arguments, 1).assert_found("unavailable");
        }
        let arguments = format!("--workload log --nemesis rolling-wipe --time 1s --recovery 30s --binary {binary:?}");
        run(&arguments, 1).assert_found("no-recovery");
    }

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn undone_imports_that_stay_in_rollups_are_detected_in_release_0_4() {
        let steps = "append,import,undo,compact";
        let arguments = format!("--workload game --steps {steps} --time 30s --binary {:?}", release("fbc1263"));
        run(&arguments, 1).assert_found("wrong-result");
    }

    #[test]
    #[ignore = "make known-bugs: builds and runs an old release"]
    fn events_lost_by_an_update_during_an_alias_removal_are_detected_in_release_0_4() {
        let steps = "append,update,alias,unalias";
        let arguments = format!("--workload game --steps {steps} --time 5m --binary {:?}", release("fbc1263"));
        run(&arguments, 1).assert_found("lost-events");
    }
}
