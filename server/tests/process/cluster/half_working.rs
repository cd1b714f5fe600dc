//! A node that responds is not yet a node that works.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use super::{Nodes, galoo, init, readiness::status_code, rows, status, wait_until};
use crate::support::{self, done};

fn is_ready(nodes: &Nodes, node: usize) -> bool {
    status_code(nodes.nodes()[node].http, "/readyz") == Some(200)
}

/// Forms a cluster whose nodes know each other by a name, as containers do. Returns its `--join` list.
fn form_by_name(nodes: &mut Nodes) -> String {
    let join = nodes.addresses().replace("127.0.0.1", "localhost");
    (0..nodes.count()).for_each(|node| nodes.launch_to_join(node, &join));
    wait_until("a cluster is made", || init(&nodes.grpc(0)).ok());
    nodes.all_ready();
    join
}

fn wipe(nodes: &mut Nodes, node: usize, join: &str) {
    nodes.kill9(node);
    fs::remove_dir_all(&nodes.nodes()[node].data).expect("wiped");
    nodes.launch_to_join(node, join);
}

#[test]
fn a_rolling_replacement_that_waits_only_for_readiness_loses_nothing() {
    let mut nodes = Nodes::with_config(3, "");
    let join = form_by_name(&mut nodes);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &nodes.grpc(0)]).expect("created");
    for player in ["ann", "bob", "eve", "joe"] {
        galoo(&["append", "--game", "g", player, "e", "--addr", &nodes.grpc(0)]).expect("appended");
    }

    // The last successor does not find itself in its list, and registers an IP address where a name was.
    let others = join.rsplit_once(',').expect("three addresses").0.to_owned();
    for (node, join) in [&join, &join, &others].into_iter().enumerate() {
        wipe(&mut nodes, node, join);
        wait_until("all nodes are ready", || (0..3).all(|node| is_ready(&nodes, node)).then_some(()));
    }
    let status = status(&nodes.grpc(2));
    assert!(rows(&status, "shards").all(|shard| shard["voters"] == serde_json::json!([4, 5, 6])), "{status}");
    assert_eq!(nodes.events(2, "g").as_deref(), Ok("4"));
}

#[test]
fn a_replacement_without_replicas_is_not_ready_until_an_operator_skips_the_wait() {
    // The balancer is off, so the replicas stay on the predecessor.
    let mut nodes = Nodes::new(3);
    let join = form_by_name(&mut nodes);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &nodes.grpc(0)]).expect("created");
    wipe(&mut nodes, 2, &join);
    done(nodes.ready(2));
    let reason = "catching_up: the node replaces n3; replicas that are not rebuilt yet: 1\n";
    wait_until("the node explains its wait", || {
        support::get(nodes.nodes()[2].http, "/readyz").ends_with(reason).then_some(())
    });
    assert_eq!(status_code(nodes.nodes()[0].http, "/safe-to-stop"), Some(503));

    let skipped = galoo(&["node", "skip-catch-up", "--addr", &nodes.grpc(2)]).expect("skipped");
    assert!(skipped["skipped"].as_str().is_some_and(|skipped| skipped.contains("replaces n3")), "{skipped}");
    assert!(is_ready(&nodes, 2));
}

/// Returns the response to a batch of about a megabyte.
fn append_batch(nodes: &Nodes, node: usize, game: &str) -> String {
    let event = format!(r#"{{"player_id":"p","event_type":"e","properties":{{"text":"{}"}}}}"#, "x".repeat(100_000));
    support::post(
        nodes.nodes()[node].http,
        &format!("/v1/games/{game}/events"),
        &format!("[{}]", [&*event; 12].join(",")),
    )
}

#[test]
fn a_lost_replica_fails_no_relayed_read_and_a_lost_shard_holds_no_memory() {
    let mut nodes = Nodes::formed(4);
    let addr = nodes.grpc(0);
    for (game, replicas) in [("g", "3"), ("lone", "1")] {
        galoo(&["game", "create", game, "--shards", "1", "--replicas", replicas, "--addr", &addr]).expect("created");
    }
    let shard_of =
        |game: &str| rows(&status(&addr), "shards").find(|shard| shard["game"] == game).cloned().expect("a shard");
    let ids = |game| -> Vec<u64> {
        shard_of(game)["voters"].as_array().into_iter().flatten().filter_map(|id| id.as_u64()).collect()
    };
    let outsider = (0..4).find(|node| !ids("g").contains(&(*node as u64 + 1))).expect("a node without a replica");
    let leader = super::leader_of("g", &addr);
    if ids("lone") != [leader as u64 + 1] {
        let (shard, from, to) =
            (format!("s{}", shard_of("lone")["shard"]), format!("n{}", ids("lone")[0]), format!("n{}", leader + 1));
        galoo(&["shard", "move", &shard, "--from", &from, "--to", &to, "--addr", &addr]).expect("moved");
    }
    // The write teaches the outsider the leader, to which it then relays its reads.
    assert!(append_batch(&nodes, outsider, "g").starts_with("HTTP/1.1 200"));

    let (http, is_done) = (nodes.nodes()[outsider].http, AtomicBool::new(false));
    thread::scope(|scope| {
        let read = || {
            while !is_done.load(Ordering::Relaxed) {
                let response = support::get(http, "/v1/games/g/players/p");
                assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            }
        };
        let readers = [scope.spawn(read), scope.spawn(read)];
        nodes.kill9(leader);
        let addr = nodes.grpc(outsider);
        wait_until("another node leads", || (super::leader_of("g", &addr) != leader).then_some(()));
        is_done.store(true, Ordering::Relaxed);
        readers.into_iter().for_each(|reader| reader.join().expect("every read succeeds"));
    });

    // The first batch waits as long as an election may take. Later ones are refused at once.
    for limit in [Duration::from_secs(15), Duration::from_secs(4)] {
        let began = Instant::now();
        let response = append_batch(&nodes, outsider, "lone");
        assert!(response.contains("none of its replicas can be reached"), "{response}");
        assert!(began.elapsed() < limit, "the batch has waited for {:?}", began.elapsed());
    }
    assert!(append_batch(&nodes, outsider, "g").starts_with("HTTP/1.1 200"));
}
