//! A node's settings and their defaults. The server fills them in from flags and the configuration file.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use galoo_cluster::clock::ClockLimits;
pub use galoo_objects::encryption::Keyring;
use galoo_proto::pipes::TopicSettings;
use galoo_storage::{compaction::Policy, engine::rocks};

pub use crate::runtime::throttle::BYTES_PER_SECOND_MIN;
use crate::{access::Security, ingest::GeoIp};

const MIB: usize = 1 << 20;

/// A node's validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The local directory below which `COPY` and sinks may write files.
    pub export_dir: PathBuf,
    /// The gRPC listen address.
    pub grpc: SocketAddr,
    /// The address at which other nodes and clients reach the gRPC port, if it is not derived from the listen address.
    pub grpc_advertised: Option<String>,
    /// The Postgres protocol listen address.
    pub pg: SocketAddr,
    /// The HTTP listen address, which serves metrics.
    pub http: SocketAddr,
    /// The address of the optional HTTP listener that serves only appends with an API key.
    pub ingest: Option<SocketAddr>,
    /// The host and port at which clients reach this node's Kafka listener, if it has one.
    pub kafka_advertised: Option<(String, u16)>,
    /// The settings of topics that this node creates, unless the request has its own.
    pub topic_defaults: TopicSettings,
    /// The URL prefixes that webhooks may have.
    pub webhook_allow: Vec<String>,
    /// The databases that locate clients, and the proxies that may name them.
    pub geoip: Arc<GeoIp>,
    /// Whether connections need TLS and credentials.
    pub security: Security,
    /// The node's failure zone.
    pub zone: String,
    /// Addresses of the nodes to join or to bootstrap a cluster with. Empty for a single-node cluster.
    pub join: Vec<String>,
    /// Whether this node splits the shards that it leads automatically, and runs the balancer while it leads the meta
    /// group.
    pub balance: bool,
    /// A node that is unreachable for this long is considered dead, and its replicas are replaced.
    pub replace_after: Duration,
    /// How long existing credentials keep working for data requests without a quorum of the meta group.
    pub credential_grace: Duration,
    /// A shard larger than this is split.
    pub split_bytes: u64,
    /// A shard that sustains more events and mutations per second than this is split. One apply thread serves a
    /// shard, and the default leaves it room for bursts and for other shards.
    pub split_writes: u64,
    /// A shard created by a split joins its neighbour's Raft group after both have been small and idle for this long.
    pub merge_after: Duration,
    /// The requests per second that this node admits for one player. 0 disables the limit.
    pub player_requests_per_second: u64,
    /// The limits beyond which the wall clock is not trusted.
    pub clock: ClockLimits,
    /// The number of shards that each background worker handles at a time, and the limit on a query's partitions.
    pub cores: usize,
    /// Number of apply threads.
    pub apply_threads: usize,
    /// Memory limits per component.
    pub memory: Memory,
    /// The process's anonymous memory above which the [`crate::Watchdog`] cancels statements, if it has a limit.
    pub process_bytes_max: Option<usize>,
    /// Makes the allocator return its free memory. It is called when the process approaches that limit.
    pub release_freed_memory: fn(),
    /// Maximum lifetime of a read snapshot. Without it, a slow client would pin files and memory indefinitely.
    pub read_age_max: Duration,
    /// When chunks are sealed and segments built.
    pub compaction: Policy,
    /// The limit on the total size of the row files, in bytes. 0 disables them.
    pub row_file_bytes: u64,
    /// Imports are slowed while more bytes of events than this are overdue for segments.
    pub backlog_bytes: u64,
    /// Shared rate limit of segment builds, merges, rewrites and scrubbing. It drops while they delay client writes.
    pub background_bytes_per_second: u64,
    /// Rate at which stored data is read to detect corruption. 0 disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// Writes are rejected while the data directory's file system has less free space than this.
    pub disk_reserve_bytes: u64,
    /// A node with peers exits once a write to its Raft log has hung for this long.
    pub disk_hang_max: Duration,
    /// Raft log size above which the engine is flushed, so that the log can be truncated.
    pub log_bytes: u64,
    /// The keys of backups and cold objects.
    pub encryption: Arc<Keyring>,
    /// The object store for old segments, if any.
    pub cold: Option<crate::cold::ColdConfig>,
    /// The location below which each game is periodically published as an Iceberg table, if any.
    pub iceberg_dir: Option<String>,
    /// Retention waits for an Iceberg table for at most this long after its last publication. Zero disables waiting.
    pub iceberg_hold_max: Duration,
    /// The lowest CPU limit of long queries, in percent of the node's CPUs.
    pub query_cpu_percent_min: u32,
    /// Long queries are throttled while the p99 write latency exceeds this.
    pub write_p99_target: Duration,
}

impl Config {
    /// Returns the default configuration of a single node that stores its data in `data_dir`.
    pub fn new(data_dir: PathBuf) -> Self {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        // This takes a container's CPU quota into account.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            export_dir: data_dir.join("copies"),
            data_dir,
            grpc: loopback(7400),
            grpc_advertised: None,
            pg: loopback(5433),
            http: loopback(7480),
            ingest: None,
            kafka_advertised: None,
            topic_defaults: TopicSettings::default(),
            webhook_allow: Vec::new(),
            geoip: Arc::default(),
            security: Security::Insecure,
            zone: String::new(),
            join: Vec::new(),
            balance: true,
            replace_after: Duration::from_mins(10),
            credential_grace: Duration::ZERO,
            split_bytes: 16 << 30,
            split_writes: 20_000,
            merge_after: Duration::from_hours(1),
            player_requests_per_second: 0,
            clock: ClockLimits::default(),
            cores,
            apply_threads: apply_threads_for(cores),
            memory: Memory::default(),
            process_bytes_max: None,
            release_freed_memory: || {},
            read_age_max: Duration::from_hours(1),
            compaction: Policy::default(),
            row_file_bytes: 16 << 30,
            backlog_bytes: 256 << 20,
            background_bytes_per_second: 256 << 20,
            scrub_bytes_per_second: 8 << 20,
            disk_reserve_bytes: 1 << 30,
            disk_hang_max: Duration::from_mins(1),
            log_bytes: 256 << 20,
            encryption: Arc::default(),
            cold: None,
            iceberg_dir: None,
            iceberg_hold_max: Duration::from_hours(7 * 24),
            query_cpu_percent_min: 10,
            write_p99_target: Duration::from_millis(25),
        }
    }

    /// Returns the options for the storage engine.
    pub fn engine_options(&self) -> rocks::Options {
        rocks::Options {
            memtable_bytes_max: self.memory.memtables,
            block_cache_bytes_max: self.memory.block_cache - self.memory.row_cache(),
            ..rocks::Options::default()
        }
    }
}

/// The default number of apply threads on a node with fewer than 12 cores.
pub(crate) const APPLY_THREADS_MIN: usize = 2;

/// Returns the default number of apply threads. Apply takes about a quarter of the CPU time of a write.
pub fn apply_threads_for(cores: usize) -> usize {
    (cores / 4).clamp(APPLY_THREADS_MIN, 64)
}

/// Memory limits per component, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The engine's memtables.
    pub memtables: usize,
    /// The engine's block cache and its [row cache](Self::row_cache) together.
    pub block_cache: usize,
    /// The caches of decoded segment data, for scans of short time ranges. 0 disables them.
    pub segment_pages: usize,
    /// The metadata of open segments and row files, which locates their pages and blocks.
    pub segment_readers: usize,
    /// The indexes that locate a player's events in chunks.
    pub chunk_indexes: usize,
    /// The cache of rows read from other nodes' shards. 0 disables it.
    pub remote_rows: usize,
    /// The cache for rollup reads.
    pub rollups: usize,
    /// Sorts, joins and aggregations of running queries.
    pub queries: usize,
    /// Requests, responses and other work in progress: the [`crate::MemoryBudget`].
    pub buffers: usize,
}

impl Memory {
    /// Returns the sum of all limits.
    pub fn total(&self) -> usize {
        let caches = self.block_cache + self.segment_pages + self.segment_readers + self.chunk_indexes;
        self.memtables + caches + self.remote_rows + self.rollups + self.queries + self.buffers
    }

    /// Returns the row cache's part of [`Self::block_cache`].
    pub fn row_cache(&self) -> usize {
        self.block_cache / 2
    }

    /// Returns the part of [`Self::segment_pages`] that caches columns of player state.
    pub fn state_columns(&self) -> usize {
        self.segment_pages / 2
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            memtables: 256 * MIB,
            block_cache: 224 * MIB,
            segment_pages: 96 * MIB,
            segment_readers: 128 * MIB,
            chunk_indexes: 64 * MIB,
            remote_rows: 64 * MIB,
            rollups: 64 * MIB,
            queries: 384 * MIB,
            buffers: crate::runtime::resources::budget::BYTES_DEFAULT,
        }
    }
}
