//! Reads segments into buffers of bounded size, in any order or sorted across all runs.

use std::{ops::RangeInclusive, sync::Arc};

use galoo_proto::{Seq, Token, TokenRange, record};

use super::{
    buffer::EventBuffer,
    read::{SegmentFile, StoredScan, Wanted},
    write::Proceed,
};
use crate::{Error, Result, chunk::EventRow, erasure::Erasures, properties::json_string, scan::EventFilter};

/// The size of the events that [`sorted_events`] holds in memory at a time.
const BUFFER_BYTES: usize = 32 << 20;

/// A segment with a file, and the events to omit from it.
pub(super) struct Input<'i> {
    pub(super) record: &'i record::Segment,
    /// Opens the file. Inputs are opened one at a time, so that their footers do not add up.
    pub(super) open: &'i dyn Fn(&record::Segment) -> Result<Arc<SegmentFile>>,
    pub(super) hidden: Option<Arc<Erasures>>,
}

/// A position in the order (token, player, event time, seq).
type Key = (Token, String, i64, Seq);

/// Adds the events of `inputs` that pass `filter` and that `takes` accepts to a buffer. Calls `on_full` whenever the
/// buffer has more than `bytes_max`. It must clear the buffer, or return false to end the read, whose result that is.
pub(super) fn fill(
    inputs: &[Input<'_>],
    filter: EventFilter,
    takes: &dyn Fn(&EventRow<'_>) -> bool,
    (buffer, bytes_max): (&mut EventBuffer, usize),
    on_full: &mut dyn FnMut(&mut EventBuffer, Proceed<'_>) -> Result<bool>,
    proceed: Proceed<'_>,
) -> Result<bool> {
    let filter = Arc::new(filter);
    for input in inputs.iter().filter(|input| filter.overlaps(input.record.time_min_ms, input.record.time_max_ms)) {
        let file = (input.open)(input.record)?;
        let fields = &file.contents().fields;
        let numbers: Vec<Option<usize>> = fields.iter().map(|field| buffer.names.property(&field.name)).collect();
        let wanted = Wanted::events(file.contents());
        let all = wanted.fields.clone();
        for stored in StoredScan::open(file.clone(), wanted, &filter, input.hidden.clone(), None)? {
            let stored = stored?;
            let headers = stored.headers();
            let values = stored.values(&all);
            for row in 0..stored.rows {
                let event = headers.get(row);
                if !takes(&event) {
                    continue;
                }
                for (field, value) in values.of(row) {
                    if let Some(property) = numbers[field] {
                        buffer.push_value(property, &value);
                    } else {
                        let extra = buffer.more_extra();
                        extra.extend([json_string(&fields[field].name).as_str(), ":"]);
                        value.write_json(extra);
                    }
                }
                if let Some(members) = values.extra(row) {
                    buffer.more_extra().push_str(members);
                }
                buffer.end_event(&event)?;
                if buffer.bytes() > bytes_max && buffer.events().len() > 1 && !on_full(buffer, proceed)? {
                    return Ok(false);
                }
            }
            proceed(0)?;
        }
    }
    Ok(true)
}

/// Passes the events of `inputs` that pass `filter` to `take` in sorted buffers, each of which continues the previous.
fn in_order(
    inputs: &[Input<'_>],
    filter: &EventFilter,
    (buffer, bytes_max): (&mut EventBuffer, usize),
    take: &mut dyn FnMut(&EventBuffer, Proceed<'_>) -> Result<()>,
    proceed: Proceed<'_>,
) -> Result<()> {
    // Tokens are spread evenly, so equal slices of them usually fit. Each decodes little more than its own pages.
    let records = || inputs.iter().map(|input| input.record);
    let first = records().map(|record| record.token_min).min().unwrap_or(u64::MAX).max(filter.tokens.start);
    let last = records().map(|record| record.token_max).max().unwrap_or(0).min(filter.tokens.end.wrapping_sub(1));
    let Some(width) = last.checked_sub(first) else { return Ok(()) };
    let bytes: u64 = records().map(|record| record.event_bytes + 64 * record.rows).sum();
    let step = (width / (bytes / bytes_max as u64 + 1)).saturating_add(1);
    let starts = std::iter::successors(Some(first), |start| start.checked_add(step).filter(|next| *next <= last));
    let mut ends: Vec<Key> = starts.map(|start| (Token(start), String::new(), i64::MIN, Seq(0))).collect();
    ends.reverse();

    while let Some(start) = ends.pop() {
        let end = ends.last();
        let tokens = TokenRange { start: start.0.0, end: end.map_or(last, |end| end.0.0).wrapping_add(1) };
        let takes = |event: &EventRow<'_>| {
            let key = (Token::of(event.player), event.player, event.time_ms, event.seq);
            let is_before = |(token, player, time_ms, seq): &Key| key < (*token, player.as_str(), *time_ms, *seq);
            !is_before(&start) && end.is_none_or(is_before)
        };
        let slice = EventFilter { tokens, ..filter.clone() };
        let fits = fill(inputs, slice, &takes, (buffer, bytes_max), &mut |_, _| Ok(false), proceed)?;
        buffer.sort();
        if fits {
            take(buffer, proceed)?;
        } else {
            // Even one player can exceed the buffer, so the slice is read again in two parts.
            let middle = &buffer.events()[buffer.events().len() / 2];
            let middle = (middle.token, buffer.text(middle.player).to_owned(), middle.time_ms, middle.seq);
            if middle == start {
                return Err(Error::row("segment", format!("event #{} is stored twice", middle.3.0)));
            }
            ends.extend([middle, start]);
        }
        buffer.clear();
    }
    Ok(())
}

/// Calls `visit` with a segment's stored events in `seqs`, including hidden ones, by (token, player, event time, seq).
pub(crate) fn sorted_events(
    file: &Arc<SegmentFile>,
    record: &record::Segment,
    seqs: RangeInclusive<u64>,
    visit: &mut dyn FnMut(Token, &EventRow<'_>) -> Result<()>,
) -> Result<()> {
    let inputs = [Input { record, open: &|_| Ok(file.clone()), hidden: None }];
    let filter = EventFilter { seqs, ..EventFilter::default() };
    let buffer = (&mut EventBuffer::default(), BUFFER_BYTES);
    in_order(&inputs, &filter, buffer, &mut |buffer, _| buffer.visit(visit), &mut |_| Ok(()))
}
