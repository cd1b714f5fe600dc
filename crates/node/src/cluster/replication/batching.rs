//! Follower apply batching: committed entries that no request on this node awaits are delayed briefly and applied
//! together.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use galoo_consensus::{Committed, GroupId};

use super::Replies;

/// Maximum delay of entries that no local request awaits.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// Delayed entries are applied once they reach this size, because a larger batch would hold up awaited entries.
const DELAYED_BYTES_MAX: usize = 256 << 10;

/// A group's entries in log order, with the reply channels of their commands.
pub(super) type Entries = Vec<(Committed, Replies)>;

/// Committed entries that are not yet applied, by group. There is no order between groups.
#[derive(Default)]
pub(super) struct ApplyQueue {
    /// The entries of groups for which a proposal or a read is waiting.
    awaited: BTreeMap<GroupId, Entries>,
    /// The entries that may be delayed.
    delayed: BTreeMap<GroupId, Entries>,
    delayed_bytes: usize,
    /// When the oldest entry in `delayed` arrived.
    since: Option<Instant>,
}

impl ApplyQueue {
    pub(super) fn push(&mut self, group: GroupId, entries: Entries, awaited: bool, now: Instant) {
        if let Some(before) = self.awaited.get_mut(&group) {
            before.extend(entries);
        } else if awaited {
            let mut earlier = self.delayed.remove(&group).unwrap_or_default();
            self.delayed_bytes -= bytes_of(&earlier);
            earlier.extend(entries);
            self.awaited.insert(group, earlier);
        } else {
            self.delayed_bytes += bytes_of(&entries);
            self.delayed.entry(group).or_default().extend(entries);
            self.since.get_or_insert(now);
        }
    }

    /// Returns whether a group has entries.
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.awaited.contains_key(&group) || self.delayed.contains_key(&group)
    }

    /// Returns the deadline for applying the delayed entries.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.since.map(|since| since + DELAY_MAX)
    }

    /// Removes and returns the awaited entries, and the delayed ones if their time or size limit is reached.
    pub(super) fn take_due(&mut self, now: Instant) -> BTreeMap<GroupId, Entries> {
        let is_delayed_due =
            self.due_at().is_some_and(|due_at| due_at <= now) || self.delayed_bytes >= DELAYED_BYTES_MAX;
        if is_delayed_due { self.take() } else { std::mem::take(&mut self.awaited) }
    }

    /// Removes and returns the entries of `group` and all awaited entries.
    pub(super) fn take_of(&mut self, group: GroupId) -> BTreeMap<GroupId, Entries> {
        if let Some(entries) = self.delayed.remove(&group) {
            self.delayed_bytes -= bytes_of(&entries);
            self.awaited.insert(group, entries);
        }
        std::mem::take(&mut self.awaited)
    }

    /// Removes and returns all entries.
    pub(super) fn take(&mut self) -> BTreeMap<GroupId, Entries> {
        let Self { mut awaited, delayed, .. } = std::mem::take(self);
        awaited.extend(delayed);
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
    use super::*;

    fn entry(index: u64, bytes: usize) -> Entries {
        vec![(Committed { index, data: vec![0; bytes].into(), tickets: Vec::new() }, Vec::new())]
    }

    fn indexes(taken: &BTreeMap<GroupId, Entries>) -> Vec<(u64, Vec<u64>)> {
        taken.iter().map(|(group, entries)| (group.0, entries.iter().map(|(entry, _)| entry.index).collect())).collect()
    }

    #[test]
    fn an_entry_is_awaited_if_any_command_has_a_reply_channel() {
        let entry = |replies| (Committed { index: 1, data: Vec::new().into(), tickets: Vec::new() }, replies);
        assert!(!is_awaited(&entry(vec![])), "a follower's");
        assert!(!is_awaited(&entry(vec![None, None])));
        assert!(is_awaited(&entry(vec![None, Some(super::super::ProposalReply::channel().0)])));
    }

    #[test]
    fn entries_are_delayed_until_awaited_or_due() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut queue = ApplyQueue::default();
        assert_eq!(queue.due_at(), None);

        queue.push(GroupId(1), entry(1, 10), false, at(0));
        queue.push(GroupId(2), entry(1, 10), false, at(1));
        assert!(queue.take_due(at(99)).is_empty());
        // An awaited entry releases the earlier and later entries of its own group, but none of the other group.
        queue.push(GroupId(2), entry(2, 10), true, at(99));
        queue.push(GroupId(2), entry(3, 10), false, at(99));
        assert_eq!(indexes(&queue.take_due(at(99))), [(2, vec![1, 2, 3])]);
        queue.push(GroupId(1), entry(2, 10), false, at(99));
        assert_eq!(queue.due_at(), Some(at(100)), "the first entry's time");
        assert_eq!(indexes(&queue.take_due(at(100))), [(1, vec![1, 2])]);
        assert_eq!(queue.due_at(), None);

        queue.push(GroupId(1), entry(3, DELAYED_BYTES_MAX), false, at(160));
        assert_eq!(indexes(&queue.take_due(at(160))), [(1, vec![3])], "too much to wait");
        queue.push(GroupId(1), entry(4, 10), false, at(170));
        queue.push(GroupId(2), entry(4, 10), true, at(170));
        assert_eq!(indexes(&queue.take()), [(1, vec![4]), (2, vec![4])]);
        queue.push(GroupId(1), entry(5, 10), false, at(180));
        queue.push(GroupId(2), entry(5, 10), false, at(180));
        assert_eq!(indexes(&queue.take_of(GroupId(2))), [(2, vec![5])]);
        assert_eq!(indexes(&queue.take()), [(1, vec![5])]);
        assert_eq!(queue.due_at(), None);
    }
}
