//! Divides the process's file descriptors between client connections and the node itself.
//!
//! Clients get at most half of the limit. The rest is reserved for RocksDB, the Raft log, segments, spill files and
//! connections between nodes, because a node that cannot open a file must abort.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::warn;

/// The soft limit is raised no further than this, which is Linux's default `fs.nr_open`.
const OPEN_FILES_MAX: u64 = 1 << 20;
/// Below this limit, the reserve may not suffice for a large node: RocksDB alone keeps up to 1,024 files open.
const OPEN_FILES_ADVISED: u64 = 4_096;
/// Maximum connections of the ingest listener. It also bounds the memory that clients without a key can occupy.
const INGEST_CONNECTIONS_MAX: usize = 2_048;
/// Maximum connections of the Kafka listener, and of the Redis listener.
const PROTOCOL_CONNECTIONS_MAX: usize = 10_000;

/// The maximum number of client connections of each listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// gRPC and Flight SQL connections.
    pub grpc: usize,
    /// HTTP connections.
    pub http: usize,
    /// Postgres connections that have not completed their handshake.
    pub postgres_handshakes: usize,
    /// The Postgres sessions that the descriptors allow. The SQL limit applies if it is lower.
    pub postgres_sessions: usize,
}

impl ConnectionLimits {
    /// Raises the process's soft limit on open files to its hard limit, and derives the connection limits from it.
    pub fn after_raising_open_files() -> std::io::Result<Self> {
        let (mut open_files, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let wanted = hard.min(OPEN_FILES_MAX);
        if open_files < wanted {
            match setrlimit(Resource::RLIMIT_NOFILE, wanted, hard) {
                Ok(()) => open_files = wanted,
                Err(error) => warn!(open_files, wanted, %error, "cannot raise the limit on open files"),
            }
        }
        let limits = Self::of(usize::try_from(open_files).unwrap_or(usize::MAX));
        if open_files < OPEN_FILES_ADVISED {
            warn!(open_files, ?limits, "the limit on open files is low; raise it to at least {OPEN_FILES_ADVISED}");
        }
        Ok(limits)
    }

    /// Takes the ingest listener's connections out of the gRPC share, and returns their number. Call it at most once.
    pub fn reserve_ingest(&mut self) -> usize {
        let ingest = (self.grpc / 2).min(INGEST_CONNECTIONS_MAX);
        self.grpc -= ingest;
        ingest
    }

    /// Takes the connections of the Kafka or the Redis listener out of the gRPC share, and returns their number.
    pub fn reserve_protocol(&mut self) -> usize {
        let share = (self.grpc / 3).clamp(1, PROTOCOL_CONNECTIONS_MAX);
        self.grpc = self.grpc.saturating_sub(share).max(1);
        share
    }

    fn of(open_files: usize) -> Self {
        let share = |divisor: usize, max: usize| (open_files / divisor).clamp(4, max);
        Self {
            grpc: share(4, 65_536),
            http: share(16, 1_024),
            postgres_handshakes: share(16, 1_000),
            postgres_sessions: share(8, usize::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ingest_listener_adds_no_descriptors() {
        for (open_files, expected) in [(8, (2, 2)), (1_024, (128, 128)), (1 << 20, (2_048, 63_488))] {
            let mut limits = ConnectionLimits::of(open_files);
            assert_eq!((limits.reserve_ingest(), limits.grpc), expected);
        }
    }

    #[test]
    fn clients_get_at_most_half_of_the_descriptors() {
        for open_files in [64, 256, 1_024, 20_000, 1 << 20] {
            let ConnectionLimits { grpc, http, postgres_handshakes, postgres_sessions } =
                ConnectionLimits::of(open_files);
            assert!(grpc + http + postgres_handshakes + postgres_sessions <= open_files / 2, "{open_files}");
        }
    }
}
