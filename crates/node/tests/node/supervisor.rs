//! A panic in a background worker ends the process. Each test runs a node in a child process, which is this executable.

use std::{
    env,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, Output},
    sync::Arc,
    time::Duration,
};

use galoo_node::{Config, NodeHandle, QueryMemory, Workers};
use nix::{
    sys::resource::{Resource, setrlimit},
    sys::signal::Signal,
};
use tokio::{runtime::Handle, sync::watch};

/// Set in the child process, to its data directory.
const DATA_DIR_VARIABLE: &str = "GALOO_SUPERVISOR_TEST_DIR";
/// How long a child keeps running if nothing ends it.
const CHILD_LIFETIME: Duration = Duration::from_secs(30);

/// A query engine that makes the node's memory worker panic.
struct PanickingEngine;

impl QueryMemory for PanickingEngine {
    fn memory_bytes(&self) -> (usize, usize) {
        panic!("planted failure");
    }

    fn limit_spill(&self, _: u64) {}
}

/// Runs the test `name` again in a child process and returns its output. In that child, runs `body` and returns `None`.
///
/// `name` must include the module path, or the child runs no test.
async fn in_child_process(name: &str, body: impl AsyncFnOnce(&Path)) -> Option<Output> {
    if let Some(data_dir) = env::var_os(DATA_DIR_VARIABLE) {
        setrlimit(Resource::RLIMIT_CORE, 0, 0).expect("core dumps can be disabled");
        tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
        body(Path::new(&data_dir)).await;
        return None;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut child = Command::new(env::current_exe().expect("the test executable"));
    child.args(["--exact", name, "--nocapture"]).env(DATA_DIR_VARIABLE, directory.path());
    Some(child.output().expect("the child starts"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_panics_ends_the_process() {
    let child = in_child_process("supervisor::a_worker_that_panics_ends_the_process", async |data_dir| {
        let (_stop, stopped) = watch::channel(false);
        let node_handle = NodeHandle::open(Config::new(data_dir.into()), stopped.clone()).expect("opens");
        let node = node_handle.start_node().await.expect("starts");
        let _workers = Workers::spawn(&node, &Handle::current(), Some(Arc::new(PanickingEngine)), &stopped);
        tokio::time::sleep(CHILD_LIFETIME).await;
    });
    let Some(output) = child.await else { return };

    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.signal(), Some(Signal::SIGABRT as i32), "{}: {log}", output.status);
    assert!(log.contains(r#"task="memory" panic="planted failure""#) && log.contains("aborting"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_during_the_shutdown_is_only_logged() {
    let child = in_child_process("supervisor::a_panic_during_the_shutdown_is_only_logged", async |data_dir| {
        let (stop, stopped) = watch::channel(false);
        let node_handle = NodeHandle::open(Config::new(data_dir.into()), stopped).expect("opens");
        stop.send_replace(true);
        let task = node_handle.supervisor().spawn("late", async { panic!("planted failure") });
        task.await.expect("the supervisor catches the panic");
    });
    let Some(output) = child.await else { return };

    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {log}", output.status);
    assert!(log.contains(r#"task="late" panic="planted failure""#), "{log}");
}
