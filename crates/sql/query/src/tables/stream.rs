//! Table partitions that read shards on blocking threads, with bounded read-ahead.
//!
//! Passing a batch to another thread costs two context switches and the processor's cache. An operator that reduces a
//! scan to few rows therefore runs on the scan's thread ([`ScanThread`]), and only its results change threads.

use std::{any::Any, collections::HashMap, fmt, sync::Arc};

use arrow::{array::RecordBatch, datatypes::SchemaRef};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ExecutionPlan,
        stream::{RecordBatchReceiverStreamBuilder, RecordBatchStreamAdapter},
        streaming::PartitionStream,
    },
};
use futures::{StreamExt, executor::block_on_stream, stream};
use galoo_storage::{
    Error,
    scan::Step,
    view::{Batches, CancelCheck},
};
use tokio::sync::mpsc::Sender;

use crate::{
    external,
    limits::share::{Client, Pieces},
    pass_through::PassThrough,
    read_ahead::ReadAhead,
};

/// Maximum number of buffered batches. The reader blocks when the buffer is full.
const BATCHES_AHEAD_MAX: usize = 1;

/// The batches of a reader that can fail with any query error, such as a lack of memory.
pub(crate) type Rows = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

type Open = Arc<dyn Fn(&CancelCheck, &TaskContext) -> Result<Rows> + Send + Sync>;

/// One partition of a table. Each execution calls `open` again. A reader that works for a long time without producing a
/// batch must call the cancellation check.
#[derive(Clone)]
pub(crate) struct Partition {
    schema: SchemaRef,
    name: String,
    open: Open,
    /// Whether CPU throttling may also sleep in cancellation checks, not only between batches.
    pauses_within: bool,
}

impl Partition {
    pub(crate) fn new(
        schema: SchemaRef,
        name: String,
        open: impl Fn(&CancelCheck) -> galoo_storage::Result<Batches> + Send + Sync + 'static,
    ) -> Self {
        Self::in_task(schema, name, move |cancel_check, _| open(cancel_check).map_err(external))
    }

    /// Creates a partition whose reader gets the task context, so that it can reserve query memory.
    pub(crate) fn in_task(
        schema: SchemaRef,
        name: String,
        open: impl Fn(&CancelCheck, &TaskContext) -> Result<Batches> + Send + Sync + 'static,
    ) -> Self {
        Self::of_rows(schema, name, move |cancel_check, task| {
            Ok(Box::new(open(cancel_check, task)?.map(|batch| batch.map_err(external))) as Rows)
        })
    }

    /// Like [`Self::in_task`], for a reader that also reserves memory between batches.
    pub(crate) fn of_rows(
        schema: SchemaRef,
        name: String,
        open: impl Fn(&CancelCheck, &TaskContext) -> Result<Rows> + Send + Sync + 'static,
    ) -> Self {
        Self { schema, name, open: Arc::new(open), pauses_within: true }
    }

    /// Disables sleeping within a batch, for work that other queries may be waiting for.
    pub(crate) fn awaited_by_others(self) -> Self {
        Self { pauses_within: false, ..self }
    }

    /// Returns the batches, which are read on the calling thread. It does nothing until the first is requested.
    fn rows(self, thread: Arc<Thread>, task: Arc<TaskContext>) -> Rows {
        let read_ahead = task.session_config().get_extension::<ReadAhead>();
        let mut opened: Option<Rows> = None;
        let next = move || {
            let is_first = opened.is_none();
            let batches = match &mut opened {
                Some(_) if thread.proceed(true) == Step::Cancel => return Err(external(Error::Cancelled)),
                Some(batches) => batches,
                None => {
                    let (thread, pauses_within) = (thread.clone(), self.pauses_within);
                    let cancel_check: CancelCheck = Arc::new(move || thread.proceed(pauses_within));
                    opened.insert((self.open)(&cancel_check, &task)?)
                }
            };
            let batch = batches.next().transpose()?;
            if let Some(estimate) = &read_ahead {
                estimate.record(batch.as_ref().map_or(0, RecordBatch::get_array_memory_size), is_first);
            }
            Ok(batch)
        };

        // The reader is dropped at its end or its first error.
        let mut next = Some(next);
        Box::new(std::iter::from_fn(move || {
            let item = next.as_mut()?().transpose();
            next.take_if(|_| !matches!(item, Some(Ok(_))));
            item
        }))
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartitionStream for Partition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, task: Arc<TaskContext>) -> SendableRecordBatchStream {
        let partition = self.clone();
        match task.session_config().get_extension::<Thread>() {
            Some(thread) => {
                Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), stream::iter(partition.rows(thread, task))))
            }
            None => spawn(self.schema.clone(), false, move |thread| Ok(partition.rows(thread, task))),
        }
    }
}

/// A blocking thread that works for a query. As an extension of a task, it is the thread that polls the task's scans.
struct Thread {
    pieces: Option<Pieces>,
    results: Sender<Result<RecordBatch>>,
}

impl Thread {
    /// Charges the thread's CPU time, sleeps if it `throttles`, and returns whether the query still wants rows.
    fn proceed(&self, throttles: bool) -> Step {
        match &self.pieces {
            Some(pieces) if throttles => pieces.throttle(),
            Some(pieces) => _ = pieces.count(),
            None => {}
        }
        if self.results.is_closed() { Step::Cancel } else { Step::Continue }
    }
}

/// Returns the batches that `open` produces on a blocking thread. If it `throttles`, the thread may sleep after each.
fn spawn(
    schema: SchemaRef,
    throttles: bool,
    open: impl FnOnce(Arc<Thread>) -> Result<Rows> + Send + 'static,
) -> SendableRecordBatchStream {
    let mut builder = RecordBatchReceiverStreamBuilder::new(schema, BATCHES_AHEAD_MAX);
    let results = builder.tx();
    let client = Client::current();
    builder.spawn_blocking(move || {
        let thread = Arc::new(Thread { pieces: client.map(Client::pieces), results });
        for batch in open(thread.clone())? {
            // Stop if the query has ended and dropped the receiver.
            if thread.results.blocking_send(Ok(batch?)).is_err() || throttles && thread.proceed(true) == Step::Cancel {
                break;
            }
        }
        Ok(())
    });
    builder.build()
}

/// Returns a copy of a task with one more extension. It has no functions, which only the decoding of a plan needs.
pub(crate) fn with_extension<T: Any + Send + Sync>(task: &TaskContext, extension: Arc<T>) -> TaskContext {
    let config = task.session_config().clone().with_extension(extension);
    let (id, session) = (task.task_id(), task.session_id());
    let runtime = task.runtime_env();
    TaskContext::new(id, session, config, HashMap::new(), HashMap::new(), HashMap::new(), HashMap::new(), runtime)
}

/// Runs each partition of its input, with the scan below it, on one blocking thread. No operator in the input may poll
/// the scan from a task of its own.
#[derive(Debug)]
pub(crate) struct ScanThread;

impl PassThrough for ScanThread {
    const NAME: &'static str = "ScanThread";

    fn for_new_input(&self) -> Self {
        Self
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        task: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let schema = input.schema();
        let input = input.clone();
        // The thread starts at the first poll, because the input's expressions may need the result of a subquery.
        let start = async move {
            spawn(input.schema(), true, move |thread| {
                // Tokio's executor would forbid the blocking calls of cold and remote reads.
                let batches = input.execute(partition, Arc::new(with_extension(&task, thread)))?;
                Ok(Box::new(block_on_stream(batches)) as Rows)
            })
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, stream::once(start).flatten())))
    }
}
