//! Removes forgotten players from a rollup's cells, unless its erasure policy is `keep`.
//!
//! An erasure is *pending* until the watermark has passed it. A step finds the events of the pending erasures, and
//! removes them like deleted ones ([`corrections`]). Readers take the same steps in memory, so a result never depends on
//! how far a replica has come. The events stay stored until every rollup has removed them.
//!
//! Erasures are applied in log order, each from its oldest event to its newest, so that a step can end within a player.
//! Events that had expired when the player was forgotten stay counted, because some replicas may have dropped them.

use std::{collections::HashMap, sync::Arc};

use arrow::{
    array::AsArray,
    datatypes::{Int64Type, TimestampMillisecondType},
};
use galoo_proto::{
    Hlc, Token,
    record::{RollupMark, erasure::Time},
    rollup::Erasure,
};

use super::{
    corrections::{self, Correction},
    materialize::{Materialization, StepLimits},
    scope::{ScopedView, erased_from_ms},
};
use crate::{
    Result,
    deletion::Pending,
    erasure::ALWAYS,
    rollup::Definition,
    scan::{Column, EventFilter},
    view::View,
};

/// An event of a forgotten player. The order of the fields is the order of removal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Erased {
    /// The index of its erasure among the pending ones.
    erasure: usize,
    time_ms: i64,
    seq: u64,
}

/// Returns whether any rollup of a shard has a pending erasure.
pub fn has_pending_erasures(view: &View) -> Result<bool> {
    if view.erasures()?.is_empty() {
        return Ok(false);
    }
    for rollup in view.rollups()?.iter() {
        let definition = Definition::of_row(rollup)?;
        if is_pending(&ScopedView::stored(view, &definition)?, &definition)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a rollup's stored cells may count a player whom they should not.
pub(super) fn is_pending(shard: &ScopedView, definition: &Definition) -> Result<bool> {
    Ok(definition.erasure != Erasure::Keep
        && shard.view.erased() > shard.counts.erased()
        && shard.view.erasures()?.first_after(shard.counts.erased()).is_some())
}

/// Prepares the next step of a rollup's pending erasures. Returns `None` if there are none.
pub(super) fn prepare(
    shard: &ScopedView,
    definition: &Definition,
    piece: &StepLimits,
) -> Result<Option<Materialization>> {
    if !is_pending(shard, definition)? {
        return Ok(None);
    }
    let erasures = shard.view.erasures()?;
    let mut pending = erasures.after(shard.counts.erased());
    pending.truncate(corrections::PASS_PLAYERS_MAX);
    let mut events = find_events(shard, definition, &pending)?;

    // The watermark cannot divide a millisecond, so a step takes all events of its last one.
    let position = |event: &Erased| (event.erasure, event.time_ms);
    let last = events.get(piece.cells.saturating_sub(1)).map(position);
    let taken = last.map_or(events.len(), |last| events.partition_point(|event| position(event) <= last));
    let (applied, erased_to_ms) = match events.get(taken) {
        Some(next) => (next.erasure, Some(next.time_ms)),
        None => (pending.len(), None),
    };
    events.truncate(taken);
    let erased_hlc = pending[..applied].last().map_or(shard.watermark.erased_hlc, |(_, time)| time.hlc);
    let to = RollupMark { erased_hlc, erased_to_ms, ..shard.watermark.clone() };

    // Retention has waited since the first of these erasures, so all events from its cutoff on are still stored.
    let latest = Hlc(pending[applied.min(pending.len() - 1)].1.hlc);
    let complete_from_ms = pending[0].1.events_from_ms.max(shard.counts.whole_from_ms_at(latest));
    let remaining = ScopedView::events(&shard.view, definition, &shard.counts.with_erased(&to))?;
    let tokens = events.iter().map(|event| Token::of(pending[event.erasure].0).0).collect();
    let removed = Pending::new(latest, events.iter().map(|event| event.seq).collect(), tokens);
    Correction { shard, definition, removed, remaining, complete_from_ms }.prepare(to).map(Some)
}

/// Returns the materialized events that the `pending` erasures hide and the rollup may still count, sorted.
fn find_events(shard: &ScopedView, definition: &Definition, pending: &[(&str, Time)]) -> Result<Vec<Erased>> {
    let mut by_player: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, (player, _)) in pending.iter().enumerate() {
        by_player.entry(player).or_default().push(index);
    }
    let filter = Arc::new(EventFilter {
        players: Some(by_player.keys().map(|player| (*player).to_owned()).collect()),
        event_types: definition.event_types.clone(),
        seqs: 0..=shard.watermark.seq,
        time_ms: ALWAYS,
        ..EventFilter::default()
    });

    let columns = Arc::from([Column::PlayerId, Column::EventTime, Column::Seq]);
    let mut events = Vec::new();
    for source in shard.view.sources()? {
        for batch in shard.events.source_batches(source, &columns, &filter)? {
            let batch = batch?;
            let players = batch.column(0).as_string_view();
            let times_ms = batch.column(1).as_primitive::<TimestampMillisecondType>();
            let seqs = batch.column(2).as_primitive::<Int64Type>();
            for row in 0..batch.num_rows() {
                let time_ms = times_ms.value(row);
                let seq = seqs.value(row).cast_unsigned();
                let hides = |index: &usize| {
                    let (_, time) = &pending[*index];
                    seq <= time.through_seq && time_ms >= erased_from_ms(time)
                };
                let erasure = by_player[players.value(row)].iter().copied().find(hides);
                events.extend(erasure.map(|erasure| Erased { erasure, time_ms, seq }));
            }
        }
    }
    events.sort_unstable();
    Ok(events)
}
