//! Galoo's SQL engine, which exposes a game's data as DataFusion tables.
//!
//! [`Engine::context`] creates a DataFusion session over a read snapshot of each shard of a game. The caller takes the
//! snapshot after all acknowledged writes have been applied.
//!
//! | folder | content |
//! |---|---|
//! | `dialect` | PostgreSQL's [`semantics`], and Galoo's own functions and syntax |
//! | `tables` | `events`, the tables of player state, each [`rollup`], [`views`], and the scans that read them |
//! | `optimizer` | filter and limit pushdown, fast paths that bypass the optimizer, and operators by player |
//! | [`distributed`] | running parts of a plan on other nodes |
//! | [`limits`] | bounds on a statement's complexity, memory and CPU time |
//! | `analytics` | the game [`metrics`], funnels and other analyses, and warnings about the types of properties |
//!
//! This crate knows nothing about Raft or node transport: it reads [`View`]s. If a snapshot includes remote shards,
//! their scans and partial aggregates run on the nodes that hold them ([`distributed`]).

mod analytics;
mod dialect;
pub mod distributed;
#[cfg(test)]
mod fixture;
pub mod limits;
mod optimizer;
mod tables;

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

use datafusion::{
    catalog::{CatalogProvider, MemoryCatalogProvider, MemoryCatalogProviderList, SchemaProvider},
    error::{DataFusionError, Result},
    execution::{
        TaskContext,
        memory_pool::{FairSpillPool, TrackConsumersPool},
        runtime_env::RuntimeEnvBuilder,
        session_state::{SessionState, SessionStateBuilder},
    },
    logical_expr::{LogicalPlan, ScalarUDF, registry::FunctionRegistry},
    prelude::{SessionConfig, SessionContext},
};
use datafusion_distributed::Worker;
use galoo_proto::{Hlc, meta::ViewDefinition, value::EntityKind};
use galoo_storage::{rollup::read::cache::RollupCache, view::View};
use url::Url;

use self::{
    analytics::analysis,
    dialect::{approx_quantile, number_bucket, time_bucket},
    limits::memory,
    optimizer::{latest_events, player_slices, substitutes::SpareCores},
};
pub use self::{
    analytics::{assumed_types, metrics, omissions, type_warnings},
    dialect::{
        semantics,
        syntax::{spelled, text_of},
        visit,
    },
    limits::{interrupt, read_ahead},
    optimizer::{by_day, direct, pass_through},
    tables::{ddl::Ddl, entity_kinds, large_table, rollup, schemas, views},
};
use crate::{
    assumed_types::AssumedTypes,
    distributed::Cluster,
    omissions::MisfitCounts,
    rollup::rewrite::RollupRewriteRule,
    tables::{
        events::Layouts,
        game::{GameTables, Rollups},
        state::ColumnCache,
    },
};
pub use crate::{
    limits::share::Share,
    optimizer::fast_path::physical_plan,
    rollup::{RollupTable, rewrite::QuerySettings},
    tables::{
        events::{EventsTable, property_name},
        state::{StateTable, table_for_statement},
    },
};

/// The built-in columns of `events`. A property with one of these names becomes the column `prop.NAME`.
pub const EVENT_COLUMNS: [&str; 6] = ["player_id", "event_time", "event_type", "seq", "ingest_time", "properties"];

/// The column name prefix for a property whose name collides with a built-in column.
const PROPERTY_PREFIX: &str = "prop.";

/// The SQL schema that contains a game's tables.
const PUBLIC: &str = "public";

/// Maximum number of spill files that a sort merges at once. Without a limit, the first partition to merge takes all
/// the memory and the next one fails.
const MERGED_FILES_MAX: usize = 4;

/// The least memory of a query for each of its partitions. An operator may use only its partition's share, and a sort
/// reserves 10 MiB of that in advance.
const PARTITION_MEMORY_BYTES_MIN: usize = 48 << 20;
/// A game's queries get one partition for each shard or for each multiple of this many events, whichever is more.
const PARTITION_EVENTS_MIN: u64 = 1 << 18;

/// Returns the value of [`Options::partitions`] for a node with this many cores and this much memory for one query.
pub fn partitions_for(cores: usize, memory_bytes_each: usize) -> usize {
    cores.min(memory_bytes_each / PARTITION_MEMORY_BYTES_MIN).max(2)
}

/// Resource limits for all queries of a node.
#[derive(Clone, Debug)]
pub struct Options {
    /// Total memory for sorts, joins and aggregates, in bytes. Above it they spill to disk or fail.
    pub memory_bytes_max: usize,
    /// The scanned rows from which the nodes share the last stage of an aggregate that is not grouped by player.
    pub shuffle_rows_min: u64,
    /// The part of that memory that one query may use, in bytes.
    pub memory_bytes_each: usize,
    /// The maximum number of partitions that one query processes in parallel.
    pub partitions: usize,
    /// The number of the node's cores.
    pub cores: usize,
    /// Where queries spill to disk. `None` uses the system's temporary directory.
    pub spill: Option<Spill>,
}

/// The directory and size limit for the spill files of sorts, joins and aggregates.
#[derive(Clone, Debug)]
pub struct Spill {
    dir: PathBuf,
    bytes_max: u64,
}

impl Spill {
    /// Creates the directory and deletes any files left by an earlier process. The directory itself is retained,
    /// because it may be a mount point.
    pub fn new(dir: &Path, bytes_max: u64) -> std::io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        for left in std::fs::read_dir(dir)? {
            let left = left?;
            if left.file_type()?.is_dir() {
                std::fs::remove_dir_all(left.path())?;
            } else {
                std::fs::remove_file(left.path())?;
            }
        }
        Ok(Self { dir: dir.to_owned(), bytes_max })
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            shuffle_rows_min: 5_000_000,
            memory_bytes_max: 384 << 20,
            memory_bytes_each: 288 << 20,
            partitions: 2,
            cores: 2,
            spill: None,
        }
    }
}

/// One snapshot of each shard of a game, with the game's views.
#[derive(Clone, Default)]
pub struct ReadSnapshot {
    /// The shards. A snapshot without shards has no tables.
    pub shards: Arc<[View]>,
    /// The game's SQL views.
    pub views: Arc<[ViewDefinition]>,
    /// The game's [`schemas`] other than `public`.
    pub schemas: Vec<String>,
    /// The game's kinds of entities.
    pub entity_kinds: Arc<[EntityKind]>,
    /// The game's lookup tables, if it has any.
    pub lookups: Option<Arc<dyn SchemaProvider>>,
    /// The time of an `AS OF` query, which sees the retained events ingested up to that time and the state at that
    /// time.
    pub as_of: Option<Hlc>,
    /// The name of the session's time zone, in which the views are planned. Empty means UTC.
    pub time_zone: String,
    /// The value of [`QuerySettings::has_zoned_times`](struct@QuerySettings).
    pub has_zoned_times: bool,
}

impl ReadSnapshot {
    /// Creates a snapshot of `shards` without views or an `AS OF` time.
    pub fn of(shards: &[View]) -> Self {
        Self { shards: shards.into(), ..Self::default() }
    }
}

/// The state that all queries of a node share.
pub struct Engine {
    /// The base session with the functions, optimizer, memory pool and spill directory, but no catalog. Every context
    /// is a clone of it.
    session: Arc<SessionState>,
    options: Options,
    /// The cache for rollup reads.
    cache: Arc<RollupCache>,
    layouts: Layouts,
    columns: ColumnCache,
    /// The base session for snapshots that include remote shards.
    distributed: Option<Arc<SessionState>>,
}

impl Engine {
    /// Creates the engine with its memory pool and spill directory. Rollup reads use `cache`. `functions` are available
    /// to every query and override built-in functions of the same name.
    pub fn new(options: Options, cache: Arc<RollupCache>, functions: Vec<ScalarUDF>) -> Result<Self> {
        let consumers = NonZeroUsize::new(5).unwrap_or(NonZeroUsize::MIN);
        let pool = TrackConsumersPool::new(FairSpillPool::new(options.memory_bytes_max), consumers);
        let mut runtime =
            RuntimeEnvBuilder::new().with_memory_pool(Arc::new(pool)).with_max_spill_merge_fan_in(MERGED_FILES_MAX);
        if let Some(Spill { dir, bytes_max }) = &options.spill {
            runtime = runtime.with_temp_file_path(dir).with_max_temp_directory_size(*bytes_max);
        }
        let runtime = runtime.build_arc()?;
        // No plan may access local files, including plans received from other nodes.
        let files = Url::parse("file://").map_err(|error| DataFusionError::External(Box::new(error)))?;
        runtime.object_store_registry.deregister_store(&files)?;
        let mut config = SessionConfig::new()
            // Views are parsed by this session and must mean the same as their original query. Dialects differ in
            // operator precedence.
            .set_str("datafusion.sql_parser.dialect", "postgresql")
            // The check rejects valid plans: the physical form of `IS TRUE` is nullable, and the logical one is not.
            .set_bool("datafusion.execution.skip_physical_aggregate_schema_check", true)
            // The rule limits the input of stacked windows to the rows that only one of them needs, and ignores
            // DISTINCT.
            .set_bool("datafusion.optimizer.enable_window_limits", false)
            .with_information_schema(true)
            .with_target_partitions(options.partitions)
            // Tables that benefit from parallelism already have several partitions.
            .with_round_robin_repartition(false)
            .with_create_default_catalog_and_schema(false)
            // Scans of the game metrics get the cache from their task, because they also run for other nodes.
            .with_extension(cache.clone())
            .with_extension(Arc::new(MisfitCounts::default()))
            .with_option_extension(QuerySettings::default());
        if options.cores >= 2 * options.partitions {
            config.set_extension(Arc::new(SpareCores));
        }
        let mut rules = semantics::optimizer::logical_rules();
        let constants = rules.iter().position(|rule| rule.name() == "simplify_expressions").unwrap_or_default();
        rules.insert(constants + 1, Arc::new(RollupRewriteRule));
        rules.insert(constants + 2, Arc::new(semantics::conditional::FilteredArguments));
        rules.push(Arc::new(latest_events::LatestEventsRule));
        rules.push(Arc::new(metrics::native::NarrowingRule));
        rules.push(Arc::new(semantics::conditional::LaterConditions));
        let session = SessionStateBuilder::new().with_config(config).with_runtime_env(runtime).with_default_features();
        let rules = rules.into_iter().map(|rule| Arc::new(interrupt::Checked(rule)) as _).collect();
        let mut physical_rules = semantics::optimizer::physical_rules();
        physical_rules.push(Arc::new(player_slices::PlayerSlicesRule::default()));
        let physical_rules = physical_rules.into_iter().map(|rule| Arc::new(interrupt::Checked(rule)) as _).collect();
        let session = session.with_physical_optimizer_rules(physical_rules);
        let mut session = session.with_optimizer_rules(rules).build();
        session.register_udf(Arc::new(time_bucket::function()))?;
        session.register_udf(Arc::new(number_bucket::function()))?;
        semantics::install(&mut session)?;
        for function in functions {
            session.register_udf(Arc::new(function))?;
        }
        session.register_udaf(Arc::new(approx_quantile::function()))?;
        analysis::register(&mut session)?;
        limits::install(&mut session)?;
        rollup::compiler::install(&session);
        Ok(Self {
            session: Arc::new(session),
            options,
            cache,
            layouts: Layouts::default(),
            columns: ColumnCache::default(),
            distributed: None,
        })
    }

    /// Enables distributed execution. Also returns the worker that runs other nodes' query fragments on this node.
    pub fn in_cluster(self, cluster: &Arc<dyn Cluster>) -> (Self, Worker) {
        let (session, worker) = distributed::open(&self.session, cluster, &self.options);
        (Self { distributed: Some(session), ..self }, worker)
    }

    /// Returns the bytes currently reserved for sorts, joins and aggregates, and their limit.
    pub fn query_memory(&self) -> (usize, usize) {
        (self.session.runtime_env().memory_pool.reserved(), self.options.memory_bytes_max)
    }

    /// Caps the spill limit so that queries can use at most `bytes_free` more bytes of disk.
    pub fn limit_spill(&self, bytes_free: u64) {
        let Some(Spill { bytes_max, .. }) = self.options.spill else { return };
        let disk = &self.session.runtime_env().disk_manager;
        let limit = bytes_max.min(disk.used_disk_space().saturating_add(bytes_free));
        if limit != disk.max_temp_directory_size() {
            // This fails only if no spill directory is configured.
            let _ = disk.set_max_temp_directory_size(limit);
        }
    }

    /// Creates the execution context for one query, with the per-query memory limit.
    pub fn task(&self, session: &SessionState) -> Arc<TaskContext> {
        let task = TaskContext::from(session);
        let memory = memory::part_of(&task.runtime_env(), self.options.memory_bytes_each);
        Arc::new(task.with_runtime(memory))
    }

    /// Creates a session whose catalog is the game.
    ///
    /// # Errors
    /// The snapshot includes remote shards, and the rollup definitions cannot be read.
    pub fn context(&self, game: &str, snapshot: ReadSnapshot) -> Result<SessionContext> {
        self.tables(game, snapshot)?.context()
    }

    /// Plans a [`direct`] read, and returns it with a session that has no catalog. `declared` are the types that the
    /// client gave the parameters. Returns `None` if the query must be planned in a [context](Self::context).
    pub async fn plan_directly(
        &self,
        game: &str,
        snapshot: ReadSnapshot,
        query: &direct::DirectQuery<'_>,
        declared: &[Option<galoo_pgtypes::Type>],
    ) -> Option<(Arc<SessionState>, LogicalPlan)> {
        Some((self.session.clone(), query.plan(&self.tables(game, snapshot).ok()?, declared).await?))
    }

    fn tables(&self, game: &str, snapshot: ReadSnapshot) -> Result<GameTables> {
        let rollups = Rollups::of(snapshot.shards.clone());
        let has_remote_shards = snapshot.shards.iter().any(|view| view.remote_location().is_some());
        if has_remote_shards {
            // Table listings ignore errors, so fail here. Otherwise a lost node would look like a game without rollups.
            rollups.all()?;
        }
        let session = self.distributed.as_ref().filter(|_| has_remote_shards).unwrap_or(&self.session).clone();
        let cache = self.cache.clone();
        let layouts = self.layouts.clone();
        // Each partition has tasks of its own, which would cost a small game more than they gain.
        let events: u64 = snapshot.shards.iter().map(|view| view.state().last_seq).sum();
        let useful = usize::try_from(events / PARTITION_EVENTS_MIN).unwrap_or(usize::MAX).max(snapshot.shards.len());
        let partitions = self.options.partitions.min(useful.max(2));
        let game = game.into();
        let assumed = AssumedTypes::default();
        Ok(GameTables {
            game,
            snapshot,
            rollups,
            session,
            cache,
            layouts,
            columns: self.columns.clone(),
            partitions,
            depth: 0,
            assumed,
            orders_ties: false,
        })
    }
}

/// Creates a session with a single catalog, whose default schema is `public`.
fn context(session: &SessionState, catalog_name: &str, public: Arc<dyn SchemaProvider>) -> Result<SessionContext> {
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(PUBLIC, public)?;
    let mut session = session.clone();
    // A cloned session shares the original's catalog list, so replace the list.
    session.register_catalog_list(Arc::new(MemoryCatalogProviderList::new()));
    let names = &mut session.config_mut().options_mut().catalog;
    (names.default_catalog, names.default_schema) = (catalog_name.to_owned(), PUBLIC.to_owned());
    let context = SessionContext::new_with_state(session);
    context.register_catalog(catalog_name, Arc::new(catalog));
    Ok(context)
}

fn external(error: galoo_storage::Error) -> datafusion::error::DataFusionError {
    datafusion::error::DataFusionError::External(Box::new(error))
}
