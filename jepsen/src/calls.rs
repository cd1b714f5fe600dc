//! Requests shared by the fault-injection tests: events with unique ids, counters, and a scan of all stored events.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use futures::TryStreamExt;
use galoo_client::Client;
use galoo_proto::{
    command::BatchId,
    data::{GetRequest, MutateRequest, ScanGameRequest},
    value::{Event, Mutation, Value, mutation::Change, value::Kind},
};

const FAMILY: &str = "stats";
const QUALIFIER: &str = "count";

/// Builds an event that carries `id` in its properties.
pub fn event(id: &str, player: &str, event_time_ms: i64, event_type: &str, gold: u64) -> Event {
    Event {
        player_id: player.to_owned(),
        event_time_ms,
        event_type: event_type.to_owned(),
        properties: format!(r#"{{"id":"{id}","gold":{gold}}}"#),
        ..Default::default()
    }
}

/// Returns the id of an event built by [`event`].
///
/// # Errors
/// The event has no `id` property.
pub fn id_of(event: &Event) -> Result<String> {
    let properties: serde_json::Value = serde_json::from_str(&event.properties)?;
    Ok(properties["id"].as_str().context("event has no id property")?.to_owned())
}

/// Builds a request that increments a player's counter by one.
pub fn increment(game: &str, player: &str, producer: Option<BatchId>) -> MutateRequest {
    let change = Some(Change::Increment(1));
    let mutation =
        Mutation { family: FAMILY.to_owned(), qualifier: QUALIFIER.to_owned(), change, ..Default::default() };
    let (game, player_id) = (game.to_owned(), player.to_owned());
    MutateRequest { game, producer, player_id, mutations: vec![mutation], ..Default::default() }
}

/// Builds a request that reads a player's counter.
pub fn count_of(game: &str, player: &str) -> GetRequest {
    let (family, qualifier) = (FAMILY.to_owned(), QUALIFIER.to_owned());
    GetRequest { game: game.to_owned(), player_id: player.to_owned(), family, qualifier, ..Default::default() }
}

/// Decodes a counter value.
///
/// # Errors
/// The value is not a non-negative integer.
pub fn int(value: Option<&Value>) -> Result<u64> {
    match value.and_then(|value| value.kind.as_ref()) {
        Some(Kind::Int(value)) => Ok(u64::try_from(*value)?),
        other => bail!("expected an integer counter, found {other:?}"),
    }
}

/// Returns the ids of all stored events, keyed by shard and sequence number.
///
/// # Errors
/// The scan fails, or two events of a shard have the same sequence number.
pub async fn stored(client: &Client, game: &str) -> Result<BTreeMap<(u64, u64), String>> {
    let request = ScanGameRequest { game: game.to_owned(), ..Default::default() };
    let mut pages = std::pin::pin!(client.scan_game(request).await?);
    let mut events = BTreeMap::new();
    while let Some(page) = pages.try_next().await? {
        for stored in page.events {
            let id = id_of(&stored.event.context("stored event has no payload")?)?;
            if let Some(other) = events.insert((stored.shard, stored.seq), id) {
                bail!("shard {} has two events with sequence number {}, one with id {other}", stored.shard, stored.seq);
            }
        }
    }
    Ok(events)
}
