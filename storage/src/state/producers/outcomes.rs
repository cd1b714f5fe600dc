//! Storage of the batch outcomes that a producer may still need for a retry.
//!
//! A producer's row holds its latest outcome. An outcome gets its own row only if a later one displaces it before it is
//! acknowledged, so a producer that waits for each response costs one row per batch. Once [`RUN_OUTCOMES`] such rows
//! have accumulated, they are combined into a *run*, which stores their common fields once. Thousands of retained
//! outcomes then take a fraction of the space. Runs are never extended, so no outcome is rewritten more than twice.
//!
//! Runs are ordered by batch number, do not overlap, and are keyed by their last number. A late outcome, with a number
//! below the end of the runs, keeps its own row. Lookups check such rows first.

use std::{collections::BTreeMap, iter, ops::Range};

use galoo_proto::{
    command::outcome,
    record::{self, outcome_run::Alike},
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    shard::apply_batch::ApplyBatch,
};

/// The number of single-outcome rows that are combined into a run.
const RUN_OUTCOMES: u64 = 64;
/// The maximum total size of the outcomes in a run. Larger outcomes keep their own rows, because a retry reads an
/// entire run.
const RUN_BYTES_MAX: usize = 16 << 10;
/// The maximum number of outcomes that are deleted individually. More are removed with a range delete.
const FORGET_SINGLY_MAX: u64 = 64;

impl ApplyBatch {
    /// Finds the stored outcome of batch `number`, which must not be below the producer's floor.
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
        Ok(unfold(run)?.into_iter().find(|(batch_number, _)| *batch_number == number).map(|(_, outcome)| outcome))
    }

    /// Stores the outcome of batch `number` as the producer's latest outcome.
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
        // The previous outcome is obsolete if it was acknowledged or belongs to a shorter version of this batch.
        if number_before < producer.floor || number_before == number {
            self.count_outcome(producer, 0, before.encoded_len());
            return Ok(());
        }
        let number = number_before;
        let key = key::outcome(self.keyspace, id, number_before);
        let rows = producer.rows_start..producer.rows_end;
        // A batch that was extended after other batches arrived already has a row for its shorter version.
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

    /// Combines a producer's single-outcome rows into a run.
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

    /// Advances a producer's floor and deletes the acknowledged outcomes below it. A run is deleted once all its
    /// outcomes are below the floor.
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
                // Saturate, because rows written before this counter existed are not included in it.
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

    /// Deletes all outcomes of an evicted producer.
    pub(super) fn drop_outcomes(&mut self, id: &str, producer: &record::Producer) {
        self.state.outcome_bytes -= producer.outcome_bytes;
        let rows = producer.rows_start..producer.rows_end;
        if !rows.is_empty() {
            self.delete_outcomes(id, producer, rows);
        }
    }

    /// Deletes a producer's single outcomes in `numbers`, and the runs that end in that range.
    fn delete_outcomes(&mut self, id: &str, producer: &record::Producer, numbers: Range<u64>) {
        let keyspace = self.keyspace;
        if numbers.start < producer.runs_end {
            self.delete_range(Family::Producers, key::outcome_runs(keyspace, id, numbers.clone()));
        }
        self.delete_range(Family::Producers, key::outcomes(keyspace, id, numbers));
    }

    /// Updates the outcome byte counts of the producer and of the shard.
    fn count_outcome(&mut self, producer: &mut record::Producer, added: usize, removed: usize) {
        for bytes in [&mut producer.outcome_bytes, &mut self.state.outcome_bytes] {
            *bytes = *bytes + added as u64 - removed as u64;
        }
    }
}

pub(super) fn decode(single: &[u8]) -> Result<record::BatchOutcome> {
    record::BatchOutcome::decode(single).map_err(|error| Error::row("batch outcome", error))
}

/// Returns the fields that a run delta-encodes: the HLC timestamp and the first sequence number.
fn moving(outcome: &mut record::BatchOutcome) -> Option<[&mut u64; 2]> {
    match outcome.outcome.as_mut()?.result.as_mut()? {
        outcome::Result::Appended(appended) => Some([&mut appended.hlc, &mut appended.first_seq]),
        outcome::Result::Mutated(mutated) => Some([&mut mutated.version, &mut mutated.first_seq]),
        _ => None,
    }
}

/// Builds a run from single-outcome rows, given by key.
fn fold(singles: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<record::OutcomeRun> {
    let mut run = record::OutcomeRun::default();
    let mut number_before = 0;
    let mut hlc_before = 0;
    let mut seq_before = 0;
    for (key, single) in singles {
        let number = key::last_number(key)?;
        let mut outcome = decode(single)?;
        run.numbers.push(number - std::mem::replace(&mut number_before, number));
        run.content_hashes.push(std::mem::take(&mut outcome.content_hash));
        let mut hlc_step = 0;
        let mut seq_step = 0;
        if let Some([hlc, seq]) = moving(&mut outcome) {
            hlc_step = hlc.wrapping_sub(std::mem::replace(&mut hlc_before, *hlc));
            seq_step = seq.wrapping_sub(std::mem::replace(&mut seq_before, *seq));
            (*hlc, *seq) = (0, 0);
        }
        run.hlcs.push(hlc_step.cast_signed());
        run.first_seqs.push(seq_step.cast_signed());
        // Compare the encodings, because `==` treats 0.0 and -0.0 as equal.
        let is_same =
            |alike: &&mut Alike| alike.outcome.as_ref().map(Message::encode_to_vec) == Some(outcome.encode_to_vec());
        match run.alike.last_mut().filter(is_same) {
            Some(alike) => alike.count += 1,
            None => run.alike.push(Alike { outcome: Some(outcome), count: 1 }),
        }
    }
    Ok(run)
}

/// Decodes a run into its batch numbers and outcomes.
pub(crate) fn unfold(run: &[u8]) -> Result<Vec<(u64, record::BatchOutcome)>> {
    let run = record::OutcomeRun::decode(run).map_err(|error| Error::row("outcome run", error))?;
    let alike = run.alike.iter().flat_map(|alike| iter::repeat_n(alike.outcome.as_ref(), alike.count as usize));
    let steps = run.numbers.iter().zip(&run.content_hashes).zip(run.hlcs.iter().zip(&run.first_seqs));
    let mut number = 0u64;
    let mut hlc = 0u64;
    let mut seq = 0u64;
    let mut bytes = 0;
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
        /// A run decodes to the same outcomes as the rows that it was built from.
        #[test]
        fn outcome_runs_round_trip(outcomes in prop::collection::btree_map(any::<u64>(), outcome(), 0..100)) {
            let row = |(number, outcome): (&u64, &record::BatchOutcome)| {
                (key::outcome(Keyspace(3), "p", *number), outcome.encode_to_vec())
            };
            let run = fold(&outcomes.iter().map(row).collect()).expect("folds");
            prop_assert_eq!(unfold(&run.encode_to_vec()).expect("reads"), outcomes.into_iter().collect::<Vec<_>>());
        }
    }

    /// If a producer's batches are similar, each outcome takes little more space than its hash.
    #[test]
    fn similar_outcomes_are_encoded_once() {
        let row = |number: u64| {
            let appended = Appended {
                first_seq: 9_000_000 + number * 100,
                count: 100,
                hlc: (1 << 60) + (number << 18),
                ..Default::default()
            };
            let outcome = Some(Outcome { result: Some(outcome::Result::Appended(appended)) });
            let template = record::BatchOutcome {
                content_hash: u64::MAX / (number + 1),
                count: 100,
                outcome,
                ..Default::default()
            };
            (key::outcome(Keyspace(3), "p", number), template.encode_to_vec())
        };
        let singles: BTreeMap<_, _> = (1_000..1_000 + RUN_OUTCOMES).map(row).collect();
        let bytes: usize = singles.iter().map(|(key, single)| key.len() + single.len()).sum();
        let run = fold(&singles).expect("folds").encode_to_vec();
        assert!(run.len() < 16 * singles.len() && run.len() * 3 < bytes, "{} of {bytes} bytes", run.len());
    }
}
