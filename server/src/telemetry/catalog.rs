//! The catalog of metrics: help text, histogram buckets and the counters that start at zero.
//!
//! The tables of `docs/reference/metrics.md` are compiled in as the catalog, so the help text cannot differ from the
//! manual. `server/tests/process/reference.rs` fails if a metric in the source has no row there.

use std::{collections::BTreeMap, sync::LazyLock};

use metrics::counter;

const PAGE: &str = include_str!("../../../docs/reference/metrics.md");

/// The bucket bounds of request latencies, in seconds.
const REQUEST_BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0];
/// The bucket bounds of all other histograms, in seconds.
const DEFAULT_BUCKETS: [f64; 10] = [0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

/// One row of the catalog.
pub(super) struct Metric {
    /// The description, without Markdown.
    pub(super) help: String,
    is_plain_counter: bool,
}

/// Returns all metrics by name.
pub(super) fn all() -> &'static BTreeMap<&'static str, Metric> {
    static ALL: LazyLock<BTreeMap<&str, Metric>> = LazyLock::new(|| PAGE.lines().filter_map(parse_row).collect());
    &ALL
}

fn parse_row(line: &str) -> Option<(&str, Metric)> {
    let cells: Vec<&str> = line.split('|').map(str::trim).collect();
    let ["", name, kind @ ("counter" | "gauge" | "histogram"), labels, meaning, ""] = cells[..] else { return None };
    let metric = Metric { help: plain_text(meaning), is_plain_counter: kind == "counter" && labels.is_empty() };
    Some((name.trim_matches('`'), metric))
}

/// Removes backticks and link targets.
fn plain_text(markdown: &str) -> String {
    let mut parts = markdown.split("](");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once(')').map_or(part, |(_, after)| after));
    [first].into_iter().chain(rest).collect::<String>().replace(['`', '['], "")
}

/// Returns the bucket bounds of a histogram.
pub(super) fn buckets(name: &str) -> &'static [f64] {
    if name.ends_with("_request_duration_seconds") { &REQUEST_BUCKETS } else { &DEFAULT_BUCKETS }
}

/// Creates the counters without labels, and the others that alert rules use.
///
/// Prometheus sees no increase in a counter whose first sample is already above zero.
pub(super) fn create_counters() {
    // The one counter of milliseconds fails `promtool check metrics`, so it appears only once it has a value.
    for (name, _) in all().iter().filter(|(name, metric)| metric.is_plain_counter && !name.contains("_milliseconds")) {
        counter!(*name).increment(0);
    }
    for reason in ["disk", "memtables", "stall", "busy"] {
        counter!("galoo_refused_total", "reason" => reason).increment(0);
    }
    for outcome in ["succeeded", "failed", "denied", "unknown", "missed"] {
        counter!("galoo_schedule_occurrences_total", "outcome" => outcome).increment(0);
    }
    for kind in ["source", "sink", "alert", "schedule"] {
        counter!("galoo_pipe_delivered_total", "kind" => kind).increment(0);
        counter!("galoo_pipe_dead_letters_total", "kind" => kind).increment(0);
        counter!("galoo_pipe_failures_total", "kind" => kind).increment(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_the_page_has_help_text() {
        let rows = PAGE.lines().filter(|line| line.starts_with("| `galoo_")).count();
        assert_eq!(all().len(), rows, "a row is repeated or does not have four cells");
        for (name, metric) in all() {
            assert!(metric.help.ends_with('.') && !metric.help.contains(['`', '[', ']']), "{name}: {}", metric.help);
        }
    }

    #[test]
    fn help_text_has_no_markdown() {
        assert_eq!(plain_text("See [the `limit`](limits.md#a) (bytes) and [b](c)."), "See the limit (bytes) and b.");
    }
}
