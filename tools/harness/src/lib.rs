//! Runs real Galoo processes on the local machine, for the demo, the chaos suite and the process tests.
//!
//! - [`Process`]: one child process with its output and log.
//! - [`Cluster`]: nodes with their own directories, ports and logs, which can be bootstrapped, killed and restarted.
//! - [`Galoo`]: runs a CLI command to completion.
//! - [`free_addresses`]: ports that no other test or demo uses.
//! - [`tier`]: case counts and seeds of the test tiers.
//!
//! Every wait for a process has a timeout, and no process outlives its handle. The crate uses only the binary's
//! external interfaces.

mod clock;
mod cluster;
mod command;
mod ports;
mod process;
pub mod tier;

pub use self::{
    clock::{FAKETIME_VARIABLES, faketime, shifted_clock},
    cluster::{Cluster, Node, Replica, Security},
    command::{Galoo, output},
    ports::free_addresses,
    process::Process,
};
