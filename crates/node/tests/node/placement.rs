//! A game's number of replicas.

use galoo_node::ErrorKind;

use crate::{harness::Cluster, requests::GAME};

#[test]
fn more_replicas_than_nodes_are_accepted_with_a_warning_unless_the_node_is_strict() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let (game, warning) = node.run(node.catalog().set_game_replicas(GAME, 3)).unwrap();
    assert_eq!((game.replicas, warning.as_deref()), (3, Some("replicas is 3; the cluster has 1 nodes")));
    assert!(node.run(node.catalog().set_game_replicas(GAME, 2)).is_err());
    assert_eq!(node.catalog().check_topic_replicas("t", 1).unwrap(), None);
    assert!(node.catalog().check_topic_replicas("t", 3).unwrap().unwrap().contains("topics have 1"));

    let cluster = Cluster::configured(1, |config| config.strict_replicas = true);
    let node = &cluster[0];
    node.run(node.catalog().create_game(GAME, 1, 1, 0)).unwrap();
    let refusal = node.run(node.catalog().set_game_replicas(GAME, 3)).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::FailedPrecondition);
    assert_eq!(node.meta().game(GAME).unwrap().replicas, 1);
    assert!(node.catalog().check_topic_replicas("t", 3).is_err());
}
