//! Who must be asked for a player: the shard map of every game, made from the meta group's state.

use std::{collections::HashMap, sync::Arc};

use galoo_proto::{GameId, ShardId, Token, TokenRange, meta::GameRecord, rollup::Rollup, shard_map::ShardRanges};

use crate::meta::{MetaState, range};

/// A game as the router knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Game {
    /// Its record.
    pub record: GameRecord,
    /// Its shards.
    pub shards: ShardRanges,
    /// The group of each of them, in the same order.
    pub groups: Vec<ShardId>,
    /// Its rollups, by id, but for those whose place others took.
    pub rollups: Vec<Rollup>,
}

/// The shard maps of all games at one version of the meta group's state.
#[derive(Clone, Debug, Default)]
pub struct Router {
    games: HashMap<String, Arc<Game>>,
    version: u64,
}

impl Router {
    /// Makes the maps.
    pub fn new(state: &MetaState) -> Self {
        let mut games = HashMap::new();
        for record in state.games() {
            let shards = state.shards().filter(|shard| shard.game == record.id);
            let shards = shards.map(|shard| (range(shard), ShardId(shard.id)));
            let all = || state.rollups(GameId(record.id));
            let rollups = all().filter(|rollup| !rollup.is_replaced(all())).cloned().collect();
            if let Some(shards) = ShardRanges::new(shards.collect()) {
                let groups = shards.iter().map(|(shard, _)| state.group_of(shard)).collect();
                games.insert(record.name.clone(), Arc::new(Game { record: record.clone(), shards, groups, rollups }));
            }
        }
        Self { games, version: state.version() }
    }

    /// The version of the meta group's state that the maps are of.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// A game by its name.
    pub fn game(&self, name: &str) -> Option<&Arc<Game>> {
        self.games.get(name)
    }

    /// The names of all games, sorted.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.games.keys().cloned().collect();
        names.sort();
        names
    }
}

/// A batch, cut by shard.
#[derive(Debug)]
pub struct PartitionedBatch<'g> {
    game: &'g Game,
    /// Of each element its shard's position and its own place, sorted.
    sorted: Vec<PackedPosition>,
}

/// A shard's position in the upper half, an element's place in the lower: numbers are sorted faster than pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PackedPosition(u64);

impl PackedPosition {
    fn position(self) -> usize {
        (self.0 >> 32) as usize
    }
}

/// One shard's part of a [`PartitionedBatch`].
#[derive(Clone, Copy, Debug)]
pub struct ShardPart<'c> {
    /// The shard.
    pub shard: ShardId,
    /// Its group.
    pub group: ShardId,
    /// Its tokens.
    pub range: TokenRange,
    placed: &'c [PackedPosition],
}

impl<'c> ShardPart<'c> {
    /// The places of its elements in the batch, in order.
    pub fn places(&self) -> impl ExactSizeIterator<Item = usize> + use<'c> {
        self.placed.iter().map(|placed| placed.0 as u32 as usize)
    }
}

impl PartitionedBatch<'_> {
    /// The parts, in order of their shards' tokens.
    pub fn parts(&self) -> impl Iterator<Item = ShardPart<'_>> {
        self.sorted.chunk_by(|one, next| one.position() == next.position()).map(|placed| {
            let position = placed[0].position();
            let (shard, range) = self.game.shards.at(position);
            ShardPart { shard, group: self.game.groups[position], range, placed }
        })
    }
}

impl Game {
    /// Cuts a batch by shard, given the player of each of its elements: fewer than 2^32.
    pub fn partition<'p>(&self, players: impl Iterator<Item = &'p str>) -> PartitionedBatch<'_> {
        let position = |player| self.shards.position(Token::of(player)) as u64;
        let placed = players.enumerate().map(|(place, player)| PackedPosition(position(player) << 32 | place as u64));
        let mut sorted: Vec<_> = placed.collect();
        sorted.sort_unstable();
        PartitionedBatch { game: self, sorted }
    }
}
