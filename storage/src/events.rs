//! Events: how a shard appends them, stores them in chunks, segments and row files, and reads them.

pub(crate) mod append;
pub mod chunk;
pub mod compaction;
pub mod deletion;
pub mod properties;
pub(crate) mod read;
pub mod row_file;
pub mod scan;
pub(crate) mod screening;
pub mod segment;
pub mod ties;
