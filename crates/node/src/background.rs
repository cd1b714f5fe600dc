//! Background work of a running node: compaction, rollup materialization, scrubbing and repair.
//!
//! [`scheduler`] decides when a worker visits a shard, and [`throttle`] slows workers down during client writes.

pub(crate) mod change_logs;
pub(crate) mod cold_sweeper;
pub(crate) mod compactor;
pub(crate) mod cutover;
pub(crate) mod divergence;
pub(crate) mod driver;
pub(crate) mod gauges;
pub(crate) mod history_gc;
pub(crate) mod indexer;
pub(crate) mod leaderboard_ends;
pub(crate) mod leaderboards;
pub(crate) mod manual_compaction;
pub(crate) mod materializer;
pub(crate) mod merger;
pub(crate) mod move_expirer;
pub(crate) mod mover;
pub(crate) mod offloader;
pub(crate) mod query_limit;
pub(crate) mod rebuilder;
pub(crate) mod reconciler;
pub(crate) mod repair;
pub(crate) mod retention_hold;
pub(crate) mod retyper;
pub(crate) mod row_builder;
pub(crate) mod row_files;
pub(crate) mod row_merger;
pub(crate) mod scheduler;
pub(crate) mod scrubber;
pub(crate) mod state_indexer;
pub(crate) mod table_sweeper;
pub(crate) mod throttle;
pub(crate) mod topics;
pub(crate) mod transaction_sweeper;
pub(crate) mod workers;

use std::sync::Arc;

use self::{divergence::Divergence, driver::FailingWork, manual_compaction::ManualCompactions};
use crate::{Clock, LocalNode, Reads};

/// Declares `Components`, the part of the node that the worker in this module may use.
macro_rules! components {
    ($($name:ident: $component:ident),+ $(,)?) => {
        /// The components of the node that this worker uses.
        pub(crate) struct Components {
            $(pub(crate) $name: std::sync::Arc<$crate::$component>,)+
        }

        impl Components {
            pub(crate) fn of(node: &$crate::Node) -> std::sync::Arc<Self> {
                std::sync::Arc::new(Self { $($name: node.$name().clone(),)+ })
            }
        }
    };
}
pub(crate) use components;

/// The state that storage workers share with requests: manual compactions, offloading and integrity checks.
pub struct Maintenance {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    reads: Arc<Reads>,
    manual_compactions: ManualCompactions,
    /// The replicas that this node has found to differ from its own.
    divergence: Divergence,
    pub(crate) failing_work: FailingWork,
}

impl Maintenance {
    pub(crate) fn new(local: &Arc<LocalNode>, clock: &Arc<Clock>, reads: &Arc<Reads>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            reads: reads.clone(),
            manual_compactions: ManualCompactions::default(),
            divergence: Divergence::default(),
            failing_work: FailingWork::default(),
        })
    }
}
