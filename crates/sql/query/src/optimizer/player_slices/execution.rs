//! Runs a chain of operators once for each slice, and divides a slice that does not fit into memory.
//!
//! Each slice decodes the dictionaries and the boundary pages of every run again, so slices are as large as possible:
//! at first, one for each shard or partition. A chain returns no row before it has read its whole slice. It can
//! therefore run without spilling, and be started again on smaller slices if its memory is exhausted. The progress of
//! the scan at that point tells how many are needed. Only a slice that would need too many spills.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use datafusion::{
    common::{resources_datafusion_err, tree_node::TreeNodeRecursion},
    error::{DataFusionError, Result},
    execution::{
        SendableRecordBatchStream, TaskContext,
        disk_manager::{DiskManager, DiskManagerMode},
        memory_pool::MemoryLimit,
        runtime_env::RuntimeEnv,
    },
    physical_expr::{EquivalenceProperties, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, future::ready, stream};
use galoo_proto::{ShardId, Token, TokenRange};
use galoo_storage::{
    rollup::read::sliced::token_slices,
    scan::EventFilter,
    view::{Batches, Source, View},
};

use super::Plan;
use crate::{
    limits::memory,
    tables::{events::ScanSource, stream::with_extension},
};

/// A slice is divided into at most about this many, also in several steps.
const DIVISOR_MAX: u64 = 64;
/// Smaller slices are planned to use this share of the memory that the larger one has exhausted.
const PLANNED_USE: f64 = 0.8;

/// Some tokens of a shard.
#[derive(Clone, Copy, Debug)]
struct Part {
    shard: ShardId,
    tokens: TokenRange,
    /// The product of the numbers of parts into which its ancestors were divided. Above [`DIVISOR_MAX`], it may spill.
    divisor: u64,
}

/// One execution of a chain, as an extension of its task. The scan reads only this slice.
#[derive(Debug)]
pub(crate) struct Slice {
    part: Part,
    /// The stored rows of the shard that the scan has to pass, and of the sources that it has begun.
    rows_total: AtomicU64,
    rows_begun: AtomicU64,
    /// The estimated rows that are left of the current source.
    rows_left: AtomicU64,
    /// The number of the shard's tokens for each one of the slice.
    tokens_ratio: AtomicU64,
    large_player: Mutex<Option<Token>>,
}

impl Slice {
    /// Returns the slice of a task, unless its operators must be able to spill.
    pub(in crate::optimizer) fn in_memory(task: &TaskContext) -> Option<Arc<Self>> {
        task.session_config().get_extension::<Self>().filter(|slice| slice.part.divisor <= DIVISOR_MAX)
    }

    /// Returns the slice's part of the sources of a scan, oldest first.
    pub(crate) fn select<'s>(&self, all: impl Iterator<Item = &'s ScanSource>) -> Vec<ScanSource> {
        let Part { shard, tokens, .. } = self.part;
        let length = |tokens: TokenRange| (tokens.end.wrapping_sub(1) - tokens.start).saturating_add(1);
        let mut sources = Vec::new();
        for (view, source, filter) in all.filter(|(view, ..)| view.shard() == shard) {
            self.tokens_ratio.store(length(view.range()) / length(tokens), Relaxed);
            // A filter on the shard's own range would reject nothing.
            let tokens = if tokens == view.range() { TokenRange::FULL } else { tokens };
            sources.push((
                view.clone(),
                source.clone(),
                Arc::new(EventFilter { tokens, ..EventFilter::clone(filter) }),
            ));
        }
        sources.sort_by_key(|(_, source, _)| source.first_seq());

        let is_in_time = |(_, source, filter): &ScanSource| {
            let (first_ms, last_ms) = source.times();
            filter.time_ms.start <= last_ms && first_ms < filter.time_ms.end
        };
        // The others come last, where the scan only counts them as pruned.
        sources.sort_by_key(|source| !is_in_time(source));
        let rows = sources.iter().filter(|source| is_in_time(source)).map(|(_, source, _)| source.rows());
        self.rows_total.store(rows.sum(), Relaxed);
        sources
    }

    /// Records the progress of the scan while it reads the batches of a source.
    pub(crate) fn counting(self: &Arc<Self>, source: &Source, batches: Batches) -> Batches {
        self.rows_begun.fetch_add(source.rows(), Relaxed);
        self.rows_left.store(source.rows(), Relaxed);
        let slice = self.clone();
        Box::new(batches.inspect(move |batch| {
            let rows = batch.as_ref().map_or(0, |batch| batch.num_rows() as u64);
            let passed = rows.saturating_mul(slice.tokens_ratio.load(Relaxed));
            slice.rows_left.store(slice.rows_left.load(Relaxed).saturating_sub(passed), Relaxed);
        }))
    }

    fn large_player(&self) -> MutexGuard<'_, Option<Token>> {
        self.large_player.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error that makes a player with too many rows a slice of its own, which may spill.
    pub(super) fn isolate(&self, player: &str) -> DataFusionError {
        *self.large_player() = Some(Token::of(player));
        resources_datafusion_err!("one player has too many events to be sorted in memory")
    }

    /// Returns the slices that replace this one after it has exhausted its memory.
    fn smaller(&self) -> Vec<Part> {
        let Part { tokens, divisor, .. } = self.part;
        let part = |tokens, divisor| Part { tokens, divisor, ..self.part };
        if let Some(Token(token)) = *self.large_player() {
            let own = TokenRange { start: token, end: token.wrapping_add(1) };
            let before = (tokens.start < token).then_some(TokenRange { start: tokens.start, end: token });
            let after = (own.end != tokens.end).then_some(TokenRange { start: own.end, end: tokens.end });
            let others = before.into_iter().chain(after).map(|tokens| part(tokens, divisor * 3));
            return others.chain([part(own, u64::MAX)]).collect();
        }

        let rows_read = self.rows_begun.load(Relaxed) - self.rows_left.load(Relaxed);
        let needed = self.rows_total.load(Relaxed) as f64 / (rows_read.max(1) as f64 * PLANNED_USE);
        let count = (needed.ceil() as u64).max(2);
        match divisor.saturating_mul(count) {
            divisor @ ..=DIVISOR_MAX => token_slices(tokens, count).into_iter().map(|own| part(own, divisor)).collect(),
            _ => vec![part(tokens, u64::MAX)],
        }
    }
}

/// With `n` partitions, partition `i` runs the slices `i`, `i + n` and so on. Each of those starts only after the
/// previous one has ended and released its memory.
#[derive(Debug)]
pub(crate) struct SlicesExec {
    input: Plan,
    parts: Arc<[Part]>,
    properties: Arc<PlanProperties>,
}

impl SlicesExec {
    /// `input` must have one scan, of the events of `shards`, and no repartition.
    pub(super) fn new(input: Plan, shards: &[View], partitions: usize) -> Self {
        let count = partitions.div_ceil(shards.len()) as u64;
        let parts = shards.iter().flat_map(|view| {
            let slices = token_slices(view.range(), count).into_iter();
            slices.map(|tokens| Part { shard: view.shard(), tokens, divisor: 1 })
        });
        let properties = PlanProperties::new(
            EquivalenceProperties::new(input.schema()),
            Partitioning::UnknownPartitioning(partitions),
            input.pipeline_behavior(),
            input.boundedness(),
        );
        Self { input, parts: parts.collect(), properties: Arc::new(properties) }
    }

    fn partitions(&self) -> usize {
        self.properties.partitioning.partition_count()
    }
}

/// The remaining slices of one partition.
struct Slices {
    input: Plan,
    partition: usize,
    task: Arc<TaskContext>,
    /// The partition's share of the query's memory, without a disk.
    in_memory: Arc<RuntimeEnv>,
    /// The next one is last.
    left: Vec<Part>,
}

impl Slices {
    /// Starts slices until one returns a row, and returns the rows of that one.
    async fn next(mut self) -> Result<Option<(SendableRecordBatchStream, Self)>> {
        while let Some(part) = self.left.pop() {
            let slice = Arc::new(Slice {
                part,
                rows_total: AtomicU64::default(),
                rows_begun: AtomicU64::default(),
                rows_left: AtomicU64::default(),
                tokens_ratio: AtomicU64::default(),
                large_player: Mutex::default(),
            });
            let may_spill = part.divisor > DIVISOR_MAX;
            let task = with_extension(&self.task, slice.clone());
            let task = if may_spill { task } else { task.with_runtime(self.in_memory.clone()) };
            let batches = stream::iter([self.input.execute(self.partition, Arc::new(task))]).try_flatten();
            let mut batches = batches.try_filter(|batch| ready(batch.num_rows() > 0));
            match batches.try_next().await {
                Ok(Some(first)) => {
                    let all = stream::iter([Ok(first)]).chain(batches);
                    return Ok(Some((Box::pin(RecordBatchStreamAdapter::new(self.input.schema(), all)), self)));
                }
                Ok(None) => {}
                Err(error) if !may_spill && matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)) => {
                    self.left.extend(slice.smaller());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

impl DisplayAs for SlicesExec {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SlicesExec: {} slices of players, {} at a time", self.parts.len(), self.partitions())
    }
}

impl ExecutionPlan for SlicesExec {
    fn name(&self) -> &'static str {
        "SlicesExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        match <[_; 1]>::try_from(children) {
            Ok([input]) => Ok(Arc::new(Self { input, parts: self.parts.clone(), properties: self.properties.clone() })),
            Err(children) => Err(DataFusionError::Internal(format!("SlicesExec has {} children", children.len()))),
        }
    }

    fn execute(&self, partition: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        // Without equal shares, one partition could leave the others only tiny slices.
        let shared = match task.memory_pool().memory_limit() {
            MemoryLimit::Finite(bytes_max) => memory::part_of(&task.runtime_env(), bytes_max / self.partitions()),
            _ => task.runtime_env(),
        };
        let disk_manager = Arc::new(DiskManager::builder().with_mode(DiskManagerMode::Disabled).build()?);
        let slices = Slices {
            input: self.input.clone(),
            partition: partition % self.input.output_partitioning().partition_count(),
            task,
            in_memory: Arc::new(RuntimeEnv { disk_manager, ..Arc::unwrap_or_clone(shared) }),
            left: self.parts.iter().copied().skip(partition).step_by(self.partitions()).collect(),
        };
        let batches = stream::try_unfold(slices, Slices::next).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
