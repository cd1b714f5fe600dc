//! Finds the records of moves whose events have expired or were erased, so that the leader can delete them.
//!
//! | Record | Is deleted once |
//! |---|---|
//! | `Move` | its events have expired, or its alias was erased or has left in a split |
//! | `Link` | its copies are in chunks and segments whose events have all expired. An erasure deletes it at once. |
//! | `MovedBlock` | all events up to the end of its block have expired |
//!
//! None of these events becomes visible again, so a command from an outdated view is harmless.

use galoo_proto::{
    Token, TokenRange,
    command::{ExpireMoves, expire_moves::ExpiredLink},
    record::{Link, Move},
};
use prost::Message;

use super::{identities_with, moved::BLOCK_BITS, player_of};
use crate::{
    Error, Result,
    deletion::decode_seqs,
    engine::{Direction, Family},
    key::{self, RowKind},
    rollup::maintain::aliases::moves_followed,
    view::View,
};

/// The number of rows that one step reads. It also limits the size of the command.
const STEP_ROWS_MAX: usize = 2_000;

/// The facts that decide which records have expired. A search is repeated only after they change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inputs {
    events_from_ms: i64,
    erased_hlc: u64,
    range: TokenRange,
}

/// A search through a shard's records of moves. Its state only saves work, so a new leader starts a new one.
#[derive(Debug, Default)]
pub struct Search {
    /// The inputs at the start of the current or last pass, unless that pass has left expired records.
    inputs: Option<Inputs>,
    /// The key, without the keyspace, at which the current pass continues.
    next: Option<Vec<u8>>,
}

/// The result of one step of a [`Search`].
#[derive(Debug, Default)]
pub struct Step {
    /// The command to propose, if any record has expired.
    pub command: Option<ExpireMoves>,
    /// The number of rows that the step has read.
    pub rows: usize,
}

impl Search {
    /// Returns whether a pass is in progress.
    pub fn is_in_pass(&self) -> bool {
        self.next.is_some()
    }

    /// Continues the current pass, or starts one. Returns `None` if no record can have expired since the last pass.
    pub fn step(&mut self, view: &View) -> Result<Option<Step>> {
        let state = view.state();
        let inputs = Inputs { events_from_ms: state.events_from_ms, erased_hlc: state.erased_hlc, range: view.range() };
        let has_records = state.has_aliases || state.has_tie_keys;
        if !self.is_in_pass() && (!has_records || self.inputs.replace(inputs) == Some(inputs)) {
            return Ok(None);
        }

        // The sequence numbers of the chunks and segments that may have unexpired events, in order.
        let sources = view.sources()?.iter();
        let live = sources.filter(|source| source.rows() > 0 && source.times().1 >= state.events_from_ms);
        let live: Vec<(u64, u64)> = live.map(|source| (source.first_seq().0, source.last_seq().0)).collect();
        let blocks = live.first().map_or(state.last_seq + 1, |(first, _)| *first) >> BLOCK_BITS;
        let followed = moves_followed(view)?;

        // The links are among the identity rows, and the move log is the last kind of the feature.
        let all = RowKind::Identity.all(view.keyspace()).start..RowKind::Move.all(view.keyspace()).end;
        let start = self.next.take().map_or(all.start, |next| [&view.keyspace().0.to_be_bytes(), &next[..]].concat());
        let mut rows = view.reader().rows(Family::Producers, &start..&all.end, Direction::Forward)?;
        let mut expired = ExpireMoves { blocks, ..ExpireMoves::default() };
        let mut count = 0;
        while let Some((key, row)) = rows.next()? {
            if count == STEP_ROWS_MAX {
                self.next = Some(key[8..].to_vec());
                break;
            }
            count += 1;
            if RowKind::of(key) == Some(RowKind::Identity) {
                expired.links.extend(expired_link(key, row, &live)?);
            } else if RowKind::of(key) == Some(RowKind::Move) && is_obsolete(view, row)? {
                let number = key::last_number(key)?;
                // Without the entry, a rollup that has not followed the move would recompute all its buckets.
                if number <= followed {
                    expired.moves.push(number);
                } else {
                    self.inputs = None;
                }
            }
        }

        let is_due = blocks > state.expired_move_blocks || !expired.links.is_empty() || !expired.moves.is_empty();
        Ok(Some(Step { command: is_due.then_some(expired), rows: count }))
    }
}

/// Returns a row of the kind [`RowKind::Identity`] if it is a link whose copies are all outside `live`.
fn expired_link(key: &[u8], row: &[u8], live: &[(u64, u64)]) -> Result<Option<ExpiredLink>> {
    let (player_id, suffix) = player_of(key)?;
    if suffix == [key::IDENTITY_ROW] {
        return Ok(None);
    }
    let Link { first_seq, seqs, .. } = Link::decode(row).map_err(|error| Error::row("link", error))?;
    let end_seq = first_seq + decode_seqs(&seqs)?.len();
    let next_live = live.get(live.partition_point(|(_, last)| *last < first_seq));
    Ok(next_live.is_none_or(|(first, _)| *first >= end_seq).then_some(ExpiredLink { player_id, first_seq }))
}

/// Returns whether the shard shows none of the originals of a move any more.
fn is_obsolete(view: &View, row: &[u8]) -> Result<bool> {
    let entry = Move::decode(row).map_err(|error| Error::row("move", error))?;
    let has_expired = |slot: &i64| (slot + 1).saturating_mul(entry.slot_ms) <= view.state().events_from_ms;
    Ok(entry.slots.iter().all(has_expired)
        || identities_with(view.reader(), view.keyspace(), Token(entry.token))?.is_empty())
}
