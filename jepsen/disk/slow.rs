//! An `LD_PRELOAD` library that simulates a slow disk.
//!
//! While the file named by `GALOO_DISK_SLOW` exists and contains `PART MS`, every sync of a file whose path contains
//! `PART` is delayed by `MS` milliseconds.
#![allow(unsafe_code, reason = "interposes C library functions")]

use std::{
    ffi::{OsString, c_int, c_long},
    path::PathBuf,
    sync::LazyLock,
    time::Duration,
};

static FILE: LazyLock<Option<OsString>> = LazyLock::new(|| std::env::var_os("GALOO_DISK_SLOW"));

/// Returns the delay to add to a sync of `fd`, if any.
fn delay(fd: c_int) -> Option<Duration> {
    let text = std::fs::read_to_string(FILE.as_ref()?).ok()?;
    let (part, ms) = text.trim().rsplit_once(' ')?;
    let path: PathBuf = std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()?;
    let is_meant = path.to_str()?.contains(part);
    is_meant.then_some(Duration::from_millis(ms.parse().ok()?))
}

fn sync(number: c_long, fd: c_int) -> c_int {
    if let Some(delay) = delay(fd) {
        std::thread::sleep(delay);
    }
    // SAFETY: both system calls take only a descriptor.
    unsafe { libc::syscall(number, fd) as c_int }
}

/// Replaces the C library's `fsync`.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}

/// Replaces the C library's `fdatasync`.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}
