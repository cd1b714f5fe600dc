//! The rows of large SQL tables.

pub(crate) mod sweeper;
pub(crate) mod writes;
