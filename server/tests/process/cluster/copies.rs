//! Copies of a data directory: a restored node rejoins under a new id, a duplicate stops, and divergence is reported.

use std::{fs, path::Path, process::Command, time::Duration};

use galoo_storage::engine::{
    Direction, Engine, Family, Reader, WriteBatch,
    rocks::{Options, RocksEngine},
};

use super::{
    Nodes, galoo,
    members::{sums, three_of},
    rows, status,
    support::{self, done},
    wait_until,
};

/// Forms a cluster of three nodes with the game `g`, and waits until each node has the first event. The balancer is on,
/// because it must assign replicas to a rejoined node.
fn cluster() -> Nodes {
    let (nodes, _) = three_of(Nodes::with_config(3, ""));
    galoo(&["game", "create", "g", "--shards", "1", "--replicas", "3", "--addr", &nodes.grpc(0)]).expect("created");
    append(&nodes, 0, 1);
    (0..3).for_each(|node| assert_events(&nodes, node, 1));
    nodes
}

fn append(nodes: &Nodes, node: usize, events: usize) {
    for _ in 0..events {
        galoo(&["append", "ann", "login", "--game", "g", "--addr", &nodes.grpc(node)]).expect("stored");
    }
}

fn assert_events(nodes: &Nodes, node: usize, events: usize) {
    assert_eq!(wait_until("SQL is answered", || nodes.events(node, "g").ok()), events.to_string());
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

/// Copies a node's data directory. A running node is paused meanwhile, so that the copy is crash-consistent.
fn back_up(nodes: &Nodes, node: usize) {
    let signal = |name: &str| {
        if let Some(id) = nodes.process_id(node) {
            let sent = Command::new("sh").args(["-c", &format!("kill -{name} {id}")]).status();
            assert!(sent.expect("sh runs").success());
        }
    };
    let data = &nodes.nodes()[node].data;
    signal("STOP");
    copy(data, &data.with_extension("backup"));
    signal("CONT");
}

fn restore(nodes: &Nodes, node: usize) {
    let data = &nodes.nodes()[node].data;
    fs::remove_dir_all(data).expect("removes");
    copy(&data.with_extension("backup"), data);
}

fn ids(nodes: &Nodes) -> Vec<u64> {
    rows(&status(&nodes.grpc(0)), "nodes").filter_map(|node| node["id"].as_u64()).collect()
}

/// Waits until a node logs that it is restored and cannot rejoin yet, and checks that its data is in place.
fn assert_waits(nodes: &Nodes, node: usize) {
    wait_until("the restored node waits", || nodes.log(node).contains("cannot rejoin yet").then_some(()));
    assert!(nodes.log(node).contains("restored from an older copy"));
    assert!(!nodes.nodes()[node].data.join("anew.json").exists());
}

/// Waits until n3 has been replaced by n4, which holds all events.
fn assert_rejoins(nodes: &mut Nodes, events: usize) {
    wait_until("the node rejoins with a new id", || {
        done(async { nodes.all_run() });
        (ids(nodes) == [1, 2, 4]).then_some(())
    });
    wait_until("its replica is that of the others", || {
        let own = sums(&nodes.grpc(2));
        (own.len() == 1 && own == sums(&nodes.grpc(0))).then_some(())
    });
    assert_events(nodes, 2, events);
    assert!(!nodes.log(2).contains("panicked"));
}

#[test]
fn a_node_restored_from_a_copy_of_the_same_run_rejoins() {
    let mut nodes = cluster();
    back_up(&nodes, 2);
    append(&nodes, 2, 5);
    assert_events(&nodes, 2, 6);
    nodes.kill9(2);
    restore(&nodes, 2);
    nodes.launch(2);
    assert_rejoins(&mut nodes, 6);
}

/// The restored node and a lagging peer are a quorum that lacks acknowledged writes, so they must not form one.
#[test]
#[ignore = "full tier: slow"]
fn a_lagging_peer_that_restarted_detects_a_restored_node() {
    let mut nodes = cluster();
    assert!(done(nodes.stop(2)).success());
    back_up(&nodes, 2);
    nodes.restart(2);
    let connections = |nodes: &Nodes| rows(&status(&nodes.grpc(1)), "nodes").all(|node| node["reachable"] == true);
    wait_until("n2 reaches n3 again", || connections(&nodes).then_some(()));
    append(&nodes, 2, 3);
    assert!(done(nodes.stop(1)).success());
    append(&nodes, 0, 3);
    done(nodes.kill(&[0, 2]));
    restore(&nodes, 2);
    nodes.launch(1);
    nodes.launch(2);
    assert_waits(&nodes, 2);
    nodes.launch(0);
    assert_rejoins(&mut nodes, 7);
}

#[test]
#[ignore = "full tier: slow"]
fn a_restored_majority_waits_and_a_restored_cluster_starts() {
    let mut nodes = cluster();
    done(nodes.kill(&[0, 1, 2]));
    (0..3).for_each(|node| back_up(&nodes, node));
    done(nodes.start_again(&[0, 1, 2]));
    (0..3).for_each(|node| append(&nodes, node, 1));
    assert!(done(nodes.stop(0)).success());
    done(nodes.kill(&[1, 2]));
    (1..3).for_each(|node| restore(&nodes, node));
    (0..3).for_each(|node| nodes.launch(node));
    (1..3).for_each(|node| assert_waits(&nodes, node));

    done(nodes.kill(&[0, 1, 2]));
    (0..3).for_each(|node| restore(&nodes, node));
    done(nodes.start_again(&[0, 1, 2]));
    append(&nodes, 1, 1);
    (0..3).for_each(|node| assert_events(&nodes, node, 2));
    assert_eq!(ids(&nodes), [1, 2, 3]);
}

#[test]
fn a_copy_of_a_running_node_stops() {
    let mut nodes = cluster();
    back_up(&nodes, 2);
    let backup = nodes.nodes()[2].data.with_extension("backup");
    let assert_copy_stops = |nodes: &Nodes| {
        let mut command = support::binary().command(&["server", "--data-dir", backup.to_str().expect("UTF-8")]);
        command.args(["--grpc", "127.0.0.1:0", "--pg", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        let output = support::output(command, Duration::from_secs(30));
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let expected = format!("n3 is already running at {}", nodes.grpc(2));
        assert!(output.status.code() == Some(3) && stderr.contains(&expected), "{stderr}");
        for observer in 0..2 {
            let reported = status(&nodes.grpc(observer));
            assert!(
                rows(&reported, "nodes").any(|node| node["id"] == 3 && node["grpc"] == nodes.grpc(2)),
                "{reported}"
            );
        }
    };
    assert_copy_stops(&nodes);

    // After the real node has moved, only the peers know its address.
    nodes.kill9(2);
    nodes.relocate(2).expect("free ports");
    nodes.restart(2);
    for observer in 0..2 {
        let is_found = || rows(&status(&nodes.grpc(observer)), "nodes").any(|node| node["grpc"] == nodes.grpc(2));
        wait_until("the node is found", || is_found().then_some(()));
    }
    assert_copy_stops(&nodes);
    append(&nodes, 2, 1);
    assert_events(&nodes, 2, 2);
    assert_eq!(ids(&nodes), [1, 2, 3]);
}

#[test]
#[ignore = "full tier: waits for two background passes, which are at least 10 s apart"]
fn diverged_replicas_are_reported() {
    let mut nodes = cluster();
    let addr = nodes.grpc(0);
    galoo(&["put", "ann", "s:gold", "7", "--game", "g", "--addr", &addr]).expect("put");
    galoo(&["compact", "--game", "g", "--addr", &addr]).expect("compacts");
    let total = |nodes: &Nodes, name: &str| (0..3).map(|node| done(nodes.metric(node, name))).sum::<f64>();
    wait_until("replicas are compared", || (total(&nodes, "galoo_replica_comparisons_total") >= 2.0).then_some(()));
    assert_eq!(rows(&status(&addr), "diverged").count(), 0);

    assert!(done(nodes.stop(2)).success());
    let engine = RocksEngine::open(&nodes.nodes()[2].data.join("data"), &Options::default()).expect("opens");
    let (start, end, mut batch) = ([0u8], [u8::MAX; 9], WriteBatch::default());
    let mut cells = engine.rows(Family::Cells, &start[..]..&end[..], Direction::Forward).expect("reads");
    while let Some((key, _)) = cells.next().expect("reads") {
        batch.delete(Family::Cells, key.to_vec());
    }
    drop(cells);
    assert!(!batch.is_empty(), "the replica has no cell");
    engine.write(batch).expect("writes");
    engine.flush().expect("flushes");
    drop(engine);
    nodes.restart(2);
    append(&nodes, 0, 1);

    for observer in 0..3 {
        let found = wait_until("every node reports it", || status(&nodes.grpc(observer))["diverged"].get(0).cloned());
        assert!(found.as_str().is_some_and(|found| found.contains("n3")), "{found}");
    }
    assert!(total(&nodes, "galoo_replicas_diverged") >= 1.0);
    assert!((0..3).any(|node| nodes.log(node).contains("replicas have diverged")));
}
