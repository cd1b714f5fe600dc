//! Warnings about the nulls that a rollup, view or alert reads instead of failing: a property that no event has yet,
//! and mistyped values.
//!
//! A rollup's cells count the values that an expression could not convert, so the read itself finds that number. The
//! values that do not fit a property's column are counted in the events. That count is cached per shard, and a later
//! read scans only the new events, unless some have been removed in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arrow::array::AsArray;
use datafusion::{
    common::tree_node::TreeNodeRecursion, datasource::source_as_provider, execution::SessionState,
    logical_expr::LogicalPlan,
};
use galoo_proto::{Hlc, Keyspace, TokenRange};
use galoo_storage::{
    alias::Attribution,
    properties::{self, ColumnType, Kinds, Property},
    rollup::definition::drift::Misfit,
    scan::{Column, Condition, EventFilter, Scalar, Test},
    view::View,
};
use moka::sync::Cache;
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};
use tracing::debug;

use crate::{EventsTable, RollupTable, StateTable, assumed_types, metrics::native::MetricTable};

/// The time for which a query waits for counts. Its warnings then lack the number, and a later query continues.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The reader in the warnings about assumed types.
const QUERY: &str = "the query";
/// The number of cached counts, each of one property in one shard.
const COUNTS_MAX: u64 = 16_384;

/// Returns the warning about a property that has no value yet.
pub(crate) fn missing_warning(property: &str) -> String {
    format!("no event has property {property:?} yet, so it is null; check the spelling if that is unexpected")
}

/// The values that a query may read as null.
pub struct Omissions {
    missing: BTreeSet<String>,
    misfits: Vec<Reading>,
    /// The warnings about the columns of player state that a wildcard lacks, or that are read as numbers.
    columns: BTreeSet<String>,
    /// One of the warnings about a wildcard.
    incomplete_wildcard: Option<String>,
    /// For each rollup with expressions, the values that each of its tables could not convert.
    unconverted: BTreeMap<String, Vec<Arc<AtomicU64>>>,
    counts: Arc<MisfitCounts>,
}

/// A property with mistyped values, and the events from which it is read.
struct Reading {
    /// The subject of the warning, such as `rollup "sales"`.
    reader: String,
    misfit: Misfit,
    event_types: Option<Vec<String>>,
    shards: Arc<[View]>,
}

impl Omissions {
    /// Finds the omissions of a plan that has not been optimized. Returns `None` if it cannot have any.
    pub fn of(session: &SessionState, plan: &LogicalPlan) -> Option<Self> {
        let mut omissions = Self {
            missing: BTreeSet::new(),
            misfits: Vec::new(),
            columns: BTreeSet::new(),
            incomplete_wildcard: None,
            unconverted: BTreeMap::new(),
            counts: session.config().get_extension::<MisfitCounts>()?,
        };
        omissions.add_plan(plan);
        let is_empty = omissions.missing.is_empty() && omissions.misfits.is_empty() && omissions.unconverted.is_empty();
        (!is_empty || !omissions.columns.is_empty()).then_some(omissions)
    }

    fn add_plan(&mut self, plan: &LogicalPlan) {
        // The visitor cannot fail.
        let _ = plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(scan) = node
                && let Ok(table) = source_as_provider(&scan.source)
            {
                if let Some(rollup) = table.downcast_ref::<RollupTable>() {
                    rollup.add_omissions(self);
                } else if let Some(metric) = table.downcast_ref::<MetricTable>() {
                    metric.replaced.iter().for_each(|rollup| rollup.add_omissions(self));
                } else if let Some(events) = table.downcast_ref::<EventsTable>() {
                    self.add_events(events);
                } else if let Some(state) = table.downcast_ref::<StateTable>() {
                    self.columns.extend(state.warning().into_iter().chain(state.numeric_warnings()));
                    self.incomplete_wildcard = state.warning().or(self.incomplete_wildcard.take());
                } else if let Some(view) = table.get_logical_plan() {
                    self.add_plan(&view);
                }
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }

    fn add_events(&mut self, events: &EventsTable) {
        for name in events.assumed.keys() {
            if !assumed_types::has_values(events.catalog(), name) {
                self.add_missing(name);
            } else if let Some(misfit) = Misfit::of(events.catalog(), name) {
                self.add_misfit(QUERY.to_owned(), misfit, None, &events.views);
            }
        }
    }

    pub(crate) fn add_missing(&mut self, property: &str) {
        self.missing.insert(property.to_owned());
    }

    pub(crate) fn add_misfit(
        &mut self,
        reader: String,
        misfit: Misfit,
        event_types: Option<Vec<String>>,
        shards: &Arc<[View]>,
    ) {
        if !self.misfits.iter().any(|existing| existing.reader == reader && existing.misfit == misfit) {
            self.misfits.push(Reading { reader, misfit, event_types, shards: shards.clone() });
        }
    }

    pub(crate) fn add_unconverted(&mut self, reader: String, count: Arc<AtomicU64>) {
        self.unconverted.entry(reader).or_default().push(count);
    }

    /// Returns the warnings about the properties that no event has yet.
    pub fn missing_warnings(&self) -> Vec<String> {
        self.missing.iter().map(|property| missing_warning(property)).collect()
    }

    /// Returns the description of the columns that a wildcard lacks, if it lacks any.
    pub fn into_incomplete_wildcard(self) -> Option<String> {
        self.incomplete_wildcard
    }

    /// Returns the warnings that are known before the plan runs. They lack the numbers of mistyped values.
    pub fn early_warnings(&self) -> Vec<String> {
        let misfits = self.misfits.iter().map(|reading| reading.warning(None));
        self.missing_warnings().into_iter().chain(self.columns.iter().cloned()).chain(misfits).collect()
    }

    /// Returns all warnings. The plan must have been executed to its end.
    pub async fn into_warnings(self) -> Vec<String> {
        let mut warnings = self.missing_warnings();
        warnings.extend(self.columns.iter().cloned());
        for (reader, counts) in &self.unconverted {
            let count = counts.iter().map(|count| count.load(Ordering::Relaxed)).max().unwrap_or(0);
            if count > 0 {
                warnings.push(format!("{reader} reads {} as null, because a cast fails", mistyped(Some(count))));
            }
        }
        let deadline = Instant::now() + WAIT_MAX;
        for reading in &self.misfits {
            let count = timeout_at(deadline, self.counts.count(reading)).await.ok().flatten();
            if count != Some(0) {
                warnings.push(reading.warning(count));
            }
        }
        warnings
    }
}

impl Reading {
    fn warning(&self, count: Option<u64>) -> String {
        let Self { reader, misfit: Misfit { property, column_type, .. }, .. } = self;
        let values = mistyped(count);
        let sql_name = column_type.sql_name();
        let mut warning = format!("{reader} reads {values} of property {property:?} as null: expected {sql_name}");
        if reader == QUERY {
            let declare = format!("galoo property declare --game GAME {property} {}", column_type.declared_name());
            warning += &format!("; correct the events, or run `{declare}` to accept that");
        }
        warning
    }
}

fn mistyped(count: Option<u64>) -> String {
    match count {
        Some(1) => "1 mistyped value".to_owned(),
        Some(count) => format!("{count} mistyped values"),
        None => "any mistyped values".to_owned(),
    }
}

/// A shard, a property with the type in which it is read, and the event types that are read.
type CountKey = (Keyspace, String, ColumnType, Option<Vec<String>>);

/// A node's cache of the numbers of mistyped values.
pub(crate) struct MisfitCounts(Cache<CountKey, Arc<Mutex<Counted>>>);

impl Default for MisfitCounts {
    fn default() -> Self {
        Self(Cache::new(COUNTS_MAX))
    }
}

/// The mistyped values of one shard, up to a sequence number.
#[derive(Default)]
struct Counted {
    /// The shard's last deletion, last erasure, retention bound and range when it was counted.
    removals: Option<(Hlc, Hlc, i64, TokenRange)>,
    last_seq: u64,
    values: u64,
}

impl MisfitCounts {
    /// Returns the number of mistyped values in the retained events, or `None` if a shard cannot be read. If the future
    /// is dropped, the shard that is being scanned is still finished.
    async fn count(&self, reading: &Reading) -> Option<u64> {
        let mut total = 0;
        for shard in reading.shards.iter() {
            let misfit = reading.misfit.clone();
            let event_types = reading.event_types.clone();
            let key = (shard.keyspace(), misfit.property.clone(), misfit.column_type, event_types.clone());
            let entry = self.0.get_with(key, Arc::default);
            let mut counted = entry.lock_owned().await;
            let removals = Some((shard.deleted(), shard.erased(), shard.state().events_from_ms, shard.range()));
            if counted.removals != removals {
                *counted = Counted { removals, last_seq: 0, values: 0 };
            }
            let last_seq = shard.state().last_seq;
            if counted.last_seq >= last_seq {
                total += counted.values;
                continue;
            }
            let filter = EventFilter { seqs: counted.last_seq + 1..=last_seq, event_types, ..EventFilter::default() };
            // A moved event must not be counted again.
            let shard = shard.attributed(Attribution::AsSent);
            let scan = spawn_blocking(move || {
                let found = count_misfits(&shard, &misfit, filter);
                counted.values += found.inspect_err(|error| debug!(%error, "cannot count mistyped values")).ok()?;
                counted.last_seq = last_seq;
                Some(counted.values)
            });
            total += scan.await.ok().flatten()?;
        }
        Some(total)
    }
}

/// Counts the values of a property that do not fit its column, in the events that pass `filter`.
fn count_misfits(shard: &View, misfit: &Misfit, mut filter: EventFilter) -> galoo_storage::Result<u64> {
    let Misfit { property, column_type, kinds } = misfit;
    // In the usual case, only the pages that hold a string are read.
    let only_strings = kinds.within(column_type.kinds().with(Kinds::STRING));
    let test = if only_strings { Test::AtLeast(Scalar::String(String::new())) } else { Test::Exists };
    filter.page_conditions.push(Condition { property: property.clone(), test });
    let first_seq = *filter.seqs.start();
    let filter = Arc::new(filter);
    let columns: Arc<[Column]> = [Column::Members(vec![property.clone()])].into();

    let mut count = 0;
    for source in shard.sources()?.iter().filter(|source| source.rows() > 0 && source.last_seq().0 >= first_seq) {
        for batch in shard.source_batches(source, &columns, &filter)? {
            let batch = batch?;
            for member in batch.column(0).as_string_view().iter().flatten().flat_map(properties::members) {
                let value = Property::parse(member?.1);
                count += u64::from(value.is_some_and(|value| value != Property::Null && !value.fits(*column_type)));
            }
        }
    }
    Ok(count)
}
