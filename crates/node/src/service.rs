//! The operations that protocols call: appends, mutations, reads, scans and streams.
//!
//! A protocol parses a request, calls a method of [`Node`](crate::Node) or [`Service`], and encodes the result.
//! Validation, admission control and forwarding to another node happen here, once for all protocols.

pub(crate) mod activity;
pub(crate) mod admission;
pub(crate) mod append;
pub(crate) mod append_stream;
mod call_metrics;
mod closed_timestamps;
pub(crate) mod erasures;
pub(crate) mod forward;
pub(crate) mod full_scan;
mod get_many;
mod history;
mod idempotency;
pub(crate) mod latches;
mod leaderboards;
pub(crate) mod locks;
mod partitions;
pub(crate) mod reads;
pub(crate) mod reroute;
mod rollback;
pub(crate) mod rollup_columns;
pub(crate) mod routing;
mod rows;
pub(crate) mod scan;
pub(crate) mod snapshot_reads;
pub(crate) mod status;
mod transact;
pub(crate) mod watch;
pub(crate) mod write_pause;

pub use self::{
    append::{PartResult, check_event},
    append_stream::AppendStream,
    call_metrics::{CallOutcome, record_call},
    closed_timestamps::end_of_millisecond,
    partitions::{PartitionPage, Placement},
    routing::{RequestContext, Service},
    rows::{FamilyScan, RowConsistency, RowSnapshot},
    scan::{Pages, filter::storage_filter},
    watch::Watcher,
};
