//! The change stream of player state.

pub(crate) mod service;
pub(crate) mod worker;
