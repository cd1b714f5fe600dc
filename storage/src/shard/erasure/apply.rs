//! The command that forgets a player. It deletes the player's state and the rollup cells keyed by the player, and hides
//! the player's events ([`crate::erasure`]).

use galoo_proto::{
    RollupId, Token,
    command::{ForgetPlayer, Outcome, PlayerForgotten, outcome, rejection::Reason},
    record::{self, erasure::Time},
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    rollup::{self, Definition, aggregate::cell::bucket_of, summary},
    shard::{apply_batch::ApplyBatch, rejected},
    view::read_rollups,
};

impl ApplyBatch {
    pub(crate) fn forget(&mut self, forget: &ForgetPlayer) -> Result<Outcome> {
        let keyspace = self.keyspace;
        let player = forget.player_id.as_str();
        if !self.owns(Token::of(player)) {
            return Ok(rejected(Reason::Reroute, 0, format!("player {player:?} is not in the shard's range")));
        }
        if let Some(locked) = self.locks.conflict([player]) {
            return Ok(locked);
        }
        if forget.refuses_alias && !self.identity(player)?.alias_of.is_empty() {
            let detail = format!("{player:?} has just become an alias of another player, so it was not erased");
            return Ok(rejected(Reason::CellConflict, 0, detail));
        }

        // Each replica deletes this row once its own files are purged, so no outcome may depend on the row's content.
        let key = key::erasure(keyspace, player);
        let stored = self.get(Family::Meta, &key)?;
        let stored = stored.map(|row| record::Erasure::decode(row.as_slice())).transpose();
        let mut erasure = stored.map_err(|error| Error::row("erasure", error))?.unwrap_or_default();

        let cells = self.count_cells(player)?;
        for family in [Family::Cells, Family::History] {
            self.delete_range(family, key::player(keyspace, player));
        }
        self.forget_in_indexes(player)?;
        self.forget_in_leaderboards(player)?;
        let is_partly_moved = self.identity(player)?.is_partly_moved;
        let merged_ids = self.forget_identity(player)?;
        self.forget_in_jobs(player)?;
        self.forget_in_tables(player)?;
        self.forget_changes(player);
        self.forget_in_rollups(player, is_partly_moved)?;

        // Events are not deleted here. The erasure row hides them until compaction rewrites their files.
        erasure.player_id = player.to_owned();
        let through_seq = self.state.last_seq;
        let events_from_ms = self.state.events_from_ms;
        let time = Time { hlc: self.hlc.0, through_seq, events_from_ms };
        erasure.times.push(time);
        self.set(Family::Meta, key, erasure.encode_to_vec());
        self.state.erased_hlc = time.hlc;
        self.expire_ids_when_idle();
        if forget.discards_late_events {
            self.record_erased(player)?;
        }

        // Later commands must not see the deleted ranges.
        self.write_now();
        let forgotten = PlayerForgotten { hlc: time.hlc, through_seq: time.through_seq, cells, merged_ids };
        Ok(Outcome { result: Some(outcome::Result::PlayerForgotten(forgotten)) })
    }

    /// Deletes the cells that are keyed by `player`. A summary subtracts them by folding the player's hidden events, so
    /// it is invalidated if the cells may differ from those.
    fn forget_in_rollups(&mut self, player: &str, is_partly_moved: bool) -> Result<()> {
        let events_from_ms = self.state.events_from_ms;
        let mut is_irreversible = is_partly_moved;
        let cells = self.rollup_cells_of(player, |_, _, cell_key| {
            is_irreversible |= events_from_ms > 0 && bucket_of(cell_key).is_some_and(|bucket| bucket < events_from_ms);
            true
        })?;
        cells.into_iter().for_each(|cell| self.delete(Family::Rollups, cell));

        // Earlier formats have no summaries.
        if is_irreversible && self.format >= 12 {
            for rollup in read_rollups(self.engine.as_ref(), self.keyspace)?.iter().filter(|rollup| rollup.is_metric) {
                let (key, row) = summary::invalidated(self.keyspace, RollupId(rollup.id), self.hlc);
                self.put(Family::Rollups, key, row);
            }
        }
        Ok(())
    }

    /// Returns the keys of the rollup cells that are keyed by `player`, and that `takes` accepts by their rollup, tier
    /// and cell key. The result depends on how far this replica has materialized.
    pub(crate) fn rollup_cells_of(
        &self,
        player: &str,
        mut takes: impl FnMut(&Definition, usize, &[u8]) -> bool,
    ) -> Result<Vec<Vec<u8>>> {
        let engine = &self.engine;
        let keyspace = self.keyspace;
        let rollups = read_rollups(engine.as_ref(), keyspace)?;
        let rollups = rollups.iter().map(Definition::of_row).collect::<Result<Vec<_>>>()?;

        let mut cells = Vec::new();
        for definition in rollups.iter().filter(|definition| definition.groups_by_player()) {
            for tier in 0..definition.tiers.len() {
                let range = definition.cells_of(keyspace, tier, Token::of(player));
                let mut rows = engine.rows(Family::Rollups, &range.start..&range.end, Direction::Forward)?;
                while let Some((key, _)) = rows.next()? {
                    let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
                    if rollup::aggregate::cell::names(definition, cell_key, player)?
                        && takes(definition, tier, cell_key)
                    {
                        cells.push(key.to_vec());
                    }
                }
            }
        }
        Ok(cells)
    }
}
