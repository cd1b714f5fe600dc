//! Sets up structured logging to standard error and the Prometheus metrics recorder.

use std::{
    env::{self, VarError},
    io::IsTerminal,
    sync::LazyLock,
    thread,
    time::Duration,
};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

/// The environment variable that contains the log filter.
const LEVELS: &str = "GALOO_LOG";
/// Interval at which histogram samples are folded into their buckets. Otherwise they accumulate until the next scrape.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// An invalid log filter in `GALOO_LOG`.
#[derive(Debug, thiserror::Error)]
#[error("{LEVELS} is {value:?}: {reason}; expected a log filter such as info or galoo=debug")]
pub struct LevelsError {
    value: String,
    reason: String,
}

/// Checks that `GALOO_LOG` is unset or a valid log filter.
pub fn check_levels() -> Result<(), LevelsError> {
    match env::var(LEVELS) {
        Ok(value) => check(&value),
        Err(VarError::NotPresent) => Ok(()),
        Err(VarError::NotUnicode(value)) => {
            Err(LevelsError { value: value.to_string_lossy().into_owned(), reason: "it is not UTF-8".to_owned() })
        }
    }
}

fn check(value: &str) -> Result<(), LevelsError> {
    let wrong = |reason: String| LevelsError { value: value.to_owned(), reason };
    EnvFilter::builder().parse(value).map(drop).map_err(|error| wrong(error.to_string()))
}

/// Starts logging with the filter in `GALOO_LOG`, such as `info` or `galoo=debug`. Invalid directives are reported and
/// ignored. With `json`, each line is a JSON object.
pub fn start_logs(default: LevelFilter, json: bool) {
    let filter = EnvFilter::builder().with_default_directive(default.into()).with_env_var(LEVELS).from_env_lossy();
    let colours = std::io::stderr().is_terminal();
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours).with_writer(std::io::stderr);
    // If logging is already initialized in this process, keep the existing subscriber.
    let _ = if json { lines.json().try_init() } else { lines.try_init() };
}

/// Installs the metrics recorder and starts its upkeep. Servers that run in one process share it.
pub fn start_metrics() -> anyhow::Result<PrometheusHandle> {
    static RECORDER: LazyLock<anyhow::Result<PrometheusHandle>> = LazyLock::new(install_recorder);
    RECORDER.as_ref().cloned().map_err(|error| anyhow::anyhow!("cannot start metrics: {error}"))
}

fn install_recorder() -> anyhow::Result<PrometheusHandle> {
    let buckets = [0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];
    let handle = PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
    let recorder = handle.clone();
    // A thread rather than a task, because the recorder is global and outlives the runtime of any one server.
    thread::Builder::new().name("metrics".to_owned()).spawn(move || {
        loop {
            thread::sleep(UPKEEP_INTERVAL);
            recorder.run_upkeep();
        }
    })?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_samples_are_folded_without_a_scrape() {
        let handle = start_metrics().expect("installs the recorder");
        metrics::histogram!("upkeep_test_seconds").record(1234.5);
        // Rendering would fold the samples itself. The debug output shows a sum only for folded ones.
        let since = std::time::Instant::now();
        while !format!("{handle:?}").contains("sum: 1234.5") {
            assert!(since.elapsed() < 20 * UPKEEP_INTERVAL, "the sample is still buffered");
            thread::sleep(UPKEEP_INTERVAL / 10);
        }
    }

    #[test]
    fn levels_that_do_not_read_are_refused() {
        for right in ["", "info", "warn,galoo=debug", "galoo::node=trace"] {
            check(right).expect(right);
        }
        let error = check("galoo=loud").expect_err("invalid").to_string();
        assert!(error.contains("GALOO_LOG is \"galoo=loud\"") && error.contains("such as info"), "{error}");
    }
}
