//! The sync marker: a small file that records how far raft-engine's rewrite files are durable.
//!
//! A purge rewrites records without syncing each one, syncs them all, and only then deletes the source files. After a
//! power loss during a purge, a rewritten record may be torn while a later one is valid, which is harmless because the
//! source files still exist. After the purge, an invalid record is data loss. The log files alone cannot distinguish
//! the two cases, so the marker is made durable after each purge: everything before it was synced.
//!
//! ```text
//! synced   file u64 | bytes u64 | CRC-32 u32    (little-endian)
//! ```

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::check;
use crate::{Error, Result};

const NAME: &str = "synced";
const DRAFT: &str = "synced.draft";

/// A position in the rewrite files. All files before `file`, and the first `bytes` bytes of `file`, are durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SyncPosition {
    pub(super) file: u64,
    pub(super) bytes: u64,
}

/// A log's sync marker, with the number, length and modification time of the last rewrite file that it examined.
pub(super) struct SyncMarker {
    dir: PathBuf,
    position: SyncPosition,
    last_examined: Option<(u64, u64, SystemTime)>,
}

fn failed(operation: &str, path: &Path, error: &io::Error) -> Error {
    Error::Log(format!("{operation} {}: {error}", path.display()))
}

impl SyncMarker {
    /// Reads the marker of the log in `dir`. Before the first purge there is no marker file, and the position is zero.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(NAME);
        let position = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| Error::Log(format!("{} is corrupt", path.display())))?,
            Err(error) if error.kind() == ErrorKind::NotFound => SyncPosition::default(),
            Err(error) => return Err(failed("read", &path, &error)),
        };
        Ok(Self { dir: dir.to_owned(), position, last_examined: None })
    }

    pub(super) fn position(&self) -> SyncPosition {
        self.position
    }

    /// Advances the marker to the end of the newest rewrite file. Called after a purge, which syncs all rewritten
    /// records.
    pub(super) fn advance(&mut self) -> Result<()> {
        let Some((file, path)) = check::files(&self.dir, check::REWRITE_EXTENSION)?.pop_last() else { return Ok(()) };

        // Most purges rewrite nothing, so skip a file that has not changed since the last call.
        let examined = fs::metadata(&path).and_then(|data| Ok((file, data.len(), data.modified()?)));
        let examined = examined.map_err(|error| failed("stat", &path, &error))?;
        if self.last_examined == Some(examined) {
            return Ok(());
        }

        // A purge that rewrote nothing has synced nothing, so a new file's header may not be durable yet.
        File::open(&path).and_then(|file| file.sync_data()).map_err(|error| failed("sync", &path, &error))?;

        let content = fs::read(&path).map_err(|error| failed("read", &path, &error))?;
        let position = SyncPosition { file, bytes: check::valid_bytes(&content, file) as u64 };
        if position != self.position {
            self.write(position).map_err(|error| failed("write", &self.dir.join(NAME), &error))?;
            self.position = position;
        }
        self.last_examined = Some(examined);
        Ok(())
    }

    fn write(&self, position: SyncPosition) -> io::Result<()> {
        // Write and rename, so that a crash leaves either the old marker or the new one.
        let draft = self.dir.join(DRAFT);
        let mut file = File::create(&draft)?;
        file.write_all(&encode(position))?;
        file.sync_all()?;
        fs::rename(&draft, self.dir.join(NAME))?;
        File::open(&self.dir)?.sync_all()
    }
}

fn encode(position: SyncPosition) -> Vec<u8> {
    let mut bytes = [position.file.to_le_bytes(), position.bytes.to_le_bytes()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<SyncPosition> {
    let (file, rest) = bytes.split_first_chunk()?;
    let (length, _) = rest.split_first_chunk()?;
    let position = SyncPosition { file: u64::from_le_bytes(*file), bytes: u64::from_le_bytes(*length) };
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding matches its golden bytes, and no bit flip or truncation decodes as another position.
    #[test]
    fn the_marker_matches_its_golden_bytes() {
        let position = SyncPosition { file: 7, bytes: 0x01_2345_6789 };
        let golden = [7, 0, 0, 0, 0, 0, 0, 0, 0x89, 0x67, 0x45, 0x23, 1, 0, 0, 0, 0xd4, 0xf6, 0x6f, 0x72];
        assert_eq!(encode(position), golden);
        assert_eq!(decode(&golden), Some(position));
        for bit in 0..golden.len() * 8 {
            let mut bad = golden;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad), None, "bit {bit}");
        }
        assert!((0..golden.len()).all(|length| decode(&golden[..length]).is_none()));
    }
}
