//! One node below its disk reserve does not block the writes of the shards that it leads.

use std::fs;

use super::{CONFIG, Nodes, galoo, status, wait_until};
use crate::support;

fn restart_with_reserve(nodes: &mut Nodes, bytes: u64) {
    // Only the restarted node reads the new file.
    fs::write(nodes.dir.path().join("galoo.toml"), format!("{CONFIG}disk_reserve_bytes = {bytes}\n")).expect("writes");
    nodes.kill9(2);
    nodes.restart(2);
}

#[test]
fn a_full_follower_catches_up_later_and_full_disks_accept_commands_that_free_space() {
    let mut nodes = Nodes::formed(3);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    restart_with_reserve(&mut nodes, 1 << 60);
    wait_until("a write succeeds", || {
        galoo(&["append", "--game", "g", "--event-id", "1", "p", "e", "--addr", &addr]).ok()
    });
    let local_events = |nodes: &Nodes| {
        galoo(&["checksum", "--game", "g", "--local", "--addr", &nodes.grpc(2)])
            .ok()
            .and_then(|shards| shards[0]["events"].as_u64())
    };

    assert_eq!(nodes.events(2, "g").as_deref(), Ok("1"), "the node reads from another replica");
    assert_ne!(local_events(&nodes), Some(1));
    let output = support::galoo(&["status", "--check", "--addr", &addr]);
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(summary.starts_with("GALOO WARNING - ") && summary.contains("the disk of n3 is full"), "{summary}");
    let (code, refusal) = galoo(&["node", "safe-to-stop", "n2", "--addr", &addr]).expect_err("n3 stores nothing");
    assert!(code == Some(3) && refusal.contains("n3 has a full disk"), "{refusal}");
    assert_eq!(galoo(&["node", "safe-to-stop", "n3", "--addr", &addr]).expect("safe")["safe"], true);

    restart_with_reserve(&mut nodes, 0);
    wait_until("the node catches up", || (local_events(&nodes) == Some(1)).then_some(()));
    (0..3).for_each(|node| assert_eq!(nodes.events(node, "g").as_deref(), Ok("1")));

    restart_with_reserve(&mut nodes, 1 << 60);
    for node in 0..2 {
        nodes.kill9(node);
        nodes.restart(node);
    }
    wait_until("the player is forgotten while all disks are full", || {
        galoo(&["forget", "--game", "g", "p", "--addr", &addr]).ok()
    });
    assert_eq!(nodes.events(0, "g").as_deref(), Ok("0"));
}

#[test]
fn a_leader_without_disk_space_transfers_leadership() {
    let mut nodes = Nodes::formed(3);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    let bytes_free = status(&addr)["nodes"][0]["bytes_free"].as_u64().expect("the free space") + (1 << 30);
    restart_with_reserve(&mut nodes, bytes_free / 2 * 3);
    wait_until("the node is made the leader and hands over", || {
        // The command fails if the node has handed over before the command sees it lead.
        let _ = galoo(&["shard", "transfer-leader", "s2", "--to", "n3", "--addr", &addr]);
        nodes.log(2).contains("another node would lead better").then_some(())
    });
    wait_until("a write succeeds", || galoo(&["append", "--game", "g", "p", "e", "--addr", &addr]).ok());
    assert_ne!(status(&addr)["shards"][0]["leader"].as_u64().expect("a leader"), 3);
    assert_eq!(nodes.events(2, "g").as_deref(), Ok("1"));
}
