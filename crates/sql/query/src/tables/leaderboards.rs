//! The `leaderboards` table: one row per entry in each retained period of each leaderboard.
//!
//! Ranks depend on all shards, so the scan is one partition on the node that plans the query. It merges the shards'
//! indexes in pages. Filters on the leaderboard, the period, the partition, the player and the highest rank narrow it.

use std::{fmt, iter, ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringViewArray, TimestampMillisecondArray},
    compute::concat_batches,
    datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
};
use datafusion::{
    catalog::TableProvider,
    common::{ScalarValue, plan_err},
    error::Result,
    logical_expr::{BinaryExpr, Expr, Operator, TableProviderFilterPushDown, TableType},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use galoo_proto::{
    data::LeaderboardEntry,
    json::value_json,
    limits::PLAYERS_READ_MAX,
    value::{Leaderboard, Value, value::Kind},
};
use galoo_storage::{
    leaderboard::{Leaderboards, Ranking},
    scan::ReadStats,
    view::{Batches, CancelCheck, View},
};

use crate::{
    external,
    optimizer::{
        direct::{self, FirstRows},
        pushdown,
    },
    tables::{provider_methods::forward_scan, scan::TableExec, stream::Partition},
};

const LEADERBOARD: &str = "leaderboard";
const PERIOD_START: &str = "period_start";
const RANK: &str = "rank";
const PARTITION_KEY: &str = "partition_key";
const METADATA: &str = "metadata";

/// A game's leaderboards in one read snapshot.
#[derive(Clone)]
pub(crate) struct LeaderboardsTable {
    views: Arc<[View]>,
    /// Whether the query has `AS OF`, which leaderboards cannot answer.
    is_historical: bool,
    schema: SchemaRef,
    /// The query needs no higher rank.
    rank_max: u64,
}

impl LeaderboardsTable {
    pub(crate) fn new(views: Arc<[View]>, is_historical: bool) -> Self {
        let time = || DataType::Timestamp(TimeUnit::Millisecond, None);
        let mut fields = vec![
            Field::new(LEADERBOARD, DataType::Utf8View, false),
            Field::new(PERIOD_START, time(), true),
            Field::new(RANK, DataType::Int64, false),
            Field::new("player_id", DataType::Utf8View, false),
            Field::new("score", DataType::Float64, true),
            Field::new("score_int", DataType::Int64, true),
            Field::new("achieved_at", time(), false),
        ];
        // `SELECT *` keeps its columns in a game that uses neither feature. The scan reports a corrupt row.
        let has_more_columns = |board: &Leaderboard| board.is_partitioned() || board.has_metadata();
        if views.iter().any(|view| view.leaderboard_definitions().is_ok_and(|all| all.iter().any(has_more_columns))) {
            fields.extend([PARTITION_KEY, METADATA].map(|name| Field::new(name, DataType::Utf8View, true)));
        }
        Self { views, is_historical, schema: Arc::new(Schema::new(fields)), rank_max: u64::MAX }
    }

    /// Returns a copy with only the ranks that can be among the `first` rows that pass `filters`, if those are few.
    pub(crate) fn with_first<'e>(
        &self,
        first: FirstRows<'_>,
        mut filters: impl Iterator<Item = &'e Expr>,
    ) -> Option<Self> {
        // A filter on anything but the rankings could pass over their first ranks.
        let selects_rankings = |filter: &Expr| {
            let is_of_ranking = |name: &str| [LEADERBOARD, PERIOD_START, PARTITION_KEY].contains(&name);
            !filter.is_volatile() && filter.column_refs().iter().all(|column| is_of_ranking(&column.name))
        };
        let FirstRows { column: RANK, ascends: true, count } = first else { return None };
        filters.all(selects_rankings).then(|| Self { rank_max: self.rank_max.min(count as u64), ..self.clone() })
    }

    fn selection(&self, projected: &Schema, filters: &[Expr]) -> Selection {
        let selection = Selection::of(filters);
        let rank_max = selection.rank_max.min(self.rank_max);
        Selection { has_metadata: projected.index_of(METADATA).is_ok(), rank_max, ..selection }
    }

    /// Returns whether a game has the table, which it does from its first leaderboard on. A corrupt row counts, so that
    /// the scan reports it.
    pub(crate) fn exists(views: &[View]) -> bool {
        views.iter().any(|view| !matches!(view.leaderboards_revision(), Ok(0)))
    }

    /// Reads a superset of the rows that pass `filters`, or of the `first` of them. Returns `None` unless they are few.
    pub(crate) fn read_directly(
        &self,
        projection: Option<&Vec<usize>>,
        projected: &SchemaRef,
        filters: &[Expr],
        first: Option<FirstRows<'_>>,
    ) -> Result<Option<RecordBatch>> {
        let limited = first.and_then(|first| self.with_first(first, filters.iter()));
        let selection = limited.as_ref().unwrap_or(self).selection(projected, filters);
        if selection.players.is_none() && selection.rank_max > direct::ROWS_MAX as u64 {
            return Ok(None);
        }

        let mut read = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        for batch in batches(self.views.clone(), self.schema.clone(), selection).map_err(external)? {
            let batch = batch.map_err(external)?;
            // An empty ranking counts too, because it has been opened.
            rows += batch.num_rows().max(1);
            bytes += batch.get_array_memory_size();
            if rows > direct::ROWS_MAX || bytes > direct::BYTES_MAX {
                return Ok(None);
            }
            read.push(projection.map_or_else(|| Ok(batch.clone()), |columns| batch.project(columns))?);
        }
        Ok(Some(concat_batches(projected, &read)?))
    }

    /// Implements [`TableProvider::scan`].
    fn plan_scan(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if self.is_historical {
            return plan_err!("leaderboards cannot be read AS OF a time; filter on period_start instead");
        }
        let columns = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let projected = Arc::new(self.schema.project(&columns)?);
        let views = self.views.clone();
        let schema = self.schema.clone();
        let selection = self.selection(&projected, filters);
        let details = match (&selection.players, selection.rank_max) {
            (Some(players), _) => format!("leaderboard ranks of {} players", players.len()),
            (None, u64::MAX) => "all leaderboard ranks".to_owned(),
            (None, rank_max) => format!("leaderboard ranks up to {rank_max}"),
        };
        let open = move |_: &CancelCheck| -> galoo_storage::Result<Batches> {
            let columns = columns.clone();
            let all = batches(views.clone(), schema.clone(), selection.clone())?;
            Ok(Box::new(all.map(move |batch| -> galoo_storage::Result<RecordBatch> { Ok(batch?.project(&columns)?) })))
        };
        let partition: Arc<dyn PartitionStream> =
            Arc::new(Partition::new(projected.clone(), "leaderboards".to_owned(), open));
        let (details, reads) = (Arc::new(move || details.clone()), Arc::new(ReadStats::default()));
        Ok(Arc::new(TableExec::new(projected, vec![partition], None, limit, details, reads)?))
    }
}

impl fmt::Debug for LeaderboardsTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderboardsTable").field("shards", &self.views.len()).finish_non_exhaustive()
    }
}

/// A superset of the rows that pass a scan's filters.
#[derive(Clone, Debug, PartialEq)]
struct Selection {
    names: Option<Vec<String>>,
    starts_ms: Range<i64>,
    /// Sorted and distinct.
    partitions: Option<Vec<String>>,
    players: Option<Vec<String>>,
    rank_max: u64,
    /// Whether the query reads the metadata, which costs a lookup per row.
    has_metadata: bool,
}

impl Selection {
    fn of(filters: &[Expr]) -> Self {
        let values_of = |name: &str| {
            let (_, mut values) =
                filters.iter().filter_map(pushdown::alternatives).find(|(column, _)| *column == name)?;
            values.sort_unstable();
            values.dedup();
            Some(values)
        };
        Self {
            names: values_of(LEADERBOARD),
            starts_ms: pushdown::time_range(filters, PERIOD_START),
            // Each partition or player costs descents of every tree, so a scan is better for very many.
            partitions: values_of(PARTITION_KEY).filter(|partitions| partitions.len() <= PLAYERS_READ_MAX),
            players: pushdown::event_filter(filters).players.filter(|players| players.len() <= PLAYERS_READ_MAX),
            rank_max: filters.iter().filter_map(rank_max).min().unwrap_or(u64::MAX),
            has_metadata: false,
        }
    }
}

/// Returns the highest rank that can pass a filter, if it compares the rank with a constant.
fn rank_max(filter: &Expr) -> Option<u64> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (column, op, value) = match (left.as_ref(), right.as_ref()) {
        (Expr::Column(column), Expr::Literal(value, _)) => (column, *op, value),
        (Expr::Literal(value, _), Expr::Column(column)) => (column, op.swap()?, value),
        _ => return None,
    };
    let ScalarValue::Int64(Some(bound)) = value else { return None };
    let bound = u64::try_from(*bound).unwrap_or(0);
    match op {
        Operator::Eq | Operator::LtEq if column.name == RANK => Some(bound),
        Operator::Lt if column.name == RANK => Some(bound.saturating_sub(1)),
        _ => None,
    }
}

/// The entries of one period or one of its partitions, in pages.
type Pages = Box<dyn Iterator<Item = galoo_storage::Result<Vec<LeaderboardEntry>>> + Send>;

/// One period of a leaderboard, or one partition of it.
struct Part {
    definition: Leaderboard,
    period: u64,
    start_ms: Option<i64>,
    partition: Option<String>,
}

fn open_ranking(boards: &Leaderboards, part: &Part, selection: &Selection) -> galoo_storage::Result<Ranking> {
    let mut ranking = boards.ranking(&part.definition, part.period)?;
    if let Some(partition) = &part.partition {
        ranking.select(partition)?;
    }
    if !selection.has_metadata {
        ranking.omit_metadata();
    }
    Ok(ranking)
}

fn pages(boards: &Leaderboards, part: &Part, selection: &Selection) -> Pages {
    match (open_ranking(boards, part, selection), &selection.players) {
        (Err(error), _) => Box::new(iter::once(Err(error))),
        (Ok(mut ranking), Some(players)) => Box::new(iter::once(ranking.of_players(players))),
        (Ok(ranking), None) => Box::new(ranking.into_pages(selection.rank_max)),
    }
}

/// Streams the selected rows with all columns. Only one period is open at a time.
fn batches(views: Arc<[View]>, schema: SchemaRef, selection: Selection) -> galoo_storage::Result<Batches> {
    let boards = Leaderboards::open(views)?;
    let mut parts = Vec::new();
    for definition in boards.definitions() {
        if selection.names.as_ref().is_some_and(|names| !names.contains(&definition.name)) {
            continue;
        }
        let partitions: Vec<Option<String>> = match &selection.partitions {
            None => vec![None],
            Some(partitions) if definition.is_partitioned() => partitions.iter().cloned().map(Some).collect(),
            // Its `partition_key` is null.
            Some(_) => continue,
        };
        for period in boards.periods(definition)? {
            let start_ms = definition.period_ms(period).map(|period_ms| period_ms.start);
            if start_ms.is_none_or(|start_ms| selection.starts_ms.contains(&start_ms)) {
                let part = |partition| Part { definition: definition.clone(), period, start_ms, partition };
                parts.extend(partitions.iter().cloned().map(part));
            }
        }
    }
    Ok(Box::new(parts.into_iter().flat_map(move |part| {
        let schema = schema.clone();
        pages(&boards, &part, &selection).map(move |page| batch(&schema, &part.definition.name, part.start_ms, &page?))
    })))
}

fn batch(
    schema: &SchemaRef,
    name: &str,
    start_ms: Option<i64>,
    entries: &[LeaderboardEntry],
) -> galoo_storage::Result<RecordBatch> {
    let scores = entries.iter().map(|entry| match entry.score.as_ref().and_then(|score| score.kind.as_ref()) {
        Some(Kind::Int(int)) => (Some(*int as f64), Some(*int)),
        Some(Kind::Float(float)) => (Some(*float), None),
        _ => (None, None),
    });
    let (floats, ints): (Vec<Option<f64>>, Vec<Option<i64>>) = scores.unzip();
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(StringViewArray::from_iter_values(entries.iter().map(|_| name))),
        Arc::new(TimestampMillisecondArray::from(vec![start_ms; entries.len()])),
        Arc::new(Int64Array::from_iter_values(entries.iter().map(|entry| entry.rank.cast_signed()))),
        Arc::new(StringViewArray::from_iter_values(entries.iter().map(|entry| entry.player_id.as_str()))),
        Arc::new(Float64Array::from(floats)),
        Arc::new(Int64Array::from(ints)),
        Arc::new(TimestampMillisecondArray::from_iter_values(entries.iter().map(|entry| entry.achieved_ms))),
    ];
    if schema.index_of(METADATA).is_ok() {
        let partitions: StringViewArray = entries.iter().map(|entry| entry.partition.as_deref()).collect();
        let metadata: StringViewArray = entries.iter().map(|entry| metadata_text(entry.metadata.as_ref()?)).collect();
        columns.push(Arc::new(partitions));
        columns.push(Arc::new(metadata));
    }
    Ok(RecordBatch::try_new(schema.clone(), columns)?)
}

/// Returns a string or JSON as it was written, bytes in hexadecimal, and another value in its JSON form.
fn metadata_text(value: &Value) -> Option<String> {
    if let Some(Kind::Json(text)) = &value.kind {
        return Some(text.clone());
    }
    let json = value_json(value);
    (!json.is_null()).then(|| json.as_str().map_or_else(|| json.to_string(), str::to_owned))
}

impl TableProvider for LeaderboardsTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(pushdown::decide(filters, |filter| Selection::of(std::slice::from_ref(filter)) != Selection::of(&[])))
    }

    forward_scan!(plan_scan);
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::{col, lit};
    use galoo_proto::{command::command::Body, meta::ViewDefinition, value};

    use super::*;
    use crate::fixture::Fixture;

    fn with_scores() -> Fixture {
        let mut world = Fixture::empty();
        let name = "top".to_owned();
        let family = "s".to_owned();
        let qualifier = "score".to_owned();
        let board = Leaderboard { id: 1, name, family, qualifier, ..Leaderboard::default() };
        world.apply(Body::DeclareLeaderboards(value::Leaderboards {
            leaderboards: vec![board],
            revision: 1,
            keeps_history: false,
        }));
        for (player, score) in [("cid", 5), ("ann", 5), ("bob", 9), ("cid", 1), ("dan", 2)] {
            world.put(player, &[("s", "score", score)]);
        }
        world
    }

    async fn text(world: &Fixture, sql: &str) -> String {
        world.ordered(sql).await.concat().replace(['|', ' '], "")
    }

    #[tokio::test]
    async fn filters_keep_the_ranks_among_all_players() {
        let world = with_scores();
        for (filter, expected) in [
            ("period_start IS NULL", "1bob92cid53ann54dan2"),
            ("leaderboard = 'top' AND rank <= 2", "1bob92cid5"),
            ("rank < 4 AND rank > 2", "3ann5"),
            ("player_id IN ('dan', 'ann', 'eve')", "3ann54dan2"),
            ("rank = 1 OR player_id = 'dan'", "1bob94dan2"),
        ] {
            let sql = format!("SELECT rank, player_id, score_int FROM leaderboards WHERE {filter} ORDER BY rank");
            assert_eq!(text(&world, &sql).await, expected, "{filter}");
        }
        assert_eq!(text(&world, "SELECT count(*) FROM leaderboards").await, "4");
        assert_eq!(text(&world, "SELECT count(*) FROM leaderboards WHERE leaderboard = 'other'").await, "0");
    }

    #[tokio::test]
    async fn partitions_have_their_own_ranks_and_add_two_columns() {
        let mut world = with_scores();
        assert!(LeaderboardsTable::new(Arc::from([world.view()]), false).schema.index_of(PARTITION_KEY).is_err());

        let mut leaderboards = world.view().leaderboard_definitions().expect("reads");
        leaderboards.push(Leaderboard {
            id: 2,
            name: "zones".to_owned(),
            family: "z".to_owned(),
            qualifier: "score".to_owned(),
            partition_family: "z".to_owned(),
            partition_qualifier: "zone".to_owned(),
            metadata_family: "z".to_owned(),
            metadata_qualifier: "car".to_owned(),
            ..Leaderboard::default()
        });
        world.apply(Body::DeclareLeaderboards(value::Leaderboards { leaderboards, revision: 2, keeps_history: false }));
        for (player, zone, score) in [("ann", 7, 1), ("bob", 7, 2), ("cid", 8, 3)] {
            world.put(player, &[("z", "score", score), ("z", "zone", zone), ("z", "car", 10 * score)]);
        }
        for (filter, expected) in [
            ("leaderboard = 'zones'", "71bob2072ann1081cid30"),
            ("leaderboard = 'zones' AND rank = 1", "71bob2081cid30"),
            ("partition_key IN ('8', '9', '8')", "81cid30"),
            ("partition_key = '7' AND player_id IN ('ann', 'cid')", "72ann10"),
            ("partition_key IS NOT NULL AND player_id = 'cid'", "81cid30"),
        ] {
            let sql = format!(
                "SELECT partition_key, rank, player_id, metadata FROM leaderboards WHERE {filter} ORDER BY 1, 2"
            );
            assert_eq!(text(&world, &sql).await, expected, "{filter}");
        }
        assert_eq!(text(&world, "SELECT count(*) FROM leaderboards WHERE partition_key IS NULL").await, "4");
    }

    #[tokio::test]
    async fn a_view_of_the_same_name_takes_precedence() {
        let mut world = with_scores();
        let (name, query) = ("leaderboards".to_owned(), "SELECT 7 AS mine".to_owned());
        world.views.push(ViewDefinition { name, query, ..ViewDefinition::default() });
        assert_eq!(text(&world, "SELECT * FROM leaderboards").await, "7");
    }

    #[tokio::test]
    async fn a_limit_by_rank_reads_only_the_first_ranks() {
        let world = with_scores();
        for (rest, read, expected) in [
            ("ORDER BY rank LIMIT 2", "up to 2", "bobcid"),
            ("WHERE leaderboard = 'top' AND period_start IS NULL ORDER BY rank LIMIT 1 OFFSET 2", "up to 3", "ann"),
            ("WHERE score < 9 ORDER BY rank LIMIT 2", "all leaderboard", "cidann"),
            ("ORDER BY rank DESC LIMIT 1", "all leaderboard", "dan"),
        ] {
            let sql = format!("SELECT player_id FROM leaderboards {rest}");
            assert_eq!(text(&world, &sql).await, expected, "{sql}");
            let plan = world.ordered(&format!("EXPLAIN {sql}")).await.concat();
            assert!(plan.contains(read), "{sql}: {plan}");
        }
    }

    #[test]
    fn only_upper_bounds_limit_the_rank() {
        assert_eq!(rank_max(&col(RANK).lt(lit(10_i64))), Some(9));
        assert_eq!(rank_max(&lit(10_i64).gt_eq(col(RANK))), Some(10));
        assert_eq!(rank_max(&col(RANK).gt(lit(10_i64))), None);
        assert_eq!(rank_max(&col("score_int").lt(lit(10_i64))), None);
    }
}
