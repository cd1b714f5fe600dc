//! Keeps the writes for an unavailable shard from using up the memory that all games share.
//!
//! A write waits for a leader until its deadline, and its request stays in memory meanwhile. That is right for an
//! election. Once a group has had no leader for longer, only a small allowance of writes may wait, and the others fail
//! at once with an error that clients retry.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use galoo_consensus::GroupId;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// The longest election, including a split vote.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// An outage is over if no write has noticed it for this long.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The bytes of commands that may wait beyond an election.
const ALLOWANCE_BYTES: usize = 1 << 20;
/// The memory of a waiting request besides its command, in bytes.
const REQUEST_BYTES: usize = 1 << 10;

/// The groups in which writes have recently found no leader.
pub(super) struct Outages {
    /// The first and the latest failure of each.
    groups: Mutex<HashMap<GroupId, (Instant, Instant)>>,
    allowance: Semaphore,
}

impl Default for Outages {
    fn default() -> Self {
        Self { groups: Mutex::default(), allowance: Semaphore::new(ALLOWANCE_BYTES) }
    }
}

impl Outages {
    /// Records that a write found no leader. Returns whether the outage has outlasted an election.
    pub(super) fn record(&self, group: GroupId) -> bool {
        let now = Instant::now();
        let mut groups = self.groups.lock().expect("outages lock poisoned");
        if groups.get(&group).is_none_or(|(_, latest)| now - *latest > FORGET_AFTER) {
            groups.retain(|_, (_, latest)| now - *latest <= FORGET_AFTER);
        }
        let (first, latest) = groups.entry(group).or_insert((now, now));
        *latest = now;
        now - *first > ELECTION_MAX
    }

    /// Records that a write has succeeded after waiting.
    pub(super) fn end(&self, group: GroupId) {
        self.groups.lock().expect("outages lock poisoned").remove(&group);
    }

    /// Lets a command of `bytes` wait until the permit is dropped, if the allowance has room for it.
    pub(super) fn allow(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.allowance.try_acquire_many(u32::try_from(bytes + REQUEST_BYTES).ok()?).ok()
    }
}
