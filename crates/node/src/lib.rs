//! One running Galoo node, as a library. It has no client protocol and no SQL engine.
//!
//! A [`Node`] consists of components. Each owns its state, and uses only components that are listed before it.
//!
//! | component | responsibility |
//! |---|---|
//! | [`LocalNode`] | identity, configuration, storage, Raft groups, and the local copy of the metadata |
//! | [`Clock`] | cluster time, timestamps and the probes that check the wall clock |
//! | [`Activity`] | the recent load of the node, its shards and their players |
//! | [`Dispatcher`] | admission control, and proposals and read barriers on the leaders |
//! | [`Reads`] | views of local and remote shards, and snapshots of games |
//! | [`Backups`] | serving snapshots and log entries to the coordinator of backups |
//! | [`Catalog`] | games, families, properties, rollups, views, topics and users |
//! | [`Writes`] | appends, mutations, transactions, topic partitions and erasures |
//! | [`Access`] | authentication, authorization, rate limits and the audit log |
//! | [`Maintenance`] | manual compactions, offloading and integrity checks |
//! | [`Transfers`] | snapshot transfers and rebuilds of replicas |
//! | [`StatusReporter`] | the status of this node and of the cluster |
//! | [`Placement`] | members, replicas, splits, merges and leaders |
//! | [`Staging`] | hidden games that a restore fills, replicates and publishes |
//!
//! | module | responsibility |
//! |---|---|
//! | [`lifecycle`] | the data directory; bootstrapping, joining and rejoining a cluster |
//! | [`service`] | requests that are forwarded to other nodes or streamed |
//! | [`ingest`] | event schemas, ingest rules, clock correction and the quarantine |
//! | `background` | the workers: compaction, rollup materialization, scrubbing and repair |
//! | `supervisor` | what follows a panic: the end of the process for a worker, and an error for a request |
//! | `replication` | the Raft thread and the apply threads |
//! | [`transport`] | connections to and from other nodes |
//! | [`cold`] | the object store for old segments |
//! | `resources` | disk, memory and file descriptor limits |
//! | [`recovery`] | rebuilding a cluster from a surviving minority |
//! | [`trace`] | the log of slow requests |
//! | `health` | lagging replicas, a hung disk, and the round trips and lost links to other nodes |
//! | `readiness` | whether the node should receive client traffic |
//!
//! To run a node, call [`NodeHandle::open`] with a [`Config`], then [`NodeHandle::start_node`] and [`Workers::spawn`].

pub mod access;
mod activity;
mod background;
mod backup;
mod catalog;
mod clock;
pub mod cold;
pub mod config;
mod dispatcher;
mod error;
mod health;
pub mod ingest;
pub mod lifecycle;
mod local;
mod node;
mod placement;
mod readiness;
mod reads;
pub mod recovery;
mod replication;
mod resources;
pub mod service;
pub mod staging;
mod status;
mod supervisor;
mod token_bucket;
pub mod trace;
pub mod transport;
mod writes;

pub use galoo_proto::meta::ApiKeyScope;

pub use self::resources::{
    budget::{Consumer, MemoryBudget, MemoryCharge, MemoryExhausted},
    watchdog::{Watchdog, Watched},
};
pub use self::{
    access::Access,
    activity::Activity,
    background::{Maintenance, retention_hold::periodic_table, workers::Workers},
    backup::Backups,
    catalog::{
        Catalog,
        api_keys::ApiKeyGrant,
        documents::DocumentChange,
        rollup_types::type_changes,
        rollups::{Verified, rollup_status, tier_of},
        topics::SYSTEM_EVENTS_RETENTION_MS,
    },
    clock::Clock,
    config::Config,
    dispatcher::Dispatcher,
    error::{ErrorKind, NodeError},
    lifecycle::NodeHandle,
    local::LocalNode,
    node::{Node, unix_ms},
    placement::Placement,
    readiness::{catch_up::CatchUp, is_ready},
    reads::{
        Reads,
        fanout::ShardLog,
        last_seqs::LastSeqWatch,
        marks::LogCut,
        snapshots::{Content, Staleness},
    },
    replication::transfer::Transfers,
    resources::{capacity::CapacityError, descriptors::ConnectionLimits, disk::DiskFull, memory::QueryMemory},
    staging::Staging,
    status::StatusReporter,
    supervisor::{Supervisor, blocking},
    token_bucket::TokenBucket,
    writes::{
        Writes,
        corrections::{Corrected, EventChange},
        jobs::{
            GameJobs,
            duties::{JobDuty, JobWatch},
            rows::{JobPage, RowOutcome},
        },
        large_tables::PartLease,
    },
};
