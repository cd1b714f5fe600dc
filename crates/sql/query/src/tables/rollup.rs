//! A rollup as a table, with one row per bucket and group, merged over all shards of a read snapshot.

pub(crate) mod analyze;
pub(crate) mod compiler;
pub mod define;
pub(crate) mod rewrite;
pub mod statement;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arrow::{
    array::{
        ArrayRef, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder, Int64Builder,
        StringViewBuilder, TimestampMillisecondBuilder,
    },
    compute::SortOptions,
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{
    catalog::TableProvider,
    common::plan_err,
    error::Result,
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_expr::{LexOrdering, PhysicalSortExpr, expressions::Column},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::limits::PLAYERS_READ_MAX;
use galoo_storage::{
    properties::{ColumnType, Property},
    rollup::{
        Aggregate, Definition, Operand, OutputColumn,
        aggregate::{accumulator::SumTooLarge, cell::Value},
        definition::{drift::Drift, retype::exact_integer, versions::RollupVersions},
        maintain::watermark,
        read::{Edges, Parts, RollupRows, Slice, cache::RollupCache},
    },
    scan::{DECIMAL, ReadStats},
    view::{CancelCheck, Catalog, Ids, View},
};

use crate::{
    omissions::Omissions,
    optimizer::pushdown,
    tables::{provider_methods::forward_scan, scan::TableExec, stream::Partition},
    type_warnings::TypeWarning,
};

/// Maximum number of rows in a batch.
const BATCH_ROWS: usize = 8_192;
/// Maximum number of rows in a batch with sketches, which take kilobytes each.
const BATCH_SKETCHES: usize = 128;

/// One tier of a rollup in one read snapshot.
#[derive(Clone)]
pub struct RollupTable {
    /// The names of the columns whose times are `timestamptz`.
    pub(crate) instants: Arc<[String]>,
    views: Arc<[View]>,
    /// The rollup and its earlier versions, which may hold buckets that the newest version lacks.
    rollup: RollupVersions,
    /// The versions whose property types differ from those of the `events` table.
    drift: Arc<Drift>,
    tier: usize,
    cache: Arc<RollupCache>,
    schema: SchemaRef,
    /// Whether the query uses `AS OF`, which rollups cannot serve because their cells have no history.
    is_past: bool,
    /// If set, only this range of buckets is read, and the events at its edges are folded in.
    time: Option<(Range<i64>, Arc<Edges>)>,
    /// The number of values that an expression could not convert, in the scan of this table that found the most.
    mistyped: Arc<AtomicU64>,
    /// The ids whose rows the table shows, if it is grouped by player.
    ids: Ids,
    /// The positions of the columns that hold the text of a mixed property.
    mixed: Arc<[usize]>,
    /// If set, the query needs only the rows of these players.
    players: Option<Arc<[String]>>,
}

impl std::fmt::Debug for RollupTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RollupTable").field("name", &self.rollup.newest.name).finish_non_exhaustive()
    }
}

const DAY_MS: i64 = 86_400_000;

fn operand_type(operand: &Operand) -> DataType {
    operand.data_type()
}

fn aggregate_index(shown: &OutputColumn) -> Option<usize> {
    if let OutputColumn::Aggregate(index) = shown { Some(*index) } else { None }
}

fn aggregate_type(aggregate: &Aggregate) -> DataType {
    match aggregate {
        Aggregate::Count(_) | Aggregate::DistinctPlayers(_) | Aggregate::DistinctValues(_) => DataType::Int64,
        Aggregate::Sum(operand) | Aggregate::Min(operand) | Aggregate::Max(operand) => operand_type(operand),
        Aggregate::First(operand, _) | Aggregate::Last(operand, _) => operand_type(operand),
        Aggregate::Total(_) | Aggregate::Avg(_) | Aggregate::Quantile(..) => DataType::Float64,
    }
}

impl RollupTable {
    /// Creates the table for one tier of a rollup.
    pub fn new(views: Arc<[View]>, rollup: RollupVersions, tier: usize, cache: Arc<RollupCache>) -> Self {
        let definition = &rollup.newest;
        // Added columns are null in the buckets of earlier versions.
        let is_added = |name: &str| rollup.earlier.iter().any(|version| version.column(name).is_none());
        let field = |(name, shown): &(String, OutputColumn)| match shown {
            OutputColumn::Bucket => Field::new(name, definition.tiers[tier].bucket_type(), false),
            OutputColumn::Group(index) => {
                let operand = &definition.groups[*index].operand;
                let nullable = definition.groups_max.is_some()
                    || matches!(operand, Operand::Property { .. } | Operand::Computed(_));
                Field::new(name, operand_type(operand), nullable || is_added(name))
            }
            OutputColumn::Aggregate(index) => {
                let aggregate = &definition.aggregates[*index];
                let counts = matches!(
                    aggregate,
                    Aggregate::Count(_) | Aggregate::DistinctPlayers(_) | Aggregate::DistinctValues(_)
                );
                Field::new(name, aggregate_type(aggregate), !counts || is_added(name))
            }
            OutputColumn::IsOther => Field::new(name, DataType::Boolean, false),
        };
        let schema = Arc::new(Schema::new(definition.columns.iter().map(field).collect::<Vec<_>>()));
        Self {
            views,
            rollup,
            drift: Arc::default(),
            instants: Arc::default(),
            tier,
            cache,
            schema,
            is_past: false,
            time: None,
            mistyped: Arc::default(),
            ids: Ids::All,
            mixed: Arc::default(),
            players: None,
        }
    }

    /// Makes reads fail where an outdated version would differ from the raw events.
    pub(crate) fn with_drift(self, drift: Drift) -> Self {
        Self { drift: Arc::new(drift), ..self }
    }

    /// Finds the columns whose text is that of a property with numbers, and reads those among `numeric` as numbers.
    pub(crate) fn with_mixed_columns(
        self,
        catalog: impl FnOnce() -> galoo_storage::Result<Arc<Catalog>>,
        numeric: &BTreeSet<String>,
    ) -> galoo_storage::Result<Self> {
        let definition = &self.rollup.newest;
        let text_property = |shown: &OutputColumn| {
            let operand = match shown {
                OutputColumn::Group(index) => &definition.groups[*index].operand,
                OutputColumn::Aggregate(index) => match &definition.aggregates[*index] {
                    Aggregate::First(operand, _) | Aggregate::Last(operand, _) => operand,
                    _ => return None,
                },
                OutputColumn::Bucket | OutputColumn::IsOther => return None,
            };
            let Operand::Property { name, column_type: ColumnType::Text } = operand else { return None };
            Some(name)
        };
        let columns = definition.columns.iter().enumerate();
        let texts: Vec<_> = columns.filter_map(|(at, (_, shown))| Some((at, text_property(shown)?))).collect();
        if texts.is_empty() {
            return Ok(self);
        }

        let catalog = catalog()?;
        let mut fields = self.schema.fields().to_vec();
        let mut mixed = Vec::new();
        for (position, property) in texts {
            let Some(entry) = catalog.get(property) else { continue };
            if !TypeWarning::of(property, entry).is_some_and(|warning| warning.is_of_mixed_text()) {
                continue;
            }
            let column_type = entry.profile().number_type();
            if numeric.contains(fields[position].name()) {
                let as_number = Operand::Property { name: property.clone(), column_type };
                fields[position] = Arc::new(Field::new(fields[position].name(), operand_type(&as_number), true));
            }
            mixed.push(position);
        }
        Ok(Self { mixed: mixed.into(), schema: Arc::new(Schema::new(fields)), ..self })
    }

    /// Iterates over the names of the mixed columns that are read as text.
    pub(crate) fn mixed_columns(&self) -> impl Iterator<Item = &str> {
        let fields = self.mixed.iter().map(|position| self.schema.field(*position));
        fields.filter(|field| field.data_type().is_string()).map(|field| field.name().as_str())
    }

    /// Iterates over the mixed columns that are read as numbers. Their other values are null.
    fn numeric_columns(&self) -> impl Iterator<Item = &(String, OutputColumn)> {
        let numeric = self.mixed.iter().filter(|position| !self.schema.field(**position).data_type().is_string());
        numeric.map(|position| &self.rollup.newest.columns[*position])
    }

    /// Hides the rows of the ids with one of `prefixes`, if the rollup is grouped by player.
    pub(crate) fn without_entities(self, prefixes: Vec<String>) -> Self {
        if prefixes.is_empty() { self } else { Self { ids: Ids::Without(prefixes), ..self } }
    }

    /// Returns a warning if the oldest buckets may lack values.
    pub(crate) fn warning(&self) -> Option<String> {
        self.drift.warning(&self.views, self.tier)
    }

    /// Records the values that a read of this table may omit.
    pub(crate) fn add_omissions(&self, omissions: &mut Omissions) {
        let definition = &self.rollup.newest;
        let reader = || format!("rollup {:?}", definition.name);
        for property in self.drift.missing() {
            omissions.add_missing(property);
        }
        for misfit in self.drift.misfits() {
            omissions.add_misfit(reader(), misfit.clone(), definition.event_types.clone(), &self.views);
        }
        if definition.has_expressions() {
            omissions.add_unconverted(reader(), self.mistyped.clone());
        }
    }

    /// Marks the table as part of an `AS OF` query, so that reading it fails.
    pub(crate) fn mark_historical(self) -> Self {
        Self { is_past: true, ..self }
    }

    /// Restricts the table to `buckets_ms` plus the events in `edges`.
    pub(crate) fn of_time(self, buckets_ms: Range<i64>, edges: Arc<Edges>) -> Self {
        Self { time: Some((buckets_ms, edges)), ..self }
    }

    /// Makes the table return encoded sketches instead of their estimates.
    pub(crate) fn with_sketches(self) -> Self {
        let definition = &self.rollup.newest;
        let fields = self.schema.fields().iter().zip(&definition.columns).map(|(field, (name, shown))| match shown {
            OutputColumn::Aggregate(index) if definition.aggregates[*index].has_sketch() => {
                Field::new(name, DataType::Binary, false).into()
            }
            _ => field.clone(),
        });
        Self { schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())), ..self }
    }

    /// Returns the sort order of the rows: bucket, then groups, ascending with nulls first. It is empty for a rollup
    /// grouped by player, whose rows come in an order of players that no column reflects.
    pub(crate) fn order(&self) -> impl Iterator<Item = OutputColumn> {
        let definition = &self.rollup.newest;
        // With a group limit, the overflow group comes last in its bucket although its group columns are null.
        // Outdated versions sort their groups by other types, and decimals are sorted by their text.
        let is_sorted = definition.groups_max.is_none()
            && self.drift.is_empty()
            && self.numeric_columns().next().is_none()
            && self.rollup.earlier.iter().all(|version| version.groups == definition.groups);
        let types = definition.groups.iter().map(|group| group.operand.column_type());
        let groups = types.take_while(|column_type| is_sorted && *column_type != Some(ColumnType::Decimal)).count();
        let is_shown = !definition.groups_by_player();
        std::iter::once(OutputColumn::Bucket).chain((0..groups).map(OutputColumn::Group)).filter(move |_| is_shown)
    }

    /// Returns the longest prefix of the sort order that the columns in `shown` contain.
    fn ordering(&self, shown: &[OutputColumn], schema: &Schema) -> Option<LexOrdering> {
        let indices = self.order().map_while(|wanted| shown.iter().position(|shown| *shown == wanted));
        let options = SortOptions { descending: false, nulls_first: true };
        let column = |index: usize| Arc::new(Column::new(schema.field(index).name(), index));
        LexOrdering::new(indices.map(|index| PhysicalSortExpr::new(column(index), options)))
    }

    /// Returns the number of unmaterialized events in the rollup version that serves the latest of `buckets_ms`.
    fn unmaterialized_events(&self, aggregates: usize, buckets_ms: &Range<i64>) -> galoo_storage::Result<u64> {
        let stretches = self.rollup.stretches(&self.views, self.tier, aggregates, buckets_ms)?;
        let Some((latest, _)) = stretches.last() else { return Ok(0) };
        let shard_lag = |view: &View| Ok(view.state().last_seq.saturating_sub(watermark::of(view, latest.id)?.seq));
        self.views.iter().map(shard_lag).sum()
    }

    /// Describes the scan for EXPLAIN, including the number of unmaterialized events that the read adds.
    fn details(&self, aggregates: usize, buckets_ms: &Range<i64>) -> String {
        let lag = self.unmaterialized_events(aggregates, buckets_ms);
        let lag = lag.map_or_else(|error| error.to_string(), |events| format!("{events} unmaterialized events"));
        let edges = self.time.as_ref().map_or(Ok(0), |(_, edges)| edges.events(&self.views)).unwrap_or_default();
        let edges = if edges > 0 { format!(", about {edges} events in partial buckets") } else { String::new() };
        let players = self.players.as_ref().map_or_else(String::new, |ids| format!(", {} named players", ids.len()));
        format!("rollup {} of {} shards, {lag}{edges}{players}", self.rollup.newest.table(self.tier), self.views.len())
    }

    /// Builds the execution plan that reads the columns `shown` of `buckets`, plus the events in `edges`. `schema`
    /// names the output columns.
    pub(crate) fn read(
        &self,
        shown: Vec<OutputColumn>,
        schema: SchemaRef,
        buckets: Range<i64>,
        edges: Arc<Edges>,
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if self.is_past {
            return plan_err!("AS OF is not supported on rollup {}: query events instead", self.rollup.newest.name);
        }
        let buckets = self.rollup.newest.tiers[self.tier].starts_of(buckets);
        let ordering = self.ordering(&shown, &schema);
        let is_lenient = |shown: &OutputColumn| self.numeric_columns().any(|(_, numeric)| numeric == shown);
        let are_lenient: Vec<bool> = shown.iter().map(is_lenient).collect();
        let reads = Arc::new(ReadStats::default());
        let views = self.views.iter().map(|view| view.clone().counting(reads.clone())).collect();
        let (table, wanted) = (Self { views, ..self.clone() }, schema.clone());
        let needed = shown.iter().filter_map(aggregate_index).max().map_or(0, |last| last + 1);
        let (of_all, all_buckets) = (self.clone(), buckets.clone());
        let details = move || of_all.details(needed, &all_buckets);
        let open = move |cancel_check: &CancelCheck| -> galoo_storage::Result<_> {
            let views: Vec<_> =
                table.views.iter().map(|view| view.clone().with_cancel_check(cancel_check.clone())).collect();
            let mut all = Vec::new();
            let mistyped_in_scan = Arc::new(AtomicU64::new(0));
            for (definition, buckets_ms) in
                table.drift.stretches(&table.rollup, &views, table.tier, needed, &buckets)?
            {
                let shown: Vec<_> = shown.iter().map(|shown| table.in_version(*shown, &definition)).collect();
                let stored = shown.iter().flatten().filter_map(aggregate_index);
                let stored: Vec<usize> = stored.collect();
                let parts = Parts::of(&definition, stored.iter().copied());
                let slice = Slice { definition: definition.clone(), tier: table.tier, buckets_ms, parts };
                let rows = match table.players.as_ref().filter(|_| definition.groups_by_player()) {
                    Some(players) => RollupRows::of_players(&views, &slice, players)?,
                    None => RollupRows::with_edges(&views, &slice, &edges, &table.cache)?,
                };
                let rows = rows.reading(stored);
                all.push(Batches {
                    are_lenient: are_lenient.clone(),
                    definition,
                    drift: table.drift.clone(),
                    ids: table.ids.clone(),
                    shown,
                    schema: wanted.clone(),
                    rows,
                    mistyped_in_scan: mistyped_in_scan.clone(),
                    mistyped_in_table: table.mistyped.clone(),
                });
            }
            Ok(Box::new(all.into_iter().flatten()) as Box<dyn Iterator<Item = _> + Send>)
        };
        let name = format!("rollup/{}", self.rollup.newest.table(self.tier));
        let partition: Arc<dyn PartitionStream> =
            Arc::new(Partition::new(schema.clone(), name, open).awaited_by_others());
        Ok(Arc::new(TableExec::new(schema, vec![partition], ordering, limit, Arc::new(details), reads)?))
    }

    /// Returns the meaning of the column with this name.
    pub(crate) fn shown(&self, column: &str) -> Option<OutputColumn> {
        self.rollup.newest.column(column)
    }

    /// Returns the column of a version that has the name of `shown`, if there is one.
    fn in_version(&self, shown: OutputColumn, version: &Definition) -> Option<OutputColumn> {
        let newest = &self.rollup.newest;
        match newest.columns.iter().find(|(_, listed)| *listed == shown) {
            Some((name, _)) if version.id != newest.id => version.column(name),
            _ => Some(shown),
        }
    }

    pub(crate) fn bucket_column(&self) -> &str {
        let shown = self.rollup.newest.columns.iter().find(|(_, shown)| *shown == OutputColumn::Bucket);
        shown.map_or("", |(name, _)| name)
    }

    /// Returns the only players whose rows can pass `filter`, if the rollup is grouped by player and they are few.
    fn named_players(&self, filter: &Expr) -> Option<Vec<String>> {
        let (column, players) = pushdown::alternatives(filter)?;
        let OutputColumn::Group(index) = self.shown(column)? else { return None };
        let is_player = self.rollup.newest.groups[index].operand == Operand::PlayerId;
        (is_player && self.time.is_none() && players.len() <= PLAYERS_READ_MAX).then_some(players)
    }

    /// Implements [`TableProvider::scan`].
    fn plan_scan(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (buckets, edges) = match &self.time {
            Some((buckets_ms, edges)) => (buckets_ms.clone(), edges.clone()),
            None => (pushdown::time_range(filters, self.bucket_column()), Arc::default()),
        };
        let mut shown: Vec<OutputColumn> = self.rollup.newest.columns.iter().map(|(_, shown)| *shown).collect();
        let mut schema = self.schema.clone();
        if let Some(indices) = projection {
            shown = indices.iter().map(|index| shown[*index]).collect();
            schema = Arc::new(schema.project(indices)?);
        }
        let players = filters.iter().find_map(|filter| self.named_players(filter)).map(Arc::from);
        Self { players, ..self.clone() }.read(shown, schema, buckets, edges, limit)
    }
}

/// An iterator that converts rollup rows to record batches.
struct Batches {
    definition: Arc<Definition>,
    drift: Arc<Drift>,
    ids: Ids,
    /// The projected columns, or `None` for those that only later versions have.
    shown: Vec<Option<OutputColumn>>,
    /// Whether each column is null where its type cannot hold the value.
    are_lenient: Vec<bool>,
    schema: SchemaRef,
    rows: RollupRows,
    /// The number of values that an expression could not convert, in the rows of all versions so far.
    mistyped_in_scan: Arc<AtomicU64>,
    /// The table's maximum of that number. A query that scans the table twice must not count a value twice.
    mistyped_in_table: Arc<AtomicU64>,
}

impl Batches {
    fn next_batch(&mut self) -> galoo_storage::Result<Option<RecordBatch>> {
        let mut columns: Vec<_> = self.schema.fields().iter().map(|field| Builder::new(field.data_type())).collect();
        let player_group = self.definition.groups.iter().position(|group| group.operand == Operand::PlayerId);
        let filtered_group = player_group.filter(|_| self.ids != Ids::All);
        let needs_groups =
            filtered_group.is_some() || self.shown.iter().any(|shown| matches!(shown, Some(OutputColumn::Group(_))));
        let mut count = 0;
        let has_sketches = columns.iter().any(|column| matches!(column, Builder::Sketch(_)));
        let rows_max = if has_sketches { BATCH_SKETCHES } else { BATCH_ROWS };
        while count < rows_max
            && let Some(row) = self.rows.next()?
        {
            let groups = if needs_groups { row.groups()? } else { Vec::new() };
            if filtered_group.is_some_and(|index| matches!(&groups[index], Value::Text(id) if !self.ids.contains(id))) {
                continue;
            }
            for ((column, shown), is_lenient) in columns.iter_mut().zip(&self.shown).zip(&self.are_lenient) {
                let Some(shown) = shown else {
                    column.append_null();
                    continue;
                };
                let fits = match shown {
                    OutputColumn::Bucket => column.append(&Value::Int(row.bucket_ms()?)),
                    OutputColumn::Group(index) => column.append(&groups[*index]),
                    OutputColumn::IsOther => column.append(&Value::Bool(row.is_other())),
                    OutputColumn::Aggregate(index) => match column {
                        Builder::Sketch(column) => {
                            column.append_value(row.sketch(*index));
                            true
                        }
                        _ => match row.value(*index) {
                            Ok(value) => column.append(&value),
                            Err(sum) => column.append_sum(sum).map(|()| true)?,
                        },
                    },
                };
                match fits {
                    true => {}
                    false if *is_lenient => column.append_null(),
                    false => return Err(self.drift.unreadable(&self.definition)),
                }
            }
            count += 1;
        }
        let mistyped = self.rows.take_mistyped();
        let before = self.mistyped_in_scan.fetch_add(mistyped, Ordering::Relaxed);
        self.mistyped_in_table.fetch_max(before + mistyped, Ordering::Relaxed);
        if count == 0 {
            return Ok(None);
        }
        let columns = columns.iter_mut().map(Builder::finish).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        Ok(Some(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?))
    }
}

impl Iterator for Batches {
    type Item = galoo_storage::Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().transpose()
    }
}

/// An array builder for one column.
enum Builder {
    Time(TimestampMillisecondBuilder),
    Date(Date32Builder),
    Int(Int64Builder),
    Decimal(Decimal128Builder),
    Float(Float64Builder),
    Bool(BooleanBuilder),
    Text(StringViewBuilder),
    Sketch(BinaryBuilder),
}

impl Builder {
    fn new(data_type: &DataType) -> Self {
        match data_type {
            DataType::Timestamp(..) => Self::Time(TimestampMillisecondBuilder::new().with_data_type(data_type.clone())),
            DataType::Date32 => Self::Date(Date32Builder::new()),
            DataType::Int64 => Self::Int(Int64Builder::new()),
            DataType::Decimal128(..) => Self::Decimal(Decimal128Builder::new().with_data_type(DECIMAL)),
            DataType::Float64 => Self::Float(Float64Builder::new()),
            DataType::Boolean => Self::Bool(BooleanBuilder::new()),
            DataType::Binary => Self::Sketch(BinaryBuilder::new()),
            _ => Self::Text(StringViewBuilder::new()),
        }
    }

    /// Appends a value, converting it if it comes from a rollup version with other types. Returns false, and appends
    /// nothing, if the column cannot hold it.
    fn append(&mut self, value: &Value<'_>) -> bool {
        let value = match (&*self, value) {
            (_, Value::Null) => {
                self.append_null();
                return true;
            }
            (_, Value::Bool(value)) => Property::Bool(*value),
            (Self::Float(_), Value::Int(value)) => Property::Float(*value as f64),
            (_, Value::Int(value)) => Property::Int(*value),
            (Self::Int(_) | Self::Decimal(_), Value::Float(value)) => {
                exact_integer(*value).map_or(Property::Null, Property::Int)
            }
            (_, Value::Float(value)) => Property::Float(*value),
            (_, Value::Text(text)) => Property::String(Cow::Borrowed(&**text)),
        };
        let appended = match (self, &value) {
            (Self::Time(column), _) => value.as_int().map(|value| column.append_value(value)),
            (Self::Date(column), _) => value
                .as_int()
                .and_then(|ms| i32::try_from(ms.div_euclid(DAY_MS)).ok())
                .map(|day| column.append_value(day)),
            (Self::Int(column), _) => value.as_int().map(|value| column.append_value(value)),
            (Self::Decimal(column), _) => value.as_decimal().map(|value| column.append_value(value)),
            (Self::Float(column), _) => value.as_float().map(|value| column.append_value(value)),
            (Self::Bool(column), Property::Bool(value)) => {
                column.append_value(*value);
                Some(())
            }
            (Self::Text(column), _) => {
                column.append_value(value.text());
                Some(())
            }
            (Self::Bool(_) | Self::Sketch(_), _) => None,
        };
        appended.is_some()
    }

    /// Appends a sum that exceeds 64 bits, if the column can hold it.
    fn append_sum(&mut self, sum: SumTooLarge) -> Result<(), SumTooLarge> {
        match self {
            Self::Decimal(column) => column.append_value(sum.0),
            Self::Float(column) => column.append_value(sum.0 as f64),
            _ => return Err(sum),
        }
        Ok(())
    }

    fn append_null(&mut self) {
        match self {
            Self::Time(column) => column.append_null(),
            Self::Date(column) => column.append_null(),
            Self::Int(column) => column.append_null(),
            Self::Decimal(column) => column.append_null(),
            Self::Float(column) => column.append_null(),
            Self::Bool(column) => column.append_null(),
            Self::Text(column) => column.append_null(),
            Self::Sketch(column) => column.append_null(),
        }
    }

    fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Time(column) => Arc::new(column.finish()),
            Self::Date(column) => Arc::new(column.finish()),
            Self::Int(column) => Arc::new(column.finish()),
            Self::Decimal(column) => Arc::new(column.finish()),
            Self::Float(column) => Arc::new(column.finish()),
            Self::Bool(column) => Arc::new(column.finish()),
            Self::Text(column) => Arc::new(column.finish()),
            Self::Sketch(column) => Arc::new(column.finish()),
        }
    }
}

impl TableProvider for RollupTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        if self.time.is_some() {
            return Ok(vec![TableProviderFilterPushDown::Unsupported; filters.len()]);
        }
        let bucket = self.bucket_column();
        let all = i64::MIN..i64::MAX;
        Ok(pushdown::decide(filters, |filter| {
            pushdown::time_range(std::slice::from_ref(filter), bucket) != all || self.named_players(filter).is_some()
        }))
    }

    forward_scan!(plan_scan);
}

#[cfg(test)]
mod tests {
    use galoo_storage::{Error, scan::Step};

    use super::*;
    use crate::fixture::Fixture;

    /// A read cancelled while folding unmaterialized events must not leave a partial result in the cache.
    #[tokio::test]
    async fn a_read_can_be_cancelled() {
        let mut world = Fixture::new();
        let select = "SELECT time_bucket('1 week', event_time) AS week, count(*) AS n FROM events GROUP BY 1";
        world.define(1, "r", select).await.expect("defined");
        let (views, cache) = ([world.view()], RollupCache::default());
        let definition = RollupVersions::all(&views).expect("reads").remove(0).newest;
        let slice = Slice { definition, tier: 0, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
        let cancelled = [world.view().with_cancel_check(Arc::new(|| Step::Cancel))];
        assert!(matches!(RollupRows::open(&cancelled, &slice, &cache), Err(Error::Cancelled)));
        let mut rows = RollupRows::open(&views, &slice, &cache).expect("opens");
        let row = rows.next().expect("reads").expect("a week");
        assert_eq!(row.value(0).expect("is small"), Value::Int(600));
    }
}
