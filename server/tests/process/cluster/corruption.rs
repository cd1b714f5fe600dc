//! A node with a corrupt engine wipes its data and rejoins the cluster under a new node id.

use std::fs;

use super::{
    Nodes, done, galoo,
    members::{sums, three_of},
    status, wait_until,
};

/// Leaves the balancer on, because it must assign replicas to the rejoined node.
const CONFIG: &str = "[storage]\nlog_bytes = 1048576\n";

#[test]
fn a_node_with_a_corrupt_engine_wipes_and_rejoins() {
    let (mut nodes, _) = three_of(Nodes::with_config(3, CONFIG));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--replicas", "3", "--addr", &addr]).expect("created");
    for player in 0..50 {
        galoo(&["put", &format!("p{player}"), "s:gold", "7", "--game", "g", "--addr", &addr]).expect("put");
    }
    // A clean stop flushes the data to SST files. No client reads these players later, so the node's own scrub must
    // find the corruption.
    done(nodes.stop(2));
    let (data, mut corrupted) = (nodes.nodes()[2].data.clone(), 0);
    for file in fs::read_dir(data.join("data")).expect("lists") {
        let path = file.expect("a file").path();
        let mut bytes = fs::read(&path).unwrap_or_default();
        let is_table = path.extension().is_some_and(|extension| extension == "sst");
        if let Some(offset) = bytes.windows(4).position(|four| is_table && four == b"gold") {
            bytes[offset] ^= 1;
            fs::write(&path, bytes).expect("writes");
            corrupted += 1;
        }
    }
    assert!(corrupted > 0, "it stored nothing");
    nodes.restart(2);
    let ids = || -> Vec<u64> {
        let nodes = status(&addr)["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().filter_map(|node| node["id"].as_u64()).collect()
    };
    wait_until("the node rejoins with a new id", || (ids() == [1, 2, 4]).then_some(()));
    wait_until("its replicas are those of the others", || {
        let (own, others) = (sums(&nodes.grpc(2)), sums(&addr));
        (own.len() == 2 && own == others).then_some(())
    });
    wait_until("what was damaged is removed", || (!data.join("damaged-n3").exists()).then_some(()));
}
