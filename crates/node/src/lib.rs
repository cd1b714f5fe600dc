//! One running Galoo node, as a library. It has no client protocol and no SQL engine.
//!
//! | module | responsibility |
//! |---|---|
//! | [`lifecycle`] | the data directory; bootstrapping, joining and rejoining a cluster |
//! | [`service`] | the operations that protocols call |
//! | [`access`] | authentication, authorization, rate limits and the audit log |
//! | `catalog` | games, families, properties, rollups, views and users |
//! | `clock` | cluster time, timestamps and the probes that check the wall clock |
//! | [`cold`] | the object store for old segments |
//! | `placement` | replica membership, splits, merges and the balancer |
//! | `replication` | the Raft thread and the apply threads |
//! | [`transport`] | connections to and from other nodes |
//! | `remote_read` | reads of shards that have no replica on this node |
//! | `background` | compaction, rollup materialization, scrubbing and repair |
//! | [`staging`] | hidden games that a restore fills, replicates and publishes |
//! | `backup` | serving snapshots and log entries to the coordinator of backups |
//! | `resources` | disk, memory and file descriptor limits |
//! | [`recovery`] | rebuilding a cluster from a surviving minority |
//! | `token_bucket` | the arithmetic that the rate limits share |
//! | `readiness` | whether the node should receive client traffic |
//!
//! To run a node, call [`NodeHandle::open`] with a [`Config`], then [`NodeHandle::start_node`] and [`Workers::spawn`].

pub mod access;
mod background;
mod backup;
mod catalog;
mod clock;
pub mod cold;
pub mod config;
mod error;
pub mod lifecycle;
mod node;
mod placement;
mod readiness;
pub mod recovery;
mod remote_read;
mod replication;
mod resources;
pub mod service;
pub mod staging;
mod token_bucket;
pub mod transport;

pub use galoo_proto::meta::ApiKeyScope;

pub use self::{
    background::{Workers, retention_hold::periodic_table},
    catalog::api_keys::ApiKeyGrant,
    catalog::rollup_types::type_changes,
    catalog::rollups::{Verified, rollup_status, tier_of},
    catalog::topics::SYSTEM_EVENTS_RETENTION_MS,
    config::Config,
    error::{ErrorKind, NodeError},
    lifecycle::NodeHandle,
    node::{Node, unix_ms},
    resources::{capacity::CapacityError, descriptors::ConnectionLimits, disk::DiskFull, memory::QueryMemory},
    token_bucket::TokenBucket,
};
