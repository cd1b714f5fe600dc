//! A scan of one of a game's tables, which says in EXPLAIN what it reads, and in EXPLAIN ANALYZE what that came to.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use arrow::datatypes::SchemaRef;
use datafusion::{
    common::{Statistics, stats::Precision, tree_node::TreeNodeRecursion},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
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

use crate::{events, state};

/// A task that has taken a scan's batches for so long yields before the next one. Only then can it be cancelled, or its thread serve others; Tokio's
/// own budget counts batches, however long each takes.
const TIME_SLICE_MAX: Duration = Duration::from_millis(10);

/// Tells more of a scan; asked only when somebody looks.
pub(crate) type Details = Arc<dyn Fn() -> String + Send + Sync>;

/// A scan: DataFusion's own of streams, with words and counts beside.
#[derive(Clone)]
pub(crate) struct TableExec {
    streams: Arc<dyn ExecutionPlan>,
    details: Details,
    reads: Arc<ReadStats>,
    /// Rows that are looked at, if it is known.
    rows: Option<u64>,
    shards: Option<Shards>,
}

/// What a scan reads of which shards: enough to do it where they are.
#[derive(Clone)]
pub(crate) struct Shards {
    pub(crate) table: Arc<Table>,
    pub(crate) views: Arc<[View]>,
    pub(crate) partitions: usize,
}

impl Shards {
    /// Whether any of them is on another node.
    pub(crate) fn has_remote(&self) -> bool {
        self.views.iter().any(|view| view.remote_location().is_some())
    }
}

/// The shards that may hold something of some players; all without.
pub(crate) fn of_players(views: &Arc<[View]>, players: Option<&Texts>) -> Arc<[View]> {
    let Some(players) = players else { return views.clone() };
    let tokens: Vec<_> = players.texts.iter().map(|player| Token::of(player)).collect();
    views.iter().filter(|view| tokens.iter().any(|token| view.range().contains(*token))).cloned().collect()
}

/// Reads a table of some shards.
pub(crate) fn read(
    table: &Arc<Table>,
    views: &Arc<[View]>,
    partitions: usize,
    rows_max: Option<usize>,
) -> Result<TableExec> {
    // What has one partition would have one on each node, and whoever limits or sorts it as a whole would not know.
    let is_spread = views.iter().any(|view| view.remote_location().is_some());
    let partitions = if is_spread { partitions.max(2) } else { partitions };
    let scan = match table.as_ref() {
        Table::Events(scan) => events::read(scan, views, partitions, rows_max)?,
        Table::State(scan) => state::read(scan, views, partitions, rows_max)?,
    };
    Ok(TableExec { shards: Some(Shards { table: table.clone(), views: views.clone(), partitions }), ..scan })
}

impl TableExec {
    /// Makes the scan of some partitions, which count what they read.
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

    /// Tells how many rows there are, before any filter.
    pub(crate) fn holding(self, rows: u64) -> Self {
        Self { rows: Some(rows), ..self }
    }

    /// Says more in EXPLAIN.
    pub(crate) fn noting(self, note: &str) -> Self {
        let (details, note) = (self.details.clone(), note.to_owned());
        Self { details: Arc::new(move || format!("{}, {note}", details())), ..self }
    }

    /// What it reads of which shards, if it can be done for some of them apart.
    pub(crate) fn shards(&self) -> Option<&Shards> {
        self.shards.as_ref()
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
        let (schema, mut turn) = (batches.schema(), Instant::now());
        let batches = batches.then(move |batch| {
            let is_over = turn.elapsed() >= TIME_SLICE_MAX;
            if is_over {
                turn = Instant::now();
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
        // A scan that is done elsewhere reads what its shards' table says.
        if self.shards.as_ref().is_some_and(Shards::has_remote) {
            return Ok(None);
        }
        Ok(self.streams.try_swapping_with_projection(projection)?.map(|streams| self.with(streams)))
    }
}
