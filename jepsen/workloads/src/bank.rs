//! Clients transfer gold between a few contended accounts, while others sum the balances with SQL.
//!
//! A balance is a cell whose qualifier is the asset's number. A transfer also stores an event for both players and
//! counts it in a cell, so a snapshot shows whether the state and the events agree.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    bank::{self, Economy, Ledger, Totals, Transfer},
    history::Operation,
};
use galoo_proto::value::{PropertyDefinition, ValueKind};
use galoo_workload::Rng;
use serde_json::json;

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    cell::FAMILY,
    session::{Session, column},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "bank",
    summary: "Every SQL snapshot conserves gold, and no acknowledged transfer is lost or applied twice",
    requires: Requirement::CurrentVersion,
    stores_events: true,
    clients: 6,
    essential: &["transfer", "read", "audit"],
    create: || Box::new(Bank::new(Economy { players: 8, endowment: &[100] }, |rng| vec![(0, rng.within(1, 10))])),
};

/// The qualifier of the cell that counts a player's transfers.
const COUNT: &str = "count";
/// The audit reads every event.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Chooses the assets and the amounts of a transfer.
type DrawAmounts = fn(&mut Rng) -> Vec<(usize, i64)>;

pub(crate) struct Bank {
    economy: Economy,
    draw_amounts: DrawAmounts,
    next_id: AtomicI64,
}

impl Bank {
    /// Creates a workload for 2 to 64 players.
    pub(crate) fn new(economy: Economy, draw_amounts: DrawAmounts) -> Self {
        Self { economy, draw_amounts, next_id: AtomicI64::new(0) }
    }

    fn draw(&self, rng: &mut Rng) -> Transfer {
        let players = self.economy.players as u64;
        let from = rng.next_below(players);
        let to = (from + 1 + rng.next_below(players - 1)) % players;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        Transfer { id, from: from as usize, to: to as usize, amounts: (self.draw_amounts)(rng) }
    }
}

#[async_trait]
impl Workload for Bank {
    async fn setup(&self, target: &Target) -> Result<()> {
        let client = target.client(0).await?;
        let property = PropertyDefinition { name: "transfer".into(), kind: ValueKind::Int.into() };
        client.declare_property(&target.game, property).await?;
        let mut transaction = client.game(&target.game).transaction();
        for player in 0..self.economy.players {
            let write = transaction.player(&player.to_string());
            for (asset, amount) in self.economy.endowment.iter().enumerate() {
                write.put(FAMILY, &asset.to_string(), *amount);
            }
        }
        transaction.commit().await?;
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut session = Session::at_random_node(target, process);
        while process.proceed().await {
            if process.id % 3 == 1 {
                let _ = process.call("read", (), read(&mut session)).await;
            } else {
                let input = self.draw(&mut process.rng);
                let _ = process.call("transfer", &input, transfer(&mut session, &target.game, &input)).await;
            }
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = Session::at_random_node(target, process);
        process.call("read", (), read(&mut session)).await.map_err(Failure::into_error)?;
        process.call_within(AUDIT_TIMEOUT, "audit", (), audit(&mut session)).await.map_err(Failure::into_error)?;
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        bank::check(history, self.economy)
    }
}

async fn transfer(session: &mut Session, game: &str, input: &Transfer) -> Result<(), Failure> {
    let mut transaction = session.client().await?.game(game).transaction();
    for (player, sign) in [(input.from, -1), (input.to, 1)] {
        let write = transaction.player(&player.to_string());
        for &(asset, amount) in &input.amounts {
            write.increment(FAMILY, &asset.to_string(), sign * amount).floor(0);
        }
        write.increment(FAMILY, COUNT, 1).event("transfer", json!({"transfer": input.id}));
    }
    transaction.commit().await.map(drop).map_err(Failure::of_transaction)
}

async fn read(session: &mut Session) -> Result<Totals, Failure> {
    let sql = format!(
        "select qualifier, sum(cast(value as bigint)), count(*) filter (where value like '-%') from state \
         where family = '{FAMILY}' group by qualifier union all select 'events', count(*), 0 from events"
    );
    let (mut totals, mut sums) = (Totals::default(), Vec::<(usize, i64)>::new());
    for row in session.query(&sql).await? {
        match column::<String>(&row, 0)?.as_str() {
            "events" => totals.events = column(&row, 1)?,
            COUNT => totals.counted = column(&row, 1)?,
            _ => sums.push((column(&row, 0)?, column(&row, 1)?)),
        }
        totals.overdrawn += column::<i64>(&row, 2)?;
    }
    sums.sort_unstable();
    Ok(Totals { sums: sums.into_iter().map(|(_, sum)| sum).collect(), ..totals })
}

/// Reads the balances and the events in one statement, because a transfer with an unknown outcome can still commit.
async fn audit(session: &mut Session) -> Result<Ledger, Failure> {
    let sql = format!(
        "select player_id, qualifier, cast(value as bigint) from state where family = '{FAMILY}' \
         union all select player_id, 'events', transfer from events"
    );
    let mut ledger = Ledger::default();
    for row in session.query(&sql).await? {
        match column::<String>(&row, 1)?.as_str() {
            "events" => ledger.events.push(column(&row, 2)?),
            COUNT => {}
            _ => ledger.balances.push((column(&row, 0)?, column(&row, 1)?, column(&row, 2)?)),
        }
    }
    Ok(ledger)
}
