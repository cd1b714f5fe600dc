//! Tracks corrupt segment files. A quarantined file is not opened again, even if it passed earlier checks. The
//! quarantine is held in memory, so after a restart the corruption must be detected again.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
};

use galoo_proto::{Keyspace, SegmentId, ShardId};

use crate::Error;

/// A node's corrupt segments.
#[derive(Debug, Default)]
pub(super) struct Quarantine(Mutex<BTreeMap<(Keyspace, SegmentId), QuarantinedSegment>>);

/// A corrupt segment and the reason for its quarantine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "corrupt segment at offset {offset} of {path}: {reason}; it holds events #{first} to #{last} of {shard}",
    path = path.display(),
    first = seqs.start(),
    last = seqs.end(),
)]
pub struct QuarantinedSegment {
    /// The shard that the segment belongs to.
    pub shard: ShardId,
    /// The keyspace that holds the shard.
    pub keyspace: Keyspace,
    /// The segment.
    pub segment: SegmentId,
    /// The sequence numbers of the events that this replica cannot read.
    pub seqs: RangeInclusive<u64>,
    /// The file.
    pub path: PathBuf,
    /// The byte offset of the corrupt block.
    pub offset: u64,
    /// A description of the corruption.
    pub reason: String,
}

impl From<QuarantinedSegment> for Error {
    fn from(quarantined: QuarantinedSegment) -> Self {
        Self::CorruptSegment(Box::new(quarantined))
    }
}

impl Quarantine {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Keyspace, SegmentId), QuarantinedSegment>> {
        self.0.lock().expect("quarantine lock is poisoned")
    }

    /// Quarantines a segment and returns its error. If it is already quarantined, returns the original error.
    pub(super) fn put(&self, quarantined: QuarantinedSegment) -> Error {
        self.lock().entry((quarantined.keyspace, quarantined.segment)).or_insert(quarantined).clone().into()
    }

    /// Returns a segment's error if it is quarantined.
    pub(super) fn error(&self, keyspace: Keyspace, segment: SegmentId) -> Option<Error> {
        self.lock().get(&(keyspace, segment)).cloned().map(Error::from)
    }

    /// Returns all quarantined segments.
    pub(super) fn all(&self) -> Vec<QuarantinedSegment> {
        self.lock().values().cloned().collect()
    }

    /// Removes the segments that `keep` rejects, after their files have been deleted.
    pub(super) fn retain(&self, keep: impl Fn(Keyspace, SegmentId) -> bool) {
        self.lock().retain(|(keyspace, segment), _| keep(*keyspace, *segment));
    }
}
