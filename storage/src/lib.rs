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
//! This crate does not depend on Raft, networking or SQL. Only `engine::rocks` uses RocksDB, and only
//! `segment/blocks.rs` reads segments for scans.

pub mod alias;
pub mod cell;
pub mod changes;
pub mod chunk;
pub mod columns;
pub mod compaction;
pub mod deletion;
pub mod engine;
pub mod erasure;
pub mod error;
pub mod index;
pub mod inspect;
pub mod key;
pub mod large_table;
pub mod leaderboard;
mod lru;
pub mod properties;
pub mod rollup;
pub mod row_file;
pub mod scan;
pub mod segment;
pub mod shard;
pub mod snapshot;
pub mod topic_compaction;
pub mod view;

pub use error::{Error, Result};
