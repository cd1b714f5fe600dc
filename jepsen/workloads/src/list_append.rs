//! Transactions that read and append to the lists of several players.
//!
//! A transaction reads with `GetMany`, and commits its appends only if the rows that it read are unchanged.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    history::Operation,
    list_append::{self, Transaction},
};
use galoo_client::game::{Error, Game, Player};
use galoo_workload::Rng;

use crate::{Definition, Failure, Process, Requirement, Target, Workload, cell::FAMILY, session::Session};

pub(crate) const DEFINITION: Definition = Definition {
    name: "list-append",
    summary: "Transactions that read and append to several players are strictly serializable",
    requires: Requirement::CurrentVersion,
    stores_events: false,
    clients: 48,
    essential: &["transact", "read"],
    create: || Box::new(Lists::default()),
};

const QUALIFIER: &str = "list";
/// The number of keys in use at one time, before [`Target::scale_keys`].
const KEYS: u64 = 10;
/// The number of transactions after which the oldest key is replaced. A list reaches about this length.
const ROTATION_TRANSACTIONS: u64 = 12;
/// The number of conflicts after which a transaction is recorded as failed.
const ATTEMPTS_MAX: usize = 3;
/// The number of keys in each final read.
const FINAL_READ_KEYS: usize = 50;

#[derive(Default)]
struct Lists {
    /// The number of transactions that have begun. Each appends its own number.
    begun: AtomicU64,
}

impl Lists {
    fn draw(&self, target: &Target, rng: &mut Rng) -> Transaction {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let (reads, appends) = *rng.pick(&[(1, 0), (4, 0), (0, 1), (0, 3), (1, 1), (2, 1), (2, 2)]);
        let mut keys = |count: usize| {
            let mut keys = Vec::new();
            while keys.len() < count {
                let key = number / ROTATION_TRANSACTIONS + rng.next_below(target.scale_keys(KEYS));
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
            keys
        };
        Transaction { reads: keys(reads), appends: keys(appends).into_iter().map(|key| (key, number as i64)).collect() }
    }
}

#[async_trait]
impl Workload for Lists {
    async fn setup(&self, _target: &Target) -> Result<()> {
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut session = Session::new(target, process.id);
        while process.proceed().await {
            let input = self.draw(target, &mut process.rng);
            let f = if input.appends.is_empty() { "read" } else { "transact" };
            let _ = process.call(f, &input, run(&mut session, &target.game, &input)).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = Session::at_random_node(target, process);
        let end = self.begun.load(Ordering::Relaxed) / ROTATION_TRANSACTIONS + target.scale_keys(KEYS);
        let keys: Vec<u64> = (0..end).collect();
        for keys in keys.chunks(FINAL_READ_KEYS) {
            let input = Transaction { reads: keys.to_vec(), appends: Vec::new() };
            process.call("read", &input, run(&mut session, &target.game, &input)).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        list_append::check(history)
    }
}

async fn run(session: &mut Session, game: &str, input: &Transaction) -> Result<Vec<Vec<i64>>, Failure> {
    let (game, mut attempts) = (session.client().await?.game(game), 1);
    loop {
        match attempt(&game, input).await {
            Ok(players) => return Ok(players.iter().map(list).collect()),
            Err(Error::Rejected(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(Failure::of_transaction(error)),
        }
    }
}

async fn attempt(game: &Game, input: &Transaction) -> Result<Vec<Player>, Error> {
    let ids: Vec<String> = input.reads.iter().map(u64::to_string).collect();
    let players = if ids.is_empty() { Vec::new() } else { game.get_many(&ids).await? };
    if !input.appends.is_empty() {
        let mut transaction = game.transaction();
        for player in &players {
            transaction.player(&player.id).require_version("", "", player.version.unwrap_or(0));
        }
        for (key, element) in &input.appends {
            transaction.player(&key.to_string()).append(FAMILY, QUALIFIER, *element);
        }
        transaction.commit().await?;
    }
    Ok(players)
}

/// Returns a player's list. An invalid value becomes an element that no client appends, so the checker reports it.
fn list(player: &Player) -> Vec<i64> {
    let Some(value) = player.get(FAMILY, QUALIFIER) else { return Vec::new() };
    value.as_json().and_then(|json| json.parse().ok()).unwrap_or_else(|| vec![-1])
}
