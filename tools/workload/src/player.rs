//! The simulation's state for players, sessions and matches.

use crate::{changes::Changes, world::ITEMS};

/// A player, online or not.
pub(crate) struct Player {
    pub(crate) id: String,
    /// Index into `REGIONS`.
    pub(crate) region: u8,
    /// Index into `PLATFORMS`.
    pub(crate) platform: u8,
    /// Index into the region's languages.
    pub(crate) language: u8,
    pub(crate) level: u32,
    pub(crate) xp: i64,
    pub(crate) gold: i64,
    pub(crate) rating: i64,
    pub(crate) guild: Option<u32>,
    pub(crate) inventory: [u32; ITEMS.len()],
    /// Whether the player has logged in before.
    pub(crate) has_logged_in: bool,
    pub(crate) session: Option<Box<Session>>,
}

/// A player's session, from login to logout.
pub(crate) struct Session {
    /// The session id, unique within the run.
    pub(crate) id: u64,
    /// The time of the login. Until then, the session is only scheduled.
    pub(crate) started_ms: i64,
    pub(crate) events: u32,
    pub(crate) matches: u32,
    /// The match that the player is in.
    pub(crate) playing: Option<Playing>,
    /// Changes that the backend has not saved yet.
    pub(crate) changes: Changes,
}

/// A player's part in a match.
pub(crate) struct Playing {
    pub(crate) id: u64,
    pub(crate) started_ms: i64,
    pub(crate) team: u8,
    pub(crate) kills: u32,
    pub(crate) deaths: u32,
}

/// A match in progress.
pub(crate) struct Match {
    /// Index into `MAPS`.
    pub(crate) map: u8,
    /// Index into `MODES`.
    pub(crate) mode: u8,
    pub(crate) opened_ms: i64,
    /// The winning team, 0 or 1. It is decided when the match opens.
    pub(crate) winner: u8,
    /// The players, in the order in which they joined.
    pub(crate) joined: Vec<u32>,
    /// The number of players that have left.
    pub(crate) left: usize,
}
