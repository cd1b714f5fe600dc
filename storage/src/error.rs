//! What can go wrong in storage, by what the caller does next.
//!
//! A *rejected* command is no error: it is an [`galoo_proto::command::Outcome`], equal on every replica. Whatever is
//! here stops the shard (in apply) or fails the one read that met it.

use std::path::PathBuf;

/// A failure of the store below a shard.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The engine failed; the data folder wants a look.
    #[error("storage engine: {0}")]
    Engine(String),
    /// What the engine stores is damaged: all shards of the node may be.
    #[error("storage engine: {0}")]
    CorruptEngine(String),
    /// A file could not be read or written.
    #[error("failed to {action} {path}: {source}", path = path.display())]
    File {
        /// What was tried, such as `create`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// Bytes on disk are not what was written. They are never returned as data.
    #[error("corrupt {what} at offset {offset} of {path}: {reason}", path = path.display())]
    CorruptFile {
        /// The kind of file.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Where in it, in bytes.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The same of a segment: it is not read any more, and whoever asks for its events is told so.
    #[error(transparent)]
    CorruptSegment(Box<crate::segment::QuarantinedSegment>),
    /// A row of the engine does not decode.
    #[error("corrupt {what}: {reason}")]
    CorruptRow {
        /// The kind of row.
        what: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// A segment's columns could not be written or read.
    #[error("segment: {0}")]
    Segment(#[from] parquet::errors::ParquetError),
    /// Columns do not fit together.
    #[error("columns: {0}")]
    Columns(#[from] arrow::error::ArrowError),
    /// A command or record is of a format that this version does not know.
    #[error("{what} has format version {found}; the newest supported version is {known}: upgrade this binary")]
    NewerFormat {
        /// What was read.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The newest known version.
        known: u32,
    },
    /// A record is of a format that this version reads no more.
    #[error("{what} has format version {found}; the oldest supported version is {known}: import the data again")]
    OlderFormat {
        /// What was read.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The oldest version that is read.
        known: u32,
    },
    /// The data folder is of another kind or in use.
    #[error("data directory {path}: {reason}", path = path.display())]
    DataDir {
        /// The folder.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A rollup's definition contradicts itself.
    #[error("rollup: {0}")]
    Rollup(#[from] crate::rollup::InvalidRollup),
    /// A rollup's sum does not fit its column.
    #[error("rollup: {0}")]
    SumTooLarge(#[from] crate::rollup::aggregate::accumulator::SumTooLarge),
    /// A part of a rollup that is too large to be looked at as a whole.
    #[error("the rollup's cells in this range exceed the memory limit of {bytes_max} bytes; use a shorter time range")]
    TooManyCells {
        /// How much they may take.
        bytes_max: usize,
    },
    /// The state as it was at a time is not kept any more.
    #[error("as_of ({as_of}) is too old: state history is retained from {oldest}")]
    HistoryExpired {
        /// The time that was asked for.
        as_of: galoo_proto::Hlc,
        /// The earliest that can be read.
        oldest: galoo_proto::Hlc,
    },
    /// A read that lasted too long: what it saw is not kept any more.
    #[error("snapshot too old: the read started {} s ago; retry the read", age.as_secs())]
    SnapshotTooOld {
        /// When it began.
        age: std::time::Duration,
    },
    /// What another node has could not be read there: it went away, or what was read is not kept any more.
    #[error("{0}; retry the read")]
    Remote(String),
    /// Long work asked whether to go on and was told not to. It left nothing.
    #[error("the operation was cancelled")]
    Cancelled,
    /// A cursor was not made by this store.
    #[error("cursor does not belong to this scan")]
    Cursor,
}

/// Shorthand for results of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn row(what: &'static str, reason: impl ToString) -> Self {
        Self::CorruptRow { what, reason: reason.to_string() }
    }
}
