//! Checks transfers of gold and items between players.
//!
//! Each `transfer` applies a [`Transfer`] and stores an event with its id for both players. A `read` returns the
//! [`Totals`] of one snapshot, which must conserve every asset. An `audit` returns the whole [`Ledger`]. Its events
//! resolve the unknown outcomes, so the checker can compute every balance.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
};

/// The initial state. Players and assets are numbered from 0.
#[derive(Clone, Copy, Debug)]
pub struct Economy {
    /// The number of players.
    pub players: usize,
    /// Each player's initial balance of each asset.
    pub endowment: &'static [i64],
}

/// The input of `transfer`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transfer {
    /// A number that no other transfer has.
    pub id: i64,
    /// The player who gives the positive amounts.
    pub from: usize,
    /// The player who gives the negative amounts.
    pub to: usize,
    /// Assets and their amounts.
    pub amounts: Vec<(usize, i64)>,
}

/// The output of `read`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    /// The sum of each asset over all players.
    pub sums: Vec<i64>,
    /// The number of negative balances.
    pub overdrawn: i64,
    /// The number of events.
    pub events: i64,
    /// The sum of the cells in which the players count their transfers.
    pub counted: i64,
}

/// The output of `audit`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The player, the asset and the amount of each balance.
    pub balances: Vec<(usize, usize, i64)>,
    /// The transfer id of each event.
    pub events: Vec<i64>,
}

/// Returns the first anomaly of each read and each audit.
pub fn check(history: &[Operation], economy: Economy) -> Vec<Anomaly> {
    let transfers = || named(history, &["transfer"]).map(|(_, transfer)| transfer);
    let starts: Vec<_> = transfers().filter(|transfer| !transfer.failed()).map(|transfer| transfer.began_ns).collect();
    let mut ends: Vec<_> = transfers().filter_map(|transfer| transfer.output().map(|_| transfer.ended_ns)).collect();
    ends.sort_unstable();
    let reads = named(history, &["read"]).filter_map(|(at, read)| {
        let acknowledged = ends.partition_point(|end| *end < read.began_ns) as i64;
        let begun = starts.partition_point(|start| *start <= read.ended_ns) as i64;
        decode(at, read.output()?).and_then(|totals| check_totals(economy, at, totals, acknowledged, begun)).err()
    });
    let audits = named(history, &["audit"]).filter_map(|(at, audit)| {
        decode(at, audit.output()?).and_then(|ledger| check_ledger(history, economy, at, ledger)).err()
    });
    audits.chain(reads).collect()
}

fn check_totals(economy: Economy, at: usize, totals: Totals, acknowledged: i64, begun: i64) -> Result<(), Anomaly> {
    let Totals { sums, overdrawn, events, counted } = totals;
    let expected: Vec<_> = economy.endowment.iter().map(|amount| amount * economy.players as i64).collect();
    let (kind, message) = if sums != expected {
        ("not-conserved", format!("the assets sum to {sums:?} instead of {expected:?}"))
    } else if overdrawn > 0 {
        ("overdraft", format!("{overdrawn} balances are negative"))
    } else if events != counted || events % 2 != 0 {
        ("partial-transfer", format!("{events} events exist and the cells count {counted}; a transfer adds 2 to both"))
    } else if !(acknowledged..=begun).contains(&(events / 2)) {
        ("wrong-transfer-count", format!("a read contains {} transfers, not {acknowledged} to {begun}", events / 2))
    } else {
        return Ok(());
    };
    Err(Anomaly::new(kind, message, [at]))
}

fn check_ledger(history: &[Operation], economy: Economy, audit: usize, ledger: Ledger) -> Result<(), Anomaly> {
    let mut events: HashMap<i64, usize> = HashMap::new();
    for id in ledger.events {
        *events.entry(id).or_default() += 1;
    }
    // The stored balance minus the expected one, by player and asset.
    let mut errors: BTreeMap<(usize, usize), i64> = BTreeMap::new();
    for player in 0..economy.players {
        errors.extend(economy.endowment.iter().enumerate().map(|(asset, amount)| ((player, asset), -amount)));
    }
    for (player, asset, amount) in ledger.balances {
        *errors.entry((player, asset)).or_default() += amount;
    }
    for (at, operation) in named(history, &["transfer"]) {
        let Transfer { id, from, to, amounts } = decode(at, &operation.input)?;
        let count = events.remove(&id).unwrap_or(0);
        let (kind, expected) = match count {
            0 if operation.precedes(&history[audit]) => ("lost-transfer", 2),
            0 => continue,
            _ if operation.failed() || history[audit].precedes(operation) => ("unexpected-transfer", 0),
            1 => ("partial-transfer", 2),
            _ => ("duplicate-transfer", 2),
        };
        if count != expected {
            return Err(Anomaly::new(kind, format!("transfer {id} has {count} events, not {expected}"), [at, audit]));
        }
        for (asset, amount) in amounts {
            *errors.entry((from, asset)).or_default() += amount;
            *errors.entry((to, asset)).or_default() -= amount;
        }
    }
    if let Some(id) = events.keys().min() {
        return Err(Anomaly::new("unexpected-transfer", format!("no client sent transfer {id}"), [audit]));
    }
    let Some(((player, asset), error)) = errors.into_iter().find(|(_, error)| *error != 0) else { return Ok(()) };
    let message = format!("asset {asset} of player {player} differs by {error} from the result of the transfers");
    Err(Anomaly::new("wrong-balance", message, [audit]))
}
