//! The coordination of membership changes, splits and merges, as pure code that the node and the simulator share.
//!
//! The meta state records which changes are pending ([`crate::meta`]). These modules decide what one node does next for
//! each of them. They take the meta state, the node's observations and the time as values, and return actions. The
//! caller performs the I/O. Every action is idempotent, so a caller that fails at any point starts again from the meta
//! state.
//!
//! A time is a [`Duration`](std::time::Duration) on a monotonic clock whose origin the caller chooses.

pub mod health;
pub mod members;
pub mod merges;
pub mod splits;
pub mod spread;
#[cfg(test)]
mod tests;
