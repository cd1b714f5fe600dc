//! The record format of the journal of changes to a directory.
//!
//! The recorder includes this file by path, so it must depend only on the standard library.

/// The type of a change. It determines the meaning of a record's `number`, `path` and `data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An empty file was created.
    Create,
    /// A directory was created.
    MakeDir,
    /// `data` was written at offset `number`.
    Write,
    /// The file was truncated or zero-extended to `number` bytes.
    Resize,
    /// A sync completed. Changes to the file or directory before journal position `number` are durable.
    Sync,
    /// The file or directory was renamed to `data`.
    Rename,
    /// A hard link to the file was created at `data`.
    Link,
    /// A file was unlinked, or an empty directory was removed.
    Remove,
}

/// One recorded change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The type of the change.
    pub kind: Kind,
    /// A file offset, file length or journal position, depending on `kind`.
    pub number: u64,
    /// The path relative to the recorded directory. It is empty for the directory itself.
    pub path: String,
    /// The written bytes, or the target path of a rename or link.
    pub data: Vec<u8>,
    /// The name of the thread that made the change.
    pub worker: String,
}

impl Record {
    /// Encodes the record as `kind u8 | number u64 | path length u64 | data length u64 | worker length u64 | path |
    /// data | worker`. Integers are little-endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.path.len() + self.data.len() + self.worker.len());
        bytes.push(self.kind as u8);
        bytes.extend(self.number.to_le_bytes());
        bytes.extend((self.path.len() as u64).to_le_bytes());
        bytes.extend((self.data.len() as u64).to_le_bytes());
        bytes.extend((self.worker.len() as u64).to_le_bytes());
        bytes.extend(self.path.as_bytes());
        bytes.extend(&self.data);
        bytes.extend(self.worker.as_bytes());
        bytes
    }
}

const HEAD_BYTES: usize = 1 + 4 * 8;

/// Environment variable that names the recorded directory, as an absolute path without symbolic links.
pub const DIR_VARIABLE: &str = "GALOO_DISK_FOLDER";
/// Environment variable that names the journal file, which must be outside the recorded directory.
pub const JOURNAL_VARIABLE: &str = "GALOO_DISK_JOURNAL";
/// Environment variable that names a flag file. While the file exists, writes to RocksDB's SST files block.
pub const HANG_VARIABLE: &str = "GALOO_DISK_HANG";
