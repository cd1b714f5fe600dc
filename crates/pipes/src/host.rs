//! The services that pipes need from the SQL layer, which depends on this crate: queries and export files.

use std::time::Duration;

use async_trait::async_trait;

/// Runs queries for alerts and writes files for sinks. An error is a message for the pipe's status.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// Runs one `SELECT` on a snapshot of the game, and refuses any other statement. Dropping the future cancels it.
    async fn query(&self, game: &str, sql: &str, limits: QueryLimits) -> Result<QueryRows, String>;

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
