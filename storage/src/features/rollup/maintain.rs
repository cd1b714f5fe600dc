//! Keeping a rollup's cells up to date: materialization, erasures, deletions, aliases, and retention of buckets.

pub mod aliases;
pub mod corrections;
pub(super) mod debits;
pub mod expiry;
pub(super) mod fold;
pub mod materialize;
pub mod pending_erasure;
pub mod rebuild;
mod recompute;
pub(super) mod scope;
pub mod undone;
pub mod watermark;
