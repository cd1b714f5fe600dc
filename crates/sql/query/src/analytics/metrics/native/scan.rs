//! The table `metric_rows`: the part of a metric that each shard computes from its own players.
//!
//! | Kind | Rows |
//! |---|---|
//! | days | the counts of players, per shard and day |
//! | sessions | the rows of the view `sessions` |
//! | minutes | the sessions that started minus those that ended, in any number of rows per minute |
//! | funnel | the players who reached a step, in at least one row per step |
//! | totals | the rows of the view `metric_totals`, per shard |
//! | session days | the rows of the view `daily_sessions`, per shard |
//! | activity | the rows of the view `metric_minutes`, per shard |
//! | lifetimes | the rows of the view `player_lifetimes` |
//! | scores | each player's best score, in the column of its type |

use std::{fmt, iter, ops::Range, slice, sync::Arc};

use arrow::{
    array::{ArrayRef, RecordBatch, RecordBatchOptions},
    datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
};
use datafusion::{
    catalog::TableProvider,
    error::Result,
    execution::{TaskContext, memory_pool::MemoryConsumer},
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::peer::{MetricScan, Texts, metric_scan::Kind, table_scan::Table};
use galoo_storage::{
    rollup::{
        read::cache::RollupCache,
        summary::{
            activity,
            days::{DIMENSIONS, MEASURES, REVENUE},
        },
    },
    scan::ReadStats,
    view::{CancelCheck, View},
};

use super::shard_rows;
use crate::{
    optimizer::pushdown,
    rollup::RollupTable,
    tables::{
        provider_methods::forward_scan,
        scan::{self, TableExec},
        stream::{Partition, Rows},
    },
};

/// The columns of the kind "days" after `day`.
pub(super) const COUNTS: [&str; 9] =
    ["active", "new", "week_change", "month_change", "on_1", "on_3", "on_7", "on_14", "on_28"];

/// Returns all columns of a kind of scan.
fn schema(kind: Kind) -> Schema {
    let time = |name: &str| Field::new(name, DataType::Timestamp(TimeUnit::Millisecond, None), false);
    let int = |name: &str| Field::new(name, DataType::Int64, false);
    let float = |name: &str| Field::new(name, DataType::Float64, false);
    let text = |name: &str| Field::new(name, DataType::Utf8View, false);
    let fields: Vec<Field> = match kind {
        Kind::Days => iter::once(time("day")).chain(COUNTS.map(int)).collect(),
        Kind::Sessions => vec![text("player_id"), int("session"), time("started"), time("ended"), int("events")],
        Kind::Minutes => vec![time("minute"), int("change")],
        Kind::Funnel => vec![int("step"), text("event_type"), int("players")],
        Kind::Totals => {
            let groups = DIMENSIONS.into_iter().chain(["currency"]).map(text).chain([int("age")]);
            let (counts, amounts) = MEASURES.split_at(REVENUE);
            let measures = counts.iter().copied().map(int).chain(amounts.iter().copied().map(float));
            iter::once(time("day")).chain(groups.map(|field| field.with_nullable(true))).chain(measures).collect()
        }
        Kind::SessionDays => vec![time("day"), int("sessions"), float("seconds")],
        Kind::Activity => iter::once(time("minute")).chain(activity::MEASURES.map(int)).collect(),
        Kind::Lifetimes => {
            vec![text("player_id"), time("first_event"), time("last_event"), int("active_days"), int("events")]
        }
        Kind::Scores => {
            vec![text("player_id"), int("int_score").with_nullable(true), float("float_score").with_nullable(true)]
        }
    };
    Schema::new(fields)
}

/// The index of the column `session` in the kind "sessions".
const SESSION_NUMBER: u32 = 1;

/// Returns the times that `filters` allow, as far as a kind of scan can use them.
fn time_range(kind: Kind, filters: &[Expr]) -> Range<i64> {
    let range_of = |column: &str| pushdown::time_range(filters, column);
    match kind {
        Kind::Totals | Kind::SessionDays => range_of("day"),
        Kind::Activity => range_of("minute"),
        Kind::Sessions => range_of("started").start.max(range_of("ended").start)..i64::MAX,
        Kind::Days | Kind::Minutes | Kind::Funnel | Kind::Lifetimes | Kind::Scores => i64::MIN..i64::MAX,
    }
}

/// `metric_rows` in one read snapshot.
#[derive(Clone)]
pub(crate) struct MetricTable {
    pub(super) scan: MetricScan,
    pub(super) views: Arc<[View]>,
    pub(super) partitions: usize,
    /// The rollup table that this one stands in for, whose warnings apply to it.
    pub(crate) replaced: Option<RollupTable>,
}

impl fmt::Debug for MetricTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricTable").field("scan", &self.scan).finish_non_exhaustive()
    }
}

impl MetricTable {
    /// Implements [`TableProvider::scan`].
    fn plan_scan(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let all: Vec<usize> = (0..self.schema().fields().len()).collect();
        let columns: Vec<u32> = projection.unwrap_or(&all).iter().map(|index| *index as u32).collect();
        let players = pushdown::event_filter(filters).players.map(|texts| Texts { texts });
        let views = scan::of_players(&self.views, players.as_ref());

        // A session's number depends on all earlier sessions.
        let is_numbered = self.scan.kind() == Kind::Sessions && columns.contains(&SESSION_NUMBER);
        let times_ms = time_range(self.scan.kind(), if is_numbered { &[] } else { filters });
        let from_ms = self.scan.from_ms.or((times_ms.start > i64::MIN).then_some(times_ms.start));
        let to_ms = (times_ms.end < i64::MAX).then_some(times_ms.end);
        let scan = MetricScan { columns, players, from_ms, to_ms, ..self.scan.clone() };
        Ok(Arc::new(scan::read(&Arc::new(Table::Metric(scan)), &views, self.partitions, limit)?))
    }
}

impl TableProvider for MetricTable {
    fn schema(&self) -> SchemaRef {
        Arc::new(schema(self.scan.kind()))
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(pushdown::decide(filters, |filter| {
            let filter = slice::from_ref(filter);
            pushdown::event_filter(filter).players.is_some()
                || time_range(self.scan.kind(), filter) != (i64::MIN..i64::MAX)
        }))
    }

    forward_scan!(plan_scan);
}

/// Builds the execution plan that computes the rows of `shards` on this node.
pub(crate) fn read(
    scan: &MetricScan,
    shards: &[View],
    partitions: usize,
    rows_max: Option<usize>,
) -> Result<TableExec> {
    let projection: Vec<usize> = scan.columns.iter().map(|index| *index as usize).collect();
    let projected = Arc::new(schema(scan.kind()).project(&projection)?);
    let (reads, partitions) = (Arc::new(ReadStats::default()), partitions.max(1));
    let reader = Arc::new(Reader { scan: scan.clone(), projection, schema: projected.clone() });
    let partition = |index: usize| {
        let views = shards.iter().skip(index).step_by(partitions);
        let views: Vec<View> = views.map(|view| view.clone().counting(reads.clone())).collect();
        let reader = reader.clone();
        let open = move |cancel_check: &CancelCheck, task: &TaskContext| reader.open(&views, cancel_check, task);
        let partition = Partition::of_rows(projected.clone(), format!("metric/{index}"), open);
        // Other queries wait while this one folds the latest events into the rollup cache.
        let uses_cache = matches!(scan.kind(), Kind::Days | Kind::Totals) || scan.rank_max.is_some();
        let partition = if uses_cache { partition.awaited_by_others() } else { partition };
        Arc::new(partition) as Arc<dyn PartitionStream>
    };
    let streams = (0..partitions).map(partition).collect();
    let from = scan.from_ms.map_or_else(String::new, |from_ms| format!(" from {from_ms} ms"));
    let ranks = scan.rank_max.map_or_else(String::new, |rank_max| format!(" to rank {rank_max}"));
    let details =
        format!("metric {} of {} shards{from}{ranks}", scan.kind().as_str_name().to_lowercase(), shards.len());
    TableExec::new(projected, streams, None, rows_max, Arc::new(move || details.clone()), reads)
}

/// The state that the partitions of a scan share.
struct Reader {
    scan: MetricScan,
    projection: Vec<usize>,
    /// The projected columns.
    schema: SchemaRef,
}

impl Reader {
    fn open(self: &Arc<Self>, views: &[View], cancel_check: &CancelCheck, task: &TaskContext) -> Result<Rows> {
        let memory = MemoryConsumer::new("GameMetrics").register(task.memory_pool());
        let views = views.iter().map(|view| view.clone().with_cancel_check(cancel_check.clone()));
        let reader = self.clone();
        let cache = task.session_config().get_extension::<RollupCache>().unwrap_or_default();
        let mut slices = Vec::new();
        for view in views {
            slices.extend(shard_rows::slices(&view, &self.scan)?.into_iter().map(|tokens| (view.clone(), tokens)));
        }
        Ok(Box::new(slices.into_iter().flat_map(move |(view, tokens)| {
            match shard_rows::read(&view, tokens, &reader.scan, &cache, &memory) {
                Ok(batches) => batches.iter().map(|all| reader.batch(all)).collect::<Vec<_>>(),
                Err(error) => vec![Err(error)],
            }
        })))
    }

    /// Projects all columns of the scan's kind to a batch.
    fn batch(&self, all: &[ArrayRef]) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(all.first().map(|column| column.len()));
        let columns = self.projection.iter().map(|index| all[*index].clone()).collect();
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?)
    }
}
