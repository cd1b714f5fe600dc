//! The execution plan node for scans of a game's tables. It describes the scan in EXPLAIN and reports read statistics
//! in EXPLAIN ANALYZE.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use arrow::datatypes::SchemaRef;
use datafusion::{
    catalog::TableProvider,
    common::{
        Statistics,
        stats::Precision,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    datasource::provider_as_source,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    logical_expr::LogicalPlan,
    physical_expr::{LexOrdering, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions, StatisticsArgs,
        metrics::{Count, Metric, MetricValue, MetricsSet},
        projection::ProjectionExec,
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use futures::StreamExt;
use galoo_proto::{
    Token,
    peer::{Texts, table_scan::Table},
};
use galoo_storage::{scan::ReadStats, view::View};

use crate::tables::{events, state};

/// A task that has consumed a scan's batches for this long yields, so that it can be cancelled and its thread can run
/// other tasks. Tokio's own budget counts batches, regardless of how long each takes.
const TIME_SLICE_MAX: Duration = Duration::from_millis(10);

/// Describes a scan for EXPLAIN. It is called only when the plan is displayed.
pub(crate) type Details = Arc<dyn Fn() -> String + Send + Sync>;

/// A scan: DataFusion's `StreamingTableExec` with a description and read statistics.
#[derive(Clone)]
pub(crate) struct TableExec {
    streams: Arc<dyn ExecutionPlan>,
    details: Details,
    reads: Arc<ReadStats>,
    /// The number of rows before filtering, if known.
    rows: Option<u64>,
    shards: Option<Shards>,
}

/// The description of a scan and its shards, sufficient to run it on the nodes that hold them.
#[derive(Clone)]
pub(crate) struct Shards {
    pub(crate) table: Arc<Table>,
    pub(crate) views: Arc<[View]>,
    pub(crate) partitions: usize,
}

impl Shards {
    /// Returns whether any shard is on another node.
    pub(crate) fn has_remote(&self) -> bool {
        self.views.iter().any(|view| view.remote_location().is_some())
    }
}

/// Returns the shards whose token ranges contain one of `players`, or all shards if `players` is `None`.
pub(crate) fn of_players(views: &Arc<[View]>, players: Option<&Texts>) -> Arc<[View]> {
    let Some(players) = players else { return views.clone() };
    let tokens: Vec<_> = players.texts.iter().map(|player| Token::of(player)).collect();
    views.iter().filter(|view| tokens.iter().any(|token| view.range().contains(*token))).cloned().collect()
}

/// Substitutes `table` for the single table that `plan` scans.
pub(crate) fn substitute(table: Arc<dyn TableProvider>, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let source = provider_as_source(table);
    plan.transform_down(|plan| {
        let LogicalPlan::TableScan(mut scan) = plan else { return Ok(Transformed::no(plan)) };
        scan.source = source.clone();
        Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
    })
}

/// Builds the execution plan that scans `table` on the shards `views`.
pub(crate) fn read(
    table: &Arc<Table>,
    views: &Arc<[View]>,
    partitions: usize,
    rows_max: Option<usize>,
) -> Result<TableExec> {
    // With one partition, DataFusion would treat a limit or sort as global, although it would run once per node.
    let is_spread = views.iter().any(|view| view.remote_location().is_some());
    let partitions = if is_spread { partitions.max(2) } else { partitions };
    let scan = match table.as_ref() {
        Table::Events(scan) => events::read(scan, views, partitions, rows_max)?,
        Table::State(scan) => state::read(scan, views, partitions, rows_max)?,
        Table::Metric(scan) => crate::metrics::native::read(scan, views, partitions, rows_max)?,
    };
    Ok(TableExec { shards: Some(Shards { table: table.clone(), views: views.clone(), partitions }), ..scan })
}

impl TableExec {
    /// Creates a scan over `partitions`, which record their reads in `reads`.
    pub(crate) fn new(
        schema: SchemaRef,
        partitions: Vec<Arc<dyn PartitionStream>>,
        ordering: Option<LexOrdering>,
        limit: Option<usize>,
        details: Details,
        reads: Arc<ReadStats>,
    ) -> Result<Self> {
        let streams = Arc::new(StreamingTableExec::try_new(schema, partitions, None, ordering, false, limit)?);
        Ok(Self { streams, details, reads, rows: None, shards: None })
    }

    /// Sets the number of rows before filtering, for the optimizer's statistics.
    pub(crate) fn with_row_count(self, rows: u64) -> Self {
        Self { rows: Some(rows), ..self }
    }

    /// Returns the number of rows before filtering, if it is known.
    pub(crate) fn row_count(&self) -> Option<u64> {
        self.rows
    }

    /// Appends a note to the description in EXPLAIN.
    pub(crate) fn with_note(self, note: &str) -> Self {
        let (details, note) = (self.details.clone(), note.to_owned());
        Self { details: Arc::new(move || format!("{}, {note}", details())), ..self }
    }

    /// Returns the scan's table and shards, if the scan can be split by shard.
    pub(crate) fn shards(&self) -> Option<&Shards> {
        self.shards.as_ref()
    }

    /// Returns whether this scans the `events` table.
    pub(crate) fn reads_events(&self) -> bool {
        self.shards.as_ref().is_some_and(|shards| matches!(shards.table.as_ref(), Table::Events(_)))
    }

    /// Returns whether this scans the events, the state or the metrics of more than a list of players.
    pub(crate) fn reads_many_players(&self) -> bool {
        self.shards.as_ref().is_some_and(|shards| match shards.table.as_ref() {
            Table::Events(scan) => scan.players.is_none(),
            Table::State(scan) => scan.players.is_none(),
            Table::Metric(scan) => scan.players.is_none(),
        })
    }

    fn with(&self, streams: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self { streams, ..self.clone() })
    }
}

impl fmt::Debug for TableExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableExec").field("streams", &self.streams).finish_non_exhaustive()
    }
}

impl DisplayAs for TableExec {
    fn fmt_as(&self, form: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match form {
            DisplayFormatType::Default | DisplayFormatType::Verbose => {
                write!(f, "TableExec: {}, ", (self.details)())?;
                self.streams.fmt_as(form, f)
            }
            DisplayFormatType::TreeRender => writeln!(f, "{}", (self.details)()),
        }
    }
}

impl ExecutionPlan for TableExec {
    fn name(&self) -> &'static str {
        "TableExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.streams.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batches = self.streams.execute(partition, context)?;
        let (schema, mut slice_started) = (batches.schema(), Instant::now());
        let batches = batches.then(move |batch| {
            let is_over = slice_started.elapsed() >= TIME_SLICE_MAX;
            if is_over {
                slice_started = Instant::now();
            }
            async move {
                if is_over {
                    tokio::task::yield_now().await;
                }
                batch
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut metrics = self.streams.metrics().unwrap_or_default();
        for (name, read) in self.reads.counts().filter(|(_, read)| *read > 0) {
            let count = Count::new();
            count.add(usize::try_from(read).unwrap_or(usize::MAX));
            metrics.push(Arc::new(Metric::new(MetricValue::Count { name: name.into(), count }, None)));
        }
        Some(metrics)
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema());
        if let (Some(rows), None) = (self.rows, args.partition()) {
            statistics.num_rows = Precision::Inexact(usize::try_from(rows).unwrap_or(usize::MAX));
        }
        Ok(Arc::new(statistics))
    }

    fn fetch(&self) -> Option<usize> {
        self.streams.fetch()
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Arc<dyn ExecutionPlan>> {
        self.streams.with_fetch(limit).map(|streams| self.with(streams))
    }

    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        // A remote scan is rebuilt from `shards.table`, which would not include the projection.
        if self.shards.as_ref().is_some_and(Shards::has_remote) {
            return Ok(None);
        }
        Ok(self.streams.try_swapping_with_projection(projection)?.map(|streams| self.with(streams)))
    }
}
