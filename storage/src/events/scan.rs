//! The vocabulary of event scans: which events to read, which columns to return, and when to stop.
//!
//! Both [`crate::segment`] and [`crate::view`] build on this module, and it depends on neither.

mod bits;
pub(crate) mod columns;
pub(crate) mod condition;
mod effort;
pub(crate) mod lookup;
mod player_set;
mod read_stats;
pub(crate) mod sorted;

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Hlc, Token, TokenRange};

pub use self::{
    bits::{bits_where, changes},
    columns::{Column, DECIMAL},
    condition::{Condition, Scalar, Test},
    read_stats::ReadStats,
};
pub(crate) use self::{
    columns::with_own_texts, condition::all_hold, effort::Effort, player_set::PlayerSet, read_stats::ReadKind,
};

/// Whether a long-running operation proceeds after a unit of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Continue the operation.
    Continue,
    /// Stop the operation and discard its partial results.
    Cancel,
}

/// The predicates of an event scan. An event must satisfy all of them.
#[derive(Clone, Debug, PartialEq)]
pub struct EventFilter {
    /// The range of event times, in Unix milliseconds.
    pub time_ms: Range<i64>,
    /// The players to include, or `None` for all.
    pub players: Option<Vec<String>>,
    /// The range of player tokens to include.
    pub tokens: TokenRange,
    /// The event types to include, or `None` for all.
    pub event_types: Option<Vec<String>>,
    /// The range of sequence numbers to include.
    pub seqs: RangeInclusive<u64>,
    /// The scan may omit the events whose ingest time is outside this range, in Unix milliseconds.
    pub ingest_ms: Range<i64>,
    /// Property conditions that each event must satisfy.
    pub conditions: Vec<Condition>,
    /// Conditions used only to prune pages in which no event can match. Individual events are not tested.
    pub page_conditions: Vec<Condition>,
    /// [`Test::Is`] conditions used only for property indexes. The scan may omit an event if its value equals none of
    /// the values, however a SQL column would convert it. Individual events are not tested.
    pub lookups: Vec<Condition>,
}

impl Default for EventFilter {
    fn default() -> Self {
        Self {
            time_ms: i64::MIN..i64::MAX,
            players: None,
            tokens: TokenRange::FULL,
            event_types: None,
            seqs: 0..=u64::MAX,
            ingest_ms: i64::MIN..i64::MAX,
            conditions: Vec::new(),
            page_conditions: Vec::new(),
            lookups: Vec::new(),
        }
    }
}

impl EventFilter {
    /// Returns a filter that matches all events of one player.
    pub fn player(player: &str) -> Self {
        Self { players: Some(vec![player.to_owned()]), ..Self::default() }
    }

    pub(crate) fn overlaps(&self, time_min_ms: i64, time_max_ms: i64) -> bool {
        self.time_ms.start <= time_max_ms && time_min_ms < self.time_ms.end
    }

    /// Returns whether an event that was ingested between two HLCs may pass.
    pub(crate) fn overlaps_ingest(&self, first: Hlc, last: Hlc) -> bool {
        self.ingest_ms.start <= last.millis().cast_signed() && first.millis().cast_signed() < self.ingest_ms.end
    }

    pub(crate) fn takes_token_of(&self, player: &str) -> bool {
        self.tokens == TokenRange::FULL || self.tokens.contains(Token::of(player))
    }

    pub(crate) fn takes_type(&self, event_type: &str) -> bool {
        self.event_types.as_ref().is_none_or(|types| types.iter().any(|wanted| wanted == event_type))
    }
}
