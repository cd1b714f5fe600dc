//! A shard's side of the transactions that create [aliases](crate::alias) and move their events.
//!
//! Each change is checked with the rest of its part, and applied at the commit. The player's lock keeps the check valid
//! meanwhile, because erasures and changes of state wait for it, and a deletion of an event in a prepared move is
//! rejected. Appends take no lock, so each one marks an alias as pending again.

use galoo_proto::{
    RollupId, Seq, Token,
    command::{
        AliasChange, ExpireMoves, Outcome,
        alias_change::{Correct, MoveIn, MoveOut, Step},
        rejection::Reason,
    },
    record::{Identity, Intent, Link, Move, MovedBlock},
    value::Event,
};
use prost::Message;
use roaring::RoaringTreemap;

use crate::{
    Error, Result,
    alias::moved::{BLOCK_BITS, Form},
    deletion::{decode_seqs, encode_seqs},
    engine::Family,
    key::{self, RowKind},
    rollup::{
        aggregate::cell::bucket_of,
        maintain::{aliases::leaves_with_move, watermark},
    },
    shard::{apply_batch::ApplyBatch, decoded, done, rejected},
    ties,
};

/// The first format in which an alias can be removed.
const REMOVED_SINCE_FORMAT: u32 = 13;

fn is_pending(identity: &Identity) -> bool {
    identity.stored_seq > identity.moved_seq
}

/// Divides sequence numbers by block.
fn by_block(seqs: &RoaringTreemap) -> Vec<(u64, RoaringTreemap)> {
    let seqs: Vec<u64> = seqs.iter().collect();
    let blocks = seqs.chunk_by(|seq, next| seq >> BLOCK_BITS == next >> BLOCK_BITS);
    blocks.map(|block| (block[0] >> BLOCK_BITS, block.iter().copied().collect())).collect()
}

impl ApplyBatch {
    pub(crate) fn identity(&self, player: &str) -> Result<Identity> {
        if !self.state.has_aliases {
            return Ok(Identity::default());
        }
        Ok(decoded("identity", self.get(Family::Producers, &key::identity(self.keyspace, player))?)?
            .unwrap_or_default())
    }

    /// Changes a player's identity row, and keeps its pending mark in step.
    fn change_identity(&mut self, player: &str, change: impl FnOnce(&mut Identity)) -> Result<()> {
        let mut identity = self.identity(player)?;
        let was_pending = is_pending(&identity);
        change(&mut identity);
        self.state.has_aliases = true;
        self.set(Family::Producers, key::identity(self.keyspace, player), identity.encode_to_vec());
        if was_pending != is_pending(&identity) {
            self.set_pending(player, !was_pending);
        }
        Ok(())
    }

    fn set_pending(&mut self, alias: &str, is_pending: bool) {
        let key = key::pending_alias(self.keyspace, alias);
        if is_pending {
            self.state.pending_aliases += 1;
            self.set(Family::Producers, key, Vec::new());
        } else {
            self.state.pending_aliases -= 1;
            self.unset(Family::Producers, key);
        }
    }

    /// Returns the rejection of a change of state, if `player` is an alias.
    pub(crate) fn reject_alias(&self, player: &str) -> Result<Option<Outcome>> {
        let is_alias = !self.identity(player)?.alias_of.is_empty();
        let detail = || format!("{player:?} is an alias of another player and cannot have state");
        Ok(is_alias.then(|| rejected(Reason::CellConflict, 0, detail())))
    }

    /// Returns the rejection of a change for `player` whose write has `events`, if there is one.
    ///
    /// `PRECONDITION_FAILED` means that the proposer's read is outdated, and `CELL_CONFLICT` that the alias has state.
    pub(crate) fn check_alias_change(
        &self,
        player: &str,
        events: &[Event],
        change: &AliasChange,
    ) -> Result<Option<Outcome>> {
        let identity = self.identity(player)?;
        let holds = match &change.step {
            Some(Step::AliasOf(_)) if !identity.alias_of.is_empty() || !identity.aliases.is_empty() => false,
            Some(Step::AliasOf(_)) if self.count_cells(player)? > 0 => {
                return Ok(Some(rejected(Reason::CellConflict, 0, format!("{player:?} has state"))));
            }
            Some(Step::AliasOf(target)) => !target.is_empty() && target != player,
            Some(Step::AddAlias(alias)) => {
                identity.alias_of.is_empty()
                    && (change.is_unlimited
                        || identity.aliases.len() < super::plan::OLD_ALIASES_MAX
                        || identity.aliases.contains(alias))
            }
            Some(Step::MoveOut(out)) => {
                let is_covered = |seq: u64| out.after_seq < seq && seq <= out.through_seq;
                !identity.alias_of.is_empty()
                    && !identity.is_leaving
                    && (&identity.alias_of, identity.moved_seq) == (&out.player_id, out.after_seq)
                    && (out.after_seq..=self.state.last_seq).contains(&out.through_seq)
                    && out.hidden_hlc == self.state.erased_hlc.max(self.state.deleted_hlc)
                    && decode_seqs(&out.seqs).is_ok_and(|seqs| seqs.iter().all(is_covered))
            }
            Some(Step::MoveIn(MoveIn { alias, seqs, .. })) => {
                let has_each = decode_seqs(seqs).is_ok_and(|seqs| seqs.len() == events.len() as u64);
                identity.aliases.contains(alias) && !events.is_empty() && has_each
            }
            Some(Step::Correct(Correct { seqs, hidden_hlc, tie_keys })) => {
                tie_keys.len() == events.len() && self.check_deletion(seqs, *hidden_hlc, events).is_none()
            }
            Some(Step::Leave(_) | Step::Detach(_) | Step::RemoveAlias(_)) if self.format < REMOVED_SINCE_FORMAT => {
                false
            }
            // Rollups by player lack the rest of a partly moved history, so it has to move first.
            Some(Step::Leave(target)) => {
                !target.is_empty() && identity.alias_of == *target && !identity.is_partly_moved
            }
            Some(Step::Detach(moved_seq)) => identity.is_leaving && identity.moved_seq == *moved_seq,
            Some(Step::RemoveAlias(_)) => true,
            None => false,
        };
        Ok((!holds).then(|| rejected(Reason::PreconditionFailed, 0, format!("{player:?} has changed meanwhile"))))
    }

    /// Applies a change that has passed its check. The events of its write must be the last ones stored.
    pub(crate) fn apply_alias_change(&mut self, player: &str, change: AliasChange) -> Result<()> {
        match change.step.ok_or_else(|| Error::row("alias change", "empty"))? {
            Step::AliasOf(alias_of) => {
                // The shard does not know where the id's events are, so any of them may have to move.
                let stored_seq = self.state.last_seq;
                let source = if self.format >= REMOVED_SINCE_FORMAT { change.source } else { String::new() };
                self.change_identity(player, |row| *row = Identity { alias_of, stored_seq, source, ..row.clone() })
            }
            Step::Leave(_) => {
                self.change_identity(player, |row| (row.is_leaving, row.stored_seq) = (true, row.moved_seq))
            }
            // `moved_seq` stays, because rollups may not have subtracted the deleted originals yet.
            Step::Detach(_) => self.change_identity(player, |row| {
                *row = Identity { alias_of: String::new(), source: String::new(), is_leaving: false, ..row.clone() };
            }),
            // An erased player lists no alias, and must not get a row again.
            Step::RemoveAlias(alias) if !self.identity(player)?.aliases.contains(&alias) => Ok(()),
            Step::RemoveAlias(alias) => self.change_identity(player, |row| {
                row.aliases.retain(|listed| *listed != alias);
                row.has_former_aliases = true;
            }),
            Step::AddAlias(alias) => self.change_identity(player, |row| {
                if !row.aliases.contains(&alias) {
                    row.aliases.push(alias);
                }
            }),
            Step::MoveOut(out) => self.move_out(player, out),
            Step::Correct(Correct { seqs, tie_keys, .. }) => {
                // Snapshots wait for the replacements to move, which the pending mark tells them.
                let identity = self.identity(player)?;
                if !tie_keys.is_empty() && !identity.alias_of.is_empty() && !identity.is_leaving {
                    let last_seq = self.state.last_seq;
                    self.change_identity(player, |row| row.stored_seq = last_seq)?;
                    self.set(
                        Family::Producers,
                        key::pending_alias(self.keyspace, player),
                        last_seq.to_be_bytes().to_vec(),
                    );
                }
                self.hide(seqs, vec![Token::of(player).0], tie_keys.len(), tie_keys)
            }
            Step::MoveIn(MoveIn { alias, seqs, ranks, retained_keys }) => {
                let count = decode_seqs(&seqs)?.len();
                let first_seq = self.state.last_seq + 1 - count;
                self.mark_moved(Form::Copy, &(first_seq..=self.state.last_seq).collect())?;
                self.store_tie_keys(first_seq, ties::of_copies(first_seq, &ranks, &retained_keys))?;
                // The shard of the alias has counted these events.
                self.state.events -= count;
                let link = Link { first_seq, token: Token::of(&alias).0, seqs };
                self.put(Family::Producers, key::link(self.keyspace, player, Seq(first_seq)), link.encode_to_vec());
                Ok(())
            }
        }
    }

    fn move_out(&mut self, alias: &str, out: MoveOut) -> Result<()> {
        let MoveOut { through_seq, seqs, events_from_ms, slot_ms, slots, .. } = out;
        let sealed_seq = self.state.open.map_or(0, |open| open.first_seq.saturating_sub(1));
        // Whether the deleted cells may differ from the moved events, so that a summary cannot reconstruct them.
        let is_irreversible = std::cell::Cell::new(false);
        self.change_identity(alias, |row| {
            let was_partly_moved = row.is_partly_moved;
            row.moved_seq = through_seq;
            row.is_partly_moved = through_seq < row.stored_seq.min(sealed_seq);
            is_irreversible.set(was_partly_moved || row.is_partly_moved);
        })?;
        let originals = decode_seqs(&seqs)?;
        let Some(first_seq) = originals.min() else { return Ok(()) };
        self.mark_moved(Form::Original, &originals)?;

        // The player's shard counts the copies as new events.
        let cells = self.rollup_cells_of(alias, |definition, tier, cell_key| {
            let leaves = leaves_with_move(definition, tier, cell_key, events_from_ms);
            if leaves && events_from_ms > 0 && bucket_of(cell_key).is_some_and(|bucket| bucket < events_from_ms) {
                is_irreversible.set(true);
            }
            leaves
        })?;
        cells.into_iter().for_each(|cell| self.delete(Family::Rollups, cell));

        self.state.moves += 1;
        if is_irreversible.get() {
            self.put(Family::Rollups, key::summary_fence(self.keyspace), self.state.moves.to_be_bytes().to_vec());
        }
        let entry = Move {
            token: Token::of(alias).0,
            first_seq,
            events_from_ms,
            slot_ms,
            slots,
            seqs,
            committed_hlc: self.hlc.0,
            applied_hlc: self.state.hlc,
        };
        self.put(Family::Producers, key::move_entry(self.keyspace, self.state.moves), entry.encode_to_vec());
        Ok(())
    }

    /// Reads a block, and its bitmap of one form.
    fn moved_block(&self, form: Form, block: u64) -> Result<(MovedBlock, RoaringTreemap)> {
        let row = self.get(Family::Producers, &key::moved_block(self.keyspace, block))?;
        let mut row: MovedBlock = decoded("moved events", row)?.unwrap_or_default();
        let bitmap = form.bitmap(&mut row);
        let marked = if bitmap.is_empty() { RoaringTreemap::new() } else { decode_seqs(bitmap)? };
        Ok((row, marked))
    }

    fn mark_moved(&mut self, form: Form, seqs: &RoaringTreemap) -> Result<()> {
        for (block, added) in by_block(seqs) {
            let (mut row, marked) = self.moved_block(form, block)?;
            *form.bitmap(&mut row) = encode_seqs((marked | added).iter().map(Seq));
            self.set(Family::Producers, key::moved_block(self.keyspace, block), row.encode_to_vec());
        }
        Ok(())
    }

    /// Returns whether exactly `expected` of `seqs` are moved originals, and no prepared move has any of them.
    pub(crate) fn has_moved(&self, seqs: &RoaringTreemap, expected: u64) -> Result<bool> {
        if !self.state.has_aliases {
            return Ok(expected == 0);
        }
        for player in self.locks.players() {
            let intent: Option<Intent> =
                decoded("intent", self.get(Family::Producers, &key::intent(self.keyspace, player))?)?;
            if let Some(Step::MoveOut(out)) = intent.and_then(|intent| intent.alias_change?.step)
                && !decode_seqs(&out.seqs)?.is_disjoint(seqs)
            {
                return Ok(false);
            }
        }
        let mut moved = 0;
        // Replicas delete the expired blocks at different times.
        for (block, wanted) in by_block(seqs).into_iter().filter(|(block, _)| *block >= self.state.expired_move_blocks)
        {
            moved += self.moved_block(Form::Original, block)?.1.intersection_len(&wanted);
        }
        Ok(moved == expected)
    }

    /// Deletes the records that the leader has found to be [expired](crate::alias::expiry).
    pub(crate) fn expire_moves(&mut self, expired: ExpireMoves) -> Result<Outcome> {
        let keyspace = self.keyspace;
        for number in expired.moves {
            self.delete(Family::Producers, key::move_entry(keyspace, number));
        }
        for link in expired.links {
            self.delete(Family::Producers, key::link(keyspace, &link.player_id, Seq(link.first_seq)));
        }

        // A rollup also counts expired events, so a replica keeps the blocks that its rollups have not materialized,
        // until a later command. Neither an outcome nor the checksum depends on an expired block.
        self.state.expired_move_blocks = self.state.expired_move_blocks.max(expired.blocks);
        let mut unused = self.state.expired_move_blocks;
        for rollup in self.rows_of(Family::Meta, &key::rollups(keyspace))?.into_keys() {
            let counted_seq =
                watermark::read(self.engine.as_ref(), keyspace, RollupId(key::last_number(&rollup)?))?.seq;
            unused = unused.min((counted_seq + 1) >> BLOCK_BITS);
        }
        let blocks = key::moved_block(keyspace, 0)..key::moved_block(keyspace, unused);
        for block in self.rows_of(Family::Producers, &blocks)?.into_keys() {
            self.unset(Family::Producers, block);
        }
        Ok(done(true))
    }

    /// Records that the current command has stored an event of `player`.
    pub(crate) fn note_stored(&mut self, player: &str) {
        if self.state.has_aliases && self.stored_players.last().is_none_or(|last| last != player) {
            self.stored_players.push(player.to_owned());
        }
    }

    /// Marks the aliases for which the current command has stored events as pending.
    pub(crate) fn mark_pending_aliases(&mut self) -> Result<()> {
        if self.stored_players.is_empty() {
            return Ok(());
        }
        let mut players = std::mem::take(&mut self.stored_players);
        players.sort_unstable();
        players.dedup();
        let keys: Vec<_> = players.iter().map(|player| key::identity(self.keyspace, player)).collect();
        let stored_seq = self.state.last_seq;
        for (player, row) in players.iter().zip(self.get_many(Family::Producers, &keys)?) {
            if decoded::<Identity>("identity", row)?.is_some_and(|row| !row.alias_of.is_empty() && !row.is_leaving) {
                self.change_identity(player, |row| row.stored_seq = stored_seq)?;
            }
        }
        Ok(())
    }

    /// Deletes an erased player's rows, and returns its aliases, or the player of which it was an alias.
    pub(crate) fn forget_identity(&mut self, player: &str) -> Result<Vec<String>> {
        let identity = self.identity(player)?;
        if identity == Identity::default() {
            return Ok(Vec::new());
        }
        if is_pending(&identity) {
            self.set_pending(player, false);
        }
        self.delete_range(Family::Producers, key::identity_rows(self.keyspace, player));
        Ok(if identity.alias_of.is_empty() { identity.aliases } else { vec![identity.alias_of] })
    }

    /// Counts the pending aliases with `start` or a higher token.
    pub(crate) fn pending_aliases_from(&self, start: Token) -> Result<u64> {
        if self.state.pending_aliases == 0 {
            return Ok(0);
        }
        let marks = RowKind::PendingAlias.range(self.keyspace, None, start.0..=u64::MAX);
        Ok(self.rows_of(Family::Producers, &marks)?.len() as u64)
    }
}
