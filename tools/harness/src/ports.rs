//! Allocation of loopback TCP ports that is safe across processes.
//!
//! Nodes must know each other's addresses before they start, and a killed node restarts on its old address. A port
//! therefore has to stay reserved while nothing listens on it.
//!
//! A process reserves a block of TCP ports by binding a UDP socket to the first port number of the block. The socket
//! carries no traffic and serves as an advisory lock. Unlike a lock file, it works for every user and temporary
//! directory, and leaves nothing behind when the process exits.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    sync::{LazyLock, Mutex, PoisonError},
};

use anyhow::{Context, Result};

/// Below the ephemeral range, so the kernel does not assign these ports to outgoing connections.
const PORTS: Range<u16> = 12_000..32_000;
/// Ports per lock. One lock per port would use hundreds of file descriptors under `cargo test`.
const BLOCK_PORTS: u16 = 32;
const BLOCKS: u16 = (PORTS.end - PORTS.start) / BLOCK_PORTS;

/// Returns `count` loopback addresses with unused TCP ports.
///
/// The ports stay reserved until this process exits: no other call returns them, in this process or in another one.
/// Programs that do not use this function can still bind them.
///
/// # Errors
/// All ports from 12000 to 31999 are reserved or in use.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    // Starting at a different block in each process avoids reusing the ports of a process that has just exited.
    static ALLOCATOR: LazyLock<Mutex<Allocator>> = LazyLock::new(|| Mutex::new(Allocator::new(std::process::id())));
    ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner).allocate(count)
}

/// Hands out each port of its reserved blocks at most once. Dropping it releases the blocks.
struct Allocator {
    /// The block at which the search for an unreserved block starts.
    first_block: u16,
    locks: Vec<UdpSocket>,
    /// The ports of the newest block that have not been tried yet.
    untried: Range<u16>,
}

impl Allocator {
    fn new(offset: u32) -> Self {
        let first_block = u16::try_from(offset % u32::from(BLOCKS)).unwrap_or_default();
        Self { first_block, locks: Vec::new(), untried: 0..0 }
    }

    fn allocate(&mut self, count: usize) -> Result<Vec<SocketAddr>> {
        let mut found = Vec::with_capacity(count);
        while found.len() < count {
            let port = self.next_port().with_context(|| {
                format!("found only {} of {count} free ports in the range {PORTS:?} of 127.0.0.1", found.len())
            })?;
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if TcpListener::bind(address).is_ok() {
                found.push(address);
            }
        }
        Ok(found)
    }

    /// Returns the next reserved port, or `None` if the current block is exhausted and no other can be reserved.
    fn next_port(&mut self) -> Option<u16> {
        if self.untried.is_empty() {
            let (start, lock) = (0..BLOCKS).find_map(|step| {
                let start = PORTS.start + (self.first_block + step) % BLOCKS * BLOCK_PORTS;
                Some((start, UdpSocket::bind((Ipv4Addr::LOCALHOST, start)).ok()?))
            })?;
            self.locks.push(lock);
            self.untried = start..start + BLOCK_PORTS;
        }
        self.untried.next()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, env, process::Command};

    use super::*;

    /// More than one block.
    const COUNT: usize = 40;
    /// Set in the child process that the test starts.
    const CHILD_VARIABLE: &str = "GALOO_HARNESS_TEST_PORTS";

    #[test]
    fn repeated_calls_return_different_ports() {
        let addresses: BTreeSet<_> = (0..3).flat_map(|_| free_addresses(COUNT).expect("free ports")).collect();
        assert_eq!(addresses.len(), 3 * COUNT);
    }

    #[test]
    fn a_port_with_a_listener_is_skipped() {
        let mut allocator = Allocator::new(1);
        let address = allocator.allocate(1).expect("a free port")[0];
        // A child process that another test forks can briefly inherit the allocator's probe, which has the same effect.
        let listener = TcpListener::bind(address);
        allocator.untried.start = address.port();
        let next = allocator.allocate(1).expect("a free port")[0];
        assert!(listener.is_err() || next != address, "{address} has a listener");
    }

    /// Both processes start their search at the same block, and neither listens on its ports.
    #[test]
    fn two_processes_get_different_ports() {
        let mut allocator = Allocator::new(0);
        let ours: BTreeSet<u16> = allocator.allocate(COUNT).expect("free ports").iter().map(SocketAddr::port).collect();
        if env::var_os(CHILD_VARIABLE).is_some() {
            for port in ours {
                println!("reserved={port}");
            }
            return;
        }
        let mut command = Command::new(env::current_exe().expect("this executable"));
        command.args(["--exact", "--nocapture", "ports::tests::two_processes_get_different_ports"]);
        let output = command.env(CHILD_VARIABLE, "1").output().expect("runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        let theirs: BTreeSet<u16> =
            printed.lines().filter_map(|line| line.split_once("reserved=")?.1.parse().ok()).collect();
        assert_eq!(theirs.len(), COUNT, "{printed}");
        assert!(ours.is_disjoint(&theirs), "{ours:?} overlaps {theirs:?}");
    }
}
