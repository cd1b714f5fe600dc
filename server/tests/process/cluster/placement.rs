//! The meta group and the games survive the loss of a zone or of one node, and the status reports when they would not.

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};

use super::{Nodes, galoo, rows, status, wait_until};
use crate::support::{self, done};

fn ids(list: &Value) -> Vec<u64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

fn voters_of(game: &str, addr: &str) -> Vec<Vec<u64>> {
    rows(&status(addr), "shards").filter(|shard| shard["game"] == game).map(|shard| ids(&shard["voters"])).collect()
}

/// Returns the exit code and the output of `galoo status --check`.
fn check(addr: &str) -> (Option<i32>, String) {
    let output = support::galoo(&["status", "--check", "--addr", addr]);
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn the_cluster_survives_the_loss_of_the_zone_of_its_first_nodes() {
    const ZONES: [&str; 6] = ["a", "a", "a", "b", "b", "c"];
    let mut nodes = Nodes::new(ZONES.len());
    for (node, zone) in ZONES.iter().enumerate() {
        nodes.node_mut(node).variables.push(("GALOO_ZONE".to_owned(), zone.into()));
    }
    done(nodes.form());
    let addr = nodes.grpc(5);
    let zones_of = |voters: &[u64]| voters.iter().map(|node| ZONES[*node as usize - 1]).collect::<BTreeSet<_>>().len();
    wait_until("no zone is critical", || {
        let status = status(&addr);
        let has_zones = rows(&status, "nodes").all(|node| node["zone"] != "");
        (has_zones && zones_of(&ids(&status["meta_voters"])) == 3 && status["critical_zones"] == json!([]))
            .then_some(())
    });
    galoo(&["game", "create", "g", "--shards", "6", "--addr", &addr]).expect("created");
    assert!(voters_of("g", &addr).iter().all(|voters| zones_of(voters) == 3), "{}", status(&addr));

    done(nodes.kill(&[0, 1, 2]));
    wait_until("the dead nodes lose their votes", || (ids(&status(&addr)["meta_voters"]) == [4, 5, 6]).then_some(()));
    wait_until("a write succeeds", || galoo(&["append", "--game", "g", "p", "e", "--addr", &addr]).ok());
    galoo(&["node", "remove", "n1", "--dead", "--detach", "--addr", &addr]).expect("removed");
    galoo(&["game", "create", "h", "--shards", "3", "--addr", &addr]).expect("created");
    assert!(voters_of("h", &addr).concat().iter().all(|node| *node > 3), "{}", status(&addr));
}

#[test]
fn a_replaced_node_hands_over_its_vote_and_its_replicas() {
    let mut nodes = Nodes::with_config(3, "");
    done(nodes.form());
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    galoo(&["append", "--game", "g", "p", "e", "--addr", &addr]).expect("appended");

    nodes.kill9(2);
    fs::remove_dir_all(&nodes.nodes()[2].data).expect("wiped");
    nodes.restart(2);
    wait_until("the new node has replaced the old one", || {
        let mut groups = voters_of("g", &addr);
        groups.push(ids(&status(&addr)["meta_voters"]));
        (groups == [[1, 2, 4]; 3]).then_some(())
    });

    nodes.kill9(1);
    // The stopped node does not count as unreachable yet, but must get no shard.
    wait_until("a game is created", || galoo(&["game", "create", "h", "--replicas", "1", "--addr", &addr]).ok());
    wait_until("the events are read", || (nodes.events(0, "g").as_deref() == Ok("1")).then_some(()));
}

#[test]
#[ignore = "full tier: slow"]
fn games_and_topics_gain_replicas_after_the_cluster_grows() {
    let mut nodes = Nodes::new(3);
    let addr = nodes.grpc(0);
    nodes.launch_to_join(0, &addr);
    wait_until("the first node is initialized", || super::init(&addr).ok());
    done(nodes.ready(0));
    galoo(&["game", "create", "g", "--shards", "2", "--replicas", "1", "--addr", &addr]).expect("created");
    galoo(&["append", "--game", "g", "p", "e", "--addr", &addr]).expect("appended");
    galoo(&["topic", "create", "t", "--addr", &addr]).expect("created");
    assert_eq!(check(&addr).0, Some(0), "one node allows nothing better");

    for node in [1, 2] {
        nodes.launch_to_join(node, &addr);
        done(nodes.ready(node));
    }
    let is_replicated = |game| voters_of(game, &addr).iter().all(|voters| voters.len() == 3);
    wait_until("the system game grows by itself", || is_replicated("_system").then_some(()));
    let (code, summary) = check(&addr);
    assert!(code == Some(1) && summary.contains("galoo game alter g --replicas 3"), "{summary}");

    galoo(&["shard", "split", "s2", "--addr", &addr]).expect("split");
    assert_eq!(galoo(&["game", "alter", "g", "--replicas", "3", "--addr", &addr]).expect("altered")["replicas"], 3);
    assert!(is_replicated("g"));
    wait_until("the status is OK", || (check(&addr).0 == Some(0)).then_some(()));

    nodes.kill9(0);
    wait_until("the events are read", || (nodes.events(1, "g").as_deref() == Ok("1")).then_some(()));
    let addr = nodes.grpc(1);
    galoo(&["game", "alter", "g", "--replicas", "1", "--addr", &addr]).expect("altered");
    assert!(voters_of("g", &addr).iter().all(|voters| *voters == [2] || *voters == [3]), "{}", status(&addr));
    wait_until("the events are read", || (nodes.events(1, "g").as_deref() == Ok("1")).then_some(()));
}
