//! The services that pipes need from the SQL layer, which depends on this crate: queries, statements and export files.

use std::time::Duration;

use async_trait::async_trait;
use galoo_node::access::Principal;
use galoo_proto::pipes::Schedule;

/// Runs the SQL of alerts and schedules, and writes files for sinks. An error has a message for the pipe's status.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// Runs one `SELECT` on a snapshot of the game, and refuses any other statement. Dropping the future cancels it.
    async fn query(&self, game: &str, sql: &str, limits: QueryLimits) -> Result<QueryRows, String>;

    /// Runs a schedule's statements or report once, with its owner's rights.
    ///
    /// Dropping the future cancels the current statement, unless its commit has begun.
    async fn run_occurrence(&self, occurrence: Occurrence) -> Result<RunOutput, RunFailure>;

    /// Creates or replaces the file at the relative `path` below `location`, which must be a directory that `COPY` may
    /// write to.
    ///
    /// Readers see the whole file or none of it, and it is durable when the call returns.
    async fn write_file(&self, location: &str, path: &str, contents: Vec<u8>) -> Result<(), String>;
}

/// The limits of one [`Host::query`].
#[derive(Debug, Clone, Copy)]
pub struct QueryLimits {
    /// The maximum number of returned rows. Further rows are omitted.
    pub rows_max: usize,
    /// The maximum total size of the returned rows. The first row that exceeds it is omitted, with all later rows.
    pub bytes_max: usize,
    /// The time after which the query fails.
    pub timeout: Duration,
    /// The highest age of a snapshot that the query accepts.
    pub max_staleness: Duration,
    /// Whether the query was written for event times of the type `timestamptz`.
    pub has_zoned_times: bool,
}

/// The first rows of a query's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryRows {
    /// The text of one JSON object per row, keyed by column name.
    pub rows: Vec<String>,
    /// Whether the result has more rows than `rows`.
    pub is_truncated: bool,
    /// The value of a result that is one row with one boolean column. Null counts as false.
    pub sole_boolean: Option<bool>,
}

/// One run of a schedule.
pub struct Occurrence {
    /// The schedule's game.
    pub game: String,
    /// The schedule's name.
    pub name: String,
    /// The schedule's definition.
    pub schedule: Schedule,
    /// The time for which the run is scheduled, in Unix milliseconds.
    pub at_ms: i64,
    /// The principal whose permissions the run has.
    pub owner: Principal,
    /// The timeout of the run, and the size of a report.
    pub limits: QueryLimits,
}

/// The result of a successful run of a schedule.
#[derive(Debug)]
pub enum RunOutput {
    /// The command tag of each statement.
    Statements(Vec<String>),
    /// The rows for the webhook.
    Report(QueryRows),
}

/// Why a run of a schedule did not succeed.
#[derive(Debug)]
pub struct RunFailure {
    /// The outcome that the history shows.
    pub kind: FailureKind,
    /// The error that the history shows.
    pub message: String,
    /// Whether another attempt may succeed, and cannot apply an effect twice.
    pub is_retryable: bool,
}

impl RunFailure {
    /// Creates a failure that is not retryable.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_retryable: false }
    }
}

/// The class of a [`RunFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// A statement definitely failed.
    Failed,
    /// The owner lacks a permission or valid credentials.
    Denied,
    /// A statement may have taken effect.
    Unknown,
}
