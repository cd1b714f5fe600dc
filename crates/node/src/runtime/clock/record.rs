//! `clock.json` in the data directory, which lets a node recognize a clock jump across a restart.
//!
//! ```text
//! {"trusted_ms":1800000000000,"expiry_limit_ms":1800000600000,"crc":1234567890}
//! ```
//!
//! `crc` is the CRC-32 of the two times as big-endian 64-bit integers.

use std::{fs, io::ErrorKind, path::Path, sync::Mutex};

use galoo_cluster::clock::ClockRecord;
use serde::Deserialize;
use tracing::warn;

use crate::lifecycle::{data_dir, data_dir::DataDirError};

const NAME: &str = "clock.json";

#[derive(Deserialize)]
struct StoredRecord {
    trusted_ms: u64,
    expiry_limit_ms: u64,
    crc: u32,
}

fn crc(record: ClockRecord) -> u32 {
    crc32fast::hash(&[record.trusted_ms.to_be_bytes(), record.expiry_limit_ms.to_be_bytes()].concat())
}

/// Reads the record. Returns `None` if it is missing or corrupt, in which case the node accepts its checked clock.
pub(super) fn read(dir: &Path) -> Option<ClockRecord> {
    let path = dir.join(NAME);
    let stored: Option<StoredRecord> = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        bytes => bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()),
    };
    let record = stored.and_then(|stored| {
        let record = ClockRecord { trusted_ms: stored.trusted_ms, expiry_limit_ms: stored.expiry_limit_ms };
        (crc(record) == stored.crc).then_some(record)
    });
    if record.is_none() {
        warn!(path = %path.display(), "ignoring an unreadable clock record");
    }
    record
}

/// Replaces the record durably.
pub(super) fn write(dir: &Path, record: ClockRecord) -> Result<(), DataDirError> {
    // Concurrent writes would share one temporary file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();
    let (ClockRecord { trusted_ms, expiry_limit_ms }, crc) = (record, crc(record));
    let text = format!(r#"{{"trusted_ms":{trusted_ms},"expiry_limit_ms":{expiry_limit_ms},"crc":{crc}}}"#);
    data_dir::write(dir, NAME, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_matches_its_golden_bytes_and_corruption_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(read(dir.path()), None);
        let record = ClockRecord { trusted_ms: 1_800_000_000_000, expiry_limit_ms: 1_800_000_600_000 };
        write(dir.path(), record).expect("writes");
        let golden = r#"{"trusted_ms":1800000000000,"expiry_limit_ms":1800000600000,"crc":3267270527}"#;
        assert_eq!(fs::read_to_string(dir.path().join(NAME)).expect("reads"), golden);
        assert_eq!(read(dir.path()), Some(record));
        fs::write(dir.path().join(NAME), golden.replacen("18", "19", 1)).expect("writes");
        assert_eq!(read(dir.path()), None);
    }
}
