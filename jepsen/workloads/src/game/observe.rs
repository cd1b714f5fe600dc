//! Reads a game's events, cells and leaderboard entries in the form of the model.

use std::pin::pin;

use futures::TryStreamExt;
use galoo_proto::{data::ScanGameRequest, value};
use serde_json::Value;

use super::{
    definitions::BOARDS,
    model::{Data, Event, ROLLBACK_TYPE},
};
use crate::{Failure, session::Session};

/// The limit of a top list, which is far above the number of players with state.
const ENTRIES_MAX: u32 = 1_000;

/// Reads all events and entries, and the cells of `players`. A malformed number becomes one that no step writes.
pub(super) async fn read(session: &mut Session, game: &str, players: &[String]) -> Result<Data, Failure> {
    let client = session.client().await?;
    let mut data = Data::default();

    // The game API would resume an interrupted scan on a new snapshot, which can miss events that are moving.
    let request = ScanGameRequest { game: game.to_owned(), ..Default::default() };
    let mut pages = pin!(client.scan_game(request).await?);
    while let Some(page) = pages.try_next().await? {
        for stored in page.events {
            let (number, event) = decode(stored.event.unwrap_or_default());
            if data.events.insert(number, event).is_some() {
                data.duplicates.push(number);
            }
        }
    }

    let game = client.game(game);
    let states = game.get_many(players).await?;
    for player in states {
        for cell in player.cells {
            let row = data.rows.entry(player.id.clone()).or_default();
            row.cells.insert(cell.qualifier, cell.value.as_int().unwrap_or(-1));
        }
    }
    for (name, _) in BOARDS {
        let board = game.leaderboard(name);
        let standings = board.top(ENTRIES_MAX).await?;
        for entry in standings.entries {
            let row = data.rows.entry(entry.player_id).or_default();
            row.entries.insert(name.to_owned(), entry.score.as_int().unwrap_or(-1));
        }
    }
    Ok(data)
}

/// Returns the number of the event with these properties.
pub(super) fn event_number(properties: &Value) -> u64 {
    let of_rollback = properties["rollback_reason"].as_str().and_then(|reason| reason.parse::<u64>().ok());
    properties["n"].as_u64().or(of_rollback).unwrap_or(u64::MAX)
}

fn decode(stored: value::Event) -> (u64, Event) {
    let properties: Value = serde_json::from_str(&stored.properties).unwrap_or_default();
    let event = if stored.event_type == ROLLBACK_TYPE {
        Event::of_rollback(&stored.player_id)
    } else {
        Event {
            owner: stored.player_id,
            sender: properties["sender"].as_str().unwrap_or_default().to_owned(),
            time_ms: stored.event_time_ms,
            event_type: stored.event_type,
            amount: properties["amount"].as_i64().unwrap_or(-1),
            revision: properties["revision"].as_u64().unwrap_or(u64::MAX),
        }
    };
    (event_number(&properties), event)
}
