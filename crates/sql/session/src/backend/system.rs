//! The system tables in each game's `galoo` schema, which expose the state of the cluster.
//!
//! The table schemas are static. Rows are computed only when a table is scanned, and are those that the client
//! may see.

mod access;
mod indexes;
mod ingest;
mod jobs;
mod pipes;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use datafusion::{
    arrow::{
        array::{ArrayRef, RecordBatch, new_empty_array},
        datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
    },
    catalog::{SchemaProvider, Session, TableFunctionArgs, TableFunctionImpl, TableProvider},
    common::{ScalarValue, internal_err, plan_err},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    logical_expr::{Expr, TableType},
    physical_plan::{
        ExecutionPlan,
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use futures::{StreamExt, stream};
use galoo_node::{
    Node, NodeError, Verified, blocking, rollup_status,
    trace::{self, SlowRequest},
    type_changes,
};
use galoo_proto::{
    RollupId,
    admin::{NodeStatus, PropertyStatus, RollupStatus, ShardStatus, VerifyRollupRequest, VerifyRollupResponse},
    duration::duration_text,
    rollup::{Rollup, Tier},
    value::EntityKind,
};
use galoo_storage::view::{Source, View};

use self::{ingest::IngestTable, pipes::PipeTable};
use crate::{
    access::{Access, Action, Permission},
    activity::{Activity, Session as Connection},
    boxed::forward_async,
    scalars::array_of,
};

/// The name of the system schema.
pub const GALOO: &str = "galoo";

/// The name of the table function that verifies a rollup table against the raw events.
pub const VERIFY_ROLLUP: &str = "verify_rollup";

/// A column definition: its name, its type, and a function that extracts its value from a row.
type Column<R> = (&'static str, DataType, fn(&R) -> ScalarValue);

const TIME: DataType = DataType::Timestamp(TimeUnit::Millisecond, None);

fn int(count: u64) -> ScalarValue {
    i64::try_from(count).ok().into()
}

fn time(at_ms: i64) -> ScalarValue {
    ScalarValue::TimestampMillisecond(Some(at_ms), None)
}

/// Converts Unix milliseconds to a timestamp, with 0 as null.
fn optional_time(at_ms: u64) -> ScalarValue {
    ScalarValue::TimestampMillisecond(i64::try_from(at_ms).ok().filter(|at_ms| *at_ms > 0), None)
}

fn moment(at: SystemTime) -> ScalarValue {
    optional_time(at.duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0)))
}

fn text(text: &str) -> ScalarValue {
    Some(text).filter(|text| !text.is_empty()).into()
}

fn list(numbers: &[u64]) -> ScalarValue {
    let numbers: Vec<_> = numbers.iter().map(|number| int(*number)).collect();
    ScalarValue::List(ScalarValue::new_list_nullable(&numbers, &DataType::Int64))
}

fn lists() -> DataType {
    DataType::new_list(DataType::Int64, true)
}

fn nodes() -> Vec<Column<NodeStatus>> {
    vec![
        ("node", DataType::Int64, |node| int(node.id)),
        ("grpc_addr", DataType::Utf8, |node| text(&node.grpc_addr)),
        ("pg_addr", DataType::Utf8, |node| text(&node.pg_addr)),
        ("http_addr", DataType::Utf8, |node| text(&node.http_addr)),
        ("zone", DataType::Utf8, |node| text(&node.zone)),
        ("state", DataType::Utf8, |node| {
            text(&node.state().as_str_name().trim_start_matches("NODE_").to_ascii_lowercase())
        }),
        ("is_reachable", DataType::Boolean, |node| node.reachable.into()),
        ("is_slow", DataType::Boolean, |node| node.slow.into()),
        ("replicas", DataType::Int64, |node| int(node.replicas)),
        ("leads", DataType::Int64, |node| int(node.leads)),
        ("commands_behind", DataType::Int64, |node| int(node.lag)),
        ("bytes_free", DataType::Int64, |node| int(node.bytes_free)),
        ("log_write_us", DataType::Int64, |node| int(node.log_write_us)),
    ]
}

fn shards() -> Vec<Column<ShardStatus>> {
    vec![
        ("shard", DataType::Int64, |shard| int(shard.shard)),
        ("log_of", DataType::Int64, |shard| int(shard.group)),
        ("leader", DataType::Int64, |shard| int(shard.leader)),
        ("nodes", lists(), |shard| list(&shard.voters)),
        ("moves_to", lists(), |shard| list(&shard.wanted)),
        ("first_token", DataType::Utf8, |shard| text(&format!("{:016x}", shard.start))),
        ("last_token", DataType::Utf8, |shard| text(&format!("{:016x}", shard.end.wrapping_sub(1)))),
        ("events", DataType::Int64, |shard| int(shard.events)),
        ("segments", DataType::Int64, |shard| int(shard.segments)),
        ("segment_bytes", DataType::Int64, |shard| int(shard.segment_bytes)),
        ("chunks", DataType::Int64, |shard| int(shard.chunks)),
        ("chunk_bytes", DataType::Int64, |shard| int(shard.chunk_bytes)),
        ("applied", DataType::Int64, |shard| int(shard.applied)),
        ("state_bytes", DataType::Int64, |shard| int(shard.state_bytes)),
    ]
}

/// A shard id and one of that shard's chunks or segments.
type StoredSource = (u64, Source);

fn segments() -> Vec<Column<StoredSource>> {
    vec![
        ("shard", DataType::Int64, |(shard, _)| int(*shard)),
        ("kind", DataType::Utf8, |(_, source)| {
            text(if matches!(source, Source::Chunk(_)) { "chunk" } else { "segment" })
        }),
        ("first_seq", DataType::Int64, |(_, source)| int(source.first_seq().0)),
        ("last_seq", DataType::Int64, |(_, source)| int(source.last_seq().0)),
        ("events", DataType::Int64, |(_, source)| int(source.rows())),
        ("bytes", DataType::Int64, |(_, source)| int(source.bytes())),
        ("first_event_time", TIME, |(_, source)| time(source.times().0)),
        ("last_event_time", TIME, |(_, source)| time(source.times().1)),
    ]
}

/// One tier of a rollup, which is one SQL table.
struct RollupTier {
    rollup: Rollup,
    table: String,
    tier: Tier,
    status: RollupStatus,
    verified: Option<Verified>,
}

fn rollups() -> Vec<Column<RollupTier>> {
    vec![
        ("rollup", DataType::Utf8, |tier| text(&tier.rollup.name)),
        ("table_name", DataType::Utf8, |tier| text(&tier.table)),
        ("bucket", DataType::Utf8, |tier| match tier.tier.months() {
            0 => text(&duration_text(tier.tier.bucket_ms.unsigned_abs())),
            1 => text("1 month"),
            months => text(&format!("{months} months")),
        }),
        ("kept_for", DataType::Utf8, |tier| match tier.tier.retention_ms {
            0 => ScalarValue::Utf8(None),
            retention_ms => text(&duration_text(retention_ms)),
        }),
        ("events", DataType::Int64, |tier| int(tier.status.events)),
        ("events_behind", DataType::Int64, |tier| int(tier.status.events.saturating_sub(tier.status.covered))),
        // Earlier buckets are final, except for late events.
        ("last_bucket", TIME, |tier| ScalarValue::TimestampMillisecond(tier.status.last_bucket_ms, None)),
        ("late_events", DataType::Int64, |tier| int(tier.status.late)),
        ("events_in_other", DataType::Int64, |tier| tier.status.other.map_or(ScalarValue::Int64(None), int)),
        ("verified_at", TIME, |tier| optional_time(tier.verified.map_or(0, |verified| verified.at_ms))),
        ("buckets_verified", DataType::Int64, |tier| {
            tier.verified.map_or(ScalarValue::Int64(None), |verified| int(verified.buckets))
        }),
        ("buckets_different", DataType::Int64, |tier| {
            tier.verified.map_or(ScalarValue::Int64(None), |verified| int(verified.different))
        }),
        ("statement", DataType::Utf8, |tier| text(&tier.rollup.statement)),
        ("type_change", DataType::Utf8, |tier| ScalarValue::Utf8(tier.status.type_change.clone())),
        ("approximate", DataType::Utf8, |tier| match tier.status.approximate.as_slice() {
            [] => ScalarValue::Utf8(None),
            columns => text(&columns.join(", ")),
        }),
    ]
}

/// A property and the game's total number of events.
type PropertyCount = (PropertyStatus, u64);

/// Returns the number of events in which the property has a value.
fn events_with(property: &PropertyStatus) -> u64 {
    let PropertyStatus { bools, ints, floats, strings, objects_and_arrays, other_numbers, .. } = property;
    bools + ints + floats + strings + objects_and_arrays + other_numbers
}

fn properties() -> Vec<Column<PropertyCount>> {
    vec![
        ("property", DataType::Utf8, |(property, _)| text(&property.name)),
        ("column_type", DataType::Utf8, |(property, _)| text(&property.column_type)),
        ("declared", DataType::Utf8, |(property, _)| match property.declared {
            0 => ScalarValue::Utf8(None),
            _ => text(&property.declared().as_str_name().to_ascii_lowercase()),
        }),
        ("events", DataType::Int64, |(property, _)| int(events_with(property))),
        ("null_share", DataType::Float64, |(property, all)| {
            (1.0 - events_with(property) as f64 / (*all).max(1) as f64).into()
        }),
        ("misfits", DataType::Int64, |(property, _)| int(property.misfits)),
        ("first_seen", TIME, |(property, _)| optional_time(property.first_seen_ms)),
        // The last-seen time has a resolution of one hour, so it can precede the first-seen time.
        ("last_seen", TIME, |(property, _)| optional_time(property.last_seen_ms.max(property.first_seen_ms))),
    ]
}

fn entity_kinds() -> Vec<Column<EntityKind>> {
    vec![("name", DataType::Utf8, |kind| text(&kind.name)), ("prefix", DataType::Utf8, |kind| text(&kind.prefix))]
}

fn seconds(duration: Duration) -> ScalarValue {
    duration.as_secs_f64().into()
}

/// Returns the columns of `queries` and `slow_queries`: statements on this node, with their connections.
fn queries() -> Vec<Column<Connection>> {
    vec![
        ("pid", DataType::Int32, |session| session.pid.into()),
        ("username", DataType::Utf8, |session| text(&session.user)),
        ("application_name", DataType::Utf8, |session| text(&session.application)),
        ("client", DataType::Utf8, |session| text(&session.client.to_string())),
        ("began_at", TIME, |session| {
            session.statement.as_ref().map_or(optional_time(0), |statement| moment(statement.began_at))
        }),
        ("seconds", DataType::Float64, |session| {
            session.statement.as_ref().map_or(ScalarValue::Float64(None), |statement| seconds(statement.age()))
        }),
        ("query", DataType::Utf8, |session| text(session.statement.as_ref().map_or("", |statement| &statement.text))),
    ]
}

/// Returns the columns of `slow_requests`: the fields of this node's log of slow requests.
fn slow_requests() -> Vec<Column<SlowRequest>> {
    vec![
        ("began_at", TIME, |request| optional_time(request.began_ms)),
        ("protocol", DataType::Utf8, |request| text(request.protocol)),
        ("call", DataType::Utf8, |request| text(request.call)),
        ("outcome", DataType::Utf8, |request| text(request.outcome)),
        ("total_ms", DataType::Int64, |request| int(request.total_ms)),
        ("admission_ms", DataType::Int64, |request| int(request.admission_ms)),
        ("election_ms", DataType::Int64, |request| int(request.election_ms)),
        ("forwarding_ms", DataType::Int64, |request| int(request.forwarding_ms)),
        ("locks_ms", DataType::Int64, |request| int(request.locks_ms)),
        ("sync_ms", DataType::Int64, |request| int(request.sync_ms)),
        ("apply_ms", DataType::Int64, |request| int(request.apply_ms)),
        ("traceparent", DataType::Utf8, |request| text(request.traceparent.as_deref().unwrap_or_default())),
    ]
}

fn verified() -> Vec<Column<VerifyRollupResponse>> {
    vec![
        ("buckets", DataType::Int64, |report| int(report.buckets)),
        ("events", DataType::Int64, |report| int(report.events)),
        ("hash", DataType::Utf8, |report| text(&format!("{:016x}", report.hash))),
        ("different", DataType::Int64, |report| int(report.different)),
        ("first_different", TIME, |report| {
            report.different_ms.first().map_or(optional_time(0), |bucket| time(*bucket))
        }),
        ("skipped", DataType::Int64, |report| int(report.skipped.unwrap_or(0))),
        ("first_skipped", TIME, |report| report.first_skipped_ms.map_or(optional_time(0), time)),
        ("skipped_reason", DataType::Utf8, |report| {
            ScalarValue::Utf8(report.first_skipped_ms.map(|_| report.skipped_reason.clone()))
        }),
    ]
}

fn schema_of<R>(columns: &[Column<R>]) -> SchemaRef {
    let fields = columns.iter().map(|(name, data_type, _)| Field::new(*name, data_type.clone(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn batch_of<R>(columns: &[Column<R>], rows: &[R]) -> Result<RecordBatch> {
    let arrays = columns.iter().map(|(_, data_type, value)| match rows.is_empty() {
        true => Ok(new_empty_array(data_type)),
        false => array_of(rows.iter().map(value).collect()),
    });
    Ok(RecordBatch::try_new(schema_of(columns), arrays.collect::<Result<Vec<ArrayRef>>>()?)?)
}

/// Identifies a system table.
#[derive(Clone, Debug, PartialEq)]
enum Table {
    Nodes,
    Shards,
    Segments,
    Rollups,
    Properties,
    EntityKinds,
    Indexes,
    Queries,
    SlowQueries,
    SlowRequests,
    Pipes(PipeTable),
    Ingest(IngestTable),
    Jobs,
    JobRejections,
    AuditLog,
    Grants,
    /// The result of `verify_rollup`.
    Verified(VerifyRollupRequest),
}

/// The system tables by name.
const TABLES: [(&str, Table); 28] = [
    ("nodes", Table::Nodes),
    ("shards", Table::Shards),
    ("segments", Table::Segments),
    ("rollups", Table::Rollups),
    ("properties", Table::Properties),
    ("entity_kinds", Table::EntityKinds),
    ("indexes", Table::Indexes),
    ("queries", Table::Queries),
    ("slow_queries", Table::SlowQueries),
    ("slow_requests", Table::SlowRequests),
    ("topics", Table::Pipes(PipeTable::Topics)),
    ("topic_partitions", Table::Pipes(PipeTable::TopicPartitions)),
    ("sources", Table::Pipes(PipeTable::Sources)),
    ("sinks", Table::Pipes(PipeTable::Sinks)),
    ("alerts", Table::Pipes(PipeTable::Alerts)),
    ("dead_letters", Table::Pipes(PipeTable::DeadLetters)),
    ("alert_history", Table::Pipes(PipeTable::AlertHistory)),
    ("schedules", Table::Pipes(PipeTable::Schedules)),
    ("schedule_history", Table::Pipes(PipeTable::ScheduleHistory)),
    ("event_types", Table::Ingest(IngestTable::EventTypes)),
    ("ingest_rules", Table::Ingest(IngestTable::Rules)),
    ("ingest_settings", Table::Ingest(IngestTable::Settings)),
    ("violations", Table::Ingest(IngestTable::Violations)),
    ("quarantine", Table::Ingest(IngestTable::Quarantine)),
    ("jobs", Table::Jobs),
    ("job_rejections", Table::JobRejections),
    ("audit_log", Table::AuditLog),
    ("grants", Table::Grants),
];

/// The clients that may read a table of their database.
#[derive(Clone, Copy, PartialEq)]
enum Audience {
    /// Every reader of the game sees the same rows.
    Game,
    /// The rows depend on the client's grants.
    Filtered,
    Operators,
}

/// Returns whether every reader of a game sees the same rows in the system table `name`.
pub(crate) fn is_of_game(name: &str) -> bool {
    TABLES.iter().any(|(table_name, table)| *table_name == name && table.audience() == Audience::Game)
}

impl Table {
    fn audience(&self) -> Audience {
        use PipeTable::{AlertHistory, Alerts, DeadLetters, Sinks, Sources, TopicPartitions, Topics};
        match self {
            Self::Shards | Self::Segments | Self::Rollups | Self::Properties | Self::Verified(_) => Audience::Game,
            Self::Pipes(Sources | Sinks | Alerts | DeadLetters | AlertHistory) | Self::Ingest(_) => Audience::Game,
            Self::Pipes(PipeTable::Schedules | PipeTable::ScheduleHistory) => Audience::Game,
            Self::EntityKinds | Self::Indexes => Audience::Game,
            Self::Queries | Self::SlowQueries | Self::Grants | Self::Pipes(Topics | TopicPartitions) => {
                Audience::Filtered
            }
            Self::Jobs | Self::JobRejections => Audience::Game,
            Self::Nodes | Self::SlowRequests | Self::AuditLog => Audience::Operators,
        }
    }

    fn schema(&self) -> SchemaRef {
        match self {
            Self::Nodes => schema_of(&nodes()),
            Self::Shards => schema_of(&shards()),
            Self::Segments => schema_of(&segments()),
            Self::Rollups => schema_of(&rollups()),
            Self::Properties => schema_of(&properties()),
            Self::EntityKinds => schema_of(&entity_kinds()),
            Self::Indexes => schema_of(&indexes::columns()),
            Self::Queries | Self::SlowQueries => schema_of(&queries()),
            Self::SlowRequests => schema_of(&slow_requests()),
            Self::Pipes(table) => table.schema(),
            Self::Ingest(table) => table.schema(),
            Self::Jobs => schema_of(&jobs::jobs()),
            Self::JobRejections => schema_of(&jobs::rejections()),
            Self::AuditLog => schema_of(&access::audit_log()),
            Self::Grants => schema_of(&access::grants()),
            Self::Verified(_) => schema_of(&verified()),
        }
    }
}

/// The system schema of one game, over one read snapshot of its shards.
#[derive(Clone)]
pub struct SystemTables {
    node: Arc<Node>,
    activity: Arc<Activity>,
    access: Access,
    game: String,
    views: Arc<[View]>,
}

impl fmt::Debug for SystemTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SystemTables").field("game", &self.game).finish_non_exhaustive()
    }
}

impl SystemTables {
    /// Creates the system schema of `game`. `views` is the read snapshot of its shards. Without shards, the schema has
    /// only the audit log and the grants.
    pub fn new(node: Arc<Node>, activity: Arc<Activity>, access: Access, game: &str, views: Arc<[View]>) -> Self {
        Self { node, activity, access, game: game.to_owned(), views }
    }

    fn tables(&self) -> impl Iterator<Item = (&'static str, Table)> {
        TABLES
            .into_iter()
            .filter(|(_, table)| !self.views.is_empty() || matches!(table, Table::AuditLog | Table::Grants))
    }

    async fn rows(&self, table: &Table) -> Result<RecordBatch> {
        let failed = |error: NodeError| DataFusionError::External(Box::new(error));
        match table {
            Table::Nodes | Table::Shards => {
                let mut status = self.node.status().own_status().await.map_err(failed)?;
                self.node.status().complete_status(&mut status).await;
                status.shards.retain(|shard| shard.game == self.game);
                match table {
                    Table::Nodes => batch_of(&nodes(), &status.nodes),
                    _ => batch_of(&shards(), &status.shards),
                }
            }
            Table::Segments => batch_of(&segments(), &self.read(Self::segments).await.map_err(failed)?),
            Table::Rollups => batch_of(&rollups(), &self.read(Self::rollups).await.map_err(failed)?),
            Table::Properties => {
                let response = self.node.catalog().properties(&self.game).await.map_err(failed)?;
                let all = response.properties.into_iter().map(|property| (property, response.events));
                batch_of(&properties(), &all.collect::<Vec<_>>())
            }
            Table::EntityKinds => batch_of(&entity_kinds(), &self.node.catalog().entity_kinds(&self.game)),
            Table::Indexes => {
                let rows = indexes::rows(&self.node, &self.game).await.map_err(failed)?;
                batch_of(&indexes::columns(), &rows)
            }
            Table::Queries | Table::SlowQueries => {
                let mut sessions = match table {
                    Table::Queries => self.activity.sessions(),
                    _ => self.activity.slow(),
                };
                let is_running = |session: &Connection| {
                    session.statement.as_ref().is_some_and(|statement| statement.duration.is_none())
                };
                sessions.retain(|session| {
                    session.database == self.game && (*table == Table::SlowQueries || is_running(session))
                });
                batch_of(&queries(), &self.access.visible_sessions(sessions))
            }
            Table::SlowRequests => batch_of(&slow_requests(), &trace::slow_requests()),
            Table::Pipes(_) | Table::Ingest(_) | Table::AuditLog => internal_err!("this table is read as a stream"),
            Table::Jobs => batch_of(&jobs::jobs(), &jobs::job_rows(&self.node, &self.game).await.map_err(failed)?),
            Table::JobRejections => internal_err!("this table is read as a stream"),
            Table::Grants => {
                batch_of(&access::grants(), &access::grant_rows(&self.node, &self.access).await.map_err(failed)?)
            }
            Table::Verified(request) => {
                self.require(Permission::Game(&self.game, Action::Analyze)).await?;
                let report = self.node.catalog().verify_rollup(request).await.map_err(failed)?;
                batch_of(&verified(), &[report])
            }
        }
    }

    async fn require(&self, permission: Permission<'_>) -> Result<()> {
        self.access.require(permission).await.map_err(|error| DataFusionError::External(Box::new(error)))
    }

    /// Runs a storage read on the blocking thread pool.
    async fn read<R: Send + 'static>(
        &self,
        rows: fn(&Self) -> galoo_storage::Result<Vec<R>>,
    ) -> Result<Vec<R>, NodeError> {
        let own = self.clone();
        Ok(blocking(move || rows(&own)).await??)
    }

    fn segments(&self) -> galoo_storage::Result<Vec<StoredSource>> {
        let mut stored = Vec::new();
        for view in self.views.iter() {
            let here = view.sources()?.iter().filter(|source| source.rows() > 0);
            stored.extend(here.map(|source| (view.shard().0, source.clone())));
        }
        Ok(stored)
    }

    fn rollups(&self) -> galoo_storage::Result<Vec<RollupTier>> {
        let rollups = self.views.first().map_or_else(|| Ok(Arc::default()), View::rollups)?;
        let mut all = Vec::new();
        let mut changes = type_changes(&self.views)?;
        for rollup in rollups.iter().filter(|rollup| !rollup.is_replaced(rollups.iter())) {
            let mut status = rollup_status(rollup, &self.views)?;
            status.type_change = changes.remove(&rollup.name);
            for (tier_index, (table, tier)) in rollup.tables().zip(rollup.tiers.clone()).enumerate() {
                let verified = self.node.catalog().last_verification(RollupId(rollup.id), tier_index);
                all.push(RollupTier { rollup: rollup.clone(), table, tier, status: status.clone(), verified });
            }
        }
        Ok(all)
    }

    /// Implements [`SchemaProvider::table`].
    async fn find_table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let Some((_, table)) = self.tables().find(|(table_name, _)| *table_name == name) else { return Ok(None) };
        if table.audience() == Audience::Operators {
            self.require(Permission::Operate).await?;
        }
        Ok(Some(SystemTable::new(self, table)))
    }
}

impl SchemaProvider for SystemTables {
    fn table_names(&self) -> Vec<String> {
        let is_operator = self.access.permits(Permission::Operate);
        let listed = self.tables().filter(|(_, table)| is_operator || table.audience() != Audience::Operators);
        listed.map(|(name, _)| name.to_owned()).collect()
    }

    fn table_exist(&self, name: &str) -> bool {
        self.tables().any(|(table_name, _)| table_name == name)
    }

    forward_async!(fn table<'a>(name: &'a str) -> Result<Option<Arc<dyn TableProvider>>> => SystemTables::find_table);
}

/// Implements `verify_rollup(table [, from, to])`.
impl TableFunctionImpl for SystemTables {
    fn call_with_args(&self, args: TableFunctionArgs<'_, '_>) -> Result<Arc<dyn TableProvider>> {
        let texts = args.exprs().iter().map(|expr| match expr {
            Expr::Literal(value, _) => value.try_as_str().flatten(),
            _ => None,
        });
        let texts: Option<Vec<&str>> = texts.collect();
        let at = |text: &str| {
            let at = ScalarValue::from(text).cast_to(&TIME)?;
            match at {
                ScalarValue::TimestampMillisecond(at_ms, _) => Ok(at_ms),
                _ => plan_err!("invalid timestamp {text:?}"),
            }
        };
        let (table, from_ms, to_ms) = match texts.as_deref() {
            Some([table]) => (*table, None, None),
            // The upper bound is inclusive, as with BETWEEN: a bucket that starts at `to` is verified.
            Some([table, from, to]) => (*table, at(from)?, at(to)?.map(|to_ms| to_ms.saturating_add(1))),
            _ => {
                return plan_err!(
                    "{VERIFY_ROLLUP} takes string literals: a rollup table name and, optionally, two timestamps"
                );
            }
        };
        let request = VerifyRollupRequest { game: self.game.clone(), table: table.to_owned(), from_ms, to_ms };
        Ok(SystemTable::new(self, Table::Verified(request)))
    }
}

/// One system table. It fetches no data until it is scanned.
#[derive(Clone, Debug)]
struct SystemTable {
    of: SystemTables,
    table: Table,
    schema: SchemaRef,
}

impl SystemTable {
    fn new(of: &SystemTables, table: Table) -> Arc<Self> {
        let schema = table.schema();
        Arc::new(Self { of: of.clone(), table, schema })
    }

    /// Implements [`TableProvider::scan`].
    async fn plan_scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rows: Arc<dyn PartitionStream> = Arc::new(self.clone());
        let plan = StreamingTableExec::try_new(self.schema.clone(), vec![rows], projection, [], false, limit)?;
        Ok(Arc::new(plan))
    }
}

impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    forward_async!(
        fn scan<'a, 'b, 'c>(
            state: &'a dyn Session,
            projection: Option<&'b Vec<usize>>,
            filters: &'c [Expr],
            limit: Option<usize>,
        ) -> Result<Arc<dyn ExecutionPlan>>
        => SystemTable::plan_scan
    );
}

impl PartitionStream for SystemTable {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let table = self.clone();
        let rows = match self.table {
            Table::Pipes(pipes) => pipes.scan(table.of.node, table.of.access, table.of.game),
            Table::Ingest(ingest) => ingest.scan(table.of.node, table.of.game),
            Table::JobRejections => jobs::scan_rejections(table.of.node, table.of.game),
            Table::AuditLog => access::scan_audit_log(table.of.node),
            _ => stream::once(async move { table.of.rows(&table.table).await }).boxed(),
        };
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows))
    }
}
