//! Placement of replicas and leaders: membership changes, shard splits and merges, and the balancer.
//!
//! The decisions are in `galoo_cluster`. These modules supply the clock and perform the I/O.

pub(crate) mod balancer;
pub(crate) mod growth;
pub(crate) mod leaders;
pub(crate) mod location;
pub(crate) mod members;
pub(crate) mod merges;
pub(crate) mod reconcile;
pub(crate) mod resize;
pub(crate) mod splits;
mod upgrade;

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
};

use galoo_proto::ShardId;

use crate::{Backups, Clock, Dispatcher, LocalNode, Reads, StatusReporter, Transfers};

/// Changes the members of the cluster and the replicas, ranges and leaders of its shards.
pub struct Placement {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    dispatcher: Arc<Dispatcher>,
    reads: Arc<Reads>,
    backups: Arc<Backups>,
    transfers: Arc<Transfers>,
    status: Arc<StatusReporter>,
    /// Child shards of planned splits that are prepared on this node.
    split_ready: Mutex<HashSet<ShardId>>,
}

impl Placement {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        dispatcher: &Arc<Dispatcher>,
        reads: &Arc<Reads>,
        backups: &Arc<Backups>,
        transfers: &Arc<Transfers>,
        status: &Arc<StatusReporter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            reads: reads.clone(),
            backups: backups.clone(),
            transfers: transfers.clone(),
            status: status.clone(),
            split_ready: Mutex::default(),
        })
    }
}
