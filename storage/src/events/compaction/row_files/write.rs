//! Writes a row file from chunks, from a segment or from other row files.

use std::{ops::RangeInclusive, sync::Arc};

use galoo_proto::{ChunkId, Seq, Token, record};

use super::RowTask;
use crate::{
    Error, Result,
    chunk::{EventRow, Run, missing},
    engine::{Direction, Family},
    erasure::Erasures,
    key,
    row_file::{Draft, FileScan, RowFile, RowWriter, Visibility},
    scan::Step,
    segment::{has_file, sorted_events},
    view::{Source, View},
};

/// A file that is built from chunks ends after this many bytes of events, because they are sorted in memory.
const BUILD_BYTES_MAX: usize = 16 << 20;
/// The bytes of events between two calls of the throttle.
const STEP_BYTES: usize = 1 << 20;

/// Passes the visible events to a file.
struct Sink<'t> {
    writer: RowWriter,
    visibility: Visibility,
    hidden: Arc<Erasures>,
    throttle: &'t mut dyn FnMut(usize) -> Step,
    /// The bytes of events since the last call of the throttle.
    bytes: usize,
}

impl Sink<'_> {
    fn push(&mut self, token: Token, event: &EventRow<'_>) -> Result<()> {
        if event.time_ms >= self.visibility.from_ms
            && self.visibility.tokens.contains(token)
            && !self.hidden.hide(event.player, event.seq, event.time_ms)
        {
            self.writer.push(token, event)?;
        }
        self.bytes += event.bytes();
        if self.bytes >= STEP_BYTES { self.end_step() } else { Ok(()) }
    }

    fn end_step(&mut self) -> Result<()> {
        if (self.throttle)(std::mem::take(&mut self.bytes)) == Step::Cancel { Err(Error::Cancelled) } else { Ok(()) }
    }
}

impl RowTask {
    /// Writes the file with the events that `view` sees. Reads use it once it is [installed](Draft::install).
    ///
    /// Returns `None` if the task has become obsolete. A build from chunks may cover only the start of its range.
    ///
    /// # Errors
    /// [`Error::Cancelled`] if `throttle` cancels. It is called with the size of the events since its last call.
    pub fn run(&self, view: View, throttle: &mut dyn FnMut(usize) -> Step) -> Result<Option<Draft>> {
        let (mut seqs, inputs) = match self {
            Self::Build(seqs) => (seqs.clone(), [].as_slice()),
            Self::Merge(inputs) => {
                let Some((first, last)) = inputs.first().zip(inputs.last()) else { return Ok(None) };
                (*first.seqs().start()..=*last.seqs().end(), inputs.as_slice())
            }
        };
        let visibility = view.visibility();
        let hidden = view.erasures()?;
        let keyspace = view.keyspace();
        let rows = view.files().rows().clone();
        let Some((draft, writer)) = rows.begin(keyspace, seqs.clone(), inputs, visibility)? else { return Ok(None) };
        let mut sink = Sink { writer, visibility, hidden, throttle, bytes: 0 };

        if inputs.is_empty() {
            let sources = view.sources_after(Seq(seqs.start() - 1))?;
            let last_seq = match sources.first() {
                Some(Source::Segment(segment)) => copy_segment(&view, segment, &seqs, &mut sink)?,
                _ => sort_chunks(&view, &sources, &seqs, &mut sink)?,
            };
            seqs = *seqs.start()..=last_seq;
        } else {
            // A merge can take long and needs no snapshot, which would pin the engine's files.
            drop(view);
            merge(inputs, &mut sink, |file, failure| rows.report(keyspace, file, failure))?;
        }
        sink.end_step()?;
        Ok(Some(draft.with_file(sink.writer.finish(seqs)?)))
    }
}

/// Writes the events of `seqs` that are in the leading chunks of `sources`. Returns the last sequence number written.
fn sort_chunks(view: &View, sources: &[Source], seqs: &RangeInclusive<u64>, sink: &mut Sink<'_>) -> Result<u64> {
    // Copy the runs out of the engine first, because the decoded events borrow from them. A file starts and ends at
    // the boundary of a run, because views do.
    let mut runs = Vec::new();
    let mut bytes = Vec::new();
    'chunks: for source in sources {
        let Source::Chunk(chunk) = source else { break };
        let range = key::runs(view.keyspace(), ChunkId(chunk.id), Seq(chunk.first_seq.max(*seqs.start())));
        let mut rows = view.reader().rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            let first = Run::of(key, value)?.next_seq();
            if first.0 > *seqs.end() || bytes.len() >= BUILD_BYTES_MAX {
                break 'chunks;
            }
            runs.push((first, bytes.len()..bytes.len() + value.len()));
            bytes.extend_from_slice(value);
        }
    }

    let mut events = Vec::new();
    for (first, range) in runs {
        let next = Seq(seqs.start() + events.len() as u64);
        if first != next {
            return Err(missing(next));
        }
        for event in Run::starting_at(first, &bytes[range])? {
            events.push(event?);
        }
    }
    let last_seq = events.last().ok_or_else(|| missing(Seq(*seqs.start())))?.seq.0;
    if last_seq > *seqs.end() {
        return Err(Error::row("chunk", format!("no run ends at event #{}, before the next row file", seqs.end())));
    }
    in_order(&events, Token::of, |token, event| sink.push(token, event))?;
    Ok(last_seq)
}

/// Writes a segment's events in `seqs`. Returns the last sequence number covered.
fn copy_segment(
    view: &View,
    segment: &record::Segment,
    seqs: &RangeInclusive<u64>,
    sink: &mut Sink<'_>,
) -> Result<u64> {
    if has_file(segment) {
        sorted_events(&view.file(segment)?, segment, seqs.clone(), &mut |token, event| sink.push(token, event))?;
    }
    Ok(segment.last_seq.min(*seqs.end()))
}

/// Writes the events of `inputs` in file order. Passes an input that cannot be read to `report`.
fn merge(inputs: &[Arc<RowFile>], sink: &mut Sink<'_>, report: impl Fn(&Arc<RowFile>, &Error)) -> Result<()> {
    let mut scans = Vec::new();
    for file in inputs.iter().filter(|file| file.times().is_some_and(|(_, last)| last >= sink.visibility.from_ms)) {
        let scan = FileScan::open(file).inspect_err(|failure| report(file, failure))?;
        scans.extend(scan.map(|scan| (file, scan)));
    }

    // A merge has few inputs, so a linear search beats a heap.
    while let Some(next) =
        (0..scans.len()).reduce(|min, other| if scans[other].1.precedes(&scans[min].1) { other } else { min })
    {
        let (file, scan) = &mut scans[next];
        sink.push(scan.token(), &scan.event().inspect_err(|failure| report(file, failure))?)?;
        if !scan.advance().inspect_err(|failure| report(file, failure))? {
            scans.swap_remove(next);
        }
    }
    Ok(())
}

/// Passes `events`, which are in sequence order, to `take` in file order: (token, player, event time, seq).
///
/// Event strings are scattered in memory, so the main sort does not read them. It compares player ids only in the rare
/// case that several players share a token.
fn in_order<'e>(
    events: &[EventRow<'e>],
    token: impl Fn(&str) -> Token,
    mut take: impl FnMut(Token, &EventRow<'e>) -> Result<()>,
) -> Result<()> {
    let order = |(position, event): (usize, &EventRow<'_>)| (token(event.player), event.time_ms, position);
    let mut order: Vec<_> = events.iter().enumerate().map(order).collect();
    order.sort_unstable();

    let player = |position: usize| events[position].player;
    for same_token in order.chunk_by_mut(|(left, ..), (right, ..)| left == right) {
        let (token, _, first) = same_token[0];
        if same_token.iter().any(|(.., position)| player(*position) != player(first)) {
            same_token.sort_unstable_by_key(|(_, time_ms, position)| (player(*position), *time_ms, *position));
        }
        same_token.iter().try_for_each(|(.., position)| take(token, &events[*position]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use galoo_proto::Hlc;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Players that share a token are adjacent, and each player's events are ordered by time.
        #[test]
        fn events_are_sorted_into_file_order(events in prop::collection::vec((0u8..6, 0i64..4), 0..40)) {
            let names: Vec<_> = events.iter().map(|(player, _)| format!("p{player}")).collect();
            let rows: Vec<_> = (1..).zip(&names).zip(&events).map(|((seq, player), (_, time_ms))| EventRow {
                player, time_ms: *time_ms, seq: Seq(seq), ingest: Hlc(0), event_type: "t", properties: "",
            }).collect();
            let token = |player: &str| Token(u64::from(player.as_bytes()[1] % 2));
            let mut found = Vec::new();
            in_order(&rows, token, |token, row| {
                found.push((token, *row));
                Ok(())
            }).expect("takes all");
            let mut expected: Vec<_> = rows.iter().map(|row| (token(row.player), *row)).collect();
            expected.sort_by_key(|(token, row)| (*token, row.player, row.time_ms, row.seq));
            prop_assert_eq!(found, expected);
        }
    }
}
