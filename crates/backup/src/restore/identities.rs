//! Gives a replayed game new ids, and builds the meta command that stages it.
//!
//! The new ids exceed all ids of both clusters. A position or cursor that a client kept from the original game
//! therefore never names a different shard of the restored one.

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::{FIRST_SHARD, meta::MetaState};
use galoo_proto::{
    GameId, ShardId,
    backup_peer::ReplayedShard,
    meta::{GameRecord, NextIds, Restored, ShardRecord, StageGame},
};
use galoo_storage::{Result, shard::NewIds};

/// A game as of the restored time.
pub(super) struct Original<'a> {
    pub(super) catalog: &'a MetaState,
    pub(super) game: &'a GameRecord,
    /// The replayed shards. They decide the ranges and groups, because the catalog can be ahead of or
    /// behind them in a split or merge.
    pub(super) shards: &'a [ReplayedShard],
}

/// Numbers `ids` in order, from `free` or from above all of them. Returns the mapping, its first id and the next one.
fn renumber(ids: BTreeSet<u64>, free: u64) -> (BTreeMap<u64, u64>, u64, u64) {
    let first = free.max(ids.last().map_or(1, |last| last + 1));
    let next = first + ids.len() as u64;
    (ids.into_iter().zip(first..).collect(), first, next)
}

/// Returns the command that stages a game on the nodes that have replayed it, in a cluster whose next ids are `target`.
pub(super) fn stage(
    Original { catalog, game, shards }: Original<'_>,
    target: NextIds,
    (replicas, wanted_replicas): (u32, u32),
    restored: Restored,
) -> Result<(StageGame, NewIds)> {
    let old = GameId(game.id);
    let source = catalog.next_ids();
    let mut rollups: BTreeSet<u64> = catalog.rollups(old).flat_map(|rollup| [rollup.id, rollup.replaces]).collect();
    rollups.extend(shards.iter().flat_map(|shard| &shard.rollups));
    let revision = shards.iter().map(|shard| shard.revision).max().unwrap_or(0);
    let invariants_revision = shards.iter().map(|shard| shard.invariants_revision).max().unwrap_or(0);
    rollups.remove(&0);
    let (rollups, first_rollup, next_rollup) = renumber(rollups, target.rollup.max(source.rollup));
    let former = shards.iter().map(|shard| shard.id).collect();
    let (shard_ids, _, next_shard) = renumber(former, target.shard.max(source.shard).max(FIRST_SHARD.0));
    let ids = NewIds { game: GameId(target.game.max(source.game)), shards: shard_ids, rollups };

    let record = |shard: &ReplayedShard| {
        let id = ShardId(shard.id);
        let range = shard.range.unwrap_or_default();
        let earlier = catalog.shard(id).map(|shard| shard.former_ids.as_slice()).unwrap_or_default();
        Ok(ShardRecord {
            id: ids.shard(id.0)?,
            game: ids.game.0,
            start: range.start,
            end: range.end,
            voters: vec![shard.node],
            group: if shard.group == shard.id { 0 } else { ids.shard(shard.group)? },
            former_ids: [earlier, &[id.0]].concat(),
            ..ShardRecord::default()
        })
    };
    let mut stage = StageGame {
        game: None,
        shards: shards.iter().map(record).collect::<Result<_>>()?,
        rollups: catalog.rollups(old).map(|rollup| ids.rollup(rollup.clone())).collect::<Result<_>>()?,
        families: catalog.families(old).cloned().collect(),
        properties: catalog.properties(old).cloned(),
        leaderboards: catalog.leaderboards(old).cloned(),
        first_rollup,
        next: None,
    };
    // With clock skew, a shard can have a declaration that the catalog got only after the restored time. A higher
    // revision makes the shard's leader replace it with the catalog's.
    let mut family = source.family;
    if revision >= family.max(1) {
        stage.families.iter_mut().for_each(|family| family.revision = revision + 1);
        stage.properties.get_or_insert_default().revision = revision + 1;
        stage.leaderboards.get_or_insert_default().revision = revision + 1;
        family = revision + 2;
    }
    let mut invariants = game.invariants.clone();
    if invariants_revision > invariants.as_ref().map_or(0, |declared| declared.revision) {
        invariants.get_or_insert_default().revision = invariants_revision + 1;
    }
    // A shard that is ahead may have dropped an index together with claims that other shards rely on, so all indexes
    // get new ids and are built again.
    let mut indexes = game.indexes.clone();
    let indexes_revision = shards.iter().map(|shard| shard.indexes_revision).max().unwrap_or(0);
    if indexes_revision > indexes.as_ref().map_or(0, |declared| declared.revision) {
        let declared = indexes.get_or_insert_default();
        declared.indexes.iter_mut().zip(indexes_revision + 1..).for_each(|(index, id)| index.id = id);
        declared.revision = indexes_revision + declared.indexes.len() as u64 + 1;
    }
    stage.next = Some(NextIds { shard: next_shard, rollup: next_rollup, family, ..NextIds::default() });
    stage.game = Some(GameRecord {
        id: ids.game.0,
        name: format!("_restoring_{:016x}", rand::random::<u64>()),
        shards: shards.len() as u32,
        replicas,
        wanted_replicas,
        invariants,
        indexes,
        // The tables belong to the original game, and may have events from after the restored time.
        published_tables: Vec::new(),
        recovered: false,
        maintains_replicas: false,
        restored: Some(restored),
        ..game.clone()
    });
    Ok((stage, ids))
}
