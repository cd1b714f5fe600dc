//! Galoo's storage layer: the shard state machine and the storage tiers that hold its data.
//!
//! A [`shard::Shard`] applies committed commands in log order. It is a deterministic function of state and command, and
//! uses no clock, randomness or threads. State cells, events, the producer table and the applied index change in one
//! atomic write to the [`engine`], so the state after a crash corresponds to a prefix of the log.
//!
//! New events are stored as engine rows in a **chunk**. Sealed chunks are compacted into **segments**, which are
//! immutable Parquet files. A [`view::View`] reads both tiers from one consistent snapshot. **Row files** are a derived
//! copy of both, for reads of one player.
//!
//! | folder | content |
//! |---|---|
//! | [`engine`] | ordered key-value storage. Only `engine::rocks` uses RocksDB. |
//! | [`key`] | the layout of keys, and the rules of each [kind of row](key::RowKind) |
//! | [`shard`] | the apply loop, views, splits, merges, snapshots, restores, erasure and the scrub of derived data |
//! | `events` | appends, chunks, segments, row files, scans and compaction |
//! | `state` | cells, their history, transactions and deduplication |
//! | `features` | rollups, indexes, leaderboards, changes, aliases, jobs, large tables and topics |
//!
//! The public modules of the last four are exported at the root. This crate does not depend on Raft, networking or SQL.

pub mod engine;
pub mod error;
mod events;
mod features;
pub mod inspect;
pub mod key;
mod lru;
pub mod shard;
mod state;

pub use self::{
    events::{chunk, compaction, deletion, properties, row_file, scan, segment, ties},
    features::{alias, changes, index, large_table, leaderboard, rollup, topic::compaction as topic_compaction},
    shard::{erasure, scrub, snapshot, view},
    state::{cell, columns},
};
pub use error::{Error, Result};
