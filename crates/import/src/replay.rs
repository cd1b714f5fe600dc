//! Lets a pipe be read from its start more than once, as a file can be.
//!
//! Bytes are retained only while another handle exists that could read them. The last handle streams the rest.

use std::{
    io::{self, Read, Seek, SeekFrom, Write},
    sync::{Arc, Mutex, PoisonError},
};

use tempfile::SpooledTempFile;

/// Maximum number of retained bytes in memory. Beyond that, they move to a temporary file.
const MEMORY_BYTES_MAX: usize = 32 << 20;

/// A handle to a pipe. A clone continues from the same position, independently.
#[derive(Clone)]
pub(crate) struct Replay {
    pipe: Arc<Mutex<Pipe>>,
    position: u64,
}

struct Pipe {
    input: Box<dyn Read + Send>,
    retained: SpooledTempFile,
    retained_bytes: u64,
    /// The error that follows the retained bytes. Every handle gets it, so that none takes it for the end of the input.
    failure: Option<(io::ErrorKind, String)>,
}

impl Replay {
    pub(crate) fn new(input: Box<dyn Read + Send>) -> Self {
        let pipe = Pipe { input, retained: SpooledTempFile::new(MEMORY_BYTES_MAX), retained_bytes: 0, failure: None };
        Self { pipe: Arc::new(Mutex::new(pipe)), position: 0 }
    }
}

impl Pipe {
    /// Reads bytes that no handle has read yet.
    fn read_new(&mut self, target: &mut [u8], retains: bool) -> io::Result<usize> {
        let count = self.input.read(target)?;
        if retains {
            self.retained.seek(SeekFrom::Start(self.retained_bytes))?;
            self.retained.write_all(&target[..count])?;
            self.retained_bytes += count as u64;
        }
        Ok(count)
    }
}

impl Read for Replay {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        let is_shared = Arc::strong_count(&self.pipe) > 1;
        let mut pipe = self.pipe.lock().unwrap_or_else(PoisonError::into_inner);
        let count = if self.position < pipe.retained_bytes {
            pipe.retained.seek(SeekFrom::Start(self.position))?;
            pipe.retained.read(target)?
        } else if let Some((kind, message)) = pipe.failure.clone() {
            return Err(io::Error::new(kind, message));
        } else {
            match pipe.read_new(target, is_shared) {
                Ok(count) => count,
                Err(error) => {
                    if error.kind() != io::ErrorKind::Interrupted {
                        pipe.failure = Some((error.kind(), error.to_string()));
                    }
                    return Err(error);
                }
            }
        };
        self.position += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_handle_reads_the_whole_pipe_and_the_last_one_retains_nothing() {
        let mut last = Replay::new(Box::new(io::Cursor::new(b"abcdef".to_vec())));
        let mut start = [0; 2];
        last.clone().read_exact(&mut start).unwrap();
        let mut all = String::new();
        last.read_to_string(&mut all).unwrap();
        assert_eq!((&start, all.as_str()), (b"ab", "abcdef"));
        assert_eq!(last.pipe.lock().unwrap().retained_bytes, 2);
    }
}
