//! Follower apply batching: committed entries that no request on this node awaits are delayed briefly and applied
//! together.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use galoo_consensus::{Committed, GroupId};

use super::Replies;

/// Maximum delay of entries that no local request awaits.
const GATHER: Duration = Duration::from_millis(100);
/// Delayed entries are applied once they reach this size, because a larger batch would hold up awaited entries.
const GATHERED_BYTES_MAX: usize = 256 << 10;

/// A group's entries in log order, with the reply channels of their commands.
pub(super) type Entries = Vec<(Committed, Replies)>;

/// Committed entries that are not yet applied, by group. There is no order between groups.
#[derive(Default)]
pub(super) struct ApplyQueue {
    /// The entries of groups for which a proposal or a read is waiting.
    awaited: BTreeMap<GroupId, Entries>,
    /// The entries that may be delayed.
    others: BTreeMap<GroupId, Entries>,
    others_bytes: usize,
    /// When the oldest entry in `others` arrived.
    since: Option<Instant>,
}

impl ApplyQueue {
    pub(super) fn push(&mut self, group: GroupId, entries: Entries, awaited: bool, now: Instant) {
        if let Some(before) = self.awaited.get_mut(&group) {
            before.extend(entries);
        } else if awaited {
            let mut earlier = self.others.remove(&group).unwrap_or_default();
            self.others_bytes -= bytes_of(&earlier);
            earlier.extend(entries);
            self.awaited.insert(group, earlier);
        } else {
            self.others_bytes += bytes_of(&entries);
            self.others.entry(group).or_default().extend(entries);
            self.since.get_or_insert(now);
        }
    }

    /// Returns the deadline for applying the delayed entries.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.since.map(|since| since + GATHER)
    }

    /// Removes and returns the awaited entries, and the delayed ones if their time or size limit is reached.
    pub(super) fn take_due(&mut self, now: Instant) -> BTreeMap<GroupId, Entries> {
        let others_due = self.due_at().is_some_and(|due_at| due_at <= now) || self.others_bytes >= GATHERED_BYTES_MAX;
        if others_due { self.take() } else { std::mem::take(&mut self.awaited) }
    }

    /// Removes and returns the entries of `group` and all awaited entries.
    pub(super) fn take_of(&mut self, group: GroupId) -> BTreeMap<GroupId, Entries> {
        if let Some(entries) = self.others.remove(&group) {
            self.others_bytes -= bytes_of(&entries);
            self.awaited.insert(group, entries);
        }
        std::mem::take(&mut self.awaited)
    }

    /// Removes and returns all entries.
    pub(super) fn take(&mut self) -> BTreeMap<GroupId, Entries> {
        let Self { mut awaited, others, .. } = std::mem::take(self);
        awaited.extend(others);
        awaited
    }
}

/// Returns whether a local proposal awaits the outcome of one of the entry's commands.
pub(super) fn is_awaited((_, replies): &(Committed, Replies)) -> bool {
    replies.iter().any(Option::is_some)
}

pub(super) fn bytes_of(entries: &[(Committed, Replies)]) -> usize {
    entries.iter().map(|(committed, _)| committed.data.len()).sum()
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn entry(index: u64, bytes: usize) -> Entries {
        vec![(Committed { index, data: vec![0; bytes].into(), tickets: Vec::new() }, Vec::new())]
    }

    fn indexes(taken: &BTreeMap<GroupId, Entries>) -> Vec<(u64, Vec<u64>)> {
        taken.iter().map(|(group, entries)| (group.0, entries.iter().map(|(one, _)| one.index).collect())).collect()
    }

    #[test]
    fn an_entry_is_awaited_while_one_of_its_callers_is() {
        let entry = |replies| (Committed { index: 1, data: Vec::new().into(), tickets: Vec::new() }, replies);
        assert!(!is_awaited(&entry(vec![])), "a follower's");
        assert!(!is_awaited(&entry(vec![None, None])));
        assert!(is_awaited(&entry(vec![None, Some(oneshot::channel().0)])));
    }

    #[test]
    fn entries_are_gathered_until_somebody_waits_or_they_are_due() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut gathered = ApplyQueue::default();
        assert_eq!(gathered.due_at(), None);

        gathered.push(GroupId(1), entry(1, 10), false, at(0));
        gathered.push(GroupId(2), entry(1, 10), false, at(1));
        assert!(gathered.take_due(at(99)).is_empty());
        // An awaited entry releases the earlier and later entries of its own group, but none of the other group.
        gathered.push(GroupId(2), entry(2, 10), true, at(99));
        gathered.push(GroupId(2), entry(3, 10), false, at(99));
        assert_eq!(indexes(&gathered.take_due(at(99))), [(2, vec![1, 2, 3])]);
        gathered.push(GroupId(1), entry(2, 10), false, at(99));
        assert_eq!(gathered.due_at(), Some(at(100)), "the first entry's time");
        assert_eq!(indexes(&gathered.take_due(at(100))), [(1, vec![1, 2])]);
        assert_eq!(gathered.due_at(), None);

        gathered.push(GroupId(1), entry(3, GATHERED_BYTES_MAX), false, at(160));
        assert_eq!(indexes(&gathered.take_due(at(160))), [(1, vec![3])], "too much to wait");
        gathered.push(GroupId(1), entry(4, 10), false, at(170));
        gathered.push(GroupId(2), entry(4, 10), true, at(170));
        assert_eq!(indexes(&gathered.take()), [(1, vec![4]), (2, vec![4])]);
        gathered.push(GroupId(1), entry(5, 10), false, at(180));
        gathered.push(GroupId(2), entry(5, 10), false, at(180));
        assert_eq!(indexes(&gathered.take_of(GroupId(2))), [(2, vec![5])]);
        assert_eq!(indexes(&gathered.take()), [(1, vec![5])]);
        assert_eq!(gathered.due_at(), None);
    }
}
