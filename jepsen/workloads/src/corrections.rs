//! Clients append, alias, delete and forget, and read snapshots and a rollup, while a subscriber keeps resuming `Tail`.
//!
//! The ids form [households](events), and aliases stay within one. Most operations go to the newest households, so
//! they race with each other. The rest go to older ones, whose events may be in segments or in a split shard.

mod events;
mod reads;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::{Context, Result};
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    corrections::{self, Aliased, Status},
    history::Operation,
};
use galoo_client::Client;
use galoo_proto::{
    data::{AliasPair, AliasRequest, MutateRequest, alias_result},
    value::{Mutation, PropertyDefinition, ValueKind, mutation::Change},
};
use serde_json::json;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use self::events::{FIRST_PRIVATE_HOUSEHOLD, HOUSEHOLD_IDS, Row, ids};
use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    log::Reader,
    session::Session,
    writer::{AMOUNT, Writer, player},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "corrections",
    summary: "Aliases move each event exactly once, deleted events never return, and rollups follow both",
    requires: Requirement::CurrentVersion,
    stores_events: true,
    clients: 6,
    essential: &["append", "alias", "delete", "forget", "read", "scan", "poll", "rollup", "verify"],
    create: || Box::<Corrections>::default(),
};

/// The number of events after which the clients move on to a new household.
const EVENTS_PER_HOUSEHOLD: u64 = 120;
/// After a split, a deletion rebuilds the rollup. Clients delete only at the start of each period, so that events also
/// move while the rollup is materialized.
const DELETION_PERIOD_S: u64 = 10;
const DELETION_WINDOW_S: u64 = 3;
/// The time in which a healthy cluster must complete all moves and correct the rollup.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
const CONVERGENCE_PAUSE: Duration = Duration::from_millis(250);
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Action {
    Alias,
    WriteState,
    Delete,
    Forget,
    Read,
    Scan,
    Rollup,
    Verify,
}

/// Each client cycles through these, from its own offset and with appends in between, so a short run has them all.
const ACTIONS: [Action; 14] = [
    Action::Alias,
    Action::Read,
    Action::Delete,
    Action::Rollup,
    Action::Verify,
    Action::Alias,
    Action::Forget,
    Action::Scan,
    Action::Alias,
    Action::Delete,
    Action::Read,
    Action::WriteState,
    Action::Alias,
    Action::Rollup,
];

#[derive(Default)]
struct Corrections {
    /// The number of events so far.
    events: AtomicU64,
    /// The number of private households so far.
    private_households: AtomicU64,
    /// The ids that a response or a snapshot has shown to be aliases.
    aliases: Mutex<BTreeSet<u64>>,
    subscriber: Mutex<Reader>,
}

impl Corrections {
    fn choose_household(&self, process: &mut Process) -> u64 {
        let newest = self.events.load(Ordering::Relaxed) / EVENTS_PER_HOUSEHOLD;
        let choices = if process.rng.percent(10) { newest + 1 } else { 2 };
        newest.saturating_sub(process.rng.next_below(choices))
    }

    /// Appends one event for each sender, and returns their values once they are acknowledged.
    async fn append(&self, writer: &mut Writer, process: &mut Process, senders: &[u64]) -> Option<Vec<u64>> {
        let mut rows = Vec::new();
        for &sender in senders {
            rows.push((sender, events::value(sender, self.events.fetch_add(1, Ordering::Relaxed))));
        }
        let values: Vec<u64> = rows.iter().map(|row| row.1).collect();
        let batch = values.iter().copied().map(events::build).collect();
        writer.append(process, "append", json!(rows), batch).await?;
        Some(values)
    }

    async fn alias(&self, client: &Client, game: &str, from: u64, to: u64) -> Result<Aliased, Failure> {
        let aliases = vec![AliasPair { from_id: player(from), to_id: player(to) }];
        let result =
            client.alias(AliasRequest { game: game.to_owned(), aliases, ..AliasRequest::default() }).await?.remove(0);
        let status = match result.status() {
            alias_result::Status::Created => Status::Created,
            alias_result::Status::Exists => Status::Exists,
            alias_result::Status::Refused => Status::Refused,
            alias_result::Status::Unspecified => return Err(Failure::Unknown(format!("no status in {result:?}"))),
        };
        let player = (!result.player_id.is_empty()).then(|| events::parse_id(&result.player_id));
        if player.is_some() {
            self.aliases.lock().await.insert(from);
        }
        Ok(Aliased { status, player, pending: result.pending })
    }

    /// Records the aliases that a snapshot shows.
    async fn record_aliases(&self, rows: &[Row]) {
        let mut aliases = self.aliases.lock().await;
        for &(owner, value) in rows {
            if owner != events::sender(value) {
                aliases.insert(events::sender(value));
            }
        }
    }

    /// Returns whether a snapshot has no event under a recorded alias.
    async fn has_converged(&self, rows: &[Row]) -> bool {
        let aliases = self.aliases.lock().await;
        rows.iter().all(|row| !aliases.contains(&row.0))
    }

    /// Aliases two new ids that no other client writes, and forgets their player while an event is moving.
    async fn forget(&self, writer: &mut Writer, process: &mut Process, game: &str) -> Option<()> {
        let client = writer.client.clone();
        let household = FIRST_PRIVATE_HOUSEHOLD + self.private_households.fetch_add(1, Ordering::Relaxed);
        let from = ids(household).start;
        let to = from + 1;
        let mut values = self.append(writer, process, &[from, to]).await?;
        while process.call("alias", (from, to), self.alias(&client, game, from, to)).await.is_err() {
            process.proceed().await.then_some(())?;
        }
        values.extend(self.append(writer, process, &[from]).await?);

        loop {
            let forget = async { client.forget_player(game, &player(to)).await.map(drop).map_err(Failure::from) };
            if process.call("forget", (to, &values), forget).await.is_ok() {
                break;
            }
            process.proceed().await.then_some(())?;
        }
        let _ = process.call("scan", ids(household), reads::scan(&client, game, Some(household))).await;
        Some(())
    }

    async fn write(&self, target: &Target, process: &mut Process) -> Option<()> {
        let mut writer = Writer::register(target, process).await?;
        let client = writer.client.clone();
        let game = target.game.as_str();
        let mut session = Session::new(target, process.id);
        let mut deletable: Vec<u64> = Vec::new();
        let started = Instant::now();
        for action in ACTIONS.into_iter().cycle().skip(2 * process.id) {
            let household = self.choose_household(process);
            let first = ids(household).start;
            for _ in 0..=process.rng.next_below(5) {
                let count = 1 + process.rng.next_below(3);
                let senders: Vec<u64> = (0..count).map(|_| first + process.rng.next_below(HOUSEHOLD_IDS)).collect();
                deletable.extend(self.append(&mut writer, process, &senders).await?);
            }
            deletable.retain(|value| events::is_deletable(*value));

            let member = process.rng.next_below(HOUSEHOLD_IDS);
            let id = first + member;
            let mut snapshot = None;
            match action {
                Action::Alias => {
                    let to = first + (member + 1 + process.rng.next_below(HOUSEHOLD_IDS - 1)) % HOUSEHOLD_IDS;
                    let _ = process.call("alias", (id, to), self.alias(&client, game, id, to)).await;
                }
                Action::WriteState => {
                    let _ = process.call("write-state", id, write_state(&client, game, id)).await;
                }
                Action::Delete => {
                    if started.elapsed().as_secs() % DELETION_PERIOD_S < DELETION_WINDOW_S && !deletable.is_empty() {
                        // One event of any age, and the newest ones, which are the most likely to be moving.
                        let older = deletable.remove(process.rng.next_below(deletable.len() as u64) as usize);
                        let mut values = deletable.split_off(deletable.len().saturating_sub(4));
                        values.push(older);
                        let _ = process.call("delete", &values, delete(&mut session, &values)).await;
                    }
                }
                Action::Forget => self.forget(&mut writer, process, game).await?,
                Action::Read => {
                    snapshot = process.call("read", ids(household), reads::select(&mut session, household)).await.ok();
                }
                Action::Scan => {
                    let scan = reads::scan(&client, game, Some(household));
                    snapshot = process.call("scan", ids(household), scan).await.ok();
                }
                Action::Rollup => {
                    let _ = process.call("rollup", ids(household), reads::totals(&mut session, Some(household))).await;
                }
                Action::Verify => {
                    let _ = process.call("verify", (), reads::verify(&mut session, events::UNDELETED_DAY)).await;
                }
            }
            if let Some(rows) = snapshot {
                self.record_aliases(&rows).await;
            }
        }
        Some(())
    }

    async fn subscribe(&self, target: &Target, process: &mut Process) {
        let mut subscriber = self.subscriber.lock().await;
        while process.proceed().await {
            let node = process.rng.next_below(target.nodes.len() as u64) as usize;
            let period = Some(Duration::from_millis(20 + process.rng.next_below(400)));
            let poll = async { reads::tail(&mut subscriber, &target.client(node).await?, &target.game, period).await };
            let _ = process.call("poll", (), poll).await;
        }
    }

    /// Scans the game until all moves are complete or the time is up, and returns the last snapshot.
    async fn final_scan(&self, client: &Client, game: &str) -> Result<Vec<Row>, Failure> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let rows = reads::scan(client, game, None).await?;
            self.record_aliases(&rows).await;
            if self.has_converged(&rows).await || Instant::now() > deadline {
                return Ok(rows);
            }
            sleep(CONVERGENCE_PAUSE).await;
        }
    }
}

async fn write_state(client: &Client, game: &str, id: u64) -> Result<(), Failure> {
    let mutations = vec![Mutation {
        family: "stats".to_owned(),
        qualifier: "count".to_owned(),
        change: Some(Change::Increment(1)),
        ..Default::default()
    }];
    let request = MutateRequest { game: game.to_owned(), player_id: player(id), mutations, ..Default::default() };
    let result = client.mutate(request).await.map_err(Failure::of_client)?;
    result.map(drop).map_err(|rejection| Failure::Definite(rejection.detail))
}

async fn delete(session: &mut Session, values: &[u64]) -> Result<(), Failure> {
    let list = values.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    session.query(&format!("DELETE FROM events WHERE amount IN ({list})")).await.map(drop)
}

/// Reads the totals until the rollup equals the raw events or the time is up. After a failed commit, the rollup is
/// corrected in the background.
async fn final_totals(session: &mut Session) -> Result<[(u64, u64); 2], Failure> {
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let totals = reads::totals(session, None).await?;
        if totals[0] == totals[1] || Instant::now() > deadline {
            return Ok(totals);
        }
        sleep(CONVERGENCE_PAUSE).await;
    }
}

#[async_trait]
impl Workload for Corrections {
    async fn setup(&self, target: &Target) -> Result<()> {
        let property = PropertyDefinition { name: AMOUNT.to_owned(), kind: ValueKind::Int.into() };
        target.client(0).await?.declare_property(&target.game, property).await?;
        let create = reads::create_rollup();
        target.sql(0, &target.game).await?.batch_execute(&create).await.context("cannot create the rollup")
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id == 0 {
            self.subscribe(target, process).await;
        } else {
            self.write(target, process).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let client = target.client(0).await?;
        let mut session = Session::at_random_node(target, process);
        let scan = self.final_scan(&client, &target.game);
        process.call_within(SCAN_TIMEOUT, "final-scan", events::ALL_IDS, scan).await.map_err(Failure::into_error)?;
        let totals = final_totals(&mut session);
        process
            .call_within(SCAN_TIMEOUT, "final-rollup", events::ALL_IDS, totals)
            .await
            .map_err(Failure::into_error)?;
        let verify = reads::verify(&mut session, "");
        process.call_within(SCAN_TIMEOUT, "verify", (), verify).await.map_err(Failure::into_error)?;
        let mut subscriber = self.subscriber.lock().await;
        let rest = reads::tail(&mut subscriber, &client, &target.game, None);
        process.call_within(SCAN_TIMEOUT, "final-poll", (), rest).await.map(drop).map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        corrections::check(history)
    }
}
