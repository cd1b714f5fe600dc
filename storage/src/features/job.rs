//! Jobs, which change each of many selected rows exactly once.

pub(crate) mod apply;
pub(crate) mod read;
