//! The binary's allocator.

use std::ptr::null_mut;

/// Returns freed memory to the operating system. The allocator otherwise takes ten seconds for that, and after large
/// queries it is hundreds of megabytes.
#[expect(unsafe_code, reason = "jemalloc has no safe wrapper for this call")]
pub(crate) fn release_freed_memory() {
    // 4096 is `MALLCTL_ARENAS_ALL`.
    let name = c"arena.4096.purge";
    // SAFETY: The name is a C string, and this control neither reads nor writes a value. Any thread may call it.
    let status = unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    debug_assert_eq!(status, 0, "jemalloc does not know {name:?}");
}
