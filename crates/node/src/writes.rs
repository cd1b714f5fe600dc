//! The write path: appends, mutations, transactions, topic partitions, aliases, erasures and corrections.

mod anonymous_ids;
pub(crate) mod append;
pub(crate) mod blocked_aliases;
pub(crate) mod corrections;
pub(crate) mod erasures;
mod expiries;
pub(crate) mod idempotency;
pub(crate) mod latches;
pub(crate) mod quarantine;
pub(crate) mod reroute;
pub(crate) mod screening;
pub(crate) mod transact;
pub(crate) mod transaction_sweeper;
mod undo;
pub(crate) mod violations;

use std::sync::Arc;

use self::{latches::Latches, screening::Policies, violations::PendingCounts};
use crate::{Activity, Backups, Catalog, Clock, Dispatcher, LocalNode, Reads};

/// Validates writes, turns them into commands, and follows them across splits and transaction locks.
pub struct Writes {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) reads: Arc<Reads>,
    backups: Arc<Backups>,
    pub(crate) catalog: Arc<Catalog>,
    /// Queues this node's transactions by player.
    latches: Latches,
    policies: Policies,
    violations: PendingCounts,
}

impl Writes {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        activity: &Arc<Activity>,
        dispatcher: &Arc<Dispatcher>,
        reads: &Arc<Reads>,
        backups: &Arc<Backups>,
        catalog: &Arc<Catalog>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            activity: activity.clone(),
            dispatcher: dispatcher.clone(),
            reads: reads.clone(),
            backups: backups.clone(),
            catalog: catalog.clone(),
            latches: Latches::default(),
            policies: Policies::default(),
            violations: PendingCounts::default(),
        })
    }
}
