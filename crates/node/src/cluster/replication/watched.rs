//! The groups whose entries a follower applies at once instead of [batching](super::batching) them, because a
//! subscriber on this node waits for them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use galoo_consensus::GroupId;

/// The groups that have subscribers.
#[derive(Default)]
pub(crate) struct WatchedGroups(Mutex<HashMap<GroupId, Weak<()>>>);

impl WatchedGroups {
    fn lock(&self) -> MutexGuard<'_, HashMap<GroupId, Weak<()>>> {
        self.0.lock().expect("watched groups lock poisoned")
    }

    /// Marks a group as watched until the result is dropped.
    pub(crate) fn watch(&self, group: GroupId) -> Arc<()> {
        let mut groups = self.lock();
        groups.get(&group).and_then(Weak::upgrade).unwrap_or_else(|| {
            let guard = Arc::new(());
            groups.retain(|_, other| other.strong_count() > 0);
            groups.insert(group, Arc::downgrade(&guard));
            guard
        })
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.lock().get(&group).is_some_and(|guard| guard.strong_count() > 0)
    }
}
