//! The upkeep of a node's files: compaction, row files, scrubbing, repair and cold storage.

pub mod cold;
pub(crate) mod cold_sweeper;
pub(crate) mod compactor;
pub(crate) mod derived;
pub(crate) mod divergence;
pub(crate) mod history_gc;
pub(crate) mod indexer;
pub(crate) mod log_eraser;
pub(crate) mod manual_compaction;
pub(crate) mod merger;
pub(crate) mod offloader;
mod pending_erasures;
mod purges;
pub(crate) mod recounter;
pub(crate) mod repair;
pub(crate) mod retention_hold;
pub(crate) mod row_builder;
pub(crate) mod row_files;
pub(crate) mod row_merger;
pub(crate) mod scrubber;
pub(crate) mod sparse_rows;

use std::sync::Arc;

use self::{divergence::Divergence, log_eraser::LogRenewals, manual_compaction::ManualCompactions, purges::Purges};
use crate::{Clock, LocalNode, Reads, runtime::driver::FailingWork};

/// The state that storage workers share with requests: manual compactions, offloading and integrity checks.
pub struct Maintenance {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) reads: Arc<Reads>,
    manual_compactions: ManualCompactions,
    purges: Purges,
    pub(crate) log_renewals: LogRenewals,
    /// The replicas that this node has found to differ from its own.
    divergence: Divergence,
    pub(crate) failing_work: FailingWork,
    /// The derived data that differs from its source.
    pub(crate) derived: derived::Findings,
}

impl Maintenance {
    pub(crate) fn new(local: &Arc<LocalNode>, clock: &Arc<Clock>, reads: &Arc<Reads>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            reads: reads.clone(),
            manual_compactions: ManualCompactions::default(),
            purges: Purges::default(),
            log_renewals: LogRenewals::default(),
            divergence: Divergence::default(),
            failing_work: FailingWork::default(),
            derived: derived::Findings::default(),
        })
    }
}
