//! The CPU limit of long queries follows the write latency of a real node.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use crate::support::{self, Server};

const DEADLINE: Duration = Duration::from_secs(60);
const GAUGE: &str = "galoo_query_cpu_limit_percent ";

/// Calls `step` until the node reports the limit `percent`.
fn until_limit_is(server: &Server, percent: &str, step: impl Fn()) {
    let start = Instant::now();
    loop {
        let metrics = support::get(server.http(), "/metrics");
        let limit = metrics.lines().find_map(|line| line.strip_prefix(GAUGE));
        if limit == Some(percent) {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "the limit is {limit:?}; expected {percent}");
        step();
    }
}

#[test]
fn slow_writes_lower_the_limit_until_they_stop() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("galoo.toml");
    // Writes of 1,000 events with several in flight cannot meet a target of 1 ms.
    fs::write(&config, "[query]\nwrite_p99_target_ms = 1\ncpu_percent = 70\n").unwrap();
    let server = Server::start(&directory.path().join("data"), &["--config", config.to_str().unwrap()]);
    let idle = || thread::sleep(Duration::from_millis(50));
    until_limit_is(&server, "100", idle);

    let addr = server.grpc().to_string();
    let galoo = |command: &str| {
        let arguments: Vec<_> = command.split(' ').chain(["--addr", &addr]).collect();
        let output = support::galoo(&arguments);
        assert!(output.status.success(), "{output:?}");
    };
    galoo("game create g --shards 1");
    until_limit_is(&server, "70", || {
        galoo("bench append --game g --batch 1000 --in-flight 8 --seconds 2 --warm-up-seconds 0")
    });
    until_limit_is(&server, "100", idle);
}
