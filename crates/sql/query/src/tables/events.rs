//! The `events` table, with one row per event and one column per property.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{AsArray, RecordBatchOptions},
    datatypes::{Field, Int64Type, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    catalog::TableProvider,
    error::Result,
    execution::TaskContext,
    logical_expr::{Expr, TableProviderFilterPushDown, TableType, utils::split_conjunction},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::{
    Keyspace, Seq,
    limits::PROPERTIES_MAX,
    peer::{
        EventsColumn, EventsScan, PropertyLookup, ShardSeqs, Texts, events_column::Source as ColumnSource,
        table_scan::Table,
    },
    rollup::Predicate,
    value::ValueKind,
};
use galoo_storage::{
    properties::ColumnType,
    rollup::read::cache::RollupCache,
    scan::{Column, EventFilter, ReadStats},
    view::{Batches, CancelCheck, Catalog, CatalogEntry, Source, View},
};
use moka::sync::Cache;

use crate::{
    EVENT_COLUMNS, PROPERTY_PREFIX,
    analytics::analysis::approximate_condition,
    assumed_types::Types,
    external,
    optimizer::{
        latest_events,
        player_slices::Slice,
        pushdown::{self, lookups, properties},
    },
    rollup::analyze::ExprAnalyzer,
    semantics::UsedColumns,
    tables::{
        game::Rollups,
        provider_methods::forward_scan,
        scan::{self, TableExec},
        stream::Partition,
    },
    type_warnings::TypeWarning,
};
use galoo_storage::alias::Attribution;

/// With at most this many columns, decoding a whole page is faster than first selecting its matching rows.
const NARROW_COLUMNS_MAX: usize = 4;

/// The column of the [tie keys](galoo_storage::ties). A scan requests it as sequence numbers under this name.
pub(crate) const TIE_KEY: &str = "~tie";

/// A game's events in one read snapshot.
#[derive(Clone)]
pub struct EventsTable {
    pub(crate) views: Arc<[View]>,
    /// The rollups that the rollup rewrite may use instead of this table.
    pub(crate) rollups: Arc<Rollups>,
    pub(crate) cache: Arc<RollupCache>,
    /// Why no rollup can answer the aggregate over this table, once the rewrite has tried. Shown in EXPLAIN.
    pub(crate) no_rollup_reason: Option<Arc<str>>,
    pub(crate) seqs: Vec<ShardSeqs>,
    /// The time of an `AS OF` query in Unix milliseconds. Events that moved later are also shown under their alias.
    pub(crate) as_of_ms: Option<u64>,
    /// If set, the query needs only this number of the newest events.
    newest: Option<u32>,
    layout: Arc<Layout>,
    /// The positions and the schema of the columns that the planner sees, unless it sees all.
    shown: Option<(Arc<[usize]>, SchemaRef)>,
    /// The properties that do not have their usual type, or usually have no column.
    pub(crate) assumed: Types,
    partitions: usize,
}

/// The table's columns, derived from the shards' property catalogs.
struct Layout {
    columns: Vec<Column>,
    schema: SchemaRef,
    catalog: Arc<Catalog>,
    /// The name and the warning of each column whose type is doubtful.
    type_warnings: Vec<(String, TypeWarning)>,
    /// The names of the indexed properties.
    indexed: Vec<String>,
}

/// A cache of table layouts by set of shards. An entry is valid while the shards' property revisions are unchanged.
#[derive(Clone)]
pub(crate) struct Layouts(Cache<Vec<Keyspace>, (Vec<u64>, Arc<Layout>)>);

/// The capacity of the layout cache, as the total number of columns and shards in its entries.
const LAYOUTS_MAX: u64 = 100_000;

impl Default for Layouts {
    fn default() -> Self {
        let weight = |shards: &Vec<Keyspace>, (_, layout): &(Vec<u64>, Arc<Layout>)| {
            u32::try_from(shards.len() + layout.columns.len()).unwrap_or(u32::MAX)
        };
        Self(Cache::builder().weigher(weight).max_capacity(LAYOUTS_MAX).build())
    }
}

impl Layouts {
    /// Returns the merged property catalog of the shards.
    pub(crate) fn catalog(&self, views: &[View]) -> galoo_storage::Result<Arc<Catalog>> {
        Ok(self.of(views)?.catalog.clone())
    }

    fn of(&self, views: &[View]) -> galoo_storage::Result<Arc<Layout>> {
        let shards: Vec<_> = views.iter().map(View::keyspace).collect();
        let revisions: Vec<_> = views.iter().map(|view| view.state().properties_revision).collect();
        if let Some((cached_revisions, layout)) = self.0.get(&shards)
            && cached_revisions == revisions
        {
            return Ok(layout);
        }
        // The newest declarations apply, even if only some shards have them.
        let declarations = views.iter().map(View::declared).collect::<galoo_storage::Result<Vec<_>>>()?;
        let declared = declarations.into_iter().max_by_key(|declared| declared.revision).unwrap_or_default();
        let layout = Arc::new(Layout::of(Catalog::of(views)?, declared.indexed));
        self.0.insert(shards, (revisions, layout.clone()));
        Ok(layout)
    }
}

impl Layout {
    fn of(properties: Catalog, indexed: Vec<String>) -> Self {
        let mut columns = vec![Column::PlayerId, Column::EventTime, Column::EventType, Column::Seq, Column::IngestTime];
        let mut names: Vec<String> = EVENT_COLUMNS[..5].iter().map(|name| (*name).to_owned()).collect();
        for (name, entry) in properties.iter() {
            names.push(column_name(name));
            columns.push(Column::Property { name: name.to_owned(), column_type: entry.column_type });
        }
        columns.push(Column::Properties);
        names.push("properties".to_owned());
        let schema = Arc::new(Schema::new(names.iter().zip(&columns).map(field).collect::<Vec<_>>()));
        let type_warnings =
            properties.iter().filter_map(|(name, entry)| Some((column_name(name), TypeWarning::of(name, entry)?)));
        let type_warnings = type_warnings.collect();
        Self { columns, schema, catalog: Arc::new(properties), type_warnings, indexed }
    }
}

impl std::fmt::Debug for EventsTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventsTable").field("shards", &self.views.len()).finish_non_exhaustive()
    }
}

/// Returns the column name of a property.
///
/// This is the property's own name, unless it is a built-in column name with any number of `prop.` prefixes, in which
/// case another `prop.` is prepended. No two properties map to the same column.
pub(crate) fn column_name(property: &str) -> String {
    let mut root = property;
    while let Some(rest) = root.strip_prefix(PROPERTY_PREFIX) {
        root = rest;
    }
    if EVENT_COLUMNS.contains(&root) { format!("{PROPERTY_PREFIX}{property}") } else { property.to_owned() }
}

/// Returns the property that the column `column` holds, or `None` for a built-in column. Inverts `column_name`.
pub fn property_name(column: &str) -> Option<&str> {
    let unprefixed = column.strip_prefix(PROPERTY_PREFIX);
    unprefixed.into_iter().chain([column]).find(|property| column_name(property) == column)
}

/// Makes views ignore the moves after `as_of_ms`, and reads those moves only once for each shard.
fn rewind_moves<'v>(views: impl Iterator<Item = &'v mut View>, as_of_ms: u64) -> galoo_storage::Result<()> {
    let mut rewound: Vec<View> = Vec::new();
    for view in views {
        if let Some(same) = rewound.iter().find(|other| other.shard() == view.shard()) {
            *view = same.clone();
        } else {
            *view = view.before_moves_after(as_of_ms)?;
            rewound.push(view.clone());
        }
    }
    Ok(())
}

impl EventsTable {
    /// Creates the table, with a column for each property in the shards' catalogs.
    pub(crate) fn new(
        views: Arc<[View]>,
        rollups: Arc<Rollups>,
        cache: Arc<RollupCache>,
        layouts: &Layouts,
        partitions: usize,
    ) -> Result<Self> {
        let layout = layouts.of(&views).map_err(external)?;
        Ok(Self {
            views,
            rollups,
            cache,
            no_rollup_reason: None,
            seqs: Vec::new(),
            as_of_ms: None,
            newest: None,
            layout,
            shown: None,
            assumed: Types::new(),
            partitions,
        })
    }

    /// Adds a column for each unlisted property that a statement names. `used` is called only if there can be any.
    pub(crate) fn with_unlisted(self, used: impl FnOnce() -> UsedColumns) -> Result<Self> {
        if !self.layout.catalog.has_unlisted() {
            return Ok(self);
        }
        let used = used();
        if self.layout.catalog.iter().count() as u64 >= PROPERTIES_MAX {
            used.check_join("events")?;
        }
        let names = used.names.iter().filter_map(|name| property_name(name));
        let catalog = self.layout.catalog.clone().with_unlisted(&self.views, names).map_err(external)?;
        if Arc::ptr_eq(&catalog, &self.layout.catalog) {
            return Ok(self);
        }
        let layout = Layout::of(Arc::unwrap_or_clone(catalog), self.layout.indexed.clone());
        Ok(Self { layout: Arc::new(layout), shown: None, ..self })
    }

    /// Returns a copy that also has the unlisted properties among the columns `names`.
    pub fn with_columns(&self, names: &[String]) -> Result<Self> {
        self.clone().with_unlisted(|| UsedColumns::named(names.iter().cloned(), true))
    }

    /// Returns the table as it would be if the properties had been declared with these types.
    pub(crate) fn with_types(self, assumed: Types) -> Self {
        if assumed.is_empty() {
            return self;
        }
        let mut layout = Layout::of(self.layout.catalog.with_types(&assumed), self.layout.indexed.clone());
        for (column, warning) in self.type_warnings() {
            if property_name(column).and_then(|name| assumed.get(name)) == Some(&ColumnType::Text) {
                layout.type_warnings.extend(warning.as_text().map(|warning| (column.clone(), warning)));
            }
        }
        Self { layout: Arc::new(layout), shown: None, assumed, ..self }
    }

    /// Returns the table with the column [`TIE_KEY`], which hides a property of that name.
    pub(crate) fn with_tie_keys(self) -> Self {
        let Layout { columns, schema, catalog, type_warnings, indexed } = &*self.layout;
        let others =
            columns.iter().cloned().zip(schema.fields().iter().cloned()).filter(|(_, own)| own.name() != TIE_KEY);
        let tie_key = (Column::Seq, Arc::new(field((&TIE_KEY.to_owned(), &Column::Seq))));
        let (columns, fields): (Vec<_>, Vec<_>) = others.chain([tie_key]).unzip();
        let layout = Layout {
            columns,
            schema: Arc::new(Schema::new(fields)),
            catalog: catalog.clone(),
            type_warnings: type_warnings.clone(),
            indexed: indexed.clone(),
        };
        Self { layout: Arc::new(layout), shown: None, ..self }
    }

    /// Returns a copy whose only properties are those in `names`. Each step of planning takes time for every column.
    pub(crate) fn with_only(&self, names: &BTreeSet<String>) -> Self {
        let Layout { columns, schema, .. } = &*self.layout;
        // An error about an unknown column points to the one that differs only in case.
        let names: BTreeSet<String> = names.iter().map(|name| name.to_lowercase()).collect();
        let is_shown = |position: &usize| {
            !matches!(columns[*position], Column::Property { .. })
                || names.contains(&schema.field(*position).name().to_lowercase())
        };
        let positions: Arc<[usize]> = (0..columns.len()).filter(is_shown).collect();
        let fields: Vec<_> = positions.iter().map(|position| schema.fields()[*position].clone()).collect();
        Self { shown: Some((positions, Arc::new(Schema::new(fields)))), ..self.clone() }
    }

    /// Returns a copy that records why no rollup was used.
    pub(crate) fn with_no_rollup_reason(&self, reason: &str) -> Self {
        Self { no_rollup_reason: Some(reason.into()), ..self.clone() }
    }

    /// Returns a copy that may omit all but the newest `count` events that pass its filters.
    pub(crate) fn newest(&self, count: usize) -> Self {
        Self { newest: u32::try_from(count).ok(), ..self.clone() }
    }

    /// Returns the property predicates of `filter` that shards can evaluate.
    fn predicates(&self, filter: &Expr) -> Vec<Predicate> {
        let mut predicates = ExprAnalyzer(self).predicates(filter).unwrap_or_default();
        // Shards test the stored value, which is not the column's value if the column converts it.
        let is_converted = |name: &str| self.layout.catalog.get(name).is_some_and(CatalogEntry::converts_values);
        predicates.retain(|predicate| {
            properties::condition(predicate).is_some_and(|condition| !is_converted(&condition.property))
        });
        predicates
    }

    /// Returns the lookup in an index that can serve `filter`.
    fn lookup(&self, filter: &Expr) -> Option<PropertyLookup> {
        lookups::lookup(self, &self.layout.indexed, filter)
    }

    /// Returns the properties that have a column.
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.layout.catalog
    }

    /// Returns whether a column is text only because some of its property's values are not numbers.
    pub fn is_mixed(&self, column: &str) -> bool {
        self.type_warnings().iter().any(|(name, warning)| name == column && warning.is_of_mixed_text())
    }

    /// Returns the name and the warning of each column whose type is doubtful.
    pub(crate) fn type_warnings(&self) -> &[(String, TypeWarning)] {
        &self.layout.type_warnings
    }

    /// Returns a copy that reads only the given sequence ranges of the listed shards, and all events of other shards.
    #[must_use]
    pub fn with_seqs(&self, seqs: Vec<ShardSeqs>) -> Self {
        Self { seqs, rollups: Arc::default(), ..self.clone() }
    }

    /// Returns the storage column behind the table column `name`.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.layout.schema.index_of(name).ok().map(|index| &self.layout.columns[index])
    }

    /// Implements [`TableProvider::scan`].
    fn plan_scan(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Layout { columns, schema, .. } = &*self.layout;
        let all: Vec<usize> = (0..self.schema().fields().len()).collect();
        let column = |index: &usize| {
            let position = self.shown.as_ref().map_or(*index, |(positions, _)| positions[*index]);
            message_of(schema.field(position).name(), &columns[position])
        };
        let conjuncts =
            filters.iter().flat_map(|filter| split_conjunction(approximate_condition(filter).unwrap_or(filter)));
        let filters: Vec<Expr> = conjuncts.cloned().collect();
        let filter = pushdown::event_filter(&filters);
        let texts = |texts: Option<Vec<String>>| texts.map(|texts| Texts { texts });
        let ingest_ms = pushdown::ingest_times(&filters);
        let scan = EventsScan {
            columns: projection.unwrap_or(&all).iter().map(column).collect(),
            time_from_ms: filter.time_ms.start,
            time_to_ms: filter.time_ms.end,
            ingest_from_ms: ingest_ms.as_ref().map(|times| times.start),
            ingest_to_ms: ingest_ms.map(|times| times.end),
            players: texts(filter.players),
            event_types: texts(filter.event_types),
            seqs: self.seqs.clone(),
            as_of_ms: self.as_of_ms,
            predicates: filters.iter().flat_map(|filter| self.predicates(filter)).collect(),
            newest: self.newest,
            lookups: filters.iter().filter_map(|filter| self.lookup(filter)).collect(),
        };
        // A scan of some players finds their events without an index.
        let indexed: Vec<&str> = scan.lookups.iter().map(|lookup| lookup.property.as_str()).collect();
        let index_note =
            (!indexed.is_empty() && scan.players.is_none()).then(|| format!("index on {}", indexed.join(" or ")));
        let views = scan::of_players(&self.views, scan.players.as_ref());
        let scan = scan::read(&Arc::new(Table::Events(scan)), &views, self.partitions, limit)?;
        let notes = [
            (views.len() < self.views.len()).then(|| format!("{} shards pruned", self.views.len() - views.len())),
            index_note,
            self.newest.map(|count| format!("the newest {count}")),
            self.no_rollup_reason.as_ref().map(|reason| format!("no rollup ({reason})")),
        ];
        Ok(Arc::new(notes.iter().flatten().fold(scan, |scan, note| scan.with_note(note))))
    }
}

impl TableProvider for EventsTable {
    fn schema(&self) -> SchemaRef {
        self.shown.as_ref().map_or(&self.layout.schema, |(_, schema)| schema).clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let mut decisions = pushdown::decide(filters, |filter| {
            pushdown::is_useful(filter) || !self.predicates(filter).is_empty() || self.lookup(filter).is_some()
        });
        for (decision, filter) in decisions.iter_mut().zip(filters) {
            if pushdown::is_exact(filter) || approximate_condition(filter).is_some() {
                *decision = TableProviderFilterPushDown::Exact;
            }
        }
        Ok(decisions)
    }

    forward_scan!(plan_scan);
}

/// Returns the Arrow field of a table column.
fn field((name, column): (&String, &Column)) -> Field {
    Field::new(name, column.data_type(), matches!(column, Column::Property { .. }))
}

fn message_of(name: &str, column: &Column) -> EventsColumn {
    let (source, property, kind) = match column {
        Column::PlayerId => (ColumnSource::PlayerId, "", ValueKind::Any),
        Column::EventTime => (ColumnSource::EventTime, "", ValueKind::Any),
        Column::EventType => (ColumnSource::EventType, "", ValueKind::Any),
        Column::Seq => (ColumnSource::Seq, "", ValueKind::Any),
        Column::IngestTime => (ColumnSource::IngestTime, "", ValueKind::Any),
        Column::Property { name, column_type: ColumnType::Decimal } => {
            (ColumnSource::DecimalProperty, name.as_str(), ValueKind::Int)
        }
        Column::Property { name, column_type } => (ColumnSource::Property, name.as_str(), column_type.kind()),
        // The table never has `Members`, `IngestHlc` or `Unconverted` columns.
        Column::Properties | Column::Members(_) | Column::IngestHlc | Column::Unconverted { .. } => {
            (ColumnSource::Properties, "", ValueKind::Any)
        }
    };
    let (name, property) = (name.to_owned(), property.to_owned());
    EventsColumn { name, source: source.into(), property, kind: kind.into() }
}

fn column_of(message: &EventsColumn) -> Column {
    match message.source() {
        ColumnSource::PlayerId => Column::PlayerId,
        ColumnSource::EventTime => Column::EventTime,
        ColumnSource::EventType => Column::EventType,
        ColumnSource::Seq => Column::Seq,
        ColumnSource::IngestTime => Column::IngestTime,
        ColumnSource::Properties => Column::Properties,
        ColumnSource::DecimalProperty => {
            Column::Property { name: message.property.clone(), column_type: ColumnType::Decimal }
        }
        ColumnSource::Property => {
            let column_type = ColumnType::of_kind(message.kind()).unwrap_or(ColumnType::Text);
            Column::Property { name: message.property.clone(), column_type }
        }
    }
}

/// One source (a segment or chunk) of a shard, with the filter to apply to it.
pub(crate) type ScanSource = (View, Source, Arc<EventFilter>);

/// Distributes the sources of all shards over the partitions, largest first, each to the partition with the fewest
/// rows. Reads of the sources are counted in `reads`.
fn assign_sources(
    shards: &[View],
    partitions: usize,
    reads: &Arc<ReadStats>,
    filter_of: impl Fn(&View) -> Arc<EventFilter>,
) -> Result<Vec<Vec<ScanSource>>> {
    let mut parts: Vec<ScanSource> = Vec::new();
    for view in shards {
        let (view, filter) = (view.clone().counting(reads.clone()), filter_of(view));
        let is_wanted = |source: &&Source| {
            let (first, last) = (source.first_seq().0, source.last_seq().0);
            source.rows() > 0 && !filter.seqs.is_empty() && last >= *filter.seqs.start() && first <= *filter.seqs.end()
        };
        let sources = view.sources().map_err(external)?.iter().filter(is_wanted);
        parts.extend(sources.map(|source| (view.clone(), source.clone(), filter.clone())));
    }
    parts.sort_by_key(|(_, source, _)| std::cmp::Reverse(source.rows()));
    let mut assigned: Vec<(u64, Vec<ScanSource>)> = vec![(0, Vec::new()); partitions.max(1)];
    for part in parts {
        if let Some(least) = assigned.iter_mut().min_by_key(|(rows, _)| *rows) {
            least.0 += part.1.rows();
            least.1.push(part);
        }
    }
    Ok(assigned.into_iter().map(|(_, sources)| sources).collect())
}

/// Replaces the sequence numbers in a `column` of a source's batches with their tie keys.
fn with_tie_keys(
    batches: Batches,
    column: Option<usize>,
    view: &View,
    source: &Source,
) -> galoo_storage::Result<Batches> {
    let Some(column) = column else { return Ok(batches) };
    let keys = view.tie_keys(source.first_seq().0..=source.last_seq().0)?;
    if keys.are_seqs() {
        return Ok(batches);
    }
    Ok(Box::new(batches.map(move |batch| {
        let (schema, mut columns, _) = batch?.into_parts();
        let seqs = columns[column].as_primitive::<Int64Type>();
        columns[column] = Arc::new(seqs.unary::<_, Int64Type>(|seq| keys.of(Seq(seq.cast_unsigned()))));
        Ok(RecordBatch::try_new(schema, columns)?)
    })))
}

/// Builds the execution plan that scans the events of `shards`.
///
/// In a task with a [`Slice`], any partition reads that slice instead of its own sources.
pub(crate) fn read(
    scan: &EventsScan,
    shards: &[View],
    partitions: usize,
    rows_max: Option<usize>,
) -> Result<TableExec> {
    let details = format!("events of {} shards", shards.len());
    let columns: Arc<[Column]> = scan.columns.iter().map(column_of).collect();
    let schema = Arc::new(Schema::new(
        scan.columns.iter().map(|column| &column.name).zip(columns.iter()).map(field).collect::<Vec<_>>(),
    ));
    let texts = |texts: &Option<Texts>| texts.as_ref().map(|texts| texts.texts.clone());
    let of_properties = scan.predicates.iter().filter_map(properties::condition).collect();
    let is_wide = columns.len() > NARROW_COLUMNS_MAX || columns.contains(&Column::Properties);
    let (conditions, page_conditions) = if is_wide { (of_properties, Vec::new()) } else { (Vec::new(), of_properties) };
    let filter = Arc::new(EventFilter {
        time_ms: scan.time_from_ms..scan.time_to_ms,
        ingest_ms: scan.ingest_from_ms.unwrap_or(i64::MIN)..scan.ingest_to_ms.unwrap_or(i64::MAX),
        players: texts(&scan.players),
        event_types: texts(&scan.event_types),
        conditions,
        page_conditions,
        lookups: scan.lookups.iter().map(lookups::condition).collect(),
        ..EventFilter::default()
    });
    let tie_column =
        scan.columns.iter().position(|column| column.name == TIE_KEY && column.source() == ColumnSource::Seq);
    let reads = Arc::new(ReadStats::default());
    let filter_of = |view: &View| match scan.seqs.iter().find(|seqs| seqs.shard == view.shard().0) {
        Some(wanted) => {
            let seqs = wanted.after.saturating_add(1)..=wanted.through;
            Arc::new(EventFilter { seqs, ..EventFilter::clone(&filter) })
        }
        None => filter.clone(),
    };
    let assigned: Arc<[Vec<ScanSource>]> = assign_sources(shards, partitions, &reads, filter_of)?.into();
    let rows = assigned.iter().flatten().map(|(_, source, _)| source.rows()).sum();
    let partitions = (0..assigned.len()).map(|index| {
        let assigned = assigned.clone();
        let columns = columns.clone();
        let renamed = schema.clone();
        let count = scan.newest;
        let as_of_ms = scan.as_of_ms;
        // A reader that follows the sequence numbers and cannot remove an event must not receive it again after a move.
        let attribution =
            if scan.seqs.iter().all(|seqs| seqs.is_merged) { Attribution::Merged } else { Attribution::AsSent };
        let open = move |cancel_check: &CancelCheck, task: &TaskContext| -> Result<Batches> {
            let columns = columns.clone();
            let renamed = renamed.clone();
            let slice = task.session_config().get_extension::<Slice>();
            let mut sources = match &slice {
                Some(slice) => slice.select(assigned.iter().flatten()),
                None => assigned[index].clone(),
            };
            sources
                .iter_mut()
                .for_each(|(view, ..)| *view = view.attributed(attribution).with_cancel_check(cancel_check.clone()));
            if let Some(as_of_ms) = as_of_ms {
                rewind_moves(sources.iter_mut().map(|(view, ..)| view), as_of_ms).map_err(external)?;
            }
            if let Some(count) = count {
                latest_events::narrow(&mut sources, count as usize).map_err(external)?;
            }
            let batches = sources.into_iter().flat_map(move |(view, source, filter)| {
                let batches = view.source_batches(&source, &columns, &filter);
                let batches = batches.and_then(|batches| with_tie_keys(batches, tie_column, &view, &source));
                let batches = batches.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
                match &slice {
                    Some(slice) => slice.counting(&source, batches),
                    None => batches,
                }
            });
            let batches = batches.map(move |batch| {
                let batch = batch?;
                let rows = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
                Ok(RecordBatch::try_new_with_options(renamed.clone(), batch.columns().to_vec(), &rows)?)
            });
            Ok(Box::new(batches))
        };
        Arc::new(Partition::in_task(schema.clone(), format!("events/{index}"), open)) as Arc<dyn PartitionStream>
    });
    let scan =
        TableExec::new(schema.clone(), partitions.collect(), None, rows_max, Arc::new(move || details.clone()), reads)?;
    Ok(scan.with_row_count(rows))
}
