//! An `LD_PRELOAD` library that records every write, rename, removal and completed `fsync` in one directory.
//! `galoo_jepsen::disk` replays the journal to reconstruct the states that a power loss could have left.
//!
//! The library interposes C library functions and issues the system calls itself. Changes to the directory are
//! serialized, so the journal has them in their true order; syncs run concurrently with them. Each call resolves its
//! descriptor through `/proc`, so duplicated descriptors and renames need no tracking. Writes through memory maps,
//! io_uring and C stdio streams are not recorded; Galoo uses none of them for files that matter to recovery.
#![allow(unsafe_code, reason = "interposes C library functions")]
#![allow(clippy::missing_safety_doc, reason = "same safety contracts as the C functions they replace")]

#[path = "../src/disk/journal.rs"]
mod journal;

use std::{
    ffi::{CStr, OsStr, OsString, c_char, c_int, c_long, c_uint, c_void},
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Component, Path, PathBuf},
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use journal::{DIR_VARIABLE, HANG_VARIABLE, JOURNAL_VARIABLE, Kind, Record};
use libc::{iovec, mode_t, off64_t, size_t, ssize_t, syscall};

/// Maximum length of a path.
const PATH_BYTES_MAX: usize = 4_096;
/// Maximum length of a thread name, including the terminating NUL.
const WORKER_BYTES_MAX: usize = 16;

/// Interval between checks of whether the disk still hangs.
const HANG_STEP: Duration = Duration::from_millis(5);
/// Suffix of the files whose writes hang.
const HANGS_FOR: &str = ".sst";

struct Recorder {
    dir: PathBuf,
    hang: Option<PathBuf>,
    journal: c_int,
    /// Length of the journal in bytes. The lock also serializes changes to the directory.
    position: Mutex<u64>,
}

/// `None` if the environment does not name both a directory and a journal.
static RECORDER: LazyLock<Option<Recorder>> = LazyLock::new(|| {
    let (dir, journal) = (std::env::var_os(DIR_VARIABLE)?, std::env::var_os(JOURNAL_VARIABLE)?);
    let mut path = journal.into_vec();
    path.push(0);
    let flags = libc::O_CREAT | libc::O_APPEND | libc::O_WRONLY | libc::O_CLOEXEC;
    // SAFETY: the path is NUL-terminated.
    let journal = unsafe { syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags, 0o644) };
    assert!(journal >= 0, "failed to open the journal");
    // SAFETY: the call takes no pointers.
    let position = unsafe { syscall(libc::SYS_lseek, journal, 0, libc::SEEK_END) };
    let position = Mutex::new(u64::try_from(position).expect("failed to seek to the end of the journal"));
    let hang = std::env::var_os(HANG_VARIABLE).map(PathBuf::from);
    Some(Recorder { dir: dir.into(), hang, journal: journal as c_int, position })
});

impl Recorder {
    fn lock_position(&self) -> MutexGuard<'_, u64> {
        self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks while writes to `path` are set to hang.
    fn wait(&self, path: &str) {
        let hangs = || self.hang.as_ref().is_some_and(|hang| hang.exists());
        while path.ends_with(HANGS_FOR) && hangs() {
            std::thread::sleep(HANG_STEP);
        }
    }

    /// Returns `path` relative to the recorded directory, or `None` if it is outside.
    fn inside(&self, path: &Path) -> Option<String> {
        Some(path.strip_prefix(&self.dir).ok()?.to_str()?.to_owned())
    }

    fn append(&self, position: &mut u64, kind: Kind, number: u64, path: String, data: Vec<u8>) {
        let bytes = Record { kind, number, path, data, worker: worker() }.encode();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            // SAFETY: `rest` is valid for reads of its length.
            let written = unsafe { syscall(libc::SYS_write, self.journal, rest.as_ptr(), rest.len()) };
            assert!(written > 0, "failed to write the journal");
            rest = &rest[written as usize..];
        }
        *position += bytes.len() as u64;
    }
}

/// Returns the name of the calling thread.
fn worker() -> String {
    let mut name = [0_u8; WORKER_BYTES_MAX];
    // SAFETY: the buffer has the 16 bytes that `PR_GET_NAME` requires.
    unsafe { syscall(libc::SYS_prctl, libc::PR_GET_NAME, name.as_mut_ptr()) };
    name.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect()
}

/// Returns the path that a file descriptor refers to.
fn path_of(fd: c_int) -> Option<PathBuf> {
    let link = format!("/proc/self/fd/{fd}\0");
    let mut path = vec![0; PATH_BYTES_MAX];
    // SAFETY: `link` is NUL-terminated, and `path` is valid for writes of its length.
    let bytes = unsafe { syscall(libc::SYS_readlinkat, libc::AT_FDCWD, link.as_ptr(), path.as_mut_ptr(), path.len()) };
    path.truncate(usize::try_from(bytes).ok()?);
    Some(OsString::from_vec(path).into())
}

/// Returns the absolute path without `.` and `..`. Symbolic links are not resolved; the recorded directory has none.
unsafe fn path_at(dir: c_int, path: *const c_char) -> Option<PathBuf> {
    // SAFETY: the caller of the C function passes a NUL-terminated path.
    let path = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()));
    let start = match (path.is_absolute(), dir) {
        (true, _) => PathBuf::new(),
        (false, libc::AT_FDCWD) => std::env::current_dir().ok()?,
        (false, dir) => path_of(dir)?,
    };
    let mut found = PathBuf::from("/");
    for part in start.join(path).components() {
        match part {
            Component::Normal(name) => found.push(name),
            Component::ParentDir => _ = found.pop(),
            _ => {}
        }
    }
    Some(found)
}

/// Runs a system call on `fd`, and records it if it succeeds and the file is in the recorded directory.
fn on_file(
    fd: c_int,
    call: impl Fn() -> c_long,
    kind: Kind,
    payload: impl Fn(c_long) -> Option<(u64, Vec<u8>)>,
) -> c_long {
    let Some(recorder) = &*RECORDER else { return call() };
    let inside = || recorder.inside(&path_of(fd)?);
    match inside() {
        None => return call(),
        Some(path) if kind == Kind::Write => recorder.wait(&path),
        Some(_) => {}
    }
    let mut position = recorder.lock_position();
    let path = inside();
    let done = call();
    if done >= 0
        && let Some(path) = path
        && let Some((number, data)) = payload(done)
    {
        recorder.append(&mut position, kind, number, path, data);
    }
    done
}

/// Runs a system call on one or two paths, and records it if it succeeds and `path` is in the recorded directory.
fn on_names(path: Option<PathBuf>, to: Option<PathBuf>, call: impl Fn() -> c_long, kind: Kind) -> c_int {
    let Some(recorder) = &*RECORDER else { return call() as c_int };
    let inside = |path: &Option<PathBuf>| recorder.inside(path.as_ref()?);
    let (Some(path), to) = (inside(&path), inside(&to)) else { return call() as c_int };
    let mut position = recorder.lock_position();
    let done = call();
    if done >= 0 {
        recorder.append(&mut position, kind, 0, path, to.unwrap_or_default().into_bytes());
    }
    done as c_int
}

unsafe fn open_at(dir: c_int, name: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller of the C function passes a NUL-terminated path.
    let call = || unsafe { syscall(libc::SYS_openat, dir, name, flags, mode) };
    let changes = flags & (libc::O_CREAT | libc::O_TRUNC) != 0;
    // SAFETY: as above.
    let path = if changes { unsafe { path_at(dir, name) } } else { None };
    let inside = |recorder: &Recorder| recorder.inside(path.as_ref()?);
    let Some((recorder, path)) = RECORDER.as_ref().and_then(|recorder| Some((recorder, inside(recorder)?))) else {
        return call() as c_int;
    };
    let mut position = recorder.lock_position();
    // SAFETY: as above.
    let existed = unsafe { syscall(libc::SYS_faccessat, dir, name, libc::F_OK) } == 0;
    let opened = call();
    if opened >= 0 {
        match (existed, flags & libc::O_TRUNC != 0) {
            (false, _) => recorder.append(&mut position, Kind::Create, 0, path, Vec::new()),
            (true, true) => recorder.append(&mut position, Kind::Resize, 0, path, Vec::new()),
            (true, false) => {}
        }
    }
    opened as c_int
}

/// Returns the offset at which the write that just advanced the descriptor's file position began.
fn began(fd: c_int, written: c_long) -> Option<u64> {
    // SAFETY: the call takes no pointers.
    let file_position = unsafe { syscall(libc::SYS_lseek, fd, 0, libc::SEEK_CUR) };
    u64::try_from(file_position - written).ok()
}

unsafe fn bytes_of(from: *const c_void, count: c_long) -> Vec<u8> {
    // SAFETY: the kernel has just read `count` bytes from this address.
    unsafe { std::slice::from_raw_parts(from.cast(), count as usize) }.to_vec()
}

unsafe fn concatenate(parts: *const iovec, count: c_int, bytes: c_long) -> Vec<u8> {
    // SAFETY: the kernel has just read these `count` elements.
    let parts = unsafe { std::slice::from_raw_parts(parts, count as usize) };
    let mut all = Vec::new();
    for part in parts {
        // SAFETY: as above.
        all.extend(unsafe { bytes_of(part.iov_base, part.iov_len as c_long) });
    }
    all.truncate(bytes as usize);
    all
}

unsafe fn pwrite_at(fd: c_int, from: *const c_void, count: size_t, offset: off64_t) -> ssize_t {
    // SAFETY: the caller of the C function passes a buffer of `count` bytes.
    let call = || unsafe { syscall(libc::SYS_pwrite64, fd, from, count, offset) };
    on_file(fd, call, Kind::Write, |written| Some((offset as u64, unsafe { bytes_of(from, written) }))) as ssize_t
}

fn resize(fd: c_int, length: off64_t) -> c_int {
    // SAFETY: the call takes no pointers.
    let call = || unsafe { syscall(libc::SYS_ftruncate, fd, length) };
    on_file(fd, call, Kind::Resize, |_| Some((length as u64, Vec::new()))) as c_int
}

/// Records an `fallocate` that can extend the file. `FALLOC_FL_KEEP_SIZE` changes no content and passes through. Other
/// modes are unused and fail, so that no change goes unrecorded.
fn allocate(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int {
    // SAFETY: the call takes no pointers.
    let call = || unsafe { syscall(libc::SYS_fallocate, fd, mode, offset, length) };
    match mode {
        libc::FALLOC_FL_KEEP_SIZE => call() as c_int,
        0 => {
            let grown = |_| {
                // SAFETY: the call takes no pointers.
                let end = unsafe { syscall(libc::SYS_lseek, fd, 0, libc::SEEK_END) };
                Some((u64::try_from(end).ok()?, Vec::new()))
            };
            preserving_position(fd, || on_file(fd, call, Kind::Resize, grown)) as c_int
        }
        _ => refused(libc::EOPNOTSUPP) as c_int,
    }
}

/// Runs `call` and then restores the descriptor's file position.
fn preserving_position(fd: c_int, call: impl Fn() -> c_long) -> c_long {
    // SAFETY: the call takes no pointers.
    let file_position = unsafe { syscall(libc::SYS_lseek, fd, 0, libc::SEEK_CUR) };
    let done = call();
    // SAFETY: as above.
    unsafe { syscall(libc::SYS_lseek, fd, file_position, libc::SEEK_SET) };
    done
}

fn refused(error: c_int) -> c_long {
    // SAFETY: `errno` is thread-local.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// Runs and records a sync. Syncs run concurrently with writes, so a sync covers only the writes before its start.
fn sync(number: c_long, fd: c_int) -> c_int {
    // SAFETY: the call takes no pointers.
    let call = || unsafe { syscall(number, fd) };
    let Some(recorder) = &*RECORDER else { return call() as c_int };
    let inside = || recorder.inside(&path_of(fd)?);
    if inside().is_none() {
        return call() as c_int;
    }
    let began = *recorder.lock_position();
    let done = call();
    if done >= 0 {
        let mut position = recorder.lock_position();
        if let Some(path) = inside() {
            recorder.append(&mut position, Kind::Sync, began, path, Vec::new());
        }
    }
    done as c_int
}

/// The interposed C library functions.
mod c {
    use super::*;

    macro_rules! functions {
        ($($(#[$meta:meta])* fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty = $body:expr;)*) => {
            $(#[unsafe(no_mangle)] unsafe extern "C" fn $name($($argument: $type),*) -> $result {
                // SAFETY: the caller upholds the contract of the C function.
                #[allow(unused_unsafe, reason = "some functions take no pointers")]
                unsafe { $body }
            })*
        };
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn open(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
        let has_mode = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
        // SAFETY: the caller upholds the contract of the C function, which has a mode if it creates a file.
        unsafe { open64(path, flags, if has_mode { rest.next_arg() } else { 0 }) }
    }

    // The other forms of `open` are variadic too. Their `mode` is passed like a fixed argument, and is read only when a
    // file is created.
    functions! {
        fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int = open_at(libc::AT_FDCWD, path, flags, mode);
        fn openat(at: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int = open_at(at, path, flags, mode);
        fn openat64(at: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int = open_at(at, path, flags, mode);
        fn creat(path: *const c_char, mode: mode_t) -> c_int =
            open_at(libc::AT_FDCWD, path, libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC, mode);
        fn write(fd: c_int, from: *const c_void, count: size_t) -> ssize_t = {
            let call = || syscall(libc::SYS_write, fd, from, count);
            on_file(fd, call, Kind::Write, |written| Some((began(fd, written)?, bytes_of(from, written)))) as ssize_t
        };
        fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t = {
            let call = || syscall(libc::SYS_writev, fd, parts, count);
            let payload = |written| Some((began(fd, written)?, concatenate(parts, count, written)));
            on_file(fd, call, Kind::Write, payload) as ssize_t
        };
        fn pwrite(fd: c_int, from: *const c_void, count: size_t, offset: off64_t) -> ssize_t =
            pwrite_at(fd, from, count, offset);
        fn pwrite64(fd: c_int, from: *const c_void, count: size_t, offset: off64_t) -> ssize_t =
            pwrite_at(fd, from, count, offset);
        fn ftruncate(fd: c_int, length: off64_t) -> c_int = resize(fd, length);
        fn ftruncate64(fd: c_int, length: off64_t) -> c_int = resize(fd, length);
        fn fallocate(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int = allocate(fd, mode, offset, length);
        fn fallocate64(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int =
            allocate(fd, mode, offset, length);
        fn fsync(fd: c_int) -> c_int = sync(libc::SYS_fsync, fd);
        fn fdatasync(fd: c_int) -> c_int = sync(libc::SYS_fdatasync, fd);
        fn rename(from: *const c_char, to: *const c_char) -> c_int =
            renameat2(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0);
        fn renameat(at: c_int, from: *const c_char, to_at: c_int, to: *const c_char) -> c_int =
            renameat2(at, from, to_at, to, 0);
        fn renameat2(at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_uint) -> c_int = {
            let call = || syscall(libc::SYS_renameat2, at, from, to_at, to, flags);
            on_names(path_at(at, from), path_at(to_at, to), call, Kind::Rename)
        };
        fn link(from: *const c_char, to: *const c_char) -> c_int = linkat(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0);
        fn linkat(at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_int) -> c_int = {
            let call = || syscall(libc::SYS_linkat, at, from, to_at, to, flags);
            on_names(path_at(at, from), path_at(to_at, to), call, Kind::Link)
        };
        fn unlink(path: *const c_char) -> c_int = unlinkat(libc::AT_FDCWD, path, 0);
        fn rmdir(path: *const c_char) -> c_int = unlinkat(libc::AT_FDCWD, path, libc::AT_REMOVEDIR);
        fn unlinkat(at: c_int, path: *const c_char, flags: c_int) -> c_int = {
            let call = || syscall(libc::SYS_unlinkat, at, path, flags);
            on_names(path_at(at, path), None, call, Kind::Remove)
        };
        fn mkdir(path: *const c_char, mode: mode_t) -> c_int = mkdirat(libc::AT_FDCWD, path, mode);
        fn mkdirat(at: c_int, path: *const c_char, mode: mode_t) -> c_int = {
            let call = || syscall(libc::SYS_mkdirat, at, path, mode);
            on_names(path_at(at, path), None, call, Kind::MakeDir)
        };
        // These fail with `ENOSYS`, so callers fall back to `read` and `write`, which are recorded.
        fn copy_file_range(_from: c_int, _at: *mut off64_t, _to: c_int, _to_at: *mut off64_t, _count: size_t, _flags: c_uint) -> ssize_t =
            refused(libc::ENOSYS) as ssize_t;
        fn sendfile(_to: c_int, _from: c_int, _at: *mut off64_t, _count: size_t) -> ssize_t = refused(libc::ENOSYS) as ssize_t;
        fn sendfile64(_to: c_int, _from: c_int, _at: *mut off64_t, _count: size_t) -> ssize_t = refused(libc::ENOSYS) as ssize_t;
    }
}
