//! Rebuilds a cluster from the data directories of a surviving minority, while their nodes are stopped.
//!
//! Each directory is copied, and its whole log is applied to the copy ([`survivor`]). The most recent replica of each
//! Raft group is chosen ([`choice`]). The result is the data directory of a single-node cluster with a new cluster id,
//! which copies its shards to the nodes that join it ([`crate::cluster::placement::resize`]). The survivors are not modified.
//!
//! A survivor's meta state and its shards may be at different points in time. The shards decide their own token ranges
//! and groups, and the meta state supplies everything else.

mod choice;
mod survivor;
mod torn;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use galoo_cluster::{
    machine::{META_KEYSPACE, MetaMachine},
    meta::MetaState,
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, GroupWrite, LogStore, shared::SharedLog},
    members::Members,
};
use galoo_proto::{Hlc, Keyspace, NodeId, ShardId, TokenRange, meta::ShardRecord};
use galoo_storage::{
    compaction::{destroy_keyspace, keyspaces},
    engine::{Family, WriteBatch},
    key,
    shard::{keyspace_of_child, read_colocated},
    snapshot::{Export, Import},
};

use self::{choice::Replica, survivor::Survivor};
use crate::{
    lifecycle::{
        data_dir,
        data_dir::{DataDir, Identity},
        new_cluster_id,
    },
    node::KEYSPACES_PER_GROUP,
};

/// The subdirectory in which the new node is built. A node refuses to start while it exists.
pub(crate) const WORK_DIR: &str = "recovering";
/// The id of the new cluster's only node.
const NODE: u64 = 1;

/// What a recovery keeps and what it may lose.
#[derive(Clone, Debug)]
pub struct Report {
    /// The id of the old cluster.
    pub cluster_id: String,
    /// The nodes whose directories were given.
    pub survivors: Vec<NodeId>,
    /// The other members of the old cluster.
    pub lost_nodes: Vec<NodeId>,
    /// Every shard of the new cluster, by game and token.
    pub shards: Vec<ShardReport>,
    /// Shards of games that the surviving metadata does not know. They are not recovered.
    pub unknown_shards: Vec<ShardId>,
    /// Transactions of which the survivors have only a part, as their game and the players that are known.
    pub torn_transactions: Vec<(String, Vec<String>)>,
}

/// The state in which one token range is recovered.
#[derive(Clone, Debug)]
pub struct ShardReport {
    /// The name of the game.
    pub game: String,
    /// The tokens.
    pub range: TokenRange,
    /// The shard, the survivor that has it and the time of its last write. `None` if no survivor has a replica: all
    /// players of the range are then lost.
    pub source: Option<(ShardId, NodeId, Hlc)>,
}

/// A prepared recovery. Dropping it deletes the copies, and leaves the new directory uninitialized.
pub struct Recovery {
    survivors: Vec<Survivor>,
    /// The index of the survivor with the newest meta state.
    newest: usize,
    chosen: Vec<Replica>,
    /// The token ranges without a replica, by game id.
    gaps: Vec<(u64, TokenRange)>,
    report: Report,
    /// Declared after `survivors`, so that their engines are closed first.
    work: WorkDir,
    out: DataDir,
}

struct WorkDir(PathBuf);

impl Drop for WorkDir {
    fn drop(&mut self) {
        // A directory that remains is removed by the next attempt.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Locks the new directory, which must be empty or hold an interrupted attempt.
fn open_empty(out: &Path) -> Result<DataDir> {
    let names = || -> std::io::Result<BTreeSet<_>> { fs::read_dir(out)?.map(|entry| Ok(entry?.file_name())).collect() };
    let is_foreign = |name: &std::ffi::OsString| !["LOCK", "lost+found", WORK_DIR].iter().any(|own| name == own);
    if let Some(name) = names().unwrap_or_default().into_iter().find(is_foreign) {
        bail!("--out {} contains {name:?}; it must be a new or empty directory", out.display());
    }
    let dir = DataDir::open(out)?;
    if dir.join(WORK_DIR).exists() {
        fs::remove_dir_all(dir.join(WORK_DIR)).context("cannot delete an interrupted recovery")?;
    }
    Ok(dir)
}

impl Recovery {
    /// Reads the survivors in `dirs`, using `out` for copies of their data.
    ///
    /// # Errors
    /// A survivor is running, corrupt or of another cluster, or `out` is not empty.
    pub fn prepare(dirs: &[PathBuf], out: &Path) -> Result<Self> {
        let mut locked: Vec<(DataDir, Identity)> = Vec::new();
        for dir in dirs {
            let identity = data_dir::identity(dir)?.filter(Identity::has_begun);
            let identity =
                identity.with_context(|| format!("{} is not the data directory of a node", dir.display()))?;
            for (_, other) in &locked {
                let found = &identity.cluster_id;
                let expected = &other.cluster_id;
                ensure!(found == expected, "{} belongs to cluster {found}, not {expected}", dir.display());
                ensure!(identity.node() != other.node(), "{} is given twice", identity.node());
            }
            locked.push((DataDir::open(dir)?, identity));
        }
        let cluster_id = locked.first().context("no data directory was given")?.1.cluster_id.clone();
        let out = open_empty(out)?;
        let work = WorkDir(out.join(WORK_DIR));
        let mut survivors = Vec::new();
        let mut transactions = torn::Transactions::default();
        for (dir, identity) in &locked {
            let copy = work.0.join(identity.node().to_string());
            let survivor = Survivor::replay(dir, copy, identity.clone());
            survivors.push(survivor.with_context(|| format!("cannot read {}", identity.node()))?);
        }
        let newest = (0..survivors.len()).max_by_key(|index| survivors[*index].meta_position).unwrap_or(0);
        let meta = &survivors[newest].meta;
        let mut replicas = Vec::new();
        for (index, survivor) in survivors.iter().enumerate() {
            replicas.extend(survivor.groups.iter().map(|group| Replica { survivor: index, group: group.clone() }));
        }
        let mut chosen = Vec::new();
        let mut gaps = Vec::new();
        let mut shards = Vec::new();
        for game in meta.games() {
            let (of_game, missing) =
                choice::choose(replicas.extract_if(.., |replica| replica.group.game == game.id).collect());
            let report = |range, source| ShardReport { game: game.name.clone(), range, source };
            for Replica { survivor, group } in &of_game {
                let node = survivors[*survivor].identity.node();
                shards.extend(group.shards.iter().map(|shard| report(shard.range, Some((shard.id, node, shard.hlc)))));
                transactions.read(&survivors[*survivor].log, group, &game.name)?;
            }
            shards.extend(missing.iter().map(|range| report(*range, None)));
            gaps.extend(missing.into_iter().map(|range| (game.id, range)));
            chosen.extend(of_game);
        }
        shards.sort_by(|left, right| (&left.game, left.range.start).cmp(&(&right.game, right.range.start)));
        let unknown = replicas.iter().flat_map(|replica| &replica.group.shards).map(|shard| shard.id);
        let nodes: Vec<NodeId> = survivors.iter().map(|survivor| survivor.identity.node()).collect();
        let report = Report {
            cluster_id,
            lost_nodes: meta.nodes().map(|node| NodeId(node.id)).filter(|node| !nodes.contains(node)).collect(),
            survivors: nodes,
            shards,
            unknown_shards: unknown.filter(|shard| !meta.was_dropped(*shard)).collect(),
            torn_transactions: transactions.torn(),
        };
        Ok(Self { survivors, newest, chosen, gaps, report, work, out })
    }

    /// Returns what the recovery keeps and what it may lose.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Writes the new data directory, and returns the new cluster id.
    pub fn finish(self) -> Result<String> {
        let base = &self.survivors[0];
        let newest = &self.survivors[self.newest];
        let numbered = base.log.groups()?.into_iter().map(|(_, record)| record.keyspace);
        // An unfinished snapshot has no record.
        let stored = keyspaces(base.engine.as_ref())?.into_iter().chain(base.files.keyspaces()?);
        let numbered = numbered.chain(stored.map(|keyspace| keyspace.0));
        let mut last = numbered.filter(|keyspace| *keyspace < keyspace_of_child(ShardId(0)).0).max().unwrap_or(0);
        let mut writes = Vec::new();
        let mut shards = Vec::new();
        for Replica { survivor, group } in &self.chosen {
            let mut keyspace = group.keyspace;
            if *survivor != 0 {
                last += KEYSPACES_PER_GROUP;
                keyspace = Keyspace(last);
                copy_group(&self.survivors[*survivor], group.keyspace, base, keyspace)?;
            }
            // The records of split children name the old nodes, and a node discards a child that does not name it.
            let mut batch = WriteBatch::default();
            let colocated = read_colocated(base.engine.as_ref(), keyspace)?.into_iter().map(|shard| shard.keyspace);
            colocated.chain([keyspace]).for_each(|member| batch.delete_range(Family::Meta, key::children(member)));
            base.engine.write(batch)?;
            // As for the child of a split, the new log starts after the state's index.
            let record = GroupRecord {
                keyspace: keyspace.0,
                truncated_index: group.applied,
                truncated_term: 1,
                members: Members::voting(vec![NODE]),
                ..GroupRecord::default()
            };
            writes.push((group.id, GroupWrite { record: Some(record), ..GroupWrite::default() }));
            shards.extend(group.shards.iter().map(|shard| ShardRecord {
                id: shard.id.0,
                game: group.game,
                start: shard.range.start,
                end: shard.range.end,
                group: if GroupId(shard.id.0) == group.id { 0 } else { group.id.0 },
                ..ShardRecord::default()
            }));
        }
        let seen = self.survivors.iter().flat_map(|survivor| &survivor.groups).flat_map(|group| &group.shards);
        let last_shard = seen.map(|shard| shard.id).fold(galoo_cluster::FIRST_SHARD, ShardId::max);
        // A node allocates keyspaces above those in its log, and a merged shard's keyspace is in no group's record. So
        // a tombstone reserves all that are in use, under an id that the new cluster skips.
        let reservation = GroupRecord { keyspace: last, destroyed: true, ..GroupRecord::default() };
        writes.push((GroupId(last_shard.0 + 1), GroupWrite { record: Some(reservation), ..GroupWrite::default() }));
        let records = MetaState::recovered(newest.meta_records.clone(), NodeId(NODE), shards, &self.gaps, last_shard)?;
        // The node deletes the keyspaces that were not chosen when it starts.
        destroy_keyspace(&base.engine, META_KEYSPACE)?;
        MetaMachine::bootstrap(base.engine.as_ref(), records)?;
        let built = base.dir.clone();
        let version = newest.meta.cluster_version();
        let Self { survivors, work, out, .. } = self;
        drop(survivors);

        SharedLog::open(&out.join("log"), u64::MAX / 2)?.write(&writes)?;
        for name in ["data", "segments"] {
            fs::rename(built.join(name), out.join(name)).with_context(|| format!("cannot move {name} into place"))?;
        }
        let cluster_id = new_cluster_id();
        out.set_identity(&Identity::alone(cluster_id.clone(), version))?;
        fs::remove_dir_all(&work.0).context("cannot delete the copies")?;
        out.sync()?;
        Ok(cluster_id)
    }
}

/// Copies a Raft group's state from one survivor's engine to another's.
fn copy_group(from: &Survivor, source: Keyspace, to: &Survivor, target: Keyspace) -> Result<()> {
    let export = Export::of_shards(from.engine.snapshot_pinned(), source, &from.files)?;
    let mut import = Import::new(to.engine.clone(), target, Some(Arc::clone(&to.files)))?;
    while let Some(cursor) = import.cursor() {
        let block = export.block(cursor)?;
        import.take(&block)?;
    }
    Ok(import.finish()?)
}
