//! Aliases, and the moves of their events.

pub(crate) mod move_expirer;
pub(crate) mod mover;
mod removal;
pub(crate) mod writes;
