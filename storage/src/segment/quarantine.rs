//! Files that were found damaged: they are not read again, whoever found it and whatever was checked before.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
};

use galoo_proto::{Keyspace, SegmentId, ShardId};

use crate::Error;

/// The damaged segments of a node.
#[derive(Debug, Default)]
pub(super) struct Quarantine(Mutex<BTreeMap<(Keyspace, SegmentId), QuarantinedSegment>>);

/// A segment that is not read any more, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "corrupt segment at offset {offset} of {path}: {reason}; it holds events #{first} to #{last} of {shard}",
    path = path.display(),
    first = seqs.start(),
    last = seqs.end(),
)]
pub struct QuarantinedSegment {
    /// The shard that it belongs to.
    pub shard: ShardId,
    /// The keyspace that holds the shard.
    pub keyspace: Keyspace,
    /// The segment.
    pub segment: SegmentId,
    /// Events that cannot be read here.
    pub seqs: RangeInclusive<u64>,
    /// The file.
    pub path: PathBuf,
    /// The first byte of the block that is not what was written.
    pub offset: u64,
    /// What is wrong.
    pub reason: String,
}

impl From<QuarantinedSegment> for Error {
    fn from(damaged: QuarantinedSegment) -> Self {
        Self::CorruptSegment(Box::new(damaged))
    }
}

impl Quarantine {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Keyspace, SegmentId), QuarantinedSegment>> {
        self.0.lock().expect("quarantine lock is poisoned")
    }

    /// Takes a segment in and returns the error that says why; of one that is in already the first.
    pub(super) fn put(&self, damaged: QuarantinedSegment) -> Error {
        self.lock().entry((damaged.keyspace, damaged.segment)).or_insert(damaged).clone().into()
    }

    /// Why a segment is not read, if it is not.
    pub(super) fn error(&self, keyspace: Keyspace, segment: SegmentId) -> Option<Error> {
        self.lock().get(&(keyspace, segment)).cloned().map(Error::from)
    }

    /// All that are in.
    pub(super) fn all(&self) -> Vec<QuarantinedSegment> {
        self.lock().values().cloned().collect()
    }

    /// Lets go of the segments that are not `kept`: their files are gone.
    pub(super) fn retain(&self, kept: impl Fn(Keyspace, SegmentId) -> bool) {
        self.lock().retain(|(keyspace, segment), _| kept(*keyspace, *segment));
    }
}
