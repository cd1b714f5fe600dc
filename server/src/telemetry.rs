//! Sets up structured logging to standard error, and the Prometheus metrics.

mod catalog;
pub(crate) mod recent_logs;
mod registry;

use std::{
    env::{self, VarError},
    io::IsTerminal,
    sync::{Arc, LazyLock},
    time::Duration,
};

use galoo_consensus::GroupId;
use galoo_node::Node;
use galoo_proto::meta::NodeState;
use tokio::sync::watch;
use tracing_subscriber::{EnvFilter, Layer, filter::LevelFilter, layer::SubscriberExt, util::SubscriberInitExt};

use self::registry::Registry;

/// The environment variable that contains the log filter.
const LEVELS: &str = "GALOO_LOG";
/// Interval at which the series of removed objects are dropped.
const PRUNE_INTERVAL: Duration = Duration::from_secs(2);

/// The metrics of this process. Servers that run in one process share them.
static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::default);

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
    let lines = tracing_subscriber::fmt::layer().with_ansi(colours).with_writer(std::io::stderr);
    let lines = if json { lines.json().boxed() } else { lines.boxed() };
    // If logging is already initialized in this process, keep the existing subscriber.
    let _ = tracing_subscriber::registry().with(lines.with_filter(filter)).with(recent_logs::layer()).try_init();
}

/// Installs the metrics recorder, and returns [`render_metrics`].
pub fn start_metrics() -> anyhow::Result<fn() -> String> {
    static IS_INSTALLED: LazyLock<bool> = LazyLock::new(|| {
        let is_installed = metrics::set_global_recorder(&*REGISTRY).is_ok();
        catalog::create_counters();
        metrics::gauge!("galoo_start_time_seconds").set(Duration::from_millis(galoo_node::unix_ms()));
        is_installed
    });
    anyhow::ensure!(*IS_INSTALLED, "cannot start metrics: the process already has a recorder");
    Ok(render_metrics)
}

/// Returns all metrics in the Prometheus text format.
pub fn render_metrics() -> String {
    REGISTRY.render()
}

/// Drops the series of dropped games, removed nodes and Raft groups that have left this node, until `stopped` is true.
pub async fn prune_metrics(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    while tokio::time::timeout(PRUNE_INTERVAL, stopped.wait_for(|stopped| *stopped)).await.is_err() {
        REGISTRY.prune(|label, value| match label {
            "game" => node.meta().game(value).is_none(),
            "group" => value.parse().is_ok_and(|group| node.local().driver().role(GroupId(group)).is_none()),
            "peer" | "to" => value.strip_prefix('n').and_then(|id| id.parse().ok()).is_some_and(|id| {
                node.meta().node(galoo_proto::NodeId(id)).is_none_or(|peer| peer.state() == NodeState::NodeRemoved)
            }),
            _ => false,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_log_levels_are_rejected() {
        for right in ["", "info", "warn,galoo=debug", "galoo::node=trace"] {
            check(right).expect(right);
        }
        let error = check("galoo=loud").expect_err("invalid").to_string();
        assert!(error.contains("GALOO_LOG is \"galoo=loud\"") && error.contains("such as info"), "{error}");
    }
}
