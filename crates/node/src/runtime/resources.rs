//! Disk and memory limits, and the errors that reject writes when a limit is reached.

pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod capacity;
pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod memory;
pub(crate) mod watchdog;
