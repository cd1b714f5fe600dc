//! The best scores: finds a shard's leading players without reading the cells of the others.
//!
//! The source is a rollup by player with a numeric column `score`. Its tokens are divided into **blocks**, and the
//! summary has an upper bound of the scores in each of the best blocks, and a **floor** that no other block exceeds. A
//! reader takes the blocks in the order of their bounds, until the next one cannot hold a leading player. A bound may
//! be too high, so a lost score never makes the summary wrong, and a block is too coarse to identify a player.
//!
//! The totals have one day, 0. A group is the number of a block as a `u32`, or empty for the floor. Its one measure is
//! the bound as a [`Rank`].

use std::{cmp::Reverse, collections::BTreeMap};

use galoo_proto::{Token, TokenRange};

use super::{
    ALL_DAYS, Reserve, Since,
    cells::{Cells, PlayerCells},
    check, is_player,
    totals::{Packed, Totals},
};
use crate::{
    Error, Result, key,
    rollup::{
        OutputColumn,
        aggregate::cell::{Value, groups_of},
    },
};

/// The bits of a token that its block ignores. That gives a million blocks.
const BLOCK_SHIFT: u32 = 44;
/// The maximum number of blocks in a summary. With fewer than half of them above the floor, it is computed again.
const BLOCKS_MAX: usize = 512;
/// The approximate memory usage of a player's score, without the id.
const SCORE_BYTES: usize = 128;

/// A positive number that never decreases as the score increases. Different integers above 2^53 may share one.
type Rank = i128;

/// A player's best score.
#[derive(Debug)]
pub struct Score {
    /// The player's id.
    pub player: String,
    /// An integer or a float.
    pub value: Value<'static>,
    block: u32,
    rank: Rank,
}

fn rank_of(value: &Value<'_>) -> Option<Rank> {
    // SQL sorts NaN last, and takes both zeros for equal.
    let score = match value {
        Value::Int(score) => *score as f64,
        Value::Float(score) if score.is_nan() => f64::NAN,
        Value::Float(score) => *score + 0.0,
        Value::Null | Value::Bool(_) | Value::Text(_) => return None,
    };
    let bits = score.to_bits();
    Some(i128::from(if score.is_sign_negative() { !bits } else { bits | 1 << 63 }))
}

fn block_of(token: u64) -> u32 {
    (token >> BLOCK_SHIFT) as u32
}

/// The upper bounds of the scores in a shard.
#[derive(Default)]
struct Bounds {
    blocks: BTreeMap<u32, Rank>,
    /// The bound of all other blocks, or 0 if they have no score.
    floor: Rank,
}

impl Bounds {
    fn of(totals: &Packed) -> Result<Self> {
        let mut bounds = Self::default();
        totals.for_each(|_, group, measures| {
            if group.is_empty() {
                bounds.floor = measures[0];
            } else {
                let block = group.try_into().map_err(|_| Error::row("summary group", "malformed"))?;
                bounds.blocks.insert(u32::from_be_bytes(block), measures[0]);
            }
            Ok(())
        })?;
        Ok(bounds)
    }

    fn add_to(&self, totals: &mut Totals, sign: i128) {
        totals.add(0, &[], &[(0, sign * self.floor)]);
        self.blocks.iter().for_each(|(block, bound)| totals.add(0, &block.to_be_bytes(), &[(0, sign * bound)]));
    }

    /// Returns the blocks with their bounds, best first.
    fn in_order(&self) -> Vec<(u32, Rank)> {
        let mut blocks: Vec<_> = self.blocks.iter().map(|(block, bound)| (*block, *bound)).collect();
        blocks.sort_by_key(|(_, bound)| Reverse(*bound));
        blocks
    }

    /// Raises the bounds to include `scores`, and then the floor to leave at most [`BLOCKS_MAX`] blocks.
    fn include(&mut self, scores: &[Score]) {
        for score in scores.iter().filter(|score| score.rank > self.floor) {
            let bound = self.blocks.entry(score.block).or_default();
            *bound = score.rank.max(*bound);
        }
        if self.blocks.len() > BLOCKS_MAX {
            let blocks = self.in_order();
            self.floor = blocks[BLOCKS_MAX].1;
            self.blocks = blocks[..BLOCKS_MAX].iter().copied().collect();
        }
    }
}

/// The scores in the cells of a shard.
pub(super) struct Scores<'a> {
    pub(super) cells: PlayerCells<'a>,
    pub(super) entity_prefixes: &'a [String],
}

impl Scores<'_> {
    /// Returns the best score of each player in the cells of all versions.
    fn best(&self, versions: &[Cells]) -> Result<Vec<Score>> {
        let malformed = || Error::row("rollup cell", "not one of a player's scores");
        let mut scores = Vec::new();
        for (version, cells) in self.cells.versions.iter().zip(versions) {
            let definition = &version.definition;
            let (Some(OutputColumn::Group(player)), Some(OutputColumn::Aggregate(score))) =
                (definition.column("player_id"), definition.column("score"))
            else {
                return Err(malformed());
            };
            for (cell_key, cell) in cells {
                definition.check_cell(cell, None)?;
                let value = cell.value(definition, score).map_err(|_| malformed())?;
                let Some(rank) = rank_of(&value) else { continue };
                let token = key::take_u64(&mut cell_key.as_slice()).ok_or_else(malformed)?;
                if let Value::Text(id) = &groups_of(definition, cell_key)?[player]
                    && is_player(id, self.entity_prefixes)
                {
                    let value = value.into_owned();
                    scores.push(Score { player: id.to_string(), value, block: block_of(token), rank });
                }
            }
        }
        let exact = |score: &Score| (score.rank, if let Value::Int(value) = score.value { value } else { 0 });
        scores.sort_by(|left, right| left.player.cmp(&right.player).then_with(|| exact(right).cmp(&exact(left))));
        scores.dedup_by(|next, previous| next.player == previous.player);
        Ok(scores)
    }

    /// Returns the best score of each player in a block.
    fn of_block(&self, block: u32, unmaterialized: &[Cells]) -> Result<Vec<Score>> {
        let shard = self.cells.view().range();
        let start = u64::from(block) << BLOCK_SHIFT;
        let last = start | ((1 << BLOCK_SHIFT) - 1);
        let tokens =
            TokenRange { start: start.max(shard.start), end: last.min(shard.end.wrapping_sub(1)).wrapping_add(1) };
        self.best(&self.cells.of_tokens(tokens, unmaterialized)?)
    }

    /// Computes the totals from all cells.
    pub(super) fn compute(&self) -> Result<Packed> {
        let mut bounds = Bounds::default();
        self.cells.for_each(self.cells.view().range(), &mut |cells| {
            bounds.include(&self.best(cells)?);
            Ok(())
        })?;
        let mut totals = Totals::new(ALL_DAYS, 1);
        bounds.add_to(&mut totals, 1);
        Ok(totals.pack())
    }

    /// Computes the change of the `stored` totals. Returns `None` if they must be computed again.
    pub(super) fn changes(&self, stored: &Packed, since: &Since) -> Result<Option<Totals>> {
        if !self.cells.can_fold_after(since.seq) || !self.cells.has_arrived_events(since)? {
            return Ok(None);
        }
        let mut bounds = Bounds::of(stored)?;
        let mut totals = Totals::new(ALL_DAYS, 1);
        bounds.add_to(&mut totals, -1);

        let lowered = since.players.iter().map(|player| block_of(Token::of(player).0));
        let lowered: Vec<u32> = lowered.filter(|block| bounds.blocks.remove(block).is_some()).collect();
        if !lowered.is_empty() {
            let unmaterialized = self.cells.unmaterialized(self.cells.view().range())?;
            for block in lowered {
                bounds.include(&self.of_block(block, &unmaterialized)?);
            }
        }
        bounds.include(&self.best(&self.cells.after(since.seq, self.cells.view().range())?)?);

        bounds.add_to(&mut totals, 1);
        Ok((bounds.floor == 0 || bounds.blocks.len() >= BLOCKS_MAX / 2).then_some(totals))
    }

    /// Returns the best scores of at least the players whose rank in the shard is at most `count`.
    pub(super) fn leading(&self, totals: Option<&Packed>, count: usize, reserve: Reserve<'_>) -> Result<Vec<Score>> {
        let range = self.cells.view().range();
        let mut leaders = Leaders { count, scores: Vec::new() };
        if let Some(totals) = totals {
            let bounds = Bounds::of(totals)?;
            let unmaterialized = self.cells.unmaterialized(range)?;
            for (block, bound) in bounds.in_order() {
                if leaders.lowest() > bound {
                    break;
                }
                leaders.add(self.of_block(block, &unmaterialized)?, reserve)?;
            }
            if bounds.floor == 0 || leaders.lowest() > bounds.floor {
                return Ok(leaders.scores);
            }
            leaders.scores.clear();
        }
        self.cells.for_each(range, &mut |cells| leaders.add(self.best(cells)?, reserve))?;
        Ok(leaders.scores)
    }

    /// Returns the best score of each player in `tokens`, which must be within the shard's range.
    pub(super) fn all(&self, tokens: TokenRange, reserve: Reserve<'_>) -> Result<Vec<Score>> {
        let mut scores = Vec::new();
        self.cells.for_each(tokens, &mut |cells| {
            scores.extend(self.best(cells)?);
            check(reserve, scores.len() * SCORE_BYTES)
        })?;
        Ok(scores)
    }
}

/// The best `count` scores so far and all that equal the last of them, best first.
struct Leaders {
    count: usize,
    scores: Vec<Score>,
}

impl Leaders {
    /// Returns the rank that a score needs to lead.
    fn lowest(&self) -> Rank {
        self.scores.get(self.count.saturating_sub(1)).map_or(0, |score| score.rank)
    }

    fn add(&mut self, scores: Vec<Score>, reserve: Reserve<'_>) -> Result<()> {
        self.scores.extend(scores);
        self.scores.sort_by_key(|score| Reverse(score.rank));
        let lowest = self.lowest();
        self.scores.truncate(self.scores.partition_point(|score| score.rank >= lowest));
        check(reserve, self.scores.len() * SCORE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_positive_and_in_the_order_of_sql() {
        let floats = [f64::NEG_INFINITY, -1.5, -f64::MIN_POSITIVE, 0.0, 1.0, f64::INFINITY, -f64::NAN];
        let ranks: Vec<Rank> = floats.iter().filter_map(|score| rank_of(&Value::Float(*score))).collect();
        assert!(ranks[0] > 0 && ranks.is_sorted_by(|lower, higher| lower < higher), "{ranks:?}");
        assert_eq!(rank_of(&Value::Float(-0.0)), rank_of(&Value::Int(0)));
    }

    #[test]
    fn bounds_have_their_documented_layout_and_a_floor_for_the_other_blocks() {
        let score = |block: u32| Score { player: String::new(), value: Value::Null, block, rank: i128::from(block) };
        let mut bounds = Bounds::default();
        bounds.include(&(1..=BLOCKS_MAX as u32 + 2).map(score).collect::<Vec<_>>());
        assert_eq!((bounds.floor, bounds.blocks.len()), (2, BLOCKS_MAX));

        bounds.blocks.retain(|block, _| *block == 3);
        let mut totals = Totals::new(ALL_DAYS, 1);
        bounds.add_to(&mut totals, 1);
        let days: Vec<_> = totals.pack().days(ALL_DAYS).map(|(day, encoded)| (day, hex::encode(encoded))).collect();
        assert_eq!(days, [(0, concat!("0004", "040000000306").to_owned())]);
    }
}
