//! Reads lines from a file or pipe as slices of one buffer, without allocating per line. It does not parse JSON.
//!
//! A line ends with LF, CRLF or the end of the input. A leading UTF-8 byte order mark is dropped. Lines are numbered
//! from 1, including blank ones. A line longer than [`LINE_BYTES_MAX`] is skipped in bounded memory and returned as its
//! length and its first [`LINE_HEAD_BYTES`] bytes.
//!
//! Invariants:
//!
//! - Complete lines before a corruption are returned before the error. The torn line never is. The error names the
//!   input, the last complete line and the decompressor's error.
//! - The same decompressed content yields the same lines, regardless of compression and read sizes.
//! - Memory is bounded by the first MiB (retained for [`crate::identity`]), the decompressor, and a buffer of a few
//!   hundred KiB that grows to 1.6 MiB for the longest lines.
//!
//! Some corruption shows only in a trailing checksum, so a compressed file is decoded in full (see `verify`) before its
//! first line is returned, and lines that detected corruption may affect are never returned. A file that is identified
//! by its first MiB and is corrupt within it yields no lines, because its identity is unreliable. A pipe cannot be read
//! twice, so the lines returned before its corruption is detected may be wrong.

use std::{
    fs::File,
    io::{self, Read, Seek},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use memchr::memchr;

use crate::{
    compression::{Compression, Decoded, Meter},
    identity::{Identity, PREFIX_BYTES_MAX, base_name},
    verify::{Corruption, find_corruption},
};

/// Maximum line length. A longer line is skipped, counted and reported as a bad line.
///
/// An event has at most 1 MiB. The extra 64 KiB allow for whitespace and escapes that mapping removes.
pub const LINE_BYTES_MAX: usize = (1 << 20) + (64 << 10);

/// Number of leading bytes of an overlong line that are retained for reporting.
pub const LINE_HEAD_BYTES: usize = 64 << 10;

/// Maximum length of a `--source` name. Empty names are rejected too.
pub const SOURCE_NAME_BYTES_MAX: usize = 256;

/// Number of bytes requested from the decompressor at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The head of an overlong line is already in the buffer when the line is found to be too long.
const _: () = assert!(LINE_HEAD_BYTES < LINE_BYTES_MAX);

/// The byte order mark that some editors put before UTF-8 text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// An error opening or reading an input.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The file cannot be opened. Check the path and the permissions.
    #[error("cannot open {}: {source}", path.display())]
    Open {
        /// The path as specified.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Standard input has no identity to resume under. Specify `--source`.
    #[error("importing from standard input requires --source NAME, so that the import can be resumed")]
    StdinNeedsName,
    /// The `--source` name is empty or too long.
    #[error("source name has {bytes} bytes, it must have 1 to {max}")]
    SourceName {
        /// The name's length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// Reading the file or pipe failed. A retry may succeed.
    #[error("cannot read {name} after line {line_last}: {source}")]
    Read {
        /// The input's name.
        name: String,
        /// Number of the last complete line, or 0 if there is none.
        line_last: u64,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The compressed content is truncated or corrupt. Obtain an intact copy of the file.
    #[error("{name} is corrupt after line {line_last}: {compression} error: {source}")]
    Corrupt {
        /// The input's name.
        name: String,
        /// The compression format.
        compression: Compression,
        /// Number of the last complete line, or 0 if there is none.
        line_last: u64,
        /// The decompressor's error.
        source: io::Error,
    },
    /// The compressed content is corrupt within the prefix that identifies the file, so no line is imported. Obtain an
    /// intact copy, or specify `--source` to import the lines before the corruption.
    #[error(
        "{name} is corrupt: only {sure_bytes} of the first {} bytes, which identify the file, are intact, so nothing \
         was imported: {compression} error: {source}",
        PREFIX_BYTES_MAX
    )]
    CorruptPrefix {
        /// The file's name.
        name: String,
        /// The compression format.
        compression: Compression,
        /// Number of intact decompressed bytes before the corruption.
        sure_bytes: u64,
        /// The decompressor's error.
        source: io::Error,
    },
    /// The content is not in a supported format, or its structure is broken. Convert or repair the file.
    #[error("cannot import {name}: {problem}")]
    Format {
        /// The input's name.
        name: String,
        /// The cause and the fix.
        problem: String,
    },
}

/// One line, without its terminator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line<'a> {
    /// A non-blank line of at most [`LINE_BYTES_MAX`] bytes.
    Text(&'a [u8]),
    /// A line that contains only whitespace. It is neither an event nor an error.
    Blank {
        /// The line's length in bytes.
        bytes: u64,
    },
    /// A bad line that is longer than [`LINE_BYTES_MAX`].
    TooLong {
        /// The first [`LINE_HEAD_BYTES`] bytes.
        head: &'a [u8],
        /// The line's full length in bytes.
        bytes: u64,
    },
    /// A record of another format than NDJSON that cannot be converted to a JSON object.
    Invalid {
        /// The record's text, at most [`LINE_HEAD_BYTES`] bytes.
        text: &'a [u8],
        /// Why the record is invalid.
        reason: &'a str,
    },
}

impl Line<'_> {
    /// Returns the line's original length, without its terminator.
    pub fn bytes(&self) -> u64 {
        match self {
            Line::Text(text) | Line::Invalid { text, .. } => text.len() as u64,
            Line::Blank { bytes } | Line::TooLong { bytes, .. } => *bytes,
        }
    }
}

/// An input that is read line by line.
pub struct Source {
    name: String,
    source_name: Option<String>,
    identity: Identity,
    total_bytes: Option<u64>,
    decoded: Decoded,
    prefix: Bytes,
    /// Number of prefix bytes already copied to the buffer.
    prefix_taken: usize,
    /// An error from reading the prefix, deferred until the lines before it have been returned.
    failure: Option<io::Error>,
    buffer: Vec<u8>,
    /// The range of the buffer that has been filled but not yet returned.
    unread: Range<usize>,
    /// The first bytes of an overlong line.
    long_head: Vec<u8>,
    line_bytes_max: usize,
    line_last: u64,
    ended: End,
}

/// Whether the input has ended, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The end has not been reached yet.
    NotYet,
    /// The input ended after a line terminator, or is empty.
    AfterLineEnd,
    /// The input ended within a line, so appending to it may lengthen that line.
    InsideLine,
    /// Reading stopped with an error.
    Failed,
}

impl Source {
    /// Opens the file at `path`, or standard input if it is `-`, and reads its first MiB. A compressed file is first
    /// decoded in full to check for corruption.
    ///
    /// # Errors
    /// [`SourceError::Open`], [`SourceError::StdinNeedsName`], [`SourceError::SourceName`],
    /// [`SourceError::CorruptPrefix`], or [`SourceError::Read`] if the file cannot be read. Other corruption is
    /// reported later, after the lines that precede it.
    pub fn open(path: &Path, source_name: Option<&str>) -> Result<Source, SourceError> {
        if path.as_os_str() == "-" {
            if source_name.is_none() {
                return Err(SourceError::StdinNeedsName);
            }
            return Source::from_reader("standard input", Box::new(io::stdin()), None, source_name);
        }
        let open = |source| SourceError::Open { path: path.to_owned(), source };
        let mut file = File::open(path).map_err(open)?;
        let metadata = file.metadata().map_err(open)?;
        let name = base_name(path);
        if !metadata.is_file() {
            return Source::from_reader(&name, Box::new(file), None, source_name);
        }
        let read = |source| SourceError::Read { name: name.clone(), line_last: 0, source };
        let corruption = find_corruption(&mut file).map_err(read)?;
        file.rewind().map_err(read)?;
        Source::before(corruption, &name, Box::new(file), Some(metadata.len()), source_name)
    }

    /// Creates a source that reads from `input`. `name` is used in errors and in the identity.
    ///
    /// # Errors
    /// As for [`Source::open`], except that all corruption is reported later, while reading lines.
    pub fn from_reader(
        name: &str,
        input: Box<dyn Read + Send>,
        total_bytes: Option<u64>,
        source_name: Option<&str>,
    ) -> Result<Source, SourceError> {
        Source::before(None, name, input, total_bytes, source_name)
    }

    /// Creates a source that stops before `corruption`, if any.
    fn before(
        corruption: Option<Corruption>,
        name: &str,
        input: Box<dyn Read + Send>,
        total_bytes: Option<u64>,
        source_name: Option<&str>,
    ) -> Result<Source, SourceError> {
        if let Some(given) = source_name
            && !(1..=SOURCE_NAME_BYTES_MAX).contains(&given.len())
        {
            return Err(SourceError::SourceName { bytes: given.len(), max: SOURCE_NAME_BYTES_MAX });
        }

        let mut decoded =
            Decoded::new(input).map_err(|source| SourceError::Read { name: name.to_owned(), line_last: 0, source })?;
        if let Some(corruption) = corruption {
            // Without `--source`, the prefix identifies the input. If it is corrupt, the repaired file would have
            // another identity and its events could be stored twice.
            if source_name.is_none() && corruption.sure_bytes < PREFIX_BYTES_MAX as u64 {
                let name = name.to_owned();
                let compression = decoded.compression;
                let Corruption { sure_bytes, error } = corruption;
                return Err(SourceError::CorruptPrefix { name, compression, sure_bytes, source: error });
            }
            decoded.end_before(corruption);
        }

        let (prefix, failure) = read_prefix(&mut decoded);
        Ok(Source {
            name: name.to_owned(),
            source_name: source_name.map(str::to_owned),
            identity: Identity::of(name, &prefix),
            total_bytes,
            decoded,
            prefix_taken: if prefix.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 },
            prefix: Bytes::from(prefix),
            failure,
            buffer: Vec::new(),
            unread: 0..0,
            long_head: Vec::new(),
            line_bytes_max: LINE_BYTES_MAX,
            line_last: 0,
            ended: End::NotYet,
        })
    }

    /// Allows lines of up to `line_bytes_max` bytes instead of [`LINE_BYTES_MAX`].
    pub(crate) fn with_line_bytes_max(self, line_bytes_max: usize) -> Source {
        Source { line_bytes_max, ..self }
    }

    /// Returns the input's base name, or `standard input`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the input's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the progress key to use if no earlier key matches: the `--source` name, or else the identity.
    pub fn source_key(&self) -> String {
        match &self.source_name {
            Some(name) => format!("source:{name}"),
            None => self.identity.source_key(),
        }
    }

    /// Returns the first MiB of the decompressed input, or all of it, for comparison with earlier keys.
    pub fn prefix(&self) -> Bytes {
        self.prefix.clone()
    }

    /// Returns the input's compression.
    pub fn compression(&self) -> Compression {
        self.decoded.compression
    }

    /// Returns the counter of raw bytes read, for a progress bar.
    pub fn meter(&self) -> Arc<Meter> {
        Arc::clone(&self.decoded.meter)
    }

    /// Returns the size of the file on disk, or `None` for a pipe.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// Returns the number of the last line returned, or 0 before the first.
    pub fn line_last(&self) -> u64 {
        self.line_last
    }

    /// Whether the input has ended, and how.
    pub fn ended(&self) -> End {
        self.ended
    }

    /// Returns the next line, or `None` at the end of the input and after an error.
    ///
    /// # Errors
    /// [`SourceError::Read`] or [`SourceError::Corrupt`], returned once, after all complete lines that precede it.
    pub fn next_line(&mut self) -> Result<Option<Line<'_>>, SourceError> {
        if self.ended != End::NotYet {
            return Ok(None);
        }
        // The first `searched` unread bytes contain no LF.
        let mut searched = 0;
        loop {
            let unread = &self.buffer[self.unread.clone()];
            if let Some(offset) = memchr(b'\n', &unread[searched..]) {
                let line = self.unread.start..self.unread.start + searched + offset;
                self.unread.start = line.end + 1;
                self.line_last += 1;
                return Ok(Some(classify(&self.buffer[line], self.line_bytes_max)));
            }
            searched = unread.len();
            // Allow one extra byte, which may be the CR of a CRLF.
            if searched > self.line_bytes_max + 1 {
                return self.skip_long_line().map(Some);
            }
            if !self.fill()? {
                return Ok(self.last_line());
            }
        }
    }

    /// Returns the unterminated last line, if there is one.
    fn last_line(&mut self) -> Option<Line<'_>> {
        let line = self.unread.clone();
        self.unread.start = line.end;
        if line.is_empty() {
            self.ended = End::AfterLineEnd;
            return None;
        }
        self.ended = End::InsideLine;
        self.line_last += 1;
        Some(classify(&self.buffer[line], self.line_bytes_max))
    }

    /// Skips the rest of a line that already exceeds the limit, and retains its head.
    fn skip_long_line(&mut self) -> Result<Line<'_>, SourceError> {
        self.long_head.clear();
        let head = self.unread.start..self.unread.start + LINE_HEAD_BYTES;
        self.long_head.extend_from_slice(&self.buffer[head]);
        let mut bytes = 0_u64;
        let mut last = 0;
        loop {
            let unread = &self.buffer[self.unread.clone()];
            let end = memchr(b'\n', unread);
            let passed = end.unwrap_or(unread.len());
            bytes += passed as u64;
            if let Some(byte) = unread[..passed].last() {
                last = *byte;
            }
            self.unread.start += passed + usize::from(end.is_some());
            if end.is_some() {
                break;
            }
            if !self.fill()? {
                self.ended = End::InsideLine;
                break;
            }
        }
        self.line_last += 1;
        bytes -= u64::from(last == b'\r');
        Ok(Line::TooLong { head: &self.long_head, bytes })
    }

    /// Appends text to the unread part of the buffer, which may move. Returns `false` at the end of the input.
    fn fill(&mut self) -> Result<bool, SourceError> {
        // The unread part is at most one partial line, so moving it is cheap.
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let target = self.unread.end..self.unread.end + CHUNK_BYTES;
        if self.buffer.len() < target.end {
            self.buffer.resize(target.end, 0);
        }
        let target = &mut self.buffer[target];
        let prefix = &self.prefix[self.prefix_taken..];
        let count = if !prefix.is_empty() {
            let count = prefix.len().min(target.len());
            target[..count].copy_from_slice(&prefix[..count]);
            self.prefix_taken += count;
            count
        } else {
            let read = match self.failure.take() {
                Some(error) => Err(error),
                None => self.decoded.read(target),
            };
            read.map_err(|error| self.fail(error))?
        };
        self.unread.end += count;
        Ok(count > 0)
    }

    /// Ends the input and classifies the error as an I/O failure or as corruption.
    fn fail(&mut self, source: io::Error) -> SourceError {
        self.ended = End::Failed;
        let (name, line_last, compression) = (self.name.clone(), self.line_last, self.decoded.compression);
        if compression == Compression::Plain || self.decoded.meter.failed() {
            SourceError::Read { name, line_last, source }
        } else {
            SourceError::Corrupt { name, compression, line_last, source }
        }
    }
}

/// Reads the decompressed bytes after any UTF-8 byte order mark, instead of lines.
impl Read for Source {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        let count = (&self.prefix[self.prefix_taken..]).read(target)?;
        self.prefix_taken += count;
        if count > 0 || target.is_empty() {
            return Ok(count);
        }
        self.failure.take().map_or_else(|| self.decoded.read(target), Err).map_err(|error| match self.fail(error) {
            SourceError::Corrupt { compression, source, .. } => {
                io::Error::other(format!("the file is corrupt: {compression} error: {source}"))
            }
            SourceError::Read { source, .. } => source,
            other => io::Error::other(other),
        })
    }
}

/// Reads the first MiB of text, stopping early at the end of the input or at an error.
fn read_prefix(decoded: &mut Decoded) -> (Vec<u8>, Option<io::Error>) {
    let mut prefix = vec![0; PREFIX_BYTES_MAX];
    let mut length = 0;
    let mut failure = None;
    while length < PREFIX_BYTES_MAX {
        match decoded.read(&mut prefix[length..]) {
            Ok(0) => break,
            Ok(count) => length += count,
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    prefix.truncate(length);
    prefix.shrink_to_fit();
    (prefix, failure)
}

/// Classifies a line, given without its LF.
fn classify(line: &[u8], bytes_max: usize) -> Line<'_> {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let bytes = line.len() as u64;
    if line.len() > bytes_max {
        Line::TooLong { head: &line[..LINE_HEAD_BYTES], bytes }
    } else if line.iter().all(|byte| matches!(byte, b' ' | b'\t' | b'\r')) {
        Line::Blank { bytes }
    } else {
        Line::Text(line)
    }
}

#[cfg(test)]
#[path = "source_tests.rs"]
mod tests;
