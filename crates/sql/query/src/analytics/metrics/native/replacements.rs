//! The scans that replace the views of the metrics.

use datafusion::error::Result;
use galoo_proto::{
    meta::ViewDefinition,
    peer::{MetricScan, metric_scan::Kind},
};
use galoo_storage::rollup::definition::drift::Drift;

use crate::{
    external,
    metrics::{
        options::{ATTEMPT, BEST},
        settings::Settings,
        summaries::Base,
    },
    tables::game::GameTables,
};

/// Returns whether the game has the view `name`, and no user has replaced it.
pub(in crate::analytics::metrics) fn has_view(views: &[ViewDefinition], name: &str) -> bool {
    views.iter().any(|view| view.name == name && view.is_metric)
}

/// Returns the scan and the query that replace a view, or `None` if its stored query must be planned.
pub(super) fn of_view(tables: &GameTables, base: &Base, name: &str) -> Result<Option<(MetricScan, &'static str)>> {
    let shards = &tables.snapshot.shards;
    let views = &tables.snapshot.views;

    let has_cells = super::has_cells(tables, base)?;
    let of_cells = || has_cells.then(MetricScan::default);
    let (kind, scan, sql) = match name {
        "metric_totals" => (Kind::Totals, of_cells(), include_str!("metric_totals.sql")),
        "player_lifetimes" if has_view(views, "player_days") => {
            (Kind::Lifetimes, of_cells(), include_str!("player_lifetimes.sql"))
        }
        "sessions" => (Kind::Sessions, sessions(views), "SELECT * FROM metric_rows"),
        "concurrent_players" => (Kind::Minutes, sessions(views), include_str!("concurrent_players.sql")),
        "daily_sessions" => (Kind::SessionDays, sessions(views), include_str!("daily_sessions.sql")),
        super::MINUTES if tables.snapshot.as_of.is_none() => {
            (Kind::Activity, sessions(views), include_str!("metric_minutes.sql"))
        }
        "funnel" => (Kind::Funnel, funnel(views), include_str!("funnel.sql")),
        _ => return Ok(None),
    };
    let Some(scan) = scan else { return Ok(None) };

    // Until a rollup is rebuilt, it reads a property whose type has changed differently than the stored query does.
    let (rollup, drift) =
        Drift::of(shards, base.rollup.clone(), || tables.layouts.catalog(shards)).map_err(external)?;
    let scan = MetricScan { kind: kind.into(), rollup: base.rollup.newest.id.0, ..scan };
    Ok(drift.allows_stored_cells(&rollup, shards).then_some((scan, sql)))
}

/// Returns a scan with the options of the view `sessions`.
pub(super) fn sessions(views: &[ViewDefinition]) -> Option<MetricScan> {
    let settings = Settings::of(views).filter(|_| has_view(views, "sessions"))?;
    Some(MetricScan {
        login: settings.types("login"),
        logout: settings.types("logout"),
        active: settings.types("active"),
        passive: settings.types("passive"),
        gap_ms: settings.span_ms("session_gap")?,
        span_ms: settings.span_ms("session_max"),
        ..MetricScan::default()
    })
}

/// Returns `None` without steps, as for a view that remains from a statement with other options.
pub(super) fn funnel(views: &[ViewDefinition]) -> Option<MetricScan> {
    let view = views.iter().find(|view| view.name == "funnel" && view.is_metric)?;
    let settings = Settings::of(views)?;
    let counts_best_attempt = settings.get(ATTEMPT) == Some(BEST);
    // Before cluster version 5, which first sets the view's flag, another node may not know the option.
    if counts_best_attempt && !view.has_zoned_times {
        return None;
    }
    let steps = Some(settings.types("funnel")).filter(|steps| !steps.is_empty())?;
    Some(MetricScan { steps, span_ms: settings.span_ms("funnel_window"), counts_best_attempt, ..MetricScan::default() })
}
