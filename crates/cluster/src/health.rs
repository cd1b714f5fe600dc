//! One definition of a working replica and of a good link, for routing, readiness, status and the placement of leaders.
//!
//! A replica *works* if it has applied what was committed [`LAG_MAX`] ago and can store more. A node that merely
//! responds is not enough: its disk may be full or hung, or it may be catching up.
//!
//! | module | question |
//! |---|---|
//! | `lag` | which replicas lag, by what one node knows |
//! | `links` | which nodes one node reaches, how quickly, and which of them should lead instead of it |
//! | `working` | which replicas work by a cluster's status, and whether a node can stop |
//!
//! A time is a [`Duration`](std::time::Duration) on a monotonic clock whose origin the caller chooses.

mod lag;
mod links;
mod working;

pub use self::{
    lag::{LAG_MAX, LagWatch},
    links::{Links, Probe, is_distant},
    working::{Working, stop_risks},
};
