//! Copies the snapshot of one Raft group from a replica to the repository.
//!
//! It reads each keyspace's rows first, because they list the segments. It then reads only the segment files that the
//! repository lacks.

use std::{sync::Arc, time::Duration};

use galoo_node::{Node, TokenBucket};
use galoo_proto::{
    Keyspace, NodeId,
    backup::Job,
    backup_peer::{ReadSnapshot, backup_peer_request::Request},
    record,
};
use galoo_storage::{engine::Family, key, segment::has_file};
use prost::Message;
use tokio::time::Instant;

use crate::{
    Error, Result,
    blocks::{self, Block},
    format::{KeyspaceSnapshot, ObjectRef, SegmentSnapshot, Snapshot},
    objects::Objects,
    peers,
    report::SharedReport,
    repository::PART_BYTES,
};

/// The least, the mean additional, and the greatest size of an object of rows. The last row may exceed the greatest.
const ROWS_BYTES_MIN: usize = 32 << 10;
const ROWS_BYTES_MEAN: u64 = 224 << 10;
const ROWS_BYTES_MAX: usize = 2 << 20;

/// Cuts rows into objects at boundaries that depend only on nearby rows, so a changed row changes only its own object.
#[derive(Default)]
struct RowChunker {
    rows: Vec<u8>,
    /// Whether `rows` belong to the meta column family. Those change with every write, so they get their own objects.
    is_meta: bool,
}

impl RowChunker {
    /// Adds an encoded row. Returns the preceding rows if an object ends before it.
    fn push(&mut self, row: &blocks::Row<'_>, encoded: &[u8]) -> Option<Vec<u8>> {
        // A row starts an object with a probability that is proportional to its size.
        let is_boundary = u64::from(crc32fast::hash(row.key)) * ROWS_BYTES_MEAN < (encoded.len() as u64) << 32;
        let bytes = self.rows.len();
        let is_meta = row.family == Family::Meta.number();
        let ends = is_meta != self.is_meta || bytes >= ROWS_BYTES_MAX || (is_boundary && bytes >= ROWS_BYTES_MIN);
        let ended = (ends && bytes > 0).then(|| std::mem::take(&mut self.rows));
        self.rows.extend_from_slice(encoded);
        self.is_meta = is_meta;
        ended
    }
}

/// Limits the rate at which a backup reads snapshots.
pub(crate) struct RateLimit {
    job: u64,
    /// The rate at the start. It grows when other nodes finish their copies.
    bytes_per_second: u64,
    /// The next read starts when the bucket is full again, so there is no burst.
    bucket: TokenBucket,
}

impl RateLimit {
    pub(crate) fn new(job: &Job) -> Self {
        Self { job: job.id, bytes_per_second: job.bytes_per_second.max(1), bucket: TokenBucket::full(Instant::now()) }
    }

    /// Waits until a read of `bytes` that began at `began` has had its share of time.
    async fn charge(&mut self, node: &Node, began: Instant, bytes: u64) {
        let bytes_per_second = self.bytes_per_second.max(node.backups().rate_share(self.job));
        self.bucket.take(Duration::from_micros(bytes * 1_000_000 / bytes_per_second), began);
        tokio::time::sleep_until(self.bucket.full_at()).await;
    }
}

/// The upload of an open snapshot.
pub(crate) struct Upload<'a> {
    pub(crate) node: &'a Arc<Node>,
    /// The node that has the snapshot, and its id there.
    pub(crate) source: (NodeId, u64),
    /// The group's game, or 0 for the meta group.
    pub(crate) game: u64,
    pub(crate) objects: Objects,
    pub(crate) limit: RateLimit,
    /// Counts the bytes that are read and uploaded.
    pub(crate) report: &'a SharedReport,
}

impl Upload<'_> {
    /// Copies the snapshot. Returns the object that holds its index.
    pub(crate) async fn run(mut self) -> Result<ObjectRef> {
        let mut snapshot = Snapshot::default();
        for index in 0..=u16::MAX {
            let (mut keyspace, is_last) = self.rows(index).await?;
            let mut copied = Vec::new();
            for segment in &mut keyspace.segments {
                match self.objects.segment(&segment.record) {
                    Some(parts) => segment.parts = parts,
                    None => copied.push((self.file(index, &segment.record).await?, segment)),
                }
            }

            // The rows were added before the parts of the files.
            keyspace.rows = self.objects.take_added().await?;
            for (part_count, segment) in copied.into_iter().rev() {
                segment.parts = keyspace.rows.split_off(keyspace.rows.len() - part_count);
            }
            snapshot.keyspaces.push(keyspace);
            if is_last {
                break;
            }
        }
        let index = self.objects.finish(&snapshot).await?;
        self.count(0);
        Ok(index)
    }

    fn count(&mut self, bytes_read: u64) {
        let uploaded = std::mem::take(&mut self.objects.bytes_uploaded);
        self.report.update(|report| {
            report.bytes_read += bytes_read;
            report.bytes_uploaded += uploaded;
        });
    }

    fn invalid(&self) -> Error {
        Error::Unavailable(format!("{} sent an invalid snapshot block", self.source.0))
    }

    async fn block(&mut self, cursor: Vec<u8>) -> Result<Vec<u8>> {
        let ((from, snapshot), began) = (self.source, Instant::now());
        let response = peers::call(self.node, from, Request::ReadSnapshot(ReadSnapshot { snapshot, cursor })).await;
        let block = response.map_err(|status| peers::failed(from, &status))?.block;
        self.count(block.len() as u64);
        self.limit.charge(self.node, began, block.len() as u64).await;
        Ok(block)
    }

    /// Adds the rows of a keyspace to the objects. Returns it without any objects yet, and whether it is the last.
    async fn rows(&mut self, index: u16) -> Result<(KeyspaceSnapshot, bool)> {
        let prefix = key::keyspace_range(Keyspace(0)).start.len();
        let state_key = key::state(Keyspace(0));
        let segment_keys = key::segments(Keyspace(0)).start;
        let mut keyspace = KeyspaceSnapshot::default();
        let mut chunker = RowChunker::default();
        let mut cursor = blocks::rows_cursor(index);
        let is_last = loop {
            let block = self.block(cursor).await?;
            let Block { next, mut body } = Block::decode(&block).ok_or_else(|| self.invalid())?;
            while !body.is_empty() {
                let rest = body;
                let row = blocks::take_row(&mut body).ok_or_else(|| self.invalid())?;
                if self.game != 0 && row.family == Family::Meta.number() {
                    if row.key == &state_key[prefix..] {
                        keyspace.state = Message::decode(row.value).map_err(|_| self.invalid())?;
                    } else if row.key.starts_with(&segment_keys[prefix..]) {
                        let record = record::Segment::decode(row.value).map_err(|_| self.invalid())?;
                        let segment = Some(SegmentSnapshot { record, parts: Vec::new() });
                        keyspace.segments.extend(segment.filter(|segment| has_file(&segment.record)));
                    }
                }
                if let Some(rows) = chunker.push(&row, &rest[..rest.len() - body.len()]) {
                    self.objects.add(rows).await?;
                }
            }
            if next.is_empty() || blocks::keyspace_of(next) != index {
                break next.is_empty();
            }
            cursor = next.to_vec();
        };
        if !chunker.rows.is_empty() {
            self.objects.add(chunker.rows).await?;
        }
        Ok((keyspace, is_last))
    }

    /// Adds a segment's file to the objects, and returns the number of its parts. The replica checks it against the
    /// CRCs in the record.
    async fn file(&mut self, index: u16, record: &record::Segment) -> Result<usize> {
        let mut parts = 0;
        let mut part = Vec::new();
        let mut offset = 0;
        while offset < record.file_bytes {
            let block = self.block(blocks::file_cursor(index, record.id, offset)).await?;
            let bytes = Block::decode(&block).and_then(Block::file_bytes).ok_or_else(|| self.invalid())?;
            if part.is_empty() {
                part.reserve_exact(PART_BYTES.min(record.file_bytes - offset) as usize);
            }
            part.extend_from_slice(bytes);
            offset += bytes.len() as u64;
            if bytes.is_empty() || part.len() as u64 > PART_BYTES || offset > record.file_bytes {
                return Err(self.invalid());
            }
            if part.len() as u64 == PART_BYTES || offset == record.file_bytes {
                self.objects.add(std::mem::take(&mut part)).await?;
                parts += 1;
            }
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn objects(keys: impl Iterator<Item = u64>) -> HashSet<Vec<u8>> {
        let mut chunker = RowChunker::default();
        let push = |key: u64| {
            let key = key.to_be_bytes();
            chunker.push(&blocks::Row { family: 1, key: &key, value: &[] }, &key.repeat(32))
        };
        keys.filter_map(push).collect()
    }

    #[test]
    fn removing_a_row_changes_few_objects() {
        let all = objects(0..40_000);
        let fewer = objects((0..40_000).filter(|key| *key != 7));
        assert!((20..80).contains(&all.len()), "{} objects for 10 MB", all.len());
        assert!((1..=2).contains(&fewer.difference(&all).count()));
    }
}
