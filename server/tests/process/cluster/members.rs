//! Nodes join and leave, and replicas move, while events are written.

use std::{
    fs,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use serde_json::Value;

use super::{Nodes, galoo, init, rows, status, support::done, wait_until};

/// Bootstraps a cluster from the first three nodes. Also returns their `--join` list.
pub(super) fn three_of(mut nodes: Nodes) -> (Nodes, String) {
    let join = nodes.addrs()[..3].join(",");
    (0..3).for_each(|node| nodes.launch_to_join(node, &join));
    wait_until("a cluster is made", || init(&nodes.grpc(0)).ok());
    (0..3).for_each(|node| done(nodes.ready(node)));
    (nodes, join)
}

pub(super) fn shards(addr: &str) -> Vec<Value> {
    galoo(&["shard", "list", "--game", "g", "--addr", addr]).expect("listed").as_array().cloned().unwrap_or_default()
}

/// Waits until no shard is moving and returns the voters of each shard.
fn shard_voters(addr: &str) -> Vec<Vec<u64>> {
    wait_until("no shard moves", || {
        let shards = shards(addr);
        let moves = |shard: &Value| shard["wanted"].as_array().is_none_or(|wanted| !wanted.is_empty());
        let nodes = |shard: &Value| shard["voters"].as_array()?.iter().map(Value::as_u64).collect::<Option<Vec<_>>>();
        if shards.iter().any(moves) { None } else { shards.iter().map(nodes).collect() }
    })
}

/// The checksums of a node's own replicas, by shard.
pub(super) fn sums(addr: &str) -> Vec<(u64, String)> {
    let of = |shard: &Value| (shard["shard"].as_u64().unwrap_or(0), shard["checksum"].to_string());
    let output = galoo(&["checksum", "--local", "--game", "g", "--addr", addr]).unwrap_or_default();
    output.as_array().into_iter().flatten().map(of).collect()
}

/// Sets a stop flag when dropped, so that a writer thread also stops if the test panics.
pub(super) struct StopOnDrop<'a>(pub(super) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Appends single events to the nodes in round-robin order until `ended` is set. Panics if an append fails.
pub(super) fn append_until(ended: &AtomicBool, stored: &AtomicU64, addrs: &[String]) {
    while !ended.load(Ordering::Relaxed) {
        let number = stored.load(Ordering::Relaxed);
        let (player, addr) = (format!("p{}", number % 50), &addrs[number as usize % addrs.len()]);
        galoo(&["append", &player, "login", "--game", "g", "--addr", addr]).expect("stored");
        stored.fetch_add(1, Ordering::Relaxed);
    }
}

/// A fourth node joins, and each shard moves onto it and off it again during writes, including leader replicas. No
/// write fails, and all replicas agree.
#[test]
fn replicas_move_while_events_are_written() {
    let (mut nodes, join) = three_of(Nodes::new(4));
    let addr = nodes.grpc(1);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    nodes.launch_to_join(3, &join);
    done(nodes.ready(3));
    assert_eq!(status(&nodes.grpc(3))["node_id"], 4);
    let (ended, stored, addrs) = (AtomicBool::new(false), AtomicU64::new(0), nodes.addrs());
    thread::scope(|scope| {
        let writer = scope.spawn(|| append_until(&ended, &stored, &addrs));
        let end = StopOnDrop(&ended);
        let names: Vec<String> = shards(&addr).iter().map(|shard| format!("s{}", shard["shard"])).collect();
        for (from, to) in [("n1", "n4"), ("n2", "n1"), ("n4", "n2")] {
            for shard in &names {
                let moved = ["shard", "move", shard, "--from", from, "--to", to, "--addr", &addr];
                let dry = galoo(&[&moved[..], &["--dry-run"]].concat()).expect("planned");
                assert_eq!(dry["moving"], false);
                let output = galoo(&moved).expect("moved");
                let count = |output: &Value| output["nodes"].as_array().map(Vec::len);
                assert!(output["moving"] == false && count(&output) == count(&dry), "{output}, {dry}");
                let before = stored.load(Ordering::Relaxed);
                wait_until("events are stored", || (stored.load(Ordering::Relaxed) > before).then_some(()));
            }
        }
        drop(end);
        writer.join().expect("no event was refused");
    });
    assert_eq!(shard_voters(&addr), [[1, 2, 3], [1, 2, 3]]);
    let count = stored.load(Ordering::Relaxed).to_string();
    for node in 0..3 {
        assert_eq!(nodes.events(node, "g").as_ref(), Ok(&count));
    }
    wait_until("the replicas are the same", || {
        let sums = addrs[..3].iter().map(|addr| sums(addr)).collect::<Vec<_>>();
        (sums[0].len() == 2 && sums.iter().all(|sum| *sum == sums[0])).then_some(())
    });
    assert_eq!(sums(&addrs[3]), [], "n4 holds nothing any more");
    let scanned = galoo(&["checksum", "--game", "g", "--addr", &addrs[3]]).expect("another node is asked");
    assert_eq!(scanned.as_array().map(Vec::len), Some(2));
    for (arguments, words) in [
        (["--from", "n4", "--to", "n1"], "n4 has no replica"),
        (["--from", "n1", "--to", "n2"], "n2 already has a replica"),
        (["--from", "n1", "--to", "n9"], "no node n9"),
    ] {
        let moved = [&["shard", "move", "s2", "--addr", &addr], &arguments[..]].concat();
        let (code, stderr) = galoo(&moved).expect_err("refused");
        assert!(code == Some(3) && stderr.contains(words), "{stderr}");
    }
}

/// A member that lost its data rejoins under a new node id, so that the cluster does not rely on its earlier votes and
/// acknowledgements.
#[test]
fn a_member_that_lost_its_data_rejoins_as_a_new_node() {
    let (mut nodes, join) = three_of(Nodes::new(3));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    galoo(&["append", "ann", "login", "--game", "g", "--addr", &addr]).expect("stored");
    nodes.kill9(1);
    fs::remove_dir_all(&nodes.nodes()[1].data).expect("removes");
    nodes.launch_to_join(1, &join);
    done(nodes.ready(1));
    assert_eq!(status(&nodes.grpc(1))["node_id"], 4);
    for shard in shards(&addr) {
        let shard = format!("s{}", shard["shard"]);
        galoo(&["shard", "move", &shard, "--from", "n2", "--to", "n4", "--addr", &addr]).expect("moved");
    }
    assert_eq!(shard_voters(&addr), [[1, 3, 4], [1, 3, 4]]);
    // The new node and one old node form a quorum.
    nodes.kill9(2);
    galoo(&["append", "ann", "logout", "--game", "g", "--addr", &nodes.grpc(1)]).expect("stored");
    assert_eq!(nodes.events(1, "g").as_deref(), Ok("2"));
    let reported = status(&addr);
    assert_eq!(rows(&reported, "nodes").count(), 4);
}

/// Waits until exactly `voters` vote in the meta group.
fn wait_for_meta_voters(addr: &str, voters: &[u64]) {
    let expected = Value::from(voters);
    wait_until("the meta group has its voters", || (status(addr)["meta_voters"] == expected).then_some(()));
}

/// When n3 returns, every node that it knows is down, and the meta group is led by a node that joined in its absence.
#[test]
fn a_node_catches_up_from_members_that_joined_while_it_was_down() {
    let (mut nodes, join) = three_of(Nodes::new(5));
    nodes.kill9(2);
    for node in [3, 4] {
        nodes.launch_to_join(node, &join);
        done(nodes.ready(node));
    }
    let newer = nodes.grpc(3);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &newer]).expect("created");
    wait_for_meta_voters(&newer, &[1, 2, 4]);
    nodes.kill9(0);
    for node in [3, 4] {
        wait_for_meta_voters(&nodes.grpc(node), &[2, 4, 5]);
    }
    nodes.kill9(1);

    nodes.launch_to_join(2, &join);
    done(nodes.ready(2));
    let games = galoo(&["game", "list", "--addr", &nodes.grpc(2)]).expect("listed");
    assert_eq!(games.as_array().map(Vec::len), Some(1), "{games}");
}

/// A crash loses the unflushed meta state. Until the node has replayed its log, it does not know the newer members.
#[test]
fn a_node_that_crashed_after_a_join_finds_its_quorum_at_once() {
    let mut nodes = Nodes::new(3);
    let join = nodes.grpc(0);
    nodes.launch_to_join(0, &join);
    wait_until("a cluster is made", || init(&join).ok());
    done(nodes.ready(0));
    for node in [1, 2] {
        nodes.launch_to_join(node, &join);
        done(nodes.ready(node));
    }
    wait_for_meta_voters(&join, &[1, 2, 3]);

    nodes.kill9(0);
    nodes.launch_to_join(0, &join);
    done(nodes.ready(0));
    let log = nodes.log(0);
    assert!(!log.contains("no meta group quorum"), "{log}");
}

/// Two nodes join, one is drained and removed, and a dead one is removed. The balancer reassigns all affected replicas.
#[test]
#[ignore = "full tier: slow"]
fn the_balancer_follows_added_and_removed_nodes() {
    let (mut nodes, join) = three_of(Nodes::with_config(5, ""));
    let addr = nodes.grpc(2);
    galoo(&["game", "create", "g", "--shards", "3", "--addr", &addr]).expect("created");
    for player in 0..30 {
        galoo(&["append", &format!("p{player}"), "login", "--game", "g", "--addr", &addr]).expect("stored");
    }
    let (code, stderr) = galoo(&["node", "drain", "n1", "--addr", &addr]).expect_err("refused");
    assert!(code == Some(3) && stderr.contains("2 nodes would be left"), "{stderr}");
    for node in [3, 4] {
        nodes.launch_to_join(node, &join);
        done(nodes.ready(node));
    }
    let is_member = |node: u64| rows(&status(&addr), "nodes").any(|is_member| is_member["id"] == node);
    let (code, stderr) = galoo(&["node", "remove", "n1", "--addr", &addr]).expect_err("refused");
    assert!(code == Some(3) && (stderr.contains("drain it first")), "{stderr}");
    galoo(&["node", "drain", "n1", "--addr", &addr]).expect("drained");
    assert!(
        shard_voters(&addr).iter().all(|nodes| nodes.len() == 3 && !nodes.contains(&1)),
        "{:?}",
        shard_voters(&addr)
    );
    galoo(&["node", "remove", "n1", "--addr", &addr]).expect("removed");
    assert!(!is_member(1) && is_member(2));

    nodes.kill9(1);
    let removed = || galoo(&["node", "remove", "n2", "--dead", "--addr", &addr]).ok();
    wait_until("its death is seen", removed);
    assert!(shard_voters(&addr).iter().all(|nodes| *nodes == [3, 4, 5]), "{:?}", shard_voters(&addr));
    for node in 2..5 {
        assert_eq!(nodes.events(node, "g").as_deref(), Ok("30"));
    }
}
