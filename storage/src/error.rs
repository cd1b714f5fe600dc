//! Storage errors, organised by what the caller does next.
//!
//! A *rejected* command is not an error. It is a [`galoo_proto::command::Outcome`], and is the same on every replica.
//! An error during apply stops the shard, and an error during a read fails only that read.

use std::path::PathBuf;

use arrow::error::ArrowError;
use parquet::errors::ParquetError;

/// A failure of the storage layer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The engine failed. The operator should check the data directory.
    #[error("storage engine: {0}")]
    Engine(String),
    /// The engine's data is corrupt. Any shard on the node may be affected.
    #[error("storage engine: {0}")]
    CorruptEngine(String),
    /// A file could not be read or written.
    #[error("failed to {action} {path}: {source}", path = path.display())]
    File {
        /// The operation that failed, such as `create`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A file is corrupt. Corrupt bytes are never returned as data.
    #[error("corrupt {subject} at offset {offset} of {path}: {reason}", path = path.display())]
    CorruptFile {
        /// The kind of file.
        subject: &'static str,
        /// The file.
        path: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// A segment file is corrupt. It is quarantined, and reads of its events return this error.
    #[error(transparent)]
    CorruptSegment(Box<crate::segment::QuarantinedSegment>),
    /// An engine row cannot be decoded.
    #[error("corrupt {subject}: {reason}")]
    CorruptRow {
        /// The kind of row.
        subject: &'static str,
        /// A description of the corruption.
        reason: String,
    },
    /// A segment's columns could not be written or read.
    #[error("segment: {0}")]
    Segment(#[source] ParquetError),
    /// An Arrow operation failed, for example because columns do not match their schema.
    #[error("columns: {0}")]
    Columns(#[source] ArrowError),
    /// A command or record has a format that is too new for this binary.
    #[error("{subject} has format version {found}; the newest supported version is {supported}: upgrade this binary")]
    NewerFormat {
        /// The kind of command or record.
        subject: &'static str,
        /// Its format version.
        found: u32,
        /// The newest supported version.
        supported: u32,
    },
    /// A record has a format that this binary no longer supports.
    #[error("{subject} has format version {found}; the oldest supported version is {supported}: import the data again")]
    OlderFormat {
        /// The kind of record.
        subject: &'static str,
        /// Its format version.
        found: u32,
        /// The oldest supported version.
        supported: u32,
    },
    /// The data directory is of the wrong kind or is in use.
    #[error("data directory {path}: {reason}", path = path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// Why it cannot be used.
        reason: String,
    },
    /// A rollup's definition is invalid.
    #[error("rollup: {0}")]
    Rollup(#[from] crate::rollup::InvalidRollup),
    /// A rollup's sum overflows its column type.
    #[error("rollup: {0}")]
    SumTooLarge(#[from] crate::rollup::aggregate::accumulator::SumTooLarge),
    /// A rollup cannot equal the raw events after a property's type has changed. The text names the property and the
    /// fix.
    #[error("{0}")]
    PropertyType(String),
    /// An expression of a rollup cannot be compiled, or has failed for an event in the cells being read.
    #[error("{message}")]
    Expression {
        /// The SQLSTATE.
        code: &'static str,
        /// The cause, the expression and the fix.
        message: String,
    },
    /// The requested range of a rollup has too many cells to hold in memory.
    #[error("the rollup's cells in this range exceed the memory limit of {bytes_max} bytes; use a shorter time range")]
    TooManyCells {
        /// The memory limit, in bytes.
        bytes_max: usize,
    },
    /// The requested `as_of` time is before the retained state history.
    #[error(
        "as_of ({} in Unix milliseconds) is too old: state history is retained from {}",
        as_of.millis(),
        oldest.millis()
    )]
    HistoryExpired {
        /// The requested time.
        as_of: galoo_proto::Hlc,
        /// The earliest readable time.
        oldest: galoo_proto::Hlc,
    },
    /// The read ran for so long that its snapshot was released. The client can retry.
    #[error("snapshot too old: the read started {} s ago; retry the read", age.as_secs())]
    SnapshotTooOld {
        /// The age of the snapshot.
        age: std::time::Duration,
    },
    /// A remote read failed because the cold store or the other node is unreachable, or that node has released the
    /// snapshot. The client can retry.
    #[error("{0}; retry the read")]
    Remote(String),
    /// A long-running operation was cancelled. It left no partial results.
    #[error("the operation was cancelled")]
    Cancelled,
    /// A leaderboard cannot be read until its background work has advanced. The client can retry.
    #[error("{0}; retry the read")]
    LeaderboardNotReady(String),
    /// The requested period of a leaderboard is no longer retained, or precedes the leaderboard.
    #[error("leaderboard {leaderboard:?} has no such period: its oldest starts at {from_ms} in Unix milliseconds")]
    PeriodNotRetained {
        /// The leaderboard's name.
        leaderboard: String,
        /// The start of the oldest readable period, in Unix milliseconds.
        from_ms: i64,
    },
    /// A cursor is invalid or belongs to another scan.
    #[error("cursor does not belong to this scan")]
    Cursor,
}

/// Shorthand for results of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn row(subject: &'static str, reason: impl ToString) -> Self {
        Self::CorruptRow { subject, reason: reason.to_string() }
    }

    /// Recovers an [`Error::Remote`] that has passed through the Parquet reader, which keeps only an error's text.
    /// Otherwise a retryable failure would be reported as data loss.
    fn remote_in(text: &str) -> Option<Self> {
        let (_, cause) = text.strip_suffix("; retry the read")?.split_once("External: ")?;
        Some(Self::Remote(cause.to_owned()))
    }
}

impl From<ParquetError> for Error {
    fn from(error: ParquetError) -> Self {
        Self::remote_in(&error.to_string()).unwrap_or(Self::Segment(error))
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Self {
        let is_from_reader = matches!(error, ArrowError::ParquetError(_) | ArrowError::ExternalError(_));
        is_from_reader.then(|| Self::remote_in(&error.to_string())).flatten().unwrap_or(Self::Columns(error))
    }
}
