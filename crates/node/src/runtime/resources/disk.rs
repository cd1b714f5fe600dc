//! Rejects writes before the disk is full.
//!
//! A full disk would fail the shared log in the middle of a write, which aborts the node. So part of the disk is
//! reserved: while free space is below the reserve, commands that add data are rejected. Commands already admitted,
//! flushes, segment builds and commands that free space (such as dropping a game) may use the reserve.
//!
//! A group's leader makes this check. Its followers use half of their reserve, and then stop appending entries, so
//! that their disks do not fill either. They catch up when they have space again.
//! A node below its reserve gives up its leaderships where a quorum has space (`placement/leaders.rs`).

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tracing::{info, warn};

/// Interval between checks of the free space.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Free disk space is below the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data directory's file system has {free_bytes} bytes free; writes are rejected below {reserve_bytes} bytes"
)]
pub struct DiskFull {
    /// The free space, in bytes.
    pub free_bytes: u64,
    /// The reserve, in bytes.
    pub reserve_bytes: u64,
}

/// Tracks the free space of the data directory's file system.
pub struct Disk {
    dir: PathBuf,
    reserve_bytes: u64,
    free_bytes: AtomicU64,
}

impl Disk {
    /// Starts tracking the file system that contains `dir`.
    pub fn new(dir: &Path, reserve_bytes: u64) -> Self {
        let disk = Self { dir: dir.to_owned(), reserve_bytes, free_bytes: AtomicU64::new(u64::MAX) };
        disk.refresh();
        disk
    }

    /// Refreshes the free space. If that fails, the old value is kept; a real disk failure surfaces at the next write.
    pub fn refresh(&self) {
        let Ok(found) = rustix::fs::statvfs(&self.dir) else { return };
        let free_bytes = found.f_bavail.saturating_mul(found.f_frsize);
        let before = self.free_bytes.swap(free_bytes, Ordering::Relaxed);
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        let gauge = free_bytes as f64;
        metrics::gauge!("galoo_disk_free_bytes").set(gauge);
        let reserve_bytes = self.reserve_bytes;
        if before >= reserve_bytes / 2 && self.is_exhausted() {
            warn!(
                free_bytes,
                reserve_bytes, "half of the disk reserve is used; this node's followers stop replicating"
            );
        }
        match (before < reserve_bytes, free_bytes < reserve_bytes) {
            (false, true) => warn!(free_bytes, reserve_bytes, "the disk is full; rejecting writes"),
            (true, false) => info!(free_bytes, reserve_bytes, "disk space recovered; accepting writes"),
            _ => {}
        }
    }

    /// Returns the free space above the reserve, in bytes.
    pub fn bytes_free(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed).saturating_sub(self.reserve_bytes)
    }

    /// Returns whether less than half of the reserve is left, so that followers must not append entries.
    pub fn is_exhausted(&self) -> bool {
        self.free_bytes.load(Ordering::Relaxed) < self.reserve_bytes / 2
    }

    /// Fails if the free space is below the reserve.
    pub fn check_capacity(&self) -> Result<(), DiskFull> {
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        let reserve_bytes = self.reserve_bytes;
        if free_bytes < reserve_bytes { Err(DiskFull { free_bytes, reserve_bytes }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_has_capacity_until_the_reserve_is_reached() {
        let dir = tempfile::tempdir().expect("a directory");
        Disk::new(dir.path(), 0).check_capacity().expect("nothing is kept in reserve");
        let refused = Disk::new(dir.path(), u64::MAX).check_capacity().expect_err("everything is");
        assert!(refused.free_bytes > 0 && refused.to_string().contains("bytes free"), "{refused}");
    }
}
