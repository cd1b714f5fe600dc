//! Fault-injection testing for Galoo.
//!
//! - [`chaos`]: the chaos runner, which injects faults into real nodes and checks the histories of their clients.
//! - [`sim`]: a deterministic simulator. It runs the production Raft loop, state machines (shards and meta group) and
//!   router in one thread on virtual time, over a log, engine and network with seeded faults.
//! - [`process`]: a cluster of real `galoo` processes, which `tests/suite/process.rs` kills and restarts.
//! - [`calls`] and [`history`]: client requests, and checks of the stored data against their outcomes.
//! - [`disk`]: the state of a data directory after a power loss. `tests/suite/disk.rs` crashes a recorded node at every
//!   kind of write.
//!
//! Single-node crash tests are in `server/tests`.

pub mod calls;
pub mod chaos;
pub mod disk;
pub mod history;
pub mod process;
pub mod sim;
