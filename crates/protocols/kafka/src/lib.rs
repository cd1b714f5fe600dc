//! The Kafka wire protocol, through which unmodified Kafka clients produce to and consume from topics.
//!
//! Every node with a listener is a broker, and serves every partition. [`Node`] stores the partitions, and
//! [`galoo_records`] knows the format of their batches.
//!
//! Invariants:
//! * No client input stops the server. A malformed request closes only its connection.
//! * A connection's responses have the order of its requests.
//! * The memory of all requests and responses is bounded, apart from a small allowance per connection.
//!
//! | module | responsibility |
//! |---|---|
//! | `socket`, `login` | TLS; the SASL exchange |
//! | `access`, `outcome` | permissions and rate limits; request metrics and the audit log |
//! | `reader` | framing, read-ahead and timeouts |
//! | `request` | the supported APIs and versions, and decoding |
//! | `schema` | the check of lengths and counts that precedes decoding |
//! | `budget` | the node-wide memory limits |
//! | `connection` | dispatch and responses |
//! | `failure` | error codes |
//! | `topics` | the lookup of topics and partitions |
//! | `metadata` | brokers, leaders and automatic creation of topics |
//! | `produce` | appends and producer ids |
//! | `fetch` | reads with long polling |
//! | `offsets` | offsets by time, and deleting records |
//! | `admin` | creating and deleting topics, and adding partitions |
//! | `configs`, `settings` | the configuration APIs, and the meaning of each key |
//! | `groups` | consumer groups and committed offsets |

mod access;
mod admin;
mod budget;
mod configs;
mod connection;
mod failure;
mod fetch;
mod groups;
mod login;
mod metadata;
mod offsets;
mod outcome;
mod produce;
mod reader;
mod request;
mod schema;
mod settings;
mod socket;
mod topics;

use std::{sync::Arc, time::Duration};

use galoo_node::Node;
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinError, JoinSet},
};

use self::{budget::Budget, failure::Failure, groups::Groups};
pub use self::{
    login::fuzz_sasl,
    request::{Malformed, fuzz_request},
};

/// The protocol's name in metrics and in the audit log.
const PROTOCOL: &str = "kafka";
/// Backoff after a failed `accept` (usually out of file descriptors), so that the loop does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long the requests that have arrived may take to finish when the node stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// The settings of the Kafka listener.
#[derive(Clone, Debug)]
pub struct Config {
    /// Whether a Metadata request may create the topics that it names.
    pub auto_create_topics: bool,
    /// The maximum number of client connections. Further ones are closed at once.
    pub connections_max: usize,
}

/// The state that all connections of the listener share.
struct Broker {
    node: Arc<Node>,
    config: Config,
    budget: Budget,
    groups: Arc<Groups>,
    stopped: watch::Receiver<bool>,
}

impl Broker {
    fn offers_sasl(&self) -> bool {
        self.node.local().checks_passwords()
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow() || self.stopped.has_changed().is_err()
    }

    /// Runs `work`, and cancels it if the node stops first.
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => None,
            done = work => Some(done),
        }
    }
}

/// Serves Kafka clients until `stopped` is true, and returns when no task uses the node any more.
///
/// Requests that have arrived by then get three seconds to finish. A failed `accept` is logged and retried.
pub async fn serve(node: Arc<Node>, listener: TcpListener, config: Config, stopped: watch::Receiver<bool>) {
    let groups = Groups::new(node.clone());
    let timers = node.local().supervisor().spawn("kafka_group_timers", groups.clone().run(stopped.clone()));
    let budget = Budget::new(node.local().memory_budget());
    let broker = Arc::new(Broker { node, config, budget, groups, stopped });
    let mut connections = JoinSet::new();
    broker.unless_stopped(accept(&broker, listener, &mut connections)).await;
    let finished = async {
        while let Some(ended) = connections.join_next().await {
            log_panic(ended);
        }
    };
    if tokio::time::timeout(SHUTDOWN_GRACE, finished).await.is_err() {
        tracing::warn!(connections = connections.len(), "closing kafka connections after the shutdown grace period");
        connections.shutdown().await;
    }
    log_panic(timers.await);
}

async fn accept(broker: &Arc<Broker>, listener: TcpListener, connections: &mut JoinSet<()>) {
    loop {
        metrics::gauge!("galoo_connections", "listener" => "kafka").set(connections.len() as f64);
        tokio::select! {
            // Connections that have ended must not count towards the limit.
            biased;
            Some(ended) = connections.join_next() => log_panic(ended),
            accepted = listener.accept() => match accepted {
                Ok(_) if connections.len() >= broker.config.connections_max => count_shed("busy"),
                Ok((socket, peer)) => drop(connections.spawn(galoo_node::trace::Trace::default().scope(connection::run(broker.clone(), socket, peer)))),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a kafka connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

fn count_shed(reason: &'static str) {
    metrics::counter!("galoo_connections_shed_total", "listener" => "kafka", "reason" => reason).increment(1);
}

fn log_panic(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a kafka task panicked");
    }
}
