//! The limits of queries and connections. The server parses and validates them.

use std::time::Duration;

/// The resource limits of queries on one node.
#[derive(Clone, Debug)]
pub struct QueryConfig {
    /// Bytes that queries may spill to disk when their memory is exhausted.
    pub spill_bytes_max: u64,
    /// Concurrent statements per game on this node. Further statements wait.
    pub running_max: usize,
    /// Bytes of the shared query memory that one query may hold.
    pub memory_bytes_each: usize,
    /// The limits of connections and statements.
    pub limits: PgLimits,
}

/// The limits of SQL connections and statements.
#[derive(Debug, Clone)]
pub struct PgLimits {
    /// Maximum concurrent connections. A further one replaces a long-idle connection, or else is rejected with SQLSTATE
    /// 53300. Cancel requests are still served.
    pub connections_max: usize,
    /// Maximum connections in the handshake. A further one replaces the oldest.
    pub handshakes_max: usize,
    /// Maximum size of one message, such as a statement or a `Bind`. A larger one closes the connection with 54000.
    pub statement_bytes_max: usize,
    /// Maximum prepared statements per connection. Further ones are rejected with 54000.
    pub prepared_statements_max: usize,
    /// Maximum open portals per connection, each of which may hold a read snapshot. Further ones are rejected with
    /// 54000.
    pub portals_max: usize,
    /// Maximum rows per result. A larger result fails with 54000. `COPY` is exempt.
    pub rows_max: usize,
    /// The default `statement_timeout` of a connection. Zero disables the timeout.
    pub statement_timeout: Duration,
    /// How long shutdown waits for connections to deliver their final error and close. Any that remain are aborted.
    pub shutdown_grace: Duration,
    /// Whether clients on other machines may connect while there are no users.
    pub open_to_others: bool,
}

impl Default for PgLimits {
    fn default() -> Self {
        Self {
            connections_max: 200,
            handshakes_max: 1_000,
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
