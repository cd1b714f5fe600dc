//! The reads of events through a [view](crate::view).

pub(crate) mod batches;
pub(crate) mod catalog;
pub(crate) mod oldest;
pub(crate) mod plan;
pub(crate) mod player;
pub(crate) mod sequence;
pub(crate) mod timeline;
