//! Downloads the snapshots and logs of games, and replays them in a scratch engine ([`Replay`]).
//!
//! The repository checks every file that is read, and the log for gaps. A finished replay therefore needs no other
//! verification.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet, VecDeque},
    path::Path,
    sync::Arc,
};

use futures::TryStreamExt;
use galoo_cluster::{
    META_GROUP,
    meta::{group, range},
};
use galoo_consensus::entry;
use galoo_node::{CapacityError, Node, NodeError};
use galoo_proto::{GameId, ShardId, backup_peer::GamePart};
use galoo_storage::{
    engine::{
        Engine,
        rocks::{Options, RocksEngine},
    },
    segment::SegmentFiles,
    shard::Replay,
};

use super::{Progress, RestoreError, blocking};
use crate::{
    format::LogRun,
    repository::{Origin, Repository, RestorePoint},
};

/// The memory of the scratch engine's memtables, in addition to the node's budget.
const MEMTABLE_BYTES: usize = 64 << 20;
/// The memory of the scratch engine's block cache.
const BLOCK_CACHE_BYTES: usize = 32 << 20;
/// The size of the entries that are replayed between two checks of the disk and of a cancellation.
const STEP_BYTES: usize = 4 << 20;
/// Maximum size of the entries that wait for the log of a merging shard.
const WAITING_BYTES_MAX: usize = 512 << 20;

fn open_scratch(dir: &Path) -> Result<(Arc<dyn Engine>, Arc<SegmentFiles>), RestoreError> {
    let files = SegmentFiles::new(&dir.join("segments"))?.with_pages(0);
    let options =
        Options { memtable_bytes_max: MEMTABLE_BYTES, block_cache_bytes_max: BLOCK_CACHE_BYTES, ..Options::default() };
    Ok((Arc::new(RocksEngine::open(&dir.join("data"), &options)?), Arc::new(files)))
}

/// Counts bytes that were read. Fails if the restore was cancelled or the disk is full.
fn advance(node: &Node, progress: &Progress, bytes: usize) -> Result<(), RestoreError> {
    progress.add(bytes as u64, 0);
    progress.check()?;
    Ok(node.local().disk_capacity().map_err(|full| NodeError::from(CapacityError::Disk(full)))?)
}

fn bytes_of(run: &LogRun) -> usize {
    run.entries.iter().map(|entry| size_of_val(entry) + entry.len()).sum()
}

/// Replays the logs of each of `games`. Their data is in `dir`, which the caller removes after them.
pub(super) async fn replay(
    node: &Node,
    (repository, point): (&Repository, &RestorePoint),
    dir: &Path,
    games: &[GamePart],
    progress: &Progress,
) -> Result<Vec<Replay>, RestoreError> {
    let dir = dir.to_owned();
    let (engine, files) = blocking(move || open_scratch(&dir)).await?;
    let mut replays = Vec::new();
    for game in games {
        let id = GameId(game.record.as_ref().map_or(0, |record| record.id));
        let mut replay = Replay::new(engine.clone(), files.clone(), id);
        load(node, (repository, point), game, &mut replay, progress).await?;
        replays.push(replay);
    }
    let started = point.manifest.groups.iter().map(|group| group.id).collect();
    let mut logs = Logs { replays, started, queued: VecDeque::new() };
    let mut reader = repository.log(point);
    let mut applying = Origin::Backup;
    let mut bytes = 0;
    while let Some((origin, run)) = reader.next().await? {
        if origin != applying || bytes >= STEP_BYTES {
            advance(node, progress, std::mem::take(&mut bytes))?;
            logs = blocking(move || logs.apply_ready().map(|()| logs)).await?;
        }
        if origin != applying {
            logs.replays.iter_mut().for_each(|replay| replay.set_cutoff(point.time));
            applying = origin;
        }
        bytes += bytes_of(&run);
        logs.queued.extend((run.group != META_GROUP).then_some(run));
    }
    advance(node, progress, bytes)?;
    blocking(move || logs.finish()).await
}

/// Adds the groups that a game has at the start of the log: its snapshots, or the empty shards of a newer game.
async fn load(
    node: &Node,
    (repository, point): (&Repository, &RestorePoint),
    game: &GamePart,
    replay: &mut Replay,
    progress: &Progress,
) -> Result<(), RestoreError> {
    for primary in game.created.iter().filter(|shard| shard.group == 0).map(group) {
        let members = game.created.iter().filter(|shard| group(shard) == primary);
        replay.add_group(primary, &members.map(|shard| (ShardId(shard.id), range(shard))).collect::<Vec<_>>())?;
        progress.finish_group();
    }
    for group in point.manifest.groups.iter().filter(|group| game.groups.contains(&group.id)) {
        let id = ShardId(group.id);
        let applied = group.applied;
        let mut blocks = repository.blocks(&repository.snapshot(group).await?);
        let mut import = replay.import(id)?;
        while let Some(block) = blocks.try_next().await? {
            advance(node, progress, block.len())?;
            import = blocking(move || Ok(import.take(&block).map(|()| import)?)).await?;
        }
        blocking(move || Ok(import.finish_shard(id, applied)?)).await?;
        replay.add_group(id, &[])?;
        progress.finish_group();
    }
    Ok(())
}

/// Delivers entries to the replays. The archive is not ordered across groups, so a group's entries wait while it is
/// about to add a shard whose own log has not arrived.
struct Logs {
    replays: Vec<Replay>,
    /// The groups whose log is known to continue their state.
    started: HashSet<u64>,
    queued: VecDeque<LogRun>,
}

impl Logs {
    /// Applies the queued entries that need not wait.
    fn apply_ready(&mut self) -> Result<(), RestoreError> {
        while self.pass(false)? {}
        if self.queued.iter().map(bytes_of).sum::<usize>() > WAITING_BYTES_MAX {
            return Err(RestoreError::Corrupt("the log of a shard ends long before its merge".to_owned()));
        }
        Ok(())
    }

    /// Goes through the queue once. With `force`, the first entry does not wait. Returns whether any entry was applied.
    fn pass(&mut self, mut force: bool) -> Result<bool, RestoreError> {
        let mut waiting = BTreeSet::new();
        let mut owners = BTreeMap::new();
        let mut has_applied = false;
        for mut run in std::mem::take(&mut self.queued) {
            let group = ShardId(run.group);
            let find = || self.replays.iter().position(|replay| replay.applied(group).is_some());
            let owner = owners.get(&group).copied().or_else(find).filter(|_| !waiting.contains(&group));
            let Some(owner) = owner else {
                // The group is of another game or part, or was split off after the restored time, unless its split is
                // waiting.
                if !waiting.is_empty() {
                    waiting.insert(group);
                    self.queued.push_back(run);
                }
                continue;
            };
            owners.insert(group, owner);
            let replay = &mut self.replays[owner];
            if self.started.insert(run.group) && replay.applied(group) != run.first_index.checked_sub(1) {
                return Err(RestoreError::Corrupt(format!("the log of {group} starts at index {}", run.first_index)));
            }
            let mut applied = 0;
            for (index, data) in (run.first_index..=u64::MAX).zip(&run.entries) {
                let malformed = || RestoreError::Corrupt(format!("entry {index} of {group} is malformed"));
                let commands = entry::commands(data).ok_or_else(malformed)?;
                if !std::mem::take(&mut force) && replay.must_wait(group, &commands)? {
                    break;
                }
                replay.apply(group, index, &commands)?;
                (applied, has_applied) = (applied + 1, true);
            }
            if applied < run.entries.len() {
                run.entries.drain(..applied);
                run.first_index += applied as u64;
                waiting.insert(group);
                self.queued.push_back(run);
            }
        }
        Ok(has_applied)
    }

    fn finish(mut self) -> Result<Vec<Replay>, RestoreError> {
        self.apply_ready()?;
        // The logs that these entries wait for continue after the restored time.
        while !self.queued.is_empty() {
            self.pass(true)?;
            self.apply_ready()?;
        }
        Ok(self.replays)
    }
}
