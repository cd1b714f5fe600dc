//! The [`SqlBackend`] of a node: DataFusion contexts over read snapshots of a game.

use std::{
    collections::HashMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use datafusion::{
    catalog::SchemaProvider,
    error::DataFusionError,
    execution::{SessionState, TaskContext},
    logical_expr::LogicalPlan,
    physical_plan::ExecutionPlan,
    prelude::SessionContext,
};
use futures::{FutureExt, future::BoxFuture};
use galoo_node::{CapacityError, Node, NodeError, ObjectKind, service::end_of_millisecond};
use galoo_pgtypes::{Type, sqlstate};
use galoo_proto::{
    access::{ChangeAccessRequest, change_access_request::Change},
    topic::SYSTEM_GAME,
};
use galoo_query::{Ddl, Engine, ReadSnapshot, Share, direct::DirectQuery};
use galoo_storage::view::View;
use object_store::{ObjectStore, path::Path};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    DirectPlan,
    admission::{self, Admitted},
    destinations,
    system::{GALOO, SystemTables, VERIFY_ROLLUP},
    writes::Producer,
};
use crate::{
    Activity, Defined, QueryConfig, SessionRequest, SnapshotScope, SqlBackend, SqlError,
    access::{Access, DENIED},
    boxed::forward_async,
    definitions::{Definitions, with_tables},
    parse::UserChange,
    pipes::PipeChange,
    write::{Lookups, VisibleTables, WriteBackend},
};
use datafusion::common::tree_node::TreeNodeRecursion;
use galoo_query::interrupt::interruptible;

/// The SQL backend of a node.
pub struct NodeSql {
    pub(super) node: Arc<Node>,
    engine: Arc<Engine>,
    activity: Arc<Activity>,
    share: Arc<Share>,
    /// Maximum number of concurrent statements per game.
    running_max: usize,
    /// The local directory below which `COPY` may write files.
    pub(super) copies: PathBuf,
    /// One semaphore per game, which enforces `running_max`.
    running: Mutex<HashMap<String, Arc<Semaphore>>>,
    /// The idle producers of SQL writes.
    pub(super) producers: Mutex<Vec<Producer>>,
}

/// A plan with more operators is optimized on another thread, so that a timeout can interrupt it.
const INLINE_OPERATORS_MAX: usize = 32;
/// How long a statement waits for a concurrency permit before it fails with 53400.
const RUNNING_WAIT: Duration = Duration::from_secs(10);

impl NodeSql {
    /// Creates the backend from the node, the shared query engine, the activity registry and the query limits.
    pub fn new(node: Arc<Node>, engine: Arc<Engine>, activity: Arc<Activity>, limits: &QueryConfig) -> Self {
        let running_max = limits.running_max;
        let copies = node.config().export_dir.clone();
        crate::write::limit_memory(node.local().memory_budget());
        let limiter = node.clone();
        let share = Share::new(move || limiter.local().query_cpu_percent());
        Self {
            node,
            engine,
            activity,
            share,
            running_max,
            copies,
            running: Mutex::default(),
            producers: Mutex::default(),
        }
    }

    /// Returns the CPU limiter that the queries of all protocols share.
    pub fn share(&self) -> &Arc<Share> {
        &self.share
    }

    /// Acquires one of the game's concurrency permits, waiting up to [`RUNNING_WAIT`].
    pub(super) async fn acquire_permit(&self, game: &str) -> Result<OwnedSemaphorePermit, SqlError> {
        let semaphore = {
            let mut running = self.running.lock().expect("the per-game semaphore lock is not poisoned");
            // Each permit holds its semaphore, so this drops only those of idle games.
            running.retain(|name, semaphore| name == game || Arc::strong_count(semaphore) > 1);
            running.entry(game.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(self.running_max))).clone()
        };
        let permit = tokio::time::timeout(RUNNING_WAIT, semaphore.acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| {
            let message = format!("too many concurrent statements on game {game:?}: the limit is {}", self.running_max);
            SqlError::new(sqlstate::CONFIGURATION_LIMIT_EXCEEDED, message)
                .with_hint("close idle cursors or increase query.running_max")
        })
    }
}

pub(crate) fn sql_error(error: &NodeError) -> SqlError {
    let code = match error {
        NodeError::Unauthenticated(_) => sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
        NodeError::PermissionDenied(_) => DENIED,
        NodeError::RateLimited { .. } => sqlstate::CONFIGURATION_LIMIT_EXCEEDED,
        NodeError::NotFound(ObjectKind::Game, _) => sqlstate::INVALID_CATALOG_NAME,
        NodeError::NotFound(ObjectKind::Rollup | ObjectKind::View | ObjectKind::Family | ObjectKind::Property, _) => {
            sqlstate::UNDEFINED_TABLE
        }
        NodeError::NotFound(..) => sqlstate::UNDEFINED_OBJECT,
        NodeError::Exists(ObjectKind::Rollup | ObjectKind::Table, _) => sqlstate::DUPLICATE_TABLE,
        NodeError::Exists(..) | NodeError::LeaderboardDiffers { .. } => sqlstate::DUPLICATE_OBJECT,
        NodeError::HasDependents { .. } => sqlstate::DEPENDENT_OBJECTS_STILL_EXIST,
        NodeError::Invalid(_)
        | NodeError::InvalidRequest(_)
        | NodeError::ObjectMissing(_)
        | NodeError::ObjectExists(_)
        | NodeError::InvalidState(_) => sqlstate::INVALID_PARAMETER_VALUE,
        NodeError::EventsReplaced(_) => sqlstate::SERIALIZATION_FAILURE,
        NodeError::Internal(_) | NodeError::Panicked => sqlstate::INTERNAL_ERROR,
        NodeError::ResourceExhausted(CapacityError::Disk(_)) => sqlstate::DISK_FULL,
        NodeError::ResourceExhausted(CapacityError::Memtables(_) | CapacityError::Stalled(_)) => {
            sqlstate::OUT_OF_MEMORY
        }
        NodeError::Busy { .. } | NodeError::FullScanInProgress { .. } => sqlstate::OUT_OF_MEMORY,
        NodeError::Unavailable { .. } | NodeError::Stopping => sqlstate::CANNOT_CONNECT_NOW,
        NodeError::OutcomeUnknown { .. } => sqlstate::STATEMENT_COMPLETION_UNKNOWN,
        NodeError::NotLocal { .. } => sqlstate::FEATURE_NOT_SUPPORTED,
        NodeError::Storage(failure) => code_of_storage(failure),
    };
    SqlError { code, message: error.to_string(), hint: None }
}

/// Fails with 53100 if this node's disk is too full for more export data.
pub(super) fn disk_capacity(node: &Node) -> Result<(), SqlError> {
    node.local().disk_capacity().map_err(|full| sql_error(&NodeError::ResourceExhausted(full.into())))
}

fn code_of_storage(failure: &galoo_storage::Error) -> &'static str {
    match failure {
        galoo_storage::Error::SnapshotTooOld { .. } | galoo_storage::Error::HistoryExpired { .. } => {
            sqlstate::SNAPSHOT_TOO_OLD
        }
        galoo_storage::Error::File { .. } => sqlstate::IO_ERROR,
        galoo_storage::Error::Expression { code, .. } => code,
        galoo_storage::Error::Remote(_) => sqlstate::CANNOT_CONNECT_NOW,
        galoo_storage::Error::LeaderboardNotReady(_) => sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE,
        galoo_storage::Error::SumTooLarge(_) => sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
        galoo_storage::Error::PropertyType(_) => sqlstate::DATATYPE_MISMATCH,
        _ => sqlstate::DATA_CORRUPTED,
    }
}

impl NodeSql {
    /// Opens a consistent read snapshot of a game's shards, current or as of `as_of_ms`. It has no shards if the game
    /// does not exist.
    pub(super) async fn read_snapshot(&self, game: &str, as_of_ms: Option<i64>) -> Result<ReadSnapshot, SqlError> {
        let definitions = Definitions::of(&self.node, game);
        let snapshot = self.scoped_snapshot(game, as_of_ms, &SnapshotScope::current(), &definitions).await?;
        Ok(ReadSnapshot {
            lookups: VisibleTables::default().lookups(&self.node.catalog().lookup_tables(game).into(), as_of_ms),
            ..snapshot
        })
    }

    async fn scoped_snapshot(
        &self,
        game: &str,
        as_of_ms: Option<i64>,
        scope: &SnapshotScope,
        definitions: &Definitions,
    ) -> Result<ReadSnapshot, SqlError> {
        let as_of = as_of_ms.map(|ms| end_of_millisecond(u64::try_from(ms).unwrap_or(0)));
        let node = &self.node;
        let shards: Result<Arc<[View]>, NodeError> = match (as_of, scope) {
            _ if !self.has_game(game) => Ok(Arc::default()),
            (Some(time), _) => node.reads().game_views_closed_at(game, time).await.map(Arc::from),
            (None, SnapshotScope::Shard) => node.reads().resolved_game_views(game).await.map(Arc::from),
            (None, SnapshotScope::Statement(content, staleness)) => {
                node.reads().snapshot_of(game, *content, *staleness).await.map(Arc::from)
            }
            (None, SnapshotScope::Transaction(transaction)) => transaction
                .0
                .get_or_try_init(|| async { node.reads().game_snapshot(game).await.map(Arc::from) })
                .await
                .cloned(),
        };
        let shards = shards.map_err(|error| sql_error(&error))?;
        Ok(ReadSnapshot {
            shards,
            views: definitions.views.clone(),
            schemas: definitions.namespace.schemas.clone(),
            entity_kinds: node.catalog().entity_kinds(game).into(),
            lookups: None,
            as_of,
            time_zone: String::new(),
            has_zoned_times: super::has_zoned_times(node),
        })
    }

    fn has_game(&self, game: &str) -> bool {
        game != SYSTEM_GAME && self.node.local().router().game(game).is_some()
    }

    pub(super) fn context_of(&self, game: &str, snapshot: ReadSnapshot) -> Result<SessionContext, SqlError> {
        let context = self.engine.context(game, snapshot).map_err(|error| SqlError::of_query(self, error))?;
        let part_views = super::large_tables::part_views(&self.node, game);
        context.state_ref().write().config_mut().set_extension(Arc::new(part_views));
        Ok(context)
    }

    /// Implements [`SqlBackend::snapshot_time_ms`].
    async fn consistent_time_ms(&self, game: &str) -> Result<Option<i64>, SqlError> {
        if !self.has_game(game) {
            return Ok(None);
        }
        Ok(self.node.reads().snapshot_time_ms(game).await.map_err(|error| sql_error(&error))?.map(u64::cast_signed))
    }

    /// Implements [`SqlBackend::change_user`].
    async fn apply_user_change(&self, change: UserChange) -> Result<(), SqlError> {
        let request = |subject, change| ChangeAccessRequest { subject: Some(subject), change: Some(change) };
        let changed = match change {
            UserChange::Create(name, password) => {
                self.node.catalog().set_user(&name, &password.verifier(), Some(false), false).await
            }
            UserChange::CreateOperator(name, password) => {
                self.node.catalog().set_user(&name, &password.verifier(), Some(false), true).await
            }
            UserChange::Alter(name, password) => {
                self.node.catalog().set_user(&name, &password.verifier(), Some(true), false).await
            }
            UserChange::Drop { name, if_exists } => match self.node.catalog().drop_user(&name).await {
                Err(NodeError::NotFound(ObjectKind::User, _)) if if_exists => Ok(()),
                dropped => dropped,
            },
            UserChange::Grant(to, grant) => {
                self.node.access().change_access(request(to, Change::Grant(grant))).await.map(drop)
            }
            UserChange::Revoke(from, grant) => {
                let before = self.node.access().list_access().await.map_err(|error| sql_error(&error))?;
                let had = before
                    .iter()
                    .any(|record| record.subject.as_ref() == Some(&from) && record.grants.contains(&grant));
                let absent =
                    NodeError::ObjectMissing(format!("{from} has no grant of {grant}; galoo.grants lists the grants"));
                // A mistyped target must not look like a revocation.
                let revoked = self.node.access().change_access(request(from, Change::Revoke(grant))).await;
                revoked.and_then(|_| if had { Ok(()) } else { Err(absent) })
            }
        };
        changed.map_err(|error| sql_error(&error))
    }

    /// Opens the snapshot of a statement, and returns it with the definitions and the committed lookup tables.
    async fn open_snapshot(
        &self,
        game: &str,
        request: &SessionRequest,
    ) -> Result<(ReadSnapshot, Definitions, Lookups), SqlError> {
        let mut definitions = Definitions::default();
        let mut lookups = Arc::default();
        let mut snapshot = ReadSnapshot::default();
        if !request.hides_game {
            lookups = self.lookups(game, &request.scope, &request.tables.relations).await?;
            // Tables and views must be of one instant: that of the transaction, or else the present.
            let (mut committed, tables) = with_tables(&self.node, game);
            match &request.scope {
                SnapshotScope::Transaction(transaction) => {
                    committed = transaction.definitions().clone().unwrap_or(committed);
                }
                _ => lookups = tables,
            }
            definitions = committed.edited(&request.tables.edits)?;
            snapshot = self.scoped_snapshot(game, request.as_of_ms, &request.scope, &definitions).await?;
            snapshot.lookups = request.tables.lookups(&lookups, request.as_of_ms);
        }
        snapshot.time_zone.clone_from(&request.time_zone);
        snapshot.has_zoned_times = super::has_zoned_times(&self.node) && !request.has_plain_times;
        Ok((snapshot, definitions, lookups))
    }

    /// Implements [`SqlBackend::context`].
    async fn open_context(&self, game: &str, request: SessionRequest) -> Result<SessionContext, SqlError> {
        // System table queries need no permit, so that an operator can still inspect a saturated node.
        let permit = if request.reads_tables { Some(self.acquire_permit(game).await?) } else { None };
        let (snapshot, definitions, lookups) = self.open_snapshot(game, &request).await?;
        let shards = snapshot.shards.clone();
        let is_past = snapshot.as_of.is_some();

        let context = self.context_of(game, snapshot)?;
        request.tables.install(&context, game, &lookups, |name| self.is_entity_table(game, name))?;
        context.state_ref().write().config_mut().set_extension(Arc::new(definitions));
        // The permit is released when the last user of the context drops it.
        context.state_ref().write().config_mut().set_extension(Arc::new(permit));

        // System tables have no history, so `AS OF` queries do not get them.
        if let (Some(catalog), Some(access)) =
            (context.catalog(game).filter(|_| !shards.is_empty() && !is_past), request.access)
        {
            let tables = Arc::new(SystemTables::new(self.node.clone(), self.activity.clone(), access, game, shards));
            context.register_udtf(VERIFY_ROLLUP, tables.clone());
            catalog.register_schema(GALOO, tables)?;
        }
        Ok(context)
    }
}

impl SqlBackend for NodeSql {
    fn games(&self) -> Vec<String> {
        self.node.local().router().names().into_iter().filter(|game| game != SYSTEM_GAME).collect()
    }

    fn now_ms(&self) -> i64 {
        self.node.clock().cluster_time_ms().cast_signed()
    }

    forward_async!(
        fn snapshot_time_ms<'a>(game: &'a str) -> Result<Option<i64>, SqlError>
        => NodeSql::consistent_time_ms
    );

    fn node(&self) -> Option<&Arc<Node>> {
        Some(&self.node)
    }

    fn cluster_tables(&self, access: &Access) -> Option<Arc<dyn SchemaProvider>> {
        Some(Arc::new(SystemTables::new(self.node.clone(), self.activity.clone(), access.clone(), "", Arc::default())))
    }

    forward_async!(fn change_user(change: UserChange) -> Result<(), SqlError> => NodeSql::apply_user_change);

    forward_async!(
        fn change_pipe<'a, 'b>(game: &'a str, change: &'b PipeChange) -> Result<(), SqlError>
        => NodeSql::apply_pipe_change
    );

    forward_async!(
        fn context<'a>(game: &'a str, request: SessionRequest) -> Result<SessionContext, SqlError>
        => NodeSql::open_context
    );

    fn plan_directly<'a>(
        &'a self,
        game: &'a str,
        request: &'a SessionRequest,
        query: &'a DirectQuery<'_>,
        parameter_types: &'a [Option<Type>],
    ) -> BoxFuture<'a, Result<Option<DirectPlan>, SqlError>> {
        Box::pin(async move {
            // A query that cannot be direct must not take two snapshots.
            let is_local = |(shard, _)| self.node.local().has_local_replica(shard);
            let has_table = query.reads_built_in_table() || self.is_entity_table(game, &query.table);
            if !has_table || !self.node.local().router().game(game).is_some_and(|game| game.shards.iter().all(is_local))
            {
                return Ok(None);
            }
            let permit = self.acquire_permit(game).await?;
            let (snapshot, ..) = self.open_snapshot(game, request).await?;
            let planned = self.engine.plan_directly(game, snapshot, query, parameter_types).await;
            Ok(planned.map(|(session, plan)| DirectPlan { session, plan, permit }))
        })
    }

    fn physical_plan<'a>(
        &self,
        session: &'a SessionState,
        plan: &'a LogicalPlan,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>, DataFusionError>> {
        let mut operators = 0;
        // The closure never fails.
        let _ = plan.apply_with_subqueries(|_| {
            operators += 1;
            Ok(if operators > INLINE_OPERATORS_MAX { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        });
        if operators <= INLINE_OPERATORS_MAX {
            return galoo_query::physical_plan(session, plan).boxed();
        }
        let session = session.clone();
        let plan = plan.clone();
        interruptible(async move { galoo_query::physical_plan(&session, &plan).await }).boxed()
    }

    fn writer(&self) -> Option<&dyn WriteBackend> {
        Some(self)
    }

    fn task(&self, session: &SessionState) -> Arc<TaskContext> {
        self.engine.task(session)
    }

    fn admit(&self, plan: Arc<dyn ExecutionPlan>, task: Arc<TaskContext>) -> BoxFuture<'_, Result<Admitted, SqlError>> {
        admission::admit(&self.node, plan, task).boxed()
    }

    fn for_client(&self, client: SocketAddr, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.share.run(Some(client), work))
    }

    fn dir(&self, target: &str) -> Result<(Arc<dyn ObjectStore>, Path), SqlError> {
        destinations::open(target, &self.copies).map(|dir| (dir.store, dir.path))
    }

    forward_async!(
        fn publish<'a, 'b>(game: &'a str, target: &'b str) -> Result<u64, SqlError>
        => NodeSql::publish_events
    );

    fn check_capacity(&self) -> Result<(), SqlError> {
        disk_capacity(&self.node)
    }

    fn convert_scan_error(&self, error: &(dyn std::error::Error + 'static)) -> Option<SqlError> {
        if error.is::<tonic::Status>() {
            let message = "lost the connection to a node that was running part of the query";
            return Some(
                SqlError::new(sqlstate::CANNOT_CONNECT_NOW, message)
                    .with_hint("retry the query: another replica will serve it"),
            );
        }
        let of_storage = |failure| SqlError::new(code_of_storage(failure), failure.to_string());
        error.downcast_ref().map(sql_error).or_else(|| error.downcast_ref().map(of_storage))
    }

    forward_async!(
        fn define<'a, 'b>(game: &'a str, ddl: &'b Ddl) -> Result<Defined, SqlError>
        => NodeSql::define_any
    );
}
