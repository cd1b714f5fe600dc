//! The limits of queries and connections. The server parses and validates them.

use std::{path::PathBuf, time::Duration};

/// The resource limits of queries on one node.
#[derive(Clone, Debug)]
pub struct QueryConfig {
    /// Bytes that queries may spill to disk when their memory is exhausted.
    pub spill_bytes_max: u64,
    /// Concurrent statements per game on this node. Further statements wait.
    pub running_max: usize,
    /// Bytes of the shared query memory that one query may hold.
    pub memory_bytes_each: usize,
    /// The local directory below which `COPY` may write files.
    pub copies: PathBuf,
    /// The limits of connections and statements.
    pub front: PgLimits,
}

/// The limits of the front.
#[derive(Debug, Clone)]
pub struct PgLimits {
    /// Connections at once. One more is told SQLSTATE 53300 and closed; cancel requests are served all the same.
    pub connections_max: usize,
    /// Bytes of one message, so of one statement or of the parameters of one `Bind`. Over it the connection ends with 54000.
    pub statement_bytes_max: usize,
    /// Prepared statements of one connection. One more is refused with 54000.
    pub prepared_statements_max: usize,
    /// Open portals of one connection; each may hold a cut. One more is refused with 54000.
    pub portals_max: usize,
    /// Rows of an answer; one more is refused with 54000. `COPY` sends any number.
    pub rows_max: usize,
    /// The `statement_timeout` of a connection that does not name another one; 0: none.
    pub statement_timeout: Duration,
    /// Time for connections to end at shutdown, and for their clients to read why. What is left then is closed.
    pub shutdown_grace: Duration,
    /// Whether clients on other machines may connect while there are no users.
    pub open_to_others: bool,
}

impl Default for PgLimits {
    fn default() -> Self {
        Self {
            connections_max: 200,
            statement_bytes_max: 16 << 20,
            prepared_statements_max: 1_000,
            portals_max: 64,
            rows_max: usize::MAX,
            statement_timeout: Duration::ZERO,
            shutdown_grace: Duration::from_secs(10),
            open_to_others: false,
        }
    }
}
