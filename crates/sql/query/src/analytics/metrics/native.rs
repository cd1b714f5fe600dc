//! Native execution of the metric views whose SQL would buffer a row per player and day, or per event.
//!
//! The catalog stores each view as portable SQL, which defines its result and which every release can plan. This module
//! replaces that query with an equivalent one (`native/*.sql`) over the table `metric_rows`. Each shard computes its
//! part of that table from its own players ([`scan`]), on the node that holds it. `metric_rows` exists only in the
//! session that plans the replacement.
//!
//! A view that `CREATE GAME METRICS` did not create is never replaced, nor is one of the [basic](super::basic) metrics.

mod narrowing;
mod replacements;
mod scan;
mod shard_rows;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use datafusion::{
    catalog::{SchemaProvider, TableProvider},
    error::Result,
    logical_expr::LogicalPlan,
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

pub(super) use self::replacements::has_view;
pub(crate) use self::{
    narrowing::NarrowingRule,
    scan::{MetricTable, read},
};
use super::{IS_PLAYER, summaries::Base};
use crate::{
    dialect::syntax,
    external,
    rollup::RollupTable,
    tables::{
        game::GameTables,
        provider_methods::{TableFuture, forward_table},
    },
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
        return leaderboard(tables).await;
    }
    let Some(base) = Base::of(&tables.snapshot.shards).map_err(external)? else { return Ok(None) };
    let Some((scan, sql)) = replacements::of_view(tables, &base, &view.name)? else { return Ok(None) };
    let ingested_to_ms = tables.snapshot.as_of.map(|as_of| as_of.millis().cast_signed());
    let scan = MetricScan { ingested_to_ms, entity_prefixes: tables.entity_prefixes(), ..scan };

    let views = tables.snapshot.shards.clone();
    let rows = MetricTable { scan, views, partitions: tables.partitions, replaced: None };
    plan_over(tables, rows, &sql.replace("{is_player}", IS_PLAYER)).await.map(Some)
}

/// Plans a query in which `metric_rows` is `rows`.
async fn plan_over(tables: &GameTables, rows: MetricTable, sql: &str) -> Result<LogicalPlan> {
    let schema = Arc::new(WithMetricRows { tables: tables.clone(), rows: Arc::new(rows) });
    syntax::plan_with_types(&crate::context(&tables.session, &tables.game, schema)?.state(), sql).await
}

/// Plans the native form of the view `leaderboard`.
async fn leaderboard(tables: &GameTables) -> Result<Option<LogicalPlan>> {
    let shards = &tables.snapshot.shards;
    let Some((base, score_type)) = Base::of_scores(shards).map_err(external)? else { return Ok(None) };
    let (_, drift) = Drift::of(shards, base.rollup.clone(), || tables.layouts.catalog(shards)).map_err(external)?;

    if !has_view(&tables.snapshot.views, "player_scores") || !drift.is_empty() || !has_cells(tables, &base)? {
        return Ok(None);
    }

    let newest = &base.rollup.newest;
    let replaced = tables.table(&newest.name).await?;
    let entity_prefixes = tables.entity_prefixes();
    let rows = MetricTable {
        scan: MetricScan { kind: Kind::Scores.into(), rollup: newest.id.0, entity_prefixes, ..MetricScan::default() },
        views: shards.clone(),
        partitions: tables.partitions,
        replaced: replaced.and_then(|table| table.downcast_ref::<RollupTable>().cloned()),
    };
    let column = if score_type == ColumnType::Int { "int_score" } else { "float_score" };
    plan_over(tables, rows, &include_str!("native/leaderboard.sql").replace("{score}", column)).await.map(Some)
}

/// Returns whether the cells of `base` can serve a scan. With `AS OF`, the stored query reports that rollups have no
/// history.
fn has_cells(tables: &GameTables, base: &Base) -> Result<bool> {
    Ok(tables.snapshot.as_of.is_none() && base.has_current_cells(&tables.snapshot.shards).map_err(external)?)
}

/// Returns the rules of the view `sessions`, if it has a native form.
pub(super) fn session_rules(views: &[ViewDefinition]) -> Option<Rules> {
    replacements::sessions(views).as_ref().map(shard_rows::rules)
}

/// Returns the options of the view `funnel`, if it has a native form.
pub(super) fn funnel_options(views: &[ViewDefinition]) -> Option<Funnel> {
    replacements::funnel(views).as_ref().map(shard_rows::funnel)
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
