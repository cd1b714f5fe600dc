//! Table partitions that read shards on blocking threads, with bounded read-ahead.

use std::{fmt, sync::Arc};

use arrow::{array::RecordBatch, datatypes::SchemaRef};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{stream::RecordBatchReceiverStreamBuilder, streaming::PartitionStream},
};
use galoo_storage::{
    scan::Step,
    view::{Batches, CancelCheck},
};

use crate::{external, limits::share::Client, read_ahead::ReadAhead};

/// Maximum number of buffered batches. The reader blocks when the buffer is full.
const BATCHES_AHEAD_MAX: usize = 1;

/// The batches of a reader that can fail with any query error, such as a lack of memory.
pub(crate) type Rows = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

type Open = Arc<dyn Fn(&CancelCheck, &TaskContext) -> Result<Rows> + Send + Sync>;

/// One partition of a table. Each execution calls `open` again. A reader that works for a long time without producing a
/// batch must call the cancellation check.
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
        let mut builder = RecordBatchReceiverStreamBuilder::new(self.schema.clone(), BATCHES_AHEAD_MAX);
        let batches = builder.tx();
        let open = self.open.clone();
        let client = Client::current();
        let pauses_within = self.pauses_within;
        let read = move || {
            let (pieces, taken) = (Arc::new(client.map(Client::pieces)), batches.clone());
            let proceed = move |throttles: bool| {
                match pieces.as_ref() {
                    Some(pieces) if throttles => pieces.throttle(),
                    Some(pieces) => _ = pieces.count(),
                    None => {}
                }
                if taken.is_closed() { Step::Cancel } else { Step::Continue }
            };
            let within = proceed.clone();
            let cancel_check: CancelCheck = Arc::new(move || within(pauses_within));
            let read_ahead = task.session_config().get_extension::<ReadAhead>();
            let mut is_first = true;
            let mut record =
                |bytes| read_ahead.iter().for_each(|estimate| estimate.record(bytes, std::mem::take(&mut is_first)));
            for batch in open(&cancel_check, &task)? {
                let batch = batch?;
                record(batch.get_array_memory_size());
                // Stop if the query has ended and dropped the receiver.
                if batches.blocking_send(Ok(batch)).is_err() || proceed(true) == Step::Cancel {
                    break;
                }
            }
            record(0);
            Ok(())
        };
        builder.spawn_blocking(read);
        builder.build()
    }
}
