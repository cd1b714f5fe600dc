//! Transactions that are in progress when their game is dropped fail at once, instead of waiting for their deadline.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use futures::future::{join, join_all};
use galoo_client::Client;
use galoo_proto::{
    data::TransactRequest,
    value::{Mutation, PlayerWrite, mutation::Change},
};

use crate::support::{self, Server, done};

/// Well below a transaction's deadline of 20 seconds.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Commits transactions over several shards until one fails.
async fn transact_until_failure(client: &Client, worker: u32, committed: &AtomicU64) {
    let change = Some(Change::Increment(1));
    let mutation = Mutation { family: "f".into(), qualifier: "q".into(), change, ..Mutation::default() };
    let write = |player: u32| PlayerWrite {
        player_id: format!("p{worker}_{player}"),
        mutations: vec![mutation.clone()],
        ..PlayerWrite::default()
    };
    let request = TransactRequest { game: "g".into(), writes: (0..4).map(write).collect(), ..Default::default() };
    while client.transact(request.clone()).await.is_ok() {
        committed.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn transactions_in_progress_fail_when_their_game_is_dropped() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let (addr, committed) = (server.grpc().to_string(), AtomicU64::new(0));
    assert!(support::galoo(&["game", "create", "g", "--shards", "4", "--addr", addr.as_str()]).status.success());
    let waited = done(async {
        let client = Client::connect(addr.as_str()).await?;
        let workers = join_all((0..16).map(|worker| transact_until_failure(&client, worker, &committed)));
        let dropping = async {
            let deadline = Instant::now() + WAIT_MAX;
            while committed.load(Ordering::Relaxed) < 32 {
                assert!(Instant::now() < deadline, "transactions do not commit");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            client.drop_game("g").await.map(|()| Instant::now())
        };
        Ok(join(workers, dropping).await.1?.elapsed())
    });
    assert!(waited < WAIT_MAX, "{waited:?}");
}
