//! File permissions. Data directories and backups hold password verifiers and signing secrets, so only their owner may
//! read them. Exports exist to be read by others, so they follow the umask with which the process was started.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::OnceLock,
};

use nix::sys::stat::{Mode, umask};

const GROUP_AND_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;

static INITIAL_UMASK: OnceLock<u32> = OnceLock::new();

/// The users that may read a local file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// Only the user of the process, after [`make_new_files_private`].
    Owner,
    /// The users that the initial umask of the process admits.
    Umask,
}

/// Gives the files and directories that the process creates from now on the modes 0600 and 0700.
///
/// It sets the umask, because RocksDB and raft-engine have no option for the mode.
pub fn make_new_files_private() {
    INITIAL_UMASK.get_or_init(|| umask(Mode::S_IRWXG | Mode::S_IRWXO).bits());
}

/// Closes an existing directory to other users, and with it the files that earlier releases have written there.
///
/// A directory such as `/tmp`, or a mount point that belongs to another user, stays as it is.
pub fn make_private(dir: &Path) {
    let Ok(mode) = fs::metadata(dir).map(|metadata| metadata.permissions().mode()) else { return };
    if mode & GROUP_AND_OTHERS != 0
        && mode & STICKY == 0
        && let Err(error) = fs::set_permissions(dir, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot close the directory to other users");
    }
}

impl Readers {
    /// Opens a file or directory that the process has just created to these readers.
    pub(super) fn admit(self, created: &Path) -> io::Result<()> {
        let Some(initial) = INITIAL_UMASK.get().filter(|_| self == Self::Umask) else { return Ok(()) };
        let metadata = fs::metadata(created)?;
        let wanted = if metadata.is_dir() { 0o777 } else { 0o666 } & !initial;
        fs::set_permissions(created, Permissions::from_mode(metadata.permissions().mode() | wanted))
    }

    /// Creates a directory and its missing ancestors for these readers. Returns how many were missing.
    pub(super) fn create_dirs(self, dir: &Path) -> io::Result<usize> {
        let dir = std::path::absolute(dir)?;
        let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
        fs::create_dir_all(&dir)?;
        dir.ancestors().take(missing).try_for_each(|created| self.admit(created))?;
        Ok(missing)
    }
}
