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
//! | `runtime` | supervision, the scheduling of workers, the clock, resource limits and the [`trace`] of slow requests |
//! | `cluster` | the [`lifecycle`], the [`transport`], the Raft and apply threads, placement, health and [`recovery`] |
//! | [`access`], `catalog`, `reads`, `writes` | the components of those names |
//! | [`service`] | requests that are forwarded to other nodes or streamed |
//! | `subscriptions` | following shards for the subscribers of events and changes |
//! | [`ingest`] | event schemas, ingest rules, clock correction and the quarantine |
//! | `maintenance` | compaction, scrubbing, repair and [`cold`] storage |
//! | `features` | the requests and workers of rollups, indexes, leaderboards, changes, aliases, jobs, tables and topics |
//!
//! To run a node, call [`NodeHandle::open`] with a [`Config`], then [`NodeHandle::start_node`] and [`Workers::spawn`].

pub mod access;
mod catalog;
mod cluster;
pub mod config;
mod dispatcher;
mod error;
mod features;
pub mod ingest;
mod local;
mod maintenance;
mod node;
mod reads;
mod runtime;
pub mod service;
mod subscriptions;
mod writes;

pub use galoo_objects::make_new_files_private;
pub use galoo_storage::deletion::plan::EventChange;

pub use self::{
    cluster::{lifecycle, recovery, staging, transport},
    maintenance::cold,
    runtime::trace,
};
pub use galoo_proto::meta::ApiKeyScope;

pub use self::runtime::resources::{
    budget::{Consumer, MemoryBudget, MemoryCharge, MemoryExhausted},
    watchdog::{Watchdog, Watched},
};
pub use self::{
    access::Access,
    catalog::{Catalog, api_keys::ApiKeyGrant, documents::DocumentChange},
    cluster::{
        backup::Backups,
        lifecycle::NodeHandle,
        placement::Placement,
        readiness::{catch_up::CatchUp, is_ready},
        replication::transfer::Transfers,
        staging::Staging,
        status::StatusReporter,
    },
    config::Config,
    dispatcher::Dispatcher,
    error::{ErrorKind, NodeError, ObjectKind},
    features::{
        job::{
            GameJobs,
            duties::{JobDuty, JobWatch},
            rows::{JobPage, PreviewedClaims, RowOutcome},
        },
        large_table::writes::PartLease,
        rollup::{
            catalog::{Verified, rollup_status, tier_of},
            types::type_changes,
        },
        topic::catalog::SYSTEM_EVENTS_RETENTION_MS,
    },
    local::LocalNode,
    maintenance::{
        Maintenance,
        derived::{SCRUB_PAUSE_FACTOR, ScrubMode},
        retention_hold::periodic_table,
        scrubber::PASS_INTERVAL as SCRUB_INTERVAL,
    },
    node::{Node, unix_ms},
    reads::{
        Reads,
        marks::LogCut,
        snapshots::{Content, Staleness},
    },
    runtime::{
        activity::Activity,
        clock::Clock,
        resources::{capacity::CapacityError, descriptors::ConnectionLimits, disk::DiskFull, memory::QueryMemory},
        supervisor::{Supervisor, blocking},
        token_bucket::TokenBucket,
        workers::Workers,
    },
    subscriptions::{fanout::ShardLog, last_seqs::LastSeqWatch},
    writes::{Writes, corrections::Corrected},
};
