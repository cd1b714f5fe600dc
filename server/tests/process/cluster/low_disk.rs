//! One node below its disk reserve does not block the writes of the shards that it leads.

use std::fs;

use super::{CONFIG, Nodes, galoo, status, wait_until};

#[test]
fn a_leader_without_disk_space_transfers_leadership() {
    let mut nodes = Nodes::formed(3);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    // Only the restarted node reads the new file.
    fs::write(nodes.dir.path().join("galoo.toml"), format!("{CONFIG}disk_reserve_bytes = {}\n", 1u64 << 60))
        .expect("writes");
    nodes.kill9(2);
    nodes.restart(2);
    wait_until("the node is made the leader and hands over", || {
        // The command fails if the node has handed over before the command sees it lead.
        let _ = galoo(&["shard", "transfer-leader", "s2", "--to", "n3", "--addr", &addr]);
        nodes.log(2).contains("disk space is low").then_some(())
    });
    wait_until("a write succeeds", || galoo(&["append", "--game", "g", "p", "e", "--addr", &addr]).ok());
    assert_ne!(status(&addr)["shards"][0]["leader"].as_u64().expect("a leader"), 3);
    assert_eq!(nodes.events(2, "g").as_deref(), Ok("1"));
}
