//! A seeded simulation of the players of a fictional online game. It generates events and state changes, and has an
//! oracle for the expected query results.
//!
//! ```text
//! rng -> activity, world -> simulation (scheduling) -> actions (effects) -> Step -> tally, ndjson
//! ```
//!
//! Guarantees:
//!
//! - The same [`Config`] gives the same bytes on every machine. The generator uses only integers and exact fractions,
//!   and does not depend on a math library, map iteration order or a clock.
//! - Memory is bounded by the number of players, not of events: [`Simulation`] is an iterator.
//! - Exactly `events` events are generated, and all pass `galoo_proto::validate`. They come in the order in which a
//!   backend would receive them: by time, except for a few late ones.
//! - Applying every [`Step::State`] gives exactly the players' final state. Trades conserve gold.
//!
//! Players live in five regions with different time zones, and their activity follows a Zipf distribution. A session is
//! a login, a random sequence of matches, purchases, trades, chat and other actions, and a logout, at which the backend
//! saves the changes. The library does no I/O: the caller sends the steps to their destination.
//!
//! The [reference game](mod@reference) of the benchmarks is a second, simpler generator with much wider events.

mod actions;
mod activity;
mod changes;
mod config;
mod json;
pub mod ndjson;
mod player;
pub mod reference;
mod rng;
mod simulation;
mod tally;
mod world;

use galoo_proto::value::{Event, Mutation};

pub use self::{
    config::{Config, ConfigError, END_MS_DEFAULT},
    rng::Rng,
    simulation::Simulation,
    tally::{Cells, StateTally, Tally},
    world::EVENT_TYPES,
};

/// One write by the game's backend.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A player event.
    Event(Event),
    /// A change to one player's state. It must be applied atomically and in the order of that player's steps.
    State(StateChange),
}

/// The changes to one player's state since the last save.
#[derive(Clone, Debug, PartialEq)]
pub struct StateChange {
    /// The player.
    pub player_id: String,
    /// Puts, increments and deletions; each cell at most once.
    pub mutations: Vec<Mutation>,
}
