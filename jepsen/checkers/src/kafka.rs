//! Checks a topic and its consumer group. Each partition is a [log] with consecutive offsets.
//!
//! | Operation | Input | Output |
//! |---|---|---|
//! | `commit` | A partition and an offset | Ignored |
//! | `committed` | Ignored | Pairs of a partition and its committed offset, which is 0 before the first commit |
//!
//! Kafka lets a client commit a lower offset. The consumers must therefore start each generation from the committed
//! offsets, and leave it after a commit with an unknown outcome. An offset then goes back only if the coordinator loses
//! a commit or accepts one from an earlier generation.

use std::collections::HashMap;

use crate::{
    Anomaly,
    decode::{decode, named},
    findings::Findings,
    history::Operation,
    log,
    watermark::{Watermark, completions},
};

/// Finds the anomalies of [`log::check`], gaps between offsets, and committed offsets that go back or were never sent.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    try_check(history).unwrap_or_else(|malformed| vec![malformed])
}

fn try_check(history: &[Operation]) -> Result<Vec<Anomaly>, Anomaly> {
    let mut found = Findings { anomalies: log::check(history) };
    for (at, span) in log::spans(history)? {
        if let Some((offset, _)) = (span.from..).zip(&span.entries).find(|(offset, entry)| entry.0 > *offset) {
            found.add("skipped-offset", format!("a fetch of partition {} skips offset {offset}", span.key), [at]);
        }
    }
    let mut commits = HashMap::<(u64, u64), &Operation>::new();
    for (at, commit) in named(history, &["commit"]).filter(|(_, commit)| !commit.failed()) {
        commits.entry(decode(at, &commit.input)?).or_insert(commit);
    }
    let mut partitions = HashMap::<u64, Watermark>::new();
    for (at, output) in completions(history) {
        let offsets: Vec<(u64, u64)> = match history[at].f.as_str() {
            "commit" => vec![decode(at, &history[at].input)?],
            "committed" => decode(at, output)?,
            _ => continue,
        };
        for (partition, offset) in offsets {
            let watermark = partitions.entry(partition).or_default();
            if offset > 0 && commits.get(&(partition, offset)).is_none_or(|commit| history[at].precedes(commit)) {
                found.add("invented-offset", format!("no client committed {offset} for partition {partition}"), [at]);
            } else if let Some((bound, proof)) = watermark.before(history, at).filter(|bound| bound.0 > offset) {
                let message = format!("the committed offset of partition {partition} went from {bound} to {offset}");
                found.add("offset-regression", message, [proof, at]);
            } else {
                watermark.raise(offset, at);
            }
        }
    }
    Ok(found.anomalies)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::json;

    use super::*;
    use crate::findings::testing::*;

    fn commit(offset: u64) -> Operation {
        ok("commit", json!([0, offset]), json!(null))
    }

    fn committed(offset: u64) -> Operation {
        ok("committed", json!(null), json!([[0, offset]]))
    }

    #[test]
    fn bad_offsets_are_detected() {
        convicts(check, [commit(1), commit(2), committed(1)], "offset-regression", &[1, 2]);
        convicts(check, [commit(2), commit(1)], "offset-regression", &[0, 1]);
        convicts(check, [failed(commit(1)), committed(1)], "invented-offset", &[1]);
        let poll = ok("poll", json!(null), json!([log::Span { entries: vec![(1, 7)], ..Default::default() }]));
        convicts(check, [ok("append", json!([[0, 7]]), json!(1)), poll], "skipped-offset", &[1]);
    }

    proptest! {
        #[test]
        fn offsets_agree_with_brute_force(
            outcomes in vec(0..3u8, 3),
            reads in vec((0..14u64, 0..6u64, 0..4u64), 1..4),
        ) {
            let mut history = sequential((1..).zip(outcomes).map(|(at, outcome)| with_outcome(commit(at), outcome)));
            history.extend(reads.into_iter().map(|(began, length, offset)| during(committed(offset), began, length)));
            history.sort_by_key(|call| call.began_ns);
            let step = |stored: &u64, call: &Operation| match call.input[1].as_u64() {
                Some(offset) => (offset >= *stored).then_some(offset),
                None => (call.output()?[0][1] == *stored).then_some(*stored),
            };
            prop_assert_eq!(check(&history).is_empty(), linearizable(&history, &0, &step));
        }
    }
}
