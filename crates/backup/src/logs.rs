//! Finds the ends of the Raft groups' logs, and copies committed entries from their replicas.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_consensus::GroupId;
use galoo_node::{LogCut, Node};
use galoo_proto::{
    Hlc, NodeId,
    backup_peer::{self, ReadLog, backup_peer_request::Request},
    meta::ShardRecord,
    topic::SYSTEM_GAME,
};
use tonic::Code;

use crate::{Error, Result, format::LogRun, peers};

/// Maximum concurrent reads of logs. Each returns about 2 MiB at most.
const READS_MAX: usize = 16;
/// How long a cut tries to hold one set of groups.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of cuts that may fail because the meta state changed meanwhile.
const META_CHANGES_MAX: usize = 10;

/// The last index that has been copied, by group.
pub(crate) type Positions = BTreeMap<u64, u64>;

/// Returns the shards of all games, without those of games that are being restored.
pub(crate) fn live_shards(meta: &MetaState) -> Vec<&ShardRecord> {
    let games: BTreeSet<u64> = meta.games().map(|game| game.id).collect();
    meta.shards().filter(|shard| games.contains(&shard.game)).collect()
}

/// Returns whether backups and the log archive may go on without a game while it is unavailable. They always need the
/// system game, which holds the checkpoints of every game's pipes.
pub(crate) fn may_omit(meta: &MetaState, game: u64) -> bool {
    meta.game(SYSTEM_GAME).is_none_or(|system| system.id != game)
}

/// Returns the meta group and the groups of [`live_shards`], without those of the games in `omitted`.
pub(crate) fn live_groups(meta: &MetaState, omitted: &BTreeSet<u64>) -> BTreeSet<u64> {
    live_shards(meta)
        .into_iter()
        .filter(|shard| shard.group == 0 && !omitted.contains(&shard.game))
        .map(|shard| shard.id)
        .chain([META_GROUP])
        .collect()
}

/// The end of a group's log, and a node that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    /// Every entry that was committed before the request has this index or a lower one.
    pub(crate) index: u64,
    pub(crate) node: NodeId,
    /// The group's shard has joined another group.
    pub(crate) is_final: bool,
}

/// What the nodes have reported about their Raft groups.
#[derive(Debug, Default)]
pub(crate) struct LogStatus {
    /// A group without a reachable leader is absent.
    pub(crate) ends: BTreeMap<u64, LogEnd>,
    /// The nodes with a replica of each group. The list is empty for a group that was reported only as destroyed.
    pub(crate) replicas: BTreeMap<u64, Vec<NodeId>>,
}

impl LogStatus {
    /// Queries all reachable nodes. They also report the destroyed groups from `destroyed_from` on.
    pub(crate) async fn take(node: &Arc<Node>, destroyed_from: Option<u64>) -> Self {
        let request = Request::Survey(backup_peer::Survey { destroyed_from });
        let mut log_status = Self::default();
        for (node, response) in peers::call_each(node, &peers::reachable(node), request).await {
            let response = response.unwrap_or_default();
            for replica in response.replicas {
                log_status.replicas.entry(replica.group).or_default().extend((!replica.destroyed).then_some(node));
                let Some(index) = replica.final_index.or(replica.read_index) else { continue };
                let end = LogEnd { index, node, is_final: replica.final_index.is_some() };
                let latest = log_status.ends.entry(replica.group).or_insert(end);
                if (end.is_final, end.index) > (latest.is_final, latest.index) {
                    *latest = end;
                }
            }
        }
        log_status
    }

    /// Returns the games that [may be omitted](may_omit) and have a group without a leader.
    pub(crate) fn unavailable_games(&self, meta: &MetaState) -> BTreeSet<u64> {
        let shards =
            live_shards(meta).into_iter().filter(|shard| shard.group == 0 && !self.ends.contains_key(&shard.id));
        shards.map(|shard| shard.game).filter(|game| may_omit(meta, *game)).collect()
    }

    /// Returns the last index of each of `groups`.
    ///
    /// # Errors
    /// A group has no leader.
    pub(crate) fn indexes(&self, groups: &BTreeSet<u64>) -> Result<Positions> {
        let index = |group: &u64| self.ends.get(group).map(|end| (*group, end.index)).ok_or_else(|| no_leader(*group));
        groups.iter().map(index).collect()
    }
}

pub(crate) fn no_leader(group: u64) -> Error {
    Error::Unavailable(format!("Raft group {group} has no reachable leader"))
}

/// A consistent cut: the log indexes of all groups at one instant.
pub(crate) struct Cut {
    pub(crate) log_status: LogStatus,
    pub(crate) indexes: Positions,
    /// The meta state at that instant.
    pub(crate) meta: Arc<MetaState>,
    pub(crate) hlc: Hlc,
}

impl Cut {
    /// Takes a cut of all groups but those of the games in `omitted`.
    pub(crate) async fn take(node: &Arc<Node>, omitted: &BTreeSet<u64>) -> Result<Self> {
        // The meta group is not held, because its state decides which groups are. It must not change meanwhile.
        for _ in 0..META_CHANGES_MAX {
            let meta_index = node.backups().meta_index().await?;
            let meta = node.backups().meta_for_backup().await?;
            let groups = live_groups(&meta, omitted).into_iter().filter(|group| *group != META_GROUP).map(GroupId);
            let LogCut { mut ends, closed } = node.reads().cut_logs(&groups.collect(), HOLD_TIMEOUT).await?;
            if node.backups().meta_index().await? != meta_index {
                continue;
            }

            let mut log_status = LogStatus::take(node, None).await;
            let meta_leader = log_status.ends.get(&META_GROUP).ok_or_else(|| no_leader(META_GROUP))?.node;
            ends.insert(GroupId(META_GROUP), (meta_leader, meta_index));
            let end = |(group, (node, index)): (GroupId, _)| (group.0, LogEnd { index, node, is_final: false });
            log_status.ends = ends.into_iter().map(end).collect();
            let indexes = log_status.indexes(&live_groups(&meta, omitted))?;
            return Ok(Self { log_status, indexes, meta, hlc: closed });
        }
        Err(Error::Unavailable("the cluster's metadata keeps changing".to_owned()))
    }
}

/// The reason why a group's entries could not be read.
#[derive(Debug)]
pub(crate) enum ReadFailure {
    /// No replica has the next entry any more.
    Gap(u64),
    /// A retry may succeed.
    Transient(u64, Error),
}

impl ReadFailure {
    pub(crate) fn without_leader(group: u64) -> Self {
        Self::Transient(group, no_leader(group))
    }

    pub(crate) fn group(&self) -> u64 {
        let (Self::Gap(group) | Self::Transient(group, _)) = self;
        *group
    }
}

/// Copies the entries of groups up to the ends in a [`LogStatus`].
pub(crate) struct LogCopy<'a> {
    node: &'a Arc<Node>,
    log_status: &'a LogStatus,
    /// The groups that may have more entries.
    queue: VecDeque<u64>,
}

impl<'a> LogCopy<'a> {
    /// Starts with the groups in `positions`.
    pub(crate) fn new(node: &'a Arc<Node>, log_status: &'a LogStatus, positions: &Positions) -> Self {
        Self { node, log_status, queue: positions.keys().copied().collect() }
    }

    /// Adds a group that starts after `index`, unless it is in `positions`.
    pub(crate) fn add(&mut self, positions: &mut Positions, group: u64, index: u64) {
        positions.entry(group).or_insert_with(|| {
            self.queue.push_back(group);
            index
        });
    }

    /// Reads the next entries of some groups, and advances `positions`. A group that fails is not read again. Returns
    /// nothing once all groups are done.
    pub(crate) async fn next(&mut self, positions: &mut Positions) -> Vec<Result<LogRun, ReadFailure>> {
        let mut reads = Vec::new();
        while reads.len() < READS_MAX
            && let Some(group) = self.queue.pop_front()
        {
            if let (Some(&after), Some(&end)) = (positions.get(&group), self.log_status.ends.get(&group))
                && after < end.index
            {
                reads.push(read(self.node, self.log_status, ReadLog { group, after, through: end.index }, end.node));
            }
        }
        let runs = join_all(reads).await;
        for run in runs.iter().flatten() {
            positions.insert(run.group, run.first_index + run.entries.len() as u64 - 1);
            self.queue.push_back(run.group);
        }
        runs
    }
}

/// Reads from the leader, or else from another replica, which may have an older part of the log.
async fn read(node: &Arc<Node>, log_status: &LogStatus, read: ReadLog, leader: NodeId) -> Result<LogRun, ReadFailure> {
    let mut nodes = vec![leader];
    nodes.extend(log_status.replicas.get(&read.group).into_iter().flatten().filter(|other| **other != leader));
    let mut failure = ReadFailure::Gap(read.group);
    for from in nodes {
        match peers::call(node, from, Request::ReadLog(read)).await {
            Ok(response) if !response.entries.is_empty() => {
                return Ok(LogRun { group: read.group, first_index: read.after + 1, entries: response.entries });
            }
            Ok(_) if from == leader => failure = ReadFailure::without_leader(read.group),
            Err(status) if status.code() != Code::OutOfRange => {
                failure = ReadFailure::Transient(read.group, peers::failed(from, &status));
            }
            Ok(_) | Err(_) => {}
        }
    }
    Err(failure)
}
