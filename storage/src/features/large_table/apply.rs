//! The commands that write and delete the parts of [large tables](crate::large_table), and the effects of an erasure
//! and a split on their blocks.
//!
//! ```text
//! Open, in every shard  ->  Store ...  ->  Renew with `seals`, in every shard  ->  Renew ...  ->  Collect
//! ```
//!
//! The writer of a table with a player column opens its part before it reads the source rows. Until the part is sealed,
//! the shard remembers the erased players and drops their rows on arrival, so a running statement restores none.
//!
//! Every step ends its apply batch. Later commands therefore find parts and blocks in the engine.

use std::{collections::BTreeSet, ops::RangeInclusive};

use galoo_proto::{
    Keyspace, Token, TokenRange,
    command::{Outcome, rejection::Reason},
    large_table::{Block, ChangeTablePart, ERASURES_DURING_LOAD_MAX, PartState, bucket_of, change_table_part::Step},
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family, Reader, WriteBatch},
    key::{self, RowKind},
    large_table::{Retained, players, retain},
    shard::{apply_batch::ApplyBatch, decoded, done, rejected},
};

/// Reads the records of all parts, in id order.
pub(crate) fn read_parts(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<PartState>> {
    let range = RowKind::TablePart.all(keyspace);
    let mut rows = reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    let mut parts = Vec::new();
    while let Some((_, row)) = rows.next()? {
        parts.push(PartState::decode(row).map_err(|error| Error::row("table part", error))?);
    }
    Ok(parts)
}

/// Calls `visit` with each block of a part at `positions`, in order, until it returns false.
pub(crate) fn visit_blocks(
    reader: &dyn Reader,
    keyspace: Keyspace,
    part: u64,
    positions: RangeInclusive<u64>,
    mut visit: impl FnMut(Block) -> bool,
) -> Result<()> {
    let range = key::table_blocks(keyspace, part, positions);
    let mut rows = reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    while let Some((_, row)) = rows.next()? {
        if !visit(Block::decode(row).map_err(|error| Error::row("table block", error))?) {
            break;
        }
    }
    Ok(())
}

/// Returns the players with one of `tokens` that have rows.
pub(crate) fn players_with(reader: &dyn Reader, keyspace: Keyspace, tokens: &BTreeSet<Token>) -> Result<Vec<String>> {
    let buckets: BTreeSet<u64> = tokens.iter().map(|token| *bucket_of(token.0).start()).collect();
    let mut found = BTreeSet::new();
    for part in read_parts(reader, keyspace)?.iter().filter(|part| part.has_players) {
        for bucket in &buckets {
            visit_blocks(reader, keyspace, part.id, bucket_of(*bucket), |block| {
                found.extend(players(&block).filter(|id| tokens.contains(&Token::of(id))).map(str::to_owned));
                true
            })?;
        }
    }
    Ok(found.into_iter().collect())
}

/// Divides the blocks of the bucket in which a split starts. Stages in `to` the rows of `from` that `keeps` accepts.
pub(crate) fn divide_bucket(
    reader: &dyn Reader,
    (from, to): (Keyspace, Keyspace),
    start: Token,
    keeps: impl Fn(Token) -> bool,
    batch: &mut WriteBatch,
) -> Result<()> {
    for part in read_parts(reader, from)? {
        visit_blocks(reader, from, part.id, bucket_of(start.0), |block| {
            let key = key::table_block(to, part.id, block.position);
            match retain(&block, |token, _| keeps(token)) {
                Retained::All => {}
                Retained::Part(rest) => batch.put(Family::Producers, key, rest.encode_to_vec()),
                Retained::Nothing => batch.delete(Family::Producers, key),
            }
            true
        })?;
    }
    Ok(())
}

impl ApplyBatch {
    pub(crate) fn change_table_part(&mut self, change: ChangeTablePart) -> Result<Outcome> {
        let ChangeTablePart { range_start, range_end, part: id, step } = change;
        if let Some(rejected) = self.reroute(Some(TokenRange { start: range_start, end: range_end }.into())) {
            return Ok(rejected);
        }
        self.write_now();

        let key = key::table_part(self.keyspace, id);
        let stored: Option<PartState> = decoded("table part", self.get(Family::Producers, &key)?)?;
        let mut part = match (step, stored) {
            (None, _) | (Some(Step::Collect(_)), None) => return Ok(done(false)),
            (Some(Step::Collect(collect)), Some(part)) => {
                let is_unused = part.renewed_hlc == collect.renewed_hlc;
                if is_unused {
                    self.delete_table_part(id);
                }
                return Ok(done(is_unused));
            }
            (Some(Step::Open(open)), stored) => {
                self.state.has_table_parts = true;
                self.state.has_player_tables |= open.has_players;
                stored.unwrap_or(PartState { id, has_players: open.has_players, ..PartState::default() })
            }
            (Some(Step::Store(_) | Step::Renew(_)), None) => {
                let detail = format!(
                    "the table's uncommitted rows were discarded, because this node could not reach the shard for \
                     a minute, or more than {ERASURES_DURING_LOAD_MAX} players were erased meanwhile; repeat the statement"
                );
                return Ok(rejected(Reason::PreconditionFailed, 0, detail));
            }
            // The writer seals after its last store, so this is a delayed duplicate. It may have an erased player.
            (Some(Step::Store(_)), Some(part)) if part.is_sealed => return Ok(done(false)),
            (Some(Step::Store(store)), Some(part)) => {
                for block in store.blocks {
                    self.store_block(&part, &block);
                }
                part
            }
            (Some(Step::Renew(renew)), Some(mut part)) => {
                if renew.seals {
                    part.is_sealed = true;
                    part.erased_players.clear();
                }
                part
            }
        };
        part.renewed_hlc = self.hlc.0;
        self.put(Family::Producers, key, part.encode_to_vec());
        Ok(done(true))
    }

    fn store_block(&mut self, part: &PartState, block: &Block) {
        let range = self.range();
        let erased: BTreeSet<&str> = part.erased_players.iter().map(String::as_str).collect();
        let key = key::table_block(self.keyspace, part.id, block.position);
        match retain(block, |token, player| range.contains(token) && !erased.contains(player)) {
            Retained::All => self.put(Family::Producers, key, block.encode_to_vec()),
            Retained::Part(rest) => self.put(Family::Producers, key, rest.encode_to_vec()),
            Retained::Nothing => {}
        }
    }

    fn delete_table_part(&mut self, id: u64) {
        self.delete(Family::Producers, key::table_part(self.keyspace, id));
        self.delete_range(Family::Producers, key::table_blocks(self.keyspace, id, 0..=u64::MAX));
    }

    /// Removes a player's rows from all parts with a player column. The caller ends the apply batch.
    pub(crate) fn forget_in_tables(&mut self, player: &str) -> Result<()> {
        if !self.state.has_player_tables {
            return Ok(());
        }
        let engine = self.engine.clone();
        let keyspace = self.keyspace;
        for mut part in read_parts(engine.as_ref(), keyspace)?.into_iter().filter(|part| part.has_players) {
            if !part.is_sealed && !part.erased_players.iter().any(|erased| erased == player) {
                // An erasure is never refused, so the statement that writes the part fails instead.
                if part.erased_players.len() >= ERASURES_DURING_LOAD_MAX {
                    self.delete_table_part(part.id);
                    continue;
                }
                part.erased_players.push(player.to_owned());
                self.put(Family::Producers, key::table_part(keyspace, part.id), part.encode_to_vec());
            }
            visit_blocks(engine.as_ref(), keyspace, part.id, bucket_of(Token::of(player).0), |block| {
                let key = key::table_block(keyspace, part.id, block.position);
                match retain(&block, |_, id| id != player) {
                    Retained::All => {}
                    Retained::Part(rest) => self.put(Family::Producers, key, rest.encode_to_vec()),
                    Retained::Nothing => self.delete(Family::Producers, key),
                }
                true
            })?;
        }
        Ok(())
    }
}
