//! Records which events a named source has stored, so that its import can be undone.
//!
//! Outcomes are discarded once they are acknowledged, so an *undoable* source also gets a row for each append.
//! Both halves of a split keep the rows, as they keep the sequence numbers. The rows are deleted when the source is
//! evicted or exceeds [`UNDOABLE_BATCHES_MAX`]. Any other source can be undone while its outcomes are complete.
//!
//! An undo *closes* the source: it fences it with the highest epoch and frees the event ids of its appends. The events
//! are then [deleted](crate::deletion) like any others.

use std::ops::Range;

use galoo_proto::{
    Hlc, Seq,
    command::{BatchId, CloseSource, Outcome, outcome},
    ids::producer_group,
    limits::UNDOABLE_BATCHES_MAX,
    record::{self, SourceAppend},
    value::Event,
};
use prost::Message;

use super::{Table, outcomes};
use crate::{
    Error, Result,
    alias::Attribution,
    engine::{Direction, Family},
    key,
    shard::{apply_batch::ApplyBatch, done},
    view::View,
};

/// The first command format in which a shard records the appends of an undoable source.
pub(super) const SINCE_FORMAT: u32 = 12;
/// The first command format in which an undo reaches the rollups and all replacements of the events.
const COMPLETE_SINCE_FORMAT: u32 = 14;

impl ApplyBatch {
    /// Records that `batch` has stored some of `events` under `seqs`, if its source is undoable. `has_withheld` tells
    /// whether it may have taken the ids of others, which it has quarantined.
    pub(crate) fn record_append(
        &mut self,
        batch: &BatchId,
        seqs: Range<u64>,
        events: &[Event],
        has_withheld: bool,
    ) -> Result<()> {
        let id = batch.producer_id.as_str();
        let slot = self.producer(id)?;
        let Some(appends) = self.producers.get(slot).and_then(|producer| producer.appends) else { return Ok(()) };
        if seqs.is_empty() && !has_withheld {
            return Ok(());
        }

        let fits = appends.max(batch.number) < UNDOABLE_BATCHES_MAX;
        if let Some(producer) = self.producers.change(slot) {
            producer.appends = fits.then_some(appends + 1);
        }
        if !fits {
            self.delete_range(Family::Producers, key::source_appends(self.keyspace, id));
            return Ok(());
        }

        let append = SourceAppend {
            first_seq: seqs.start,
            count: u32::try_from(seqs.end - seqs.start).expect("the size of a batch is limited"),
            hlc: self.hlc.0,
            time_min_ms: events.iter().map(|event| event.event_time_ms).min().unwrap_or_default(),
            range_start: Some(self.range().start),
            has_traced_replacements: self.format >= COMPLETE_SINCE_FORMAT,
        };
        self.put(Family::Producers, key::source_append(self.keyspace, id, self.hlc), append.encode_to_vec());
        Ok(())
    }

    /// Rejects all further batches of a source, and frees the event ids of its appends.
    pub(crate) fn close_source(&mut self, close: CloseSource) -> Result<Outcome> {
        let CloseSource { producer_id, registered_at, append_hlcs, .. } = close;
        let slot = self.producer(&producer_id)?;
        if let Some(producer) = self.producers.change(slot) {
            producer.is_undone_in_rollups |= producer.epoch != u64::MAX && self.format >= COMPLETE_SINCE_FORMAT;
            producer.epoch = u64::MAX;
        } else {
            // The source has stored nothing in this shard, but its import may still be running.
            let batch =
                BatchId { producer_id, epoch: u64::MAX, registered_at, is_undoable: true, ..BatchId::default() };
            self.remember(&batch, record::BatchOutcome::default())?;
        }
        self.free_event_ids(&append_hlcs);
        Ok(done(true))
    }
}

impl View {
    /// Returns when a named source was registered. Only the shard that owns the token of its group knows.
    pub fn source_registration(&self, id: &str) -> Result<Option<Hlc>> {
        let row = self.reader().get(Family::Producers, &key::source(self.keyspace(), producer_group(id), id))?;
        let Some(row) = row else { return Ok(None) };
        let bytes: [u8; 8] = row.try_into().map_err(|_| Error::row("source registration", "expected 8 bytes"))?;
        Ok(Some(Hlc(u64::from_be_bytes(bytes))))
    }

    /// Returns all appends of a named source, or `None` if the shard no longer knows all of them.
    ///
    /// An append from before a split also covers events of the other half.
    pub fn source_appends(&self, id: &str, registered_at: Hlc) -> Result<Option<Vec<SourceAppend>>> {
        let mut table = Table::default();
        let slot = table.find(self.reader(), self.keyspace(), id)?;
        let producer = table.get(slot);

        // The source may have been evicted.
        if registered_at.0 <= producer.map_or(self.state().producers_watermark, |producer| producer.registered_above) {
            return Ok(None);
        }
        let Some(producer) = producer else { return Ok(Some(Vec::new())) };
        let Some(count) = producer.appends else { return self.appends_of_outcomes(id, producer) };

        let mut appends = Vec::new();
        for row in self.producer_rows(key::source_appends(self.keyspace(), id))? {
            appends.push(SourceAppend::decode(row.as_slice()).map_err(|error| Error::row("source append", error))?);
        }
        if appends.len() as u64 != count {
            return Err(Error::row("source append", format!("found {} rows instead of {count}", appends.len())));
        }
        Ok(Some(appends))
    }

    /// Derives a source's appends from its outcomes. Returns `None` if one of those was discarded or replaced.
    fn appends_of_outcomes(&self, id: &str, producer: &record::Producer) -> Result<Option<Vec<SourceAppend>>> {
        if producer.floor > 0 {
            return Ok(None);
        }
        let mut all: Vec<record::BatchOutcome> = producer.last.iter().cloned().collect();
        for single in self.producer_rows(key::outcomes(self.keyspace(), id, 0..u64::MAX))? {
            all.push(outcomes::decode(&single)?);
        }
        for run in self.producer_rows(key::outcome_runs(self.keyspace(), id, 0..u64::MAX))? {
            all.extend(outcomes::unfold(&run)?.into_iter().map(|(_, batch)| batch));
        }

        let mut appends = Vec::new();
        for batch in all {
            // The outcome of a batch that has grown covers only the added events.
            let appended = match batch.outcome.and_then(|outcome| outcome.result) {
                Some(outcome::Result::Appended(appended)) if appended.count + appended.repeated == batch.count => {
                    appended
                }
                _ => return Ok(None),
            };
            if appended.count > 0 {
                appends.push(SourceAppend {
                    first_seq: appended.first_seq,
                    count: appended.count,
                    hlc: appended.hlc,
                    ..SourceAppend::default()
                });
            }
        }
        appends.sort_unstable_by_key(|append| append.first_seq);
        Ok(Some(appends))
    }

    /// Returns a lower bound of the event times of the imports that were undone before cluster version 5.
    pub(crate) fn earliest_undone_ms(&self) -> Result<Option<i64>> {
        let mut table = Table::default();
        let mut earliest_ms: Option<i64> = None;
        let range = key::RowKind::SourceAppend.all(self.keyspace());
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while let Some((row_key, row)) = rows.next()? {
            let id = key::take_text(&mut &row_key[range.start.len()..])
                .ok_or_else(|| Error::row("source append", "bad key"))?;
            let append = SourceAppend::decode(row).map_err(|error| Error::row("source append", error))?;
            let slot = table.find(self.reader(), self.keyspace(), &id)?;
            let is_suspect = |producer: &record::Producer| producer.epoch == u64::MAX && !producer.is_undone_in_rollups;
            if append.count > 0 && table.get(slot).is_some_and(is_suspect) {
                earliest_ms = Some(earliest_ms.map_or(append.time_min_ms, |other| other.min(append.time_min_ms)));
            }
        }
        Ok(earliest_ms)
    }

    /// Returns the name of a rollup that counts expired events of a source's `appends`, which no undo can subtract.
    /// Returns `None` once the source is closed, so that an interrupted undo can complete.
    pub fn rollup_with_expired(&self, id: &str, appends: &[SourceAppend]) -> Result<Option<String>> {
        let mut table = Table::default();
        let slot = table.find(self.reader(), self.keyspace(), id)?;
        if table.get(slot).is_some_and(|producer| producer.epoch == u64::MAX) {
            return Ok(None);
        }
        // An append that is derived from an outcome has no time.
        let timed = appends.iter().filter(|append| append.count > 0 && append.range_start.is_some());
        let counts_expired = |from_ms: i64| {
            timed.clone().any(|append| (from_ms..self.state().events_from_ms).contains(&append.time_min_ms))
        };
        let rollups = self.rollups()?;
        Ok(rollups.iter().find(|rollup| counts_expired(rollup.events_from_ms)).map(|rollup| rollup.name.clone()))
    }

    /// Counts the events of a source's `appends`, so that the sum over a game's shards has each event once.
    pub fn count_appended(&self, appends: &[SourceAppend]) -> Result<u64> {
        let mut count = 0;
        let mut seqs = Vec::new();
        for append in appends {
            match append.range_start {
                Some(start) if start == self.range().start => count += u64::from(append.count),
                Some(_) => {}
                // An outcome does not tell whether it is from before a split.
                None => seqs.extend((append.first_seq..append.first_seq + u64::from(append.count)).map(Seq)),
            }
        }
        Ok(count
            + self.attributed(Attribution::AsSent).has_events(&seqs)?.into_iter().filter(|is_stored| *is_stored).count()
                as u64)
    }

    fn producer_rows(&self, range: Range<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut values = Vec::new();
        while let Some((_, value)) = rows.next()? {
            values.push(value.to_vec());
        }
        Ok(values)
    }
}
