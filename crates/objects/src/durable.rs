//! Writes local files so that they survive a power loss.
//!
//! A file is written under a temporary name, synced, and then given its final name, after which its directories are
//! synced. After a power loss, a file is therefore complete or absent, and it is present if its write had returned.
//! All functions block.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use object_store::PutPayload;

use crate::Readers;

/// Durably creates the export directory if it is missing, and returns its canonical path.
pub(super) fn create_root(root: &Path, readers: Readers) -> io::Result<PathBuf> {
    let missing = readers.create_dirs(root)?;
    let root = root.canonicalize()?;
    root.ancestors().skip(1).take(missing).try_for_each(sync_dir)?;
    Ok(root)
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// A file that does not have its final name yet. Dropping it removes the temporary name.
#[derive(Debug)]
pub(super) struct StagedFile {
    file: File,
    /// The export directory.
    root: PathBuf,
    /// The final path.
    path: PathBuf,
    /// `.NAME#N` beside the final path. `object_store` omits such a name from listings, and Hive readers skip it.
    temporary: PathBuf,
    /// After a rename, another writer may have reused the temporary name.
    is_renamed: AtomicBool,
}

impl StagedFile {
    /// Starts the file `path`, which is below `root`, and creates its directories. Fails if `root` is gone: its file
    /// system may be unmounted, and a file in its place would be lost.
    pub(super) fn create(root: PathBuf, path: PathBuf, readers: Readers) -> io::Result<Self> {
        let dirs: Vec<&Path> = path.ancestors().skip(1).take_while(|dir| *dir != root).collect();
        for dir in dirs.into_iter().rev() {
            match fs::create_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => created.and_then(|()| readers.admit(dir))?,
            }
        }
        let mut number = 1u64;
        loop {
            let mut name = std::ffi::OsString::from(".");
            name.push(path.file_name().unwrap_or_default());
            name.push(format!("#{number}"));
            let temporary = path.with_file_name(name);
            match File::create_new(&temporary) {
                Ok(file) => {
                    let staged = Self { file, root, path, temporary, is_renamed: AtomicBool::new(false) };
                    return readers.admit(&staged.temporary).map(|()| staged);
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn write_at(&self, payload: &PutPayload, mut offset: u64) -> io::Result<()> {
        for bytes in payload {
            self.file.write_all_at(bytes, offset)?;
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Durably gives the file its final name, replacing any file with that name.
    pub(super) fn commit(&self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.path)?;
        self.is_renamed.store(true, Ordering::Relaxed);
        self.sync_dirs()
    }

    /// Durably gives the file its final name. Fails with [`io::ErrorKind::AlreadyExists`] if that name is taken.
    pub(super) fn commit_new(&self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::hard_link(&self.temporary, &self.path)?;
        // After an error, an Iceberg commit counts as successful if it can read the file back. It must not find one
        // that a power loss could still remove.
        self.sync_dirs().inspect_err(|_| drop(fs::remove_file(&self.path)))
    }

    /// Syncs every directory up to the root, since an earlier writer may have created one and failed before its sync.
    fn sync_dirs(&self) -> io::Result<()> {
        self.path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.root)).try_for_each(sync_dir)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !*self.is_renamed.get_mut()
            && let Err(error) = fs::remove_file(&self.temporary)
        {
            tracing::warn!(path = %self.temporary.display(), %error, "failed to remove a temporary file");
        }
    }
}
