//! Groups whose appends are committed, and not written to the engine yet.
//!
//! A batch of events brings each of many shards next to nothing, and what a shard writes (its state, a run of events, its producers) costs the same for
//! a hundred such parts as for one. So appends to a group of several shards are held for a moment. Nothing is at stake: the log has them, and the engine's
//! rows are not durable either. Whoever reads the group, follows it, or has anything else done to it ends the moment.
//!
//! What somebody waits for is worked out and answered first. A follower's entries are *parked* as they are, and worked out when they are written: the
//! group's shards then come into the processor's cache once, not for each entry.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use galoo_consensus::GroupId;

use super::gathered::{Entries, bytes_of};

/// How long a group's appends are held.
const HOLD: Duration = Duration::from_secs(1);
/// Bytes of entries that a node holds, each thread its share; beyond it the groups are written that are held longest.
pub(super) const HELD_BYTES_MAX: usize = 64 << 20;

/// The groups of one thread that are held.
#[derive(Default)]
pub(super) struct Held {
    /// Since when, and how many bytes of entries.
    groups: HashMap<GroupId, (Instant, usize)>,
    oldest_first: BTreeSet<(Instant, GroupId)>,
    parked: HashMap<GroupId, Entries>,
    bytes: usize,
    bytes_max: usize,
}

impl Held {
    /// That of one of so many threads.
    pub(super) fn new(threads: usize) -> Self {
        Self { bytes_max: HELD_BYTES_MAX / threads, ..Self::default() }
    }

    /// Holds so many bytes more of a group.
    pub(super) fn hold(&mut self, group: GroupId, bytes: usize, now: Instant) {
        let (_, held) = self.groups.entry(group).or_insert_with(|| {
            self.oldest_first.insert((now, group));
            (now, 0)
        });
        *held += bytes;
        self.bytes += bytes;
    }

    /// Holds entries that are not worked out, behind those that are parked.
    pub(super) fn park(&mut self, group: GroupId, entries: Entries, now: Instant) {
        self.hold(group, bytes_of(&entries), now);
        self.parked.entry(group).or_default().extend(entries);
    }

    /// Takes what is parked of a group, which stays held.
    pub(super) fn unpark(&mut self, group: GroupId) -> Entries {
        let entries = self.parked.remove(&group).unwrap_or_default();
        if let Some((_, held)) = self.groups.get_mut(&group) {
            *held -= bytes_of(&entries);
            self.bytes -= bytes_of(&entries);
        }
        entries
    }

    /// Holds a group no more, of which nothing is parked; returns whether it did.
    pub(super) fn release(&mut self, group: GroupId) -> bool {
        let Some((since, bytes)) = self.groups.remove(&group) else { return false };
        assert!(!self.parked.contains_key(&group), "INV-S2: entries of {group} are passed over");
        self.oldest_first.remove(&(since, group));
        self.bytes -= bytes;
        true
    }

    /// The group that is held longest.
    pub(super) fn oldest(&self) -> Option<GroupId> {
        self.oldest_first.first().map(|(_, group)| *group)
    }

    /// When that is to be written.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.oldest_first.first().map(|(since, _)| *since + HOLD)
    }

    /// Whether too much is held.
    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

#[cfg(test)]
mod tests {
    use galoo_consensus::Committed;

    use super::*;

    #[test]
    fn a_group_is_held_from_its_first_entry_on_and_all_are_bounded() {
        let (start, mut held) = (Instant::now(), Held::new(2));
        let (one, two, later) = (GroupId(1), GroupId(2), start + HOLD / 2);
        assert_eq!((held.oldest(), held.due_at(), held.release(one)), (None, None, false));
        held.hold(two, 1, start);
        held.hold(one, 1, later);
        held.hold(two, HELD_BYTES_MAX / 2 - 2, later);
        assert_eq!((held.oldest(), held.due_at(), held.is_full()), (Some(two), Some(start + HOLD), false));
        held.park(one, vec![(Committed { index: 1, data: vec![0].into(), tickets: Vec::new() }, Vec::new())], later);
        assert!(held.is_full() && held.unpark(two).is_empty());
        assert!(held.unpark(one).len() == 1 && !held.is_full() && held.release(two));
        assert_eq!((held.oldest(), held.due_at(), held.is_full()), (Some(one), Some(later + HOLD), false));
    }
}
