//! The features that derive from events and state, or store rows beside them. Each has the commands (`apply`), the
//! reads and the maintenance of its [kinds of rows](crate::key::RowKind).

pub mod alias;
pub mod changes;
pub mod index;
pub(crate) mod job;
pub mod large_table;
pub mod leaderboard;
pub mod rollup;
pub(crate) mod topic;
