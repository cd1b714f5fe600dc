//! The requests and the workers of each feature. The storage crate has modules of the same names.

pub(crate) mod alias;
pub(crate) mod changes;
pub(crate) mod index;
pub(crate) mod job;
pub(crate) mod large_table;
pub(crate) mod leaderboard;
pub(crate) mod rollup;
pub(crate) mod topic;
