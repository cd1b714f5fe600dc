//! Decodes a compressed file in full before importing it, to determine how much of its text is intact.
//!
//! A decompressor returns text before it has read the checksum, so a flipped bit may show only at the end of a frame,
//! long after the wrong text.
//!
//! | fault | intact text |
//! |---|---|
//! | the file is truncated | all text before the truncation |
//! | a zstd block cannot be decoded | all text before the block, since a bad block yields no output |
//! | wrong checksum or length of a zstd frame; any other gzip error | the text before the corrupt frame or member |
//!
//! Two faults cannot be detected: wrong text in a zstd frame without a checksum, and corruption that makes the
//! decompressor run past the end of the file, which looks like truncation. Memory use is the decompressor and two
//! buffers.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};

use flate2::bufread::GzDecoder;
use zstd::{stream::read::Decoder, zstd_safe};

use crate::compression::{Compression, READ_BYTES};

/// Number of bytes decoded at a time. When zstd hits a bad block, the output of the same read is lost too.
const DECODE_BUFFER_BYTES: usize = 64 << 10;

/// Maximum size of a zstd frame header (RFC 8878, 3.1.1.1).
const FRAME_HEADER_BYTES_MAX: u64 = 18;

/// An error within this distance of a zstd frame's declared length is treated as a length mismatch of the whole frame.
/// A corrupt block moves the end of the frame by less than this.
const LENGTH_DOUBT_BYTES: u64 = 1 << 20;

/// The zstd error code for a wrong frame checksum: the negation of `ZSTD_error_checksum_wrong`, whose value is stable.
const ZSTD_CHECKSUM_WRONG: usize = 22_usize.wrapping_neg();

/// Corruption found by decoding a file in full.
#[derive(Debug)]
pub(super) struct Corruption {
    /// Number of decompressed bytes before the corruption that are known to be intact.
    pub(super) sure_bytes: u64,
    /// The decompressor's error.
    pub(super) error: io::Error,
}

/// Scans a file from its start for corruption. Returns `None` if it is intact or not compressed.
///
/// # Errors
/// The file cannot be read.
pub(super) fn find_corruption<R: Read + Seek>(file: R) -> io::Result<Option<Corruption>> {
    let mut packed = BufReader::with_capacity(READ_BYTES, file);
    let compression = Compression::of(packed.fill_buf()?);
    let mut buffer = vec![0; DECODE_BUFFER_BYTES];
    let mut valid_bytes = 0;
    while compression != Compression::Plain && !packed.fill_buf()?.is_empty() {
        let start = packed.stream_position()?;
        let (bytes, ended) = match compression {
            Compression::Zstd => decode(Decoder::with_buffer(&mut packed)?.single_frame(), &mut buffer),
            Compression::Gzip | Compression::Plain => decode(GzDecoder::new(&mut packed), &mut buffer),
        };
        let Err(error) = ended else {
            valid_bytes += bytes;
            continue;
        };
        if error.raw_os_error().is_some() {
            return Err(error);
        }
        let is_sure = match compression {
            _ if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Compression::Zstd => is_of_a_block(&error, bytes, frame_length(&mut packed, start)?),
            Compression::Gzip | Compression::Plain => false,
        };
        let sure_bytes = if is_sure { valid_bytes + bytes } else { valid_bytes };
        return Ok(Some(Corruption { sure_bytes, error }));
    }
    Ok(None)
}

/// Decodes one frame or member. Returns the number of decompressed bytes and the outcome.
fn decode(mut frame: impl Read, buffer: &mut [u8]) -> (u64, io::Result<()>) {
    let mut bytes = 0;
    loop {
        match frame.read(buffer) {
            Ok(0) => return (bytes, Ok(())),
            Ok(count) => bytes += count as u64,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (bytes, Err(error)),
        }
    }
}

/// Returns the decompressed size declared by the zstd frame at offset `start`, if it declares one.
fn frame_length<R: Read + Seek>(packed: &mut BufReader<R>, start: u64) -> io::Result<Option<u64>> {
    packed.seek(SeekFrom::Start(start))?;
    let mut header = Vec::new();
    packed.take(FRAME_HEADER_BYTES_MAX).read_to_end(&mut header)?;
    Ok(zstd_safe::get_frame_content_size(&header).unwrap_or(None))
}

/// Returns whether an error after `bytes` bytes of a zstd frame concerns only the current block, not the whole frame.
fn is_of_a_block(error: &io::Error, bytes: u64, frame_length: Option<u64>) -> bool {
    let is_at_end = frame_length.is_some_and(|length| length.abs_diff(bytes) <= LENGTH_DOUBT_BYTES);
    !is_at_end && error.to_string() != zstd_safe::get_error_name(ZSTD_CHECKSUM_WRONG)
}

#[cfg(test)]
#[path = "verify_tests.rs"]
mod tests;
