//! The committed offsets of one group in memory, their limits, and the changes that are not stored yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use kafka_protocol::ResponseError;

use super::{
    format::{Offset, OffsetKey},
    limits::{COMMIT_METADATA_BYTES_MAX, GROUP_COMMIT_METADATA_BYTES_MAX, OFFSETS_MAX},
};

/// The estimated memory of an offset without its metadata.
pub(super) const OFFSET_BYTES: usize = 128;

/// All offsets of a group at one instant.
pub(super) type OffsetTable = Arc<BTreeMap<OffsetKey, Offset>>;

#[derive(Default)]
pub(super) struct Offsets {
    table: OffsetTable,
    metadata_bytes: usize,
    changed: BTreeSet<OffsetKey>,
}

impl Offsets {
    pub(super) fn new(stored: BTreeMap<OffsetKey, Offset>) -> Self {
        let metadata_bytes = stored.values().map(|offset| offset.metadata.len()).sum();
        Self { table: Arc::new(stored), metadata_bytes, changed: BTreeSet::new() }
    }

    pub(super) fn table(&self) -> &OffsetTable {
        &self.table
    }

    /// Returns the estimated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.table.len() * OFFSET_BYTES + self.metadata_bytes
    }

    /// Sets an offset, unless that exceeds a limit or takes [`Self::bytes`] above `bytes_max`.
    pub(super) fn commit(&mut self, key: OffsetKey, offset: Offset, bytes_max: usize) -> Result<(), ResponseError> {
        if offset.metadata.len() > COMMIT_METADATA_BYTES_MAX {
            return Err(ResponseError::OffsetMetadataTooLarge);
        }
        let old = self.table.get(&key);
        let count = self.table.len() + usize::from(old.is_none());
        let metadata_bytes = self.metadata_bytes - old.map_or(0, |old| old.metadata.len()) + offset.metadata.len();
        if count > OFFSETS_MAX || metadata_bytes > GROUP_COMMIT_METADATA_BYTES_MAX {
            return Err(ResponseError::InvalidCommitOffsetSize);
        }
        if count * OFFSET_BYTES + metadata_bytes > bytes_max {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        self.metadata_bytes = metadata_bytes;
        Arc::make_mut(&mut self.table).insert(key, offset);
        self.changed.insert(key);
        Ok(())
    }

    pub(super) fn remove(&mut self, key: OffsetKey) {
        if let Some(old) = Arc::make_mut(&mut self.table).remove(&key) {
            self.metadata_bytes -= old.metadata.len();
            self.changed.insert(key);
        }
    }

    /// Removes the offsets of the topics whose id satisfies `is_dropped`.
    pub(super) fn remove_topics(&mut self, is_dropped: impl Fn(u64) -> bool) {
        let dropped: Vec<_> = self.table.keys().copied().filter(|(topic, _)| is_dropped(*topic)).collect();
        dropped.into_iter().for_each(|key| self.remove(key));
    }

    /// Returns the newest value of each offset that changed since the last call. Deletions come first, so that the row
    /// stays within its size limit if the changes take several writes.
    pub(super) fn take_changes(&mut self) -> Vec<(OffsetKey, Option<Offset>)> {
        let changed = mem::take(&mut self.changed).into_iter();
        let mut changes: Vec<_> = changed.map(|key| (key, self.table.get(&key).cloned())).collect();
        changes.sort_by_key(|(_, offset)| offset.is_some());
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(offset: i64, metadata_bytes: usize) -> Offset {
        Offset { offset, leader_epoch: -1, metadata: "m".repeat(metadata_bytes) }
    }

    #[test]
    fn changes_hold_the_last_commit_of_each_partition() {
        let mut offsets = Offsets::new(BTreeMap::from([((2, 0), offset(1, 9)), ((3, 0), offset(1, 0))]));
        let before = Arc::clone(offsets.table());
        offsets.commit((1, 0), offset(7, 5), usize::MAX).unwrap();
        offsets.commit((1, 0), offset(4, 2), usize::MAX).unwrap();
        offsets.remove_topics(|topic| topic == 2);
        assert_eq!(offsets.take_changes(), [((2, 0), None), ((1, 0), Some(offset(4, 2)))]);
        assert_eq!(offsets.take_changes(), []);
        assert_eq!(offsets.bytes(), 2 * OFFSET_BYTES + 2);
        assert!(before.contains_key(&(2, 0)));
    }

    #[test]
    fn a_commit_beyond_a_limit_changes_nothing() {
        let mut offsets = Offsets::default();
        assert_eq!(offsets.commit((1, 0), offset(1, 4_097), usize::MAX), Err(ResponseError::OffsetMetadataTooLarge));
        assert_eq!(offsets.commit((1, 0), offset(1, 0), 0), Err(ResponseError::CoordinatorNotAvailable));
        for partition in 0..1_024 {
            offsets.commit((1, partition), offset(1, 4_096), usize::MAX).unwrap();
        }
        assert_eq!(offsets.commit((2, 0), offset(1, 1), usize::MAX), Err(ResponseError::InvalidCommitOffsetSize));
        for partition in 1_024..OFFSETS_MAX as u32 {
            offsets.commit((1, partition), offset(1, 0), usize::MAX).unwrap();
        }
        assert_eq!(offsets.commit((2, 0), offset(1, 0), usize::MAX), Err(ResponseError::InvalidCommitOffsetSize));
        assert_eq!(offsets.take_changes().len(), OFFSETS_MAX);
        // A full group on a full node still advances.
        assert_eq!(offsets.commit((1, 0), offset(2, 4_096), offsets.bytes()), Ok(()));
    }
}
