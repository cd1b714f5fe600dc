//! Bootstrap forms exactly one cluster from the listed nodes, despite crashes and concurrent requests.

use std::{collections::BTreeSet, fs, thread};

use serde_json::Value;

use super::{
    Nodes, galoo, init, status,
    support::{self, Server, done},
    wait_until,
};

/// Returns the cluster id and node id that are stored in a node's data directory.
fn whose(nodes: &Nodes, node: usize) -> Option<(String, u64)> {
    let bytes = fs::read(nodes.nodes()[node].data.join("node.json")).ok()?;
    let identity: Value = serde_json::from_slice(&bytes).expect("a whole file");
    Some((identity["cluster_id"].as_str()?.to_owned(), identity["node_id"].as_u64()?))
}

/// Asserts that all nodes belong to one cluster, have ids in list order and accept writes.
fn assert_one_cluster(nodes: &mut Nodes) {
    nodes.all_ready();
    let all: Vec<_> = (0..nodes.count()).map(|node| whose(nodes, node).expect("a member")).collect();
    assert_eq!(all.iter().map(|(cluster, _)| cluster).collect::<BTreeSet<_>>().len(), 1, "{all:?}");
    assert_eq!(all.iter().map(|(_, node)| *node).collect::<Vec<_>>(), [1, 2, 3]);
    galoo(&["game", "create", "g", "--addr", &nodes.grpc(1)]).expect("created");
    for addr in nodes.addrs() {
        galoo(&["append", "ann", "login", "--game", "g", "--addr", &addr]).expect("stored");
    }
    assert!((0..3).all(|node| nodes.events(node, "g").as_deref() == Ok("3")));
}

/// If any node crashes during bootstrap, including the coordinator, `cluster init` on another node resumes it.
#[test]
#[ignore = "full tier: slow"]
fn bootstrap_resumes_after_a_crash() {
    // `cluster init` is sent to `target`. `victim` is killed as soon as `member` has stored its identity.
    for (victim, member, target) in [(0, 0, 0), (1, 0, 2), (0, 2, 1)] {
        let mut nodes = Nodes::new(3);
        nodes.wait_for_cluster();
        let addr = nodes.grpc(target);
        let first = thread::spawn(move || init(&addr));
        // The pauses of `wait_until` could outlast the rest of the bootstrap.
        while whose(&nodes, member).is_none() && !first.is_finished() {
            thread::yield_now();
        }
        wait_until("a node is a member", || whose(&nodes, member));
        nodes.kill9(victim);
        let first = first.join().expect("ends");
        nodes.launch(victim);
        let again = wait_until("the cluster forms", || init(&nodes.grpc((target + 1) % 3)).ok());
        assert!(first.is_err() || first.is_ok_and(|first| first["cluster_id"] == again["cluster_id"]));
        assert_one_cluster(&mut nodes);
    }
}

#[test]
fn concurrent_init_requests_form_one_cluster() {
    let mut nodes = Nodes::new(3);
    nodes.wait_for_cluster();
    let requests: Vec<_> = nodes.addrs().into_iter().map(|addr| thread::spawn(move || init(&addr))).collect();
    let formed =
        requests.into_iter().map(|request| request.join().expect("ends").expect("formed")["cluster_id"].to_string());
    assert_eq!(formed.collect::<BTreeSet<_>>().len(), 1);
    assert_one_cluster(&mut nodes);
}

#[test]
fn clusters_do_not_mix() {
    let mut nodes = Nodes::new(3);
    let addrs = nodes.addrs();
    let refused = |words: &str| {
        let (code, stderr) = wait_until("it is refused", || init(&addrs[0]).err().filter(|(code, _)| *code == Some(3)));
        assert!(stderr.contains(words), "{code:?} {stderr}");
    };
    // A standalone node rejects `cluster init`, but an uninitialized node can join it.
    let alone = nodes.dir.path().join("alone");
    let server = Server::start(&alone, &[]);
    let (code, stderr) = init(&server.grpc().to_string()).expect_err("refused");
    assert!(code == Some(3) && stderr.contains("without --join"), "{stderr}");
    nodes.launch_to_join(0, &[addrs[0].clone(), server.grpc().to_string()].join(","));
    done(nodes.ready(0));
    let (joined, first) = (status(&addrs[0]), status(&server.grpc().to_string()));
    assert!(joined["node_id"] == 2 && joined["cluster_id"] == first["cluster_id"], "{joined}, {first}");
    nodes.kill9(0);
    fs::remove_dir_all(&nodes.nodes()[0].data).expect("removes");

    // Bootstrap fails if a node is unreachable, or if a node has a different list.
    nodes.launch(0);
    let created = || galoo(&["game", "create", "g", "--addr", &addrs[0]]).err();
    wait_until("no game is made", || created().filter(|(_, stderr)| stderr.contains("belongs to no cluster yet")));
    let (code, stderr) =
        wait_until("it answers", || init(&addrs[0]).err().filter(|(_, stderr)| stderr.contains("is unreachable")));
    assert!(code == Some(4) && addrs[1..].iter().any(|addr| stderr.contains(addr)), "{stderr}");
    let turned = [&addrs[1], &addrs[0], &addrs[2]].map(String::as_str).join(",");
    nodes.launch_to_join(1, &turned);
    nodes.launch(2);
    refused(&format!("node lists differ: {} has {turned}", addrs[1]));
    done(nodes.kill(&[0, 1, 2]));

    // Repeating `cluster init` on any node changes nothing, even while another node is down.
    done(nodes.form());
    let first = init(&addrs[0]).expect("formed");
    assert_eq!(init(&addrs[2]).expect("formed"), first);
    assert_eq!(first["formed"], false);
    nodes.kill9(1);
    assert_eq!(init(&addrs[2]).expect("formed"), first);

    // A node does not start on the data directory of another cluster, or on one that another process is using.
    assert!(server.stop().success());
    let list = nodes.addresses();
    for (dir, words) in [(&alone, "belongs to cluster"), (&nodes.nodes()[0].data, "in use by another process")] {
        let arguments = ["server", "--data-dir", dir.to_str().expect("UTF-8"), "--join", &list];
        let ports = ["--grpc", "127.0.0.1:0", "--pg", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        let output = support::galoo(&[&arguments[..], &ports[..]].concat());
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(3) && stderr.contains(words), "{stderr}");
    }
}
