//! Fault-injection testing for Galoo.
//!
//! - [`sim`]: a deterministic simulator. It runs the production Raft loop, state machines (shards and meta group) and
//!   router in one thread on virtual time, over a log, engine and network with seeded faults.
//! - [`process`]: a cluster of real `galoo` processes, which `tests/suite/process.rs` kills and restarts.
//! - [`calls`] and [`history`]: client requests, and checks of the stored data against their outcomes.
//! - [`register`]: a linearizability checker for registers.
//! - [`disk`]: the state of a data directory after a power loss. `tests/suite/disk.rs` crashes a recorded node at every
//!   kind of write.
//!
//! Single-node crash tests are in `server/tests`.

pub mod calls;
pub mod disk;
pub mod history;
pub mod process;
pub mod register;
pub mod sim;
