//! The tables over player state: `state` has one row per cell, `state_versions` one row per retained version of a cell,
//! and `players` one row per player with one column per qualifier.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatchOptions, StringViewArray},
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    catalog::TableProvider,
    error::Result,
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::{
    Hlc,
    peer::{StateColumn, StateScan, Texts, state_column::Source, table_scan::Table},
    value::{Cell, Value, ValueKind, value::Kind},
};
use galoo_storage::{
    properties::{Kinds, float_text},
    scan::ReadStats,
    view::{CancelCheck, RowCells, View},
};

use crate::{
    external,
    provider_methods::forward_scan,
    pushdown,
    scan::{self, TableExec},
    stream::Partition,
};

const PLAYER_ID: &str = "player_id";

/// A game's player state in one read snapshot, either current or as of an earlier time.
#[derive(Clone)]
pub struct StateTable {
    views: Arc<[View]>,
    as_of: Option<Hlc>,
    partitions: usize,
    by_player: bool,
    all_versions: bool,
    columns: Arc<[StateColumn]>,
    schema: SchemaRef,
}

impl std::fmt::Debug for StateTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateTable").field("shards", &self.views.len()).finish_non_exhaustive()
    }
}

/// Formats a cell's value as text. Returns `None` for null.
fn kind_text(kind: &Kind) -> Option<String> {
    Some(match kind {
        Kind::Null(_) => return None,
        Kind::Bool(value) => value.to_string(),
        Kind::Int(value) => value.to_string(),
        Kind::Float(value) if value.is_finite() => float_text(*value),
        Kind::Float(value) => value.to_string(),
        Kind::String(text) | Kind::Json(text) => text.clone(),
        Kind::Bytes(bytes) => format!("\\x{}", hex::encode(bytes)),
    })
}

fn column(name: &str, source: Source, kind: ValueKind) -> StateColumn {
    StateColumn { name: name.to_owned(), source: source.into(), kind: kind.into(), ..StateColumn::default() }
}

fn field(column: &StateColumn) -> Field {
    let data_type = match column.kind() {
        ValueKind::Bool => DataType::Boolean,
        ValueKind::Int => DataType::Int64,
        ValueKind::Float => DataType::Float64,
        _ => DataType::Utf8View,
    };
    Field::new(&column.name, data_type, matches!(column.source(), Source::Value | Source::Cell))
}

impl StateTable {
    fn new(
        views: Arc<[View]>,
        as_of: Option<Hlc>,
        partitions: usize,
        by_player: bool,
        columns: Vec<StateColumn>,
    ) -> Self {
        let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
        Self { views, as_of, partitions, by_player, all_versions: false, columns: columns.into(), schema }
    }

    /// Creates the `state` table: `player_id`, `family`, `qualifier`, `value` (as text) and `version` (the commit HLC).
    pub fn cells(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Self {
        let columns = vec![
            column(PLAYER_ID, Source::PlayerId, ValueKind::String),
            column("family", Source::Family, ValueKind::String),
            column("qualifier", Source::Qualifier, ValueKind::String),
            column("value", Source::Value, ValueKind::String),
            column("version", Source::Version, ValueKind::Int),
        ];
        Self::new(views, as_of, partitions, false, columns)
    }

    /// Creates the `state_versions` table, which has the columns of `state` and a row for every retained version.
    pub fn versions(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Self {
        Self { all_versions: true, ..Self::cells(views, as_of, partitions) }
    }

    /// Creates the `players` table, with one column per qualifier.
    ///
    /// A qualifier that occurs in several families is named `family:qualifier`. If a name is already taken, the family
    /// is prefixed again until it is unique.
    pub fn players(views: Arc<[View]>, as_of: Option<Hlc>, partitions: usize) -> Result<Self> {
        let mut qualifier_kinds: BTreeMap<(String, String), Kinds> = BTreeMap::new();
        for view in views.iter() {
            for (family, qualifier, kinds) in view.qualifiers().map_err(external)? {
                let all = qualifier_kinds.entry((family, qualifier)).or_default();
                *all = all.with(kinds);
            }
        }
        let mut families: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, qualifier) in qualifier_kinds.keys() {
            *families.entry(qualifier).or_default() += 1;
        }
        let mut taken = BTreeSet::from([PLAYER_ID.to_owned()]);
        let mut columns = vec![column(PLAYER_ID, Source::PlayerId, ValueKind::String)];
        for ((family, qualifier), kinds) in &qualifier_kinds {
            let is_shared = families.get(qualifier.as_str()).is_some_and(|families| *families > 1);
            let mut name = if is_shared { format!("{family}:{qualifier}") } else { qualifier.clone() };
            while !taken.insert(name.clone()) {
                name = format!("{family}:{name}");
            }
            let (family, qualifier) = (family.clone(), qualifier.clone());
            columns.push(StateColumn { family, qualifier, ..column(&name, Source::Cell, kinds.column_type().kind()) });
        }
        Ok(Self::new(views, as_of, partitions, true, columns))
    }

    /// Implements [`TableProvider::scan`].
    fn plan_scan(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let all: Vec<usize> = (0..self.columns.len()).collect();
        let scan = StateScan {
            by_player: self.by_player,
            all_versions: self.all_versions,
            columns: projection.unwrap_or(&all).iter().map(|index| self.columns[*index].clone()).collect(),
            players: pushdown::event_filter(filters).players.map(|texts| Texts { texts }),
            as_of: self.as_of.map(|as_of| as_of.0),
        };
        let views = scan::of_players(&self.views, scan.players.as_ref());
        Ok(Arc::new(scan::read(&Arc::new(Table::State(scan)), &views, self.partitions, limit)?))
    }
}

/// Builds the execution plan that scans the state of `shards`.
pub(crate) fn read(scan: &StateScan, shards: &[View], partitions: usize, rows_max: Option<usize>) -> Result<TableExec> {
    let schema = Arc::new(Schema::new(scan.columns.iter().map(field).collect::<Vec<_>>()));
    let partitions = partitions.max(1);
    let streams = (0..partitions).map(|part| {
        let shards: Vec<View> = shards.iter().skip(part).step_by(partitions).cloned().collect();
        let (scan, stream_schema) = (scan.clone(), schema.clone());
        let open = move |_: &CancelCheck| -> galoo_storage::Result<_> {
            let (scan, schema) = (scan.clone(), stream_schema.clone());
            let players = scan.players.as_ref().map(|players| players.texts.as_slice());
            let versions = if scan.all_versions { usize::MAX } else { 1 };
            let open = |view: &View| view.state_rows(players, scan.as_of.map(Hlc), versions);
            let pages = shards.iter().map(open).collect::<galoo_storage::Result<Vec<_>>>()?;
            let batches = pages.into_iter().flatten().map(move |page| batch(&scan, &schema, &page?));
            Ok(Box::new(batches) as Box<dyn Iterator<Item = _> + Send>)
        };
        Arc::new(Partition::new(schema.clone(), format!("state/{part}"), open)) as Arc<dyn PartitionStream>
    });
    let streams = streams.collect();
    let details = format!("{} of {} shards", if scan.by_player { "players" } else { "cells" }, shards.len());
    let details = Arc::new(move || details.clone());
    TableExec::new(schema, streams, None, rows_max, details, Arc::new(ReadStats::default()))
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
        Source::Value => values(column, shown.iter().map(|(_, cell)| cell.and_then(|cell| cell.value.as_ref()))),
        Source::Cell => {
            let is_it = |cell: &&Cell| cell.family == column.family && cell.qualifier == column.qualifier;
            values(column, shown.iter().map(|(row, _)| row.cells.iter().find(is_it)?.value.as_ref()))
        }
    });
    let count = RecordBatchOptions::new().with_row_count(Some(shown.len()));
    Ok(RecordBatch::try_new_with_options(schema.clone(), arrays.collect(), &count)?)
}

fn texts<'a>(texts: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    Arc::new(texts.collect::<StringViewArray>())
}

/// Builds an array of the column's type. Values that do not fit the type become null.
#[expect(clippy::cast_precision_loss, reason = "a float column is chosen only where every integer is exact")]
fn values<'a>(column: &StateColumn, values: impl Iterator<Item = Option<&'a Value>>) -> ArrayRef {
    let kinds = values.map(|value| value.and_then(|value| value.kind.as_ref()));
    match column.kind() {
        ValueKind::Bool => {
            let value = |kind: Option<&Kind>| if let Some(Kind::Bool(value)) = kind { Some(*value) } else { None };
            Arc::new(kinds.map(value).collect::<BooleanArray>())
        }
        ValueKind::Int => {
            let value = |kind: Option<&Kind>| if let Some(Kind::Int(value)) = kind { Some(*value) } else { None };
            Arc::new(kinds.map(value).collect::<Int64Array>())
        }
        ValueKind::Float => {
            let value = |kind: Option<&Kind>| match kind {
                Some(Kind::Float(value)) => Some(*value),
                Some(Kind::Int(value)) => Some(*value as f64),
                _ => None,
            };
            Arc::new(kinds.map(value).collect::<Float64Array>())
        }
        _ => Arc::new(kinds.map(|kind| kind.and_then(kind_text)).collect::<StringViewArray>()),
    }
}

impl TableProvider for StateTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(pushdown::decide(filters, |filter| pushdown::event_filter(std::slice::from_ref(filter)).players.is_some()))
    }

    forward_scan!(plan_scan);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A formatter that copies its output for each byte would copy about 10^12 bytes here.
    #[test]
    fn a_bytes_value_of_one_mebibyte_is_formatted_as_hex() {
        const REPEATS: usize = (1 << 20) / 4;
        let value = Kind::Bytes([0x00_u8, 0x0f, 0xa0, 0xff].repeat(REPEATS).into_iter().collect());

        let text = kind_text(&value).expect("not null");

        // `assert_eq!` would print megabytes on failure.
        assert!(text == format!("\\x{}", "000fa0ff".repeat(REPEATS)));
    }
}
