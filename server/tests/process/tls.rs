//! TLS between nodes, on real processes. The script in `tests/tls` starts its own nodes.

use std::process::Command;

use galoo_harness::{Cluster, Galoo, Security};

use crate::clients::{python_that_can, run};

fn run_scenario(test: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(test, "import grpc") else { return };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tls/secure_cluster.py"));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    run(command);
}

#[test]
fn a_secure_cluster_replicates_and_admits_only_its_own_node_certificates() {
    run_scenario("a_secure_cluster_replicates_and_admits_only_its_own_node_certificates", &["membership"]);
}

#[test]
#[ignore = "full tier: starts a second three-node cluster"]
fn certificates_and_the_ca_rotate_without_a_restart() {
    run_scenario("certificates_and_the_ca_rotate_without_a_restart", &["rotation"]);
}

#[test]
#[ignore = "full tier: restarts each of three nodes twice"]
fn two_rolling_restarts_switch_a_cluster_to_secure_mode() {
    run_scenario("two_rolling_restarts_switch_a_cluster_to_secure_mode", &["switch"]);
}

#[tokio::test]
async fn plaintext_clients_are_served_only_with_the_insecure_flag() -> anyhow::Result<()> {
    let (dir, plaintext) = (tempfile::tempdir()?, Galoo::new(env!("CARGO_BIN_EXE_galoo").into()));
    let mut cluster = Cluster::new(plaintext.clone(), dir.path(), 1)?.secure()?;
    cluster.form().await?;
    let list = ["game", "list", "--addr", &cluster.grpc(0)];
    let refused = plaintext.run(&list).await.expect_err("refused").to_string();
    assert!(refused.contains("requires TLS"), "{refused}");
    cluster.restart_with(0, Security::Transitional(cluster.certs_dir().to_owned())).await?;
    plaintext.run(&list).await?;
    cluster.galoo().run(&list).await?;
    Ok(())
}
