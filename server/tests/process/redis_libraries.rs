//! Runs the libraries that backends build on Redis, unmodified, against clusters of three nodes.
//!
//! Each script in `tests/redis/libraries` describes its checks. `.ci/setup full` installs the libraries.

use std::{process::Command, time::Duration};

use crate::{clients::python_that_can, redis, scripts::run_script, support};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis");

/// Longer than the limit of `run.py`, which also ends the workers and servers of a test.
const WAIT_MAX: Duration = Duration::from_secs(540);

/// Python code that fails unless `.ci/setup full` has installed the libraries.
const INSTALLED: &str = "assert (CACHE / 'redis-libraries/bin').is_dir() and (CACHE / 'redisson/libs').is_dir()";

/// Runs the tests that `run.py` knows as `names` on one cluster. Skips `test` if the Python code `needed` fails.
fn run(test: &str, needed: &str, names: &[&str]) {
    let needed = format!("import sys; sys.path.append({SCRIPTS:?}); from resp import CACHE; {needed}");
    let Some(python) = python_that_can(test, &needed) else { return };
    let (_dir, mut cluster, addresses) = redis::start();
    for name in names {
        let mut command = Command::new(&python);
        command.arg(format!("{SCRIPTS}/libraries/run.py")).arg(name).arg(&addresses);
        let output = support::output(command.into(), WAIT_MAX);
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{stdout}{stderr}");
        eprint!("{stdout}");
    }
    cluster.all_run().expect("all nodes run");
}

/// Runs `backlogs.py`, which starts its own nodes, with `arguments` that are separated by spaces.
fn run_backlog(arguments: &str) {
    let needed = format!("import sys; sys.path.append({SCRIPTS:?}); from resp import CACHE; {INSTALLED}");
    run_script("redis/backlogs.py", &needed, &arguments.split(' ').collect::<Vec<_>>());
}

#[test]
fn redis_py_locks_and_writes_large_pipelines() {
    run("redis_py_locks_and_writes_large_pipelines", "import redis", &["redis-py-lock", "redis-py-pipeline"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn redlock_has_one_holder() {
    run("redlock_has_one_holder", INSTALLED, &["redlock"]);
}

#[test]
#[ignore = "full tier: needs Go"]
fn redsync_has_one_holder() {
    run("redsync_has_one_holder", INSTALLED, &["redsync"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn rate_limiter_flexible_shares_a_limit() {
    run("rate_limiter_flexible_shares_a_limit", INSTALLED, &["rate-limiter-flexible"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn colyseus_matches_players_across_processes() {
    run("colyseus_matches_players_across_processes", INSTALLED, &["colyseus"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn socket_io_broadcasts_across_servers() {
    run("socket_io_broadcasts_across_servers", INSTALLED, &["socket.io"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn node_redis_4_scans_every_key() {
    run("node_redis_4_scans_every_key", INSTALLED, &["node-redis-scan"]);
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn bullmq_runs_jobs_and_flows() {
    run("bullmq_runs_jobs_and_flows", INSTALLED, &["bullmq"]);
}

#[test]
#[ignore = "full tier: needs Celery"]
fn celery_runs_tasks_and_workflows() {
    run("celery_runs_tasks_and_workflows", INSTALLED, &["celery"]);
}

#[test]
#[ignore = "full tier: needs RQ"]
fn rq_runs_and_schedules_jobs() {
    run("rq_runs_and_schedules_jobs", INSTALLED, &["rq"]);
}

#[test]
#[ignore = "full tier: needs Django"]
fn django_caches_in_database_1() {
    run("django_caches_in_database_1", INSTALLED, &["django-cache"]);
}

#[test]
#[ignore = "full tier: needs Django"]
fn django_channels_delivers_to_groups() {
    run("django_channels_delivers_to_groups", INSTALLED, &["django-channels"]);
}

#[test]
#[ignore = "full tier: needs Java and Redisson"]
fn redisson_objects_work_across_clients() {
    run("redisson_objects_work_across_clients", INSTALLED, &["redisson"]);
}

#[test]
#[ignore = "full tier: needs Celery"]
fn celery_drains_a_backlog_across_a_leader_kill() {
    run_backlog("celery --jobs 500 --job-bytes 50000");
}

#[test]
#[ignore = "full tier: needs Celery"]
fn celery_holds_delayed_jobs_across_a_leader_kill() {
    run_backlog("celery-delayed --jobs 1000 --job-bytes 20000");
}

#[test]
#[ignore = "full tier: needs Dramatiq"]
fn dramatiq_drains_a_backlog_across_a_leader_kill() {
    run_backlog("dramatiq --jobs 1000 --job-bytes 20000");
}

#[test]
#[ignore = "full tier: needs Node.js"]
fn bullmq_drains_a_backlog_across_a_leader_kill() {
    run_backlog("bullmq --jobs 3500 --job-bytes 10000 --id-bytes 900");
}

#[test]
#[ignore = "full tier: needs Go"]
fn asynq_drains_a_backlog_across_a_leader_kill() {
    run_backlog("asynq --jobs 3500 --job-bytes 10000 --id-bytes 900");
}
