//! The replicas that have stopped applying on this node, for routing, status and metrics.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use galoo_consensus::GroupId;

/// The groups that have failed on this node, each with the cause.
#[derive(Default)]
pub(super) struct Failures(RwLock<BTreeMap<GroupId, String>>);

impl Failures {
    /// Records a group's failure, or forgets it if `cause` is `None`.
    pub(super) fn set(&self, group: GroupId, cause: Option<String>) {
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        match cause {
            Some(cause) => all.insert(group, cause),
            None => all.remove(&group),
        };
        metrics::gauge!("galoo_failed_replicas").set(u32::try_from(all.len()).unwrap_or(u32::MAX));
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).contains_key(&group)
    }

    pub(super) fn all(&self) -> BTreeMap<GroupId, String> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
