//! Removes the restored aliases of which only one id has been erased since, so that the other id keeps exactly its own
//! events.
//!
//! The two shards may be replayed on different nodes. The erased id loses everything anyway, so each shard only takes
//! the steps of the [removal](crate::alias) for the id that stays, and needs no transaction.

use galoo_proto::{
    Hlc, Seq, ShardId, Token,
    command::{AliasChange, DeleteEvents, Seal, alias_change::Step, command::Body, outcome},
    limits::BATCH_EVENTS_MAX,
};

use super::{Replay, inconsistent};
use crate::{
    Result,
    alias::plan::{self, MoveBudget},
    deletion::plan::EventChange,
    scan::EventFilter,
    view::View,
};

impl Replay {
    /// `is_erased` tells whether an id was erased after a time, which is that of the shard with the other id.
    pub(super) fn separate_aliases(&mut self, is_erased: impl Fn(&str, Hlc) -> bool) -> Result<()> {
        let mut returning = Vec::new();
        let mut dropped = Vec::new();
        for (_, view) in self.views()? {
            let replayed_to = self.shards[&view.shard()].replayed_to;
            view.visit_identities(&mut |id, identity| {
                if is_erased(&id, replayed_to) {
                    return;
                }
                let erased = identity.aliases.into_iter().filter(|alias| is_erased(alias, replayed_to));
                dropped.extend(erased.map(|alias| (view.shard(), id.clone(), alias)));
                if !identity.alias_of.is_empty() && is_erased(&identity.alias_of, replayed_to) {
                    returning.push((view.shard(), id));
                }
            })?;
        }
        dropped.into_iter().try_for_each(|(shard, player, alias)| self.drop_copies(shard, &player, alias))?;
        returning.into_iter().try_for_each(|(shard, alias)| self.return_events(shard, &alias))
    }

    /// Deletes the events that have moved from an erased alias to its player.
    fn drop_copies(&mut self, shard: ShardId, player: &str, alias: String) -> Result<()> {
        let view = self.view_of(shard)?;
        let mut copies: Vec<Seq> = view.copies(player, Token::of(&alias))?.into_iter().map(|(_, copy)| copy).collect();
        copies.sort_unstable();
        let mut changes = Vec::new();
        for stored in view.events_after(Seq(0), EventFilter::player(player)) {
            let seq = Seq(stored?.seq);
            if copies.binary_search(&seq).is_ok() {
                changes.push(EventChange::new(player, seq, None));
            }
        }
        if !changes.is_empty() {
            self.correct(&view, &changes)?;
        }
        self.change_alias(shard, player, Step::RemoveAlias(alias))
    }

    /// Makes the events that have moved to an erased player those of the alias again.
    fn return_events(&mut self, shard: ShardId, alias: &str) -> Result<()> {
        // Rollups by player lack the rest of a partly moved history, so it has to move first.
        let view = self.view_of(shard)?;
        if view.identity(alias)?.is_partly_moved {
            let mut budget = MoveBudget { events: usize::MAX, bytes: usize::MAX };
            let moves = plan::next_move(&view, &view, alias, &mut budget)?;
            if let Some(out) = moves.into_iter().next().and_then(|(_, change)| change.step) {
                self.change_alias(shard, alias, out)?;
            }
        }

        self.change_alias(shard, alias, Step::Leave(String::new()))?;
        loop {
            let view = self.view_of(shard)?;
            let changes = plan::next_returns(&view, alias, BATCH_EVENTS_MAX)?;
            if changes.is_empty() {
                return self.change_alias(shard, alias, Step::Detach(0));
            }
            self.correct(&view, &changes)?;
        }
    }

    fn correct(&mut self, view: &View, changes: &[EventChange]) -> Result<()> {
        let delete = DeleteEvents { moved: None, ..view.deletion_of(&Vec::from_iter(changes))? };
        match self.run(view.shard(), Body::DeleteEvents(delete))?.result {
            Some(outcome::Result::Rejected(rejection)) => Err(inconsistent(rejection.detail)),
            _ => Ok(()),
        }
    }

    /// Applies a step without its check, which only guards against concurrent changes.
    fn change_alias(&mut self, shard: ShardId, id: &str, step: Step) -> Result<()> {
        // A command that seals nothing gives the step its time.
        self.run(shard, Body::Seal(Seal { chunk: 0 }))?;
        let replayed = self.shards.get_mut(&shard).ok_or_else(|| inconsistent(format!("{shard} is missing")))?;
        let change = AliasChange { step: Some(step), ..AliasChange::default() };
        replayed.shard.pending_batch()?.apply_alias_change(id, change)
    }

    fn view_of(&mut self, shard: ShardId) -> Result<View> {
        self.write_all()?;
        let view = View::open(self.engine.snapshot_pinned(), self.shards[&shard].shard.keyspace, self.files.clone())?;
        view.ok_or_else(|| inconsistent(format!("{shard} has no state")))
    }
}
