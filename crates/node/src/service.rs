//! The operations that protocols call: appends, mutations, reads, scans and streams.
//!
//! A protocol parses a request, calls a method of [`Service`] or of a component of the [`Node`](crate::Node), and
//! encodes the result. [`Service`] forwards a request to another node and streams results, once for all protocols.

pub(crate) mod append_stream;
mod call_metrics;
mod edit;
mod forget;
mod get_many;
pub(crate) mod history;
pub(crate) mod relay;
mod rollback;
pub(crate) mod routing;
pub(crate) mod scan;

pub use self::{
    append_stream::AppendStream,
    call_metrics::{CallOutcome, record_call},
    routing::{RequestContext, Route, Service},
    scan::{Pages, filter::storage_filter},
};
pub use crate::features::rollup::watch::Watcher;
pub use crate::{
    features::topic::writes::{PartitionPage, PartitionPlacement},
    reads::{
        closed_timestamps::end_of_millisecond,
        rows::{FamilyScan, RowConsistency, RowSnapshot},
    },
    subscriptions::limits::Responses,
    writes::append::{AppendOptions, PartResult, batch_rejection, check_event},
};
