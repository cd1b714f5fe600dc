//! Event schemas, ingest rules and clock correction: what a node does to events before it proposes them.
//!
//! An event passes these steps: clock correction, blocked players, renames and dropped properties, the client's
//! location, the time bounds, and its type's schema.
//!
//! | module | responsibility |
//! |---|---|
//! | `definition` | the limits and the consistency of a policy |
//! | `policy` | a compiled policy, which changes and checks one event |
//! | `schema` | the checks of one event type |
//! | `batch` | the verdicts of a batch |
//! | `geoip` | a client's address and location |
//!
//! These have no I/O and no clock. [`crate::Writes`] applies them, stores the quarantined events and counts the
//! violations.

pub(crate) mod batch;
pub(crate) mod definition;
mod geoip;
pub(crate) mod policy;
mod schema;

pub use self::{
    geoip::GeoIp,
    policy::{action_name, declared_action},
};
pub use crate::writes::{
    quarantine::{QuarantinePages, QuarantinedEvent},
    violations::ViolationCount,
};
