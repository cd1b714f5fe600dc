//! A producer's pipelined events keep their order for each player while batches are retried (P6, ordered).

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use futures::TryStreamExt;
use galoo_client::{Client, Producer};
use galoo_proto::{data::ScanGameRequest, value::Event};

use super::{Nodes, done, galoo, leader_of, members::StopOnDrop, wait_until};

const PLAYERS: u64 = 16;
const BATCH_EVENTS: u64 = 3;
/// Large enough that new batches are still sent while earlier ones wait for a retry.
const WINDOW: usize = 64;

/// Streams events with increasing times until `ended` is set, and counts the acknowledged batches.
async fn stream_until(addr: &str, ended: &AtomicBool, acknowledged: &AtomicU64) -> anyhow::Result<()> {
    let client = Client::connect(addr).await?;
    let mut stream = Producer::register(&client, "g", "ordered").await?.stream(WINDOW).await?;
    let event = |n: u64| Event {
        player_id: format!("p{}", n % PLAYERS),
        event_time_ms: n.cast_signed(),
        event_type: "move".to_owned(),
        ..Event::default()
    };
    let mut number = 0;
    while !ended.load(Ordering::Relaxed) {
        let events = (number * BATCH_EVENTS..(number + 1) * BATCH_EVENTS).map(event).collect();
        let responses = stream.send(number, events, false).await?;
        acknowledged.fetch_add(responses.len() as u64, Ordering::Relaxed);
        number += 1;
        // Spreads the batches over time, so that some are sent just before a fault and some just after it.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    acknowledged.fetch_add(stream.finish().await?.len() as u64, Ordering::Relaxed);
    Ok(())
}

/// Returns the event times of each player in sequence order.
async fn times_by_player(addr: &str) -> anyhow::Result<HashMap<String, Vec<i64>>> {
    let client = Client::connect(addr).await?;
    let request = ScanGameRequest { game: "g".to_owned(), ..Default::default() };
    let pages: Vec<_> = client.scan_game(request).await?.try_collect().await?;
    let mut times: HashMap<String, Vec<i64>> = HashMap::new();
    for event in pages.into_iter().flat_map(|page| page.events).filter_map(|stored| stored.event) {
        times.entry(event.player_id).or_default().push(event.event_time_ms);
    }
    Ok(times)
}

#[test]
fn a_stream_keeps_each_players_order_across_a_leader_failure_and_splits() {
    let mut nodes = Nodes::formed(3);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &nodes.grpc(0)]).expect("created");
    let leader = leader_of("g", &nodes.grpc(0));
    let addr = nodes.grpc((leader + 1) % 3);
    let (ended, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let writer = scope.spawn(|| done(stream_until(&addr, &ended, &acknowledged)));
        let end = StopOnDrop(&ended);
        let more_are_stored = || {
            let goal = acknowledged.load(Ordering::Relaxed) + 2 * WINDOW as u64;
            wait_until("batches are stored", || {
                (writer.is_finished() || acknowledged.load(Ordering::Relaxed) > goal).then_some(())
            });
        };
        more_are_stored();
        nodes.kill9(leader);
        more_are_stored();
        nodes.restart(leader);
        for _ in 0..2 {
            galoo(&["shard", "split", "s2", "--addr", &addr]).expect("split");
            more_are_stored();
        }
        drop(end);
        writer.join().expect("every batch is stored");
    });
    let times = done(times_by_player(&addr));
    let count: usize = times.values().map(Vec::len).sum();
    assert_eq!(count as u64, acknowledged.load(Ordering::Relaxed) * BATCH_EVENTS);
    for (player, times) in times {
        assert_eq!(times.windows(2).find(|pair| pair[0] >= pair[1]), None, "the events of {player} are out of order");
    }
}
