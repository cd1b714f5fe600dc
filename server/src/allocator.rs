//! The binary's allocator.

/// Returns freed memory to the operating system. The allocator otherwise keeps it until the same threads allocate
/// again, which after large queries is hundreds of megabytes.
#[expect(unsafe_code, reason = "mimalloc has no safe wrapper for this function")]
pub(crate) fn release_freed_memory() {
    // SAFETY: The function takes no pointer, and any thread may call it at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
