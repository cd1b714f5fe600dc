//! Native execution of the metric views whose SQL would buffer a row per player and day, or per event.
//!
//! The catalog stores each view as portable SQL, which defines its result and which every release can plan. This module
//! replaces that query with an equivalent one (`native/*.sql`) over the table `metric_rows`. Each shard computes its
//! part of that table from its own players ([`scan`]), on the node that holds it. `metric_rows` exists only in the
//! session that plans the replacement.
//!
//! A view that `CREATE GAME METRICS` did not create is never replaced.

mod extended;
#[cfg(test)]
mod extended_tests;
mod narrowing;
mod scan;
mod shard_rows;
#[cfg(test)]
mod tests;

use std::{ops::ControlFlow, sync::Arc};

use datafusion::{
    catalog::{SchemaProvider, TableProvider},
    error::Result,
    logical_expr::LogicalPlan,
    sql::sqlparser::ast::{Expr, Value, ValueWithSpan},
};
use galoo_proto::{
    meta::ViewDefinition,
    peer::{MetricScan, metric_scan::Kind},
};
use galoo_storage::{
    properties::ColumnType,
    rollup::{
        definition::drift::Drift,
        summary::{funnel::Funnel, sessions::Rules},
    },
};

pub(super) use self::extended::has_view;
pub(crate) use self::{
    narrowing::NarrowingRule,
    scan::{MetricTable, read},
};
use super::{HAS_PAID, IS_PLAYER, options::fixed_span_ms, summaries::Base};
use crate::{
    dialect::syntax,
    external,
    rollup::RollupTable,
    tables::{
        game::GameTables,
        provider_methods::{TableFuture, forward_table},
    },
    visit::visit_expressions,
};

const METRIC_ROWS: &str = "metric_rows";
/// The view of the activity in each minute.
pub(super) const MINUTES: &str = "metric_minutes";

/// Plans the native form of a view. Returns `None` if the stored query must be planned instead.
pub(crate) async fn plan(tables: &GameTables, view: &ViewDefinition) -> Result<Option<LogicalPlan>> {
    if !view.is_metric {
        return Ok(None);
    }
    if view.name == "leaderboard" {
        return leaderboard(tables, view).await;
    }
    let base = Base::of(&tables.snapshot.shards).map_err(external)?;
    let is_extended = base.as_ref().is_some_and(|base| base.is_extended);
    let replacement = match &base {
        Some(base) if is_extended => extended::replacement(tables, base, &view.name)?,
        _ if has_view(&tables.snapshot.views, "metric_totals") => None,
        _ => replacement(tables, base.as_ref(), view)?,
    };
    let Some((scan, sql)) = replacement else { return Ok(None) };
    let ingested_to_ms = tables.snapshot.as_of.map(|as_of| as_of.millis().cast_signed());
    let scan = MetricScan { ingested_to_ms, entity_prefixes: tables.entity_prefixes(), ..scan };

    // Only the extended metrics prove that no node runs an earlier release.
    let is_known_to_all = match scan.kind() {
        Kind::Activity => is_one_build(tables),
        kind => is_extended || kind != Kind::Lifetimes,
    };
    let (has_paid, is_past) = if view.query.contains(HAS_PAID) { (HAS_PAID, "day <= now()") } else { ("true", "true") };
    let sql = sql.replace("{is_player}", IS_PLAYER).replace("{has_paid}", has_paid).replace("{is_past}", is_past);
    let views = tables.snapshot.shards.clone();
    let rows = MetricTable { scan, views, partitions: tables.partitions, is_known_to_all, replaced: None };
    plan_over(tables, rows, &sql).await.map(Some)
}

/// Returns whether all nodes that hold the shards of a snapshot run this build.
fn is_one_build(tables: &GameTables) -> bool {
    tables.snapshot.shards.iter().all(|shard| shard.remote_location().is_none_or(|remote| remote.is_same_build))
}

/// Plans a query in which `metric_rows` is `rows`.
async fn plan_over(tables: &GameTables, rows: MetricTable, sql: &str) -> Result<LogicalPlan> {
    let schema = Arc::new(WithMetricRows { tables: tables.clone(), rows: Arc::new(rows) });
    syntax::plan_with_types(&crate::context(&tables.session, &tables.game, schema)?.state(), sql).await
}

/// Plans the native form of the view `leaderboard`, which is the same in the basic and the extended metrics.
async fn leaderboard(tables: &GameTables, view: &ViewDefinition) -> Result<Option<LogicalPlan>> {
    let shards = &tables.snapshot.shards;
    let Some((base, score_type)) = Base::of_scores(shards).map_err(external)? else { return Ok(None) };
    let (_, drift) = Drift::of(shards, base.rollup.clone(), || tables.layouts.catalog(shards)).map_err(external)?;

    // A view that an earlier release stored also ranks the pseudo-players.
    let is_current =
        view.query.contains(IS_PLAYER) && (!base.is_extended || has_view(&tables.snapshot.views, "player_scores"));
    if !is_current || !drift.is_empty() || of_cells(tables, Some(&base))?.is_none() {
        return Ok(None);
    }

    let newest = &base.rollup.newest;
    let replaced = tables.table(&newest.name).await?;
    let entity_prefixes = tables.entity_prefixes();
    let rows = MetricTable {
        scan: MetricScan { kind: Kind::Scores.into(), rollup: newest.id.0, entity_prefixes, ..MetricScan::default() },
        views: shards.clone(),
        partitions: tables.partitions,
        is_known_to_all: is_one_build(tables),
        replaced: replaced.and_then(|table| table.downcast_ref::<RollupTable>().cloned()),
    };
    let column = if score_type == ColumnType::Int { "int_score" } else { "float_score" };
    plan_over(tables, rows, &include_str!("native/leaderboard.sql").replace("{score}", column)).await.map(Some)
}

/// Returns the scan and the query that replace a view of the basic metrics.
fn replacement(
    tables: &GameTables,
    base: Option<&Base>,
    view: &ViewDefinition,
) -> Result<Option<(MetricScan, &'static str)>> {
    let views = &tables.snapshot.views;
    let (kind, scan, sql) = match view.name.as_str() {
        "daily_players" => (Kind::Days, of_cells(tables, base)?, include_str!("native/daily_players.sql")),
        "retention" => (Kind::Days, of_cells(tables, base)?, include_str!("native/retention.sql")),
        "daily_revenue" => (Kind::Days, of_cells(tables, base)?, include_str!("native/daily_revenue.sql")),
        "player_lifetimes" => (Kind::Lifetimes, of_cells(tables, base)?, include_str!("native/player_lifetimes.sql")),
        "sessions" => (Kind::Sessions, sessions(views), "SELECT * FROM metric_rows"),
        "concurrent_players" => (Kind::Minutes, sessions(views), include_str!("native/concurrent_players.sql")),
        "funnel" => (Kind::Funnel, funnel(views), include_str!("native/funnel.sql")),
        _ => return Ok(None),
    };
    let rollup = base.map_or(0, |base| base.rollup.newest.id.0);
    Ok(scan.map(|scan| (MetricScan { kind: kind.into(), rollup, ..scan }, sql)))
}

/// Returns a scan if the cells of `base` can serve it. With `AS OF`, the stored query reports that rollups have
/// no history.
fn of_cells(tables: &GameTables, base: Option<&Base>) -> Result<Option<MetricScan>> {
    let Some(base) = base.filter(|_| tables.snapshot.as_of.is_none()) else { return Ok(None) };
    Ok(base.has_current_cells(&tables.snapshot.shards).map_err(external)?.then(MetricScan::default))
}

/// Returns the rules of the view `sessions`, if it has a native form.
pub(super) fn session_rules(views: &[ViewDefinition], is_extended: bool) -> Option<Rules> {
    let scan = if is_extended { extended::sessions(views) } else { sessions(views) };
    scan.as_ref().map(shard_rows::rules)
}

/// Returns the options of the view `funnel`, if it has a native form.
pub(super) fn funnel_options(views: &[ViewDefinition], is_extended: bool) -> Option<Funnel> {
    let scan = if is_extended { extended::funnel(views) } else { funnel(views) };
    scan.as_ref().map(shard_rows::funnel)
}

/// Returns a scan with the options of the view `sessions`, unless a user has replaced it or its gap contains months.
fn sessions(views: &[ViewDefinition]) -> Option<MetricScan> {
    let view = views.iter().find(|view| view.name == "sessions" && view.is_metric)?;
    let Literals { lists, interval } = Literals::of(view)?;
    let gap_ms = fixed_span_ms(&interval?)?;
    let mut lists = lists.into_iter();
    let (login, logout) = (lists.next()?, lists.next()?);
    Some(MetricScan { login, logout, gap_ms, ..MetricScan::default() })
}

fn funnel(views: &[ViewDefinition]) -> Option<MetricScan> {
    let view = views.iter().find(|view| view.name == "funnel" && view.is_metric)?;
    let steps = Literals::of(view)?.lists.into_iter().next()?;
    Some(MetricScan { steps, ..MetricScan::default() })
}

/// The option values in a stored view of the basic metrics, which is the only place that records them.
#[derive(Default)]
struct Literals {
    /// The strings of each `IN` list, in the order of the text.
    lists: Vec<Vec<String>>,
    /// The last interval.
    interval: Option<String>,
}

impl Literals {
    fn of(view: &ViewDefinition) -> Option<Self> {
        let text = |expr: &Expr| match expr {
            Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text.clone()),
            _ => None,
        };
        let query = syntax::parser(&view.query).ok()?.parse_query().ok()?;
        let mut found = Self::default();
        let _all = visit_expressions(&query, |expr| {
            match expr {
                Expr::InList { list, .. } => found.lists.push(list.iter().filter_map(text).collect()),
                Expr::Interval(interval) => found.interval = text(&interval.value),
                _ => {}
            }
            ControlFlow::<()>::Continue(())
        });
        Some(found)
    }
}

/// A game's tables and `metric_rows`.
#[derive(Debug)]
struct WithMetricRows {
    tables: GameTables,
    rows: Arc<dyn TableProvider>,
}

impl WithMetricRows {
    /// Implements [`SchemaProvider::table`].
    fn find_table<'a>(&'a self, name: &'a str) -> TableFuture<'a> {
        if name != METRIC_ROWS {
            return self.tables.table(name);
        }
        let rows: Arc<dyn TableProvider> = self.rows.clone();
        Box::pin(std::future::ready(Ok(Some(rows))))
    }
}

impl SchemaProvider for WithMetricRows {
    fn table_names(&self) -> Vec<String> {
        self.tables.table_names()
    }

    fn table_exist(&self, name: &str) -> bool {
        name == METRIC_ROWS || self.tables.table_exist(name)
    }

    forward_table!(find_table);
}
