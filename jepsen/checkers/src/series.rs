//! Checks aggregates of numbered writes, as rollups, players and restored backups hold them.
//!
//! A *series* is the numbers 1, 2, 3 and so on that one client writes under one key. The client retries each write
//! until it is acknowledged, and may erase the series after the last one. A correct read therefore sees a prefix, which
//! its count identifies and its sum confirms.
//!
//! | Operation | Input | Output |
//! |---|---|---|
//! | `write` | A key and a number | Ignored |
//! | `forget` | A key | Ignored |
//! | `read-*` | A range of keys | A list of [`Row`] values |
//! | `start-backup` | Ignored | The backup's id |
//! | `await-backup` | A backup's id | Ignored; the backup has ended |
//! | `restore` | A backup's id | Two lists of rows: from the state and from the events |
//!
//! All kinds of reads observe the same series, so a rollup may not contradict an earlier read of the raw events, or the
//! reverse. A history with restores must not have erasures.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use crate::{
    Anomaly,
    decode::decode,
    findings::Findings,
    history::Operation,
    watermark::{Watermark, completions},
};

/// A key, and the count and the sum of its numbers. A read has at most one row for a key, and may omit empty series.
pub type Row = (u64, u64, u64);

/// The number that stands for the erasure, which is the last write of its series.
const ERASED: u64 = u64::MAX;

struct Checker<'a> {
    history: &'a [Operation],
    /// For each key and number, the first attempt that may have had an effect.
    attempts: HashMap<(u64, u64), usize>,
    watermarks: BTreeMap<u64, Watermark>,
    found: Findings,
}

/// Returns the key and the number of a write or an erasure.
fn written(at: usize, call: &Operation) -> Result<Option<(u64, u64)>, Anomaly> {
    Ok(match call.f.as_str() {
        "write" => Some(decode(at, &call.input)?),
        "forget" => Some((decode(at, &call.input)?, ERASED)),
        _ => None,
    })
}

/// Finds lost and surplus writes, erased data that reappears, and backups that do not show one instant.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    try_check(history).unwrap_or_else(|malformed| vec![malformed])
}

fn try_check(history: &[Operation]) -> Result<Vec<Anomaly>, Anomaly> {
    // The first attempt of each write is inserted last.
    let mut attempts = HashMap::new();
    for (at, call) in history.iter().enumerate().rev().filter(|(_, call)| !call.failed()) {
        attempts.extend(written(at, call)?.map(|write| (write, at)));
    }
    let mut checker = Checker { history, attempts, watermarks: BTreeMap::new(), found: Findings::default() };
    for (at, output) in completions(history) {
        let call = &history[at];
        if let Some((key, number)) = written(at, call)? {
            checker.watermarks.entry(key).or_default().raise(number, at);
        } else if call.f.starts_with("read-") {
            checker.read(at, decode(at, &call.input)?, decode(at, output)?);
        } else if call.f == "restore" {
            checker.restore(at, decode(at, output)?);
        }
    }
    Ok(checker.found.anomalies)
}

impl Checker<'_> {
    /// Returns whether a write can have taken effect by the end of operation `at`.
    fn is_possible(&self, key: u64, number: u64, at: usize) -> bool {
        self.attempts.get(&(key, number)).is_some_and(|attempt| !self.history[at].precedes(&self.history[*attempt]))
    }

    /// Returns the count of each series in `keys` that operation `at` read. Reports and omits the rows that are not a
    /// prefix of the writes up to the end of operation `until`.
    fn counts(&mut self, at: usize, until: usize, keys: Range<u64>, rows: Vec<Row>) -> BTreeMap<u64, u64> {
        let mut counts: BTreeMap<_, _> = self.watermarks.range(keys).map(|(key, _)| (*key, 0)).collect();
        for (key, count, sum) in rows {
            counts.remove(&key);
            if count > 0 && !self.is_possible(key, count, until) {
                let message = format!("series {key} has {count} writes, but fewer can have taken effect");
                self.found.add("surplus-write", message, [until, at]);
            } else if sum != count * (count + 1) / 2 {
                let message = format!("series {key} has the sum {sum}, which is not that of its first {count} writes");
                self.found.add("wrong-sum", message, [at]);
            } else {
                counts.insert(key, count);
            }
        }
        counts
    }

    /// Returns a number above `count` that a series had reached before operation `at`, and the proving operation.
    fn missed(&self, key: u64, count: u64, at: usize) -> Option<(u64, usize)> {
        self.watermarks.get(&key)?.before(self.history, at).filter(|bound| bound.0 > count)
    }

    fn read(&mut self, at: usize, keys: Range<u64>, rows: Vec<Row>) {
        for (key, count) in self.counts(at, at, keys, rows) {
            match self.missed(key, count, at) {
                None => self.watermarks.entry(key).or_default().raise(count, at),
                Some(_) if count == 0 && self.is_possible(key, ERASED, at) => {
                    self.watermarks.entry(key).or_default().raise(ERASED, at);
                }
                Some((ERASED, proof)) => {
                    self.found.add("reappeared", format!("erased series {key} has {count} writes"), [proof, at]);
                }
                Some((bound, proof)) => {
                    self.found.add("lost-write", format!("series {key} has {count} of {bound} writes"), [proof, at]);
                }
            }
        }
    }

    fn restore(&mut self, at: usize, [state, events]: [Vec<Row>; 2]) {
        let (history, id) = (self.history, &self.history[at].input);
        let start = history.iter().position(|call| call.f == "start-backup" && call.output() == Some(id));
        let end =
            history.iter().position(|call| call.f == "await-backup" && call.input == *id && call.output().is_some());
        if state != events {
            self.found.add("torn-write", format!("the state and the events of backup {id} differ"), [at]);
        }
        let counts = self.counts(at, end.unwrap_or(at), 0..u64::MAX, events);
        // The history is sorted by start time, so this is the included write that began last.
        let newest = counts.iter().filter_map(|(key, count)| self.attempts.get(&(*key, *count)).copied()).max();
        for (key, count) in counts {
            let missed = |later: Option<usize>| Some((self.missed(key, count, later?)?, later?));
            if let Some(((number, proof), start)) = missed(start) {
                let message = format!("backup {id} lacks the earlier write {number} of series {key}");
                self.found.add("lost-write", message, [proof, start, at]);
            } else if let Some(((number, proof), newest)) = missed(newest) {
                let message = format!("backup {id} lacks write {number} of series {key}, but has a later write");
                self.found.add("inconsistent-cut", message, [proof, newest, at]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::{Value, json};

    use super::*;
    use crate::findings::testing::*;

    fn write(key: u64, number: u64) -> Operation {
        ok("write", json!([key, number]), json!(null))
    }

    fn forget() -> Operation {
        ok("forget", json!(0), json!(null))
    }

    fn rows(counts: &[u64]) -> Value {
        let filled = (0..).zip(counts).filter(|(_, count)| **count > 0);
        filled.map(|(key, count)| json!([key, count, (1..=*count).sum::<u64>()])).collect()
    }

    fn read(count: u64) -> Operation {
        ok("read-events", json!(0..1), rows(&[count]))
    }

    fn backup(f: &str) -> Operation {
        ok(f, json!(7), json!(7))
    }

    fn restore(counts: &[u64]) -> Operation {
        ok("restore", json!(7), json!([rows(counts), rows(counts)]))
    }

    #[test]
    fn bad_reads_are_detected() {
        convicts(check, [write(0, 1), write(0, 2), read(1)], "lost-write", &[1, 2]);
        convicts(check, [unknown(write(0, 1)), read(1), read(0)], "lost-write", &[1, 2]);
        convicts(check, [unknown(write(0, 1)), write(0, 1), read(2)], "surplus-write", &[2]);
        convicts(check, [write(0, 1), ok("read-rollup", json!(0..1), json!([[0, 1, 2]]))], "wrong-sum", &[1]);
        convicts(check, [write(0, 1), forget(), read(1)], "reappeared", &[1, 2]);
        convicts(check, [write(0, 1), unknown(forget()), read(1), read(0), read(1)], "reappeared", &[3, 4]);
        convicts(check, [write(1, 1), forget(), ok("read-state", json!(0..2), json!([]))], "lost-write", &[0, 2]);
    }

    #[test]
    fn bad_backups_are_detected() {
        let start = || backup("start-backup");
        convicts(check, [write(0, 1), start(), restore(&[0])], "lost-write", &[0, 1, 2]);
        convicts(check, [start(), write(0, 1), write(1, 1), restore(&[0, 1])], "inconsistent-cut", &[1, 2, 3]);
        convicts(check, [start(), backup("await-backup"), write(0, 1), restore(&[1])], "surplus-write", &[1, 3]);
        convicts(check, [start(), write(0, 1), ok("restore", json!(7), json!([[], rows(&[1])]))], "torn-write", &[2]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn reads_agree_with_brute_force(
            outcomes in (0..2u8, 0..3u8),
            length in 2..5usize,
            reads in vec((0..20u64, 0..6u64, 0..3u64), 1..4),
        ) {
            let writes =
                [write(0, 1), with_outcome(write(0, 2), outcomes.0), write(0, 2), with_outcome(forget(), outcomes.1)];
            let mut history = sequential(writes.into_iter().take(length));
            history.extend(reads.into_iter().map(|(began, length, count)| during(read(count), began, length)));
            history.sort_by_key(|call| call.began_ns);
            let step = |last: &u64, call: &Operation| match written(0, call).unwrap() {
                Some((_, number)) => Some(number.max(*last)),
                None => (*call.output()? == rows(&[if *last == ERASED { 0 } else { *last }])).then_some(*last),
            };
            prop_assert_eq!(check(&history).is_empty(), linearizable(&history, &0, &step));
        }

        #[test]
        fn backups_agree_with_brute_force(
            writes in vec((0..12u64, 0..5u64, 0..4u8), 3),
            counts in vec(0..2u64, 3),
            (began, length) in (0..12u64, 0..12u64),
        ) {
            let mut history = vec![during(backup("start-backup"), began, length)];
            for (key, (began, length, outcome)) in (0..).zip(writes) {
                history.push(during(with_outcome(write(key, 1), outcome), began, length));
            }
            let step = |stored: &[u64; 3], call: &Operation| match written(0, call).unwrap() {
                Some((key, _)) => Some([0, 1, 2].map(|at| if at == key { 1 } else { stored[at as usize] })),
                None => (counts == stored).then_some(*stored),
            };
            let expected = linearizable(&history, &[0; 3], &step);
            history.extend([during(backup("await-backup"), began + length, 0), during(restore(&counts), 30, 1)]);
            history.sort_by_key(|call| call.began_ns);
            prop_assert_eq!(check(&history).is_empty(), expected);
        }
    }
}
