//! Gives [replayed](super::replay) shards their ids in the cluster that they are restored into.
//!
//! Shards keep their data, sequence numbers and split history. They lose what refers to their former logs: log indexes,
//! child records and merges.

use std::collections::BTreeMap;

use galoo_proto::{GameId, Keyspace, RollupId, ShardId, record, rollup::Rollup};
use prost::Message;

use super::{ColocatedShard, Replay, STAGED_BYTES_MAX, Shard};
use crate::{
    Error, Result,
    engine::{Direction, Engine, Family, WriteBatch},
    key,
    snapshot::Export,
};

/// The applied index of a restored shard. Its log starts after it, so every other replica needs a snapshot.
pub const RESTORED_INDEX: u64 = 1;

/// The new ids of a game and its parts, by former id. Every new rollup id must exceed all former ones.
#[derive(Clone, Debug)]
pub struct NewIds {
    /// The game.
    pub game: GameId,
    /// The shards.
    pub shards: BTreeMap<u64, u64>,
    /// The rollups, including dropped ones that a rollup replaces.
    pub rollups: BTreeMap<u64, u64>,
}

fn mapped(ids: &BTreeMap<u64, u64>, id: u64) -> Result<u64> {
    let new = if id == 0 { Some(&0) } else { ids.get(&id) };
    new.copied().ok_or_else(|| Error::row("backup", format!("id {id} refers to no shard or rollup of the game")))
}

impl NewIds {
    /// Returns a shard's new id. 0, which means no shard, stays 0.
    pub fn shard(&self, id: u64) -> Result<u64> {
        mapped(&self.shards, id)
    }

    /// Returns a rollup's definition with the new ids.
    pub fn rollup(&self, rollup: Rollup) -> Result<Rollup> {
        Ok(Rollup {
            id: mapped(&self.rollups, rollup.id)?,
            replaces: mapped(&self.rollups, rollup.replaces)?,
            ..rollup
        })
    }
}

impl Replay {
    /// After [`Self::resolve`], relabels the shards of one group and returns their snapshot. Call it once per group.
    pub fn export(&self, group: ShardId, ids: &NewIds) -> Result<Export> {
        let primary = self.shards.get(&group).ok_or_else(|| Error::row("backup", format!("{group} is missing")))?;
        let primary = primary.shard.keyspace;
        let mut members = WriteBatch::default();
        for (id, replayed) in self.shards.iter().filter(|(_, replayed)| replayed.group == group) {
            let shard = &replayed.shard;
            relabel(shard, ids)?;
            if *id != group {
                let id = ShardId(ids.shard(id.0)?);
                ColocatedShard { shard: id, keyspace: shard.keyspace, range: shard.range() }.put(primary, &mut members);
            }
        }
        self.engine.write(members)?;
        Export::of_shards(self.engine.snapshot_pinned(), primary, &self.files)
    }
}

fn relabel(shard: &Shard, ids: &NewIds) -> Result<()> {
    let engine = shard.engine.as_ref();
    let keyspace = shard.keyspace;
    let old = shard.state;
    let mut batch = WriteBatch::default();
    let range = key::rollups(keyspace);
    let reader = engine.snapshot_pinned();
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    while let Some((key, row)) = rows.next()? {
        let rollup = Rollup::decode(row).map_err(|error| Error::row("rollup", error))?;
        let from = RollupId(rollup.id);
        let rollup = ids.rollup(rollup)?;
        move_cells(engine, keyspace, from, RollupId(rollup.id))?;
        batch.delete(Family::Meta, key.to_vec());
        batch.put(Family::Meta, key::rollup(keyspace, RollupId(rollup.id)), rollup.encode_to_vec());
    }
    crate::features::job::apply::pause_restored(reader.as_ref(), keyspace, &mut batch)?;
    let split = old.split.map(|split| ids.shard(split.parent).map(|parent| record::Split { parent, ..split }));
    let state = record::ShardState {
        shard: ids.shard(old.shard)?,
        game: ids.game.0,
        applied: RESTORED_INDEX,
        applied_commands: 0,
        entries_before: old.entries_before + old.applied,
        split: split.transpose()?,
        merge: None,
        ..old
    };
    batch.put(Family::Meta, key::state(keyspace), state.encode_to_vec());
    batch.delete_range(Family::Meta, key::children(keyspace));
    batch.delete_range(Family::Meta, key::colocated_shards(keyspace));
    engine.write(batch)
}

/// Moves a rollup's watermark and cells to another id.
fn move_cells(engine: &dyn Engine, keyspace: Keyspace, from: RollupId, to: RollupId) -> Result<()> {
    let ranges = |id| {
        let watermark = key::prefix_range(key::rollup_watermark(keyspace, id));
        std::iter::once(watermark).chain(key::rollup_contents(keyspace, id))
    };
    let reader = engine.snapshot_pinned();
    let mut batch = WriteBatch::default();
    for (from, to) in ranges(from).zip(ranges(to)) {
        let mut rows = reader.rows(Family::Rollups, &from.start..&from.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            batch.put(Family::Rollups, [&to.start, &key[from.start.len()..]].concat(), value.to_vec());
            if batch.bytes() >= STAGED_BYTES_MAX {
                engine.write(std::mem::take(&mut batch))?;
            }
        }
        drop(rows);
        batch.delete_range(Family::Rollups, from);
    }
    engine.write(batch)
}
