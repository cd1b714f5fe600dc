//! Runs real Kafka clients against three nodes, using the scripts in `tests/kafka`.
//!
//! The scripts take broker addresses, so they also run against Apache Kafka, which `apache.py` starts. `.ci/setup`
//! installs the clients in `GALOO_CACHE`.

use std::{env, path::PathBuf, process::Command, time::Duration};

use galoo_harness::{Cluster, tier};
use tempfile::TempDir;

use crate::{
    clients::{python_that_can, skip_without},
    support,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka");
const CLIENTS: &str = "import confluent_kafka, kafka, lz4, snappy, zstandard";
/// Longer than the scripts' own deadline, and shorter than nextest's.
const WAIT_MAX: Duration = Duration::from_secs(540);

/// Returns a directory of `GALOO_CACHE`. If it is missing, reports that `test` is skipped for lack of `program`.
fn installed(test: &str, program: &str, directory: &str) -> Option<PathBuf> {
    let default = || env::home_dir().unwrap_or_default().join(".cache/galoo");
    let path = env::var_os("GALOO_CACHE").map_or_else(default, PathBuf::from).join(directory);
    if !path.is_dir() {
        skip_without(test, program, "GALOO_CACHE");
        return None;
    }
    Some(path)
}

/// A cluster with Kafka listeners, and the interpreter for its clients.
struct Brokers {
    nodes: Cluster,
    python: String,
    // Declared last, so that it is deleted after the nodes have ended.
    _dir: TempDir,
}

impl Brokers {
    /// Starts three nodes, or returns `None` if the Python clients are missing.
    fn start(test: &str) -> Option<Self> {
        let python = python_that_can(test, CLIENTS)?;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut nodes = support::cluster(dir.path(), 3).with_kafka().expect("free ports");
        support::done(nodes.form());
        Some(Self { nodes, python, _dir: dir })
    }

    fn script(&self, name: &str, arguments: &[&str]) -> Command {
        let addresses = self.nodes.nodes().iter().map(|node| node.kafka.expect("a Kafka listener").to_string());
        let mut command = Command::new(&self.python);
        command.arg(format!("{SCRIPTS}/{name}.py")).arg(addresses.collect::<Vec<_>>().join(",")).args(arguments);
        command
    }
}

/// Runs a script that must succeed and prints its output.
fn run(command: Command) {
    let output = support::output(command.into(), WAIT_MAX);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    eprint!("{stdout}");
}

#[test]
fn clients_produce_consume_and_administer_and_their_state_survives_a_kill() {
    let test = "clients_produce_consume_and_administer_and_their_state_survives_a_kill";
    let Some(mut brokers) = Brokers::start(test) else { return };
    let mut scripts =
        Vec::from(["protocol", "with_kafka_python", "with_confluent"].map(|name| brokers.script(name, &[])));
    if let Some(old_release) = installed(test, "kafka-python-2.0", "kafka-python-2.0") {
        let mut command = brokers.script("with_kafka_python", &[]);
        command.env("PYTHONPATH", old_release);
        scripts.push(command);
    }
    if Command::new("kcat").arg("-V").output().is_ok() {
        scripts.push(brokers.script("with_kcat", &[]));
    } else {
        skip_without(test, "kcat", "PATH");
    }
    // The clients mostly wait.
    std::thread::scope(|scope| {
        for script in scripts {
            scope.spawn(move || run(script));
        }
    });
    brokers.nodes.all_run().expect("no node has exited");

    run(brokers.script("restart", &["before"]));
    support::done(brokers.nodes.kill(&[0, 1, 2]));
    support::done(brokers.nodes.start_again(&[0, 1, 2]));
    run(brokers.script("restart", &["after"]));
}

#[test]
fn clients_receive_the_advertised_address() {
    let Some(python) = python_that_can("clients_receive_the_advertised_address", CLIENTS) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = support::cluster(dir.path(), 1).with_kafka().expect("a free port");
    let advertised = format!("localhost:{}", nodes.nodes()[0].kafka.expect("a Kafka listener").port());
    let mut nodes = nodes.with_arguments(&["--kafka-advertise", &advertised]);
    support::done(nodes.form());
    let mut command = Command::new(python);
    command.arg(format!("{SCRIPTS}/protocol.py")).arg(&advertised).arg("advertised_addresses");
    run(command);
}

/// Runs a script that needs the jars of `program` in a directory of `GALOO_CACHE`.
pub(crate) fn run_with_jars(test: &str, program: &str, directory: &str, script: &str, arguments: &[&str]) {
    if let Some(brokers) = installed(test, program, directory).and_then(|_| Brokers::start(test)) {
        run(brokers.script(script, arguments));
    }
}

#[test]
#[ignore = "full tier: needs Java and Kafka"]
fn the_java_tools_work() {
    run_with_jars("the_java_tools_work", "kafka", "kafka/libs", "with_java_tools", &[]);
}

#[test]
#[ignore = "full tier: needs Java and Spark"]
fn spark_reads_batches_and_streams() {
    run_with_jars("spark_reads_batches_and_streams", "spark", "spark-kafka/libs", "with_spark", &[]);
}

#[test]
#[ignore = "full tier: needs Java and Kafka"]
fn responses_equal_those_of_kafka() {
    let seed = tier::seed(1).to_string();
    run_with_jars("responses_equal_those_of_kafka", "kafka", "kafka/libs", "differential", &["--seed", &seed]);
}

#[test]
#[ignore = "full tier: sends hundreds of megabytes"]
fn requests_beyond_the_limits_are_refused() {
    let Some(brokers) = Brokers::start("requests_beyond_the_limits_are_refused") else { return };
    run(brokers.script("limits", &[]));
}
