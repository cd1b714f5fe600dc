//! A node's settings and their defaults. The server fills them in from flags and the configuration file.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use galoo_storage::{compaction::Policy, engine::rocks};

pub use crate::background::throttle::BYTES_PER_SECOND_MIN;

const MIB: usize = 1 << 20;

/// A node's configuration, checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data folder.
    pub data_dir: PathBuf,
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where the Postgres protocol is served.
    pub pg: SocketAddr,
    /// Where metrics are served.
    pub http: SocketAddr,
    /// The node's failure zone.
    pub zone: String,
    /// Addresses of the nodes to join, or to form a cluster with; empty for a cluster of one.
    pub join: Vec<String>,
    /// Whether this node, while it leads the meta group, moves replicas and leaders to where they are better placed.
    pub balance: bool,
    /// A node that was not reached for so long is taken for dead: its replicas are replaced.
    pub replace_after: Duration,
    /// A shard that holds more is split.
    pub split_bytes: u64,
    /// A shard that takes more events and changes of players a second, for a while, is split.
    pub split_writes: u64,
    /// Shards that were split off join their neighbours' groups when both have been small and cold for so long.
    pub merge_after: Duration,
    /// Threads that apply commands.
    pub apply_threads: usize,
    /// What each part may keep in memory.
    pub memory: Memory,
    /// What a read saw is kept for so long: whoever takes its answer more slowly holds files and memory.
    pub read_age_max: Duration,
    /// When chunks are sealed and segments built.
    pub compaction: Policy,
    /// Bytes a second that building, merging, rewriting and scrubbing may move together; less while they hold up callers.
    pub background_bytes_per_second: u64,
    /// Bytes a second at which everything that is stored is read again, to find what is damaged; 0: never.
    pub scrub_bytes_per_second: u64,
    /// Bytes that are kept free on the data folder's file system: below, writes are refused.
    pub disk_reserve_bytes: u64,
    /// Log bytes above which the engine is flushed, so that the log can be cut.
    pub log_bytes: u64,
    /// The lowest CPU limit that slow writes can impose on long queries, in percent of the node's CPUs.
    pub query_cpu_percent_min: u32,
    /// Long queries are throttled while the p99 write latency exceeds this.
    pub write_p99_target: Duration,
}

impl Config {
    /// Returns the default configuration of a single node that stores its data in `data_dir`.
    pub fn new(data_dir: PathBuf) -> Self {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            data_dir,
            grpc: loopback(7400),
            pg: loopback(5433),
            http: loopback(7480),
            zone: String::new(),
            join: Vec::new(),
            balance: true,
            replace_after: Duration::from_mins(10),
            split_bytes: 16 << 30,
            split_writes: 100_000,
            merge_after: Duration::from_hours(1),
            apply_threads: 2,
            memory: Memory::default(),
            read_age_max: Duration::from_hours(1),
            compaction: Policy::default(),
            background_bytes_per_second: 256 << 20,
            scrub_bytes_per_second: 8 << 20,
            disk_reserve_bytes: 1 << 30,
            log_bytes: 256 << 20,
            query_cpu_percent_min: 10,
            write_p99_target: Duration::from_millis(25),
        }
    }

    /// The engine's share of the configuration.
    pub fn engine_options(&self) -> rocks::Options {
        rocks::Options {
            memtable_bytes_max: self.memory.memtables,
            block_cache_bytes_max: self.memory.block_cache,
            ..rocks::Options::default()
        }
    }
}

/// Bytes that each part may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// What the engine holds before it is flushed.
    pub memtables: usize,
    /// Blocks of the engine's files.
    pub block_cache: usize,
    /// Decoded pages of segments; 0: none.
    pub segment_pages: usize,
    /// What tells where the pages of open segments are.
    pub segment_readers: usize,
    /// What finds a player's events in chunks.
    pub chunk_indexes: usize,
    /// Rows of other nodes' shards that may be read again; 0: none.
    pub remote_rows: usize,
    /// What reads of rollups leave for the next ones.
    pub rollups: usize,
    /// What running queries sort, join and aggregate.
    pub queries: usize,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            memtables: 256 * MIB,
            block_cache: 128 * MIB,
            segment_pages: 192 * MIB,
            segment_readers: 128 * MIB,
            chunk_indexes: 64 * MIB,
            remote_rows: 64 * MIB,
            rollups: 64 * MIB,
            queries: 384 * MIB,
        }
    }
}
