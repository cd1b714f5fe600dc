//! Maintains the [property indexes](crate::segment::PropertyIndexes) of segments: decides which one to build next, and
//! builds it.
//!
//! A new segment is indexed before it is committed ([`index_new_segment`]), so lookups do not slow down after a merge.
//! [`choose`] finds the rest: segments that are older than the index or came with a snapshot, and lost files.

use std::sync::Arc;

use galoo_proto::{SegmentId, ShardId, record};

use crate::{
    Result,
    scan::Step,
    segment::{IndexTarget, SegmentFiles, has_file},
    view::{Source, View},
};

/// The work of building one index of one segment.
#[derive(Clone, Debug)]
pub struct IndexTask {
    /// The segment's record.
    pub segment: Arc<record::Segment>,
    /// The property's name.
    pub property: String,
    /// Whether the index gets a copy of the events, and not only their keys.
    pub has_copy: bool,
}

impl IndexTask {
    /// Builds the index. `view` must have the segment, and is released at once. Returns false if the task has become
    /// obsolete.
    ///
    /// # Errors
    /// [`crate::Error::Cancelled`] if `throttle` cancels, or if the segment is removed meanwhile.
    pub fn run(&self, view: View, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool> {
        let indexes = view.files().property_indexes().clone();
        let segment: &record::Segment = &self.segment;
        let target = IndexTarget { keyspace: view.keyspace(), segment, property: &self.property };
        indexes.build(target, self.has_copy, move || view.file(segment), throttle)
    }
}

/// Builds an index of a segment whose file has been written but not yet committed.
///
/// # Errors
/// [`crate::Error::Cancelled`] if `throttle` cancels.
pub fn index_new_segment(
    files: &SegmentFiles,
    shard: ShardId,
    target: IndexTarget<'_>,
    has_copy: bool,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<()> {
    if has_file(target.segment) {
        let open = || files.open_uncached(shard, target.keyspace, target.segment);
        files.property_indexes().build(target, has_copy, open, throttle)?;
    }
    Ok(())
}

/// Returns the view's segments that have events, in sequence order.
pub fn indexable_segments(view: &View) -> Result<Vec<Arc<record::Segment>>> {
    let segments = view.sources()?.iter().filter_map(|source| match source {
        Source::Segment(segment) if has_file(segment) => Some(segment.clone()),
        _ => None,
    });
    Ok(segments.collect())
}

/// Deletes the files of a shard's dropped indexes, and returns its next build: a missing index, else a missing copy.
/// The newest segment comes first.
///
/// `copy_bytes_max` is the limit on the size of all the node's copies. A copy is built only while a fifth of the limit
/// stays free, so that none is built to be evicted. A cold segment gets none.
pub fn choose(view: &View, copy_bytes_max: u64) -> Result<Option<IndexTask>> {
    let files = view.files();
    let indexes = files.property_indexes();
    let keyspace = view.keyspace();
    let indexed = view.declared()?.indexed;
    indexes.retain(keyspace, &indexed)?;
    if indexed.is_empty() {
        return Ok(None);
    }

    let quarantined = files.quarantined();
    let free_bytes = (copy_bytes_max / 5 * 4).saturating_sub(indexes.copy_bytes());
    let mut missing_copy = None;
    for segment in indexable_segments(view)?.iter().rev() {
        // A corrupt segment awaits repair, and must not hold back the others.
        let id = SegmentId(segment.id);
        if quarantined.iter().any(|corrupt| corrupt.keyspace == keyspace && corrupt.segment == id) {
            continue;
        }
        // The size before compression bounds the copy's size.
        let has_copy = segment.event_bytes < free_bytes && !files.is_cold(keyspace, id);
        for property in &indexed {
            let task = || Some(IndexTask { segment: segment.clone(), property: property.clone(), has_copy });
            match indexes.files(IndexTarget { keyspace, segment, property }) {
                None => return Ok(task()),
                Some(built) if has_copy && built.copy_bytes.is_none() => missing_copy = missing_copy.or_else(task),
                Some(_) => {}
            }
        }
    }
    Ok(missing_copy)
}
