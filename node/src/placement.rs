//! Placement of replicas and leaders: membership changes, shard splits and merges, and the balancer.

pub(crate) mod balancer;
pub(crate) mod growth;
pub(crate) mod leaders;
pub(crate) mod location;
pub(crate) mod members;
pub(crate) mod merges;
pub(crate) mod reconcile;
pub(crate) mod splits;
