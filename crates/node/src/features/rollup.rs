//! Rollups: their definitions, their materialization and rebuilds, and live reads.

pub(crate) mod catalog;
pub(crate) mod columns;
pub(crate) mod cutover;
pub(crate) mod materializer;
pub(crate) mod rebuilder;
pub(crate) mod retyper;
pub(crate) mod types;
pub(crate) mod watch;
