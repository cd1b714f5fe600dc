//! The partitions of topics.

pub(crate) mod apply;
pub mod compaction;
pub(crate) mod read;
