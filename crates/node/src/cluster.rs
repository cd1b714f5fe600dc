//! The node as a member of a cluster: its lifecycle, its connections, replication, placement and recovery.

pub(crate) mod backup;
pub(crate) mod health;
pub mod lifecycle;
pub(crate) mod placement;
pub(crate) mod readiness;
pub mod recovery;
pub(crate) mod replication;
pub mod staging;
pub(crate) mod status;
pub mod transport;
