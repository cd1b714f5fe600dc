//! Reads a group's snapshot as blocks for [`galoo_storage::snapshot::Import`], and the meta group's as records.

use std::collections::BTreeMap;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use galoo_cluster::META_GROUP;
use galoo_proto::record;

use super::{REQUESTS_MAX, Repository};
use crate::{
    Error, Result, blocks,
    format::{self, Manifest, ObjectRef, Snapshot},
};

/// The tag of a record's key in the keyspace of [`galoo_cluster::machine::MetaMachine`].
const META_RECORD: u8 = 2;

/// The bytes of a segment file per object. It is a multiple of the size of a snapshot's file blocks.
pub(crate) const PART_BYTES: u64 = 4 << 20;

/// The source of one block.
struct BlockPlan {
    cursor: Vec<u8>,
    /// `None` for a keyspace without rows.
    object: Option<ObjectRef>,
    /// For a part of a file, its offset and, at offset 0, its record.
    file: Option<(u64, record::Segment)>,
}

fn plan(snapshot: &Snapshot) -> Vec<BlockPlan> {
    let mut plans = Vec::new();
    for (keyspace, index) in snapshot.keyspaces.iter().zip(0..=u16::MAX) {
        for segment in &keyspace.segments {
            for (part, offset) in segment.parts.iter().zip((0..).map(|number| number * PART_BYTES)) {
                let cursor = blocks::file_cursor(index, segment.record.id, offset);
                let record = if offset == 0 { segment.record.clone() } else { record::Segment::default() };
                plans.push(BlockPlan { cursor, object: Some(part.clone()), file: Some((offset, record)) });
            }
        }
        // An import compares only the cursors of adjacent blocks, so all blocks of rows can have the same one.
        let objects = keyspace.rows.iter().cloned().map(Some).chain(keyspace.rows.is_empty().then_some(None));
        plans.extend(objects.map(|object| BlockPlan { cursor: blocks::rows_cursor(index), object, file: None }));
    }
    if let Some(first) = plans.first_mut() {
        first.cursor.clear();
    }
    plans
}

impl Repository {
    /// Returns the blocks of a snapshot, in the order in which [`galoo_storage::snapshot::Import::take`] accepts them.
    pub fn blocks(&self, snapshot: &Snapshot) -> BoxStream<'static, Result<Vec<u8>>> {
        let plans = plan(snapshot);
        let repository = self.clone();
        let nexts: Vec<_> = plans.iter().skip(1).map(|plan| plan.cursor.clone()).chain([Vec::new()]).collect();
        let read = move |(BlockPlan { cursor, object, file }, next): (BlockPlan, Vec<u8>)| {
            let repository = repository.clone();
            async move {
                let content = match &object {
                    Some(object) => repository.object(object).await?,
                    None => Vec::new(),
                };
                Ok(match file {
                    Some((offset, record)) => blocks::file_block(&cursor, &next, &record, offset, &content),
                    None => blocks::rows_block(&cursor, &next, &content),
                })
            }
        };
        // As tasks, the reads go on while the caller imports a block.
        let reads = stream::iter(plans.into_iter().zip(nexts)).map(move |block| tokio::spawn(read(block)));
        reads.buffered(REQUESTS_MAX).map(|joined| joined?).boxed()
    }

    /// Returns the records in the snapshot of the meta group, for [`galoo_cluster::meta::MetaState::load`]. The entries
    /// of the meta group in [`Self::log`] follow them.
    pub async fn meta_records(&self, manifest: &Manifest) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let group = manifest.groups.iter().find(|group| group.id == META_GROUP);
        let group = group.ok_or_else(|| Error::corrupt(&format::manifest_name(manifest.id), "it has no meta group"))?;
        let mut records = BTreeMap::new();
        for object in self.snapshot(group).await?.keyspaces.into_iter().flat_map(|keyspace| keyspace.rows) {
            let content = self.object(&object).await?;
            let mut rows = content.as_slice();
            while !rows.is_empty() {
                let row = blocks::take_row(&mut rows).ok_or_else(|| Error::corrupt(&object.name(), "truncated row"))?;
                if let Some(key) = row.key.strip_prefix(&[META_RECORD]) {
                    records.insert(key.to_vec(), row.value.to_vec());
                }
            }
        }
        Ok(records)
    }
}
