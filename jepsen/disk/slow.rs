//! A library for `LD_PRELOAD` that makes a disk slow: while there is the file that `GALOO_DISK_SLOW` names, with `PART MS` in it,
//! every sync of a file whose path has that part takes so many milliseconds longer.
#![allow(unsafe_code, reason = "interposes C library functions")]

use std::{
    ffi::{OsString, c_int, c_long},
    path::PathBuf,
    sync::LazyLock,
    time::Duration,
};

static FILE: LazyLock<Option<OsString>> = LazyLock::new(|| std::env::var_os("GALOO_DISK_SLOW"));

/// How much longer a sync of the file takes.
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
    // SAFETY: these take a descriptor and nothing else.
    unsafe { libc::syscall(number, fd) as c_int }
}

/// As the C library's.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}

/// As the C library's.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}
