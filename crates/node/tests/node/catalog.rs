//! Creating and dropping games.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use futures::future::{join, join_all};
use galoo_node::{ErrorKind, Node};
use galoo_proto::command::{DeleteEvents, command::Body};

use crate::{
    harness::{Cluster, POLL_INTERVAL, wait_until},
    requests::{GAME, increment_scores, logins, put_score},
};

#[test]
fn an_invalid_game_is_not_created() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    for (name, shards, replicas, expected) in [
        (GAME, 1, 1, "game \"g\" already exists"),
        ("No", 1, 1, "game is \"No\""),
        ("many", 1_025, 1, "shards has 1025"),
        ("even", 1, 2, "1, 3 or 5"),
        ("three", 1, 3, "replicas is 3"),
    ] {
        let error = node.run(node.catalog().create_game(name, shards, replicas, 0)).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
    assert_eq!(node.catalog().games().into_iter().map(|game| game.name).collect::<Vec<_>>(), [GAME]);
}

#[test]
fn a_game_that_reuses_a_name_starts_empty() {
    let cluster = Cluster::with_game(1, 2);
    let node = &cluster[0];
    node.append(logins(1..10));
    node.mutate("ann", put_score(7));

    let dropped = node.run(node.catalog().drop_game(GAME)).unwrap();
    assert_eq!(node.run(node.catalog().drop_game(GAME)).unwrap_err().kind(), ErrorKind::NotFound);
    let created = node.run(node.catalog().create_game(GAME, 2, 1, 0)).unwrap();

    assert_ne!(created.id, dropped.id);
    assert_eq!(node.events().len(), 0);
    assert_eq!(node.score("ann"), None);
}

#[test]
fn a_request_to_a_shard_of_a_dropped_game_does_not_wait_for_its_deadline() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let shard = node.run(node.reads().game_views(GAME)).unwrap()[0].shard();
    node.run(node.catalog().drop_game(GAME)).unwrap();

    wait_until("the replica is gone", || node.reads().stale_view(shard).err());

    let began = Instant::now();
    assert!(node.run(node.dispatcher().propose(shard, Body::DeleteEvents(DeleteEvents::default()))).is_err());
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
}

/// Commits transactions over several shards until one fails.
async fn transact_until_failure(node: &Node, worker: u32, committed: &AtomicU64) {
    let players: Vec<_> = (0..4).map(|player| format!("p{worker}_{player}")).collect();
    while node.writes().transact(increment_scores(&players)).await.is_ok() {
        committed.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn transactions_in_progress_fail_when_their_game_is_dropped() {
    /// Well below a transaction's deadline of 20 seconds.
    const WAIT_MAX: Duration = Duration::from_secs(15);
    let cluster = Cluster::with_game(1, 4);
    let node = &cluster[0];
    let committed = AtomicU64::new(0);

    let workers = join_all((0..16).map(|worker| transact_until_failure(node, worker, &committed)));
    let dropping = async {
        let deadline = Instant::now() + WAIT_MAX;
        while committed.load(Ordering::Relaxed) < 32 {
            assert!(Instant::now() < deadline, "transactions do not commit");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        node.catalog().drop_game(GAME).await.unwrap();
        Instant::now()
    };
    let (_, dropped_at) = node.run(join(workers, dropping));

    let waited = dropped_at.elapsed();
    assert!(waited < WAIT_MAX, "{waited:?}");
}
