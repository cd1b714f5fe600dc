//! Generates concurrent histories from a sequential model, with optional faults.

use std::collections::BTreeMap;

use galoo_checkers::history::{Operation, Outcome};
use proptest::prelude::*;
use serde_json::{Value, json};

/// The values that were written to each key, oldest first.
pub type State = BTreeMap<i64, Vec<i64>>;

/// The sequential specification of a workload.
pub struct Model {
    /// Returns the name and the input of an operation, given a unique number and three random numbers in `0..6`.
    pub draw: fn(i64, [i64; 3]) -> (&'static str, Value),
    /// Executes an operation and returns its output.
    pub apply: fn(&mut State, &str, &Value) -> Value,
}

pub const REGISTERS: Model = Model {
    draw: |id, [kind, key, age]| match kind % 3 {
        0 => ("read", json!({"key": key / 5})),
        1 => ("write", json!({"key": key / 5, "to": id})),
        _ => ("cas", json!({"key": key / 5, "from": (age > 1).then_some(id - age / 2), "to": id})),
    },
    apply: |state, f, input| {
        let values = state.entry(int(&input["key"])).or_default();
        let found = json!(values.last().filter(|_| f != "write"));
        if found == input["from"] {
            values.extend(input["to"].as_i64());
        }
        found
    },
};

pub fn int(value: &Value) -> i64 {
    value.as_i64().expect("an integer")
}

/// The random choices for one operation: its arguments, its three delays, and its outcome.
pub type Plan = ([i64; 3], [u64; 3], u8);

/// Generates `count` operations. Outcomes from 12 upwards are faults.
pub fn plans(count: usize, faulty: bool) -> impl Strategy<Value = Vec<Plan>> {
    let outcomes = 0..if faulty { 17u8 } else { 12 };
    prop::collection::vec((prop::array::uniform3(0..6i64), prop::array::uniform3(0..4u64), outcomes), count)
}

impl Model {
    pub fn history(&self, plans: &[Plan]) -> Vec<Operation> {
        let mut history = Vec::new();
        let mut effects = Vec::new();
        let mut began_ns = 10;
        for (process, &(choices, [pause, request, response], outcome)) in plans.iter().enumerate() {
            began_ns += pause;
            let (now, ok) = (began_ns + request, Outcome::Ok(Value::Null));
            // Each execution has a time, and either keeps or discards its changes.
            let (outcome, executions) = match outcome {
                0..=7 => (ok, vec![(now, true)]),
                8 => (Outcome::Fail(String::new()), vec![]),
                9 => (Outcome::Unknown(String::new()), vec![]),
                10 => (Outcome::Unknown(String::new()), vec![(now, true)]),
                11 => (Outcome::Unknown(String::new()), vec![(now + 7, true)]),
                12 => (Outcome::Fail(String::new()), vec![(now, true)]),
                13 => (ok, vec![(now, false)]),
                14 => (ok, vec![(now - 7, true)]),
                15 => (ok, vec![(now + 7, true)]),
                _ => (ok, vec![(now, true), (now + 2, true)]),
            };
            effects.extend(executions.into_iter().map(|(time, takes_effect)| (time, process, takes_effect)));
            let (f, input) = (self.draw)(process as i64, choices);
            history.push(Operation { process, f: f.into(), input, began_ns, ended_ns: now + response, outcome });
        }
        effects.sort_unstable();
        let mut state = State::new();
        for (_, at, takes_effect) in effects {
            let (operation, mut copy) = (&mut history[at], (!takes_effect).then(|| state.clone()));
            let result = (self.apply)(copy.as_mut().unwrap_or(&mut state), &operation.f, &operation.input);
            if let Outcome::Ok(output) = &mut operation.outcome {
                *output = result;
            }
        }
        history
    }
}
