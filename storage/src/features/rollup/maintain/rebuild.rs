//! Rebuilds: how a rollup removes forgotten players and deleted events that another shard has counted.
//!
//! A split leaves the cells of a rollup that is not grouped by player in the parent, whereas the events of the moved
//! players end up only in the child. [Debits](super::debits) correct the aggregates that subtract, but neither shard has
//! all the events from which to recompute the others.
//!
//! Such a rollup, and any from before cluster version 5, is replaced by a new version with the same columns
//! ([`crate::rollup::definition::versions`]). Each shard backfills that version from its own players' events and omits
//! the players forgotten so far. Later erasures apply locally again, until the next split. The old version keeps
//! serving the buckets that have lost events to retention, so those get only the debits ([`correctable_from`]).
//!
//! A [deletion](crate::deletion) needs the same after a split, and always in a format before 13. Until the new
//! version exists, readers use a transient one ([`crate::rollup::definition::drift`]).
//!
//! After a split, so does a rollup that resolves [aliases](super::aliases). One that groups by texts is rebuilt after an
//! erasure although its debits make it right, because the cell and its debit would keep a text such as a nickname.
//!
//! The decision depends only on replicated state. It therefore survives restarts and snapshots, and also finds erasures
//! that an older binary applied. A rebuild uses the commands of `ALTER ROLLUP`, which every release can apply.

use galoo_proto::{
    RollupId,
    record::ShardState,
    rollup::{Erasure, Rollup},
};

use super::corrections;
use crate::{
    Result,
    rollup::{Definition, FORMAT_VERSION},
    view::View,
};

/// The maximum number of a shard's deleted events for which a reader corrects cells in memory. After a larger deletion,
/// it aggregates the events until the stored cells have caught up.
const CORRECTED_EVENTS_MAX: u64 = 100_000;

/// Returns whether a shard has deleted events that `rollup`, its own copy of the definition, cannot follow.
pub(super) fn precedes_deletion(state: &ShardState, rollup: &Rollup) -> bool {
    state.deleted_hlc > rollup.defined_hlc.max(rollup.followed_hlc)
}

/// Returns whether a shard can correct the cells of `rollup`, its own copy of the definition, for its next deletion.
pub(crate) fn follows_next_deletion(state: &ShardState, rollup: &Rollup) -> bool {
    (rollup.split.is_none() || rollup.uses_debits) && !precedes_deletion(state, rollup)
}

/// Returns whether a shard may have hidden events that it cannot remove from `rollup`, which is the shard's own copy of
/// the definition.
fn is_missed(view: &View, rollup: &Rollup) -> bool {
    if precedes_deletion(view.state(), rollup) || super::aliases::needs_rebuild(view, rollup) {
        return true;
    }

    // A rollup has no split scope if it is grouped by player or was defined after the shard's last split.
    let Some(scope) = rollup.split.filter(|_| !rollup.uses_debits) else { return false };
    let has_inherited_events = scope.from_seq > 1;
    let is_parent = scope.hlc > 0;
    let is_affected = match rollup.erasure() {
        Erasure::Keep => false,
        Erasure::Subtract => has_inherited_events,
        Erasure::Recompute => has_inherited_events || is_parent,
    };
    // A shard records only its last split, so a parent cannot tell which erasures followed an earlier one.
    let since = if is_parent { rollup.defined_hlc } else { view.state().split.map_or(0, |split| split.hlc) };
    is_affected && view.erased().0 > since
}

/// Returns whether a shard may have debited the text of an erased player, or has missed a change altogether.
fn needs_rebuild(view: &View, rollup: &Rollup) -> bool {
    let has_inherited_events = rollup.split.is_some_and(|scope| scope.from_seq > 1);
    let keeps_texts = has_inherited_events
        && rollup.erasure() != Erasure::Keep
        && view.erased().0 > rollup.defined_hlc
        && Definition::parse(rollup).is_ok_and(|definition| definition.holds_texts());
    keeps_texts || is_missed(view, rollup)
}

/// Returns whether a rollup version is [`due`] in one of `views`, or has been before it was replaced.
pub fn is_due(views: &[View], rollup: RollupId) -> Result<bool> {
    for view in views {
        if view.rollup(rollup)?.is_some_and(|rollup| needs_rebuild(view, &rollup)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a rollup version may count removed events despite the corrections that a reader makes, or awaits
/// the rebuild that resolves its aliases.
pub fn misses_deletions(views: &[View], rollup: RollupId) -> Result<bool> {
    for view in views.iter().filter(|view| view.last_hidden().0 > 0 || view.state().moves > 0) {
        if let Some(rollup) = view.rollup(rollup)?
            && (is_missed(view, &rollup) || corrections::pending_events(view, &[rollup])? > CORRECTED_EVENTS_MAX)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a rollup version may count forgotten players or deleted events that only a rebuild can remove.
pub fn misses_erasures(views: &[View], rollup: RollupId) -> Result<bool> {
    for view in views {
        if view.rollup(rollup)?.is_some_and(|rollup| is_missed(view, &rollup)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the rollups that must be rebuilt because of a shard's erasures and deletions. Omits versions that are
/// already replaced.
pub fn due(view: &View) -> Result<Vec<RollupId>> {
    if view.deleted().0 == 0 && (view.state().split.is_none() || (view.erased().0 == 0 && view.state().moves == 0)) {
        return Ok(Vec::new());
    }
    let rollups = view.rollups()?;
    let is_due = |rollup: &&Rollup| needs_rebuild(view, rollup) && !rollup.is_replaced(rollups.iter());
    Ok(rollups.iter().filter(is_due).map(|rollup| RollupId(rollup.id)).collect())
}

/// Returns the definition that rebuilds `rollup`, which is the meta group's copy. The meta group assigns the new id.
pub fn next_version(rollup: &Rollup) -> Rollup {
    Rollup { version: rollup.version.max(FORMAT_VERSION), id: 0, replaces: rollup.id, ..rollup.clone() }
}

/// Returns the start of the first bucket, in Unix milliseconds, from which a forgotten player can be removed from every
/// tier. Returns `None` if no events have expired in `views`, so that all buckets can be corrected.
pub fn correctable_from(views: &[View], definition: &Definition) -> Option<i64> {
    let dropped_ms = views.iter().map(|view| view.state().events_from_ms).max().filter(|at_ms| *at_ms > 0)?;
    Some(definition.widest().first_from(dropped_ms))
}
