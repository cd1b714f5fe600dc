//! Builds the index of a segment.
//!
//! The events are grouped by key in *runs* of bounded size, which are never merged. A key has one entry for each run in
//! which it occurs, so a build needs one pass and little memory, and a lookup reads at most one block per run.

use std::{
    collections::HashSet,
    io::{self, BufWriter, Write},
    path::Path,
    sync::Arc,
};

use arrow::{array::AsArray, record_batch::RecordBatch};
use tempfile::NamedTempFile;

use super::{
    BLOCK_BYTES, Checksums, IndexTarget, PropertyIndexes,
    keys::{self, Entry},
};
use crate::{
    Error, Result,
    chunk::EventRow,
    row_file::block::BlockWriter,
    scan::{Column, Condition, EventFilter, Step, Test, lookup::key_in},
    segment::{SegmentFile, SegmentScan, failed},
    view::event_rows,
};

/// A run ends once its events have this many bytes.
const RUN_BYTES: usize = 16 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// A file that has no name of an index yet. Dropping it deletes it.
type Output = BufWriter<NamedTempFile>;

fn create(dir: &Path) -> io::Result<Output> {
    Ok(BufWriter::with_capacity(BUFFER_BYTES, NamedTempFile::new_in(dir)?))
}

/// Syncs a file, so that a power loss cannot leave part of it under an index's name. Returns it with its size.
fn finish(output: Output) -> io::Result<(NamedTempFile, u64)> {
    let file = output.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.as_file().sync_all()?;
    let bytes = file.as_file().metadata()?.len();
    Ok((file, bytes))
}

/// Writes the copy, and collects the entries that locate its events.
struct CopyWriter<'c> {
    output: Output,
    checksums: &'c Checksums,
    block: BlockWriter,
    /// The offset at which `block` will be written.
    offset: u64,
    entries: Vec<Entry>,
}

impl CopyWriter<'_> {
    /// Writes a run of events with their keys.
    fn write_run(&mut self, mut events: Vec<(u64, EventRow<'_>)>) -> io::Result<()> {
        // The sort is stable, so a player's events stay adjacent, which the blocks encode compactly.
        events.sort_by_key(|(key, _)| *key);
        for group in events.chunk_by(|left, right| left.0 == right.0) {
            let key = group[0].0;
            let bytes: usize = group.iter().map(|(_, event)| event.bytes()).sum();
            // A lookup of a rare value must not decode the many events of its neighbour.
            if self.block.len() + bytes > BLOCK_BYTES {
                self.end_block()?;
            }
            group.iter().for_each(|(_, event)| self.block.push(event));
            self.entries.push(match (u32::try_from(self.offset), u32::try_from(bytes)) {
                (Ok(offset), Ok(bytes)) => Entry { key, offset, bytes },
                _ => Entry::without_copy(key),
            });
        }
        self.end_block()
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block.len() == 0 {
            return Ok(());
        }
        let encoded = self.block.finish();
        let length = u32::try_from(encoded.len()).map_err(io::Error::other)?;
        self.output.write_all(&length.to_be_bytes())?;
        self.output.write_all(&self.checksums.of(self.offset, encoded))?;
        self.output.write_all(encoded)?;
        self.offset += 8 + u64::from(length);
        Ok(())
    }
}

/// Returns the events of `batches` that have a key, each with that key.
fn with_keys<'b>(batches: &'b [RecordBatch], property: &str) -> Result<Vec<(u64, EventRow<'b>)>> {
    let mut events = Vec::new();
    for batch in batches {
        for event in event_rows(batch) {
            events.extend(key_in(event.properties, property)?.map(|key| (key, event)));
        }
    }
    Ok(events)
}

/// Scans the stored events that have the property. Hidden events are included, because views differ in them.
fn scan(
    file: &Arc<SegmentFile>,
    columns: &Arc<[Column]>,
    property: &str,
    visit: &mut dyn FnMut(RecordBatch) -> Result<()>,
) -> Result<()> {
    let conditions = vec![Condition { property: property.to_owned(), test: Test::Exists }];
    let filter = Arc::new(EventFilter { conditions, ..EventFilter::default() });
    SegmentScan::open(file.clone(), columns, &filter, None, None)?.try_for_each(|batch| visit(batch?))
}

impl PropertyIndexes {
    /// Builds an index, and replaces any that the segment has for the property. Returns false if another build of it is
    /// running, or if the segment has been removed.
    ///
    /// `open` must fail or return the segment's file. Without `has_copy`, only the property's columns are read.
    ///
    /// # Errors
    /// [`Error::Cancelled`] if `throttle` cancels, or if the segment is removed meanwhile. `throttle` is called after
    /// each batch with its size in bytes.
    pub(crate) fn build(
        &self,
        target: IndexTarget<'_>,
        has_copy: bool,
        open: impl FnOnce() -> Result<Arc<SegmentFile>>,
        throttle: &mut dyn FnMut(usize) -> Step,
    ) -> Result<bool> {
        // The claim comes first. A removal of the segment then either cancels the claim, or makes `open` fail.
        let Some(claim) = self.claim(target.id()) else { return Ok(false) };
        let file = open()?;
        let dir = self.keyspace_dir(target.keyspace);
        let write_failed = |source: io::Error| failed("write a property index in", &dir, source);
        let mut proceed = |bytes: usize| -> Result<()> {
            if throttle(bytes) == Step::Cancel || claim.is_cancelled() { Err(Error::Cancelled) } else { Ok(()) }
        };
        let checksums = target.checksums();
        let property = target.property;

        let (entries, copy) = if has_copy {
            let output = create(&dir).map_err(write_failed)?;
            let block = BlockWriter::default();
            let mut writer = CopyWriter { output, checksums: &checksums, block, offset: 0, entries: Vec::new() };
            let mut run: Vec<RecordBatch> = Vec::new();
            let mut run_bytes = 0;
            scan(&file, &Column::event(None), property, &mut |batch: RecordBatch| {
                let bytes: usize = event_rows(&batch).map(|event| event.bytes()).sum();
                run.push(batch);
                run_bytes += bytes;
                if run_bytes >= RUN_BYTES {
                    writer.write_run(with_keys(&run, property)?).map_err(write_failed)?;
                    run.clear();
                    run_bytes = 0;
                }
                proceed(bytes)
            })?;
            writer.write_run(with_keys(&run, property)?).map_err(write_failed)?;
            (writer.entries, Some(finish(writer.output).map_err(write_failed)?))
        } else {
            let mut distinct: HashSet<u64> = HashSet::new();
            scan(
                &file,
                &Arc::from([Column::Members(vec![property.to_owned()])]),
                property,
                &mut |batch: RecordBatch| {
                    let mut bytes = 0;
                    for json in batch.column(0).as_string_view().iter().flatten() {
                        distinct.extend(key_in(json, property)?);
                        bytes += json.len();
                    }
                    proceed(bytes)
                },
            )?;
            (distinct.into_iter().map(Entry::without_copy).collect(), None)
        };

        let mut output = create(&dir).map_err(write_failed)?;
        keys::write(entries, &checksums, &mut output).map_err(write_failed)?;
        claim.install(finish(output).map_err(write_failed)?, copy, target.segment.time_max_ms)
    }
}
