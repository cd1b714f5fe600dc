//! Backups, the log archive and restores. `docs/contributing/internals/backup.md` explains the design.
//!
//! | module | responsibility |
//! |---|---|
//! | [`mod@format`] | the files of a repository |
//! | [`repository`] | reading, listing, verifying and writing those files |
//! | `service` | the operator's gRPC service |
//! | `coordinator` | the background work of the meta group's leader; `report` holds its progress |
//! | `job` | taking one backup, with `bases` for the snapshots that it may share objects with |
//! | `copy` | a node's copy of one group's snapshot, with `upload` for its blocks and `objects` for deduplication |
//! | `archive` | archiving the Raft logs continuously |
//! | `restore` | restoring games and clusters, with its own gRPC service |
//! | `retention` | deleting expired backups |
//! | `logs`, `peers` | reading the Raft logs, and other requests to the nodes |
//! | `blocks` | converting between snapshot blocks and objects |
//!
//! A server calls [`add_routes`] and spawns [`run`].

mod archive;
mod bases;
mod blocks;
mod coordinator;
mod copy;
mod error;
pub mod format;
mod job;
mod logs;
mod objects;
mod peers;
mod report;
pub mod repository;
mod restore;
mod retention;
mod service;
mod upload;

pub use self::{
    coordinator::run,
    error::{Error, Result},
    service::add_routes,
};
