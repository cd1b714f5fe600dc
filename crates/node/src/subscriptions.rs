//! Follows shards for the subscribers of events and state changes.

pub(crate) mod fanout;
pub(crate) mod follower;
pub(crate) mod last_seqs;
pub(crate) mod limits;
