//! Checks a history of independent registers for linearizability, with the search in [`register`].
//!
//! The operations are `read`, `write` and `cas`, each with an [`Input`]. The output of `read` and `cas` is the value
//! that the operation found, so a `cas` succeeded if its output equals `from`.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
    register::{self, Access, Call, Verdict},
};

/// The number of states after which the search of one key is reported as undecided.
const STEPS_MAX: usize = 2_000_000;

/// The arguments of an operation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Input {
    /// The register.
    pub key: u64,
    /// The value that a `cas` expects, or `None` if it expects an absent register.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<i64>,
    /// The new value of a `write` or a `cas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<i64>,
}

/// Returns one anomaly for each key that is not linearizable or whose search is undecided.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    match calls_by_key(history) {
        Ok(keys) => keys.into_iter().filter_map(|(key, calls)| check_key(key, calls)).collect(),
        Err(anomaly) => vec![anomaly],
    }
}

fn calls_by_key(history: &[Operation]) -> Result<BTreeMap<u64, Vec<(usize, Call)>>, Anomaly> {
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (at, operation) in named(history, &["read", "write", "cas"]).filter(|(_, operation)| !operation.failed()) {
        let Input { key, from, to } = decode(at, &operation.input)?;
        let found: Option<register::Value> = operation.output().map(|output| decode(at, output)).transpose()?;
        let access = match (to, found) {
            (None, None) => continue,
            (None, Some(found)) => Access::Read(found),
            (Some(to), _) if operation.f == "write" => Access::Put(to),
            (Some(to), _) => {
                let response = found.map(|found| if found == from { Ok(()) } else { Err(found) });
                Access::CompareAndSet { from, to, response }
            }
        };
        // A response and an invocation in the same nanosecond are concurrent.
        let (began, ended) = (operation.began_ns * 2, found.map(|_| operation.ended_ns * 2 + 1));
        keys.entry(key).or_default().push((at, Call { access, began, ended }));
    }
    Ok(keys)
}

fn check_key(key: u64, mut calls: Vec<(usize, Call)>) -> Option<Anomaly> {
    // Each write without a response doubles the search. It can be omitted if no call depends on its value.
    let needed: HashSet<_> = calls.iter().map(|(_, call)| observed(call)).collect();
    calls.retain(|(_, call)| call.ended.is_some() || needed.contains(&written(call)));
    let (positions, calls): (Vec<usize>, Vec<Call>) = calls.into_iter().unzip();
    match register::check(&calls, STEPS_MAX) {
        Verdict::Linearizable => None,
        Verdict::Undecided => {
            let message = format!("key {key}: the search of {} operations reached its limit", calls.len());
            Some(Anomaly::new("undecided", message, positions.first().copied()))
        }
        Verdict::Broken(index) => {
            let (broken, value) = (&calls[index], observed(&calls[index]));
            let source = calls.iter().position(|call| value.is_some() && written(call) == value);
            let conflict = calls.iter().rposition(|call| {
                call.ended.is_some() && call.ended < broken.ended && written(call).or(observed(call)) != value
            });
            let message = format!("key {key}: no order of the operations explains {:?}", broken.access);
            let operations = [source, conflict, Some(index)].into_iter().flatten().map(|index| positions[index]);
            Some(Anomaly::new("not-linearizable", message, operations))
        }
    }
}

/// Returns the value that the call found, or that it needs in order to take effect.
fn observed(call: &Call) -> register::Value {
    match call.access {
        Access::Read(found) | Access::CompareAndSet { response: Some(Err(found)), .. } => found,
        Access::CompareAndSet { from, .. } => from,
        _ => None,
    }
}

/// Returns the value that the call may have stored.
fn written(call: &Call) -> register::Value {
    match call.access {
        Access::Put(to) | Access::CompareAndSet { to, response: None | Some(Ok(())), .. } => Some(to),
        _ => None,
    }
}
