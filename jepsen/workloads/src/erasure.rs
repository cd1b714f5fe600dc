//! Clients write to new players, forget half of them, and read the state and events of any client's players.
//!
//! A player is forgotten only after all its writes are acknowledged, and is never written again, so an erasure that
//! takes effect late removes nothing else.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation};

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload, series,
    writer::{Writer, player},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "erasure",
    summary: "A forgotten player's state and events never reappear, and other players lose nothing",
    requires: Requirement::None,
    stores_events: true,
    clients: 6,
    essential: &["write", "forget", "read-state", "read-events"],
    create: || Box::<Erasure>::default(),
};

const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Erasure {
    players: AtomicU64,
}

impl Erasure {
    async fn run(&self, target: &Target, process: &mut Process) -> Option<()> {
        let mut writer = Writer::register(target, process).await?;
        let client = writer.client.clone();
        let game = &target.game;
        let mut remaining = Vec::new();
        loop {
            let newest = self.players.fetch_add(1, Ordering::Relaxed);
            for number in 1..=1 + process.rng.next_below(8) {
                series::write(&mut writer, process, newest, number).await?;
            }
            remaining.push(newest);
            let mut reads = vec![process.rng.next_below(newest + 1)];
            if process.rng.percent(50) {
                // An older player's data may have been flushed, split or moved since it was written.
                let key = remaining.swap_remove(process.rng.next_below(remaining.len() as u64) as usize);
                let forget =
                    async { client.forget_player(game, &player(key)).await.map(drop).map_err(Failure::of_client) };
                let _ = process.call("forget", key, forget).await;
                reads.push(key);
            }
            for key in reads {
                process.proceed().await.then_some(())?;
                let _ = process.call("read-state", key..key + 1, series::state(&client, game, key..key + 1)).await;
                let _ = process.call("read-events", key..key + 1, series::player_events(&client, game, key)).await;
            }
        }
    }
}

#[async_trait]
impl Workload for Erasure {
    async fn setup(&self, _target: &Target) -> Result<()> {
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        self.run(target, process).await;
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let (client, keys) = (target.client(0).await?, 0..self.players.load(Ordering::Relaxed));
        let state = series::state(&client, &target.game, keys.clone());
        process.call_within(SCAN_TIMEOUT, "read-state", &keys, state).await.map_err(Failure::into_error)?;
        let events = series::events(&client, &target.game);
        process.call_within(SCAN_TIMEOUT, "read-events", &keys, events).await.map(drop).map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }
}
