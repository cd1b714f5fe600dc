//! The bank workload: transfers between accounts that start at 0 and may be overdrawn down to a floor.
//!
//! Every write changes the balance, increments the player's count and records an event whose id is its element. In any
//! read, the cells must equal the totals of the events, and the balances of all players must add up to 0.

use std::collections::BTreeMap;

use galoo_proto::{
    Hlc, Seq,
    value::{Invariant, Invariants, Mutation, PlayerWrite, StoredEvent, mutation::Change},
};
use galoo_storage::{
    key::Selection,
    scan::EventFilter,
    view::{CellQuery, View},
};

use super::history::{History, Row, Rows, element, operation_of};
use crate::sim::{
    Violation,
    node::{COUNTER, FAMILY, int},
    rng::SimRng,
    stream::identity,
    workload::{PLAYERS, event, player},
};

const BALANCE: &str = "gold";
const FLOOR: i64 = -25;
/// The largest amount of a write other than the last one, which balances the transfer.
const AMOUNT_MAX: u64 = 10;
/// If the sum is declared as conserved, one in this many transfers tries to create gold.
const INVALID_ONE_IN: u64 = 10;

pub(super) fn invariants() -> Invariants {
    let rule = Invariant {
        name: BALANCE.to_owned(),
        family: FAMILY.to_owned(),
        qualifier: BALANCE.to_owned(),
        floor: Some(FLOOR),
        ceiling: None,
        conserved: true,
    };
    Invariants { invariants: vec![rule], revision: 1 }
}

fn increment(qualifier: &str, by: i64, floor: Option<i64>) -> Mutation {
    let (family, qualifier) = (FAMILY.to_owned(), qualifier.to_owned());
    Mutation { family, qualifier, change: Some(Change::Increment(by)), floor, ..Mutation::default() }
}

/// Adds a transfer between `players` to the history. Returns its index and its writes. A single player transfers 0.
pub(super) fn begin(
    history: &mut History,
    players: &[u64],
    has_invariant: bool,
    rng: &mut SimRng,
) -> (usize, Vec<PlayerWrite>) {
    let is_invalid = has_invariant && players.len() > 1 && rng.one_in(INVALID_ONE_IN);
    let amount = |_| rng.next_below(2 * AMOUNT_MAX + 1).cast_signed() - AMOUNT_MAX.cast_signed();
    let mut amounts: Vec<i64> = (1..players.len()).map(amount).collect();
    amounts.push(i64::from(is_invalid) - amounts.iter().sum::<i64>());
    let changes: Vec<(u64, i64)> = players.iter().copied().zip(amounts).collect();
    let operation = history.began(changes.clone(), is_invalid);
    let write = |(index, (of, amount)): (usize, (u64, i64))| PlayerWrite {
        player_id: player(of),
        preconditions: Vec::new(),
        mutations: vec![increment(COUNTER, 1, None), increment(BALANCE, amount, (!has_invariant).then_some(FLOOR))],
        events: vec![event(of, element(operation, index) as u64, 0)],
    };
    (operation, changes.into_iter().enumerate().map(write).collect())
}

/// Returns the player, the element and the timestamp of each event of a shard, in sequence order.
fn events(view: &View) -> Vec<(String, usize, u64)> {
    let entry = |stored: StoredEvent| {
        let event = stored.event.unwrap_or_default();
        let id = identity(&event) as usize;
        (event.player_id, id, stored.ingest_hlc)
    };
    view.events_after(Seq(0), EventFilter::default())
        .map(|stored| entry(stored.expect("event read succeeds")))
        .collect()
}

/// Reads the cells and the events of players that `view` owns.
pub(super) fn rows(view: &View, players: &[u64], as_of: Option<Hlc>) -> Rows {
    let events = events(view);
    let row = |of: &u64| {
        let name = player(*of);
        let cell = |qualifier: &str| {
            let query = CellQuery { selection: Selection::Cell(FAMILY, qualifier), as_of, versions: 1 };
            let cells = view.cells(&name, &query).expect("cell read succeeds");
            int(cells.first().and_then(|cell| cell.value.as_ref())).unwrap_or_default()
        };
        let visible = events.iter().filter(|(owner, _, hlc)| *owner == name && as_of.is_none_or(|time| *hlc <= time.0));
        let (elements, timestamps) = visible.map(|(_, id, hlc)| (*id, *hlc)).unzip();
        (*of, Row { elements, timestamps, count: cell(COUNTER), balance: cell(BALANCE) })
    };
    players.iter().map(row).collect()
}

/// Checks the cells against the events, and that all events of an operation have its commit timestamp.
pub(super) fn check(history: &History, rows: &Rows) -> Result<(), Violation> {
    let total: i64 = rows.values().map(|row| row.balance).sum();
    if rows.len() as u64 == PLAYERS && total != 0 {
        return Err(Violation(format!("the balances add up to {total} instead of 0: {rows:?}")));
    }
    let mut versions = BTreeMap::new();
    for (of, row) in rows {
        let expected: i64 = row.elements.iter().filter_map(|id| history.write(*id)).map(|(_, amount)| amount).sum();
        if row.balance != expected || row.count != row.elements.len() as i64 || row.balance < FLOOR {
            return Err(Violation(format!("w{of} has {row:?}; its events add up to {expected}, the floor is {FLOOR}")));
        }
        if !row.timestamps.is_sorted() {
            return Err(Violation(format!("P2: the timestamps of w{of} decrease: {row:?}")));
        }
        for (id, hlc) in row.elements.iter().zip(&row.timestamps) {
            let operation = operation_of(*id);
            let version = *versions.entry(operation).or_insert_with(|| history.version(operation).unwrap_or(*hlc));
            if version != *hlc {
                return Err(Violation(format!("event {id} has timestamp {hlc}, but its operation has {version}")));
            }
        }
    }
    Ok(())
}

/// Checks that a shard's timestamps never decrease, except at the events of transactions across players. A participant
/// stores those when it learns of their commit.
pub(super) fn check_timestamps(history: &History, view: &View) -> Result<(), Violation> {
    let mut newest = 0;
    for (_, id, hlc) in events(view) {
        if hlc < newest && !history.spans_players(operation_of(id)) {
            return Err(Violation(format!(
                "P2: event {id} of {} has timestamp {hlc}, below the timestamp {newest} of an earlier event",
                view.shard()
            )));
        }
        newest = newest.max(hlc);
    }
    Ok(())
}
