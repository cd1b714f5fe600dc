//! Stores a [series](galoo_checkers::series) in one player, both as events and as cells with their count and sum.

use std::{
    collections::BTreeMap,
    ops::Range,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::{Stream, TryStreamExt};
use galoo_checkers::series::Row;
use galoo_client::Client;
use galoo_proto::{
    data::{GetManyRequest, GetRequest, MutateRequest, ScanGameRequest, ScanPlayerRequest, ScanResponse},
    value::{Cell, Mutation, mutation::Change, value::Kind},
};
use serde_json::json;

use crate::{
    Failure, Process, Target,
    writer::{Writer, event, parse, player},
};

/// Maximum number of players in one `GetMany` request.
const PLAYERS_MAX: usize = 1_000;

const PLAYERS_PER_CLIENT: u64 = 8;

/// Series that grow until the run ends.
#[derive(Default)]
pub(crate) struct Players {
    count: AtomicU64,
}

impl Players {
    /// Returns the keys of all series.
    pub(crate) fn keys(&self) -> Range<u64> {
        0..self.count.load(Ordering::Relaxed)
    }

    /// Writes to new series in turn, until the run ends.
    pub(crate) async fn write(&self, target: &Target, process: &mut Process) {
        self.write_with_pause(target, process, Duration::ZERO).await;
    }

    /// Like [`Self::write`], with a pause after each write.
    pub(crate) async fn write_with_pause(&self, target: &Target, process: &mut Process, pause: Duration) -> Option<()> {
        let mut writer = Writer::register(target, process).await?;
        let (first, mut number) = (self.count.fetch_add(PLAYERS_PER_CLIENT, Ordering::Relaxed), 0);
        loop {
            number += 1;
            for key in first..first + PLAYERS_PER_CLIENT {
                write(&mut writer, process, key, number).await?;
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}

/// Adds `number` to the events and cells of player `key` atomically. Returns `None` once the run has ended.
pub(crate) async fn write(writer: &mut Writer, process: &mut Process, key: u64, number: u64) -> Option<()> {
    let add = |qualifier: &str, amount: u64| Mutation {
        family: "series".to_owned(),
        qualifier: qualifier.to_owned(),
        change: Some(Change::Increment(amount.cast_signed())),
        ..Default::default()
    };
    let (mutations, events) = (vec![add("count", 1), add("sum", number)], vec![event(key, number)]);
    let request = MutateRequest { player_id: player(key), mutations, events, ..Default::default() };
    writer.mutate(process, json!([key, number]), request).await
}

/// Adds up the rows of each key, and sorts the result.
pub(crate) fn merge(rows: Vec<Row>) -> Vec<Row> {
    let mut totals = BTreeMap::<u64, Row>::new();
    for (key, count, sum) in rows {
        let total = totals.entry(key).or_default();
        *total = (key, total.1.saturating_add(count), total.2.saturating_add(sum));
    }
    totals.into_values().collect()
}

fn integer(cells: &[Cell], qualifier: &str) -> u64 {
    match cells.iter().find(|cell| cell.qualifier == qualifier).and_then(|cell| cell.value.as_ref()?.kind.as_ref()) {
        Some(Kind::Int(value)) => value.cast_unsigned(),
        _ => 0,
    }
}

/// Reads the cells of a range of players.
pub(crate) async fn state(client: &Client, game: &str, keys: Range<u64>) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for first in keys.clone().step_by(PLAYERS_MAX) {
        let of_each = Some(GetRequest { game: game.to_owned(), ..Default::default() });
        let player_ids = (first..keys.end).take(PLAYERS_MAX).map(player).collect();
        let players = client.get_many(GetManyRequest { of_each, player_ids }).await?;
        let stored = (first..).zip(players).filter(|(_, row)| !row.cells.is_empty());
        rows.extend(stored.map(|(key, row)| (key, integer(&row.cells, "count"), integer(&row.cells, "sum"))));
    }
    Ok(rows)
}

/// Reads the events of one player.
pub(crate) async fn player_events(client: &Client, game: &str, key: u64) -> Result<Vec<Row>, Failure> {
    let request = ScanPlayerRequest { game: game.to_owned(), player_id: player(key), ..Default::default() };
    aggregate(client.scan_player(request).await?).await
}

/// Reads the events of all players.
pub(crate) async fn events(client: &Client, game: &str) -> Result<Vec<Row>, Failure> {
    aggregate(client.scan_game(ScanGameRequest { game: game.to_owned(), ..Default::default() }).await?).await
}

async fn aggregate(pages: impl Stream<Item = galoo_client::Result<ScanResponse>>) -> Result<Vec<Row>, Failure> {
    let (mut pages, mut rows) = (pin!(pages), Vec::new());
    while let Some(page) = pages.try_next().await? {
        rows.extend(page.events.into_iter().map(|stored| parse(stored.event)).map(|(key, number)| (key, 1, number)));
    }
    Ok(merge(rows))
}
