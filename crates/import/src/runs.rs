//! Groups lines into runs. A run is the unit that is numbered, sent as one batch and retried.
//!
//! A run has 1,000 lines, or fewer if they would exceed 3 MiB. Run boundaries depend only on the file's content, never
//! on options, buffers or threads. A run number therefore identifies the same lines in every import of a file, and a
//! duplicate run is recognized by its number. Blank and bad lines count like any other.
//!
//! The last run may be ended only by the end of the input, and then reports [`Run::may_grow`]. If the file is appended
//! to and imported again, the same run number covers more lines or a longer last line.
//!
//! A corrupt input yields the complete runs before the corruption, then the error. The interrupted run is never
//! returned, because its number would cover different lines once the file is repaired.

use std::sync::Arc;

use bytes::Bytes;

use crate::source::{End, LINE_BYTES_MAX, LINE_HEAD_BYTES, Line, Source, SourceError};

/// Maximum number of lines in a run.
pub const RUN_LINES_MAX: usize = 1_000;

/// Maximum total length of a run's lines, excluding line terminators. A line that would exceed it starts a new run.
///
/// This is three quarters of the 4 MiB batch limit, which leaves space for the framing of 1,000 events. Only a run that
/// consists of one overlong line can exceed it, and only the start of that line is retained.
pub const RUN_BYTES_MAX: u64 = 3 << 20;

/// Every line that can be an event fits in a run.
const _: () = assert!(LINE_BYTES_MAX as u64 <= RUN_BYTES_MAX);

/// Offsets into a run's text fit in 32 bits: it holds at most the raw lines or the start of one overlong line.
const _: () = assert!(RUN_BYTES_MAX + (LINE_HEAD_BYTES as u64) < u32::MAX as u64);

/// Capacity reserved for a run's text beyond the length of the previous run.
const SLACK_BYTES: usize = 16 << 10;

/// The kind of line that a span refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpanKind {
    Text,
    Blank,
    TooLong,
    /// The span holds a reason of this length, followed by the text.
    Invalid(usize),
}

/// The position of a line in the run's text.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: u32,
    end: u32,
    kind: SpanKind,
    /// The number of the line in the input.
    number: u64,
    /// The line's original length. Blank and overlong lines are not stored in full, so this can exceed the span.
    bytes: u64,
}

/// Consecutive lines in one buffer. Clones share the buffer.
#[derive(Debug, Clone)]
pub struct Run {
    index: u64,
    bytes: u64,
    text: Bytes,
    spans: Arc<[Span]>,
    may_grow: bool,
}

impl Run {
    /// Returns the run's zero-based number within its input.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the one-based number of the run's first line.
    pub fn line_first(&self) -> u64 {
        self.spans.first().map_or(0, |span| span.number)
    }

    /// Returns the one-based number of the run's last line.
    pub fn line_last(&self) -> u64 {
        self.spans.last().map_or(0, |span| span.number)
    }

    /// Returns the number of lines, from 1 to [`RUN_LINES_MAX`].
    pub fn line_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns the total original length of the lines, excluding line terminators.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the input ended before the run was complete, so that its number may cover more text later.
    pub fn may_grow(&self) -> bool {
        self.may_grow
    }

    /// Cuts the run into runs of at most `bytes_max` bytes or one line, numbered from `index_first`. Appending lines
    /// changes only the last of them.
    pub(crate) fn split(&self, bytes_max: u64, index_first: u64) -> Vec<Run> {
        let (mut runs, mut rest) = (Vec::new(), &self.spans[..]);
        while let Some(first) = rest.first() {
            let (mut count, mut bytes) = (1, first.bytes);
            while let Some(span) = rest.get(count).filter(|span| bytes + span.bytes <= bytes_max) {
                (count, bytes) = (count + 1, bytes + span.bytes);
            }
            let spans;
            (spans, rest) = rest.split_at(count);
            let (index, may_grow) = (index_first + runs.len() as u64, self.may_grow && rest.is_empty());
            runs.push(Run { index, bytes, text: self.text.clone(), spans: spans.into(), may_grow });
        }
        runs
    }

    /// Returns the lines in order, each with its line number.
    pub fn lines(&self) -> impl ExactSizeIterator<Item = (u64, Line<'_>)> {
        self.spans.iter().map(|span| {
            let text = &self.text[span.start as usize..span.end as usize];
            let line = match span.kind {
                SpanKind::Text => Line::Text(text),
                SpanKind::Blank => Line::Blank { bytes: span.bytes },
                SpanKind::TooLong => Line::TooLong { head: text, bytes: span.bytes },
                SpanKind::Invalid(reason_bytes) => {
                    let (reason, text) = text.split_at(reason_bytes);
                    Line::Invalid { text, reason: std::str::from_utf8(reason).unwrap_or_default() }
                }
            };
            (span.number, line)
        })
    }
}

/// Accumulates the lines of a run.
#[derive(Debug, Default)]
struct RunBuilder {
    text: Vec<u8>,
    spans: Vec<Span>,
    bytes: u64,
}

impl RunBuilder {
    /// Creates an empty builder with capacity for `text_bytes` of text.
    fn with_capacity_hint(text_bytes: usize) -> RunBuilder {
        RunBuilder { text: Vec::with_capacity(text_bytes), spans: Vec::with_capacity(RUN_LINES_MAX), bytes: 0 }
    }

    /// Returns whether a line of length `bytes` fits in this run.
    fn fits(&self, bytes: u64) -> bool {
        self.spans.is_empty() || (self.spans.len() < RUN_LINES_MAX && self.bytes + bytes <= RUN_BYTES_MAX)
    }

    fn push(&mut self, number: u64, line: Line<'_>) {
        let start = self.text.len() as u32;
        let (kind, stored): (SpanKind, &[u8]) = match line {
            Line::Text(text) => (SpanKind::Text, text),
            Line::Blank { .. } => (SpanKind::Blank, &[]),
            Line::TooLong { head, .. } => (SpanKind::TooLong, head),
            Line::Invalid { text, reason } => {
                self.text.extend_from_slice(reason.as_bytes());
                (SpanKind::Invalid(reason.len()), text)
            }
        };
        self.text.extend_from_slice(stored);
        self.bytes += line.bytes();
        self.spans.push(Span { start, end: self.text.len() as u32, kind, number, bytes: line.bytes() });
    }
}

/// The records of an input in any format, each as a line of JSON.
pub(crate) trait Records: Send {
    /// Returns the next record with the number of the line on which it starts, or `None` at the end of the input.
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError>;

    /// Returns whether the input ended within the last record, so that appending to it may change that record.
    fn is_torn(&self) -> bool {
        false
    }

    /// Returns warnings about the records read so far, except those about the columns in `mapped`.
    fn warnings(&self, _mapped: &[&str]) -> Vec<String> {
        Vec::new()
    }

    /// Returns the names of the fields that came only from the input's directories in the records read so far.
    fn partition_columns(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Records for Source {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        let number = self.line_last() + 1;
        Ok(self.next_line()?.map(|line| (number, line)))
    }

    fn is_torn(&self) -> bool {
        self.ended() == End::InsideLine
    }
}

/// Reads a source run by run.
pub struct RunReader {
    source: Box<dyn Records>,
    growing: RunBuilder,
    index_next: u64,
    has_failed: bool,
}

impl RunReader {
    /// Creates a reader. Panics if a line has already been read from `source`.
    pub fn new(source: Source) -> RunReader {
        assert!(source.line_last() == 0, "source must be unread, but is at line {}", source.line_last());
        RunReader::of_records(Box::new(source))
    }

    pub(crate) fn of_records(source: Box<dyn Records>) -> RunReader {
        RunReader { source, growing: RunBuilder::with_capacity_hint(SLACK_BYTES), index_next: 0, has_failed: false }
    }

    /// Returns warnings about the conversion of the lines read so far, except those about the columns in `mapped`.
    pub fn warnings(&self, mapped: &[&str]) -> Vec<String> {
        self.source.warnings(mapped)
    }

    pub(crate) fn partition_columns(&self) -> Vec<String> {
        self.source.partition_columns()
    }

    /// Returns the next run, or `None` at the end of the input and after an error.
    ///
    /// # Errors
    /// The error of [`Source::next_line`], returned once, after all complete runs that precede it.
    pub fn next_run(&mut self) -> Result<Option<Run>, SourceError> {
        if self.has_failed {
            return Ok(None);
        }
        loop {
            let Some((number, line)) = self.source.next_record().inspect_err(|_| self.has_failed = true)? else {
                return Ok(self.last_run());
            };

            // The line starts the next run, whose buffer is sized after the run that just ended.
            if !self.growing.fits(line.bytes()) {
                let capacity = self.growing.text.len() + SLACK_BYTES;
                let full = std::mem::replace(&mut self.growing, RunBuilder::with_capacity_hint(capacity));
                self.growing.push(number, line);
                return Ok(Some(self.emit_run(full)));
            }

            self.growing.push(number, line);

            // A run whose last record is torn stays open, because appending to the input may change that record.
            if self.growing.spans.len() == RUN_LINES_MAX && !self.source.is_torn() {
                let capacity = self.growing.text.len() + SLACK_BYTES;
                let full = std::mem::replace(&mut self.growing, RunBuilder::with_capacity_hint(capacity));
                return Ok(Some(self.emit_run(full)));
            }
        }
    }

    /// Returns the lines left at the end of the input as a run that may grow.
    fn last_run(&mut self) -> Option<Run> {
        let last = std::mem::take(&mut self.growing);
        if last.spans.is_empty() {
            return None;
        }
        Some(Run { may_grow: true, ..self.emit_run(last) })
    }

    /// Finishes a run and assigns its number.
    fn emit_run(&mut self, run: RunBuilder) -> Run {
        let index = self.index_next;
        self.index_next += 1;
        let (text, spans) = (Bytes::from(run.text), run.spans.into());
        Run { index, bytes: run.bytes, text, spans, may_grow: false }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;

    fn reader(content: Vec<u8>) -> RunReader {
        RunReader::new(Source::from_reader("e", Box::new(Cursor::new(content)), None, None).unwrap())
    }

    fn runs(content: Vec<u8>) -> Vec<Run> {
        let mut reader = reader(content);
        std::iter::from_fn(|| reader.next_run().unwrap()).collect()
    }

    /// Returns (index, first line, lines, bytes, may grow) for each run.
    fn shape(runs: &[Run]) -> Vec<(u64, u64, usize, u64, bool)> {
        runs.iter().map(|run| (run.index(), run.line_first(), run.line_count(), run.bytes(), run.may_grow())).collect()
    }

    #[test]
    fn a_run_is_a_thousand_lines_and_only_the_end_of_the_input_leaves_one_open() {
        assert_eq!(shape(&runs(vec![])), []);
        assert_eq!(shape(&runs(b"a\n".repeat(999))), [(0, 1, 999, 999, true)]);
        assert_eq!(shape(&runs(b"a\n".repeat(1000))), [(0, 1, 1000, 1000, false)]);
        assert_eq!(shape(&runs(b"a\n".repeat(1001))), [(0, 1, 1000, 1000, false), (1, 1001, 1, 1, true)]);
        let open = [&b"a\n".repeat(999)[..], b"last"].concat();
        assert_eq!(shape(&runs(open)), [(0, 1, 1000, 1003, true)], "the last line may become longer");
        let blank = b"\n \r\n".repeat(1000);
        assert_eq!(shape(&runs(blank)), [(0, 1, 1000, 500, false), (1, 1001, 1000, 500, false)]);
    }

    #[test]
    fn a_run_ends_before_it_exceeds_the_byte_limit() {
        let line = |length: usize| [&vec![b'x'; length][..], b"\n"].concat();
        let half = (RUN_BYTES_MAX / 4) as usize;
        let exact = line(half).repeat(4);
        assert_eq!(shape(&runs(exact.clone())), [(0, 1, 4, RUN_BYTES_MAX, true)], "a blank line would still fit");
        assert_eq!(
            shape(&runs([exact.clone(), b"\n\ny\n".to_vec()].concat())),
            [(0, 1, 6, RUN_BYTES_MAX, false), (1, 7, 1, 1, true)]
        );
        let long = LINE_BYTES_MAX + 1;
        let found = runs([b"a\n".to_vec(), line(long), line(5 << 20), b"b\n".to_vec()].concat());
        assert_eq!(shape(&found), [(0, 1, 2, 1 + long as u64, false), (1, 3, 1, 5 << 20, false), (2, 4, 1, 1, true)]);
        let head = vec![b'x'; LINE_HEAD_BYTES];
        let lines: Vec<_> = found[1].lines().collect();
        assert_eq!(lines, [(3, Line::TooLong { head: &head, bytes: 5 << 20 })]);
    }

    #[test]
    fn a_run_interrupted_by_corruption_is_not_returned() {
        let content: Vec<u8> = (0..50_000)
            .flat_map(|n: u32| format!("{{\"n\":{}}}\n", n.wrapping_mul(2_654_435_761)).into_bytes())
            .collect();
        let complete = runs(content.clone());
        let packed = zstd::encode_all(&content[..], 1).unwrap();
        let mut reader = reader(packed[..packed.len() * 2 / 3].to_vec());
        let mut given = Vec::new();
        let error = loop {
            match reader.next_run() {
                Ok(run) => given.push(run.expect("an error comes before the end")),
                Err(error) => break error,
            }
        };
        let SourceError::Corrupt { line_last, .. } = error else { panic!("{error}") };
        assert!(given.len() > 5 && given.len() as u64 == line_last / 1000, "{} runs, {line_last} lines", given.len());
        assert_eq!(shape(&given), shape(&complete)[..given.len()]);
        assert!(reader.next_run().unwrap().is_none());
    }

    #[test]
    #[ignore = "full tier: real data set"]
    fn the_sc2_file_splits_into_the_expected_runs() {
        let Some(path) = crate::shared_data("sc2.ndjson.zst") else { return };
        let mut reader = RunReader::new(Source::open(&path, None).unwrap());
        let (mut runs, mut lines) = (0, 0);
        while let Some(run) = reader.next_run().unwrap() {
            assert_eq!((run.index(), run.line_first()), (runs, lines + 1));
            runs += 1;
            lines += run.line_count() as u64;
            assert_eq!(run.may_grow(), run.line_count() < RUN_LINES_MAX);
        }
        assert_eq!((runs, lines), (1_987, 1_986_794));
    }

    proptest! {
        #[test]
        fn appending_to_a_file_changes_only_its_open_run(
            lines in proptest::collection::vec(prop_oneof![8 => 0_usize..30, 1 => Just(400_000)], 1..2500),
            fraction in 0.0_f64..1.0,
        ) {
            let mut content: Vec<u8> = Vec::new();
            for (index, length) in lines.iter().take(2500).enumerate() {
                // A few huge lines are enough to reach the byte limit.
                let length = if index % 50 == 0 { *length } else { *length % 30 };
                content.extend(std::iter::repeat_n(b'a' + (index % 26) as u8, length));
                content.push(b'\n');
            }
            let prefix_len = (content.len() as f64 * fraction) as usize;
            let (complete, early) = (runs(content.clone()), runs(content[..prefix_len].to_vec()));
            for (early, late) in early.iter().zip(&complete) {
                prop_assert_eq!(early.line_first(), late.line_first());
                if !early.may_grow() {
                    prop_assert!(early.lines().eq(late.lines()));
                }
            }
            prop_assert!(early.iter().rev().skip(1).all(|run| !run.may_grow()));
            let total: u64 = complete.iter().map(Run::bytes).sum();
            prop_assert_eq!(total, (content.len() - lines.len()) as u64);
        }
    }
}
