//! The changes of a shard since a summary was stored, and a view of the events as they were then.

use std::sync::Arc;

use galoo_proto::{Hlc, record::Move};

use super::{
    Header, Reserve,
    timelines::{Event, Selection, Timelines},
};
use crate::{
    Result,
    alias::read_moved_aliases,
    erasure::{ALWAYS, Erasures},
    scan::EventFilter,
    view::View,
};

/// The number of deleted events above which computing a summary again is cheaper than following them.
const DELETED_EVENTS_MAX: u64 = 100_000;

/// A callback that adds a player's events to totals if the sign is 1, and subtracts them if it is -1.
type AddFn<'a> = &'a mut dyn FnMut(&[Event], i128);

/// The changes of a shard since a summary was stored.
pub(super) struct Since {
    /// The summary's last sequence number.
    pub(super) seq: u64,
    /// The later moves, oldest first, each with its alias.
    pub(super) moves: Vec<(String, Move)>,
    /// The players who may have lost events through a move, an erasure or a deletion, sorted and without repetitions.
    pub(super) players: Vec<String>,
    /// Whether the files still have all events that they had then.
    pub(super) has_all_events: bool,
    /// The summary's erasures and deletions, if there are later ones.
    hidden: Option<Arc<Erasures>>,
}

impl Since {
    /// Returns `None` if the earlier state cannot be reconstructed.
    pub(super) fn of(view: &View, stored: &Header, current: &Header) -> Result<Option<Self>> {
        let has_all_events = stored.gone == current.gone;
        if !stored.precedes(current) || (stored.hidden < current.hidden && !has_all_events) {
            return Ok(None);
        }
        let Some(moves) = read_moved_aliases(view.reader(), view.keyspace(), stored.moves, current.moves)? else {
            return Ok(None);
        };
        let players = moves.iter().map(|(alias, _)| alias.clone()).collect();
        let mut since = Self { seq: stored.seq, moves, players, has_all_events, hidden: None };
        if stored.hidden < current.hidden && !since.add_hidden(view, stored.hidden)? {
            return Ok(None);
        }
        since.players.sort_unstable();
        since.players.dedup();
        Ok(Some(since))
    }

    /// Adds the erasures and deletions after the time `last`. Returns false if they cannot be followed.
    fn add_hidden(&mut self, view: &View, last: Hlc) -> Result<bool> {
        let all = view.erasures()?;
        let earlier = Arc::new(all.until(last));
        self.hidden = Some(earlier.clone());
        self.players.extend(all.since(last, 0).map(str::to_owned));

        let Some(deletions) = all.deletions() else { return Ok(true) };
        if !deletions.are_followed_after(last) || deletions.count_after(last) > DELETED_EVENTS_MAX {
            return Ok(false);
        }
        if let Some(deleted) = deletions.next_after(last, u64::MAX) {
            // Cells also count the events that have expired.
            let before = self.before(&view.reading(ALWAYS, view.range(), earlier))?;
            for tokens in deleted.token_ranges() {
                before.visit_events(
                    deleted.seqs(),
                    EventFilter { tokens, ..EventFilter::default() },
                    &mut |_, player| {
                        if self.players.last().is_none_or(|previous| previous != player) {
                            self.players.push(player.to_owned());
                        }
                    },
                )?;
            }
        }
        Ok(true)
    }

    /// Returns whether a player may have lost events.
    pub(super) fn has_player(&self, id: &str) -> bool {
        self.players.binary_search_by(|player| player.as_str().cmp(id)).is_ok()
    }

    /// Subtracts the earlier and adds the current events in `filter` of each player who may have lost some.
    pub(super) fn replace_timelines(
        &self,
        selection: &Selection<'_>,
        filter: &EventFilter,
        role: &dyn Fn(&str) -> Option<u32>,
        reserve: Reserve<'_>,
        add: AddFn<'_>,
    ) -> Result<()> {
        if self.players.is_empty() {
            return Ok(());
        }
        let before = self.before(selection.view)?;
        for (view, last_seq, sign) in [(&before, self.seq, -1), (selection.view, u64::MAX, 1)] {
            let filter = EventFilter { players: Some(self.players.clone()), seqs: 0..=last_seq, ..filter.clone() };
            let mut timelines = Timelines::default();
            timelines.read(&Selection { view, ..*selection }, &filter, role, reserve)?;
            timelines.each().for_each(|events| add(events, sign));
        }
        Ok(())
    }

    /// Subtracts the earlier and adds the current `events` of a player who has lost none.
    pub(super) fn replace_arrived(&self, events: &[Event], add: AddFn<'_>) {
        let earlier: Vec<Event> = events.iter().filter(|event| event.seq <= self.seq).copied().collect();
        add(&earlier, -1);
        add(events, 1);
    }

    /// Returns a view that shows the moved and hidden events as they were. It also has those that have arrived since.
    pub(super) fn before(&self, view: &View) -> Result<View> {
        let view = view.before_moves(self.moves.iter().map(|(_, entry)| entry))?;
        Ok(View { hidden: self.hidden.clone().or(view.hidden.clone()), ..view })
    }
}
