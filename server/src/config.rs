//! Loads and validates the server's configuration.
//!
//! Flags and environment variables (both read by clap) override the configuration file, which overrides the defaults.

mod cold;
mod geoip;
mod memory;
mod protocols;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::http::HeaderValue;
use galoo_auth::{Certificates, Tls, TlsError};
use galoo_cluster::clock::ClockLimits;
use galoo_node::{access::Security, config::Keyring};
use galoo_sql::{PgLimits, QueryConfig};
use galoo_storage::compaction::Policy;
use serde::Deserialize;

pub use self::protocols::{Kafka, Redis};
use self::protocols::{KafkaFile, RedisFile};

/// The validated configuration of a server process.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's settings, including the listen addresses.
    pub node: galoo_node::Config,
    /// The CORS origin that may read HTTP responses. With `None`, only same-origin pages can, such as behind a proxy.
    pub http_allow_origin: Option<HeaderValue>,
    /// The resource limits of queries.
    pub queries: QueryConfig,
    /// The Iceberg publishing settings, or `None` if publishing is disabled.
    pub iceberg: Option<Iceberg>,
    /// The certificate of `[tls]`, for Postgres clients. On that port, it takes precedence over the node certificate.
    pub tls: Option<Arc<Tls>>,
    /// The Kafka listener, if it is enabled.
    pub kafka: Option<Kafka>,
    /// The Redis listener, if it is enabled.
    pub redis: Option<Redis>,
    /// How long the node keeps serving after a signal to stop, while it reports that it is not ready.
    pub shutdown_delay: Duration,
    /// A request that takes at least this long is logged. Zero disables the log.
    pub slow_request: Duration,
}

/// The TOML configuration file. Every key is optional, and unknown keys are rejected.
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
    certs_dir: Option<PathBuf>,
    encryption_key_file: Option<PathBuf>,
    grpc: Option<SocketAddr>,
    grpc_advertise: Option<String>,
    pg: Option<SocketAddr>,
    http: Option<SocketAddr>,
    http_allow_origin: Option<String>,
    ingest: Option<SocketAddr>,
    webhook_allow: Option<Vec<String>>,
    zone: Option<String>,
    join: Option<Vec<String>>,
    cores: Option<u64>,
    /// The total memory budget, shared by the memtables, caches, queries and buffers.
    memory_bytes: Option<u64>,
    buffer_bytes: Option<u64>,
    shutdown_delay_ms: Option<u64>,
    slow_request_ms: Option<u64>,
    cluster: ClusterFile,
    storage: StorageFile,
    query: QueryFile,
    cold: Option<cold::ColdFile>,
    geoip: geoip::GeoIpFile,
    iceberg: IcebergFile,
    kafka: KafkaFile,
    redis: RedisFile,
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
    credential_grace_ms: Option<u64>,
    split_bytes: Option<u64>,
    split_writes: Option<u64>,
    merge_after_ms: Option<u64>,
    player_requests_per_second: Option<u64>,
    clock_offset_max_ms: Option<u64>,
    clock_jump_max_ms: Option<u64>,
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
    row_file_bytes: Option<u64>,
    backlog_bytes: Option<u64>,
    log_bytes: Option<u64>,
    background_bytes_per_second: Option<u64>,
    scrub_bytes_per_second: Option<u64>,
    disk_reserve_bytes: Option<u64>,
    hang_ms_max: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct QueryFile {
    memory_bytes: Option<u64>,
    rollup_cache_bytes: Option<u64>,
    spill_bytes: Option<u64>,
    running_max: Option<u64>,
    cpu_percent: Option<u64>,
    write_p99_target_ms: Option<u64>,
    rows_max: Option<u64>,
    timeout_ms: Option<u64>,
    memory_bytes_each: Option<u64>,
    #[serde(rename = "copy_folder")]
    copy_dir: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct IcebergFile {
    #[serde(rename = "folder")]
    dir: Option<String>,
    every_ms: Option<u64>,
    hold_ms_max: Option<u64>,
}

/// The settings for publishing each game's events as an Iceberg table.
#[derive(Clone, Debug)]
pub struct Iceberg {
    /// The base location. A game's table is at `GAME/events` below it.
    pub dir: String,
    /// The interval between publications.
    pub every: Duration,
}

impl Iceberg {
    fn new(file: &IcebergFile) -> Result<Option<Self>, ConfigError> {
        let every_ms = within("iceberg.every_ms", file.every_ms, 600_000, 1_000, 1 << 40)?;
        let every = Duration::from_millis(every_ms);
        Ok(file.dir.clone().map(|dir| Self { dir, every }))
    }
}

fn queries(file: &QueryFile, memory_bytes: usize, open_to_others: bool) -> Result<QueryConfig, ConfigError> {
    let rows_max = within("query.rows_max", file.rows_max, u64::MAX, 1, u64::MAX)?;
    let timeout_ms = within("query.timeout_ms", file.timeout_ms, 0, 0, (1 << 31) - 1)?;
    let memory_max = memory_bytes as u64;
    let each = file.memory_bytes_each;
    // By default one query may use three quarters of the query memory, which leaves some for concurrent queries.
    let memory_bytes_each = within("query.memory_bytes_each", each, memory_max / 4 * 3, 1 << 20, memory_max)?;
    let running_max = within("query.running_max", file.running_max, 64, 1, 10_000)?;
    Ok(QueryConfig {
        spill_bytes_max: within("query.spill_bytes", file.spill_bytes, 16 * GIB, 0, 1 << 50)?,
        running_max: usize::try_from(running_max).unwrap_or(usize::MAX),
        memory_bytes_each: usize::try_from(memory_bytes_each).unwrap_or(usize::MAX),
        limits: PgLimits {
            rows_max: usize::try_from(rows_max).unwrap_or(usize::MAX),
            statement_timeout: Duration::from_millis(timeout_ms),
            open_to_others,
            ..PgLimits::default()
        },
    })
}

/// Settings from flags or environment variables, which override the file.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--grpc`.
    pub grpc: Option<SocketAddr>,
    /// `--grpc-advertise`.
    pub grpc_advertise: Option<String>,
    /// `--shutdown-delay`, in milliseconds.
    pub shutdown_delay_ms: Option<u64>,
    /// `--pg`.
    pub pg: Option<SocketAddr>,
    /// `--http`.
    pub http: Option<SocketAddr>,
    /// `--ingest`.
    pub ingest: Option<SocketAddr>,
    /// `--kafka`.
    pub kafka: Option<SocketAddr>,
    /// `--kafka-advertise`.
    pub kafka_advertise: Option<String>,
    /// `--redis`.
    pub redis: Option<SocketAddr>,
    /// `--redis-game`.
    pub redis_game: Option<String>,
    /// `--webhook-allow`.
    pub webhook_allow: Option<Vec<String>>,
    /// `--zone`.
    pub zone: Option<String>,
    /// `--join`.
    pub join: Option<Vec<String>>,
    /// `--certs-dir`.
    pub certs_dir: Option<PathBuf>,
    /// `--encryption-key-file`.
    pub encryption_key_file: Option<PathBuf>,
    /// `--insecure`: allows plaintext and clients without credentials, also on non-loopback addresses.
    pub insecure: bool,
}

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read config {path}: {source}", path = path.display())]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not valid TOML or has an unknown key or a value of the wrong type.
    #[error("invalid config {path}: {reason}", path = path.display())]
    Parse {
        /// The file's path.
        path: PathBuf,
        /// The parser's message, including the line.
        reason: String,
    },
    /// A required value is missing.
    #[error("{0} is missing; set it as a flag, in the environment or in the config file")]
    Missing(&'static str),
    /// A value is outside its limits.
    #[error("{field} is {value}; it must be {min} to {max}")]
    Range {
        /// The configuration key.
        field: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum, inclusive.
        min: u64,
        /// The maximum, inclusive.
        max: u64,
    },
    /// A text value is invalid.
    #[error("invalid {field} value {value:?}: {reason}")]
    Value {
        /// The flag.
        field: &'static str,
        /// The configured value.
        value: String,
        /// The rule that it violates.
        reason: String,
    },
    /// The `--join` list is invalid.
    #[error("invalid --join value {value:?}: {reason}")]
    Join {
        /// The invalid address or list.
        value: String,
        /// The rule that it violates.
        reason: &'static str,
    },
    /// The zone name is too long or contains invalid characters.
    #[error(
        "--zone is {value:?} ({bytes} bytes); it must be at most {ZONE_BYTES_MAX} printable ASCII bytes, no spaces"
    )]
    Zone {
        /// The name, truncated to the limit.
        value: String,
        /// The full length of the name in bytes.
        bytes: usize,
    },
    /// `http_allow_origin` is not a valid origin.
    #[error("http_allow_origin is {0:?}; it must be an origin such as \"https://dashboard.example\", or \"*\" for any")]
    Origin(String),
    /// One value exceeds another value that is its upper limit.
    #[error("{low} is {low_value}; it must be at most {high}, which is {high_value}")]
    Order {
        /// The key that must not exceed `high`.
        low: &'static str,
        /// The value of `low`.
        low_value: u64,
        /// The key that is the upper limit.
        high: &'static str,
        /// The value of `high`.
        high_value: u64,
    },
    /// The certificate cannot be used.
    #[error("tls: {0}")]
    Tls(#[from] TlsError),
    /// The components need more memory than `memory_bytes` allows.
    #[error(
        "memory_bytes is {total}, which is too small: the configured limits and the minimums of the other \
         components need at least {needed} bytes"
    )]
    Memory {
        /// The configured `memory_bytes`.
        total: u64,
        /// The minimum that the components need, in bytes.
        needed: u64,
    },
    /// An unauthenticated listener has a non-loopback address and `--insecure` is not set.
    #[error(
        "{field} is {addr}, but this listener has no authentication; use a loopback address, \
         pass --certs-dir for secure mode, or pass --insecure to allow remote clients"
    )]
    NotLoopback {
        /// The listener's flag.
        field: &'static str,
        /// The configured address.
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

/// Maximum number of `--join` addresses. All founding nodes must be up to initialize a cluster; more can join later.
const JOIN_MAX: usize = 9;

fn join(addrs: Vec<String>) -> Result<Vec<String>, ConfigError> {
    let wrong = |value: &str, reason| Err(ConfigError::Join { value: value.to_owned(), reason });
    for (index, addr) in addrs.iter().enumerate() {
        let port = addr.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
        match port {
            None => return wrong(addr, "expected HOST:PORT"),
            Some(0u16) => return wrong(addr, "the port must be the node's gRPC port, not 0"),
            Some(_) if addrs[..index].contains(addr) => return wrong(addr, "the address is listed twice"),
            Some(_) => {}
        }
    }
    if addrs.len() > JOIN_MAX {
        return wrong(
            &addrs.join(","),
            "at most 9 addresses are allowed; add more nodes after the cluster is initialized",
        );
    }
    Ok(addrs)
}

/// Validates the address that a node gives to other nodes and to clients.
fn advertised(addr: String) -> Result<String, ConfigError> {
    let is_wildcard = addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_unspecified());
    if is_wildcard || !addr.bytes().all(|byte| byte.is_ascii_graphic()) || join(vec![addr.clone()]).is_err() {
        let reason = "expected HOST:PORT, at which the other nodes reach this one".to_owned();
        return Err(ConfigError::Value { field: "grpc_advertise", value: addr, reason });
    }
    Ok(addr)
}

/// Maximum length of a failure zone's name.
const ZONE_BYTES_MAX: usize = 64;

fn zone(zone: String) -> Result<String, ConfigError> {
    if zone.len() <= ZONE_BYTES_MAX && zone.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(zone);
    }
    Err(ConfigError::Zone { value: zone.chars().take(ZONE_BYTES_MAX).collect(), bytes: zone.len() })
}

/// Parses a web origin (RFC 6454) or `*`.
fn origin(text: &str) -> Result<HeaderValue, ConfigError> {
    let value = HeaderValue::from_str(text).ok().filter(|_| text == "*" || text.contains("://"));
    value.ok_or_else(|| ConfigError::Origin(text.to_owned()))
}

/// Rejects a chunk size or minimum segment size that exceeds the maximum segment size.
fn ordered(policy: &Policy) -> Result<(), ConfigError> {
    let high_value = policy.segment_bytes_max;
    // A chunk must fit in one segment, and a segment is built in memory.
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
    /// Merges the file with the overrides and the defaults, and validates every value.
    pub fn new(file: File, given: Overrides) -> Result<Self, ConfigError> {
        let data_dir = given.data_dir.clone().or(file.data_dir.clone()).ok_or(ConfigError::Missing("--data-dir"))?;
        let node = node(&file, &given, galoo_node::Config::new(data_dir))?;
        // The Postgres listener needs no such check: it rejects remote clients until a user exists.
        // Neither does the ingest listener, which requires an API key.
        let allows_remote = given.insecure || node.security.is_enforced();
        let (kafka, redis) = (file.kafka.listener(&given, allows_remote)?, file.redis.listener(&given)?);
        if !allows_remote {
            let optional = (kafka.iter().map(|kafka| ("--kafka", kafka.listen)))
                .chain(redis.iter().map(|redis| ("--redis", redis.listen)));
            for (field, addr) in [("--grpc", node.grpc), ("--http", node.http)].into_iter().chain(optional) {
                if !addr.ip().is_loopback() {
                    return Err(ConfigError::NotLoopback { field, addr });
                }
            }
        }
        let delay_ms = given.shutdown_delay_ms.or(file.shutdown_delay_ms);
        Ok(Self {
            shutdown_delay: Duration::from_millis(within("shutdown_delay_ms", delay_ms, 0, 0, SHUTDOWN_DELAY_MS_MAX)?),
            slow_request: Duration::from_millis(within(
                "slow_request_ms",
                file.slow_request_ms,
                SLOW_REQUEST_MS,
                0,
                VALUE_MAX,
            )?),
            http_allow_origin: file.http_allow_origin.as_deref().map(origin).transpose()?,
            queries: queries(&file.query, node.memory.queries, given.insecure)?,
            iceberg: Iceberg::new(&file.iceberg)?,
            tls: file.tls.map(|tls| Tls::open(tls.certificate, tls.key)).transpose()?.map(Arc::new),
            kafka,
            redis,
            node,
        })
    }
}

/// Selects the security mode, and loads the certificates.
fn security(file: &File, given: &Overrides) -> Result<Security, ConfigError> {
    let Some(dir) = given.certs_dir.as_ref().or(file.certs_dir.as_ref()) else { return Ok(Security::Insecure) };
    let certificates = Arc::new(Certificates::open(dir.clone())?);
    Ok(if given.insecure { Security::Transitional(certificates) } else { Security::Secure(certificates) })
}

/// Loads the keys of backups and cold objects.
fn keyring(path: Option<&PathBuf>) -> Result<Keyring, ConfigError> {
    let Some(path) = path else { return Ok(Keyring::default()) };
    Keyring::read(path).map_err(|error| ConfigError::Value {
        field: "encryption_key_file",
        value: path.display().to_string(),
        reason: error.to_string(),
    })
}

/// The default of `slow_request_ms`.
const SLOW_REQUEST_MS: u64 = 1_000;
/// The longest time for which a node keeps serving after a signal to stop.
const SHUTDOWN_DELAY_MS_MAX: u64 = 600_000;
/// The largest number of cores that a node's parallelism follows.
const CORES_MAX: u64 = 256;
/// The largest size, count or duration in milliseconds of a key that has no tighter limit.
const VALUE_MAX: u64 = 1 << 40;

/// Applies the file and the flags to the node's defaults.
fn node(file: &File, given: &Overrides, default: galoo_node::Config) -> Result<galoo_node::Config, ConfigError> {
    let File { cluster, storage, query, .. } = file;
    let millis = |field, value, default: Duration, min| {
        let default = u64::try_from(default.as_millis()).unwrap_or(VALUE_MAX);
        within(field, value, default, min, VALUE_MAX).map(Duration::from_millis)
    };
    let cgroup_bytes = memory::cgroup_limit();
    let cores = within("cores", file.cores, (default.cores as u64).min(CORES_MAX), 1, CORES_MAX)? as usize;
    let apply_threads = galoo_node::config::apply_threads_for(cores) as u64;
    let apply_threads = within("storage.apply_threads", storage.apply_threads, apply_threads, 1, 64)?;
    let cpu_percent = within("query.cpu_percent", query.cpu_percent, default.query_cpu_percent_min.into(), 1, 100)?;
    Ok(galoo_node::Config {
        data_dir: default.data_dir,
        export_dir: file.query.copy_dir.clone().unwrap_or(default.export_dir),
        security: security(file, given)?,
        grpc: given.grpc.or(file.grpc).unwrap_or(default.grpc),
        grpc_advertised: given.grpc_advertise.clone().or(file.grpc_advertise.clone()).map(advertised).transpose()?,
        pg: given.pg.or(file.pg).unwrap_or(default.pg),
        http: given.http.or(file.http).unwrap_or(default.http),
        ingest: given.ingest.or(file.ingest),
        // The server sets it once the listener is bound.
        kafka_advertised: None,
        topic_defaults: file.kafka.topic_defaults()?,
        webhook_allow: protocols::webhook_allow(
            given.webhook_allow.clone().or(file.webhook_allow.clone()).unwrap_or_default(),
        )?,
        geoip: Arc::new(file.geoip.load()?),
        zone: zone(given.zone.clone().or(file.zone.clone()).unwrap_or(default.zone))?,
        join: join(given.join.clone().or(file.join.clone()).unwrap_or(default.join))?,
        balance: cluster.balance.unwrap_or(default.balance),
        replace_after: millis("cluster.replace_after_ms", cluster.replace_after_ms, default.replace_after, 5_000)?,
        credential_grace: millis(
            "cluster.credential_grace_ms",
            cluster.credential_grace_ms,
            default.credential_grace,
            0,
        )?,
        split_bytes: within("cluster.split_bytes", cluster.split_bytes, default.split_bytes, 1_024, VALUE_MAX)?,
        split_writes: within("cluster.split_writes", cluster.split_writes, default.split_writes, 1, VALUE_MAX)?,
        merge_after: millis("cluster.merge_after_ms", cluster.merge_after_ms, default.merge_after, 1_000)?,
        player_requests_per_second: within(
            "cluster.player_requests_per_second",
            cluster.player_requests_per_second,
            default.player_requests_per_second,
            0,
            1_000_000,
        )?,
        clock: ClockLimits {
            offset_max_ms: within(
                "cluster.clock_offset_max_ms",
                cluster.clock_offset_max_ms,
                default.clock.offset_max_ms,
                250,
                600_000,
            )?,
            jump_max_ms: within(
                "cluster.clock_jump_max_ms",
                cluster.clock_jump_max_ms,
                default.clock.jump_max_ms,
                600_000,
                VALUE_MAX,
            )?,
        },
        cores,
        apply_threads: usize::try_from(apply_threads).unwrap_or(usize::MAX),
        memory: memory::divide(file.memory_bytes, cgroup_bytes, storage, query, file.buffer_bytes)?,
        process_bytes_max: memory::process_limit(file.memory_bytes, cgroup_bytes),
        release_freed_memory: crate::allocator::release_freed_memory,
        read_age_max: millis("storage.read_age_ms_max", storage.read_age_ms_max, default.read_age_max, 1_000)?,
        compaction: compaction(storage, &default.compaction)?,
        row_file_bytes: within("storage.row_file_bytes", storage.row_file_bytes, default.row_file_bytes, 0, VALUE_MAX)?,
        backlog_bytes: within("storage.backlog_bytes", storage.backlog_bytes, default.backlog_bytes, 1_024, VALUE_MAX)?,
        background_bytes_per_second: within(
            "storage.background_bytes_per_second",
            storage.background_bytes_per_second,
            default.background_bytes_per_second,
            galoo_node::config::BYTES_PER_SECOND_MIN,
            VALUE_MAX,
        )?,
        scrub_bytes_per_second: within(
            "storage.scrub_bytes_per_second",
            storage.scrub_bytes_per_second,
            default.scrub_bytes_per_second,
            0,
            VALUE_MAX,
        )?,
        disk_reserve_bytes: within(
            "storage.disk_reserve_bytes",
            storage.disk_reserve_bytes,
            default.disk_reserve_bytes,
            0,
            1 << 60,
        )?,
        disk_hang_max: millis("storage.hang_ms_max", storage.hang_ms_max, default.disk_hang_max, 10_000)?,
        log_bytes: within("storage.log_bytes", storage.log_bytes, default.log_bytes, MIB, VALUE_MAX)?,
        encryption: Arc::new(keyring(given.encryption_key_file.as_ref().or(file.encryption_key_file.as_ref()))?),
        cold: file.cold.as_ref().map(cold::ColdFile::config).transpose()?,
        iceberg_dir: file.iceberg.dir.clone(),
        iceberg_hold_max: millis("iceberg.hold_ms_max", file.iceberg.hold_ms_max, default.iceberg_hold_max, 0)?,
        query_cpu_percent_min: u32::try_from(cpu_percent).unwrap_or(u32::MAX),
        write_p99_target: millis("query.write_p99_target_ms", query.write_p99_target_ms, default.write_p99_target, 1)?,
    })
}

/// Applies the `[storage]` section to the default compaction policy.
fn compaction(file: &StorageFile, default: &Policy) -> Result<Policy, ConfigError> {
    let policy = Policy {
        seal_bytes: within("storage.seal_bytes", file.seal_bytes, default.seal_bytes, 1_024, VALUE_MAX)?,
        seal_age_ms: within("storage.seal_age_ms", file.seal_age_ms, default.seal_age_ms, 1, VALUE_MAX)?,
        // A chunk index addresses an event with 32 bits.
        seal_events: within("storage.seal_events", file.seal_events, default.seal_events, 1, 1 << 30)?,
        segment_bytes_min: within(
            "storage.segment_bytes_min",
            file.segment_bytes_min,
            default.segment_bytes_min,
            1_024,
            VALUE_MAX,
        )?,
        segment_age_ms: within("storage.segment_age_ms", file.segment_age_ms, default.segment_age_ms, 1, VALUE_MAX)?,
        segment_bytes_max: within(
            "storage.segment_bytes_max",
            file.segment_bytes_max,
            default.segment_bytes_max,
            1_024,
            256 * MIB,
        )?,
        merged_bytes_max: within("storage.merged_bytes_max", file.merged_bytes_max, default.merged_bytes_max, 0, GIB)?,
        merge_idle_ms: within("storage.merge_rest_ms", file.merge_rest_ms, default.merge_idle_ms, 0, VALUE_MAX)?,
        history_ms: within("storage.history_ms", file.history_ms, default.history_ms, 0, VALUE_MAX)?,
    };
    ordered(&policy)?;
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given() -> Overrides {
        Overrides { data_dir: Some("d".into()), ..Overrides::default() }
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let file: File = toml::from_str("grpc = \"127.0.0.1:1\"\npg = \"127.0.0.1:2\"\n[storage]\nseal_bytes = 2048")
            .expect("parses");
        let flags = Overrides { pg: Some(([127, 0, 0, 1], 9).into()), ..given() };
        let config = Config::new(file, flags).expect("valid").node;
        assert_eq!((config.grpc.port(), config.pg.port(), config.http.port()), (1, 9, 7480));
        assert_eq!(config.compaction.seal_bytes, 2048);
    }

    #[test]
    fn addresses_to_join_are_checked() {
        let with = |addrs: &[&str]| {
            let join = Some(addrs.iter().map(|addr| (*addr).to_owned()).collect());
            Config::new(File::default(), Overrides { join, ..given() }).map(|config| config.node.join)
        };
        assert_eq!(with(&["127.0.0.1:1", "node2:7400"]).expect("valid").len(), 2);
        for wrong in [&["127.0.0.1"][..], &["127.0.0.1:0"], &[":1"], &["a:1", "a:1"], &["a:70000"]] {
            let error = with(wrong).expect_err("invalid").to_string();
            assert!(error.contains("invalid --join value"), "{error}");
        }
        let many: Vec<_> = (1..=10).map(|port| format!("a:{port}")).collect();
        assert!(with(&many.iter().map(String::as_str).collect::<Vec<_>>()).is_err());
    }

    #[test]
    fn a_zone_is_a_short_name() {
        let with = |zone: String| Config::new(File::default(), Overrides { zone: Some(zone), ..given() });
        for right in [String::new(), "eu-west-1a".to_owned(), "z".repeat(ZONE_BYTES_MAX)] {
            assert_eq!(with(right.clone()).expect("valid").node.zone, right);
        }
        for wrong in ["a b".to_owned(), "a\n".to_owned(), "é".to_owned(), "z".repeat(5_000)] {
            let bytes = wrong.len();
            let error = with(wrong).expect_err("invalid").to_string();
            assert!(error.contains("--zone is") && error.contains(&format!("{bytes} bytes")), "{error}");
            assert!(error.contains("at most 64 printable ASCII bytes") && error.len() < 200, "{error}");
        }
    }

    #[test]
    fn inconsistent_sizes_are_rejected() {
        for (text, low) in [
            ("segment_bytes_min = 4096\nsegment_bytes_max = 2048\nseal_bytes = 1024", "segment_bytes_min is 4096"),
            ("segment_bytes_min = 1024\nsegment_bytes_max = 2048\nseal_bytes = 4096", "seal_bytes is 4096"),
        ] {
            let file: File = toml::from_str(&format!("[storage]\n{text}")).expect("parses");
            let error = Config::new(file, given()).expect_err("invalid").to_string();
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
        assert!(matches!(Config::new(File::default(), Overrides::default()), Err(ConfigError::Missing("--data-dir"))));
        let open = Overrides { grpc: Some(([0, 0, 0, 0], 7400).into()), ..given() };
        assert!(matches!(
            Config::new(File::default(), open.clone()),
            Err(ConfigError::NotLoopback { field: "--grpc", .. })
        ));
        assert!(Config::new(File::default(), Overrides { insecure: true, ..open }).is_ok());
        let any = Some(([0, 0, 0, 0], 7480).into());
        let http = Config::new(File::default(), Overrides { http: any, ingest: any, ..given() });
        assert!(matches!(http, Err(ConfigError::NotLoopback { field: "--http", .. })));
        let ingest = Config::new(file("ingest = \"0.0.0.0:7480\"").expect("parses"), given());
        assert_eq!(ingest.expect("needs no --insecure").node.ingest, any);
    }
}
