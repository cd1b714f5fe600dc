//! Clients contend for unique names and keep offers under an ordered index, while subscribers keep resuming `Watch`.
//!
//! The rows are a few players and guilds. The first client runs both subscribers. The second reads the indexes, builds
//! the ordered one over existing cells, and forgets players. The others write.

mod reads;
mod writes;

use std::{sync::atomic::AtomicI64, time::Duration};

use anyhow::{Result, ensure};
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    accounts::{self, Cell, NAME, PRICE, Query, State, Subscription},
    history::Operation,
};
use galoo_client::Client;
use galoo_proto::{
    index::{Column, Index},
    value::{EntityKind, FamilyDefinition},
};
use tokio::{sync::Mutex, time::Instant};

use self::reads::Subscriber;
use crate::{Definition, Failure, Process, Requirement, Target, Workload, cell::FAMILY, session::Session};

pub(crate) const DEFINITION: Definition = Definition {
    name: "accounts",
    summary: "Indexes equal the rows, no unique value is held twice, and replaying the change stream gives the state",
    requires: Requirement::CurrentVersion,
    stores_events: false,
    clients: 6,
    // A client looks a name up only after it was refused.
    essential: &["mutate", "keyed", "transact", "lookup", "page", "forget", "poll", "final-read"],
    create: || Box::new(Accounts::new()),
};

const ROWS: u64 = 16;
/// The rows from this one on are entities.
const FIRST_GUILD: u64 = 12;
/// Only the rows below this one are forgotten, so every change of the others must be delivered.
const FORGETTABLE_ROWS: u64 = 4;
/// The number of names, and of prices. There are too few names for all rows.
const VALUES: i64 = 12;
/// It is far above any clock fault, so no cursor becomes too old.
const RETENTION_MS: u64 = 3_650 * 86_400_000;
/// The time after which the ordered index is created.
const BUILD_DELAY: Duration = Duration::from_secs(2);
const FORGET_INTERVAL: Duration = Duration::from_secs(1);
const FINAL_TIMEOUT: Duration = Duration::from_secs(60);

fn row_id(row: u64) -> String {
    if row < FIRST_GUILD { format!("p{row}") } else { format!("guild:{row}") }
}

/// Returns the number of a row, or `u64::MAX`, which no client writes.
fn parse_row(id: &str) -> u64 {
    id.strip_prefix('p').or(id.strip_prefix("guild:")).and_then(|row| row.parse().ok()).unwrap_or(u64::MAX)
}

/// Creates the index on a cell, which is named after it, unless it exists. Returns whether it is ready.
async fn create_index(client: &Client, game: &str, qualifier: &str) -> Result<bool> {
    let columns = vec![Column { family: FAMILY.to_owned(), qualifier: qualifier.to_owned(), path: Vec::new() }];
    let index = Index { name: qualifier.to_owned(), columns, unique: qualifier == NAME, ..Default::default() };
    Ok(client.create_index(game, index).await?.ready)
}

struct Accounts {
    /// The number of writes so far.
    writes: AtomicI64,
    /// One follows the game from its first change. The other keeps restarting with a snapshot of some rows.
    subscribers: Mutex<[Subscriber; 2]>,
}

impl Accounts {
    fn new() -> Self {
        let complete = Subscriber::new(Subscription { id: 0, rows: 0..ROWS, has_snapshot: false });
        let filtered = Subscriber::new(Subscription { id: 1, rows: 2..ROWS - 2, has_snapshot: true });
        Self { writes: AtomicI64::new(0), subscribers: Mutex::new([complete, filtered]) }
    }

    async fn subscribe(&self, target: &Target, process: &mut Process) {
        let mut subscribers = self.subscribers.lock().await;
        while process.proceed().await {
            let subscriber = &mut subscribers[process.rng.next_below(2) as usize];
            let subscription = subscriber.subscription.clone();
            if subscription.has_snapshot && process.rng.percent(10) {
                *subscriber = Subscriber::new(Subscription { id: subscription.id + 1, ..subscription });
                continue;
            }
            let node = process.rng.next_below(target.nodes.len() as u64) as usize;
            let period = Some(Duration::from_millis(20 + process.rng.next_below(400)));
            let poll = async { subscriber.poll(&target.client(node).await?, &target.game, period).await };
            let _ = process.call("poll", subscription, poll).await;
        }
    }
}

async fn read_and_forget(target: &Target, process: &mut Process) {
    let game = target.game.as_str();
    let mut session = Session::at_random_node(target, process);
    let build_at = Instant::now() + BUILD_DELAY;
    let mut forget_at = Instant::now();
    let mut is_built = false;
    while process.proceed().await {
        if Instant::now() >= forget_at {
            let row = process.rng.next_below(FORGETTABLE_ROWS);
            let _ = process.call("forget", row, forget(&mut session, game, row)).await;
            forget_at = Instant::now() + FORGET_INTERVAL;
        }
        if !is_built && Instant::now() >= build_at {
            is_built = matches!(process.call("build", PRICE, build(&mut session, game)).await, Ok(true));
        }

        let qualifier = if is_built && process.rng.percent(50) { PRICE } else { NAME };
        let start = process.rng.within(0, VALUES / 2);
        let values = start..process.rng.within(start + 1, VALUES + 1);
        let query = Query { qualifier: qualifier.to_owned(), values, descending: process.rng.percent(50) };
        let page = async { reads::page(&session.client().await?, game, &query).await };
        let _ = process.call("page", &query, page).await;
    }
}

async fn forget(session: &mut Session, game: &str, row: u64) -> Result<(), Failure> {
    session.client().await?.forget_player(game, &row_id(row)).await?;
    Ok(())
}

async fn build(session: &mut Session, game: &str) -> Result<bool, Failure> {
    Ok(create_index(&session.client().await?, game, PRICE).await?)
}

/// Reads the indexes and the rows. Fails if a write with an unknown outcome has taken effect since `before` was read.
async fn final_state(client: &Client, game: &str, before: &[Cell]) -> Result<State, Failure> {
    let names = reads::all_pages(client, game, NAME).await?;
    let offers = reads::all_pages(client, game, PRICE).await?;
    let mut lookups = Vec::new();
    for name in 0..VALUES {
        lookups.extend(reads::page(client, game, &reads::lookup(name)).await?);
    }
    let cells = reads::cells(client, game).await?;
    if !cells.iter().filter(|cell| !cell.expires).eq(before.iter().filter(|cell| !cell.expires)) {
        return Err(Failure::Unknown("the rows changed during the final reads".to_owned()));
    }
    Ok(State { cells, names, lookups, offers })
}

#[async_trait]
impl Workload for Accounts {
    async fn setup(&self, target: &Target) -> Result<()> {
        let client = target.client(0).await?;
        let name = FAMILY.to_owned();
        let family =
            FamilyDefinition { name, versions_max: 1, changes_retention_ms: RETENTION_MS, ..Default::default() };
        client.define_family(&target.game, family).await?;
        client.declare_entity_kind(&target.game, EntityKind { name: "guild".to_owned(), ..Default::default() }).await?;
        // Each call waits for the build for some seconds.
        while !create_index(&client, &target.game, NAME).await? {}
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        match process.id {
            0 => self.subscribe(target, process).await,
            1 => read_and_forget(target, process).await,
            _ => {
                writes::run(target, process, &self.writes).await;
            }
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let game = target.game.as_str();
        let mut session = Session::at_random_node(target, process);
        let client = session.client().await.map_err(Failure::into_error)?;
        let is_built = create_index(&client, game, PRICE).await?;
        ensure!(is_built, "the ordered index is still being built");

        let before = reads::cells(&client, game).await.map_err(Failure::into_error)?;
        let mut subscribers = self.subscribers.lock().await;
        for subscriber in subscribers.iter_mut() {
            let subscription = subscriber.subscription.clone();
            let rest = subscriber.poll(&client, game, None);
            process.call_within(FINAL_TIMEOUT, "final-poll", subscription, rest).await.map_err(Failure::into_error)?;
        }
        let state = final_state(&client, game, &before);
        process.call_within(FINAL_TIMEOUT, "final-read", (), state).await.map(drop).map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        accounts::check(history)
    }
}
