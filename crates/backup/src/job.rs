//! Takes one backup.
//!
//! The nodes copy the groups' snapshots, each one at a time, while the coordinator follows their logs. Finally it
//! takes a [`Cut`] and copies the logs up to it. A group whose shards have changed since its snapshot, or whose log was
//! truncated too early, is simply copied again, which uploads little. A new coordinator starts over in the same way.
//!
//! A game that stays unavailable is omitted, so that it does not keep the other games from being backed up.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_node::Node;
use galoo_proto::{
    NodeId, ShardId, TokenRange,
    backup::{BackupSummary, Job},
    backup_peer::{CopySnapshotRequest, LogHold, backup_peer_request::Request},
    topic::SYSTEM_GAME,
};
use prost::Message;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    Error, Result, archive,
    bases::Bases,
    coordinator, copy,
    format::{self, Group, LogBatch, Manifest, OBJECTS, ObjectRef, Snapshot},
    logs::{self, Cut, LogCopy, LogStatus, Positions, ReadFailure},
    peers,
    report::SharedReport,
    repository::Repository,
};

/// The interval between reads of the logs.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// The size of entries at which they are written as an object.
const LOG_BYTES: usize = 8 << 20;
/// The least share of the rate limit. At a lower rate, a snapshot would expire between two of its blocks.
const RATE_SHARE_MIN: u64 = 32 << 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A backup fails when it has completed no further group for this long and in [`ATTEMPTS_MIN`] attempts.
const STALL_MAX: Duration = Duration::from_secs(600);
const ATTEMPTS_MIN: u32 = 10;
/// A game is omitted once one of its groups has had no leader for this long. An election takes a few seconds.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(15);
/// A game is also omitted once this many copies of one of its groups have failed.
const FAILED_COPIES_MAX: usize = 30;

/// The shards of a group with their ranges.
type Layout = BTreeMap<u64, TokenRange>;

/// Returns the layout of each group.
fn layouts(meta: &MetaState, omitted: &BTreeSet<u64>) -> BTreeMap<u64, Layout> {
    let mut layouts = BTreeMap::from([(META_GROUP, Layout::new())]);
    for shard in logs::live_shards(meta).into_iter().filter(|shard| !omitted.contains(&shard.game)) {
        let group = galoo_cluster::meta::group(shard).0;
        layouts.entry(group).or_default().insert(shard.id, galoo_cluster::meta::range(shard));
    }
    layouts
}

/// A snapshot that is completely in the repository.
struct Copied {
    group: Group,
    snapshot: Snapshot,
}

impl Copied {
    fn layout(&self) -> Layout {
        let states = self.snapshot.keyspaces.iter().map(|keyspace| &keyspace.state).filter(|_| self.group.game != 0);
        states.map(|state| (state.shard, state.range.unwrap_or_default().into())).collect()
    }
}

/// The entries that follow the snapshots.
struct Tail {
    node: Arc<Node>,
    repository: Repository,
    backup: u64,
    /// A group is absent if its entries do not reach back to its snapshot.
    positions: Positions,
    /// The applied indexes of the snapshots that were opened since the logs were last followed.
    opened: Arc<Mutex<Positions>>,
    unwritten: LogBatch,
    objects: Vec<ObjectRef>,
    next_follow: Instant,
    /// Each copying node's share of the rate limit, which is sent with the positions.
    rate_share: u64,
}

impl Tail {
    async fn hold(&self) {
        let hold = LogHold {
            job: self.backup,
            positions: self.positions.clone().into_iter().collect(),
            groups_from: 0,
            bytes_per_second: self.rate_share,
        };
        peers::broadcast(&self.node, Request::Hold(hold)).await;
    }

    fn add_opened(&mut self) {
        self.positions.append(&mut self.opened.lock().expect("opened snapshots lock poisoned"));
    }

    /// Copies the entries that have been committed so far.
    async fn follow(&mut self) -> Result<()> {
        self.add_opened();
        let copied = self.copy(&LogStatus::take(&self.node, None).await).await;
        self.hold().await;
        self.next_follow = Instant::now() + FOLLOW_INTERVAL;
        copied
    }

    /// Copies the entries up to the ends in `log_status`. A group that cannot be read keeps its position.
    async fn copy(&mut self, log_status: &LogStatus) -> Result<()> {
        let node = self.node.clone();
        let mut copy = LogCopy::new(&node, log_status, &self.positions);
        loop {
            if self.unwritten.encoded_len() >= LOG_BYTES {
                self.write().await?;
            }
            let reads = copy.next(&mut self.positions).await;
            if reads.is_empty() {
                return Ok(());
            }
            for read in reads {
                match read {
                    Ok(run) => self.unwritten.runs.push(run),
                    Err(ReadFailure::Gap(group)) => drop(self.positions.remove(&group)),
                    Err(ReadFailure::Transient(..)) => {}
                }
            }
        }
    }

    async fn write(&mut self) -> Result<()> {
        if !self.unwritten.runs.is_empty() {
            self.objects.push(self.repository.put_object(self.backup, self.unwritten.encode_to_vec()).await?);
            self.unwritten.runs.clear();
        }
        Ok(())
    }
}

/// The state of a backup, which survives failed attempts.
struct Backup<'a> {
    node: &'a Arc<Node>,
    job: &'a Job,
    report: &'a SharedReport,
    repository: Repository,
    bases: Bases,
    copied: BTreeMap<u64, Copied>,
    /// The number of failed copies of each group. Each one selects the next replica.
    failures: BTreeMap<u64, usize>,
    /// Since when each unavailable game has been so.
    unavailable_since: BTreeMap<u64, Instant>,
    /// The ids of the games that the backup goes on without.
    omitted: BTreeSet<u64>,
    tail: Tail,
}

/// Takes a backup, and retries it while it makes progress.
pub(crate) async fn run(node: &Arc<Node>, job: &Job, report: &SharedReport) -> Result<BackupSummary> {
    let mut backup = None;
    let mut stalled_since = None;
    let mut attempts = 0;
    let mut groups_max = 0;
    loop {
        let error = match attempt(node, job, report, &mut backup).await {
            Ok(manifest) => return Ok(manifest.summary()),
            Err(error @ Error::Unavailable(_)) => error,
            Err(error) => return Err(error),
        };
        let groups = report.update(|report| report.groups_done);
        if groups > groups_max {
            (groups_max, stalled_since, attempts) = (groups, None, 0);
        }
        attempts += 1;
        if stalled_since.get_or_insert_with(Instant::now).elapsed() >= STALL_MAX && attempts >= ATTEMPTS_MIN {
            return Err(error);
        }
        report.set_error("backup", Some(error.to_string()), |report| &mut report.job_error);
        sleep(RETRY_DELAY).await;
    }
}

async fn attempt<'a>(
    node: &'a Arc<Node>,
    job: &'a Job,
    report: &'a SharedReport,
    backup: &mut Option<Backup<'a>>,
) -> Result<Manifest> {
    let backup = match backup {
        Some(backup) => backup,
        None => {
            let repository = coordinator::own_repository(node, &job.location).await?;
            let bases = Bases::load(&repository, job).await?;
            let tail = Tail {
                node: node.clone(),
                repository: repository.clone(),
                backup: job.id,
                positions: Positions::new(),
                opened: Arc::default(),
                rate_share: 0,
                unwritten: LogBatch::default(),
                objects: Vec::new(),
                next_follow: Instant::now() + FOLLOW_INTERVAL,
            };
            let copied = BTreeMap::new();
            let failures = BTreeMap::new();
            backup.insert(Backup {
                node,
                job,
                report,
                repository,
                bases,
                copied,
                failures,
                unavailable_since: BTreeMap::new(),
                omitted: BTreeSet::new(),
                tail,
            })
        }
    };
    // An earlier attempt may have written the manifest.
    match backup.repository.manifest(job.id).await {
        Err(Error::Missing(_)) => {}
        found => return found,
    }
    backup.choose_games().await?;
    backup.copy_snapshots().await?;
    let manifest = backup.cut().await?;
    backup.commit(manifest).await
}

impl Backup<'_> {
    /// Decides which games this attempt omits. Fails while a game has been unavailable only briefly.
    async fn choose_games(&mut self) -> Result<()> {
        let meta = self.node.backups().meta_for_backup().await?;
        let unavailable = LogStatus::take(self.node, None).await.unavailable_games(&meta);
        self.unavailable_since.retain(|game, _| unavailable.contains(game));
        let mut has_waited = true;
        for game in &unavailable {
            has_waited &= self.unavailable_since.entry(*game).or_insert_with(Instant::now).elapsed() >= UNAVAILABLE_MAX;
        }
        if !has_waited {
            return Err(Error::Unavailable("a Raft group has no reachable leader".to_owned()));
        }
        let unreadable = self.failures.iter().filter(|(_, count)| **count >= FAILED_COPIES_MAX);
        let unreadable = unreadable.filter_map(|(group, _)| Some(meta.shard(ShardId(*group))?.game));
        self.omitted = unreadable.filter(|game| logs::may_omit(&meta, *game)).chain(unavailable).collect();
        Ok(())
    }

    /// Discards the snapshots that do not match `meta`, and returns the groups that have none.
    fn missing_groups(&mut self, meta: &MetaState) -> Vec<u64> {
        let layouts = layouts(meta, &self.omitted);
        let positions = &mut self.tail.positions;
        self.copied.retain(|id, copied| positions.contains_key(id) && layouts.get(id) == Some(&copied.layout()));
        positions.retain(|id, _| self.copied.contains_key(id));
        let counts = (layouts.len() as u64, self.copied.len() as u64);
        self.report.update(|report| (report.groups, report.groups_done) = counts);
        layouts.into_keys().filter(|id| !self.copied.contains_key(id)).collect()
    }

    /// Copies the groups that have no snapshot yet. After a failure, the other nodes finish their groups.
    async fn copy_snapshots(&mut self) -> Result<()> {
        self.tail.follow().await?;
        let meta = self.node.backups().meta_for_backup().await?;
        let mut queues = BTreeMap::<NodeId, VecDeque<u64>>::new();
        for id in self.missing_groups(&meta) {
            let source = self.source(&meta, id, &queues).inspect_err(|_| *self.failures.entry(id).or_default() += 1)?;
            queues.entry(source).or_default().push_back(id);
        }

        let node = self.node;
        let report = self.report;
        let repository = &self.repository.clone();
        let mut idle: Vec<NodeId> = queues.keys().copied().collect();
        let mut copies = FuturesUnordered::new();
        let copies_max = usize::try_from(self.job.bytes_per_second / RATE_SHARE_MIN).unwrap_or(usize::MAX).max(1);
        let rate = self.job.bytes_per_second;
        let share_among = |nodes: usize| rate / nodes.clamp(1, copies_max) as u64;
        let mut failure = None;
        loop {
            // A node has one open snapshot, so it starts its next group when its previous one has ended.
            while copies.len() < copies_max
                && let Some(source) = idle.pop()
            {
                let Some(id) = queues.get_mut(&source).and_then(VecDeque::pop_front) else {
                    queues.remove(&source);
                    continue;
                };
                let request = match self.copy_request(id, share_among(queues.len())) {
                    Ok(request) => request,
                    Err(error) => {
                        failure.get_or_insert(error);
                        idle.push(source);
                        continue;
                    }
                };
                let opened = self.tail.opened.clone();
                copies.push(async move {
                    let copied = async {
                        let (snapshot, mut group) = copy::open(node, source, id, request.game).await?;
                        opened.lock().expect("opened snapshots lock poisoned").insert(id, group.applied);
                        let request = CopySnapshotRequest { snapshot, ..request };
                        group.snapshot = copy::run(node, repository, source, request, report).await?;
                        Ok(Copied { snapshot: repository.snapshot(&group).await?, group })
                    };
                    (source, id, copied.await)
                });
            }

            self.tail.rate_share = share_among(queues.len());
            let (source, id, copied) = tokio::select! {
                ended = copies.next() => match ended {
                    Some(ended) => ended,
                    None => break,
                },
                () = sleep_until(self.tail.next_follow) => {
                    self.tail.follow().await?;
                    continue;
                }
            };
            match copied {
                Ok(copied) => {
                    self.add_copy(copied);
                    idle.push(source);
                }
                // The next attempt gives the node's groups to other replicas if it has become unreachable.
                Err(error) => {
                    *self.failures.entry(id).or_default() += 1;
                    queues.remove(&source);
                    failure.get_or_insert(error);
                }
            }
        }
        self.tail.rate_share = 0;
        self.tail.add_opened();
        failure.map_or(Ok(()), Err)
    }

    /// Chooses the replica to read. Segment files differ between replicas, so it prefers the same one every time, and
    /// at first the one with the shortest queue.
    fn source(&self, meta: &MetaState, id: u64, queues: &BTreeMap<NodeId, VecDeque<u64>>) -> Result<NodeId> {
        let Some(shard) = meta.shard(ShardId(id)) else { return Ok(self.node.identity().node()) };
        let reachable = peers::reachable(self.node);
        let mut nodes: Vec<_> = shard.voters.iter().copied().map(NodeId).filter(|id| reachable.contains(id)).collect();
        let previous = self.bases.previous_nodes.get(&id);
        let failures = self.failures.get(&id).copied().unwrap_or(0);
        // After a failure the order must not depend on the queues, or a broken replica could be chosen every time.
        let queued = |node: &NodeId| queues.get(node).filter(|_| failures == 0).map_or(0, VecDeque::len);
        nodes.sort_by_key(|node| (previous != Some(&node.0), queued(node)));
        let found = failures.checked_rem(nodes.len()).map(|index| nodes[index]);
        found.ok_or_else(|| Error::Unavailable(format!("no replica of Raft group {id} can be reached")))
    }

    /// Describes the copy of a group, which starts at the rate `bytes_per_second`.
    fn copy_request(&self, id: u64, bytes_per_second: u64) -> Result<CopySnapshotRequest> {
        let meta = self.node.meta();
        if id != META_GROUP && meta.shard(ShardId(id)).is_none_or(|shard| shard.group != 0) {
            return Err(shards_changed());
        }
        let game = meta.shard(ShardId(id)).map_or(0, |shard| shard.game);
        let shards = meta.shards().filter(|shard| galoo_cluster::meta::group(shard).0 == id);
        let ranges: Vec<_> = shards.map(galoo_cluster::meta::range).collect();
        Ok(CopySnapshotRequest {
            job: Some(Job { bytes_per_second, ..self.job.clone() }),
            repository: self.repository.marker().id,
            key: self.repository.key_id(),
            snapshot: 0,
            game,
            bases: self.bases.of(game, &ranges).into_iter().map(Message::encode_to_vec).collect(),
            is_retry: self.bases.is_resumed || self.failures.contains_key(&id),
        })
    }

    fn add_copy(&mut self, copied: Copied) {
        self.bases.add(&copied.group, &copied.snapshot);
        self.bases.previous_nodes.insert(copied.group.id, copied.group.node);
        self.copied.insert(copied.group.id, copied);
        self.report.update(|report| {
            report.groups_done += 1;
            report.job_error.clear();
        });
    }

    /// Copies the logs up to a cut, and returns the manifest without its sizes.
    async fn cut(&mut self) -> Result<Manifest> {
        // The pieces that exist before the cut have no entry after it.
        let state = self.node.meta().backups().clone();
        let last_piece = match state.schedule.filter(|schedule| schedule.location == self.job.location) {
            Some(_) => {
                // The archive could not continue a backup from before its first piece.
                let chain = archive::current_chain(&self.repository, state.archive_since_ms).await?;
                Some(chain.ok_or_else(|| Error::Unavailable("the log archive has not started yet".to_owned()))?)
            }
            None => None,
        };
        self.tail.follow().await?;
        let Cut { log_status, indexes, meta, hlc } = Cut::take(self.node, &self.omitted).await?;
        let truncated = self.copied.keys().copied().find(|id| !self.tail.positions.contains_key(id));
        if !self.missing_groups(&meta).is_empty() {
            return Err(truncated.map_or_else(shards_changed, log_truncated));
        }
        self.tail.copy(&log_status).await?;
        if let Some((id, _)) = indexes.iter().find(|(id, index)| self.tail.positions.get(*id) != Some(*index)) {
            return Err(Error::Unavailable(format!("the log of Raft group {id} could not be read")));
        }
        self.tail.write().await?;
        let groups = self.copied.values().zip(indexes.values());
        let names = |is_omitted: bool| -> Vec<String> {
            let games =
                meta.games().filter(|game| game.name != SYSTEM_GAME && self.omitted.contains(&game.id) == is_omitted);
            games.map(|game| game.name.clone()).collect()
        };
        Ok(Manifest {
            id: self.job.id,
            cluster_version: self.node.local().cluster_version().number(),
            closed_hlc: hlc.0,
            groups: groups.map(|(copied, index)| Group { cut: *index, ..copied.group.clone() }).collect(),
            log: self.tail.objects.clone(),
            chain: last_piece.map_or(0, |(chain, _)| chain),
            first_piece: last_piece.map_or(0, |(_, number)| number + 1),
            next_shard: meta.next_shard().0,
            planned_shards: meta.shards().filter_map(|shard| Some(shard.planned?.shard)).collect(),
            games: names(false),
            omitted_games: names(true),
            key: self.repository.key_id(),
            journal_parts: Vec::new(),
            is_manual: self.job.is_manual,
            bytes: 0,
            bytes_new: 0,
        })
    }

    /// Checks that all objects exist, and writes the manifest.
    async fn commit(&self, mut manifest: Manifest) -> Result<Manifest> {
        let files = self.repository.files(OBJECTS).await?;
        let mut objects: HashSet<&ObjectRef> = self.tail.objects.iter().collect();
        for copied in self.copied.values() {
            objects.extend(copied.snapshot.objects().chain([&copied.group.snapshot]));
        }
        for object in objects {
            if !files.contains_key(&object.name()) {
                return Err(Error::Missing(object.name()));
            }
            manifest.bytes += object.stored_bytes;
            manifest.bytes_new += if object.backup == manifest.id { object.stored_bytes } else { 0 };
        }
        let previous = match self.repository.backup_ids().await?.pop() {
            Some(id) => self.repository.manifest(id).await.ok(),
            None => None,
        };
        let has_new_key = previous.map_or(0, |previous| previous.key) != manifest.key;
        manifest.journal_parts = self.repository.repair_journal(has_new_key).await?;
        if self.node.backups().meta_for_backup().await?.backups().job.as_ref() != Some(self.job) {
            return Err(Error::Refused("the backup was cancelled".to_owned()));
        }
        match self.repository.put_new(&format::manifest_name(manifest.id), &manifest).await? {
            true => Ok(manifest),
            false => self.repository.manifest(manifest.id).await,
        }
    }
}

fn shards_changed() -> Error {
    Error::Unavailable("shards were created, split, merged or dropped during the backup".to_owned())
}

fn log_truncated(group: u64) -> Error {
    Error::Unavailable(format!("the log of Raft group {group} was truncated before the backup had copied it"))
}
