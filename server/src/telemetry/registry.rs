//! The process's metrics in memory, and their Prometheus text format.
//!
//! Unlike the recorder of `metrics-exporter-prometheus`, this one can remove series, such as those of a dropped game.
//! A gauge that is set to NaN has no value: it is not exported, and [`Registry::prune`] frees it. A histogram is a
//! fixed array of counters, so its memory does not depend on the number of samples or on scrapes.

use std::{
    collections::HashMap,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use metrics::{Counter, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::formatting::{write_help_line, write_type_line};

use super::catalog;

/// Maximum number of series. A histogram counts once. Updates of further series are ignored.
const SERIES_MAX: usize = 100_000;

/// The samples of a histogram.
struct Buckets {
    /// Inclusive upper bounds, in ascending order.
    bounds: &'static [f64],
    /// The samples in each bucket, and those above the last bound. They are not cumulative.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Buckets {
    fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(), sum: AtomicU64::new(0) }
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        self.counts[self.bounds.partition_point(|bound| *bound < value)].fetch_add(1, Relaxed);
        GaugeFn::increment(&self.sum, value);
    }
}

#[derive(Clone)]
enum Series {
    Counter(Arc<AtomicU64>),
    /// The bits of an `f64`.
    Gauge(Arc<AtomicU64>),
    Histogram(Arc<Buckets>),
}

impl Series {
    fn has_value(&self) -> bool {
        !matches!(self, Self::Gauge(bits) if f64::from_bits(bits.load(Relaxed)).is_nan())
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Counter(_) => "counter",
            Self::Gauge(_) => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }

    fn write(&self, key: &Key, out: &mut String) {
        let mut sample = |suffix: &str, bound: Option<&str>, value: String| {
            let labels = key.labels().map(|label| (label.key(), label.value())).chain(bound.map(|bound| ("le", bound)));
            let labels: Vec<_> = labels.map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
            let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
            out.push_str(&format!("{}{suffix}{labels} {value}\n", key.name()));
        };
        match self {
            Self::Counter(count) => sample("", None, count.load(Relaxed).to_string()),
            Self::Gauge(bits) => sample("", None, f64::from_bits(bits.load(Relaxed)).to_string()),
            Self::Histogram(buckets) => {
                let mut total = 0;
                let bounds = buckets.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
                for (bound, count) in bounds.zip(&buckets.counts) {
                    total += count.load(Relaxed);
                    sample("_bucket", Some(&bound), total.to_string());
                }
                sample("_sum", None, f64::from_bits(buckets.sum.load(Relaxed)).to_string());
                sample("_count", None, total.to_string());
            }
        }
    }
}

/// Escapes a label value. Clients choose some of them, such as the names of consumer groups.
fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// A set of series.
#[derive(Default)]
pub(super) struct Registry(RwLock<HashMap<Key, Series>>);

impl Registry {
    /// Returns a series, after creating it if necessary. Returns `None` at [`SERIES_MAX`].
    fn series(&self, key: &Key, create: impl FnOnce() -> Series) -> Option<Series> {
        if let Some(series) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(key) {
            return Some(series.clone());
        }
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        (all.len() < SERIES_MAX).then(|| all.entry(key.to_retained()).or_insert_with(create).clone())
    }

    /// Copies the handles, so that slow work on them does not block updates.
    fn list(&self) -> Vec<(Key, Series)> {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        all.iter().map(|(key, series)| (key.clone(), series.clone())).collect()
    }

    /// Removes the gauges without a value, and the series with a label name and value that satisfy `is_gone`.
    pub(super) fn prune(&self, is_gone: impl Fn(&str, &str) -> bool) {
        for (key, series) in self.list() {
            if !series.has_value() || key.labels().any(|label| is_gone(label.key(), label.value())) {
                self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&key);
            }
        }
    }

    /// Returns all series in the text format, sorted by name.
    pub(super) fn render(&self) -> String {
        let mut all = self.list();
        all.retain(|(_, series)| series.has_value());
        all.sort_by(|(left, _), (right, _)| left.cmp(right));
        let (mut out, mut previous) = (String::new(), "");
        for (key, series) in &all {
            if key.name() != previous {
                previous = key.name();
                if let Some(metric) = catalog::all().get(previous) {
                    write_help_line(&mut out, previous, None, None, &metric.help);
                }
                write_type_line(&mut out, previous, None, None, series.kind());
            }
            series.write(key, &mut out);
        }
        out
    }
}

impl Recorder for Registry {
    // Help text comes from the catalog.
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match self.series(key, || Series::Counter(Arc::default())) {
            Some(Series::Counter(count)) => Counter::from_arc(count),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        match self.series(key, || Series::Gauge(Arc::default())) {
            Some(Series::Gauge(bits)) => Gauge::from_arc(bits),
            _ => Gauge::noop(),
        }
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        match self.series(key, || Series::Histogram(Arc::new(Buckets::new(catalog::buckets(key.name()))))) {
            Some(Series::Histogram(buckets)) => Histogram::from_arc(buckets),
            _ => Histogram::noop(),
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics::{counter, gauge, histogram, with_local_recorder};

    use super::*;

    #[test]
    fn histogram_buckets_are_cumulative_and_include_their_bound() {
        let registry = Registry::default();
        with_local_recorder(&registry, || {
            for seconds in [0.25, 1.0, 8.0] {
                histogram!("galoo_log_write_seconds").record(seconds);
            }
        });
        let text = registry.render();
        assert!(text.starts_with("# HELP galoo_log_write_seconds The duration"), "{text}");
        for line in ["_bucket{le=\"0.1\"} 0", "_bucket{le=\"1\"} 2", "_bucket{le=\"+Inf\"} 3", "_sum 9.25", "_count 3"]
        {
            assert!(text.contains(&format!("\ngaloo_log_write_seconds{line}\n")), "{line}: {text}");
        }
    }

    #[test]
    fn pruning_frees_gauges_without_a_value_and_series_of_removed_objects() {
        let registry = Registry::default();
        with_local_recorder(&registry, || {
            counter!("a_total", "game" => "dropped").increment(1);
            counter!("a_total", "game" => "a\\\"\n").increment(2);
            gauge!("b").set(f64::NAN);
        });
        assert!(!registry.render().contains("NaN"));
        registry.prune(|name, value| (name, value) == ("game", "dropped"));
        assert_eq!(registry.list().len(), 1);
        assert_eq!(registry.render(), "# TYPE a_total counter\na_total{game=\"a\\\\\\\"\\n\"} 2\n");
    }

    #[test]
    fn the_number_of_series_is_limited() {
        let registry = Registry::default();
        with_local_recorder(&registry, || (0..=SERIES_MAX).for_each(|id| gauge!("a", "id" => id.to_string()).set(1)));
        assert_eq!(registry.list().len(), SERIES_MAX);
    }
}
