//! The steps of the game. A step has all its arguments, so the model and the cluster apply the same value.

use std::{collections::BTreeSet, fmt, ops::Range, time::Duration};

use super::{
    definitions::Object,
    model::{Events, Row},
};

pub(super) struct Step {
    /// Unique among the run's steps and events. Idempotency keys, job names and revisions derive from it.
    pub(super) number: u64,
    /// The wait before the step, which varies how two concurrent steps overlap.
    pub(super) delay: Duration,
    pub(super) action: Action,
}

#[derive(Debug)]
pub(super) enum Action {
    Append(Batch),
    /// `INSERT INTO events`, for one player so that it is atomic.
    Insert(Batch),
    /// The batch of a named source, as `galoo import` sends it.
    Import(Batch),
    /// Undoes the import with this step number, whose events have these numbers.
    Undo {
        import: u64,
        events: Range<u64>,
    },
    /// `DELETE FROM events`. With `block`, it runs in a transaction block that stays open for that long.
    Delete {
        scope: Scope,
        block: Option<Duration>,
    },
    /// `UPDATE events`, which also sets the events' revision.
    Update {
        scope: Scope,
        assignment: Assignment,
        block: Option<Duration>,
    },
    Alias {
        device: String,
        player: String,
    },
    Unalias(String),
    Forget(String),
    /// One change for each of some players.
    Transact(Vec<(String, Change)>),
    /// `UPDATE players`, which adds to a cell of one player or of all.
    Job {
        player: Option<String>,
        cell: &'static str,
        amount: i64,
    },
    Rollback(Checkpoint),
    /// Removes a player from the leaderboard of best scores.
    RemoveEntry(String),
    /// Builds a derived object again from the existing data.
    Redefine(Object),
    /// Replaces the table `copied` with the ids that have events.
    Copy,
    /// Appends events whose properties have names that no other event has.
    Junk(Batch),
    Compact,
}

/// New events.
pub(super) struct Batch(pub(super) Events);

/// The events that a correction selects.
#[derive(Debug)]
pub(super) enum Scope {
    Event(u64),
    Player(String),
    Type(&'static str),
    Game,
}

#[derive(Debug)]
pub(super) enum Assignment {
    Amount(i64),
    Type(&'static str),
}

/// A change of a player's state. Cells are named by their qualifiers.
#[derive(Debug)]
pub(super) enum Change {
    Put(&'static str, i64),
    /// The put of `galoo import --state`, which yields to an existing cell and to an erasure.
    Backfill(&'static str, i64),
    Increment(&'static str, i64),
    Delete(&'static str),
    DeleteRow,
}

/// A player's row at a past time.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    pub(super) player: String,
    pub(super) time_ms: u64,
    pub(super) row: Row,
}

impl Batch {
    /// Returns the numbers of the events, which are consecutive.
    pub(super) fn numbers(&self) -> Range<u64> {
        let first = self.0.keys().next().copied().unwrap_or(0);
        first..first + self.0.len() as u64
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let senders: BTreeSet<&String> = self.0.values().map(|event| &event.sender).collect();
        write!(f, "events {:?} of {senders:?}", self.numbers())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}", self.number, self.action)?;
        if !self.delay.is_zero() {
            write!(f, " after {:?}", self.delay)?;
        }
        Ok(())
    }
}
