//! A removed node whose process still runs.

use super::{Nodes, galoo, members::three_of, rows, status, support::done, wait_until};

/// Bootstraps three of `count` nodes and adds a fourth. Also returns the `--join` list of the first three.
fn with_fourth(count: usize) -> (Nodes, String) {
    let (mut nodes, join) = three_of(Nodes::new(count));
    nodes.launch_to_join(3, &join);
    done(nodes.ready(3));
    (nodes, join)
}

fn wait_until_n4_logs_its_removal(nodes: &Nodes) {
    wait_until("n4 knows that it was removed", || {
        nodes.log(3).contains("n4 was removed from the cluster").then_some(())
    });
}

#[test]
fn a_removed_node_does_not_block_a_node_that_joins_through_it() {
    let (mut nodes, _) = with_fourth(5);
    let (member, removed, new) = (nodes.grpc(0), nodes.grpc(3), nodes.grpc(4));
    galoo(&["node", "remove", "n4", "--addr", &member]).expect("removed");
    let removed_first = format!("{removed},{member}");
    nodes.launch_to_join(4, &removed_first);
    done(nodes.ready(4));
    let added = galoo(&["node", "add", &new, "--detach", "--addr", &member]).expect("added");
    assert_eq!(added["node"], 5);

    wait_until_n4_logs_its_removal(&nodes);
    // The removed node turns clients away at once, so they continue with the next address.
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &removed_first]).expect("created");
    let games = galoo(&["game", "list", "--addr", &removed_first]).expect("listed");
    assert_eq!(games.as_array().map(Vec::len), Some(1), "{games}");
}

#[test]
fn a_node_that_was_removed_while_it_was_down_is_skipped_and_finds_out() {
    let (mut nodes, join) = with_fourth(4);
    let member = nodes.grpc(0);
    nodes.kill9(3);
    galoo(&["node", "remove", "n4", "--addr", &member]).expect("removed");

    // Commands that visit every node skip it at once.
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &member]).expect("created");
    let pending = galoo(&["forget", "--game", "g", "--pending", "--addr", &member]).expect("listed");
    assert_eq!(pending.as_array().map(Vec::len), Some(0), "{pending}");

    // After a restart, the members reject the connections of a node that they no longer list.
    done(nodes.kill(&[0, 1, 2]));
    (0..3).for_each(|node| nodes.launch_to_join(node, &join));
    (0..3).for_each(|node| done(nodes.ready(node)));
    wait_until("the cluster has three nodes", || (rows(&status(&member), "nodes").count() == 3).then_some(()));
    nodes.launch_to_join(3, &join);
    wait_until_n4_logs_its_removal(&nodes);
}
