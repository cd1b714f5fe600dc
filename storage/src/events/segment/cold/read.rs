//! Reads a cold segment. Every byte is verified against the block CRCs of the segment's record, whether it comes from
//! the store or from the cache.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use galoo_proto::record;

use super::{ColdTier, Object};
use crate::{
    Error, Result,
    scan::Step,
    segment::{BLOCK_BYTES, blocks::Origin},
};

/// The unit in which an object is fetched and cached. It is a multiple of the CRC block size.
const CHUNK_BYTES: usize = 1 << 20;
/// The largest fetch that bypasses the cache.
const FETCH_BYTES_MAX: usize = 8 * CHUNK_BYTES;
/// The number of fetches that must fail their CRCs before the object counts as corrupt, and not the transfer.
const FETCHES_MAX: usize = 2;

/// Why a fetch did not produce verified bytes.
enum FetchFailure {
    Unavailable(Error),
    Corrupt { offset: usize, reason: String },
}

/// An open cold segment. Its object is not deleted while it is open.
pub(in crate::events::segment) struct ColdFile {
    tier: Arc<ColdTier>,
    pub(in crate::events::segment) object: Arc<Object>,
    file_bytes: usize,
    crcs: Vec<u32>,
}

impl ColdFile {
    /// Opens a cold segment without contacting the store.
    pub(in crate::events::segment) fn new(tier: Arc<ColdTier>, object: Arc<Object>, record: &record::Segment) -> Self {
        let file_bytes = usize::try_from(record.file_bytes).unwrap_or(usize::MAX);
        Self { tier, object, file_bytes, crcs: record.block_crcs.clone() }
    }

    /// Returns the offset of the first corrupt block of `bytes`, which start at the block boundary `offset`.
    fn first_corrupt(&self, offset: usize, bytes: &[u8]) -> Option<usize> {
        let mut blocks = (offset / BLOCK_BYTES..).zip(bytes.chunks(BLOCK_BYTES));
        let corrupt = blocks.find(|(block, bytes)| self.crcs.get(*block) != Some(&crc32fast::hash(bytes)));
        corrupt.map(|(block, _)| block * BLOCK_BYTES)
    }

    /// Returns the object's size, or `None` if it is missing from a store that has its sentinel.
    fn stored_size(&self) -> Result<Option<u64>> {
        // The directory can be mounted just after the first lookup. Only the second lies between two sentinel checks.
        for _ in 0..2 {
            match self.tier.store.size(&self.object.name).map_err(|cause| self.tier.unavailable(cause))? {
                Some(size) => return Ok(Some(size)),
                None => self.tier.expect_sentinel()?,
            }
        }
        Ok(None)
    }

    /// Checks that the object exists and has the recorded size.
    fn check_size(&self) -> Result<(), FetchFailure> {
        let reason = match self.stored_size().map_err(FetchFailure::Unavailable)? {
            Some(size) if size == self.file_bytes as u64 => return Ok(()),
            Some(size) => format!("it has {size} bytes, expected {}", self.file_bytes),
            None => "it is missing".to_owned(),
        };
        Err(FetchFailure::Corrupt { offset: 0, reason })
    }

    /// Fetches and verifies whole blocks.
    fn fetch(&self, range: Range<usize>) -> Result<Bytes, FetchFailure> {
        let mut offset = range.start;
        for _ in 0..FETCHES_MAX {
            let bytes = match self.tier.store.read(
                &self.object.name,
                self.file_bytes as u64,
                range.start as u64..range.end as u64,
            ) {
                Ok(bytes) if bytes.len() == range.len() => bytes,
                Err(cause) if cause.kind() == std::io::ErrorKind::InvalidData => continue,
                failed => {
                    self.check_size()?;
                    let cause = failed.map_or_else(|cause| cause.to_string(), |_| "incomplete response".to_owned());
                    return Err(FetchFailure::Unavailable(self.tier.unavailable(cause)));
                }
            };
            self.tier.fetched_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            match self.first_corrupt(range.start, &bytes) {
                None => return Ok(bytes),
                Some(corrupt) => offset = corrupt,
            }
        }
        Err(FetchFailure::Corrupt { offset, reason: "CRC mismatch or failed authentication".to_owned() })
    }

    /// Counts a failed read and returns its error. Quarantines the segment if the object is corrupt.
    fn error(&self, origin: &Origin, failure: FetchFailure) -> Error {
        self.tier.read_failures.fetch_add(1, Ordering::Relaxed);
        match failure {
            FetchFailure::Unavailable(error) => error,
            FetchFailure::Corrupt { offset, reason } => {
                let location = &self.tier.options.location;
                let name = &self.object.name;
                origin.corrupt(offset as u64, format!("cold object {location}/{name}: {reason}"))
            }
        }
    }

    /// Reads a range within the file, through the cache if `is_cached`.
    pub(in crate::events::segment) fn read(
        &self,
        origin: &Origin,
        range: Range<usize>,
        is_cached: bool,
    ) -> Result<Bytes> {
        let unit = if is_cached { CHUNK_BYTES } else { FETCH_BYTES_MAX };
        let blocks = range.start - range.start % BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES);
        let blocks = blocks.start..blocks.end.min(self.file_bytes);
        let read = |start: usize| {
            let part = start.max(blocks.start)..(start + unit).min(blocks.end);
            let bytes = if is_cached { self.read_chunk(start, part) } else { self.fetch(part) };
            bytes.map_err(|failure| self.error(origin, failure))
        };
        let first = blocks.start - blocks.start % unit;
        let mut bytes = read(first)?;
        if bytes.len() < blocks.len() {
            let mut all = Vec::with_capacity(blocks.len());
            all.extend_from_slice(&bytes);
            for start in (first + unit..blocks.end).step_by(unit) {
                all.extend_from_slice(&read(start)?);
            }
            bytes = all.into();
        }
        Ok(bytes.slice(range.start - blocks.start..range.end - blocks.start))
    }

    /// Reads whole blocks of the chunk at `start`. On a miss, fetches and caches all of the chunk.
    fn read_chunk(&self, start: usize, blocks: Range<usize>) -> Result<Bytes, FetchFailure> {
        let key = (self.object.name.clone(), start);
        let within = blocks.start - start..blocks.end - start;
        let is_valid = |bytes: &[u8]| self.first_corrupt(blocks.start, bytes).is_none();
        if let Some(bytes) = self.tier.cache.get(&key, within.clone(), is_valid) {
            return Ok(bytes);
        }
        let chunk = self.fetch(start..(start + CHUNK_BYTES).min(self.file_bytes))?;
        self.tier.cache.put(key, &chunk);
        // A slice would keep the whole chunk in memory for as long as a decoder holds one page.
        Ok(Bytes::copy_from_slice(&chunk[within]))
    }

    /// Fetches and verifies the whole object. Returns false if `throttle` cancels.
    fn verify(&self, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool, FetchFailure> {
        self.check_size()?;
        for start in (0..self.file_bytes).step_by(FETCH_BYTES_MAX) {
            let range = start..(start + FETCH_BYTES_MAX).min(self.file_bytes);
            if throttle(range.len()) == Step::Cancel {
                return Ok(false);
            }
            self.fetch(range)?;
        }
        Ok(true)
    }

    /// Verifies an object that no marker names yet. Its corruption does not affect the segment.
    pub(super) fn verify_upload(&self) -> Result<()> {
        self.verify(&mut |_| Step::Continue).map(drop).map_err(|failure| match failure {
            FetchFailure::Unavailable(error) => error,
            FetchFailure::Corrupt { reason, .. } => {
                self.tier.unavailable(format_args!("the upload of {} failed verification: {reason}", self.object.name))
            }
        })
    }

    /// Fetches and verifies the whole object, and quarantines it if it is corrupt. Returns false if `throttle` cancels.
    pub(in crate::events::segment) fn scrub(
        &self,
        origin: &Origin,
        throttle: &mut dyn FnMut(usize) -> Step,
    ) -> Result<bool> {
        self.verify(throttle).map_err(|failure| self.error(origin, failure))
    }

    /// Checks the object's existence and size without fetching it, and quarantines it if either is wrong.
    pub(in crate::events::segment) fn probe(&self, origin: &Origin) -> Result<()> {
        self.check_size().map_err(|failure| self.error(origin, failure))
    }
}
