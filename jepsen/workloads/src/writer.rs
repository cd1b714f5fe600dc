//! An idempotent producer, and the numbered events that it writes.

use std::time::{SystemTime, UNIX_EPOCH};

use galoo_client::{Client, Producer};
use galoo_proto::{
    command::BatchId,
    data::{AppendRequest, MutateRequest},
    value::Event,
};
use serde_json::{Value, json};

use crate::{Failure, Process, Target};

/// The property that holds an event's number.
pub(crate) const AMOUNT: &str = "amount";

/// Returns the current time in Unix milliseconds.
pub(crate) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

/// Returns the id of the player with the number `key`.
pub(crate) fn player(key: u64) -> String {
    format!("p{key}")
}

/// Builds an event of player `key` with the current time.
pub(crate) fn event(key: u64, number: u64) -> Event {
    let (event_type, properties) = ("tick".to_owned(), json!({ AMOUNT: number }).to_string());
    Event { player_id: player(key), event_time_ms: now_ms(), event_type, properties, ..Default::default() }
}

/// Returns the key and the number of an [`event`]. A corrupt field becomes `u64::MAX`, which the checkers report.
pub(crate) fn parse(event: Option<Event>) -> (u64, u64) {
    let event = event.unwrap_or_default();
    let key = event.player_id.strip_prefix('p').and_then(|key| key.parse().ok());
    let properties: Value = serde_json::from_str(&event.properties).unwrap_or_default();
    (key.unwrap_or(u64::MAX), properties[AMOUNT].as_u64().unwrap_or(u64::MAX))
}

/// Repeats each write with the same batch number until it is acknowledged, and records each attempt as an operation.
/// Its methods return `None` once the run has ended.
pub(crate) struct Writer {
    pub(crate) client: Client,
    game: String,
    producer: Producer,
    batches: u64,
}

impl Writer {
    /// Connects and registers the producer of `process`.
    pub(crate) async fn register(target: &Target, process: &mut Process) -> Option<Self> {
        let (id, mut writer) = (process.id, None);
        while writer.is_none() && process.proceed().await {
            let register = async {
                let client = target.shared_client(id).await?;
                let producer = Producer::register(&client, &target.game, &format!("writer{id}")).await?;
                writer = Some(Self { client, game: target.game.clone(), producer, batches: 0 });
                Ok(())
            };
            let _ = process.call("register", (), register).await;
        }
        writer
    }

    /// Returns the id of the next batch, which acknowledges the earlier ones.
    pub(crate) fn stamp(&mut self) -> Option<BatchId> {
        self.batches += 1;
        Some(self.producer.stamp(self.batches, self.batches))
    }

    /// Appends a batch as the operation `f`.
    pub(crate) async fn append(
        &mut self,
        process: &mut Process,
        f: &str,
        input: Value,
        events: Vec<Event>,
    ) -> Option<()> {
        let request = AppendRequest { game: self.game.clone(), producer: self.stamp(), events };
        while process.proceed().await {
            let append = async { self.client.append(request.clone()).await.map(drop).map_err(Failure::of_client) };
            if process.call(f, &input, append).await.is_ok() {
                return Some(());
            }
        }
        None
    }

    /// Applies a mutation in the run's game as the operation `write`.
    pub(crate) async fn mutate(&mut self, process: &mut Process, input: Value, request: MutateRequest) -> Option<()> {
        let request = MutateRequest { game: self.game.clone(), producer: self.stamp(), ..request };
        while process.proceed().await {
            let mutate = async {
                let result = self.client.mutate(request.clone()).await.map_err(Failure::of_client)?;
                // A rejection describes only the client library's last attempt.
                result.map(drop).map_err(|rejection| Failure::Unknown(format!("{rejection:?}")))
            };
            if process.call("write", &input, mutate).await.is_ok() {
                return Some(());
            }
        }
        None
    }
}
