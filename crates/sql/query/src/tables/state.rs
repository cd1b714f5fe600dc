//! The tables over player state: `state` has one row per cell, and `state_versions` one row per retained version of a
//! cell. `state_cells` adds each cell's kind and expiry to `state`.
//! `players` and the table of each kind of entity have one row per id, and a column per cell ([`columns`]).
//! Their filters can use [`indexes`].

mod column_cache;
mod columns;
mod conditions;
mod direct;
mod indexes;
mod row_columns;
pub(super) mod statement;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{ArrayRef, Int64Array, RecordBatchOptions, StringViewArray, TimestampMicrosecondArray},
    datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
    record_batch::RecordBatch,
};
use datafusion::{
    catalog::{Session, TableProvider},
    error::{DataFusionError, Result},
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::{
    Hlc, Token,
    peer::{StateColumn, StateScan, Texts, state_column::Source, table_scan::Table},
    state::kind_name,
    value::{Cell, Value, ValueKind},
};
use galoo_storage::{
    properties::{ColumnType, Kinds, Profile},
    scan::ReadStats,
    view::{self, CancelCheck, Ids, RowCells, RowFilter, ValueBuilder, View},
};
use tokio::task::spawn_blocking;

pub(crate) use self::column_cache::ColumnCache;
pub use self::statement::table_for_statement;
use self::{column_cache::TableColumns, indexes::Found};
use crate::{
    ReadSnapshot, external,
    optimizer::pushdown,
    semantics::UsedColumns,
    tables::{
        game::GameTables,
        provider_methods::ScanFuture,
        scan::{self, TableExec},
        stream::Partition,
    },
};

const PLAYER_ID: &str = "player_id";
const FAMILY: &str = "family";
const QUALIFIER: &str = "qualifier";
const UTC: &str = "+00:00";
/// The number of families that a warning names.
const WARNED_FAMILIES_MAX: usize = 5;

/// A game's player state in one read snapshot, either current or as of an earlier time.
#[derive(Clone)]
pub struct StateTable {
    views: Arc<[View]>,
    as_of: Option<Hlc>,
    partitions: usize,
    by_player: bool,
    all_versions: bool,
    /// The ids of the rows.
    ids: Ids,
    columns: Arc<[StateColumn]>,
    /// The kinds of values in each column after `player_id`. Empty in a table with one row per cell.
    kinds: Arc<[Kinds]>,
    schema: SchemaRef,
    /// The families whose columns the statement's wildcards lack.
    omitted_families: Arc<[String]>,
}

impl std::fmt::Debug for StateTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateTable").field("shards", &self.views.len()).finish_non_exhaustive()
    }
}

fn column(name: &str, source: Source, kind: ValueKind) -> StateColumn {
    StateColumn { name: name.to_owned(), source: source.into(), kind: kind.into(), ..StateColumn::default() }
}

fn field(column: &StateColumn) -> Field {
    let data_type = match column.kind() {
        _ if column.source() == Source::Expiry => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        ValueKind::Bool => DataType::Boolean,
        ValueKind::Int => DataType::Int64,
        ValueKind::Float => DataType::Float64,
        _ => DataType::Utf8View,
    };
    Field::new(&column.name, data_type, matches!(column.source(), Source::Value | Source::Cell | Source::Expiry))
}

fn schema_of(columns: &[StateColumn]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

impl StateTable {
    fn new(
        views: Arc<[View]>,
        as_of: Option<Hlc>,
        partitions: usize,
        by_player: bool,
        columns: Vec<StateColumn>,
    ) -> Self {
        let schema = schema_of(&columns);
        Self {
            views,
            as_of,
            partitions,
            by_player,
            all_versions: false,
            ids: Ids::All,
            columns: columns.into(),
            kinds: Arc::default(),
            schema,
            omitted_families: Arc::default(),
        }
    }

    /// Creates the `state` table: `player_id`, `family`, `qualifier`, `value` (as text) and `version` (the commit HLC).
    pub fn cells(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Self {
        let columns = vec![
            column(PLAYER_ID, Source::PlayerId, ValueKind::String),
            column(FAMILY, Source::Family, ValueKind::String),
            column(QUALIFIER, Source::Qualifier, ValueKind::String),
            column("value", Source::Value, ValueKind::String),
            column("version", Source::Version, ValueKind::Int),
        ];
        Self::new(views, as_of, partitions, false, columns)
    }

    /// Creates the `state_cells` table, which has the columns of `state`, `kind` and `expires_at`.
    pub fn whole_cells(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Self {
        let mut columns = Self::cells(views.clone(), as_of, partitions).columns.to_vec();
        columns.push(column("kind", Source::Kind, ValueKind::String));
        columns.push(column("expires_at", Source::Expiry, ValueKind::Int));
        Self::new(views, as_of, partitions, false, columns)
    }

    /// Creates the `state_versions` table, which has the columns of `state` and a row for every retained version.
    pub fn versions(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Self {
        Self { all_versions: true, ..Self::cells(views, as_of, partitions) }
    }

    /// Creates `players` or the table of a kind of entity, which is called `name` and has one row for each of `ids`.
    /// It has the `used` columns.
    pub(crate) fn rows(tables: &GameTables, name: &str, ids: Ids, used: &UsedColumns) -> Result<Self> {
        let ReadSnapshot { shards, as_of, .. } = &tables.snapshot;
        let TableColumns { columns, kinds, schema, omitted_families } =
            tables.columns.read(shards, &ids, used, as_of.is_some()).map_err(external)?;
        if !omitted_families.is_empty() {
            used.check_join(name)?;
        }
        let table = Self::new(shards.clone(), *as_of, tables.partitions, true, Vec::new());
        Ok(Self { ids, columns, kinds, schema, omitted_families, ..table })
    }

    /// Returns the positions and kinds of the columns of cells that have had both numbers and other values.
    fn mixed(&self) -> impl Iterator<Item = (usize, Kinds)> {
        let all = (1..).zip(self.kinds.iter().copied());
        all.filter(|(_, kinds)| kinds.column_type() == ColumnType::Text && Profile::from(*kinds).has_numbers())
    }

    /// Returns the names of the mixed columns that are read as text.
    pub(crate) fn mixed_columns(&self) -> impl Iterator<Item = &str> {
        let columns = self.mixed().map(|(position, _)| &self.columns[position]);
        columns.filter(|column| column.kind() == ColumnType::Text.kind()).map(|column| column.name.as_str())
    }

    /// Reads the mixed columns among `names` as numbers. Their other values are null, unless they are numeric strings.
    pub(crate) fn with_numbers(self, names: &BTreeSet<String>) -> Self {
        if names.is_empty() {
            return self;
        }
        let mut columns = self.columns.to_vec();
        for (position, kinds) in self.mixed().filter(|(position, _)| names.contains(&self.columns[*position].name)) {
            columns[position].set_kind(Profile::from(kinds).number_type().kind());
        }
        let schema = schema_of(&columns);
        Self { columns: columns.into(), schema, ..self }
    }

    /// Returns a warning for each mixed column that is read as numbers.
    pub(crate) fn numeric_warnings(&self) -> impl Iterator<Item = String> {
        let numeric = self.mixed().filter(|(position, _)| self.columns[*position].kind() != ColumnType::Text.kind());
        numeric.map(|(position, kinds)| {
            let name = &self.columns[position].name;
            let sql_name = Profile::from(kinds).number_type().sql_name();
            format!(
                "column {name:?} has had values of several types; the query reads any that are not {sql_name} as null, \
                 and the table state shows them"
            )
        })
    }

    /// Returns the cell that a column name means, even if the schema lacks that column. Returns `None` for `player_id`,
    /// for an unknown name, and in a table with one row per cell.
    pub fn resolve_column(&self, name: &str) -> Result<Option<StateColumn>> {
        if !self.by_player {
            return Ok(None);
        }
        let used = UsedColumns::named([name.to_owned()], false);
        let cells = columns::read(&self.views, &self.ids, &used, self.as_of.is_some()).map_err(external)?;
        Ok(cells.columns.into_iter().find(|column| column.name == name))
    }

    /// Returns the position of the first column that holds a cell, if the schema has one.
    pub fn position_of_cell(&self, family: &str, qualifier: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.family == family && column.qualifier == qualifier)
    }

    /// Returns whether a row with this id belongs in the table.
    pub fn contains_id(&self, id: &str) -> bool {
        self.ids.contains(id)
    }

    /// Returns a warning if the statement's wildcards lack columns.
    pub(crate) fn warning(&self) -> Option<String> {
        let first = self.omitted_families.first()?;
        let named = self.omitted_families.iter().take(WARNED_FAMILIES_MAX).map(|family| format!("{family:?}"));
        let named = named.collect::<Vec<_>>().join(", ");
        let more = if self.omitted_families.len() > WARNED_FAMILIES_MAX { " and others" } else { "" };
        Some(format!(
            "* omits the families {named}{more}, which have too many qualifiers; name their columns, or read the table \
             state WHERE family = '{}'",
            first.replace('\'', "''")
        ))
    }

    /// Returns the ids that `filters` name, if no other row can pass them. DataFusion applies the filters again, so the
    /// result may have further ids.
    fn row_ids(&self, filters: &[Expr]) -> Option<Vec<String>> {
        let mut ids = pushdown::event_filter(filters).players?;
        ids.retain(|id| self.ids.contains(id));
        Some(ids)
    }

    /// Returns the only families whose cells can pass all of `filters`, in a table with one row per cell.
    fn families(&self, filters: &[Expr]) -> Option<Vec<String>> {
        let mut alternatives = filters.iter().filter_map(pushdown::alternatives);
        alternatives.find(|(column, _)| !self.by_player && *column == FAMILY).map(|(_, families)| families)
    }

    /// Returns the rows that can pass `filters`, if an index finds them.
    async fn indexed_rows(&self, filters: &[Expr]) -> Result<Option<Found>> {
        let conditions = self.conditions(filters);
        if conditions.is_empty() {
            return Ok(None);
        }
        let views = self.views.clone();
        let ids = self.ids.clone();
        let found = spawn_blocking(move || indexes::look_up(&views, &ids, &conditions, indexes::ROWS_MAX)).await;
        found.map_err(|error| DataFusionError::External(Box::new(error)))?.map_err(external)
    }

    /// Implements [`TableProvider::scan`]. That runs for each execution, so no cached plan has the ids from an index.
    fn plan_scan<'a>(
        &'a self,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> ScanFuture<'a> {
        Box::pin(async move {
            let named = self.row_ids(filters);
            let found = if named.is_some() { None } else { self.indexed_rows(filters).await? };
            let scan = match found {
                None => self.scan_rows(named, projection, filters, limit)?,
                Some(Found { index, ids }) => {
                    let note = format!("index {index}: {} rows", ids.len());
                    self.scan_rows(Some(ids), projection, filters, limit)?.with_note(&note)
                }
            };
            Ok(Arc::new(scan) as Arc<dyn ExecutionPlan>)
        })
    }

    /// Plans a scan of the rows with `ids`, or of all rows.
    fn scan_rows(
        &self,
        ids: Option<Vec<String>>,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<TableExec> {
        let scan = self.state_scan(ids, projection, filters)?;
        let views = scan::of_players(&self.views, scan.players.as_ref());
        scan::read(&Arc::new(Table::State(scan)), &views, self.partitions, limit)
    }

    fn state_scan(
        &self,
        ids: Option<Vec<String>>,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<StateScan> {
        let all: Vec<usize> = (0..self.columns.len()).collect();
        let (id_prefix, excluded_prefixes) = match &self.ids {
            Ids::All => (String::new(), Vec::new()),
            Ids::Without(prefixes) => (String::new(), prefixes.clone()),
            Ids::With(prefix) => (prefix.clone(), Vec::new()),
        };
        let scan = StateScan {
            by_player: self.by_player,
            all_versions: self.all_versions,
            columns: projection.unwrap_or(&all).iter().map(|index| self.columns[*index].clone()).collect(),
            players: ids.map(|texts| Texts { texts }),
            as_of: self.as_of.map(|as_of| as_of.0),
            id_prefix,
            excluded_prefixes,
            families: self.families(filters).map(|texts| Texts { texts }),
        };
        // A read of the past has no expiry for a value that has since been replaced, and null would mean "never".
        if self.as_of.is_some() && scan.columns.iter().any(|column| column.source() == Source::Expiry) {
            let message = "AS OF is not supported for expires_at; select the other columns of state_cells";
            return Err(DataFusionError::NotImplemented(message.to_owned()));
        }
        Ok(scan)
    }
}

/// Returns the rows and cells that a scan needs.
fn row_filter(scan: &StateScan) -> RowFilter {
    let ids = match scan.id_prefix.is_empty() {
        true => Ids::Without(scan.excluded_prefixes.clone()),
        false => Ids::With(scan.id_prefix.clone()),
    };
    let families = if scan.by_player {
        let cells = scan.columns.iter().filter(|column| column.source() == Source::Cell);
        Some(cells.map(|column| column.family.clone()).collect())
    } else {
        scan.families.as_ref().map(|families| families.texts.iter().cloned().collect())
    };
    RowFilter { ids, families, proves_existence: scan.by_player }
}

/// Opens a scan in one shard.
fn rows_of(view: &View, scan: &StateScan, filter: &RowFilter) -> galoo_storage::Result<view::StateScan> {
    // Each id costs a seek, so a shard gets only its own.
    let is_own = |id: &&String| view.range().contains(Token::of(id));
    let players: Option<Vec<String>> =
        scan.players.as_ref().map(|players| players.texts.iter().filter(is_own).cloned().collect());
    let versions = if scan.all_versions { usize::MAX } else { 1 };
    Ok(view.state_rows(players.as_deref(), scan.as_of.map(Hlc), versions)?.filtered(filter.clone()))
}

/// Builds the execution plan that scans the state of `shards`.
pub(crate) fn read(scan: &StateScan, shards: &[View], partitions: usize, rows_max: Option<usize>) -> Result<TableExec> {
    let schema = schema_of(&scan.columns);
    let partitions = partitions.max(1);
    // A limit ends the scan of single rows sooner than that of blocks.
    let columns = row_columns::of(scan).filter(|_| rows_max.is_none());
    let streams = (0..partitions).map(|part| {
        if let Some(columns) = &columns {
            return row_columns::partition(shards, (part, partitions), row_filter(scan).ids, columns, &schema);
        }
        let shards: Vec<View> = shards.iter().skip(part).step_by(partitions).cloned().collect();
        let (scan, stream_schema) = (scan.clone(), schema.clone());
        let open = move |_: &CancelCheck| -> galoo_storage::Result<_> {
            let (scan, schema) = (scan.clone(), stream_schema.clone());
            let filter = row_filter(&scan);
            let pages = shards.iter().map(|view| rows_of(view, &scan, &filter));
            let pages = pages.collect::<galoo_storage::Result<Vec<_>>>()?;
            let batches = pages.into_iter().flatten().map(move |page| batch(&scan, &schema, &page?));
            Ok(Box::new(batches) as Box<dyn Iterator<Item = _> + Send>)
        };
        Arc::new(Partition::new(schema.clone(), format!("state/{part}"), open)) as Arc<dyn PartitionStream>
    });
    let streams = streams.collect();
    let details = format!("{} of {} shards", if scan.by_player { "players" } else { "cells" }, shards.len());
    let details = Arc::new(move || details.clone());
    let exec = TableExec::new(schema, streams, None, rows_max, details, Arc::new(ReadStats::default()))?;
    Ok(match row_columns::estimated_rows(shards, scan).map_err(external)? {
        Some(rows) => exec.with_row_count(rows),
        None => exec,
    })
}

fn batch(scan: &StateScan, schema: &SchemaRef, rows: &[RowCells]) -> galoo_storage::Result<RecordBatch> {
    let rows = rows.iter().filter(|row| !row.cells.is_empty());
    // One entry per output row: the player, and the cell unless the table has one row per player.
    let shown: Vec<(&RowCells, Option<&Cell>)> = match scan.by_player {
        true => rows.map(|row| (row, None)).collect(),
        false => rows.flat_map(|row| row.cells.iter().map(move |cell| (row, Some(cell)))).collect(),
    };
    let arrays = scan.columns.iter().map(|column| match column.source() {
        Source::PlayerId => texts(shown.iter().map(|(row, _)| Some(row.player.as_str()))),
        Source::Family => texts(shown.iter().map(|(_, cell)| cell.map(|cell| cell.family.as_str()))),
        Source::Qualifier => texts(shown.iter().map(|(_, cell)| cell.map(|cell| cell.qualifier.as_str()))),
        Source::Version => {
            let versions = shown.iter().map(|(_, cell)| cell.map_or(0, |cell| cell.version.cast_signed()));
            Arc::new(Int64Array::from_iter_values(versions))
        }
        Source::Kind => texts(shown.iter().map(|(_, cell)| (*cell)?.value.as_ref()?.kind.as_ref().map(kind_name))),
        Source::Expiry => {
            let times = shown.iter().map(|(_, cell)| cell.map(|cell| cell.expires_ms).filter(|ms| *ms != 0));
            let micros = times.map(|ms| ms.map(|ms| ms.cast_signed() * 1_000));
            Arc::new(micros.collect::<TimestampMicrosecondArray>().with_timezone(UTC))
        }
        Source::Value => values(column, shown.iter().map(|(_, cell)| cell.and_then(|cell| cell.value.as_ref()))),
        Source::Cell => values(column, shown.iter().map(|(row, _)| value_in(row, column))),
    });
    let count = RecordBatchOptions::new().with_row_count(Some(shown.len()));
    Ok(RecordBatch::try_new_with_options(schema.clone(), arrays.collect(), &count)?)
}

/// Returns the value of a column's cell in a row, whose cells are sorted.
fn value_in<'a>(row: &'a RowCells, column: &StateColumn) -> Option<&'a Value> {
    let wanted = (&column.family, &column.qualifier);
    let position = row.cells.binary_search_by(|cell| (&cell.family, &cell.qualifier).cmp(&wanted)).ok()?;
    row.cells[position].value.as_ref()
}

fn texts<'a>(texts: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    Arc::new(texts.collect::<StringViewArray>())
}

/// Builds an array of the column's type. Values that do not fit the type become null.
fn values<'a>(column: &StateColumn, values: impl ExactSizeIterator<Item = Option<&'a Value>>) -> ArrayRef {
    let mut builder = ValueBuilder::new(column.kind(), values.len());
    values.for_each(|value| builder.append(value.and_then(|value| value.kind.as_ref())));
    builder.finish()
}

impl TableProvider for StateTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(pushdown::decide(filters, |filter| {
            let filter = std::slice::from_ref(filter);
            self.row_ids(filter).is_some() || self.families(filter).is_some() || !self.conditions(filter).is_empty()
        }))
    }

    fn scan<'table: 'future, 'session: 'future, 'projection: 'future, 'filters: 'future, 'future>(
        &'table self,
        _: &'session dyn Session,
        projection: Option<&'projection Vec<usize>>,
        filters: &'filters [Expr],
        limit: Option<usize>,
    ) -> ScanFuture<'future> {
        self.plan_scan(projection, filters, limit)
    }
}
