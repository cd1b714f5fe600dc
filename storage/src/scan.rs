//! The vocabulary of event scans: which events to read, which columns to return, and when to stop.
//!
//! Both [`crate::segment`] and [`crate::view`] build on this module, and it depends on neither.

pub(crate) mod columns;
pub(crate) mod condition;
pub(crate) mod layout;
mod read_stats;

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Token, TokenRange};

pub use self::{
    columns::Column,
    condition::{Condition, Scalar, Test},
    read_stats::ReadStats,
};
pub(crate) use self::{
    columns::{Shredded, extra_members, from_segment, with_own_texts},
    condition::all_hold,
    read_stats::ReadKind,
};

/// What long work does after a piece of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Goes on.
    Continue,
    /// Ends, and leaves nothing.
    Cancel,
}

/// Which events a scan lets through.
#[derive(Clone, Debug, PartialEq)]
pub struct EventFilter {
    /// Event times, Unix milliseconds.
    pub time_ms: Range<i64>,
    /// Only these players; `None`: all.
    pub players: Option<Vec<String>>,
    /// Only players with these tokens.
    pub tokens: TokenRange,
    /// Only these types; `None`: all.
    pub event_types: Option<Vec<String>>,
    /// Only these sequence numbers.
    pub seqs: RangeInclusive<u64>,
    /// Only events of which all these hold.
    pub conditions: Vec<Condition>,
    /// Pages are passed over in which one of these holds of no event. Single events are not tested.
    pub page_conditions: Vec<Condition>,
}

impl Default for EventFilter {
    fn default() -> Self {
        Self {
            time_ms: i64::MIN..i64::MAX,
            players: None,
            tokens: TokenRange::FULL,
            event_types: None,
            seqs: 0..=u64::MAX,
            conditions: Vec::new(),
            page_conditions: Vec::new(),
        }
    }
}

impl EventFilter {
    /// Lets a player's events through.
    pub fn player(player: &str) -> Self {
        Self { players: Some(vec![player.to_owned()]), ..Self::default() }
    }

    pub(crate) fn overlaps(&self, time_min_ms: i64, time_max_ms: i64) -> bool {
        self.time_ms.start <= time_max_ms && time_min_ms < self.time_ms.end
    }

    pub(crate) fn takes_player(&self, player: &str) -> bool {
        self.players.as_ref().is_none_or(|players| players.iter().any(|wanted| wanted == player))
            && (self.tokens == TokenRange::FULL || self.tokens.contains(Token::of(player)))
    }

    pub(crate) fn takes_type(&self, event_type: &str) -> bool {
        self.event_types.as_ref().is_none_or(|types| types.iter().any(|wanted| wanted == event_type))
    }
}
