//! Looks up values in the index of a segment.

use std::{fs::File, os::unix::fs::FileExt, path::PathBuf};

use bytes::Buf;

use super::{
    BLOCK_BYTES, IndexFiles, IndexTarget, PropertyIndexes, keys,
    set::{COPY, KEYS},
};
use crate::{
    Error, Result,
    chunk::EventRow,
    row_file::block::Block,
    scan::{
        ReadKind, ReadStats, Scalar,
        lookup::{key_in, keys_of},
    },
    segment::failed,
};

/// A lookup may read this many bytes of events from the copy of any segment.
const LOOKUP_BYTES_MIN: u64 = 4 << 20;
/// Beyond that, it may read the size of the segment's events divided by this. More events are read faster by column,
/// and would take too much memory.
const SHARE_DIVISOR: u64 = 16;

/// An open file of an index.
pub(super) struct Input<'r> {
    path: PathBuf,
    file: File,
    bytes: u64,
    reads: Option<&'r ReadStats>,
}

impl<'r> Input<'r> {
    fn open(path: PathBuf, bytes: u64, reads: Option<&'r ReadStats>) -> Result<Self> {
        let file = File::open(&path).map_err(|source| failed("open", &path, source))?;
        Ok(Self { path, file, bytes, reads })
    }

    /// Returns a range of the file. The range may come from corrupt bytes, so it is checked before memory is allocated.
    pub(super) fn read(&self, offset: u64, length: u32) -> Result<Vec<u8>> {
        if offset + u64::from(length) > self.bytes {
            return Err(self.corrupt(offset, "a part exceeds the file"));
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(|source| failed("read", &self.path, source))?;
        if let Some(reads) = self.reads {
            reads.count(ReadKind::Byte, bytes.len());
        }
        Ok(bytes)
    }

    pub(super) fn corrupt(&self, offset: u64, reason: &str) -> Error {
        Error::CorruptFile { subject: "property index", path: self.path.clone(), offset, reason: reason.to_owned() }
    }
}

/// The stored events of a segment that have one of the requested keys, including hidden ones.
#[derive(Default)]
pub(crate) struct Candidates {
    /// Each block that was read, with the indexes of those events in it.
    blocks: Vec<(Block, Vec<usize>)>,
}

impl Candidates {
    /// Returns the events in no particular order.
    pub(crate) fn events(&self) -> Vec<EventRow<'_>> {
        let mut events = Vec::new();
        for (block, indexes) in &self.blocks {
            events.extend(indexes.iter().map(|index| block.event(*index).expect("the lookup has decoded the event")));
        }
        events
    }
}

impl PropertyIndexes {
    /// Returns the events whose property may equal one of `values`.
    ///
    /// Returns `None` if the caller must scan the segment: it has no usable index, or it has such events and they are
    /// too many or have no copy.
    pub(crate) fn find(
        &self,
        target: IndexTarget<'_>,
        values: &[Scalar],
        reads: Option<&ReadStats>,
    ) -> Option<Candidates> {
        let files = self.files(target)?;
        self.read(target, files, &keys_of(values), reads).unwrap_or_else(|failure| {
            self.report(target.id(), files, &failure);
            None
        })
    }

    fn read(
        &self,
        target: IndexTarget<'_>,
        files: IndexFiles,
        keys: &[u64],
        reads: Option<&ReadStats>,
    ) -> Result<Option<Candidates>> {
        let id = target.id();
        let checksums = target.checksums();
        let entries = keys::find(&Input::open(self.path(id, KEYS), files.keys_bytes, reads)?, &checksums, keys)?;
        if entries.is_empty() {
            return Ok(Some(Candidates::default()));
        }

        // Even a single event costs a block.
        let cost: u64 = entries.iter().map(|entry| u64::from(entry.bytes).max(BLOCK_BYTES as u64)).sum();
        let is_cheap = cost <= LOOKUP_BYTES_MIN.max(target.segment.event_bytes / SHARE_DIVISOR);
        let Some(copy_bytes) = files.copy_bytes.filter(|_| is_cheap) else { return Ok(None) };
        let copy = Input::open(self.path(id, COPY), copy_bytes, reads)?;
        let mut offsets: Vec<u64> = entries.iter().map(|entry| u64::from(entry.offset)).collect();
        offsets.sort_unstable();
        offsets.dedup();

        let mut found = Candidates::default();
        let mut found_bytes = 0;
        for offset in offsets {
            let header = copy.read(offset, 8)?;
            let (mut length, crc) = header.split_at(4);
            let encoded = copy.read(offset + 8, length.get_u32())?;
            if crc != checksums.of(offset, &encoded).as_slice() {
                return Err(copy.corrupt(offset, "checksum mismatch"));
            }
            let mut block = Block::default();
            block.decode(&encoded, None).ok_or_else(|| copy.corrupt(offset, "malformed block"))?;

            // Keys with few events share a block.
            let mut indexes = Vec::new();
            for index in 0..block.len() {
                let event = block.event(index).ok_or_else(|| copy.corrupt(offset, "malformed event"))?;
                if key_in(event.properties, target.property)?.is_some_and(|key| keys.binary_search(&key).is_ok()) {
                    found_bytes += event.bytes() as u64;
                    indexes.push(index);
                }
            }
            found.blocks.push((block, indexes));
        }

        // The two files are replaced one after the other, so they could stem from different builds.
        if found_bytes != entries.iter().map(|entry| u64::from(entry.bytes)).sum::<u64>() {
            return Err(copy.corrupt(0, "the copy does not match the keys"));
        }
        Ok(Some(found))
    }
}
