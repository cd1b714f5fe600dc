//! How a node is configured: defaults, then the file, then the environment and flags (clap reads both).

mod memory;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::http::HeaderValue;
use galoo_pg::{PgLimits, Tls, TlsError};
use galoo_query::Processors;
use galoo_storage::{compaction::Policy, engine::rocks};
use serde::Deserialize;

pub use self::memory::Memory;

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
    /// Web pages from there may read what HTTP serves; without, those that a proxy serves from the same origin.
    pub http_allow_origin: Option<HeaderValue>,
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
    /// What queries may take beside memory.
    pub queries: Queries,
    /// Where events are published; `None`: nowhere.
    pub iceberg: Option<Iceberg>,
    /// The certificate with which the Postgres protocol is served to clients that ask for TLS.
    pub tls: Option<Arc<Tls>>,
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
}

/// The configuration file (TOML): every field may be missing; unknown ones are refused.
///
/// ```toml
/// zone = "a"
/// memory_bytes = 4294967296
/// [storage]
/// seal_bytes = 16777216
/// ```
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct File {
    data_dir: Option<PathBuf>,
    grpc: Option<SocketAddr>,
    pg: Option<SocketAddr>,
    http: Option<SocketAddr>,
    http_allow_origin: Option<String>,
    zone: Option<String>,
    join: Option<Vec<String>>,
    /// What all parts may keep in memory together.
    memory_bytes: Option<u64>,
    cluster: ClusterFile,
    storage: StorageFile,
    query: QueryFile,
    iceberg: IcebergFile,
    tls: Option<TlsFile>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsFile {
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ClusterFile {
    balance: Option<bool>,
    replace_after_ms: Option<u64>,
    split_bytes: Option<u64>,
    split_writes: Option<u64>,
    merge_after_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct StorageFile {
    apply_threads: Option<u64>,
    memtable_bytes: Option<u64>,
    read_age_ms_max: Option<u64>,
    block_cache_bytes: Option<u64>,
    page_cache_bytes: Option<u64>,
    segment_reader_bytes: Option<u64>,
    chunk_index_bytes: Option<u64>,
    remote_cache_bytes: Option<u64>,
    seal_bytes: Option<u64>,
    seal_age_ms: Option<u64>,
    seal_events: Option<u64>,
    segment_bytes_min: Option<u64>,
    segment_age_ms: Option<u64>,
    segment_bytes_max: Option<u64>,
    merged_bytes_max: Option<u64>,
    merge_rest_ms: Option<u64>,
    history_ms: Option<u64>,
    log_bytes: Option<u64>,
    background_bytes_per_second: Option<u64>,
    scrub_bytes_per_second: Option<u64>,
    disk_reserve_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct QueryFile {
    memory_bytes: Option<u64>,
    rollup_cache_bytes: Option<u64>,
    spill_bytes: Option<u64>,
    running_max: Option<u64>,
    cpu_percent: Option<u64>,
    brief_cpu_percent: Option<u64>,
    rows_max: Option<u64>,
    timeout_ms: Option<u64>,
    memory_bytes_each: Option<u64>,
    copy_folder: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct IcebergFile {
    folder: Option<String>,
    every_ms: Option<u64>,
}

/// Where the events of all games are published as Iceberg tables, and how often.
#[derive(Clone, Debug)]
pub struct Iceberg {
    /// The table of a game is `GAME/events` there.
    pub folder: String,
    /// Between two times.
    pub every: Duration,
}

impl Iceberg {
    fn new(file: &IcebergFile) -> Result<Option<Self>, ConfigError> {
        let every_ms = within("iceberg.every_ms", file.every_ms, 600_000, 1_000, 1 << 40)?;
        let every = Duration::from_millis(every_ms);
        Ok(file.folder.clone().map(|folder| Self { folder, every }))
    }
}

/// What queries may take.
#[derive(Clone, Debug)]
pub struct Queries {
    /// Bytes on the disk, once their memory is full.
    pub spill_bytes_max: u64,
    /// Statements that read a game at once on this node; others wait.
    pub running_max: usize,
    /// What they have of the processors while the node is written to.
    pub processors: Processors,
    /// Bytes of the memory of all queries that one of them may hold.
    pub memory_bytes_each: usize,
    /// Where they may be copied to on this node's disk.
    pub copies: PathBuf,
    /// What the Postgres front lets clients do.
    pub front: PgLimits,
}

impl Queries {
    fn new(file: &QueryFile, data_dir: &Path, memory_bytes: usize, open_to_others: bool) -> Result<Self, ConfigError> {
        let rows_max = within("query.rows_max", file.rows_max, u64::MAX, 1, u64::MAX)?;
        let timeout_ms = within("query.timeout_ms", file.timeout_ms, 0, 0, (1 << 31) - 1)?;
        let memory_max = memory_bytes as u64;
        let each = file.memory_bytes_each;
        // Of all memory, so much that a few others go on beside it.
        let memory_bytes_each = within("query.memory_bytes_each", each, memory_max / 4 * 3, 1 << 20, memory_max)?;
        let running_max = within("query.running_max", file.running_max, 64, 1, 10_000)?;
        let cpu_percent = within("query.cpu_percent", file.cpu_percent, 10, 1, 100)?;
        let brief_cpu_percent = within("query.brief_cpu_percent", file.brief_cpu_percent, 40, 0, 100)?;
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let of_all = |percent: u64| processors as f64 * percent as f64 / 100.0;
        Ok(Self {
            processors: Processors { long: of_all(cpu_percent), brief: of_all(brief_cpu_percent) },
            spill_bytes_max: within("query.spill_bytes", file.spill_bytes, 16 * GIB, 0, 1 << 50)?,
            running_max: usize::try_from(running_max).unwrap_or(usize::MAX),
            memory_bytes_each: usize::try_from(memory_bytes_each).unwrap_or(usize::MAX),
            copies: file.copy_folder.clone().unwrap_or_else(|| data_dir.join("copies")),
            front: PgLimits {
                rows_max: usize::try_from(rows_max).unwrap_or(usize::MAX),
                statement_timeout: Duration::from_millis(timeout_ms),
                open_to_others,
                ..PgLimits::default()
            },
        })
    }
}

/// What the command line or the environment gave; it wins over the file.
#[derive(Clone, Debug, Default)]
pub struct Given {
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--grpc`.
    pub grpc: Option<SocketAddr>,
    /// `--pg`.
    pub pg: Option<SocketAddr>,
    /// `--http`.
    pub http: Option<SocketAddr>,
    /// `--zone`.
    pub zone: Option<String>,
    /// `--join`.
    pub join: Option<Vec<String>>,
    /// `--insecure`: binds beyond loopback are allowed.
    pub insecure: bool,
}

/// What is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("config {path}: {source}", path = path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The file does not parse.
    #[error("config {path}: {reason}", path = path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, with its line.
        reason: String,
    },
    /// A required value is missing.
    #[error("{0} is missing: give it as a flag, in the environment or in the config file")]
    Missing(&'static str),
    /// A value is outside its limits.
    #[error("{field} is {value}; it must be {min} to {max}")]
    Range {
        /// The value's name.
        field: &'static str,
        /// What was given.
        value: u64,
        /// The least.
        min: u64,
        /// The most.
        max: u64,
    },
    /// The addresses to form a cluster of do not make one.
    #[error("--join names {value:?}: {reason}")]
    Join {
        /// What was given.
        value: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// The zone is no name.
    #[error("--zone is {value:?} ({bytes} bytes); it must be at most {ZONE_BYTES_MAX} printable ASCII bytes, no space")]
    Zone {
        /// Its beginning.
        value: String,
        /// All its bytes.
        bytes: usize,
    },
    /// What shall be an origin is none.
    #[error("http_allow_origin is {0:?}; it must be an origin, as \"https://dashboard.example\", or \"*\" for any")]
    Origin(String),
    /// Two values do not fit each other.
    #[error("{low} is {low_value}; it must be at most {high}, which is {high_value}")]
    Order {
        /// The value that must not be more.
        low: &'static str,
        /// What it is.
        low_value: u64,
        /// The value that must not be less.
        high: &'static str,
        /// What it is.
        high_value: u64,
    },
    /// The certificate cannot be used.
    #[error("tls: {0}")]
    Tls(#[from] TlsError),
    /// The parts of the memory do not fit into the whole.
    #[error("memory_bytes is {whole}; what is set of its parts, and the least of the others, take at least {needed}")]
    Memory {
        /// What was given.
        whole: u64,
        /// What its parts take at least.
        needed: u64,
    },
    /// An address would be open to others.
    #[error("{field} is {addr}: without authentication only loopback is served; give --insecure to open it to anybody")]
    NotLoopback {
        /// The flag.
        field: &'static str,
        /// The address.
        addr: SocketAddr,
    },
}

impl File {
    /// Reads a configuration file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text =
            std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let parsed = toml::from_str(&text);
        parsed.map_err(|error| ConfigError::Parse { path: path.to_owned(), reason: error.to_string() })
    }
}

fn within(field: &'static str, value: Option<u64>, default: u64, min: u64, max: u64) -> Result<u64, ConfigError> {
    match value.unwrap_or(default) {
        value if (min..=max).contains(&value) => Ok(value),
        value => Err(ConfigError::Range { field, value, min, max }),
    }
}

/// A cluster is formed of at most so many nodes, which are all there before it begins; others join later.
const JOIN_MAX: usize = 9;

fn join(addrs: Vec<String>) -> Result<Vec<String>, ConfigError> {
    let wrong = |value: &str, reason| Err(ConfigError::Join { value: value.to_owned(), reason });
    for (place, addr) in addrs.iter().enumerate() {
        let port = addr.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
        match port {
            None => return wrong(addr, "it must be HOST:PORT"),
            Some(0u16) => return wrong(addr, "the port must be the one that the node serves"),
            Some(_) if addrs[..place].contains(addr) => return wrong(addr, "it is given twice"),
            Some(_) => {}
        }
    }
    if addrs.len() > JOIN_MAX {
        return wrong(&addrs.join(","), "a cluster is formed of at most 9 nodes");
    }
    Ok(addrs)
}

/// Longest name of a failure zone.
const ZONE_BYTES_MAX: usize = 64;

fn zone(zone: String) -> Result<String, ConfigError> {
    if zone.len() <= ZONE_BYTES_MAX && zone.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(zone);
    }
    Err(ConfigError::Zone { value: zone.chars().take(ZONE_BYTES_MAX).collect(), bytes: zone.len() })
}

/// An origin as browsers name it (RFC 6454).
fn origin(text: &str) -> Result<HeaderValue, ConfigError> {
    let value = HeaderValue::from_str(text).ok().filter(|_| text == "*" || text.contains("://"));
    value.ok_or_else(|| ConfigError::Origin(text.to_owned()))
}

/// Refuses sizes of which one makes another meaningless.
fn ordered(policy: &Policy) -> Result<(), ConfigError> {
    let high_value = policy.segment_bytes_max;
    // A chunk is a part of one segment, and what is built at once is held in memory.
    for (low, low_value) in
        [("storage.segment_bytes_min", policy.segment_bytes_min), ("storage.seal_bytes", policy.seal_bytes)]
    {
        if low_value > high_value {
            return Err(ConfigError::Order { low, low_value, high: "storage.segment_bytes_max", high_value });
        }
    }
    Ok(())
}

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

impl Config {
    /// Puts file, environment and flags together and checks every value.
    pub fn new(file: File, given: Given) -> Result<Self, ConfigError> {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let storage = &file.storage;
        let policy = Policy::default();
        let size = |field, value, default| within(field, value, default, 1_024, 1 << 40);
        let usize_of = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let data_dir = given.data_dir.or(file.data_dir.clone()).ok_or(ConfigError::Missing("--data-dir"))?;
        let memory = Memory::new(file.memory_bytes, storage, &file.query)?;
        let config = Self {
            grpc: given.grpc.or(file.grpc).unwrap_or(loopback(7400)),
            pg: given.pg.or(file.pg).unwrap_or(loopback(5433)),
            http: given.http.or(file.http).unwrap_or(loopback(7480)),
            http_allow_origin: file.http_allow_origin.as_deref().map(origin).transpose()?,
            zone: zone(given.zone.or(file.zone.clone()).unwrap_or_default())?,
            join: join(given.join.or(file.join.clone()).unwrap_or_default())?,
            balance: file.cluster.balance.unwrap_or(true),
            replace_after: Duration::from_millis(within(
                "cluster.replace_after_ms",
                file.cluster.replace_after_ms,
                600_000,
                5_000,
                1 << 40,
            )?),
            split_bytes: size("cluster.split_bytes", file.cluster.split_bytes, 16 << 30)?,
            split_writes: within("cluster.split_writes", file.cluster.split_writes, 100_000, 1, 1 << 40)?,
            merge_after: Duration::from_millis(within(
                "cluster.merge_after_ms",
                file.cluster.merge_after_ms,
                60 * 60 * 1_000,
                1_000,
                1 << 40,
            )?),
            apply_threads: usize_of(within("storage.apply_threads", storage.apply_threads, 2, 1, 64)?),
            queries: Queries::new(&file.query, &data_dir, memory.queries, given.insecure)?,
            iceberg: Iceberg::new(&file.iceberg)?,
            tls: file.tls.map(|tls| Tls::open(tls.certificate, tls.key)).transpose()?.map(Arc::new),
            memory,
            data_dir,
            read_age_max: Duration::from_millis(within(
                "storage.read_age_ms_max",
                storage.read_age_ms_max,
                60 * 60 * 1_000,
                1_000,
                1 << 40,
            )?),
            compaction: Policy {
                seal_bytes: size("storage.seal_bytes", storage.seal_bytes, policy.seal_bytes)?,
                seal_age_ms: within("storage.seal_age_ms", storage.seal_age_ms, policy.seal_age_ms, 1, 1 << 40)?,
                // An index of a chunk names an event by 32 bits.
                seal_events: within("storage.seal_events", storage.seal_events, policy.seal_events, 1, 1 << 30)?,
                segment_bytes_min: size(
                    "storage.segment_bytes_min",
                    storage.segment_bytes_min,
                    policy.segment_bytes_min,
                )?,
                segment_age_ms: within(
                    "storage.segment_age_ms",
                    storage.segment_age_ms,
                    policy.segment_age_ms,
                    1,
                    1 << 40,
                )?,
                segment_bytes_max: within(
                    "storage.segment_bytes_max",
                    storage.segment_bytes_max,
                    policy.segment_bytes_max,
                    1_024,
                    256 * MIB,
                )?,
                merged_bytes_max: within(
                    "storage.merged_bytes_max",
                    storage.merged_bytes_max,
                    policy.merged_bytes_max,
                    0,
                    GIB,
                )?,
                merge_rest_ms: within(
                    "storage.merge_rest_ms",
                    storage.merge_rest_ms,
                    policy.merge_rest_ms,
                    0,
                    1 << 40,
                )?,
                backlog_bytes_max: policy.backlog_bytes_max,
                history_ms: within("storage.history_ms", storage.history_ms, policy.history_ms, 0, 1 << 40)?,
            },
            background_bytes_per_second: within(
                "storage.background_bytes_per_second",
                storage.background_bytes_per_second,
                256 * MIB,
                crate::pace::BYTES_PER_SECOND_MIN,
                1_024 * GIB,
            )?,
            scrub_bytes_per_second: within(
                "storage.scrub_bytes_per_second",
                storage.scrub_bytes_per_second,
                8 * MIB,
                0,
                1_024 * GIB,
            )?,
            disk_reserve_bytes: within("storage.disk_reserve_bytes", storage.disk_reserve_bytes, GIB, 0, 1 << 60)?,
            log_bytes: within("storage.log_bytes", storage.log_bytes, 256 * MIB, MIB, 1_024 * GIB)?,
        };
        ordered(&config.compaction)?;
        // The Postgres front lets nobody in from elsewhere before there is a user.
        if !given.insecure {
            for (field, addr) in [("--grpc", config.grpc), ("--http", config.http)] {
                if !addr.ip().is_loopback() {
                    return Err(ConfigError::NotLoopback { field, addr });
                }
            }
        }
        Ok(config)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn given() -> Given {
        Given { data_dir: Some("d".into()), ..Given::default() }
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let file: File = toml::from_str("grpc = \"127.0.0.1:1\"\npg = \"127.0.0.1:2\"\n[storage]\nseal_bytes = 2048")
            .expect("parses");
        let flags = Given { pg: Some(([127, 0, 0, 1], 9).into()), ..given() };
        let config = Config::new(file, flags).expect("valid");
        assert_eq!((config.grpc.port(), config.pg.port(), config.http.port()), (1, 9, 7480));
        assert_eq!(config.compaction.seal_bytes, 2048);
    }

    #[test]
    fn addresses_to_join_are_checked() {
        let with = |addrs: &[&str]| {
            let join = Some(addrs.iter().map(|addr| (*addr).to_owned()).collect());
            Config::new(File::default(), Given { join, ..given() }).map(|config| config.join)
        };
        assert_eq!(with(&["127.0.0.1:1", "node2:7400"]).expect("valid").len(), 2);
        for wrong in [&["127.0.0.1"][..], &["127.0.0.1:0"], &[":1"], &["a:1", "a:1"], &["a:70000"]] {
            let error = with(wrong).expect_err("refused").to_string();
            assert!(error.contains("--join names"), "{error}");
        }
        let many: Vec<_> = (1..=10).map(|port| format!("a:{port}")).collect();
        assert!(with(&many.iter().map(String::as_str).collect::<Vec<_>>()).is_err());
    }

    #[test]
    fn a_zone_is_a_short_name() {
        let with = |zone: String| Config::new(File::default(), Given { zone: Some(zone), ..given() });
        for right in [String::new(), "eu-west-1a".to_owned(), "z".repeat(ZONE_BYTES_MAX)] {
            assert_eq!(with(right.clone()).expect("valid").zone, right);
        }
        for wrong in ["a b".to_owned(), "a\n".to_owned(), "é".to_owned(), "z".repeat(5_000)] {
            let bytes = wrong.len();
            let error = with(wrong).expect_err("refused").to_string();
            assert!(error.contains("--zone is") && error.contains(&format!("{bytes} bytes")), "{error}");
            assert!(error.contains("at most 64 printable ASCII bytes") && error.len() < 200, "{error}");
        }
    }

    #[test]
    fn sizes_that_do_not_fit_each_other_are_refused() {
        for (text, low) in [
            ("segment_bytes_min = 4096\nsegment_bytes_max = 2048\nseal_bytes = 1024", "segment_bytes_min is 4096"),
            ("segment_bytes_min = 1024\nsegment_bytes_max = 2048\nseal_bytes = 4096", "seal_bytes is 4096"),
        ] {
            let file: File = toml::from_str(&format!("[storage]\n{text}")).expect("parses");
            let error = Config::new(file, given()).expect_err("refused").to_string();
            assert!(error.contains(low) && error.contains("segment_bytes_max, which is 2048"), "{error}");
        }
    }

    #[test]
    fn wrong_values_are_named() {
        let file = |text: &str| toml::from_str::<File>(text);
        assert!(file("unknown = 1").is_err());
        let page = file("http_allow_origin = \"dashboard.example\"").expect("parses");
        assert!(matches!(Config::new(page, given()), Err(ConfigError::Origin(_))));
        let low = file("[storage]\nseal_bytes = 1").expect("parses");
        let error = Config::new(low, given()).expect_err("too low").to_string();
        assert!(error.contains("storage.seal_bytes is 1; it must be 1024"), "{error}");
        assert!(matches!(Config::new(File::default(), Given::default()), Err(ConfigError::Missing("--data-dir"))));
        let open = Given { grpc: Some(([0, 0, 0, 0], 7400).into()), ..given() };
        assert!(matches!(
            Config::new(File::default(), open.clone()),
            Err(ConfigError::NotLoopback { field: "--grpc", .. })
        ));
        assert!(Config::new(File::default(), Given { insecure: true, ..open }).is_ok());
    }
}
