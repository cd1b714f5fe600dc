//! Checksummed access to a segment file.
//!
//! Every read copies bytes out of the file with `pread` and verifies that copy, so a reader never sees corrupt bytes,
//! however long the file has been open (P7, corruption is detected). The file is not memory-mapped: mapped bytes can
//! change after their check, and a truncated file or an I/O error would raise SIGBUS instead of returning an error.
//!
//! The segment's record has one CRC per 64 KiB block, but most Parquet pages are much smaller. The first access to a
//! block therefore verifies all of it and computes a CRC for each of its 4 KiB slices. Later reads cover only the
//! slices that they need.
//!
//! A remote segment is read in the same way. Its blocks are fetched on first access into an unnamed temporary file.
//! A cold segment is read from its object ([`super::cold`]).

use std::{
    fs::File,
    io::{self, Read},
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use memmap2::MmapOptions;
use parquet::{
    errors::ParquetError,
    file::reader::{ChunkReader, Length},
};

use super::{
    cold::{ColdFile, ColdTier, Object, marker},
    files::failed,
    quarantine::{Quarantine, QuarantinedSegment},
};
use crate::{
    Error, Result,
    scan::{ReadKind, ReadStats, Step},
};

/// The number of bytes that one CRC of a segment's record covers.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// The number of bytes that one in-memory CRC covers. Reads are rounded out to this size.
const SLICE_BYTES: usize = 4 << 10;
const BLOCK_SLICES: usize = BLOCK_BYTES / SLICE_BYTES;
/// A read of at least this many bytes gets an anonymous memory map as its buffer. No memory limit counts read buffers,
/// so a large one must return to the operating system when it is dropped, instead of staying in the allocator's cache.
const MAPPED_BYTES_MIN: usize = 1 << 20;

/// The CRCs of the slices of one block.
type SliceCrcs = [u32; BLOCK_SLICES];

fn slice_crcs(block: &[u8]) -> SliceCrcs {
    let mut crcs = [0; BLOCK_SLICES];
    for (crc, slice) in crcs.iter_mut().zip(block.chunks(SLICE_BYTES)) {
        *crc = crc32fast::hash(slice);
    }
    crcs
}

/// Reads a byte range of a file into a new buffer.
fn read_range(file: &File, range: Range<usize>) -> io::Result<Bytes> {
    if range.len() >= MAPPED_BYTES_MIN {
        let mut buffer = MmapOptions::new().len(range.len()).populate().map_anon()?;
        file.read_exact_at(&mut buffer, range.start as u64)?;
        return Ok(Bytes::from_owner(buffer));
    }
    let mut buffer = vec![0; range.len()];
    file.read_exact_at(&mut buffer, range.start as u64)?;
    Ok(buffer.into())
}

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

/// The Linux error numbers that count as corruption: `EIO` for an unreadable sector, and `EBADMSG` and `EUCLEAN` for
/// corrupt file system metadata.
const UNREADABLE: [i32; 3] = [5, 74, 117];

/// Why a read did not produce verified bytes.
enum ReadFailure {
    Io(io::Error),
    Mismatch { found: u32, expected: u32 },
}

fn check_crc(bytes: &[u8], expected: u32) -> Result<(), ReadFailure> {
    let found = crc32fast::hash(bytes);
    if found == expected { Ok(()) } else { Err(ReadFailure::Mismatch { found, expected }) }
}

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
    pub(super) cold: Option<Arc<ColdTier>>,
}

/// The source of an open segment's bytes.
pub(super) enum Backing {
    /// The segment's file, or the temporary copy of a remote one.
    File(File),
    Cold(ColdFile),
}

impl Origin {
    fn failed(&self, source: io::Error) -> Error {
        failed("read", &self.path, source)
    }

    fn quarantined(&self, offset: u64, reason: String) -> QuarantinedSegment {
        let Self { path, shard, keyspace, segment, seqs, .. } = self.clone();
        QuarantinedSegment { shard, keyspace, segment, seqs, path, offset, reason }
    }

    /// Quarantines the file and returns the corruption error.
    pub(super) fn corrupt(&self, offset: u64, reason: String) -> Error {
        self.quarantine.put(self.quarantined(offset, reason))
    }

    /// Opens the file and checks its length against the record. For a remote file, creates the temporary copy.
    pub(super) fn open(&self, record: &record::Segment) -> Result<Backing> {
        let blocks = record.file_bytes.div_ceil(BLOCK_BYTES as u64);
        if self.remote.is_some() {
            if blocks != record.block_crcs.len() as u64 {
                return Err(Error::row("segment", "block CRC count does not match the file size"));
            }
            let made =
                tempfile::tempfile_in(&self.path).and_then(|file| file.set_len(record.file_bytes).map(|()| file));
            return made.map(Backing::File).map_err(|source| failed("create a temporary file in", &self.path, source));
        }
        // The file is tried first, because it is removed only after its marker exists.
        let file = match File::open(&self.path) {
            Err(source) if source.kind() == io::ErrorKind::NotFound => return self.open_cold(record),
            file => file.map_err(|source| self.failed(source))?,
        };
        let length = file.metadata().map_err(|source| self.failed(source))?.len();
        if length == record.file_bytes && blocks == record.block_crcs.len() as u64 {
            return Ok(Backing::File(file));
        }
        Err(self.corrupt(length, format!("the file has {length} bytes, expected {}", record.file_bytes)))
    }

    /// Opens a segment that has no file.
    fn open_cold(&self, record: &record::Segment) -> Result<Backing> {
        match self.cold.as_ref().and_then(|cold| Some((cold, cold.marker((self.keyspace, self.segment))?))) {
            Some((cold, Ok(object))) => Ok(Backing::Cold(ColdFile::new(cold.clone(), object, record))),
            Some((_, Err(reason))) => Err(self.corrupt(0, format!("its cold storage marker is unreadable: {reason}"))),
            None if self.cold.is_none() && marker::path(&self.path).exists() => {
                Err(self.failed(io::Error::other("the segment is in cold storage, which is not configured")))
            }
            None => Err(self.corrupt(0, "the file is missing".to_owned())),
        }
    }

    /// Returns the error for a failed read at `offset`. Quarantines a local file if the failure means corruption.
    fn read_error(&self, offset: u64, failure: ReadFailure) -> Error {
        let reason = match failure {
            ReadFailure::Mismatch { found, expected } => {
                format!("CRC mismatch: computed {found:08x}, recorded {expected:08x}")
            }
            ReadFailure::Io(source) if source.kind() == io::ErrorKind::UnexpectedEof => {
                "unexpected end of file".to_owned()
            }
            ReadFailure::Io(source) if source.raw_os_error().is_some_and(|code| UNREADABLE.contains(&code)) => {
                source.to_string()
            }
            ReadFailure::Io(source) => return self.failed(source),
        };
        match self.remote {
            // Only this node's temporary copy is corrupt, not the segment.
            Some(_) => self.failed(io::Error::other(format!("corrupt copy of a remote segment: {reason}"))),
            None => self.corrupt(offset, reason),
        }
    }

    /// Reads a block from disk and verifies its CRC.
    fn verify(&self, file: &File, block: &mut [u8], offset: u64, recorded: u32) -> Result<()> {
        let read = file.read_exact_at(block, offset).map_err(ReadFailure::Io);
        read.and_then(|()| check_crc(block, recorded)).map_err(|failure| self.read_error(offset, failure))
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
    let file = match origin.open(record)? {
        Backing::File(file) => file,
        Backing::Cold(file) => return file.scrub(origin, throttle),
    };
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

/// An open file whose bytes are verified on every read, with optional read statistics. Cheap to clone.
#[derive(Clone)]
pub(super) struct Blocks(Arc<Inner>, Option<Arc<ReadStats>>);

struct Inner {
    origin: Origin,
    backing: Backing,
    file_bytes: usize,
    /// The recorded CRC of each block.
    crcs: Vec<u32>,
    /// The slice CRCs of each block, set once the block has matched its recorded CRC.
    slices: Vec<OnceLock<SliceCrcs>>,
    on_read: Option<OnRead>,
}

/// A callback that receives the path and offset of each range that a reader requests: pages, footer and indexes.
pub type OnRead = Arc<dyn Fn(&Path, u64) + Send + Sync>;

/// An open segment that is read sequentially as bytes. Opening it reads nothing, and its reads bypass the cold cache.
pub(crate) struct SegmentBytes(pub(super) Blocks);

impl SegmentBytes {
    /// Returns a CRC-verified byte range of the file.
    pub(crate) fn bytes(&self, offset: u64, length: usize) -> Result<Bytes> {
        self.0.read(offset, length, false)
    }
}

impl Blocks {
    /// Opens a file that a segment's record describes.
    pub(super) fn open(origin: Origin, record: &record::Segment, on_read: Option<OnRead>) -> Result<Self> {
        let backing = origin.open(record)?;
        let file_bytes = usize::try_from(record.file_bytes).map_err(|error| Error::row("segment", error))?;
        let slices = vec![OnceLock::new(); record.block_crcs.len()];
        let inner = Inner { origin, backing, file_bytes, crcs: record.block_crcs.clone(), slices, on_read };
        Ok(Self(Arc::new(inner), None))
    }

    /// Returns a handle that counts the bytes read through it in `reads`.
    pub(super) fn counting(&self, reads: Option<&Arc<ReadStats>>) -> Self {
        Self(self.0.clone(), reads.cloned())
    }

    /// Returns the memory used by the CRCs, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.crcs.len() * (size_of::<u32>() + size_of::<OnceLock<SliceCrcs>>())
    }

    /// Returns the object that a cold segment is read from.
    pub(super) fn object(&self) -> Option<&Arc<Object>> {
        match &self.0.backing {
            Backing::File(_) => None,
            Backing::Cold(file) => Some(&file.object),
        }
    }

    /// Returns a verified copy of a byte range of the file.
    pub(super) fn checked(&self, start: u64, length: usize) -> Result<Bytes> {
        self.read(start, length, true)
    }

    fn read(&self, start: u64, length: usize, uses_cold_cache: bool) -> Result<Bytes> {
        let Inner { origin, backing, file_bytes, .. } = &*self.0;
        let outside = || {
            let reason = format!("read of {length} bytes is out of bounds: the file has {file_bytes} bytes");
            Error::from(origin.quarantined(start, reason))
        };
        let start = usize::try_from(start).map_err(|_| outside())?;
        let end = start.checked_add(length).filter(|end| end <= file_bytes).ok_or_else(outside)?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let file = match backing {
            Backing::File(file) => file,
            Backing::Cold(file) => return file.read(origin, start..end, uses_cold_cache),
        };
        let blocks = start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
        for block in blocks.clone() {
            if !self.is_verified(block) {
                match &origin.remote {
                    None => self.verify(file, block)?,
                    Some(remote) => self.fetch(file, remote.as_ref(), self.with_read_ahead(block..blocks.end))?,
                }
            }
        }
        let slices = start - start % SLICE_BYTES..end.next_multiple_of(SLICE_BYTES).min(*file_bytes);
        let mut read = self.read_slices(file, slices.clone());
        if read.is_err()
            && let Some(remote) = &origin.remote
        {
            // Replace the corrupt part of the temporary copy.
            for block in blocks {
                self.fetch(file, remote.as_ref(), block..block + 1)?;
            }
            read = self.read_slices(file, slices.clone());
        }
        let bytes = read.map_err(|(offset, failure)| origin.read_error(offset as u64, failure))?;
        Ok(bytes.slice(start - slices.start..end - slices.start))
    }

    /// Reads whole slices of verified blocks and checks their CRCs. An error includes the offset of the failure.
    fn read_slices(&self, file: &File, range: Range<usize>) -> Result<Bytes, (usize, ReadFailure)> {
        let bytes = read_range(file, range.clone()).map_err(|source| (range.start, ReadFailure::Io(source)))?;
        for (offset, slice) in range.step_by(SLICE_BYTES).zip(bytes.chunks(SLICE_BYTES)) {
            let crcs = self.0.slices[offset / BLOCK_BYTES].get().expect("the caller verified the block");
            check_crc(slice, crcs[offset % BLOCK_BYTES / SLICE_BYTES]).map_err(|failure| (offset, failure))?;
        }
        Ok(bytes)
    }

    fn is_verified(&self, block: usize) -> bool {
        self.0.slices[block].get().is_some()
    }

    /// Computes a block's slice CRCs from `bytes`, which have matched the block's recorded CRC.
    fn set_verified(&self, block: usize, bytes: &[u8]) {
        self.0.slices[block].get_or_init(|| slice_crcs(bytes));
    }

    fn verify(&self, file: &File, block: usize) -> Result<()> {
        let inner = &self.0;
        let offset = block * BLOCK_BYTES;
        let mut bytes = vec![0; BLOCK_BYTES.min(inner.file_bytes - offset)];
        inner.origin.verify(file, &mut bytes, offset as u64, inner.crcs[block])?;
        self.set_verified(block, &bytes);
        Ok(())
    }

    /// Returns the first `wanted` block together with the following blocks, up to the fetch limit or the first block
    /// that is already present.
    fn with_read_ahead(&self, wanted: Range<usize>) -> Range<usize> {
        let together = wanted.len().clamp(*FETCHED_BLOCKS.start(), *FETCHED_BLOCKS.end());
        let end = self.0.crcs.len().min(wanted.start + together);
        wanted.start..(wanted.start + 1..end).find(|block| self.is_verified(*block)).unwrap_or(end)
    }

    /// Fetches blocks from the remote node into the temporary copy.
    fn fetch(&self, file: &File, remote: &dyn RemoteFiles, blocks: Range<usize>) -> Result<()> {
        let Inner { origin, file_bytes, crcs, .. } = &*self.0;
        let offset = blocks.start * BLOCK_BYTES;
        let length = (blocks.end * BLOCK_BYTES).min(*file_bytes) - offset;
        let bytes = remote.fetch(origin.keyspace, origin.segment, offset as u64, length)?;
        let found = bytes.chunks(BLOCK_BYTES).map(crc32fast::hash);
        if bytes.len() != length || !found.eq(crcs[blocks.clone()].iter().copied()) {
            let message = format!("received {} corrupt bytes at offset {offset} of a remote segment", bytes.len());
            return Err(Error::Remote(message));
        }
        file.write_all_at(&bytes, offset as u64).map_err(|source| failed("write to", &origin.path, source))?;
        blocks.zip(bytes.chunks(BLOCK_BYTES)).for_each(|(block, bytes)| self.set_verified(block, bytes));
        Ok(())
    }
}

impl Length for Blocks {
    fn len(&self) -> u64 {
        self.0.file_bytes as u64
    }
}

impl ChunkReader for Blocks {
    type T = BlocksRead;

    fn get_read(&self, start: u64) -> parquet::errors::Result<BlocksRead> {
        Ok(BlocksRead { blocks: self.clone(), at: start, buffered: Bytes::new() })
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

/// A sequential reader that starts at an offset. It is buffered, because Parquet reads headers a few bytes at a time.
pub(super) struct BlocksRead {
    blocks: Blocks,
    /// The offset of the first byte after `buffered`.
    at: u64,
    buffered: Bytes,
}

impl Read for BlocksRead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.buffered.is_empty() {
            let left = usize::try_from(self.blocks.len().saturating_sub(self.at)).unwrap_or(usize::MAX);
            let length = buffer.len().max(SLICE_BYTES).min(left);
            self.buffered = self.blocks.checked(self.at, length).map_err(io::Error::other)?;
            self.at += length as u64;
        }
        let found = self.buffered.split_to(buffer.len().min(self.buffered.len()));
        buffer[..found.len()].copy_from_slice(&found);
        Ok(found.len())
    }
}
