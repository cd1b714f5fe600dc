//! Consistent reads of several Raft groups.
//!
//! A reader opens a view of every group, and *then* asks each leader for its read index. If no group has committed
//! anything beyond its view ([`is_consistent`]), the views are exactly the committed state at one instant: the moment
//! after the last view was opened. This depends on no clock, and holds across leader changes.
//!
//! Under a steady write load the check would rarely pass, so the reader then asks the leaders to defer new commands
//! for a moment ([`WritePauses`]) and repeats it. The pause affects only progress. If it expires or the leader changes,
//! the check fails and the reader retries; writes never fail.

use std::collections::BTreeMap;

use galoo_consensus::GroupId;

/// The longest write pause that a leader grants.
pub const PAUSE_MS_MAX: u64 = 2_000;

/// Returns whether views at the applied indexes `positions` are one consistent snapshot.
///
/// `read_indexes` must have been requested after all the views were opened.
pub fn is_consistent(positions: &[(GroupId, u64)], read_indexes: &BTreeMap<GroupId, u64>) -> bool {
    positions.iter().all(|(group, applied)| read_indexes.get(group).is_some_and(|committed| applied >= committed))
}

/// Returns whether views at `positions` are consistent without a check, because they are all at one point of one log.
pub fn is_single_position(positions: &[(GroupId, u64)]) -> bool {
    positions.windows(2).all(|pair| pair[0] == pair[1])
}

/// The paused groups of one leader node, and their deferred commands of type `T`. Times are monotonic milliseconds.
#[derive(Debug)]
pub struct WritePauses<T> {
    groups: BTreeMap<GroupId, PausedGroup<T>>,
}

#[derive(Debug)]
struct PausedGroup<T> {
    /// The ids of the overlapping pauses.
    pauses: Vec<u64>,
    since_ms: u64,
    until_ms: u64,
    deferred: Vec<T>,
}

impl<T> Default for WritePauses<T> {
    fn default() -> Self {
        Self { groups: BTreeMap::new() }
    }
}

impl<T> WritePauses<T> {
    /// Pauses a group for the reader `pause`, and returns when that expires. Idempotent.
    ///
    /// The timeout counts from the first of the overlapping pauses, so a succession of readers cannot starve writes.
    pub fn pause(&mut self, group: GroupId, pause: u64, now_ms: u64, timeout_ms: u64) -> u64 {
        let new = || PausedGroup { pauses: Vec::new(), since_ms: now_ms, until_ms: now_ms, deferred: Vec::new() };
        let paused = self.groups.entry(group).or_insert_with(new);
        paused.until_ms = paused.until_ms.max(paused.since_ms + timeout_ms.min(PAUSE_MS_MAX));
        if !paused.pauses.contains(&pause) {
            paused.pauses.push(pause);
        }
        paused.until_ms
    }

    /// Returns the queue for new commands of a paused group, or `None` if they can be proposed at once.
    pub fn deferred(&mut self, group: GroupId) -> Option<&mut Vec<T>> {
        self.groups.get_mut(&group).map(|paused| &mut paused.deferred)
    }

    /// Ends one reader's pause and returns the groups that it still held. Call [`Self::take_resumed`] next.
    pub fn resume(&mut self, pause: u64) -> Vec<GroupId> {
        let release = |(group, paused): (&GroupId, &mut PausedGroup<T>)| {
            let index = paused.pauses.iter().position(|other| *other == pause)?;
            paused.pauses.swap_remove(index);
            Some(*group)
        };
        self.groups.iter_mut().filter_map(release).collect()
    }

    /// Removes the groups whose pauses have all ended or expired. Returns their deferred commands in arrival order.
    pub fn take_resumed(&mut self, now_ms: u64) -> Vec<(GroupId, Vec<T>)> {
        let resumed = self.groups.extract_if(.., |_, paused| paused.pauses.is_empty() || paused.until_ms <= now_ms);
        resumed.map(|(group, paused)| (group, paused.deferred)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(2);
    const B: GroupId = GroupId(3);

    #[test]
    fn views_are_consistent_only_if_no_group_has_committed_more() {
        let positions = [(A, 5), (B, 9)];
        assert!(is_consistent(&positions, &[(A, 5), (B, 9)].into()));
        assert!(!is_consistent(&positions, &[(A, 6), (B, 9)].into()));
        assert!(!is_consistent(&positions, &[(A, 5)].into()), "one leader did not respond");
        assert!(is_single_position(&[(A, 5), (A, 5)]) && !is_single_position(&positions));
    }

    #[test]
    fn commands_resume_in_order_after_the_last_overlapping_pause() {
        let mut pauses = WritePauses::default();
        pauses.pause(A, 1, 0, 100);
        pauses.pause(A, 2, 10, 100);
        pauses.deferred(A).expect("is paused").extend(["first", "second"]);
        assert!(pauses.deferred(B).is_none());
        assert_eq!((pauses.resume(1), pauses.take_resumed(20)), (vec![A], vec![]));
        assert_eq!((pauses.resume(2), pauses.take_resumed(30)), (vec![A], vec![(A, vec!["first", "second"])]));
        assert!(pauses.deferred(A).is_none());
    }

    #[test]
    fn later_readers_do_not_prolong_a_pause() {
        let mut pauses = WritePauses::<()>::default();
        assert_eq!([0, 50, 99].map(|now_ms| pauses.pause(A, now_ms + 1, now_ms, 100)), [100; 3]);
        assert_eq!(pauses.take_resumed(100).len(), 1);
        assert_eq!(pauses.resume(100), [], "the reader learns that its pause expired");
        assert_eq!(pauses.pause(A, 1, 200, u64::MAX), 200 + PAUSE_MS_MAX);
    }
}
