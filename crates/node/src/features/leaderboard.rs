//! Leaderboards.

pub(crate) mod catalog;
pub(crate) mod ends;
pub(crate) mod service;
pub(crate) mod worker;
pub(crate) mod writes;
