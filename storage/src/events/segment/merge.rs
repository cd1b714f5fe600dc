//! Merges adjacent segments. Memory grows with neither their size, their number nor their columns.
//!
//! A first pass counts the events by day, type and property, which determines the columns and windows. Each further
//! pass reads the windows that fit into the buffer, and skips the runs of the others.

use std::{path::Path, sync::Arc};

use galoo_proto::{Hlc, SegmentId, TokenRange, record};

use super::{
    buffer::{Census, EventBuffer},
    has_file,
    layout::Layout,
    read::SegmentFile,
    sorted::{Input, fill},
    write::{FileWriter, Packing, Proceed},
};
use crate::{
    Error, Result,
    erasure::Erasures,
    scan::{EventFilter, Step},
};

/// Selects the events that a merge or rewrite retains.
#[derive(Clone, Debug)]
pub struct RetainFilter {
    /// Retains events at or after this event time, in Unix milliseconds.
    pub from_ms: i64,
    /// Retains events of players with these tokens.
    pub tokens: TokenRange,
    /// Drops the events that these erasures hide. The HLC is that of the latest erasure or deletion included.
    pub hidden: Option<(Hlc, Arc<Erasures>)>,
}

impl RetainFilter {
    /// Retains every event.
    pub const ALL: Self = Self { from_ms: i64::MIN, tokens: TokenRange::FULL, hidden: None };

    /// Returns the erasures if they may hide events of a segment.
    fn hidden_in(&self, record: &record::Segment) -> Option<Arc<Erasures>> {
        self.hidden.as_ref().map(|(_, hidden)| hidden.clone()).filter(|hidden| hidden.may_hide_in_segment(record))
    }

    /// Returns whether the record proves that all of a segment's events are retained.
    fn keeps(&self, record: &record::Segment) -> bool {
        record.time_min_ms >= self.from_ms
            && self.tokens.holds(&(record.token_min..=record.token_max))
            && self.hidden_in(record).is_none()
    }
}

/// Merges the retained events of adjacent segments into a new file and returns its record, or `None` if cancelled. No
/// file is left if no event is retained.
///
/// `throttle` is called regularly, with the approximate size that the events written meanwhile had in chunks. It may
/// block.
pub(crate) fn merge(
    segments: &[record::Segment],
    open: &dyn Fn(&record::Segment) -> Result<Arc<SegmentFile>>,
    (path, id): (&Path, SegmentId),
    layout: Layout,
    retain: &RetainFilter,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<Option<record::Segment>> {
    let live = || segments.iter().filter(|record| has_file(record));
    let inputs: Vec<_> = live().map(|record| Input { record, open, hidden: retain.hidden_in(record) }).collect();
    let players = segments.iter().map(|record| record.players).sum::<u64>();
    let before: u64 = segments.iter().map(|record| record.rows).sum();
    let event_bytes: u64 = segments.iter().map(|record| record.event_bytes).sum();
    let event_bytes_mean = usize::try_from(event_bytes / before.max(1)).unwrap_or(usize::MAX);
    let mut proceed = |events: usize| match throttle(events.saturating_mul(event_bytes_mean)) {
        Step::Continue => Ok(()),
        Step::Cancel => Err(Error::Cancelled),
    };
    let filter = EventFilter { time_ms: retain.from_ms..i64::MAX, tokens: retain.tokens, ..EventFilter::default() };
    let (rows, (file_bytes, block_crcs)) = match copy(&inputs, &filter, path, layout, players, &mut proceed) {
        Err(Error::Cancelled) => return Ok(None),
        copied => copied?,
    };

    let keeps_all = live().all(|record| retain.keeps(record));
    assert!(rows == before || (rows < before && !keeps_all), "INV-S5: merge wrote {rows} of {before} rows");
    let left_bytes = u128::from(event_bytes) * u128::from(rows) / u128::from(before.max(1));
    Ok(Some(record::Segment {
        version: super::FORMAT_VERSION,
        id: id.0,
        first_chunk: segments.iter().map(|record| record.first_chunk).min().unwrap_or_default(),
        last_chunk: segments.iter().map(|record| record.last_chunk).max().unwrap_or_default(),
        first_seq: segments.iter().map(|record| record.first_seq).min().unwrap_or_default(),
        last_seq: segments.iter().map(|record| record.last_seq).max().unwrap_or_default(),
        rows,
        time_min_ms: live().map(|record| record.time_min_ms.max(retain.from_ms)).min().unwrap_or_default(),
        time_max_ms: live().map(|record| record.time_max_ms).max().unwrap_or_default(),
        token_min: live().map(|record| record.token_min.max(retain.tokens.start)).min().unwrap_or_default(),
        token_max: live()
            .map(|record| record.token_max.min(retain.tokens.end.wrapping_sub(1)))
            .max()
            .unwrap_or_default(),
        file_bytes,
        block_crcs,
        players,
        event_bytes: u64::try_from(left_bytes).unwrap_or(u64::MAX),
        gone: segments.iter().map(|record| record.gone).sum::<u64>() + before - rows,
        clean_hlc: match &retain.hidden {
            Some((hlc, _)) => hlc.0,
            None => live().map(|record| record.clean_hlc).min().unwrap_or_default(),
        },
    }))
}

/// Writes the events that pass `filter`. Returns their number, and the file's length and block CRCs.
fn copy(
    inputs: &[Input<'_>],
    filter: &EventFilter,
    path: &Path,
    layout: Layout,
    players: u64,
    proceed: Proceed<'_>,
) -> Result<(u64, (u64, Vec<u32>))> {
    let mut buffer = EventBuffer::default();
    let mut census = Census::default();
    let mut count = |buffer: &mut EventBuffer, _: Proceed<'_>| {
        census.add(buffer, layout.day_ms);
        buffer.clear();
        Ok(true)
    };
    fill(inputs, filter.clone(), &|_| true, (&mut buffer, layout.buffer_bytes), &mut count, proceed)?;
    let has_all = census.rows == 0;
    census.add(&buffer, layout.day_ms);
    if census.rows == 0 {
        return Ok((0, (0, Vec::new())));
    }

    let mut writer = FileWriter::create(path, layout, &buffer.names, &census, Packing::Merged { players })?;
    let written = if has_all {
        buffer.sort();
        writer.write(&buffer, proceed)
    } else {
        buffer.clear();
        // The margin is for windows whose events are larger than the average.
        let events_max = layout.buffer_bytes as u64 / 8 * 7 / census.bytes.div_ceil(census.rows);
        copy_windows(inputs, filter, &mut writer, (&mut buffer, layout.buffer_bytes), events_max, proceed)
    };
    Ok((census.rows, writer.finish(written)?))
}

/// Writes the windows in passes of about `events_max` events.
fn copy_windows(
    inputs: &[Input<'_>],
    filter: &EventFilter,
    writer: &mut FileWriter,
    (buffer, bytes_max): (&mut EventBuffer, usize),
    events_max: u64,
    proceed: Proceed<'_>,
) -> Result<()> {
    let mut bounds_ms = vec![filter.time_ms.start];
    let mut events = 0;
    for window in writer.windows() {
        if events > 0 && events + window.events > events_max {
            bounds_ms.push(window.start_ms);
            events = 0;
        }
        events += window.events;
    }
    bounds_ms.push(filter.time_ms.end);

    let mut write = |buffer: &mut EventBuffer, proceed: Proceed<'_>| {
        buffer.sort();
        writer.write(buffer, proceed)?;
        buffer.clear();
        Ok(true)
    };
    for pass in bounds_ms.windows(2) {
        let filter = EventFilter { time_ms: pass[0]..pass[1], ..filter.clone() };
        fill(inputs, filter, &|_| true, (buffer, bytes_max), &mut write, proceed)?;
        write(buffer, proceed)?;
    }
    Ok(())
}
