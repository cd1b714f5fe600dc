//! Leaderboards: exact rankings of players by a score that derives from one cell.
//!
//! The token ring is divided into 32 fixed *token partitions*. For each leaderboard, period and token partition, a
//! shard stores a row per entry and a B+ tree that counts its keys ([`tree`]). Both change in the same atomic write as
//! the cell. A rank is the sum over all trees of the keys below the player's key ([`ranking`]). [`layout`] documents
//! the rows.
//!
//! The partitions that a user defines, such as countries, share those trees: each is a prefix of the keys ([`entry`]).
//!
//! A split moves whole token partitions and copies the one that contains the split point, so it rewrites no tree. A
//! tree can therefore hold *stale* entries: those of the other shard's players, and those that expired with their cell.
//! Reads subtract them, and the shard's leader removes them through the log ([`maintenance`]). [`ending`] announces the
//! final result of a period, and [`history`] lets a rollback restore an entry.
//!
//! All rows are replicated state: they change only during apply, and the replica checksum covers the index.

pub(crate) mod apply;
mod cursor;
pub mod ending;
pub(crate) mod entry;
mod forest;
mod history;
pub(crate) mod layout;
pub mod maintenance;
mod node;
mod ranking;
mod read;
pub(crate) mod tree;
pub(crate) mod verify;
pub(crate) mod view;

use galoo_proto::{
    Hlc, Keyspace, Token, TokenRange,
    record::{LeaderboardEnd, LeaderboardPeriod, LeaderboardState, LeaderboardStates},
    value::Leaderboard,
};
use prost::Message;

pub use self::{
    ranking::{Ranking, STALE_ENTRIES_MAX},
    read::{Leaderboards, entries_of_player},
};
use crate::{
    Error, Result,
    engine::{Family, Reader},
};

/// A shard's leaderboards.
#[derive(Clone, Debug, Default)]
pub(crate) struct Boards {
    /// The revision of the declarations, or 0 if the shard has never had a leaderboard.
    pub(crate) revision: u64,
    pub(crate) boards: Vec<Board>,
}

/// A shard's state of one leaderboard. [`LeaderboardState`] documents the fields.
///
/// A split copies it unchanged, so it must be valid for any part of the shard's token range.
#[derive(Clone, Debug)]
pub(crate) struct Board {
    pub(crate) definition: Leaderboard,
    pub(crate) backfill_from: Option<u64>,
    pub(crate) first_period: u64,
    pub(crate) periods: Vec<LeaderboardPeriod>,
    pub(crate) ended_before: u64,
    pub(crate) ends: Vec<LeaderboardEnd>,
    pub(crate) history_from: Option<Hlc>,
}

impl Boards {
    /// Reads the leaderboards of the shard in `keyspace`.
    pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace) -> Result<Self> {
        let row = reader.get(Family::Meta, &layout::states_key(keyspace))?.unwrap_or_default();
        let states = LeaderboardStates::decode(row.as_slice()).map_err(|error| Error::row("leaderboards", error))?;
        let board = |state: LeaderboardState| Board {
            definition: state.definition.unwrap_or_default(),
            backfill_from: state.backfill_from,
            first_period: state.first_period,
            periods: state.periods,
            ended_before: state.ended_before,
            ends: state.ends,
            history_from: state.history_from.map(Hlc),
        };
        Ok(Self { revision: states.revision, boards: states.boards.into_iter().map(board).collect() })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let state = |board: Board| LeaderboardState {
            definition: Some(board.definition),
            backfill_from: board.backfill_from,
            first_period: board.first_period,
            periods: board.periods,
            ended_before: board.ended_before,
            ends: board.ends,
            history_from: board.history_from.map(|from| from.0),
        };
        let boards = self.boards.iter().cloned().map(state).collect();
        LeaderboardStates { revision: self.revision, boards }.encode_to_vec()
    }
}

impl Board {
    /// Returns whether the backfill has passed all players of `range`.
    fn is_built(&self, range: TokenRange) -> bool {
        self.backfill_from.is_none_or(|from| range.end != 0 && from >= range.end)
    }

    /// Returns whether the backfill has yet to pass a player.
    pub(crate) fn is_ahead_of_backfill(&self, player: &str) -> bool {
        self.backfill_from.is_some_and(|from| Token::of(player).0 >= from)
    }
}

/// Returns the Unix milliseconds of a timestamp, which have only 48 bits.
pub(crate) fn unix_ms(hlc: Hlc) -> i64 {
    hlc.millis().cast_signed()
}
