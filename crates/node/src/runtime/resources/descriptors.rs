//! Divides the process's file descriptors between client connections and the node itself.
//!
//! A reserve stays for RocksDB, the Raft log, segments, spill files and connections between nodes, because a node that
//! cannot open a file must abort. It is half of a small limit, and less of a large one. The HTTP and ingest ports,
//! to which game clients connect, get the difference as far as the node's memory allows.

use galoo_storage::segment::OPEN_BYTES;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::warn;

use crate::config::Memory;

/// The soft limit is raised no further than this, which is Linux's default `fs.nr_open`.
const OPEN_FILES_MAX: u64 = 1 << 20;
/// Below this limit, the reserve may not suffice for a large node: RocksDB alone keeps up to 1,024 files open.
const OPEN_FILES_ADVISED: u64 = 4_096;
/// The most memory of an HTTP/1 connection that no budget accounts for: its read buffer and a small body. An idle
/// connection needs far less, and only the first 2,048 can have a larger buffer.
const HTTP_CONNECTION_BYTES: usize = 128 << 10;
/// The HTTP and the ingest connections that a node accepts however little memory it has.
const HTTP_CONNECTIONS_MIN: usize = 1_024;
const INGEST_CONNECTIONS_MIN: usize = 2_048;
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
    /// The descriptors beyond the gRPC share that the ingest listener may take, and its limit by memory.
    ingest_extra: usize,
    ingest_max: usize,
}

impl ConnectionLimits {
    /// Raises the process's soft limit on open files to its hard limit, and derives the connection limits from it and
    /// from the node's memory budget.
    pub fn after_raising_open_files(memory: &Memory) -> std::io::Result<Self> {
        let (mut open_files, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let wanted = hard.min(OPEN_FILES_MAX);
        if open_files < wanted {
            match setrlimit(Resource::RLIMIT_NOFILE, wanted, hard) {
                Ok(()) => open_files = wanted,
                Err(error) => warn!(open_files, wanted, %error, "cannot raise the limit on open files"),
            }
        }
        let limits = Self::of(usize::try_from(open_files).unwrap_or(usize::MAX), memory);
        if open_files < OPEN_FILES_ADVISED {
            warn!(open_files, ?limits, "the limit on open files is low; raise it to at least {OPEN_FILES_ADVISED}");
        }
        Ok(limits)
    }

    /// Returns the ingest listener's connections, and takes some of them out of the gRPC share. Call it at most once.
    pub fn reserve_ingest(&mut self) -> usize {
        let of_grpc = (self.grpc / 2).min(INGEST_CONNECTIONS_MIN);
        self.grpc -= of_grpc;
        (of_grpc + self.ingest_extra).min(self.ingest_max)
    }

    /// Takes the connections of the Kafka or the Redis listener out of the gRPC share, and returns their number.
    pub fn reserve_protocol(&mut self) -> usize {
        let share = (self.grpc / 3).clamp(1, PROTOCOL_CONNECTIONS_MAX);
        self.grpc = self.grpc.saturating_sub(share).max(1);
        share
    }

    fn of(open_files: usize, memory: &Memory) -> Self {
        let share = |divisor: usize, max: usize| (open_files / divisor).clamp(4, max);
        let reserve = (open_files / 8).max(OPEN_FILES_ADVISED as usize + memory.segment_readers / OPEN_BYTES);
        let spare = (open_files / 2).saturating_sub(reserve);
        let by_memory = memory.total() / HTTP_CONNECTION_BYTES;
        Self {
            grpc: share(4, 65_536),
            http: (share(16, usize::MAX) + spare / 2).min(by_memory.max(HTTP_CONNECTIONS_MIN)),
            postgres_handshakes: share(16, 1_000),
            postgres_sessions: share(8, usize::MAX),
            ingest_extra: spare / 2,
            ingest_max: by_memory.max(INGEST_CONNECTIONS_MIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the default limits, with query memory that brings their total to `gib`.
    fn memory(gib: usize) -> Memory {
        let others = Memory { queries: 0, ..Memory::default() };
        Memory { queries: (gib << 30) - others.total(), ..others }
    }

    #[test]
    fn descriptors_and_memory_decide_the_http_and_ingest_limits() {
        for (open_files, gib, expected) in [
            (8, 2, (4, 2, 2)),
            (1_024, 2, (64, 128, 128)),
            (20_000, 2, (2_154, 2_952, 2_952)),
            (1 << 20, 2, (16_384, 16_384, 63_488)),
            (1 << 20, 8, (65_536, 65_536, 63_488)),
        ] {
            let mut limits = ConnectionLimits::of(open_files, &memory(gib));
            assert_eq!((limits.http, limits.reserve_ingest(), limits.grpc), expected);
        }
    }

    #[test]
    fn the_node_keeps_its_reserve_of_descriptors() {
        for (open_files, reserve) in [(64, 32), (256, 128), (8_192, 4_096), (20_000, 8_192), (1 << 20, 1 << 17)] {
            let mut limits = ConnectionLimits::of(open_files, &memory(1_024));
            let ingest = limits.reserve_ingest();
            let clients = ingest + limits.grpc + limits.http + limits.postgres_handshakes + limits.postgres_sessions;
            assert!(clients <= open_files - reserve, "{open_files}");
        }
    }
}
