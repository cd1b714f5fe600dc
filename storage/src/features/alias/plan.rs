//! Builds the writes of the transactions that create an alias, move and correct its events, and remove it.

use std::collections::BTreeSet;

use galoo_proto::{
    ClusterVersion, Seq,
    command::{
        AliasChange,
        alias_change::{Correct, MoveIn, MoveOut, Step},
    },
    limits::{BATCH_BYTES_MAX, TRANSACTION_PLAYERS_MAX},
    record::Identity,
    validate::event_bytes,
    value::{Event, PlayerWrite},
};

use super::Attribution;
use crate::{
    Result,
    deletion::{encode_seqs, plan::EventChange},
    scan::EventFilter,
    view::View,
};

/// The finest resolution at which a move records the times of its events: one hour.
const SLOT_MS_MIN: i64 = 3_600_000;
/// The maximum number of time slots in a move. Beyond it, they become wider.
const SLOTS_MAX: usize = 32;

/// The maximum number of aliases whose events one transaction corrects. Each takes two players.
pub const CORRECTED_ALIASES_MAX: usize = TRANSACTION_PLAYERS_MAX / 2;

/// The number of a player's aliases beyond which a change needs `is_unlimited`, and so shard format 14.
pub const OLD_ALIASES_MAX: usize = 100;

/// One player's part of a transaction.
pub type AliasWrite = (PlayerWrite, AliasChange);

/// The remaining capacity of a move's transaction.
#[derive(Clone, Copy, Debug)]
pub struct MoveBudget {
    /// The number of events.
    pub events: usize,
    /// Their size. The last event may exceed it.
    pub bytes: usize,
}

impl MoveBudget {
    /// Returns whether no further event fits.
    pub fn is_spent(&self) -> bool {
        self.events == 0 || self.bytes == 0
    }
}

fn write(player: &str, events: Vec<Event>, step: Step) -> AliasWrite {
    let change = AliasChange { step: Some(step), ..AliasChange::default() };
    (PlayerWrite { player_id: player.to_owned(), events, ..PlayerWrite::default() }, change)
}

/// Returns the writes that make `alias` an alias of `player`.
pub fn create(alias: &str, player: &str) -> [AliasWrite; 2] {
    [
        write(alias, Vec::new(), Step::AliasOf(player.to_owned())),
        write(player, Vec::new(), Step::AddAlias(alias.to_owned())),
    ]
}

/// Returns the write that begins to remove an alias of `player`.
pub fn leave(alias: &str, player: &str) -> AliasWrite {
    write(alias, Vec::new(), Step::Leave(player.to_owned()))
}

/// Returns the replacements for the first of the events of an alias that have moved. Blocks.
pub fn next_returns(view: &View, alias: &str, events_max: usize) -> Result<Vec<EventChange>> {
    let moved_seq = view.identity(alias)?.moved_seq;
    let mut changes = Vec::new();
    let mut bytes = 0;
    for stored in view.attributed(Attribution::AsSent).events_after(Seq(0), EventFilter::player(alias)) {
        let stored = stored?;
        if stored.seq > moved_seq || changes.len() >= events_max || bytes >= BATCH_BYTES_MAX {
            break;
        }
        let event = stored.event.unwrap_or_default();
        bytes += event_bytes(&event);
        changes.push(EventChange::new(alias, Seq(stored.seq), Some(Box::new(event))));
    }
    Ok(changes)
}

/// Returns the writes that remove an alias whose row is `identity`, after its events have returned.
pub fn detach(alias: &str, identity: &Identity) -> [AliasWrite; 2] {
    [
        write(alias, Vec::new(), Step::Detach(identity.moved_seq)),
        write(&identity.alias_of, Vec::new(), Step::RemoveAlias(alias.to_owned())),
    ]
}

/// Returns the write that deletes one form of moved events, which `id` has, and stores their replacements.
pub(crate) fn correct(id: &str, replacements: Vec<Event>, correct: Correct) -> AliasWrite {
    write(id, replacements, Step::Correct(correct))
}

/// Returns the rank of each of `keys`, or nothing if they are in order.
fn ranks_of(keys: &[i64]) -> Vec<u32> {
    if keys.is_sorted() {
        return Vec::new();
    }
    let mut sorted = keys.to_vec();
    sorted.sort_unstable();
    keys.iter().map(|key| sorted.partition_point(|other| other < key) as u32).collect()
}

/// Returns a slot width, and the numbers of the slots of that width that have the events.
fn time_slots(events: &[Event]) -> (i64, Vec<i64>) {
    let mut slot_ms = SLOT_MS_MIN;
    loop {
        let slots: BTreeSet<i64> = events.iter().map(|event| event.event_time_ms.div_euclid(slot_ms)).collect();
        if slots.len() <= SLOTS_MAX {
            return (slot_ms, slots.into_iter().collect());
        }
        slot_ms *= 4;
    }
}

/// Returns the writes that move the next events of `alias`, and charges `budget` for them. `view` is its shard, and
/// `target` that of its player.
///
/// There are none if nothing is pending, and only the write of the alias if it turns out to have no events.
pub fn next_move(view: &View, target: &View, alias: &str, budget: &mut MoveBudget) -> Result<Vec<AliasWrite>> {
    let identity = view.identity(alias)?;
    if identity.stored_seq <= identity.moved_seq || budget.is_spent() {
        return Ok(Vec::new());
    }

    let mut seqs = Vec::new();
    let mut copies = Vec::new();
    let mut through_seq = view.state().last_seq;
    for stored in view.attributed(Attribution::Stored).events_after(Seq(identity.moved_seq), EventFilter::player(alias))
    {
        let stored = stored?;
        if budget.is_spent() {
            through_seq = stored.seq - 1;
            break;
        }
        let copy = Event { player_id: identity.alias_of.clone(), ..stored.event.unwrap_or_default() };
        budget.events -= 1;
        budget.bytes = budget.bytes.saturating_sub(event_bytes(&copy));
        seqs.push(Seq(stored.seq));
        copies.push(copy);
    }

    // The replacement of a moved event takes the place of its copy. The previous release would ignore that.
    let keys = view.tie_keys_of(&seqs)?;
    let ranks = ranks_of(&keys);
    let mut retained_keys = Vec::new();
    let has_replacements = keys.iter().zip(&seqs).any(|(key, seq)| *key != seq.0.cast_signed());
    if has_replacements && view.state().version >= ClusterVersion::V5.shard_format() {
        let earlier = view.keys_of_copies(alias, target, &identity.alias_of)?;
        retained_keys.extend(keys.iter().map(|key| earlier.get(key).copied().unwrap_or(0)));
    }
    let seqs = encode_seqs(seqs);
    let (slot_ms, slots) = time_slots(&copies);
    let out = MoveOut {
        player_id: identity.alias_of.clone(),
        after_seq: identity.moved_seq,
        through_seq,
        seqs: seqs.clone(),
        hidden_hlc: view.last_hidden().0,
        events_from_ms: view.state().events_from_ms,
        slot_ms,
        slots,
    };
    let mut writes = vec![write(alias, Vec::new(), Step::MoveOut(out))];
    if !copies.is_empty() {
        let step = Step::MoveIn(MoveIn { alias: alias.to_owned(), seqs, ranks, retained_keys });
        writes.push(write(&identity.alias_of, copies, step));
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_times_keep_separate_slots_and_many_times_share_wider_ones() {
        let at = |hours: &[i64]| {
            let event = |hour: &i64| Event { event_time_ms: hour * SLOT_MS_MIN + 1, ..Event::default() };
            time_slots(&hours.iter().map(event).collect::<Vec<_>>())
        };
        assert_eq!(at(&[480_000, 0, 480_000]), (SLOT_MS_MIN, vec![0, 480_000]));
        assert_eq!(at(&(0..40).collect::<Vec<_>>()), (4 * SLOT_MS_MIN, (0..10).collect()));
    }
}
