//! Collects a bounded list of anomalies, because one lost write fails every later read.

use crate::Anomaly;

/// Maximum number of anomalies of one kind. Further ones are dropped.
const PER_KIND_MAX: usize = 8;

/// The anomalies that a checker has found so far.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) anomalies: Vec<Anomaly>,
}

impl Findings {
    /// Adds an anomaly. Its operations are sorted and deduplicated.
    pub(crate) fn add(&mut self, kind: &'static str, message: String, operations: impl IntoIterator<Item = usize>) {
        if self.anomalies.iter().filter(|anomaly| anomaly.kind == kind).count() < PER_KIND_MAX {
            self.anomalies.push(Anomaly::new(kind, message, std::collections::BTreeSet::from_iter(operations)));
        }
    }
}

/// Builds small histories and asserts their anomalies.
#[cfg(test)]
pub(crate) mod testing {
    use serde_json::Value;

    use super::*;
    use crate::history::{Operation, Outcome};

    pub(crate) fn ok(f: &str, input: Value, output: Value) -> Operation {
        Operation { process: 0, f: f.to_owned(), input, began_ns: 0, ended_ns: 0, outcome: Outcome::Ok(output) }
    }

    pub(crate) fn unknown(call: Operation) -> Operation {
        Operation { outcome: Outcome::Unknown(String::new()), ..call }
    }

    pub(crate) fn failed(call: Operation) -> Operation {
        Operation { outcome: Outcome::Fail(String::new()), ..call }
    }

    /// Makes the operation fail for the choice 0, and time out for 1.
    pub(crate) fn with_outcome(call: Operation, choice: u8) -> Operation {
        match choice {
            0 => failed(call),
            1 => unknown(call),
            _ => call,
        }
    }

    pub(crate) fn during(call: Operation, began_ns: u64, length_ns: u64) -> Operation {
        Operation { began_ns, ended_ns: began_ns + length_ns, ..call }
    }

    /// Runs the operations one after another, each in a slot of 4 ns.
    pub(crate) fn sequential(calls: impl IntoIterator<Item = Operation>) -> Vec<Operation> {
        (0..).zip(calls).map(|(slot, call)| during(call, 4 * slot, 2)).collect()
    }

    /// Asserts that a sequential history has exactly one anomaly.
    #[track_caller]
    pub(crate) fn convicts(
        check: fn(&[Operation]) -> Vec<Anomaly>,
        calls: impl IntoIterator<Item = Operation>,
        kind: &str,
        operations: &[usize],
    ) {
        let found = check(&sequential(calls));
        assert_eq!(
            found.iter().map(|anomaly| (anomaly.kind, &anomaly.operations[..])).collect::<Vec<_>>(),
            [(kind, operations)]
        );
    }

    /// Tries every order that respects real time. `step` returns `None` if an output contradicts the state.
    pub(crate) fn linearizable<S>(calls: &[Operation], state: &S, step: &impl Fn(&S, &Operation) -> Option<S>) -> bool {
        let can_be_first = |(at, call): (usize, &Operation)| {
            let rest = |state: S| linearizable(&[&calls[..at], &calls[at + 1..]].concat(), &state, step);
            !call.failed() && !calls.iter().any(|other| other.precedes(call)) && step(state, call).is_some_and(rest)
        };
        calls.iter().all(|call| call.output().is_none()) || calls.iter().enumerate().any(can_be_first)
    }
}
