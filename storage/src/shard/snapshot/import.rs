//! Imports snapshot blocks into an empty keyspace. Each block is verified before any of it is written.

use std::{
    fs::{self, File},
    io::Write,
    path::PathBuf,
    sync::Arc,
};

use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use prost::Message;

use super::{Cursor, FILE, ROWS, VERSION, corrupt, take, take_text, take_u64};
use crate::{
    Error, Result,
    engine::{Direction, Engine, Family, WriteBatch},
    key,
    segment::{BLOCK_BYTES, SegmentFiles, failed, has_file, sync_dirs},
    shard,
    view::read_segments,
};

/// An import in progress. It fills one keyspace, and the following keyspaces if the group has co-located shards.
pub struct Import {
    engine: Arc<dyn Engine>,
    first: Keyspace,
    /// The offset from `first` of the keyspace that is being filled.
    keyspace_index: u16,
    /// The number of co-located shards that the primary shard's rows have listed so far.
    colocated_shards: u16,
    files: Option<Arc<SegmentFiles>>,
    /// The cursor of the next block, or `None` after the last block.
    next: Option<Vec<u8>>,
    file: Option<PartialFile>,
    segments: Vec<record::Segment>,
}

/// A partially received segment file.
struct PartialFile {
    record: record::Segment,
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Import {
    /// Starts an import into `keyspace`. If `files` is `None`, the import accepts only rows.
    ///
    /// # Errors
    /// Fails if the keyspace is not empty.
    pub fn new(engine: Arc<dyn Engine>, keyspace: Keyspace, files: Option<Arc<SegmentFiles>>) -> Result<Self> {
        let new = Self {
            engine,
            first: keyspace,
            keyspace_index: 0,
            colocated_shards: 0,
            files,
            next: Some(Vec::new()),
            file: None,
            segments: Vec::new(),
        };
        new.expect_fresh()?;
        Ok(new)
    }

    /// The keyspace that is being filled.
    fn keyspace(&self) -> Keyspace {
        Keyspace(self.first.0 + u64::from(self.keyspace_index))
    }

    fn expect_fresh(&self) -> Result<()> {
        let keyspace = self.keyspace();
        let range = key::keyspace_range(self.keyspace());
        for family in Family::ALL {
            if self.engine.rows(family, &range.start..&range.end, Direction::Forward)?.next()?.is_some() {
                return Err(Error::row("snapshot target", format!("{keyspace} already has {} rows", family.name())));
            }
        }
        Ok(())
    }

    /// Returns the cursor of the next block to request, or `None` if all blocks have been received.
    pub fn cursor(&self) -> Option<&[u8]> {
        self.next.as_deref()
    }

    /// Returns the keyspace that is being filled, and the segments whose files it has received so far.
    pub fn received(&self) -> (Keyspace, &[record::Segment]) {
        (self.keyspace(), &self.segments)
    }

    /// Imports the next block. After an error, the block is discarded and may be fetched again.
    ///
    /// # Errors
    /// Fails if the block is corrupt, has a newer format or is out of order, or if a disk write fails.
    pub fn take(&mut self, block: &[u8]) -> Result<()> {
        let (mut body, crc) = block.split_last_chunk::<4>().ok_or_else(|| corrupt("too short"))?;
        let found = crc32fast::hash(body);
        let recorded = u32::from_le_bytes(*crc);
        if found != recorded {
            return Err(corrupt(format!("CRC mismatch: computed {found:08x}, recorded {recorded:08x}")));
        }
        let header = take(&mut body, 2)?;
        if header[0] > VERSION {
            return Err(Error::NewerFormat { subject: "snapshot", found: header[0].into(), supported: VERSION.into() });
        }
        let cursor = take_text(&mut body)?;
        let next = take_text(&mut body)?.to_vec();
        if self.next.as_deref() != Some(cursor) {
            return Err(corrupt("received out of order"));
        }
        // The previous shard is complete, and this block starts the next one.
        if Cursor::decode(cursor).is_some_and(|cursor| cursor.keyspace_index > self.keyspace_index) {
            self.expect_files()?;
            self.keyspace_index += 1;
            self.expect_fresh()?;
        }
        match header[1] {
            ROWS => self.rows(body)?,
            FILE => self.piece(body)?,
            kind => return Err(corrupt(format!("unknown block kind {kind}"))),
        }
        self.next = Some(next).filter(|next| !next.is_empty());
        Ok(())
    }

    fn rows(&mut self, mut body: &[u8]) -> Result<()> {
        if self.file.is_some() {
            return Err(corrupt("received rows before the end of a file"));
        }
        let prefix = key::keyspace_range(self.keyspace()).start;
        let mut batch = WriteBatch::default();
        while !body.is_empty() {
            let byte = take(&mut body, 1)?[0];
            let family = Family::numbered(byte).ok_or_else(|| corrupt(format!("unknown column family {byte}")))?;
            let key = [prefix.as_slice(), take_text(&mut body)?].concat();
            let mut value = take_text(&mut body)?.to_vec();
            if self.files.is_some() && family == Family::Meta && key.get(8) == Some(&key::COLOCATED) {
                self.colocated_shards += 1;
                let colocated_shard = record::Fellow::decode(value.as_slice()).map_err(corrupt)?;
                let keyspace = self.first.0 + u64::from(self.colocated_shards);
                value = record::Fellow { keyspace, ..colocated_shard }.encode_to_vec();
            }
            batch.put(family, key, value);
        }
        self.engine.write(batch)
    }

    fn piece(&mut self, mut body: &[u8]) -> Result<()> {
        let files = self.files.clone().ok_or_else(|| corrupt("unexpected file in a rows-only snapshot"))?;
        let record = take_text(&mut body)?;
        let offset = take_u64(&mut body)?;
        let mut filling = match self.file.take() {
            Some(filling) => filling,
            None => {
                let record = record::Segment::decode(record).map_err(corrupt)?;
                let path = files.path(self.keyspace(), SegmentId(record.id));
                let dir = path.parent().unwrap_or(&path);
                fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
                let file = File::create(&path).map_err(|source| failed("create", &path, source))?;
                PartialFile { record, path, file, bytes: 0 }
            }
        };
        if let Err(reason) = filling.fits(offset, body) {
            // The bytes written so far are valid, so the same piece can be fetched again.
            self.file = Some(filling).filter(|filling| filling.bytes > 0);
            return Err(corrupt(reason));
        }
        let written = filling.file.write_all(body);
        written.map_err(|source| failed("write", &filling.path, source))?;
        filling.bytes += body.len() as u64;
        if filling.bytes < filling.record.file_bytes {
            self.file = Some(filling);
            return Ok(());
        }
        filling.file.sync_all().map_err(|source| failed("sync", &filling.path, source))?;
        sync_dirs(&filling.path)?;
        self.segments.push(filling.record);
        Ok(())
    }

    /// Checks that the current keyspace's segment records match the received files.
    fn expect_files(&mut self) -> Result<()> {
        if self.files.is_none() {
            return Ok(());
        }
        let mut named = read_segments(self.engine.as_ref(), self.keyspace())?;
        named.retain(has_file);
        let mut here = std::mem::take(&mut self.segments);
        named.sort_by_key(|segment| segment.id);
        here.sort_by_key(|segment| segment.id);
        if named != here {
            return Err(corrupt(format!("rows reference {} segments, received {} files", named.len(), here.len())));
        }
        Ok(())
    }

    /// Makes the import durable. The caller may reference the keyspace afterwards.
    ///
    /// # Errors
    /// Fails if blocks are missing, or if the segment records do not match the received files.
    pub fn finish(mut self) -> Result<()> {
        if self.next.is_some() || self.keyspace_index < self.colocated_shards {
            return Err(corrupt("the snapshot is incomplete"));
        }
        self.expect_files()?;
        self.engine.flush()
    }

    /// Makes the import durable, and checks that it holds shard `expected` at applied index `applied`.
    pub fn finish_shard(self, expected: ShardId, applied: u64) -> Result<()> {
        let engine = self.engine.clone();
        let keyspace = self.first;
        self.finish()?;
        let state = engine.get_persisted(Family::Meta, &key::state(keyspace))?;
        let found = shard::decode_state(state.as_deref())?.unwrap_or_default();
        if found.shard != expected.0 || found.applied != applied {
            let found_shard = ShardId(found.shard);
            let found = found.applied;
            return Err(corrupt(format!("got {found_shard} at index {found}, expected {expected} at {applied}")));
        }
        Ok(())
    }
}

impl PartialFile {
    /// Checks that `bytes` continue the file and match the record's CRCs.
    fn fits(&self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let end = offset.saturating_add(bytes.len() as u64);
        let is_aligned = end == self.record.file_bytes || bytes.len().is_multiple_of(BLOCK_BYTES);
        if offset != self.bytes || end > self.record.file_bytes || !is_aligned || bytes.is_empty() {
            return Err(format!(
                "invalid range {offset}..{end} of a {}-byte file: expected whole blocks from offset {}",
                self.record.file_bytes, self.bytes
            ));
        }
        let first = usize::try_from(offset).unwrap_or(usize::MAX) / BLOCK_BYTES;
        for (position, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            let recorded = self.record.block_crcs.get(first + position).copied();
            if recorded != Some(crc32fast::hash(block)) {
                return Err(format!("CRC mismatch in block {} of {}", first + position, self.path.display()));
            }
        }
        Ok(())
    }
}
