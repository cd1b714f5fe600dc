//! Keeping a rollup's cells up to date: materialization, erasures, deletions, aliases, and retention of buckets.

pub mod aliases;
pub mod corrections;
pub mod expiry;
pub(super) mod fold;
pub mod materialize;
pub mod pending_erasure;
pub mod rebuild;
pub(super) mod scope;
pub mod watermark;
