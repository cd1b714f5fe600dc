//! Topics.

pub(crate) mod catalog;
pub(crate) mod lease;
pub(crate) mod worker;
pub(crate) mod writes;
