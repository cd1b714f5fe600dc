//! Starts the background workers of a node under its [supervisor](crate::Supervisor).

use std::sync::Arc;

use futures::{FutureExt, future::join_all};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

use super::{driver, gauges, throttle};
use crate::{
    Node,
    access::audit,
    catalog::reconciler,
    cluster::placement::{balancer, resize},
    features::{
        alias::{move_expirer, mover},
        changes::worker as change_logs,
        index::state_indexer,
        large_table::sweeper as table_sweeper,
        leaderboard::{ends as leaderboard_ends, worker as leaderboards},
        rollup::{cutover, materializer, rebuilder, retyper},
        topic::worker as topics,
    },
    lifecycle::rejoin,
    maintenance::{
        cold_sweeper, compactor, derived, divergence, indexer, log_eraser, merger, offloader, recounter, repair,
        row_builder, row_merger, scrubber, sparse_rows,
    },
    runtime::resources::memory::{self, QueryMemory},
    writes::transaction_sweeper,
};

/// The background workers that a shutdown waits for.
pub struct Workers(Vec<JoinHandle<()>>);

impl Workers {
    /// Starts all background workers. They run until `stopped` becomes true.
    ///
    /// Workers that read or rewrite stored data run on `low_priority`, except for the row builder, and the others on
    /// the current runtime. `queries` is the SQL engine, if the node has one.
    pub fn spawn(
        node: &Arc<Node>,
        low_priority: &Handle,
        queries: Option<Arc<dyn QueryMemory>>,
        stopped: &watch::Receiver<bool>,
    ) -> Self {
        let supervisor = node.local().supervisor();
        let current = &Handle::current();
        macro_rules! start {
            ($runtime:expr, $worker:ident) => {{
                let task = $worker::run($worker::Components::of(node), stopped.clone());
                supervisor.spawn_on(stringify!($worker), $runtime, task)
            }};
        }
        macro_rules! start_with_reservation {
            ($worker:ident) => {{
                let task = $worker::run($worker::Components::of(node), stopped.clone()).boxed();
                let task = node.local().query_limit().clone().reserve_for(task);
                supervisor.spawn_on(stringify!($worker), low_priority, task)
            }};
        }
        macro_rules! drive {
            ($($worker:ident),+) => {$(
                let task = driver::run(driver::Components::of(node), $worker::Components::of(node), stopped.clone());
                supervisor.spawn(stringify!($worker), task);
            )+};
        }

        // These wait for other nodes, so a shutdown does not wait for them.
        drive!(change_logs, leaderboards, move_expirer, mover, reconciler, recounter, state_indexer, table_sweeper);
        start!(current, cutover);
        start!(current, gauges);
        start!(current, leaderboard_ends);
        start!(current, rebuilder);
        start!(current, resize);
        start!(current, retyper);
        start!(current, sparse_rows);
        start!(current, topics);
        start!(current, transaction_sweeper);
        supervisor.spawn("watchdog", node.local().watchdog().clone().run());
        supervisor.spawn("audit", audit::run(node.access().clone(), stopped.clone()));
        supervisor.spawn("replace_former_node", rejoin::replace_former_node(rejoin::Components::of(node)));

        Self(vec![
            // These two mostly wait for the object store, so they reserve no CPU.
            start!(low_priority, cold_sweeper),
            start!(low_priority, offloader),
            start_with_reservation!(compactor),
            start_with_reservation!(derived),
            start_with_reservation!(divergence),
            start_with_reservation!(indexer),
            start_with_reservation!(materializer),
            start_with_reservation!(merger),
            start_with_reservation!(row_merger),
            start_with_reservation!(scrubber),
            start!(current, balancer),
            start!(current, log_eraser),
            start!(current, rejoin),
            start!(current, repair),
            start!(current, row_builder),
            start!(current, throttle),
            supervisor.spawn("memory", memory::run(memory::Components::of(node), queries, stopped.clone())),
        ])
    }

    /// Waits until the workers have stopped.
    pub async fn join(self) {
        join_all(self.0).await;
    }
}
