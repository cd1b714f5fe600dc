//! An `LD_PRELOAD` library that makes a node's disk misbehave and routes its connections through proxies.
//!
//! While the file named by `GALOO_DISK_FAULT` contains `PART FAULT`, the fault applies to every file whose path
//! contains
//! `PART`:
//!
//! | `FAULT` | Effect |
//! |---|---|
//! | a number | Each sync is delayed by that many milliseconds. |
//! | `hang` | Writes and syncs block. |
//! | `full` | Writes fail with `ENOSPC`. |
//! | `error` | Syncs fail with `EIO`. |
//! | `ignore-syncs` | Syncs succeed and do nothing. |
//!
//! `GALOO_PROXY_PORTS=7400:9000,7401:9001` replaces the ports of outgoing IPv4 loopback connections.
//!
//! Calls continue in the next library, so this one can be loaded before the disk recorder.
#![allow(unsafe_code, reason = "interposes C library functions")]

use std::{
    ffi::{OsString, c_int, c_void},
    net::Ipv4Addr,
    sync::LazyLock,
    thread::sleep,
    time::Duration,
};

use libc::{iovec, off64_t, size_t, sockaddr, sockaddr_in, socklen_t, ssize_t};

/// Interval between checks of whether the disk still hangs.
const HANG_STEP: Duration = Duration::from_millis(10);

static FILE: LazyLock<Option<OsString>> = LazyLock::new(|| std::env::var_os("GALOO_DISK_FAULT"));

static PROXY_PORTS: LazyLock<Vec<(u16, u16)>> = LazyLock::new(|| {
    let pair = |text: &str| text.split_once(':').and_then(|(from, to)| from.parse().ok().zip(to.parse().ok()));
    std::env::var("GALOO_PROXY_PORTS").unwrap_or_default().split(',').filter_map(pair).collect()
});

/// Returns the fault that applies to `fd`, after waiting for the end of a hang.
fn fault(fd: c_int) -> Option<String> {
    loop {
        let text = std::fs::read_to_string(FILE.as_ref()?).ok()?;
        let (part, fault) = text.trim().rsplit_once(' ')?;
        if !std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()?.to_str()?.contains(part) {
            return None;
        }
        if fault != "hang" {
            return Some(fault.to_owned());
        }
        sleep(HANG_STEP);
    }
}

fn fail(error: c_int) -> c_int {
    // SAFETY: `errno` is thread-local.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// Returns the result of a write that must not reach the disk.
fn faulty_write(fd: c_int) -> Option<ssize_t> {
    (fault(fd)? == "full").then(|| fail(libc::ENOSPC) as ssize_t)
}

/// Returns the result of a sync that must not reach the disk.
fn faulty_sync(fd: c_int) -> Option<c_int> {
    match fault(fd)?.as_str() {
        "error" => Some(fail(libc::EIO)),
        "ignore-syncs" => Some(0),
        delay_ms => {
            sleep(Duration::from_millis(delay_ms.parse().ok()?));
            None
        }
    }
}

/// Connects to the proxy of `address`, if it has one.
unsafe fn connect_to_proxy(fd: c_int, address: *const sockaddr, length: socklen_t) -> Option<c_int> {
    if address.is_null() || length as usize != size_of::<sockaddr_in>() {
        return None;
    }
    // SAFETY: the caller of the C function passes an address of `length` bytes.
    let mut address = unsafe { address.cast::<sockaddr_in>().read_unaligned() };
    let is_loopback = Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)).is_loopback();
    if c_int::from(address.sin_family) != libc::AF_INET || !is_loopback {
        return None;
    }
    address.sin_port = PROXY_PORTS.iter().find(|(port, _)| port.to_be() == address.sin_port)?.1.to_be();
    // SAFETY: the copy has `length` bytes.
    Some(unsafe { libc::syscall(libc::SYS_connect, fd, &raw const address, length) } as c_int)
}

/// Defines C functions that return `$replaced` if it is `Some`, and otherwise call the next library's function.
macro_rules! interpose {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty = $replaced:expr;)*) => {
        $(#[unsafe(no_mangle)] unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            type Function = unsafe extern "C" fn($($type),*) -> $result;
            // SAFETY: the name is NUL-terminated, and the C library defines the function with this signature.
            static NEXT: LazyLock<Function> = LazyLock::new(|| unsafe {
                let next = libc::dlsym(libc::RTLD_NEXT, concat!(stringify!($name), "\0").as_ptr().cast());
                std::mem::transmute::<*mut c_void, Function>(next)
            });
            // SAFETY: the caller upholds the contract of the C function.
            unsafe { $replaced.unwrap_or_else(|| NEXT($($argument),*)) }
        })*
    };
}

interpose! {
    fn write(fd: c_int, from: *const c_void, count: size_t) -> ssize_t = faulty_write(fd);
    fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t = faulty_write(fd);
    fn pwrite(fd: c_int, from: *const c_void, count: size_t, offset: off64_t) -> ssize_t = faulty_write(fd);
    fn pwrite64(fd: c_int, from: *const c_void, count: size_t, offset: off64_t) -> ssize_t = faulty_write(fd);
    fn fsync(fd: c_int) -> c_int = faulty_sync(fd);
    fn fdatasync(fd: c_int) -> c_int = faulty_sync(fd);
    fn connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int = connect_to_proxy(fd, address, length);
}
