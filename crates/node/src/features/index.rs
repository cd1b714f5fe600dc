//! Indexes on player state.

pub(crate) mod catalog;
pub(crate) mod claims;
pub(crate) mod lookup;
pub(crate) mod service;
pub(crate) mod state_indexer;
