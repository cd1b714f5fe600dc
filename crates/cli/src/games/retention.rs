//! Announces a game's new retention, whose cutoff never moves back, so that a mistake cannot be undone.

use std::{
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::TryStreamExt;
use galoo_client::Client;
use galoo_proto::{
    data::{EventFilter, Projection, ScanGameRequest},
    duration::duration_text,
};

use crate::{Failure, loss::LossArgs};

/// A loss of this many events is large. They are counted no further.
pub(super) const LARGE_EVENTS: u64 = 1_000;
/// How long the events that would expire are counted. The command continues without the number.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// States what a new retention of `retention_ms` deletes.
pub(super) async fn announce(client: &Client, name: &str, retention_ms: u64, loss: &LossArgs) -> Result<(), Failure> {
    // The node reports a missing game or a protected one.
    let games = client.list_games().await?;
    let Some(game) = games.iter().find(|game| game.name == name && retention_ms > 0) else { return Ok(()) };
    let is_waiting = game.retention_starts_ms > unix_ms();
    let is_shorter = game.events_retention_ms == 0 || retention_ms < game.events_retention_ms;
    if (game.protected && is_shorter) || !(is_shorter || is_waiting) {
        return Ok(());
    }

    let (events, is_large) = match count_older(client, name, retention_ms).await {
        Some(0) => return Ok(()),
        Some(count @ ..LARGE_EVENTS) => (format!("the {count} events"), false),
        Some(_) => (format!("the {LARGE_EVENTS} or more events"), true),
        None => ("all events".to_owned(), true),
    };
    let text = duration_text(retention_ms);
    loss.announce(&format!("this permanently deletes {events} of game {name} that are older than {text}"), is_large)
        .await;
    Ok(())
}

pub(super) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Counts a game's events above an age, up to [`LARGE_EVENTS`]. Returns `None` if they cannot be read.
async fn count_older(client: &Client, game: &str, age_ms: u64) -> Option<u64> {
    let to_ms = Some(unix_ms().cast_signed() - age_ms.cast_signed());
    let request = ScanGameRequest {
        game: game.to_owned(),
        filter: Some(EventFilter { to_ms, ..Default::default() }),
        limit: LARGE_EVENTS,
        projection: Some(Projection::default()),
        ..Default::default()
    };
    let count = async {
        let pages = pin!(client.scan_game(request).await?);
        pages.try_fold(0, async |count, page| Ok(count + page.events.len() as u64)).await
    };
    tokio::time::timeout(COUNT_TIMEOUT, count).await.ok()?.ok()
}
