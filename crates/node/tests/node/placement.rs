//! A game's number of replicas.

use galoo_node::ErrorKind;

use crate::{harness::Cluster, requests::GAME};

#[test]
fn more_replicas_than_nodes_are_refused() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    assert!(node.run(node.catalog().set_game_replicas(GAME, 2)).is_err());
    let refusal = node.run(node.catalog().set_game_replicas(GAME, 3)).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::FailedPrecondition);
    assert_eq!(node.meta().game(GAME).unwrap().replicas, 1);
    node.catalog().check_topic_replicas("t", 1).unwrap();
    assert!(node.catalog().check_topic_replicas("t", 3).unwrap_err().to_string().contains("topics have 1"));
}
