//! The types that Galoo's crates share: protobuf messages, ids, limits, the token ring and the shard map.
//!
//! Apart from the gRPC channel pool in [`streams`], this crate does no I/O and uses no clock or thread.
//!
//! The `.proto` files under `proto/` define the wire and storage formats. The modules add what protobuf cannot express:
//! typed ids ([`ids`]), the public limits and their validation ([`limits`], [`validate`]), timestamps ([`hlc`]) and
//! token ownership ([`shard_map`]).

pub mod access;
pub mod address;
pub mod changes;
pub mod codec;
pub mod document;
pub mod duration;
pub mod entity;
pub mod hlc;
pub mod holder;
pub mod ids;
pub mod index;
pub mod job;
pub mod json;
pub mod large_table;
pub mod leaderboard;
pub mod limits;
mod lineage;
pub mod lossless;
pub mod overflow;
pub mod schedule;
pub mod shard_map;
pub mod state;
mod status;
pub mod streams;
pub mod tables;
pub mod topic;
pub mod validate;
pub mod version;

pub use hlc::Hlc;
pub use ids::{ChunkId, GameId, Keyspace, NodeId, RollupId, SegmentId, Seq, ShardId, Token};
pub use shard_map::TokenRange;
pub use version::ClusterVersion;

/// The code that prost and tonic generate from the `.proto` files, in modules that match the package names.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, reason = "generated; the .proto files hold the docs")]
mod galoo {
    pub mod access {
        pub mod v1 {
            tonic::include_proto!("galoo.access.v1");
        }
    }
    pub mod backup {
        pub mod v1 {
            tonic::include_proto!("galoo.backup.v1");
        }
    }
    pub mod backup_peer {
        pub mod v1 {
            tonic::include_proto!("galoo.backup_peer.v1");
        }
    }
    pub mod value {
        pub mod v1 {
            tonic::include_proto!("galoo.value.v1");
        }
    }
    pub mod index {
        pub mod v1 {
            tonic::include_proto!("galoo.index.v1");
        }
    }
    pub mod rollup {
        pub mod v1 {
            tonic::include_proto!("galoo.rollup.v1");
        }
    }
    pub mod command {
        pub mod v1 {
            tonic::include_proto!("galoo.command.v1");
        }
    }
    pub mod job {
        pub mod v1 {
            tonic::include_proto!("galoo.job.v1");
        }
    }
    pub mod large_table {
        pub mod v1 {
            tonic::include_proto!("galoo.large_table.v1");
        }
    }
    pub mod restore {
        pub mod v1 {
            tonic::include_proto!("galoo.restore.v1");
        }
    }
    pub mod record {
        pub mod v1 {
            tonic::include_proto!("galoo.record.v1");
        }
    }
    pub mod data {
        pub mod v1 {
            tonic::include_proto!("galoo.data.v1");
        }
    }
    pub mod debug {
        pub mod v1 {
            tonic::include_proto!("galoo.debug.v1");
        }
    }
    pub mod admin {
        pub mod v1 {
            tonic::include_proto!("galoo.admin.v1");
        }
    }
    pub mod pipes {
        pub mod v1 {
            tonic::include_proto!("galoo.pipes.v1");
        }
    }
    pub mod meta {
        pub mod v1 {
            tonic::include_proto!("galoo.meta.v1");
        }
    }
    pub mod peer {
        pub mod v1 {
            tonic::include_proto!("galoo.peer.v1");
        }
    }
}

/// The administration API (`admin.proto`).
pub use galoo::admin::v1 as admin;
/// The backup API and the meta group's record of backups (`backup.proto`).
pub use galoo::backup::v1 as backup;
/// The calls between nodes for backups (`backup_peer.proto`).
pub use galoo::backup_peer::v1 as backup_peer;
/// The commands in a data shard's Raft log (`command.proto`).
pub use galoo::command::v1 as command;
/// The data API (`data.proto`).
pub use galoo::data::v1 as data;
/// Diagnostics of one node (`debug.proto`).
pub use galoo::debug::v1 as debug;
/// The commands and records of the meta group (`meta.proto`).
pub use galoo::meta::v1 as meta;
/// The internal protocol between nodes (`peer.proto`).
pub use galoo::peer::v1 as peer;
/// Topics, sources, sinks and alerts (`pipes.proto`).
pub use galoo::pipes::v1 as pipes;
/// The records that a shard persists in RocksDB (`record.proto`).
pub use galoo::record::v1 as record;
/// The restore API (`restore.proto`).
pub use galoo::restore::v1 as restore;
/// Rollup definitions (`rollup.proto`).
pub use galoo::rollup::v1 as rollup;
/// Events, cells and mutations (`value.proto`).
pub use galoo::value::v1 as value;

/// The first location in the receipt of an erasure that has found no data.
pub const NO_DATA_LOCATION: &str = "no data";

impl From<meta::GameRecord> for admin::Game {
    fn from(record: meta::GameRecord) -> Self {
        let meta::GameRecord { id, name, shards, replicas, events_retention_ms, event_id_window_ms, .. } = record;
        Self {
            id,
            name,
            shards,
            replicas,
            events_retention_ms,
            event_id_window_ms,
            history_retention_ms: record.history_retention_ms,
            protected: record.protected,
            leader_zone: record.leader_zone,
            retention_starts_ms: record.retention_starts_ms,
        }
    }
}

/// The gRPC metadata entry that holds the idempotency key of an `Append` or `Mutate` call.
pub const IDEMPOTENCY_KEY_METADATA: &str = "idempotency-key";
/// The gRPC metadata entry that holds the client's clock when it sent an `Append` call, in Unix milliseconds.
pub const SENT_AT_METADATA: &str = "galoo-sent-at-ms";

/// The encoded descriptors of all `.proto` files, for gRPC reflection.
pub const FILE_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/galoo.descriptors"));
