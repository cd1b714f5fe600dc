//! Routes players to shards, using a shard map per game that is built from the meta state.

use std::{collections::HashMap, sync::Arc};

use galoo_proto::{GameId, ShardId, Token, TokenRange, meta::GameRecord, rollup::Rollup, shard_map::ShardRanges};

use crate::meta::{MetaState, range};

/// The routing information of one game.
#[derive(Clone, Debug, PartialEq)]
pub struct Game {
    /// The game's metadata record.
    pub record: GameRecord,
    /// The game's shards, by token range.
    pub shards: ShardRanges,
    /// The group of each shard, in the order of `shards`.
    pub groups: Vec<ShardId>,
    /// The game's rollups in id order, excluding versions that have been replaced.
    pub rollups: Vec<Rollup>,
}

/// The shard maps of all games at one version of the meta state.
#[derive(Clone, Debug, Default)]
pub struct Router {
    games: HashMap<String, Arc<Game>>,
    version: u64,
}

impl Router {
    /// Builds the shard maps from `state`.
    ///
    /// A game whose shards do not cover the token ring exactly once is left out, so [`Router::game`] does not find it.
    pub fn new(state: &MetaState) -> Self {
        let mut games = HashMap::new();
        for record in state.games() {
            let ranges = state.shards().filter(|shard| shard.game == record.id);
            let ranges = ranges.map(|shard| (range(shard), ShardId(shard.id)));

            // The meta state keeps every game's ring covered (INV-M1), so a gap or an overlap means a bug or corrupt
            // records. Such a map could send a player to the wrong shard. Omitting the game fails its requests
            // instead, and unlike a panic it leaves the other games available.
            let Some(shards) = ShardRanges::new(ranges.collect()) else { continue };
            let groups = shards.iter().map(|(shard, _)| state.group_of(shard)).collect();

            let all_rollups = || state.rollups(GameId(record.id));
            let rollups = all_rollups().filter(|rollup| !rollup.is_replaced(all_rollups())).cloned().collect();
            games.insert(record.name.clone(), Arc::new(Game { record: record.clone(), shards, groups, rollups }));
        }
        Self { games, version: state.version() }
    }

    /// Returns the version of the meta state that the maps were built from.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Looks up a game by name.
    pub fn game(&self, name: &str) -> Option<&Arc<Game>> {
        self.games.get(name)
    }

    /// Returns the names of all games, sorted.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.games.keys().cloned().collect();
        names.sort();
        names
    }
}

/// A batch, partitioned by shard.
#[derive(Debug)]
pub struct PartitionedBatch<'g> {
    game: &'g Game,
    /// Each element's shard position and batch index, sorted.
    sorted: Vec<PackedPosition>,
}

/// A shard position in the upper 32 bits and a batch index in the lower 32 bits. Integers sort faster than pairs.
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
    /// The shard's id.
    pub shard: ShardId,
    /// The primary shard of its group.
    pub group: ShardId,
    /// The shard's token range.
    pub range: TokenRange,
    packed: &'c [PackedPosition],
}

impl<'c> ShardPart<'c> {
    /// Returns the batch indexes of this part's elements, in ascending order.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = usize> + use<'c> {
        self.packed.iter().map(|packed| packed.0 as u32 as usize)
    }
}

impl PartitionedBatch<'_> {
    /// Returns the parts in token order.
    pub fn parts(&self) -> impl Iterator<Item = ShardPart<'_>> {
        self.sorted.chunk_by(|previous, next| previous.position() == next.position()).map(|packed| {
            let position = packed[0].position();
            let (shard, range) = self.game.shards.at(position);
            ShardPart { shard, group: self.game.groups[position], range, packed }
        })
    }
}

impl Game {
    /// Partitions a batch by shard, given the player of each element. The batch must have fewer than 2^32 elements.
    pub fn partition<'p>(&self, players: impl Iterator<Item = &'p str>) -> PartitionedBatch<'_> {
        let position = |player| self.shards.position(Token::of(player)) as u64;
        let packed = players.enumerate().map(|(index, player)| PackedPosition(position(player) << 32 | index as u64));

        // Sorting groups the elements by shard. The index in the low bits keeps each shard's elements in batch order.
        let mut sorted: Vec<_> = packed.collect();
        debug_assert!(u32::try_from(sorted.len()).is_ok(), "a batch index must fit in 32 bits");
        sorted.sort_unstable();
        PartitionedBatch { game: self, sorted }
    }
}
