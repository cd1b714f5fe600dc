//! Background work of a running node: compaction, rollup materialization, scrubbing and repair.
//!
//! [`scheduler`] decides when a worker visits a shard, and [`throttle`] slows workers down during client writes.

pub(crate) mod cold_sweeper;
pub(crate) mod compactor;
pub(crate) mod cutover;
pub(crate) mod divergence;
pub(crate) mod gauges;
pub(crate) mod history_gc;
pub(crate) mod leaderboards;
pub(crate) mod manual_compaction;
pub(crate) mod materializer;
pub(crate) mod merger;
pub(crate) mod offloader;
pub(crate) mod query_limit;
pub(crate) mod rebuilder;
pub(crate) mod repair;
pub(crate) mod retention_hold;
pub(crate) mod retyper;
pub(crate) mod scheduler;
pub(crate) mod scrubber;
pub(crate) mod throttle;
pub(crate) mod topics;
pub(crate) mod transaction_sweeper;

use std::sync::Arc;

use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

use crate::{
    Node,
    lifecycle::rejoin,
    placement::balancer,
    resources::memory::{self, QueryMemory},
};

/// The background tasks of a node.
pub struct Workers {
    storage: JoinHandle<()>,
    control: JoinHandle<()>,
}

impl Workers {
    /// Starts all background tasks. They run until `stopped` becomes true.
    ///
    /// Tasks that read or rewrite stored data run on `low_priority`, and the others on the current runtime. `queries`
    /// is the SQL engine, if the node has one.
    pub fn spawn(
        node: &Arc<Node>,
        low_priority: &Handle,
        queries: Option<Arc<dyn QueryMemory>>,
        stopped: &watch::Receiver<bool>,
    ) -> Self {
        let compactor = compactor::run(node.clone(), stopped.clone());
        let materializer = materializer::run(node.clone(), stopped.clone());
        let merger = merger::run(node.clone(), stopped.clone());
        let scrubber = scrubber::run(node.clone(), stopped.clone());
        let divergence = divergence::run(node.clone(), stopped.clone());
        let offloader = offloader::run(node.clone(), stopped.clone());
        let cold_sweeper = cold_sweeper::run(node.clone(), stopped.clone());
        let storage = low_priority.spawn(async {
            tokio::join!(compactor, materializer, merger, scrubber, divergence, offloader, cold_sweeper);
        });
        let repair = repair::run(node.clone(), stopped.clone());
        let memory = memory::run(node.clone(), queries, stopped.clone());
        let throttle = throttle::run(node.clone(), stopped.clone());
        let balancer = balancer::run(node.clone(), stopped.clone());
        let rejoin = rejoin::run(node.clone(), stopped.clone());
        let control = tokio::spawn(async {
            tokio::join!(repair, memory, throttle, balancer, rejoin);
        });
        // These wait for other nodes, so shutdown does not wait for them.
        tokio::spawn(crate::access::audit::run(node.clone(), stopped.clone()));
        tokio::spawn(cutover::run(node.clone(), stopped.clone()));
        tokio::spawn(gauges::run(node.clone(), stopped.clone()));
        tokio::spawn(leaderboards::run(node.clone(), stopped.clone()));
        tokio::spawn(rebuilder::run(node.clone(), stopped.clone()));
        tokio::spawn(crate::placement::regrowth::run(node.clone(), stopped.clone()));
        tokio::spawn(retyper::run(node.clone(), stopped.clone()));
        tokio::spawn(topics::run(node.clone(), stopped.clone()));
        tokio::spawn(transaction_sweeper::run(node.clone(), stopped.clone()));
        tokio::spawn(rejoin::replace_former_node(node.clone()));
        Self { storage, control }
    }

    /// Waits until the tasks have stopped.
    pub async fn join(self) {
        // A task that panicked has already been reported by the panic hook.
        let _ = tokio::join!(self.storage, self.control);
    }
}
