//! Checksummed access to a segment file. This is the only module that memory-maps files.
//!
//! The first access to a 64 KiB block reads it with `pread` and verifies its CRC against the segment's record. Later
//! accesses use the memory map. A CRC mismatch produces an error with the file and offset (P7, corruption is detected).
//! Reads through the map are not verified again, so later corruption goes unnoticed until a scrub or a merge rereads
//! the block.
//!
//! A remote segment is read in the same way. Its blocks are fetched on first access into an unnamed temporary file.

use std::{
    fs::File,
    io::{self, Read},
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use parquet::{
    errors::ParquetError,
    file::reader::{ChunkReader, Length},
};

use super::{
    files::failed,
    quarantine::{Quarantine, QuarantinedSegment},
};
use crate::{
    Error, Result,
    scan::{ReadKind, ReadStats, Step},
};

/// The number of bytes that one CRC covers.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// Returns a file's length and the CRCs of its blocks.
pub(super) fn block_crcs(path: &Path, file: &File) -> Result<(u64, Vec<u32>)> {
    let failed = |source| Error::File { action: "read", path: path.to_owned(), source };
    let length = file.metadata().map_err(failed)?.len();
    let mut block = vec![0; BLOCK_BYTES];
    let mut crcs = Vec::new();
    let mut offset = 0;
    while offset < length {
        let bytes = BLOCK_BYTES.min(usize::try_from(length - offset).unwrap_or(BLOCK_BYTES));
        file.read_exact_at(&mut block[..bytes], offset).map_err(failed)?;
        crcs.push(crc32fast::hash(&block[..bytes]));
        offset += bytes as u64;
    }
    Ok((length, crcs))
}

/// The minimum and maximum number of blocks per remote fetch. The minimum provides read-ahead.
const FETCHED_BLOCKS: RangeInclusive<usize> = 4..=64;

/// A source of segment files that are stored on other nodes.
pub trait RemoteFiles: Send + Sync {
    /// Returns a byte range of a segment file.
    ///
    /// # Errors
    /// [`Error::Remote`] if the node that has the file does not return the bytes.
    fn fetch(&self, keyspace: Keyspace, segment: SegmentId, offset: u64, length: usize) -> Result<Bytes>;
}

/// The Linux error number for an I/O error.
const EIO: i32 = 5;

/// A segment file's identity and location, and the quarantine that records its corruption.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) path: PathBuf,
    pub(super) shard: ShardId,
    pub(super) keyspace: Keyspace,
    pub(super) segment: SegmentId,
    pub(super) seqs: RangeInclusive<u64>,
    pub(super) quarantine: Arc<Quarantine>,
    /// The source of a remote file. If set, `path` is the directory for the temporary copy.
    pub(super) remote: Option<Arc<dyn RemoteFiles>>,
}

impl Origin {
    fn failed(&self, source: io::Error) -> Error {
        failed("read", &self.path, source)
    }

    fn damaged(&self, offset: u64, reason: String) -> QuarantinedSegment {
        let Self { path, shard, keyspace, segment, seqs, .. } = self.clone();
        QuarantinedSegment { shard, keyspace, segment, seqs, path, offset, reason }
    }

    /// Quarantines the file and returns the corruption error.
    fn corrupt(&self, offset: u64, reason: String) -> Error {
        self.quarantine.put(self.damaged(offset, reason))
    }

    /// Opens the file and checks its length against the record. For a remote file, creates the temporary copy.
    fn open(&self, record: &record::Segment) -> Result<File> {
        let blocks = record.file_bytes.div_ceil(BLOCK_BYTES as u64);
        if self.remote.is_some() {
            if blocks != record.block_crcs.len() as u64 {
                return Err(Error::row("segment", "block CRC count does not match the file size"));
            }
            let made =
                tempfile::tempfile_in(&self.path).and_then(|file| file.set_len(record.file_bytes).map(|()| file));
            return made.map_err(|source| failed("create a temporary file in", &self.path, source));
        }
        let file = File::open(&self.path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => self.corrupt(0, "the file is missing".to_owned()),
            _ => self.failed(source),
        })?;
        let length = file.metadata().map_err(|source| self.failed(source))?.len();
        if length == record.file_bytes && blocks == record.block_crcs.len() as u64 {
            return Ok(file);
        }
        Err(self.corrupt(length, format!("the file has {length} bytes, expected {}", record.file_bytes)))
    }

    /// Reads a block from disk and verifies its CRC.
    fn verify(&self, file: &File, block: &mut [u8], offset: u64, recorded: u32) -> Result<()> {
        file.read_exact_at(block, offset).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt(offset, "unexpected end of file".to_owned()),
            // An unreadable sector counts as corruption.
            _ if source.raw_os_error() == Some(EIO) => self.corrupt(offset, source.to_string()),
            _ => self.failed(source),
        })?;
        let found = crc32fast::hash(block);
        if found == recorded {
            return Ok(());
        }
        Err(self.corrupt(offset, format!("CRC mismatch: computed {found:08x}, recorded {recorded:08x}")))
    }
}

/// Reads a segment file from disk and verifies every block's CRC, even if it was verified before.
///
/// `throttle` is called before each block with its size, and may block. Returns false if it cancels the scrub.
pub(super) fn scrub(
    origin: &Origin,
    record: &record::Segment,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<bool> {
    let file = origin.open(record)?;
    let length = record.file_bytes;
    let mut block = vec![0; BLOCK_BYTES];
    for (at, recorded) in (0u64..).zip(&record.block_crcs) {
        let offset = at * BLOCK_BYTES as u64;
        let bytes = BLOCK_BYTES.min(usize::try_from(length.saturating_sub(offset)).unwrap_or(BLOCK_BYTES));
        if throttle(bytes) == Step::Cancel {
            return Ok(false);
        }
        origin.verify(&file, &mut block[..bytes], offset, *recorded)?;
    }
    Ok(true)
}

/// An open file whose blocks are verified on first access, with optional read statistics. Cheap to clone.
#[derive(Clone)]
pub(super) struct Blocks(Arc<Inner>, Option<Arc<ReadStats>>);

struct Inner {
    origin: Origin,
    file: File,
    map: Bytes,
    crcs: Vec<u32>,
    /// One bit per block, set once its CRC has been verified.
    verified: Vec<AtomicU64>,
    on_read: Option<OnRead>,
}

/// A callback that receives the path and offset of each range that a reader requests: pages, footer and indexes.
pub type OnRead = Arc<dyn Fn(&Path, u64) + Send + Sync>;

impl Blocks {
    /// Opens a file that a segment's record describes.
    pub(super) fn open(origin: Origin, record: &record::Segment, on_read: Option<OnRead>) -> Result<Self> {
        let file = origin.open(record)?;
        // SAFETY: the file is immutable once its record exists, and only this process opens the directory, because it
        // holds the directory's lock. Truncating the file externally would raise SIGBUS and end the process.
        #[allow(unsafe_code, reason = "the one place that maps a file")]
        let map = unsafe { memmap2::Mmap::map(&file) }.map_err(|source| origin.failed(source))?;
        let verified = (0..record.block_crcs.len().div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        let map = Bytes::from_owner(map);
        let inner = Inner { origin, file, map, crcs: record.block_crcs.clone(), verified, on_read };
        Ok(Self(Arc::new(inner), None))
    }

    /// Returns a handle that counts the bytes read through it in `reads`.
    pub(super) fn counting(&self, reads: Option<&Arc<ReadStats>>) -> Self {
        Self(self.0.clone(), reads.cloned())
    }

    /// Returns a byte range of the file. Every block in it has passed its CRC check at least once.
    pub(super) fn checked(&self, start: u64, length: usize) -> Result<Bytes> {
        let inner = &self.0;
        let outside = || {
            let reason = format!("read of {length} bytes is out of bounds: the file has {} bytes", inner.map.len());
            Error::from(inner.origin.damaged(start, reason))
        };
        let start = usize::try_from(start).map_err(|_| outside())?;
        let end = start.checked_add(length).filter(|end| *end <= inner.map.len()).ok_or_else(outside)?;
        let blocks = start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
        for block in blocks.clone() {
            if !self.is_verified(block) {
                match &inner.origin.remote {
                    None => self.verify(block)?,
                    Some(remote) => self.fetch(remote.as_ref(), block..blocks.end)?,
                }
            }
        }
        Ok(inner.map.slice(start..end))
    }

    fn is_verified(&self, block: usize) -> bool {
        self.0.verified[block / 64].load(Ordering::Acquire) & 1 << (block % 64) != 0
    }

    fn set_verified(&self, block: usize) {
        self.0.verified[block / 64].fetch_or(1 << (block % 64), Ordering::Release);
    }

    fn verify(&self, block: usize) -> Result<()> {
        let inner = &self.0;
        let offset = block * BLOCK_BYTES;
        let mut bytes = vec![0; BLOCK_BYTES.min(inner.map.len() - offset)];
        inner.origin.verify(&inner.file, &mut bytes, offset as u64, inner.crcs[block])?;
        self.set_verified(block);
        Ok(())
    }

    /// Fetches the first `wanted` block from the remote node, together with following blocks up to the fetch limit or
    /// the first block that is already present.
    fn fetch(&self, remote: &dyn RemoteFiles, wanted: Range<usize>) -> Result<()> {
        let Inner { origin, file, map, crcs, .. } = &*self.0;
        let first = wanted.start;
        let together = wanted.len().clamp(*FETCHED_BLOCKS.start(), *FETCHED_BLOCKS.end());
        let mut blocks = first..crcs.len().min(first + together);
        blocks.end = blocks.clone().find(|block| self.is_verified(*block)).unwrap_or(blocks.end);
        let offset = first * BLOCK_BYTES;
        let length = map.len().min(blocks.end * BLOCK_BYTES) - offset;
        let bytes = remote.fetch(origin.keyspace, origin.segment, offset as u64, length)?;
        let found = bytes.chunks(BLOCK_BYTES).map(crc32fast::hash);
        if bytes.len() != length || !found.eq(crcs[blocks.clone()].iter().copied()) {
            let came = format!("received {} corrupt bytes at offset {offset} of a remote segment", bytes.len());
            return Err(Error::Remote(came));
        }
        file.write_all_at(&bytes, offset as u64).map_err(|source| failed("write to", &origin.path, source))?;
        blocks.for_each(|block| self.set_verified(block));
        Ok(())
    }
}

impl Length for Blocks {
    fn len(&self) -> u64 {
        self.0.map.len() as u64
    }
}

impl ChunkReader for Blocks {
    type T = BlocksRead;

    fn get_read(&self, start: u64) -> parquet::errors::Result<BlocksRead> {
        Ok(BlocksRead { blocks: self.clone(), at: start })
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        if let Some(on_read) = &self.0.on_read {
            on_read(&self.0.origin.path, start);
        }
        if let Some(reads) = &self.1 {
            reads.count(ReadKind::Byte, length);
        }
        self.checked(start, length).map_err(|error| ParquetError::External(Box::new(error)))
    }
}

/// A sequential reader that starts at an offset.
pub(super) struct BlocksRead {
    blocks: Blocks,
    at: u64,
}

impl Read for BlocksRead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.blocks.len().saturating_sub(self.at);
        let bytes = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let found = self.blocks.checked(self.at, bytes).map_err(io::Error::other)?;
        buffer[..bytes].copy_from_slice(&found);
        self.at += bytes as u64;
        Ok(bytes)
    }
}
