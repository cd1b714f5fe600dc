//! The initial records of a cluster that is recovered from a surviving minority.

use galoo_proto::{
    NodeId, ShardId, TokenRange,
    backup::BackupState,
    meta::{GameRecord, NextIds, NodeRecord, ShardRecord},
};
use prost::Message;

use super::{
    GAME, MetaDecodeError, MetaState, NEXT, NODE, RecordChange, SHARD, backups::STATE as BACKUP_STATE, key,
    members::shard_change,
};

/// The prefixes of records that describe the old cluster's nodes or their work.
const OF_OLD_CLUSTER: [&[u8]; 6] = [NODE, SHARD, GAME, NEXT, BACKUP_STATE, b"broker/"];
/// The ids and revisions that are skipped. A surviving shard may know later ones than the surviving metadata.
const SKIPPED_IDS: u64 = 1 << 20;

impl MetaState {
    /// Converts the `records` of the old cluster into those of a cluster whose only node is `node`.
    ///
    /// `shards` need only their id, game, range and group. Each of `gaps`, a game id and a range, becomes an empty
    /// shard.
    /// `last_shard` is the highest shard id on any survivor.
    pub fn recovered(
        records: Vec<(Vec<u8>, Vec<u8>)>,
        node: NodeId,
        mut shards: Vec<ShardRecord>,
        gaps: &[(u64, TokenRange)],
        last_shard: ShardId,
    ) -> Result<Vec<RecordChange>, MetaDecodeError> {
        let old = Self::load(records.iter().map(|(key, value)| (key.as_slice(), value.as_slice())))?;
        let retained =
            records.into_iter().filter(|(key, _)| !OF_OLD_CLUSTER.iter().any(|prefix| key.starts_with(prefix)));
        let mut changes: Vec<RecordChange> = retained.map(|(key, value)| (key, Some(value))).collect();
        // Shard ids also number merges, and a shard ignores a merge whose number it has seen.
        let mut next_shard = old.next.shard.max(last_shard.0 + 1) + 100;
        for (game, range) in gaps {
            shards.push(ShardRecord {
                id: next_shard,
                game: *game,
                start: range.start,
                end: range.end,
                ..Default::default()
            });
            next_shard += 1;
        }
        for game in old.games() {
            let count = shards.iter().filter(|shard| shard.game == game.id).count() as u32;
            let game = GameRecord { shards: count, recovered: true, published_tables: Vec::new(), ..game.clone() };
            changes.push((key(GAME, game.name.as_bytes()), Some(game.encode_to_vec())));
        }
        for shard in shards {
            let former_ids = old.shard(ShardId(shard.id)).map(|old| old.former_ids.clone()).unwrap_or_default();
            changes.push(shard_change(&ShardRecord { voters: vec![node.0], former_ids, ..shard }));
        }
        // The old cluster's repositories take no more backups, but still receive erasures.
        if !old.backups().repositories.is_empty() {
            let backups = BackupState { schedule: None, job: None, ..old.backups().clone() };
            changes.push((BACKUP_STATE.to_vec(), Some(backups.encode_to_vec())));
        }
        let next = NextIds {
            game: old.next.game,
            shard: next_shard,
            rollup: old.next.rollup + SKIPPED_IDS,
            family: old.next.family + SKIPPED_IDS,
            stream: old.next.stream + SKIPPED_IDS,
            node: 0,
        };
        changes.push((NEXT.to_vec(), Some(next.encode_to_vec())));
        // The node records its address when it starts.
        changes.extend(Self::initial_records([NodeRecord { id: node.0, ..NodeRecord::default() }]));
        Ok(changes)
    }
}
