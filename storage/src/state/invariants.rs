//! Enforces a game's invariants: bounds on single cells, and sums that a transaction must conserve.
//!
//! The rejection details are stored with producers' outcomes and idempotency keys, so they are replicated state and
//! change only with the format.

use std::collections::BTreeMap;

use galoo_proto::{
    Keyspace,
    command::{Outcome, Rejection, SumChange, outcome, rejection::Reason},
    value::{Invariant, Invariants, Value, value::Kind},
};
use prost::Message;

use super::cell_ops;
use crate::{
    Result,
    cell::Version,
    engine::{Family, Reader},
    key,
    shard::{apply_batch::ApplyBatch, decoded, done},
};

/// A family and a qualifier.
type CellName = (String, String);

/// Reads the invariants of the shard in `keyspace`.
pub(crate) fn read_invariants(reader: &dyn Reader, keyspace: Keyspace) -> Result<Invariants> {
    Ok(decoded("invariants", reader.get(Family::Meta, &key::invariants(keyspace))?)?.unwrap_or_default())
}

/// The net change of each conserved cell over all players. 128 bits cannot overflow with 256 players.
#[derive(Default)]
pub(crate) struct Sums(BTreeMap<CellName, i128>);

impl Sums {
    /// Adds the changes of another shard.
    pub(crate) fn add(&mut self, changes: &[SumChange]) {
        for SumChange { family, qualifier, high, low } in changes {
            let sum = self.0.entry((family.clone(), qualifier.clone())).or_default();
            *sum = sum.saturating_add(i128::from(*high) << 64 | i128::from(*low));
        }
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "splits a number into its halves")]
    pub(crate) fn into_changes(self) -> Vec<SumChange> {
        let change = |((family, qualifier), sum): (CellName, i128)| SumChange {
            family,
            qualifier,
            high: (sum >> 64) as i64,
            low: sum as u64,
        };
        self.0.into_iter().filter(|(_, sum)| *sum != 0).map(change).collect()
    }
}

/// The conserved sums that a transaction may change. The default allows none.
#[derive(Default)]
pub(crate) struct SumMarks {
    /// All sums may increase.
    pub(crate) source: bool,
    /// All sums may decrease.
    pub(super) sink: bool,
    /// The invariants whose sums may increase. A name without an invariant has no effect.
    pub(crate) sources: Vec<String>,
    /// The invariants whose sums may decrease.
    pub(super) sinks: Vec<String>,
}

impl SumMarks {
    fn allows(&self, rule: &Invariant, change: i128) -> bool {
        match change {
            0 => true,
            1.. => self.source || self.sources.contains(&rule.name),
            _ => self.sink || self.sinks.contains(&rule.name),
        }
    }
}

fn covers(rule: &Invariant, (family, qualifier): &CellName) -> bool {
    rule.family == *family && (rule.qualifier.is_empty() || rule.qualifier == *qualifier)
}

fn violation(rule: &Invariant, found: Option<Value>, found_version: u64, problem: &str) -> Outcome {
    let rejection = Rejection {
        reason: Reason::InvariantViolated.into(),
        found,
        found_version,
        detail: format!("invariant {:?} is violated: {problem}", rule.name),
        invariant: rule.name.clone(),
        ..Default::default()
    };
    Outcome { result: Some(outcome::Result::Rejected(rejection)) }
}

impl ApplyBatch {
    /// Replaces the invariants if `declared` has a newer revision.
    pub(crate) fn declare_invariants(&mut self, declared: Invariants) -> Outcome {
        let changed = self.invariants.revision < declared.revision;
        if changed {
            self.put(Family::Meta, key::invariants(self.keyspace), declared.encode_to_vec());
            self.invariants = declared;
        }
        done(changed)
    }

    /// Returns the rejection for a cell's change that violates a bound. Adds the change to `sums` if it is conserved.
    pub(super) fn check_cell(
        &self,
        player: &str,
        cell: CellName,
        stored: Option<&Version>,
        new: Option<&Value>,
        sums: &mut Sums,
    ) -> Option<Outcome> {
        let integer = |value: Option<&Value>| cell_ops::integer(value, self.format);
        let old = stored.map(|stored| &stored.value);
        let mut is_conserved = false;
        for rule in self.invariants.invariants.iter().filter(|rule| covers(rule, &cell)) {
            is_conserved |= rule.conserved;
            let from = || integer(old).map_or(String::new(), |old| format!(" from {old}"));
            let problem = match (integer(new), rule.floor, rule.ceiling) {
                (None, ..) if new.is_some() => "would not be an integer".to_owned(),
                (Some(new), Some(floor), _) if new < floor => {
                    format!("would change{} to {new}, below the floor {floor}", from())
                }
                (Some(new), _, Some(ceiling)) if new > ceiling => {
                    format!("would change{} to {new}, above the ceiling {ceiling}", from())
                }
                _ => continue,
            };
            // Older formats report the new value instead of the cell's.
            let (found, version) = if self.format >= 12 {
                (old, stored.map_or(0, |stored| stored.at.0))
            } else {
                (new.filter(|_| integer(new).is_some()), 0)
            };
            let problem = format!("{}:{} of player {player:?} {problem}", cell.0, cell.1);
            return Some(violation(rule, found.cloned(), version, &problem));
        }
        if is_conserved {
            let amount = |value: Option<&Value>| i128::from(integer(value).unwrap_or(0));
            *sums.0.entry(cell).or_default() += amount(new) - amount(old);
        }
        None
    }

    /// Returns the rejection for a transaction whose net changes are not allowed by its marks. If several invariants
    /// conserve a cell, the marks must allow the change for each of them.
    pub(super) fn check_sums(&self, sums: &Sums, marks: &SumMarks) -> Option<Outcome> {
        if sums.0.is_empty() {
            return None;
        }
        // The marks are searched once for each rule and direction, not for each of a transaction's cells.
        let forbidding = |change| -> Vec<&Invariant> {
            self.invariants.invariants.iter().filter(|rule| rule.conserved && !marks.allows(rule, change)).collect()
        };
        let [no_increase, no_decrease] = [1, -1].map(forbidding);
        sums.0.iter().filter(|(_, sum)| **sum != 0).find_map(|(cell, sum)| {
            let rules = if *sum > 0 { &no_increase } else { &no_decrease };
            let rule = rules.iter().find(|rule| covers(rule, cell))?;
            let mark = if *sum > 0 { "source" } else { "sink" };
            let problem = format!(
                "the sum of {}:{} would change by {sum:+}, but the write is not marked as a {mark}",
                cell.0, cell.1
            );
            let found = i64::try_from(*sum).ok().map(|sum| Value { kind: Some(Kind::Int(sum)) });
            Some(violation(rule, found, 0, &problem))
        })
    }
}
