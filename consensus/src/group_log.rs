//! The raft-rs `Storage` of one group: its part of the shared log, its persistent metadata (`GroupRecord`) and the
//! snapshot that it currently offers to followers.
//!
//! The newest entries are also cached in memory, so applying a recent entry or looking up its term does not read the
//! log.

use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use protobuf::Message as _;
use raft::{
    GetEntriesContext, RaftState, StorageError,
    eraftpb::{Entry, HardState, Snapshot},
    storage::Storage,
};

use crate::{
    Error, GroupId,
    log_store::{GroupRecord, LogStore},
    snapshot::ActiveOffer,
};

/// The byte limit of one group's entry cache. Beyond it the oldest entries are evicted and read from the log.
const RECENT_BYTES_MAX: usize = 4 << 20;

pub(crate) struct GroupLog {
    store: Arc<dyn LogStore>,
    group: GroupId,
    pub(crate) record: GroupRecord,
    hard_state: HardState,
    pub(crate) active_offer: Option<ActiveOffer>,
    /// Nodes for which raft-rs requested a snapshot while none was offered. A `RefCell`, because `Storage::snapshot`
    /// takes `&self`.
    pub(crate) wanted: RefCell<BTreeSet<u64>>,
    recent: EntryCache,
}

/// A contiguous, possibly empty suffix of the log.
#[derive(Default)]
struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The index and term of the last evicted entry. An append that follows that entry needs its term.
    before: Option<(u64, u64)>,
    /// The applied index at the previous tick. Entries up to it are unlikely to be read again.
    applied: u64,
}

impl EntryCache {
    fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.index)
    }

    /// Returns the log's last index, if the cache knows it.
    fn last(&self) -> Option<u64> {
        self.entries.back().map(|last| last.index).or(self.before.map(|(index, _)| index))
    }

    fn drop_first(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry.data.len();
            self.before = Some((entry.index, entry.term));
        }
    }

    fn drop_through(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index) {
            self.drop_first();
        }
    }

    fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };

        // A new leader's entries replace any conflicting suffix.
        while let Some(replaced) = self.entries.pop_back_if(|entry| entry.index >= first) {
            self.bytes -= replaced.data.len();
        }

        // The cache must stay contiguous, so start over if the new entries do not follow the cached ones.
        if self.last().is_some_and(|last| last + 1 != first) {
            *self = Self { applied: self.applied, ..Self::default() };
        }

        for entry in entries {
            self.bytes += entry.data.len();
            self.entries.push_back(entry.clone());
        }

        while self.bytes > RECENT_BYTES_MAX {
            self.drop_first();
        }
    }

    fn term(&self, index: u64) -> Option<u64> {
        match self.before {
            Some((before, term)) if before == index => Some(term),
            _ => self.range(index, index + 1)?.next().map(|entry| entry.term),
        }
    }

    /// Returns the entries `[low, high)`, if all of them are cached.
    fn range(&self, low: u64, high: u64) -> Option<impl Iterator<Item = &Entry>> {
        let begin = usize::try_from(low.checked_sub(self.first()?)?).ok()?;
        let end = begin + usize::try_from(high.checked_sub(low)?).ok()?;
        (end <= self.entries.len()).then(|| self.entries.range(begin..end))
    }
}

impl GroupLog {
    pub(crate) fn new(store: Arc<dyn LogStore>, group: GroupId, record: GroupRecord, hard_state: HardState) -> Self {
        Self {
            store,
            group,
            record,
            hard_state,
            active_offer: None,
            wanted: RefCell::default(),
            recent: EntryCache::default(),
        }
    }

    /// Caches entries that are about to be written.
    pub(crate) fn writing(&mut self, entries: &[Entry]) {
        self.recent.append(entries);
    }

    /// Evicts the entries that were already applied at the previous tick.
    pub(crate) fn tick(&mut self, applied: u64) {
        let before = std::mem::replace(&mut self.recent.applied, applied);
        self.recent.drop_through(before);
    }

    /// Evicts all cached entries and frees their memory. They remain in the log.
    pub(crate) fn free_cache(&mut self) {
        self.recent.drop_through(u64::MAX);
        self.recent.entries.shrink_to_fit();
    }

    /// Resets the cache after the group's log was cleared.
    pub(crate) fn cleared(&mut self) {
        self.recent = EntryCache::default();
    }

    fn first(&self) -> u64 {
        self.record.truncated_index + 1
    }
}

fn other(error: Error) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(error)))
}

impl Storage for GroupLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.record.members.state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }

        let bytes_max = bytes_max.into();
        if let Some(entries) = self.recent.range(low, high) {
            let mut bytes = 0;
            let fits = |entry: &&Entry| {
                // The first entry is returned even if it exceeds the limit, or a large entry could never be read.
                let first = bytes == 0;
                bytes += u64::from(entry.compute_size());
                first || bytes_max.is_none_or(|max| bytes <= max)
            };
            return Ok(entries.take_while(fits).cloned().collect());
        }

        self.store.entries(self.group, low, high, bytes_max).map_err(other)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.record.truncated_index {
            return Ok(self.record.truncated_term);
        }
        if index < self.record.truncated_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }

        if let Some(term) = self.recent.term(index) {
            return Ok(term);
        }

        if index > self.last_index()? {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let found = self.store.entries(self.group, index, index + 1, None).map_err(other)?;
        found.first().map(|entry| entry.term).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        if let Some(last) = self.recent.last() {
            return Ok(last);
        }
        let bounds = self.store.bounds(self.group).map_err(other)?;
        Ok(bounds.map_or(self.record.truncated_index, |(_, last)| last.max(self.record.truncated_index)))
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        match &self.active_offer {
            Some(active_offer) if active_offer.offer.index >= request_index => Ok(active_offer.send(to)),
            // Only the caller can export a snapshot. raft-rs retries after this error.
            _ => {
                self.wanted.borrow_mut().insert(to);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_the_term_of_the_last_evicted_entry() {
        let entries = |indexes: std::ops::Range<u64>, term| -> Vec<Entry> {
            indexes.map(|index| Entry { index, term, ..Default::default() }).collect()
        };
        let mut recent = EntryCache::default();
        let terms = |recent: &EntryCache| [1, 2, 3, 4, 5].map(|index| recent.term(index));
        recent.append(&entries(1..4, 1));
        recent.drop_through(3);
        assert_eq!(terms(&recent), [None, None, Some(1), None, None]);
        recent.append(&entries(4..6, 2));
        assert_eq!(terms(&recent), [None, None, Some(1), Some(2), Some(2)]);
        recent.drop_through(4);
        recent.append(&entries(3..5, 3));
        assert_eq!(terms(&recent), [None, None, Some(3), Some(3), None], "the entries were replaced");
    }
}
