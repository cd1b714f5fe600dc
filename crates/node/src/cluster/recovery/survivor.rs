//! A copy of a survivor's data directory, with its whole Raft log applied.
//!
//! Entries above the commit index are applied too: the leader may have acknowledged them without telling this node.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail};
use galoo_cluster::{
    META_GROUP,
    apply::{Applier, ApplyEvent, ApplyRound, ApplyState},
    machine::{Machine, Machines, MetaMachine},
    meta::{MetaState, first_range},
    replicas::{record_colocated, record_of},
};
use galoo_consensus::{
    Committed, GroupId, StateMachine, entry,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
};
use galoo_proto::{
    GameId, Hlc, Keyspace, ShardId, TokenRange,
    command::{Command, Thaw, command::Body},
};
use galoo_storage::{
    engine::{
        Engine,
        rocks::{Options, RocksEngine},
    },
    row_file,
    segment::SegmentFiles,
    shard::{Shard, range_in},
};
use prost::Message;

use crate::lifecycle::data_dir::{DataDir, Identity};

/// The bytes of log entries that are read and applied at once.
const READ_BYTES_MAX: u64 = 8 << 20;

/// A shard of a [`Group`].
#[derive(Clone, Debug)]
pub(super) struct GroupShard {
    pub(super) id: ShardId,
    pub(super) range: TokenRange,
    /// The timestamp of the last command.
    pub(super) hlc: Hlc,
}

/// A survivor's replica of a Raft group.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) game: u64,
    pub(super) keyspace: Keyspace,
    pub(super) applied: u64,
    pub(super) shards: Vec<GroupShard>,
}

pub(super) struct Survivor {
    pub(super) identity: Identity,
    /// The directory of the copy.
    pub(super) dir: PathBuf,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) files: Arc<SegmentFiles>,
    pub(super) log: SharedLog,
    pub(super) meta: Arc<MetaState>,
    pub(super) meta_records: Vec<(Vec<u8>, Vec<u8>)>,
    /// The term and index of the meta group's last entry.
    pub(super) meta_position: (u64, u64),
    pub(super) groups: Vec<Group>,
}

/// Copies a directory tree durably. Files for which `is_immutable` holds are linked if the file system allows it.
fn copy_tree(from: &Path, to: &Path, is_immutable: fn(&Path) -> bool) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let (source, target) = entry.map(|entry| (entry.path(), to.join(entry.file_name())))?;
        if source.is_dir() {
            copy_tree(&source, &target, is_immutable)?;
        } else if source.extension().is_some_and(|extension| extension == row_file::EXTENSION) {
            // A row file may be ahead of the engine, which only a starting node checks. The node rebuilds it.
        } else if !is_immutable(&source) || fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()
}

/// Calls `visit` with the entries of a group's log above `after`, a bounded number at a time.
pub(super) fn read_log(
    log: &SharedLog,
    group: GroupId,
    after: u64,
    mut visit: impl FnMut(Vec<Committed>) -> Result<()>,
) -> Result<()> {
    let Some((first, last)) = log.bounds(group)? else { return Ok(()) };
    let mut next = first.max(after + 1);
    while next <= last {
        let entries = log.entries(group, next, last + 1, Some(READ_BYTES_MAX))?;
        next += entries.len() as u64;
        let entries = entries.into_iter().map(|entry| {
            // The default type holds commands. The others change the membership.
            let data = if entry.get_entry_type() == Default::default() { entry.data } else { Default::default() };
            Committed { index: entry.index, data, tickets: Vec::new() }
        });
        visit(entries.collect())?;
    }
    Ok(())
}

/// The state machines of a survivor.
struct Replay<'a> {
    engine: &'a Arc<dyn Engine>,
    log: &'a SharedLog,
    machines: Machines,
    colocated: BTreeMap<GroupId, GroupId>,
    state: ApplyState,
    /// The groups that have yet to be opened.
    pending: VecDeque<(GroupId, GroupRecord)>,
}

impl Replay<'_> {
    fn applier(&mut self) -> Applier<'_> {
        Applier { machines: &mut self.machines, colocated: &mut self.colocated, state: &mut self.state }
    }

    /// Opens a group and applies the rest of its log.
    fn catch_up(&mut self, group: GroupId, record: &GroupRecord, machine: Machine) -> Result<()> {
        let applied = machine.applied();
        if applied < record.truncated_index {
            bail!(
                "the log of {group} begins after index {applied} of its state; `log` and `data` do not belong together"
            );
        }
        self.applier().open(group, machine);
        self.take_events()?;
        read_log(self.log, group, applied, |entries| self.apply(group, entries))
    }

    fn apply(&mut self, group: GroupId, entries: Vec<Committed>) -> Result<()> {
        let engine = self.engine;
        let log = self.log;
        let mut entries = entries.into_iter().map(|entry| (entry, Vec::<Option<()>>::new())).collect::<Vec<_>>();
        while !entries.is_empty() {
            let mut round = ApplyRound::default();
            self.applier().stage(group, &mut entries, log, &mut round)?;
            self.applier().write(engine.as_ref(), round)?;
            self.take_events()?;
        }
        Ok(())
    }

    fn take_events(&mut self) -> Result<()> {
        while let Some(event) = self.state.next_event() {
            match event {
                ApplyEvent::Failed { group, applied, error } => bail!("{group} fails after index {applied}: {error}"),
                ApplyEvent::Split { children, .. } => {
                    for child in children {
                        let group = GroupId(child.shard.0);
                        if self.log.record(group)?.is_none() {
                            self.pending.push_back((group, record_of(&child)));
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends a group's log with one more entry, which stores the state of an unused shard and thaws a frozen one.
    fn close(&mut self, group: GroupId) -> Result<Option<Group>> {
        let primary = |machines: &Machines| match machines.get(&group) {
            Some(Machine::Shard(shard)) if !shard.is_colocated() => Some((*shard.state(), shard.keyspace())),
            _ => None,
        };
        let Some((state, keyspace)) = primary(&self.machines) else { return Ok(None) };
        let mut shards = Vec::new();
        let others = self.colocated.iter().filter(|(_, of)| **of == group).map(|(shard, _)| shard);
        for id in [&group].into_iter().chain(others) {
            if let Some(Machine::Shard(shard)) = self.machines.get(id) {
                shards.push(GroupShard { id: ShardId(id.0), range: shard.range(), hlc: shard.hlc() });
            }
        }
        let applied = self.log.bounds(group)?.map_or(0, |(_, last)| last).max(state.applied) + 1;
        let thaw = state.merge.filter(|merge| merge.frozen).map(|merge| {
            Command { version: state.version, hlc: 0, body: Some(Body::Thaw(Thaw { merge: merge.number })) }
                .encode_to_vec()
        });
        let data = entry::pack(thaw.as_deref()).into();
        self.apply(group, vec![Committed { index: applied, data, tickets: Vec::new() }])?;
        Ok(Some(Group { id: group, game: state.game, keyspace, applied, shards }))
    }
}

impl Survivor {
    /// Copies `source` to `dir` and applies its log there.
    pub(super) fn replay(source: &DataDir, dir: PathBuf, identity: Identity) -> Result<Self> {
        let copy = |name, is_immutable| {
            copy_tree(&source.join(name), &dir.join(name), is_immutable)
                .with_context(|| format!("cannot copy {}", source.join(name).display()))
        };
        copy("data", |path| path.extension().is_some_and(|extension| extension == "sst" || extension == "blob"))?;
        copy("segments", |path| {
            path.extension().is_some_and(|extension| extension == "parquet" || extension == "cold")
        })?;
        copy("log", |_| false)?;
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open(&dir.join("data"), &Options::default())?);
        let files = Arc::new(crate::cold::open_offline(&dir.join("segments"), &dir.join("cold-cache"))?);
        let log = SharedLog::open(&dir.join("log"), u64::MAX / 2)?;
        let meta_group = GroupId(META_GROUP);
        let meta_record = log.record(meta_group)?.filter(GroupRecord::has_state);
        let meta_record = meta_record.context("the node has not received the cluster's metadata")?;
        let mut pending = log.groups()?;
        pending.retain(|(group, record)| *group != meta_group && !record.destroyed && record.has_state());
        pending.sort_by_key(|(group, _)| *group);
        let (machines, colocated, state) = Default::default();
        let mut replay = Replay { engine: &engine, log: &log, machines, colocated, state, pending: pending.into() };

        let meta_keyspace = Keyspace(meta_record.keyspace);
        let (machine, published) = MetaMachine::open(engine.clone(), meta_keyspace)?;
        replay.catch_up(meta_group, &meta_record, Machine::Meta(Box::new(machine)))?;
        let meta = published.borrow().clone();
        let mut opened = Vec::new();
        while let Some((group, record)) = replay.pending.pop_front() {
            let id = ShardId(group.0);
            let keyspace = Keyspace(record.keyspace);
            // A stored state has its own game and range.
            let (game, range) = match meta.shard(id) {
                Some(shard) => (GameId(shard.game), first_range(shard)),
                None if range_in(engine.as_ref(), keyspace)?.is_some() => (GameId(0), TokenRange::FULL),
                None => continue,
            };
            record_colocated(&meta, id, keyspace, engine.as_ref())?;
            let shard = Shard::open(engine.clone(), files.clone(), keyspace, id, game, range)?;
            if !shard.has_joined() && !opened.contains(&group) {
                replay.catch_up(group, &record, Machine::Shard(Box::new(shard)))?;
                opened.push(group);
            }
        }
        let groups = opened.into_iter().filter_map(|group| replay.close(group).transpose()).collect::<Result<_>>()?;
        drop(replay);
        let meta_position = match log.bounds(meta_group)? {
            Some((_, last)) => {
                (log.entries(meta_group, last, last + 1, None)?.first().map_or(0, |last| last.term), last)
            }
            None => (meta_record.truncated_term, meta_record.truncated_index),
        };
        let meta_records = MetaMachine::stored_records(engine.as_ref(), meta_keyspace)?;
        Ok(Self { identity, dir, engine, files, log, meta, meta_records, meta_position, groups })
    }
}
