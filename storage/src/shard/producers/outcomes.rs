//! The first answers that a producer may still ask for, in rows.
//!
//! A producer is one row with the outcome that it got last. Only an outcome that a later one pushes out while it is still
//! wanted becomes a row of its own, so that a producer that awaits each answer costs one row a batch. Once
//! [`RUN_OUTCOMES`] such rows have piled up they become one, a *run*, which says once what its outcomes have in common: a
//! producer that thousands of answers are kept for takes a fraction of the space, and no outcome is written more than twice,
//! as it would be in a run that grows.
//!
//! Runs lie one behind the other in order of number, and each is found by its last one. An outcome that comes late, with a
//! number below the end of all runs, stays a row of its own; such rows are looked at first.

use std::{collections::BTreeMap, iter, ops::Range};

use galoo_proto::{
    command::outcome,
    record::{self, outcome_run::Alike},
};
use prost::Message;

use super::super::apply_batch::ApplyBatch;
use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
};

/// Rows of single outcomes that become a run.
const RUN_OUTCOMES: u64 = 64;
/// Outcomes that have more bytes together stay rows of their own: they are large, and a repeat reads all of a run.
const RUN_BYTES_MAX: usize = 16 << 10;
/// Outcomes are forgotten one by one up to this many numbers, and beyond by a range.
const FORGET_SINGLY_MAX: u64 = 64;

impl ApplyBatch {
    /// Finds the outcome of a producer's number that is not below its floor.
    pub(super) fn first_outcome(
        &self,
        id: &str,
        producer: &record::Producer,
        number: u64,
    ) -> Result<Option<record::BatchOutcome>> {
        if producer.last_number == number && producer.last.is_some() {
            return Ok(producer.last.clone());
        }
        if !(producer.rows_start..producer.rows_end).contains(&number) {
            return Ok(None);
        }
        if let Some(single) = self.get(Family::Producers, &key::outcome(self.keyspace, id, number))? {
            return decode(&single).map(Some);
        }
        if number >= producer.runs_end {
            return Ok(None);
        }
        let runs = key::outcome_runs(self.keyspace, id, number..producer.runs_end);
        let mut rows = self.engine.rows(Family::Producers, &runs.start..&runs.end, Direction::Forward)?;
        let stored = rows.next()?.map(|(key, run)| (key.to_vec(), run.to_vec()));
        let set = self.set_rows(Family::Producers, &runs);
        let Some((_, run)) = stored.iter().map(|(key, run)| (key, run)).chain(set).min() else { return Ok(None) };
        Ok(unfold(run)?.into_iter().find(|(one, _)| *one == number).map(|(_, outcome)| outcome))
    }

    /// Keeps the outcome of a producer's number as its last one.
    pub(super) fn keep_outcome(
        &mut self,
        id: &str,
        producer: &mut record::Producer,
        number: u64,
        outcome: record::BatchOutcome,
    ) -> Result<()> {
        self.count_outcome(producer, outcome.encoded_len(), 0);
        let number_before = std::mem::replace(&mut producer.last_number, number);
        let Some(before) = producer.last.replace(outcome) else { return Ok(()) };
        // A batch that has grown takes the place of what it was before.
        if number_before < producer.floor || number_before == number {
            self.count_outcome(producer, 0, before.encoded_len());
            return Ok(());
        }
        let (number, key) = (number_before, key::outcome(self.keyspace, id, number_before));
        let rows = producer.rows_start..producer.rows_end;
        // One that has grown after others came has a row of what it was.
        let replaced = if rows.contains(&number) { self.get(Family::Producers, &key)? } else { None };
        self.count_outcome(producer, 0, replaced.as_ref().map_or(0, Vec::len));
        if replaced.is_none() && number >= producer.runs_end {
            producer.single_rows += 1;
        }
        producer.rows_start = if rows.is_empty() { number } else { rows.start.min(number) };
        producer.rows_end = rows.end.max(number + 1);
        self.set(Family::Producers, key, before.encode_to_vec());
        if producer.single_rows < RUN_OUTCOMES { Ok(()) } else { self.fold_outcomes(id, producer) }
    }

    /// Makes one row of a producer's single ones.
    fn fold_outcomes(&mut self, id: &str, producer: &mut record::Producer) -> Result<()> {
        let keyspace = self.keyspace;
        let numbers = producer.rows_start.max(producer.runs_end)..producer.rows_end;
        let singles = self.rows_of(Family::Producers, &key::outcomes(keyspace, id, numbers))?;
        (producer.runs_end, producer.single_rows) = (producer.rows_end, 0);
        let bytes: usize = singles.values().map(Vec::len).sum();
        if bytes > RUN_BYTES_MAX {
            return Ok(());
        }
        let run = fold(&singles)?.encode_to_vec();
        self.count_outcome(producer, run.len(), bytes);
        singles.into_keys().for_each(|single| self.unset(Family::Producers, single));
        self.set(Family::Producers, key::outcome_run(keyspace, id, producer.rows_end - 1), run);
        Ok(())
    }

    /// Moves a producer's floor: what lies below is answered everywhere, and its outcomes go; those of a run all together.
    pub(super) fn forget_outcomes(&mut self, id: &str, producer: &mut record::Producer, floor: u64) -> Result<()> {
        let keyspace = self.keyspace;
        producer.floor = floor;
        let forgotten = producer.rows_start..producer.rows_end.min(floor);
        if forgotten.is_empty() {
            return Ok(());
        }
        let singly = forgotten.end - forgotten.start <= FORGET_SINGLY_MAX;
        for number in forgotten.clone() {
            let is_in_runs = number < producer.runs_end;
            let run = is_in_runs.then(|| key::outcome_run(keyspace, id, number));
            for key in iter::once(key::outcome(keyspace, id, number)).chain(run) {
                let Some(row) = self.get(Family::Producers, &key)? else { continue };
                self.count_outcome(producer, 0, row.len());
                // Rows that were there before they were counted are not in it.
                producer.single_rows = producer.single_rows.saturating_sub(u64::from(!is_in_runs));
                if singly {
                    self.delete(Family::Producers, key);
                }
            }
        }
        if !singly {
            self.delete_outcomes(id, producer, forgotten.clone());
        }
        producer.rows_start = forgotten.end;
        if producer.rows_start >= producer.rows_end {
            (producer.rows_start, producer.rows_end) = (0, 0);
        }
        Ok(())
    }

    /// Lets go of all outcomes of a producer that goes itself.
    pub(super) fn drop_outcomes(&mut self, id: &str, producer: &record::Producer) {
        self.state.outcome_bytes -= producer.outcome_bytes;
        let rows = producer.rows_start..producer.rows_end;
        if !rows.is_empty() {
            self.delete_outcomes(id, producer, rows);
        }
    }

    /// Removes the rows of outcomes, and of runs that end, in a range of a producer's numbers.
    fn delete_outcomes(&mut self, id: &str, producer: &record::Producer, numbers: Range<u64>) {
        let keyspace = self.keyspace;
        if numbers.start < producer.runs_end {
            self.delete_range(Family::Producers, key::outcome_runs(keyspace, id, numbers.clone()));
        }
        self.delete_range(Family::Producers, key::outcomes(keyspace, id, numbers));
    }

    /// Keeps count of the bytes of a producer's outcomes, and of the shard's.
    fn count_outcome(&mut self, producer: &mut record::Producer, added: usize, removed: usize) {
        for bytes in [&mut producer.outcome_bytes, &mut self.state.outcome_bytes] {
            *bytes = *bytes + added as u64 - removed as u64;
        }
    }
}

fn decode(single: &[u8]) -> Result<record::BatchOutcome> {
    record::BatchOutcome::decode(single).map_err(|error| Error::row("batch outcome", error))
}

/// What moves on from one outcome to the next: its stamp and its first sequence number.
fn moving(outcome: &mut record::BatchOutcome) -> Option<[&mut u64; 2]> {
    match outcome.outcome.as_mut()?.result.as_mut()? {
        outcome::Result::Appended(appended) => Some([&mut appended.hlc, &mut appended.first_seq]),
        outcome::Result::Mutated(mutated) => Some([&mut mutated.version, &mut mutated.first_seq]),
        _ => None,
    }
}

/// Makes a run of the rows of single outcomes, by key.
fn fold(singles: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<record::OutcomeRun> {
    let mut run = record::OutcomeRun::default();
    let (mut number_before, mut hlc_before, mut seq_before) = (0, 0, 0);
    for (key, single) in singles {
        let (number, mut outcome) = (key::outcome_number(key)?, decode(single)?);
        run.numbers.push(number - std::mem::replace(&mut number_before, number));
        run.content_hashes.push(std::mem::take(&mut outcome.content_hash));
        let (mut hlc_step, mut seq_step) = (0, 0);
        if let Some([hlc, seq]) = moving(&mut outcome) {
            hlc_step = hlc.wrapping_sub(std::mem::replace(&mut hlc_before, *hlc));
            seq_step = seq.wrapping_sub(std::mem::replace(&mut seq_before, *seq));
            (*hlc, *seq) = (0, 0);
        }
        run.hlcs.push(hlc_step.cast_signed());
        run.first_seqs.push(seq_step.cast_signed());
        // As they are written: 0.0 and -0.0 are equal.
        let is_same =
            |alike: &&mut Alike| alike.outcome.as_ref().map(Message::encode_to_vec) == Some(outcome.encode_to_vec());
        match run.alike.last_mut().filter(is_same) {
            Some(alike) => alike.count += 1,
            None => run.alike.push(Alike { outcome: Some(outcome), count: 1 }),
        }
    }
    Ok(run)
}

/// Reads the outcomes of a run, each with its number.
pub(crate) fn unfold(run: &[u8]) -> Result<Vec<(u64, record::BatchOutcome)>> {
    let run = record::OutcomeRun::decode(run).map_err(|error| Error::row("outcome run", error))?;
    let alike = run.alike.iter().flat_map(|alike| iter::repeat_n(alike.outcome.as_ref(), alike.count as usize));
    let steps = run.numbers.iter().zip(&run.content_hashes).zip(run.hlcs.iter().zip(&run.first_seqs));
    let (mut number, mut hlc, mut seq, mut bytes) = (0u64, 0u64, 0u64, 0);
    let mut outcomes = Vec::new();
    for (((number_step, content_hash), (hlc_step, seq_step)), outcome) in steps.zip(alike) {
        let mut outcome = outcome.cloned().unwrap_or_default();
        number = number.wrapping_add(*number_step);
        hlc = hlc.wrapping_add_signed(*hlc_step);
        seq = seq.wrapping_add_signed(*seq_step);
        outcome.content_hash = *content_hash;
        if let Some([own_hlc, own_seq]) = moving(&mut outcome) {
            (*own_hlc, *own_seq) = (hlc, seq);
        }
        bytes += outcome.encoded_len();
        if bytes > RUN_BYTES_MAX {
            return Err(Error::row("outcome run", "the decoded outcomes exceed the size limit of a run"));
        }
        outcomes.push((number, outcome));
    }
    let counts = [run.numbers.len(), run.content_hashes.len(), run.hlcs.len(), run.first_seqs.len()];
    if counts != [outcomes.len(); 4] {
        return Err(Error::row("outcome run", "the columns have different lengths"));
    }
    Ok(outcomes)
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        Keyspace,
        command::{Appended, Mutated, Outcome, Rejection},
    };
    use proptest::prelude::*;

    use super::*;

    fn outcome() -> impl Strategy<Value = record::BatchOutcome> {
        let result = (0u8..4, any::<u64>(), 0u64..3, 0u32..3).prop_map(|(kind, hlc, first_seq, count)| match kind {
            0 => outcome::Result::Rejected(Rejection { limit: first_seq, ..Default::default() }),
            1 => outcome::Result::Mutated(Mutated { version: hlc, first_seq, ..Default::default() }),
            _ => outcome::Result::Appended(Appended { first_seq, count, hlc, ..Default::default() }),
        });
        (any::<u64>(), any::<bool>(), prop::option::of(result)).prop_map(|(content_hash, may_grow, result)| {
            let outcome = result.map(|result| Outcome { result: Some(result) });
            record::BatchOutcome { content_hash, count: 3, may_grow, outcome, batch_events: 0 }
        })
    }

    proptest! {
        /// A run says of each number what its row did.
        #[test]
        fn a_run_says_what_its_rows_said(outcomes in prop::collection::btree_map(any::<u64>(), outcome(), 0..100)) {
            let row = |(number, outcome): (&u64, &record::BatchOutcome)| {
                (key::outcome(Keyspace(3), "p", *number), outcome.encode_to_vec())
            };
            let run = fold(&outcomes.iter().map(row).collect()).expect("folds");
            prop_assert_eq!(unfold(&run.encode_to_vec()).expect("reads"), outcomes.into_iter().collect::<Vec<_>>());
        }
    }

    /// A producer whose batches are alike: an answer takes little more than its hash.
    #[test]
    fn answers_that_are_alike_are_said_once() {
        let row = |number: u64| {
            let appended = Appended {
                first_seq: 9_000_000 + number * 100,
                count: 100,
                hlc: (1 << 60) + (number << 18),
                ..Default::default()
            };
            let outcome = Some(Outcome { result: Some(outcome::Result::Appended(appended)) });
            let one = record::BatchOutcome {
                content_hash: u64::MAX / (number + 1),
                count: 100,
                outcome,
                ..Default::default()
            };
            (key::outcome(Keyspace(3), "p", number), one.encode_to_vec())
        };
        let singles: BTreeMap<_, _> = (1_000..1_000 + RUN_OUTCOMES).map(row).collect();
        let bytes: usize = singles.iter().map(|(key, single)| key.len() + single.len()).sum();
        let run = fold(&singles).expect("folds").encode_to_vec();
        assert!(run.len() < 16 * singles.len() && run.len() * 3 < bytes, "{} of {bytes} bytes", run.len());
    }
}
