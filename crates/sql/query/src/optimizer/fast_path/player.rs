//! The fast path for the first or last events of one player, which needs no optimizer, filter or sort.
//!
//! ```sql
//! SELECT columns FROM events WHERE player_id = 'ann' [AND times and types]
//! ORDER BY event_time [DESC] [, seq [DESC]] LIMIT n [OFFSET m]
//! ```
//!
//! Game backends send this query constantly, and planning it takes longer than executing it. The shard already stores
//! the events in this order ([`View::player_batch`]). Any other query, or a query for a remote shard, is planned as
//! usual.

use std::{fmt, iter, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    catalog::TableProvider,
    common::DFSchemaRef,
    error::Result,
    execution::{SessionState, TaskContext, memory_pool::MemoryConsumer},
    logical_expr::{Expr, LogicalPlan, TableType, utils::split_conjunction},
    physical_plan::ExecutionPlan,
};
use galoo_proto::Token;
use galoo_storage::{
    engine::Direction,
    scan::{Column, EventFilter, ReadStats},
    view::{BATCH_ROWS_MAX, Batches, CancelCheck, View},
};

use super::{column_index_in, number, origin, simplified, skip_projections, table};
use crate::{
    EventsTable, external,
    optimizer::pushdown,
    tables::{provider_methods::forward_scan, scan::TableExec, stream::Partition},
};

/// A query that matched the player fast path.
#[derive(Clone)]
pub(super) struct PlayerEvents {
    view: View,
    filter: EventFilter,
    columns: Vec<Column>,
    schema: SchemaRef,
    direction: Direction,
    skip: usize,
    /// The number of events to read, including the `skip` events of the OFFSET.
    count: usize,
    shards_pruned: usize,
}

impl PlayerEvents {
    /// Matches `plan` against the fast path. Returns `None` for any other query, and for an invalid one, so that the
    /// regular planner reports the error.
    pub(super) fn of(session: &SessionState, plan: &LogicalPlan) -> Option<Self> {
        let LogicalPlan::Limit(limit) = plan else { return None };
        let LogicalPlan::Sort(sort) = skip_projections(&limit.input) else { return None };
        let LogicalPlan::Filter(filter) = skip_projections(&sort.input) else { return None };
        let provider = table(&filter.input)?;
        let events = provider.downcast_ref::<EventsTable>().filter(|events| events.seqs.is_empty())?;
        let column = |plan, index| events.column(origin(plan, index)?).cloned();

        let ascends = sort.expr.first()?.asc;
        for (at, key) in sort.expr.iter().enumerate() {
            let by = column(&sort.input, column_index_in(&sort.input, &key.expr)?)?;
            if key.asc != ascends || Some(&by) != [Column::EventTime, Column::Seq].get(at) {
                return None;
            }
        }
        let skip = limit.skip.as_deref().map_or(Some(0), number)?;
        let count = skip.checked_add(number(limit.fetch.as_deref()?)?)?;
        let filter = exactly(session, &filter.predicate, filter.input.schema())?;
        let Some([player]) = filter.players.as_deref() else { return None };
        let token = Token::of(player);
        let view =
            events.views.iter().find(|view| view.range().contains(token) && view.remote_location().is_none())?.clone();
        let schema = plan.schema().inner().clone();
        let columns: Vec<_> = (0..schema.fields().len()).map(|index| column(plan, index)).collect::<Option<_>>()?;
        let direction = if ascends { Direction::Forward } else { Direction::Backward };
        let shards_pruned = events.views.len() - 1;
        let is_page = (1..=BATCH_ROWS_MAX).contains(&count) && !columns.is_empty();
        is_page.then_some(Self { view, filter, columns, schema, direction, skip, count, shards_pruned })
    }

    pub(super) fn read(self) -> Result<Arc<dyn ExecutionPlan>> {
        let Self { view, filter, columns, schema, direction, skip, count, shards_pruned } = self;
        let reads = Arc::new(ReadStats::default());
        let (view, named) = (view.counting(reads.clone()), schema.clone());
        let open = move |cancel_check: &CancelCheck, task: &TaskContext| -> Result<Batches> {
            let (memory, mut granted) = (MemoryConsumer::new("PlayerEvents").register(task.memory_pool()), Ok(()));
            let hold = |bytes| {
                granted = memory.try_resize(bytes);
                if granted.is_ok() { Ok(()) } else { Err(galoo_storage::Error::Cancelled) }
            };
            let page = view
                .clone()
                .with_cancel_check(cancel_check.clone())
                .player_batch(&filter, &columns, direction, None, count, hold);
            let events = granted.and(page.map_err(external))?.events;
            let skip = skip.min(events.num_rows());
            let events = events.slice(skip, events.num_rows() - skip);
            Ok(Box::new(iter::once(Ok(RecordBatch::try_new(named.clone(), events.columns().to_vec())?))))
        };
        let partition = Arc::new(Partition::in_task(schema.clone(), "player".to_owned(), open));
        let end = if direction == Direction::Forward { "first" } else { "last" };
        let details = move || format!("the {end} {count} events of one player, {shards_pruned} shards pruned");
        Ok(Arc::new(TableExec::new(schema, vec![partition], None, None, Arc::new(details), reads)?))
    }

    /// Implements [`TableProvider::scan`].
    fn plan_scan(&self, _: Option<&Vec<usize>>, _: &[Expr], _: Option<usize>) -> Result<Arc<dyn ExecutionPlan>> {
        self.clone().read()
    }
}

/// Returns an event filter that is exactly equivalent to `predicate`, if there is one.
fn exactly(session: &SessionState, predicate: &Expr, schema: &DFSchemaRef) -> Option<EventFilter> {
    let mut filters = Vec::new();
    for filter in split_conjunction(predicate) {
        if pushdown::alternatives(filter).is_some() {
            filters.push(filter.clone());
        } else {
            filters.extend(simplified(session, filter, schema)?);
        }
    }
    filters.iter().all(pushdown::is_exact).then(|| pushdown::event_filter(&filters))
}

impl fmt::Debug for PlayerEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlayerEvents").field("filter", &self.filter).finish_non_exhaustive()
    }
}

/// Used only by EXPLAIN, which applies no projection, filter or limit.
impl TableProvider for PlayerEvents {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    forward_scan!(plan_scan);
}
