//! Reconstructs the possible contents of a disk after a crash by replaying a prefix of a process's write journal.
//!
//! `disk/recorder.rs` writes the journal. [`Journal::leave`] builds a directory from a prefix of it, either as after a
//! process kill (the kernel has every write) or as after a power loss:
//!
//! - Each sector of a file has its synced contents plus an independent prefix of the unsynced writes, so a later write
//!   can survive while an earlier one is lost.
//! - Each directory has its synced entries plus a prefix of its unsynced changes.
//!
//! The model assumes that a 512-byte sector is written atomically and that the changes to one directory persist in
//! order. Beyond that, only synced data is certain to survive. ext4 and XFS guarantee more: a synced file is found
//! under its name, and directory changes survive in order across directories.

mod journal;

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use galoo_workload::Rng;
pub use journal::{DIR_VARIABLE, HANG_VARIABLE, JOURNAL_VARIABLE, Kind, Record};

/// Record kinds, indexed by their encoded byte.
const KINDS: [Kind; 8] =
    [Kind::Create, Kind::MakeDir, Kind::Write, Kind::Resize, Kind::Sync, Kind::Rename, Kind::Link, Kind::Remove];

/// Consumes the first record of `bytes`. Returns `None` if it is incomplete or invalid.
fn decode(bytes: &mut &[u8]) -> Option<Record> {
    let mut rest = *bytes;
    let kind = *KINDS.get(usize::from(*rest.split_off_first()?))?;
    let mut integer = || Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?));
    let number = integer()?;
    let path_bytes = integer()?;
    let data_bytes = integer()?;
    let worker_bytes = integer()?;
    let mut take = |length| Some(rest.split_off(..usize::try_from(length).ok()?)?.to_vec());
    let path = take(path_bytes)?;
    let data = take(data_bytes)?;
    let worker = take(worker_bytes)?;
    *bytes = rest;
    Some(Record { kind, number, path: String::from_utf8(path).ok()?, data, worker: String::from_utf8(worker).ok()? })
}

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The data lost in a crash.
#[derive(Clone, Debug)]
pub enum Loss {
    /// No loss: the process was killed, but the machine kept running.
    Nothing,
    /// All unsynced data.
    Unsynced,
    /// A random part of the unsynced data.
    Some(Rng),
}

impl Loss {
    /// Returns how many of `count` unsynced changes survive.
    fn surviving(&mut self, count: usize) -> usize {
        match self {
            Self::Nothing => count,
            Self::Unsynced => 0,
            Self::Some(rng) => match rng.next_below(3) {
                0 => 0,
                1 => count,
                _ => usize::try_from(rng.next_below(count as u64 + 1)).expect("the value is at most `count`"),
            },
        }
    }
}

/// The recorded changes to a directory that started empty.
pub struct Journal {
    records: Vec<Record>,
    /// The byte offset of each record, followed by the length of the journal.
    positions: Vec<u64>,
}

impl Journal {
    /// Writes a journal to `path` in which the current contents of `dir` are durable. The recorder can continue it.
    ///
    /// # Errors
    /// The directory cannot be read, or the journal cannot be written.
    pub fn start(dir: &Path, path: &Path) -> Result<()> {
        let (mut bytes, mut names) = (Vec::new(), vec![String::new()]);
        let mut append = |kind, name: &str, data| {
            let number = if kind == Kind::Sync { bytes.len() as u64 } else { 0 };
            bytes.extend(Record { kind, number, path: name.to_owned(), data, worker: String::new() }.encode());
        };
        // Hard links become copies, which is equivalent because Galoo links only immutable files.
        for entry in walkdir::WalkDir::new(dir).min_depth(1) {
            let entry = entry?;
            let name = entry.path().strip_prefix(dir)?.to_str().context("file name is not valid UTF-8")?;
            if entry.file_type().is_dir() {
                append(Kind::MakeDir, name, Vec::new());
            } else {
                append(Kind::Create, name, Vec::new());
                append(Kind::Write, name, fs::read(entry.path())?);
            }
            names.push(name.to_owned());
        }
        names.iter().for_each(|name| append(Kind::Sync, name, Vec::new()));
        Ok(fs::write(path, bytes)?)
    }

    /// Reads a journal. An incomplete last record, left by a kill during its write, is ignored.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(path: &Path) -> Result<Self> {
        let bytes = fs::read(path).with_context(|| format!("failed to read journal {}", path.display()))?;
        let mut records = Vec::new();
        let mut positions = vec![0];
        let mut rest = &bytes[..];
        while let Some(record) = decode(&mut rest) {
            records.push(record);
            positions.push((bytes.len() - rest.len()) as u64);
        }
        Ok(Self { records, positions })
    }

    /// Returns all records in order.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns the length in bytes of the first `count` records.
    pub fn position(&self, count: usize) -> u64 {
        self.positions[count]
    }

    /// Returns the journal of a disk that acknowledges but ignores syncs of files whose paths start with `path`.
    pub fn with_ignored_syncs(&self, path: &str) -> Self {
        let true_ones = |(record, _): &(&Record, &u64)| record.kind != Kind::Sync || !record.path.starts_with(path);
        let retained = self.records.iter().zip(&self.positions).filter(true_ones);
        let (records, mut positions): (Vec<_>, Vec<_>) =
            retained.map(|(record, position)| (record.clone(), *position)).unzip();
        positions.extend(self.positions.last());
        Self { records, positions }
    }

    /// Fills the empty directory `dir` with the state after the first `count` records and a crash with the given
    /// `loss`.
    ///
    /// # Errors
    /// A record is inconsistent with the earlier ones, or the directory cannot be written.
    pub fn leave(&self, count: usize, mut loss: Loss, dir: &Path) -> Result<()> {
        let mut disk = Disk::default();
        for (record, position) in self.records[..count].iter().zip(&self.positions) {
            disk.take(record, *position)
                .with_context(|| format!("failed to replay record at {position}: {:?} {}", record.kind, record.path))?;
        }
        disk.write(&mut loss, dir)
    }
}

/// Returns the contents of all files under `dir`, keyed by relative path.
///
/// # Errors
/// A file or directory cannot be read.
pub fn files(dir: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let (mut found, mut waiting) = (BTreeMap::new(), vec![dir.to_owned()]);
    while let Some(path) = waiting.pop() {
        for entry in fs::read_dir(&path).with_context(|| format!("failed to read directory {}", path.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                waiting.push(path);
            } else {
                let name = path.strip_prefix(dir)?.to_str().context("file name is not valid UTF-8")?.to_owned();
                found.insert(name, fs::read(&path)?);
            }
        }
    }
    Ok(found)
}

/// An index into [`Disk::nodes`].
type Id = usize;

const ROOT: Id = 0;

enum Content {
    File(Vec<(u64, FileChange)>),
    Directory(Vec<(u64, DirChange)>),
}

/// An inode: a file or directory, independent of its names.
struct Node {
    /// All changes to the inode, each with its journal position.
    content: Content,
    /// Changes before this journal position are durable.
    synced: u64,
}

enum FileChange {
    Bytes { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

#[derive(Clone)]
enum DirChange {
    Add {
        name: String,
        node: Id,
    },
    Remove {
        name: String,
    },
    /// A rename, stored with the target directory. The removal and the addition take effect atomically.
    Move {
        from: (Id, String),
        name: String,
        node: Id,
    },
}

struct Disk {
    nodes: Vec<Node>,
    /// The namespace as the running process sees it.
    names: BTreeMap<String, Id>,
}

impl Default for Disk {
    fn default() -> Self {
        let root = Node { content: Content::Directory(Vec::new()), synced: 0 };
        Self { nodes: vec![root], names: BTreeMap::from([(String::new(), ROOT)]) }
    }
}

fn parent(path: &str) -> (&str, String) {
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    (dir, name.to_owned())
}

impl Disk {
    fn find(&self, path: &str) -> Result<Id> {
        self.names.get(path).copied().with_context(|| format!("{path} does not exist"))
    }

    fn change(&mut self, path: &str, position: u64, change: impl FnOnce(String) -> DirChange) -> Result<()> {
        let (dir, name) = parent(path);
        let dir = self.find(dir)?;
        let Content::Directory(changes) = &mut self.nodes[dir].content else {
            bail!("the parent of {path} is not a directory")
        };
        changes.push((position, change(name)));
        Ok(())
    }

    fn make(&mut self, path: &str, position: u64, content: Content) -> Result<()> {
        let node = self.nodes.len();
        self.nodes.push(Node { content, synced: 0 });
        self.names.insert(path.to_owned(), node);
        self.change(path, position, |name| DirChange::Add { name, node })
    }

    fn take(&mut self, record: &Record, position: u64) -> Result<()> {
        let path = record.path.as_str();
        let other = || String::from_utf8(record.data.clone()).context("target path is not valid UTF-8");
        let number = usize::try_from(record.number)?;
        match record.kind {
            Kind::Create => self.make(path, position, Content::File(Vec::new())),
            Kind::MakeDir => self.make(path, position, Content::Directory(Vec::new())),
            Kind::Write | Kind::Resize | Kind::Sync if !self.names.contains_key(path) => {
                // An unlinked file stays writable while it is open, and does not survive a crash.
                if path.ends_with(" (deleted)") { Ok(()) } else { bail!("the file was never created") }
            }
            Kind::Write => self.piece(path, position, FileChange::Bytes { offset: number, bytes: record.data.clone() }),
            Kind::Resize => self.piece(path, position, FileChange::Length(number)),
            Kind::Sync => {
                let node = self.find(path)?;
                self.nodes[node].synced = self.nodes[node].synced.max(record.number);
                Ok(())
            }
            Kind::Rename => {
                let (to, node) = (other()?, self.find(path)?);
                let (dir, name) = parent(path);
                let from = (self.find(dir)?, name);
                let inside = format!("{path}/");
                let moved: Vec<_> =
                    self.names.keys().filter(|name| *name == path || name.starts_with(&inside)).cloned().collect();
                for name in moved {
                    let node = self.names.remove(&name).expect("the name was just listed");
                    self.names.insert(format!("{to}{}", &name[path.len()..]), node);
                }
                self.change(&to, position, |name| DirChange::Move { from, name, node })
            }
            Kind::Link => {
                let (to, node) = (other()?, self.find(path)?);
                self.names.insert(to.clone(), node);
                self.change(&to, position, |name| DirChange::Add { name, node })
            }
            Kind::Remove => {
                self.names.remove(path).context("the removed path does not exist")?;
                self.change(path, position, |name| DirChange::Remove { name })
            }
        }
    }

    fn piece(&mut self, path: &str, position: u64, piece: FileChange) -> Result<()> {
        let node = self.find(path)?;
        let Content::File(pieces) = &mut self.nodes[node].content else { bail!("{path} is a directory") };
        pieces.push((position, piece));
        Ok(())
    }

    /// Writes the state that survives `loss` to `dir`.
    fn write(&self, loss: &mut Loss, dir: &Path) -> Result<()> {
        let mut changes = Vec::new();
        for (id, node) in self.nodes.iter().enumerate() {
            if let Content::Directory(all) = &node.content {
                let synced = all.partition_point(|(position, _)| *position < node.synced);
                let surviving = synced + loss.surviving(all.len() - synced);
                changes.extend(all[..surviving].iter().map(|(position, change)| (*position, id, change)));
            }
        }
        changes.sort_by_key(|(position, ..)| *position);
        let mut dirs: Vec<BTreeMap<&str, Id>> = self.nodes.iter().map(|_| BTreeMap::new()).collect();
        for (_, id, change) in changes {
            match change {
                DirChange::Add { name, node } => _ = dirs[id].insert(name, *node),
                DirChange::Remove { name } => _ = dirs[id].remove(name.as_str()),
                DirChange::Move { from, name, node } => {
                    // If the old name did not survive in the source directory, only the new name is added.
                    if dirs[from.0].get(from.1.as_str()) == Some(node) {
                        dirs[from.0].remove(from.1.as_str());
                    }
                    dirs[id].insert(name, *node);
                }
            }
        }
        let mut written: BTreeMap<Id, PathBuf> = BTreeMap::new();
        let mut waiting = vec![(ROOT, dir.to_owned())];
        while let Some((id, path)) = waiting.pop() {
            match &self.nodes[id].content {
                Content::Directory(_) => {
                    fs::create_dir_all(&path)?;
                    waiting.extend(dirs[id].iter().map(|(name, node)| (*node, path.join(name))));
                }
                Content::File(pieces) => match written.get(&id) {
                    Some(other) => fs::hard_link(other, &path)?,
                    None => {
                        fs::write(&path, content(pieces, self.nodes[id].synced, loss))?;
                        written.insert(id, path);
                    }
                },
            }
        }
        Ok(())
    }
}

/// Returns the contents of a file that survive `loss`.
fn content(pieces: &[(u64, FileChange)], synced: u64, loss: &mut Loss) -> Vec<u8> {
    let unsynced = pieces.iter().filter(|(position, _)| *position >= synced).count();
    // The number of unsynced changes that reached each sector. The kernel writes back a sector as of one instant.
    let mut seen: HashMap<usize, usize> = HashMap::new();
    let mut content = Vec::new();
    let mut unsynced_number = 0;
    for (position, piece) in pieces {
        let is_synced = *position < synced;
        unsynced_number += usize::from(!is_synced);
        match piece {
            FileChange::Length(length) if is_synced || loss.surviving(1) == 1 => content.resize(*length, 0),
            FileChange::Length(_) => {}
            FileChange::Bytes { offset, bytes } => {
                let end = offset + bytes.len();
                for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
                    let has_it =
                        is_synced || unsynced_number <= *seen.entry(sector).or_insert_with(|| loss.surviving(unsynced));
                    let range = (sector * SECTOR_BYTES).max(*offset)..((sector + 1) * SECTOR_BYTES).min(end);
                    if has_it {
                        overwrite(&mut content, range.clone(), &bytes[range.start - offset..range.end - offset]);
                    }
                }
            }
        }
    }
    content
}

fn overwrite(content: &mut Vec<u8>, range: Range<usize>, bytes: &[u8]) {
    if content.len() < range.end {
        content.resize(range.end, 0);
    }
    content[range].copy_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Builds a journal whose records have the positions 0, 1, 2 and so on.
    fn journal(records: &[(Kind, &str, u64, &[u8])]) -> Journal {
        let record = |(kind, path, number, data): &(Kind, &str, u64, &[u8])| Record {
            kind: *kind,
            number: *number,
            path: (*path).to_owned(),
            data: data.to_vec(),
            worker: String::new(),
        };
        let positions = (0..=records.len() as u64).collect();
        Journal { records: records.iter().map(record).collect(), positions }
    }

    /// Returns the surviving files and their contents.
    fn left(journal: &Journal, count: usize, loss: Loss) -> BTreeMap<String, Vec<u8>> {
        let dir = tempfile::tempdir().expect("a directory");
        journal.leave(count, loss, dir.path()).expect("replays the journal");
        files(dir.path()).expect("reads")
    }

    fn of(files: &[(&str, &[u8])]) -> BTreeMap<String, Vec<u8>> {
        files.iter().map(|(path, content)| ((*path).to_owned(), content.to_vec())).collect()
    }

    #[test]
    fn synced_data_survives_and_unsynced_data_may_be_lost() {
        let journal = journal(&[
            (Kind::Create, "a", 0, b""),
            (Kind::Write, "a", 0, b"one"),
            (Kind::Sync, "a", 2, b""),
            (Kind::Write, "a", 3, b"two"),
            // This sync began before the last write, so it does not cover it.
            (Kind::Sync, "a", 3, b""),
            (Kind::Sync, "", 5, b""),
        ]);
        assert_eq!(left(&journal, 6, Loss::Nothing), of(&[("a", b"onetwo")]));
        assert_eq!(left(&journal, 6, Loss::Unsynced), of(&[("a", b"one")]));
        assert_eq!(left(&journal, 2, Loss::Nothing), of(&[("a", b"one")]));
        // The file's directory entry is not synced yet.
        assert_eq!(left(&journal, 5, Loss::Unsynced), of(&[]));
    }

    #[test]
    fn directory_entries_are_durable_once_the_directory_is_synced() {
        let journal = journal(&[
            (Kind::MakeDir, "d", 0, b""),
            (Kind::Create, "d/new", 0, b""),
            (Kind::Write, "d/new", 0, b"x"),
            (Kind::Sync, "d/new", 3, b""),
            (Kind::Sync, "d", 4, b""),
            (Kind::Sync, "", 5, b""),
            (Kind::Rename, "d/new", 0, b"d/old"),
            (Kind::Link, "d/old", 0, b"same"),
            (Kind::Write, "same", 1, b"y"),
            (Kind::Remove, "d/old", 0, b""),
            (Kind::Write, "d/old (deleted)", 0, b"z"),
        ]);
        assert_eq!(left(&journal, 11, Loss::Nothing), of(&[("same", b"xy")]));
        assert_eq!(left(&journal, 11, Loss::Unsynced), of(&[("d/new", b"x")]));
        assert_eq!(left(&journal, 9, Loss::Nothing), of(&[("d/old", b"xy"), ("same", b"xy")]));
        let unknown = self::journal(&[(Kind::Write, "nowhere", 0, b"x")]);
        assert!(unknown.leave(1, Loss::Nothing, Path::new("/nowhere")).is_err());
    }

    #[test]
    fn each_sector_survives_in_one_of_its_written_versions() {
        let journal = journal(&[
            (Kind::Create, "a", 0, b""),
            (Kind::Sync, "", 1, b""),
            (Kind::Write, "a", 0, &[1; 600]),
            (Kind::Write, "a", 600, &[2; 600]),
        ]);
        let mut seen = BTreeSet::new();
        for seed in 0..500 {
            let content = &left(&journal, 4, Loss::Some(Rng::new(seed)))["a"];
            let at = |index: usize| content.get(index).copied();
            // The second sector has nothing, the end of the first write, or that and the start of the second write.
            assert!(matches!((at(599), at(600)), (None | Some(0), None | Some(0)) | (Some(1), _)));
            seen.insert((at(0), at(599), at(600), at(1_199)));
        }
        let none_of_first = seen.iter().filter(|sectors| sectors.0 == Some(0)).count();
        assert!(seen.len() >= 9 && none_of_first >= 3, "{seen:?}");
    }
}
