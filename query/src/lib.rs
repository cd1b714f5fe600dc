//! Galoo's SQL: a game's tables on DataFusion.
//!
//! [`Engine::context`] makes a DataFusion session over views of a game's shards: one consistent cut, taken by the caller after
//! everything acknowledged was applied. Tables: `events` ([`events`]), `state`, `state_versions` and `players` ([`state`]), and each
//! [`rollup`], made when they are named ([`game`]). Filters on player, time, type and properties are pushed down to the shards
//! ([`pushdown`]); DataFusion checks them again. So is a wish for the [`latest_events`] events. Some queries need no plan ([`fast_path`]).
//! EXPLAIN says what a [`scan`] reads, and why no rollup answers.
//!
//! [`views`] are queries under a name, and [`metrics`] a set of rollups and views that every game team wants. Beside writes, long queries have a
//! [`share`] of the processors.
//!
//! Query knows no Raft and no network: it reads [`View`]s. Of a cut that has shards of other nodes, scans and partial aggregates are done
//! there ([`distributed`]).

mod approx_quantile;
pub mod distributed;
mod events;
mod fast_path;
#[cfg(test)]
mod fixture;
mod game;
mod json;
mod latest_events;
mod memory;
pub mod metrics;
mod number_bucket;
mod pushdown;
pub mod rollup;
mod scan;
mod share;
mod state;
mod stream;
mod syntax;
mod time_bucket;
pub mod views;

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
    logical_expr::{ScalarUDF, registry::FunctionRegistry},
    optimizer::Optimizer,
    prelude::{SessionConfig, SessionContext},
};
use datafusion_distributed::Worker;
use galoo_proto::{Hlc, meta::ViewDefinition};
use galoo_storage::{rollup::read::cache::RollupCache, view::View};
use url::Url;

use crate::{
    distributed::Cluster,
    events::Layouts,
    game::{GameTables, Rollups},
    rollup::rewrite::{QuerySettings, RollupRewriteRule},
};
pub use crate::{events::EventsTable, fast_path::physical_plan, rollup::RollupTable, share::Share, state::StateTable};

/// Names of the columns that the store itself gives to `events`; a property of such a name is the column `prop.NAME`.
pub const EVENT_COLUMNS: [&str; 6] = ["player_id", "event_time", "event_type", "seq", "ingest_time", "properties"];

/// Before the name of a property that the store uses for a column of its own.
const PROPERTY_PREFIX: &str = "prop.";

/// The schema of a game's tables.
const PUBLIC: &str = "public";

/// Files that a sort which has spilled merges at once. Without a bound the first partition to merge takes all memory, and the next one fails.
const MERGED_FILES_MAX: usize = 4;

/// Memory and threads of all queries of a node together.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bytes that sorts, joins and aggregates may hold; beyond it they spill to disk or are refused.
    pub memory_bytes_max: usize,
    /// Bytes of them that one query may hold.
    pub memory_bytes_each: usize,
    /// Partitions that one query works on at once.
    pub partitions: usize,
    /// Where to go on once that is full; the system's folder for temporary files if it is not said.
    pub spill: Option<Spill>,
}

/// Room for what queries sort, join and aggregate beyond their memory.
#[derive(Clone, Debug)]
pub struct Spill {
    dir: PathBuf,
    bytes_max: u64,
}

impl Spill {
    /// Empties the folder: what an earlier process left there is nobody's. It may be a disk of its own.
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
        Self { memory_bytes_max: 384 << 20, memory_bytes_each: 288 << 20, partitions: 2, spill: None }
    }
}

/// One cut of a game's shards, and what is read over it.
#[derive(Clone, Default)]
pub struct ReadSnapshot {
    /// The shards; without any there are no tables.
    pub shards: Arc<[View]>,
    /// Queries under a name.
    pub views: Arc<[ViewDefinition]>,
    /// Events that were stored by this time, as far as they are kept, and state as it was then.
    pub as_of: Option<Hlc>,
}

impl ReadSnapshot {
    /// The shards alone, as they are.
    pub fn of(shards: &[View]) -> Self {
        Self { shards: shards.into(), ..Self::default() }
    }
}

/// What all queries of a node share.
pub struct Engine {
    /// A session without a catalog: functions, optimizer, memory pool and the place to spill to. Every context is a copy.
    session: Arc<SessionState>,
    options: Options,
    /// What reads of rollups leave for the next ones.
    cache: Arc<RollupCache>,
    layouts: Layouts,
    /// For cuts that have shards of other nodes.
    distributed: Option<Arc<SessionState>>,
}

impl Engine {
    /// Makes the memory pool and the place to spill to. Reads of rollups leave in `cache` what the next ones can use; `functions` are known
    /// to every query, in the place of others of their names.
    pub fn new(options: Options, cache: Arc<RollupCache>, functions: Vec<ScalarUDF>) -> Result<Self> {
        let consumers = NonZeroUsize::new(5).unwrap_or(NonZeroUsize::MIN);
        let pool = TrackConsumersPool::new(FairSpillPool::new(options.memory_bytes_max), consumers);
        let mut runtime =
            RuntimeEnvBuilder::new().with_memory_pool(Arc::new(pool)).with_max_spill_merge_fan_in(MERGED_FILES_MAX);
        if let Some(Spill { dir, bytes_max }) = &options.spill {
            runtime = runtime.with_temp_file_path(dir).with_max_temp_directory_size(*bytes_max);
        }
        let runtime = runtime.build_arc()?;
        // No plan reads or writes files, whoever sent it.
        let files = Url::parse("file://").map_err(|error| DataFusionError::External(Box::new(error)))?;
        runtime.object_store_registry.deregister_store(&files)?;
        let config = SessionConfig::new()
            // A view means what its query does: dialects differ in how operators bind.
            .set_str("datafusion.sql_parser.dialect", "postgresql")
            .with_information_schema(true)
            .with_target_partitions(options.partitions)
            // Tables that are worth it have several partitions themselves.
            .with_round_robin_repartition(false)
            .with_create_default_catalog_and_schema(false)
            .with_option_extension(QuerySettings::default());
        let mut rules = Optimizer::new().rules;
        let constants = rules.iter().position(|rule| rule.name() == "simplify_expressions").unwrap_or_default();
        rules.insert(constants + 1, Arc::new(RollupRewriteRule));
        rules.push(Arc::new(latest_events::LatestEventsRule));
        let session = SessionStateBuilder::new().with_config(config).with_runtime_env(runtime).with_default_features();
        let mut session = session.with_optimizer_rules(rules).build();
        session.register_udf(Arc::new(time_bucket::function()))?;
        session.register_udf(Arc::new(number_bucket::function()))?;
        json::register(&mut session)?;
        for function in functions {
            session.register_udf(Arc::new(function))?;
        }
        session.register_udaf(Arc::new(approx_quantile::function()))?;
        Ok(Self { session: Arc::new(session), options, cache, layouts: Layouts::default(), distributed: None })
    }

    /// Has parts of queries done on the nodes that have the shards; and returns what runs parts of other nodes' queries here.
    pub fn in_cluster(self, cluster: &Arc<dyn Cluster>) -> (Self, Worker) {
        let (session, worker) = distributed::open(&self.session, cluster, self.options.memory_bytes_each);
        (Self { distributed: Some(session), ..self }, worker)
    }

    /// Bytes that queries hold to sort, join and aggregate, and may hold.
    pub fn query_memory(&self) -> (usize, usize) {
        (self.session.runtime_env().memory_pool.reserved(), self.options.memory_bytes_max)
    }

    /// Leaves queries no more of the disk than is free.
    pub fn limit_spill(&self, bytes_free: u64) {
        let Some(Spill { bytes_max, .. }) = self.options.spill else { return };
        let disk = &self.session.runtime_env().disk_manager;
        let limit = bytes_max.min(disk.used_disk_space().saturating_add(bytes_free));
        if limit != disk.max_temp_directory_size() {
            // It fails only where there is no folder.
            let _ = disk.set_max_temp_directory_size(limit);
        }
    }

    /// Makes what a query of a session runs in: with a part of the memory.
    pub fn task(&self, session: &SessionState) -> Arc<TaskContext> {
        let task = TaskContext::from(session);
        let memory = memory::part_of(&task.runtime_env(), self.options.memory_bytes_each);
        Arc::new(task.with_runtime(memory))
    }

    /// Makes a session whose catalog is the game.
    ///
    /// # Errors
    /// The rollups of other nodes' shards cannot be read.
    pub fn context(&self, game: &str, cut: ReadSnapshot) -> Result<SessionContext> {
        let rollups = Rollups::of(cut.shards.clone());
        let is_spread = cut.shards.iter().any(|view| view.remote_location().is_some());
        if is_spread {
            // A node that is lost must not look like a game without rollups to who lists its tables.
            rollups.all()?;
        }
        let session = self.distributed.as_ref().filter(|_| is_spread).unwrap_or(&self.session).clone();
        let (cache, layouts, partitions) = (self.cache.clone(), self.layouts.clone(), self.options.partitions);
        GameTables { game: game.into(), cut, rollups, session, cache, layouts, partitions, depth: 0 }.context()
    }
}

/// Makes a session with one catalog, in which names without a schema mean those of this one.
fn context(session: &SessionState, catalog_name: &str, public: Arc<dyn SchemaProvider>) -> Result<SessionContext> {
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(PUBLIC, public)?;
    let mut session = session.clone();
    // A copy shares the list of what it is a copy of.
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
