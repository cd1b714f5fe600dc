//! Kafka consumer groups on a cluster, with real clients. The checks are in the scripts in `server/tests/kafka`.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
};

use galoo_harness::Cluster;

use crate::{
    clients::{python_that_can, run},
    support::{self, done},
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka");
const IMPORTS: &str = "import confluent_kafka, kafka";

/// Starts nodes without the balancer, so that leaders and replicas stay where a script puts them. Also returns the
/// Kafka addresses.
fn start(dir: &Path, nodes: usize) -> (Cluster, String) {
    let config = dir.join("galoo.toml");
    fs::write(&config, "[cluster]\nbalance = false\n").expect("a configuration file");
    let cluster = support::cluster(dir, nodes).with_arguments(&["--config", &config.display().to_string()]);
    let mut cluster = cluster.with_kafka().expect("free ports");
    done(cluster.form());
    let servers: Vec<_> = cluster.nodes().iter().filter_map(|node| node.kafka).map(|at| at.to_string()).collect();
    (cluster, servers.join(","))
}

/// Runs a scenario of `group_failover.py`, and kills and starts nodes at its request.
fn run_scenario(test: &str, scenario: &str, nodes: usize) {
    let Some(python) = python_that_can(test, IMPORTS) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, servers) = start(dir.path(), nodes);
    let mut command = Command::new(python);
    command.arg(format!("{SCRIPTS}/group_failover.py"));
    command.args([scenario, env!("CARGO_BIN_EXE_galoo"), &cluster.addresses(), &servers]);
    let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the script starts");
    let (mut replies, requests) = (script.stdin.take().expect("a pipe"), script.stdout.take().expect("a pipe"));

    for line in BufReader::new(requests).lines().map_while(Result::ok) {
        let (action, nodes) = line.split_once(' ').expect("an action and nodes");
        let nodes: Vec<usize> = nodes.split(' ').map(|node| node.parse().expect("a node's index")).collect();
        match action {
            "kill" => drop(done(cluster.kill(&nodes))),
            "start" => done(cluster.start_again(&nodes)),
            "skip" => nodes.iter().for_each(|node| {
                cluster.node_mut(*node).variables = galoo_harness::shifted_clock("+8d").expect("run `make setup`");
            }),
            _ => assert_eq!(action, "pid"),
        }
        writeln!(replies, "{}", cluster.process_id(nodes[0]).unwrap_or(0)).expect("the script reads its reply");
    }
    assert!(script.wait().expect("the script ends").success(), "the scenario {scenario} failed");
    cluster.all_run().expect("no node has exited by itself");
}

#[test]
fn groups_rebalance_and_keep_their_rules() {
    let Some(python) = python_that_can("groups_rebalance_and_keep_their_rules", IMPORTS) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let (_cluster, servers) = start(dir.path(), 3);
    let mut command = Command::new(python);
    command.arg(format!("{SCRIPTS}/consumer_groups.py")).arg(servers);
    run(command);
}

#[test]
#[ignore = "full tier: slow"]
fn a_group_loses_a_member_while_the_leader_is_killed_and_shards_split() {
    run_scenario("a_group_loses_a_member_while_the_leader_is_killed_and_shards_split", "failover", 3);
}

#[test]
fn only_a_group_without_members_expires() {
    run_scenario("only_a_group_without_members_expires", "expiry", 1);
}

#[test]
#[ignore = "full tier: repeats the failover on four nodes"]
fn a_group_follows_its_shard_to_other_nodes() {
    run_scenario("a_group_follows_its_shard_to_other_nodes", "failover", 4);
}

#[test]
#[ignore = "full tier: waits until the nodes notice a paused peer"]
fn a_paused_coordinator_is_fenced() {
    run_scenario("a_paused_coordinator_is_fenced", "fencing", 3);
}
