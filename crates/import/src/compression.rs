//! Detects an input's compression (none, gzip or zstd) from its magic bytes, never from its name, and decompresses it.
//!
//! A gzip file may have many members and a zstd file many frames (`pigz`, `pzstd`, `cat a.gz b.gz`). All of them are
//! read. Trailing bytes that are not another member or frame are reported as corruption.
//!
//! The formats impose two limits. First, the checksum comes at the end of a gzip member or zstd frame (in zstd it is
//! optional), so the decompressor returns bytes before it has verified them. For a seekable file, the `verify` module
//! determines in advance how many bytes are intact. Second, zstd allocates the window that the writer chose, up to the
//! library's limit of 128 MiB. `zstd -19` and below use 8 MiB or less.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Read},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use crate::verify::Corruption;

/// Size of the read buffer for compressed input.
pub(super) const READ_BYTES: usize = 128 << 10;

/// Number of leading bytes needed to detect the format.
const MAGIC_BYTES: usize = 4;

/// How the input is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// Not compressed.
    Plain,
    /// RFC 1952, with one or more members.
    Gzip,
    /// RFC 8878, with one or more frames, including skippable frames.
    Zstd,
}

impl Compression {
    /// Detects the format from the first bytes of a file. `head` may be shorter than four bytes.
    pub fn of(head: &[u8]) -> Compression {
        match head {
            [0x1f, 0x8b, 0x08, ..] => Compression::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Compression::Zstd,
            // A skippable frame: pzstd and seekable zstd begin with one.
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
            _ => Compression::Plain,
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Compression::Plain => "plain",
            Compression::Gzip => "gzip",
            Compression::Zstd => "zstd",
        })
    }
}

/// Counts the raw (compressed) bytes read from an input. One thread reads the input; any thread may read the count.
#[derive(Debug, Default)]
pub struct Meter {
    bytes_read: AtomicU64,
    failed: AtomicBool,
}

impl Meter {
    /// Bytes read so far, before decompression.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Whether reading the input failed with an I/O error, as opposed to its content being corrupt.
    pub fn failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }
}

/// A reader that records its reads in a [`Meter`].
struct Metered<R> {
    inner: R,
    meter: Arc<Meter>,
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.inner.read(buffer) {
            Ok(count) => {
                self.meter.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
                Ok(count)
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::Interrupted {
                    self.meter.failed.store(true, Ordering::Relaxed);
                }
                Err(error)
            }
        }
    }
}

/// An input that is decompressed as it is read.
pub struct Decoded {
    /// The detected compression.
    pub compression: Compression,
    /// Progress through the raw input.
    pub meter: Arc<Meter>,
    reader: Box<dyn Read + Send>,
    /// Known corruption at which reading stops. Its `sure_bytes` counts down the intact bytes that remain.
    corruption: Option<Corruption>,
}

impl Decoded {
    /// Detects the compression of `input` and creates the matching decompressor.
    ///
    /// # Errors
    /// The first bytes cannot be read, or the decompressor cannot be created.
    pub fn new(input: Box<dyn Read + Send>) -> io::Result<Decoded> {
        let meter = Arc::new(Meter::default());
        let mut metered = Metered { inner: input, meter: Arc::clone(&meter) };
        let mut head = Vec::with_capacity(MAGIC_BYTES);
        (&mut metered).take(MAGIC_BYTES as u64).read_to_end(&mut head)?;
        let compression = Compression::of(&head);
        let stream = io::Cursor::new(head).chain(metered);
        let reader: Box<dyn Read + Send> = match compression {
            Compression::Plain => Box::new(stream),
            Compression::Gzip => {
                Box::new(flate2::bufread::MultiGzDecoder::new(BufReader::with_capacity(READ_BYTES, stream)))
            }
            Compression::Zstd => Box::new(zstd_reader(BufReader::with_capacity(READ_BYTES, stream))?),
        };
        Ok(Decoded { compression, meter, reader, corruption: None })
    }

    /// Makes reads stop before known corruption and return its error. Must be called before the first read.
    pub(super) fn end_before(&mut self, corruption: Corruption) {
        self.corruption = Some(corruption);
    }

    /// Reads decompressed bytes into `buffer`. Returns 0 only at the end of the input.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(Corruption { sure_bytes, error }) = &mut self.corruption else {
            return read_some(&mut self.reader, buffer);
        };
        if *sure_bytes == 0 {
            return Err(std::mem::replace(error, io::ErrorKind::InvalidData.into()));
        }
        let length = usize::try_from(*sure_bytes).map_or(buffer.len(), |sure| sure.min(buffer.len()));
        let count = read_some(&mut self.reader, &mut buffer[..length])?;
        *sure_bytes -= count as u64;
        Ok(count)
    }
}

/// Decompresses a message. Returns `None` if it is plain or corrupt, and one byte too many if it exceeds `bytes_max`.
pub(crate) fn decompress(message: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    if Compression::of(message) == Compression::Plain {
        return None;
    }
    let decoded = Decoded::new(Box::new(io::Cursor::new(message.to_vec()))).ok()?;
    let mut text = Vec::new();
    decoded.reader.take(bytes_max as u64 + 1).read_to_end(&mut text).ok()?;
    Some(text)
}

/// Reads once, retrying if the read is interrupted.
fn read_some(reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match reader.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}

/// Creates a zstd decoder that reads all frames.
fn zstd_reader<R: BufRead + Send + 'static>(input: R) -> io::Result<impl Read + Send> {
    zstd::stream::read::Decoder::with_buffer(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_detected_from_magic_bytes() {
        let table: [(&[u8], Compression); 7] = [
            (b"", Compression::Plain),
            (b"{", Compression::Plain),
            (b"\x1f\x8b", Compression::Plain),
            (b"\x1f\x8b\x08\x00", Compression::Gzip),
            (b"\x28\xb5\x2f\xfd", Compression::Zstd),
            (b"\x53\x2a\x4d\x18", Compression::Zstd),
            (b"\x28\xb5\x2f", Compression::Plain),
        ];
        for (head, expected) in table {
            assert_eq!(Compression::of(head), expected, "{head:02x?}");
        }
    }

    #[test]
    fn the_meter_counts_the_bytes_on_the_disk() {
        let packed = zstd::encode_all(&vec![b'a'; 1 << 20][..], 3).unwrap();
        let length = packed.len() as u64;
        let mut decoded = Decoded::new(Box::new(io::Cursor::new(packed))).unwrap();
        let mut buffer = vec![0; 1 << 16];
        let mut total = 0;
        loop {
            match decoded.read(&mut buffer).unwrap() {
                0 => break,
                count => total += count,
            }
        }
        assert_eq!((total, decoded.meter.bytes_read()), (1 << 20, length));
    }
}
