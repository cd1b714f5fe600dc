//! Checks append-only logs: the events of each player, or the records of each partition.
//!
//! | Operation | Input | Output |
//! |---|---|---|
//! | `append` | Pairs of a log's key and a unique value. A retry repeats them. | The first position, or null |
//! | `poll`, `scan` | Ignored | A list of [`Span`] values |
//!
//! The positions in all responses together determine each log. Its order must respect real time, and each read must be
//! a contiguous part of it.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::{
    Anomaly,
    decode::{decode, named},
    findings::Findings,
    history::Operation,
};

/// A contiguous part of one log, as a read returned it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Span {
    /// The log.
    pub key: u64,
    /// The lowest position that the read requested.
    pub from: u64,
    /// The positions and values in the order of delivery. Positions need not be consecutive.
    pub entries: Vec<(u64, u64)>,
    /// Whether the read reached the end of the log.
    pub complete: bool,
}

/// The evidence about one value. Operations are positions in the history.
struct Write {
    /// The first attempt that may have stored the value.
    attempt: usize,
    /// The acknowledgement or read of the value that ended first.
    witness: Option<usize>,
    /// The value's position, and an operation that reported it.
    position: Option<(u64, usize)>,
}

/// A value that is known to be stored. Its position is `u64::MAX` if no operation reported one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    position: u64,
    value: u64,
    attempt: usize,
    witness: usize,
    reporter: usize,
    /// The index of the entry whose witness ended first, among this entry and all later ones.
    earliest: usize,
}

/// Returns the spans of all successful reads, each with the position of its operation in the history.
pub(crate) fn spans(history: &[Operation]) -> Result<Vec<(usize, Span)>, Anomaly> {
    let mut spans = Vec::new();
    for (at, read) in named(history, &["poll", "scan"]) {
        let Some(output) = read.output() else { continue };
        spans.extend(decode::<Vec<Span>>(at, output)?.into_iter().map(|span| (at, span)));
    }
    Ok(spans)
}

/// Finds lost, duplicated, invented, skipped and reordered values.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    try_check(history).unwrap_or_else(|malformed| vec![malformed])
}

fn try_check(history: &[Operation]) -> Result<Vec<Anomaly>, Anomaly> {
    let mut found = Findings::default();
    let mut logs = reconstruct(history, &mut found)?;
    for (key, log) in &mut logs {
        log.sort_unstable();
        check_order(history, *key, log, &mut found);
    }
    for (at, span) in spans(history)? {
        check_span(history, at, &span, logs.get(&span.key).map_or(&[], Vec::as_slice), &mut found);
    }
    Ok(found.anomalies)
}

/// Collects the unsorted entries of each log.
fn reconstruct(history: &[Operation], found: &mut Findings) -> Result<BTreeMap<u64, Vec<Entry>>, Anomaly> {
    let (mut writes, mut sightings) = (HashMap::new(), Vec::new());
    for (at, append) in named(history, &["append"]).filter(|(_, call)| !call.failed()) {
        for (index, (key, value)) in (0..).zip(decode::<Vec<(u64, u64)>>(at, &append.input)?) {
            writes.entry((key, value)).or_insert(Write { attempt: at, witness: None, position: None });
            sightings.extend(append.output().map(|first| (at, key, first.as_u64().map(|first| first + index), value)));
        }
    }
    for (at, span) in spans(history)? {
        sightings.extend(span.entries.iter().map(|&(position, value)| (at, span.key, Some(position), value)));
    }
    sightings.sort_by_key(|(at, ..)| history[*at].ended_ns);
    for (at, key, position, value) in sightings {
        let Some(write) = writes.get_mut(&(key, value)).filter(|write| !history[at].precedes(&history[write.attempt]))
        else {
            found.add("invented", format!("log {key} has value {value}, which no append can have stored"), [at]);
            continue;
        };
        write.witness.get_or_insert(at);
        let Some(position) = position else { continue };
        let (first_position, reporter) = *write.position.get_or_insert((position, at));
        if first_position != position {
            let message = format!("log {key} has value {value} at the positions {first_position} and {position}");
            found.add("duplicate", message, [write.attempt, reporter, at]);
        }
    }
    let mut logs = BTreeMap::<u64, Vec<Entry>>::new();
    for ((key, value), Write { attempt, witness, position }) in writes {
        let Some(witness) = witness else { continue };
        let (position, reporter) = position.unwrap_or((u64::MAX, witness));
        logs.entry(key).or_default().push(Entry { position, value, attempt, witness, reporter, earliest: 0 });
    }
    Ok(logs)
}

/// Checks a sorted log against real time, and computes [`Entry::earliest`].
fn check_order(history: &[Operation], key: u64, log: &mut [Entry], found: &mut Findings) {
    let mut earliest = log.len() - 1;
    for index in (0..log.len()).rev() {
        let (entry, later) = (&log[index], &log[earliest]);
        let Entry { position, value, .. } = *entry;
        if let Some(next) = log.get(index + 1).filter(|next| next.position == position && position != u64::MAX) {
            let message = format!("log {key} has the values {value} and {} at position {position}", next.value);
            found.add("inconsistent-position", message, [entry.reporter, next.reporter]);
        } else if later.position != u64::MAX && history[later.witness].precedes(&history[entry.attempt]) {
            let message = format!("log {key} has value {value} before {}, which was stored earlier", later.value);
            found.add("reordered", message, [later.witness, entry.attempt, entry.reporter, later.reporter]);
        }
        if history[entry.witness].ended_ns < history[later.witness].ended_ns {
            earliest = index;
        }
        log[index].earliest = earliest;
    }
}

fn check_span(history: &[Operation], at: usize, span: &Span, log: &[Entry], found: &mut Findings) {
    let (key, mut end) = (span.key, span.from);
    for &(position, value) in &span.entries {
        if position < end {
            let message = format!("log {key} delivered value {value} at position {position} after {}", end - 1);
            return found.add("nonmonotonic-read", message, [at]);
        }
        end = position.saturating_add(1);
    }
    let [first, after] = [span.from, end].map(|bound| log.partition_point(|entry| entry.position < bound));
    let is_omitted = |entry: &&Entry| span.entries.binary_search_by_key(&entry.position, |read| read.0).is_err();
    let beyond = log.get(after).map(|next| &log[next.earliest]);
    let overdue = beyond.filter(|entry| span.complete && history[entry.witness].precedes(&history[at]));
    if let Some(entry) = log[first..after].iter().find(is_omitted).or(overdue) {
        let message = format!("a read of log {key} from position {} lacks value {}", span.from, entry.value);
        found.add(if span.complete { "lost-write" } else { "skipped" }, message, [entry.witness, at]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::json;

    use super::*;
    use crate::findings::testing::*;

    fn append(value: u64) -> Operation {
        ok("append", json!([[0, value]]), json!(null))
    }

    fn read(from: u64, entries: &[(u64, u64)], complete: bool) -> Operation {
        ok("poll", json!(null), json!([Span { key: 0, from, entries: entries.to_vec(), complete }]))
    }

    #[test]
    fn bad_logs_are_detected() {
        let scan = |entries: &[(u64, u64)]| read(0, entries, true);
        let at_zero = |value: u64| ok("append", json!([[0, value]]), json!(0));
        convicts(check, [append(1), append(2), scan(&[(5, 2)])], "lost-write", &[0, 2]);
        convicts(check, [unknown(append(1)), scan(&[(0, 1)]), scan(&[])], "lost-write", &[1, 2]);
        convicts(check, [unknown(append(1)), append(1), scan(&[(0, 1), (1, 1)])], "duplicate", &[0, 2]);
        convicts(check, [failed(append(1)), scan(&[(0, 1)])], "invented", &[1]);
        convicts(check, [append(1), append(2), scan(&[(0, 2), (1, 1)])], "reordered", &[0, 1, 2]);
        convicts(check, [at_zero(1), at_zero(2)], "inconsistent-position", &[0, 1]);
        convicts(check, [at_zero(1), append(2), read(0, &[(1, 2)], false)], "skipped", &[0, 2]);
        convicts(check, [append(1), read(1, &[(0, 1)], false)], "nonmonotonic-read", &[1]);
    }

    #[test]
    fn an_unknown_append_may_take_effect_late() {
        let reads = [read(0, &[(3, 2)], true), read(4, &[], false), read(4, &[(9, 1)], true)];
        let appends = [unknown(append(1)), failed(append(1)), append(2)];
        assert_eq!(check(&sequential(appends.into_iter().chain(reads))), []);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// The last read follows all appends, as the final scan of a run does.
        #[test]
        fn logs_agree_with_brute_force(
            appends in vec((0..12u64, 0..8u64, 0..4u8), 3),
            order in Just(vec![0, 1, 2u64]).prop_shuffle(),
            reads in vec((0..16u64, 0..8u64, 0..4usize), 0..3),
            stored in 2..4usize,
        ) {
            let entries: Vec<_> = (0..).zip(order).collect();
            let mut history = vec![during(read(0, &entries[..stored], true), 30, 1)];
            for (value, (began, length, outcome)) in (0..).zip(appends) {
                history.push(during(with_outcome(append(value), outcome), began, length));
            }
            for (began, length, count) in reads {
                history.push(during(read(0, &entries[..count], true), began, length));
            }
            history.sort_by_key(|call| call.began_ns);
            let step = |log: &Vec<(u64, u64)>, call: &Operation| match call.input[0][1].as_u64() {
                Some(value) => Some([&log[..], &[(log.len() as u64, value)]].concat()),
                None => (call.output()?[0]["entries"] == json!(log)).then(|| log.clone()),
            };
            prop_assert_eq!(check(&history).is_empty(), linearizable(&history, &Vec::new(), &step));
        }
    }
}
