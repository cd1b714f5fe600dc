//! Sets a game's retention, whose cutoff never moves back, so that a mistake cannot be undone.

use std::{
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::TryStreamExt;
use galoo_client::Client;
use galoo_proto::{
    admin::{ConfigureGameRequest, Game},
    data::{EventFilter, Projection, ScanGameRequest},
    duration::{duration_or_never_ms, duration_text},
    limits::RETENTION_DELAY_MS,
};

use crate::{Failure, loss::LossArgs, output};

/// A loss of this many events is large. They are counted no further.
pub(super) const LARGE_EVENTS: u64 = 1_000;
/// How long the events that would expire are counted. The command continues without the number.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The value of `--retention`.
#[derive(Clone, Copy)]
pub struct Retention {
    /// 0 means forever.
    pub(super) ms: u64,
    /// The unit is `m`, which may have been meant as months.
    is_ambiguous: bool,
}

impl Retention {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { ms: duration_or_never_ms(text)?, is_ambiguous: text.ends_with('m') })
    }

    /// States what the retention deletes. If it may be a mistake, sets it with a delay and returns the game.
    pub(super) async fn guard(self, client: &Client, name: &str, loss: &LossArgs) -> Result<Option<Game>, Failure> {
        // The node reports a missing game or a protected one.
        let games = client.list_games().await?;
        let Some(game) = games.iter().find(|game| game.name == name && self.ms > 0) else { return Ok(None) };
        let is_waiting = game.retention_starts_ms > unix_ms();
        let is_shorter = game.events_retention_ms == 0 || self.ms < game.events_retention_ms;
        if (game.protected && is_shorter) || !(is_shorter || is_waiting) {
            return Ok(None);
        }

        let text = duration_text(self.ms);
        if self.is_ambiguous && !loss.now && count_older(client, name, self.ms.max(RETENTION_DELAY_MS)).await != Some(0)
        {
            let request = ConfigureGameRequest {
                game: name.to_owned(),
                delayed_retention_ms: Some(self.ms),
                ..Default::default()
            };
            let game = client.configure_game(request).await?;
            let starts = output::time_text(game.retention_starts_ms.cast_signed());
            output::stderr_line(format_args!(
                "warning: m means minutes, so this would delete events that are older than a day. No event expires \
                 before {starts} UTC. For months, set the retention again in days, such as 180d. To start at once, \
                 pass --now or write the unit as min"
            ));
            return Ok(Some(game));
        }

        let (events, is_large) = match count_older(client, name, self.ms).await {
            Some(0) => return Ok(None),
            Some(count @ ..LARGE_EVENTS) => (format!("the {count} events"), false),
            Some(_) => (format!("the {LARGE_EVENTS} or more events"), true),
            None => ("all events".to_owned(), true),
        };
        let unit = if self.is_ambiguous { " (minutes)" } else { "" };
        let lost = format!("this permanently deletes {events} of game {name} that are older than {text}{unit}");
        loss.announce(&lost, is_large).await;
        Ok(None)
    }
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
