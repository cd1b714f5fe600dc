//! Imports snapshot blocks into an empty keyspace. Each block is verified before any of it is written.
//!
//! Rows arrive in key order. Except for the metadata, they are collected and then [ingested](Engine::ingest) together.

use std::{
    fs::{self, File},
    io::Write,
    panic::resume_unwind,
    path::PathBuf,
    sync::Arc,
};

use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use prost::Message;

use super::{Cursor, FILE, ROWS, VERSION, corrupt, take, take_text, take_u64};
use crate::{
    Error, Result,
    engine::{Direction, Engine, Family, Rows, WriteBatch},
    key,
    segment::{BLOCK_BYTES, SegmentFiles, failed, has_file, sync_dirs},
    shard,
    view::read_segments,
};

/// The size in bytes at which the collected rows are written.
const PENDING_BYTES_MAX: usize = 2 * RUN_BYTES_MAX;
/// The size in bytes at which a run of rows ends. Each run becomes a file of the engine.
const RUN_BYTES_MAX: usize = 16 << 20;
/// A smaller run is written as a batch, because an ingestion syncs several files.
const INGESTED_BYTES_MIN: usize = 512 << 10;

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
    /// The current keyspace's rows that have not been written yet, as runs of one family, encoded as in a block.
    pending: Vec<(Family, Vec<u8>)>,
}

/// Decodes the rows of a block.
struct BlockRows<'b> {
    rest: &'b [u8],
    /// The last row's key, which starts with the keyspace.
    key: Vec<u8>,
    prefix_bytes: usize,
}

impl<'b> BlockRows<'b> {
    fn new(keyspace: Keyspace, rows: &'b [u8]) -> Self {
        let prefix = key::keyspace_range(keyspace).start;
        Self { rest: rows, prefix_bytes: prefix.len(), key: prefix }
    }

    /// Returns the next row's family and value, and sets the key.
    fn advance(&mut self) -> Result<Option<(Family, &'b [u8])>> {
        let Some(&byte) = self.rest.split_off_first() else { return Ok(None) };
        let family = Family::numbered(byte).ok_or_else(|| corrupt(format!("unknown column family {byte}")))?;
        self.key.truncate(self.prefix_bytes);
        self.key.extend_from_slice(take_text(&mut self.rest)?);
        Ok(Some((family, take_text(&mut self.rest)?)))
    }
}

impl Rows for BlockRows<'_> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        Ok(self.advance()?.map(|(_, value)| (self.key.as_slice(), value)))
    }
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
            pending: Vec::new(),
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
            self.write_pending()?;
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

    fn rows(&mut self, body: &[u8]) -> Result<()> {
        if self.file.is_some() {
            return Err(corrupt("received rows before the end of a file"));
        }
        if self.pending.iter().map(|(_, run)| run.len()).sum::<usize>() >= PENDING_BYTES_MAX {
            self.write_pending()?;
        }

        let mut metadata = WriteBatch::default();
        let mut others = Vec::new();
        let mut rows = BlockRows::new(self.keyspace(), body);
        let mut start = rows.rest;
        while let Some((family, value)) = rows.advance()? {
            let encoded = &start[..start.len() - rows.rest.len()];
            start = rows.rest;
            if family != Family::Meta {
                others.push((family, encoded));
                continue;
            }
            let mut value = value.to_vec();
            if self.files.is_some() && rows.key.get(8) == Some(&key::COLOCATED) {
                self.colocated_shards += 1;
                let colocated_shard = record::Fellow::decode(value.as_slice()).map_err(corrupt)?;
                let keyspace = self.first.0 + u64::from(self.colocated_shards);
                value = record::Fellow { keyspace, ..colocated_shard }.encode_to_vec();
            }
            metadata.put(family, rows.key.clone(), value);
        }
        self.engine.write(metadata)?;

        // Nothing can fail from here on, so a block that is fetched again adds no row twice.
        for (family, encoded) in others {
            match self.pending.last_mut() {
                Some((last, run)) if *last == family && run.len() < RUN_BYTES_MAX => run.extend_from_slice(encoded),
                _ => self.pending.push((family, encoded.to_vec())),
            }
        }
        Ok(())
    }

    /// Writes the pending runs, each large one on a thread of its own. After a failure, all are written again.
    fn write_pending(&mut self) -> Result<()> {
        let keyspace = self.keyspace();
        let engine = self.engine.as_ref();
        std::thread::scope(|scope| {
            let mut ingestions = Vec::new();
            for (family, run) in &self.pending {
                let mut rows = BlockRows::new(keyspace, run);
                if run.len() >= INGESTED_BYTES_MIN {
                    ingestions.push(scope.spawn(move || engine.ingest(*family, keyspace, &mut rows)));
                } else {
                    engine.write(WriteBatch::of_rows(*family, &mut rows)?)?;
                }
            }
            ingestions
                .into_iter()
                .try_for_each(|ingestion| ingestion.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })?;
        self.pending.clear();
        Ok(())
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
        self.write_pending()?;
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
