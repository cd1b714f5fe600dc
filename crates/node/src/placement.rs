//! Placement of replicas and leaders: membership changes, shard splits and merges, and the balancer.
//!
//! The decisions are in `galoo_cluster`. These modules supply the clock and perform the I/O.

pub(crate) mod balancer;
pub(crate) mod growth;
pub(crate) mod leaders;
pub(crate) mod location;
mod low_disk;
pub(crate) mod members;
pub(crate) mod merges;
pub(crate) mod reconcile;
pub(crate) mod regrowth;
pub(crate) mod removal;
pub(crate) mod splits;
