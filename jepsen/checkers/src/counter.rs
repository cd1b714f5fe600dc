//! Checks counters that start at 0 for linearizability.
//!
//! The input of `increment` and `read` is the counter's number, and the output is its value after the operation. The
//! values determine the order of the operations, so no search is needed. Each value that no increment returned is
//! attributed to the earliest remaining increment with an unknown outcome.

use std::collections::BTreeMap;

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
};

/// Returns the first anomaly of each counter.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    let mut counters: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, operation) in named(history, &["increment", "read"]).filter(|(_, operation)| !operation.failed()) {
        counters.entry(operation.input.to_string()).or_default().push(at);
    }
    counters.iter().filter_map(|(key, positions)| check_counter(history, key, positions).err()).collect()
}

fn check_counter(history: &[Operation], key: &str, positions: &[usize]) -> Result<(), Anomaly> {
    let (mut results, mut unknown) = (Vec::new(), Vec::new());
    for &at in positions {
        let is_read = history[at].f == "read";
        match history[at].output() {
            Some(output) => results.push((decode::<i64>(at, output)?, is_read, at)),
            None if is_read => {}
            None => unknown.push(at),
        }
    }
    results.sort_unstable();
    let mut unknown = unknown.into_iter();
    // `latest` is the operation with the latest start among those that are ordered so far.
    let mut current = 0;
    let mut latest = 0;
    let mut last_increment = None::<usize>;
    for (value, is_read, at) in results {
        let before = value.saturating_sub(i64::from(!is_read));
        if before < current {
            let message = format!("counter {key}: an operation returned {value} when the value was already {current}");
            return Err(Anomaly::new("lost-increment", message, last_increment.into_iter().chain([at])));
        }
        for skipped in current..before {
            let Some(increment) = unknown.next() else {
                let message = format!("counter {key} reached {value}, but no increment explains {}", skipped + 1);
                return Err(Anomaly::new("extra-increment", message, last_increment.into_iter().chain([at])));
            };
            latest = increment.max(latest);
        }
        if history[at].precedes(&history[latest]) {
            let message = format!("counter {key} was {value} before the start of an operation that found less");
            return Err(Anomaly::new("stale-value", message, [at, latest]));
        }
        (current, latest) = (value, at.max(latest));
        if !is_read {
            last_increment = Some(at);
        }
    }
    Ok(())
}
