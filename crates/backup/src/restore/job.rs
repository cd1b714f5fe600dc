//! The steps of one restore. The cluster changes only after every game has been replayed, and clients see nothing
//! before the last step ([`galoo_node::staging`]).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::placement::spread::Candidates;
use galoo_node::{
    Node, NodeError,
    access::{AuditEntry, AuditPages},
};
use galoo_proto::{
    GameId, Hlc, NodeId, ShardId,
    backup_peer::{GamePart, InstallPart, OpenTransactions, ReplayPart, ReplayedShard, part_request::Step},
    meta::{GameRecord, PublishGames, Restored, StageGame, publish_games::Named},
    pipes::PipeKind,
    restore::{RestoredGame, StartRestoreRequest, restore_status::Phase, start_restore_request::Purpose},
    topic::SYSTEM_GAME,
};
use galoo_storage::{
    shard::{NewIds, check_ring},
    view::View,
};
use prost::Message;
use tonic::{Code, Status};

use super::{
    Progress, RestoreError, Scratch, blocking,
    dependents::Dependents,
    erasures,
    identities::{self, Original},
    plan, shards,
    source::Source,
    workers::Workers,
};

/// Maximum size of a game's definitions, and of the objects that are published with the games. Each is one meta
/// command.
const COMMAND_BYTES_MAX: usize = 4 << 20;
/// Maximum attempts to claim new ids while other commands allocate them too.
const STAGE_ATTEMPTS_MAX: u32 = 20;
/// Maximum nodes after whose failure a restore starts over without them.
const FAILED_NODES_MAX: usize = 3;
/// A node has failed if it has the only replica of a restored group and is unreachable for this long.
const UNREACHABLE_MAX: Duration = Duration::from_secs(30);
/// Interval between checks of the replication.
const REPLICATION_POLL: Duration = Duration::from_millis(50);
/// A restore fails if no further group reaches its full replication for this long.
const REPLICATION_STALL_MAX: Duration = Duration::from_secs(3_600);
/// Maximum entries of this cluster's audit log that move to a restored system game. The newest are kept.
const AUDIT_ENTRIES_MAX: usize = 100_000;

/// The groups that each node restores.
type Parts = BTreeMap<NodeId, Vec<GamePart>>;

/// A game in the scratch directories of the nodes.
struct ReplayedGame<'a> {
    record: &'a GameRecord,
    name: &'a str,
    replicas: u32,
    /// The number with which the placement of its groups starts.
    first_number: usize,
    shards: Vec<ReplayedShard>,
}

fn refused<T>(reason: String) -> Result<T, RestoreError> {
    Err(RestoreError::Refused(reason))
}

/// Removes unused scratch data, and the hidden games of this node and of removed nodes. No restore may be running here.
pub(super) async fn remove_remains(node: &Arc<Node>, scratch: &Scratch) -> Result<(), RestoreError> {
    let me = node.identity().node();
    let meta = node.meta();
    let removed = scratch.remove_unused(node).await;
    node.staging().discard_staged(|owner| owner == me || meta.was_removed(owner)).await?;
    removed
}

pub(super) async fn run(
    node: &Arc<Node>,
    scratch: &Arc<Scratch>,
    request: &StartRestoreRequest,
    progress: &Progress,
) -> Result<(), RestoreError> {
    let source = choose(node, scratch, request, false, progress).await?;
    {
        let mut status = progress.lock();
        (status.backup, status.at_ms) = (source.point.manifest.id, source.point.time.millis());
    }

    let nodes_at_start = node.staging().live_node_count();

    // The games that were unavailable at the restored time follow one by one, each at its own last time.
    let is_later = |game: &&GameRecord| request.game.is_empty() && game.name != SYSTEM_GAME && !source.covers(game);
    let later: Vec<String> = source.catalogs.at.games().filter(is_later).map(|game| game.name.clone()).collect();
    restore(Job {
        node,
        scratch,
        request,
        progress,
        source: &source,
        later: &later,
        is_part_of_cluster: false,
        nodes_at_start,
    })
    .await?;
    let mut failures = Vec::new();
    for game in later {
        let at_ms = (request.backup != 0 || request.at_ms.is_some()).then_some(source.point.time.millis());
        let request = &StartRestoreRequest { game, backup: 0, at_ms, ..request.clone() };
        let restored = async {
            let source = &choose(node, scratch, request, true, progress).await?;
            restore(Job {
                node,
                scratch,
                request,
                progress,
                source,
                later: &[],
                is_part_of_cluster: true,
                nodes_at_start,
            })
            .await
        };
        if let Err(failure) = Box::pin(restored).await {
            progress.check()?;
            failures.push(format!("game {:?}: {failure}", request.game));
        }
    }
    if failures.is_empty() {
        Ok(())
    } else {
        refused(format!("the cluster is restored, except for {}", failures.join("; ")))
    }
}

async fn choose(
    node: &Arc<Node>,
    scratch: &Scratch,
    request: &StartRestoreRequest,
    accepts_earlier: bool,
    progress: &Progress,
) -> Result<Source, RestoreError> {
    node.catalog().refresh_meta().await?;
    remove_remains(node, scratch).await?;
    check_target(node, request)?;
    let source = Source::choose(node, request, accepts_earlier, progress).await?;
    erasures::check_purpose(node, &source, request)?;
    // A node of the previous release would misread the newer records.
    node.local().require_version(source.catalogs.at.cluster_version(), "restoring this backup")?;
    Ok(source)
}

/// Restores the games of a job. If another node fails, it starts over without that node.
async fn restore(job: Job<'_>) -> Result<(), RestoreError> {
    let Job { node, scratch, progress, source, .. } = job;
    let earlier_games = progress.lock().games.len();
    let mut excluded = BTreeSet::new();
    loop {
        let mut workers = Workers::start(node, scratch, source, &excluded, progress).await?;
        let restored = restore_on(&job, &mut workers).await;
        workers.end().await;
        match restored {
            Err(RestoreError::Part { node: failed, failure }) if failed == node.identity().node() => {
                return Err(RestoreError::OwnPart(failure));
            }
            // Another node would find the same damage in the repository.
            Err(RestoreError::Part { node: failed, failure })
                if failure.code() != Code::DataLoss && excluded.len() < FAILED_NODES_MAX =>
            {
                progress.note(format!("the restore started over without {failed}: {}", failure.message()));
                progress.lock().games.truncate(earlier_games);
                excluded.insert(failed);
                remove_remains(node, scratch).await?;
            }
            restored => return restored,
        }
    }
}

async fn restore_on(job: &Job<'_>, workers: &mut Workers) -> Result<(), RestoreError> {
    let Job { node, request, progress, source, .. } = *job;
    let journal = erasures::journal(node, &source.repository, request.accept_missed_erasures).await?;
    let games = job.replay(workers).await?;
    let Dependents { mut publish, notes, rewound } = job.read_dependents(&games).await?;
    notes.into_iter().for_each(|note| progress.note(note));
    check_size("the topics, pipes, users, keys and grants", &publish)?;
    if request.dry_run {
        return Ok(());
    }

    check_target(node, request)?;
    node.staging().discard_staged(|owner| !node.clock().is_reachable(owner)).await?;
    let groups = games.iter().flat_map(|game| &game.shards).filter(|shard| shard.group == shard.id);
    progress.begin(Phase::Installing, groups.count());
    let mut staged = Vec::new();
    for game in &games {
        let id = job.install(game, workers).await?;
        publish.games.push(Named { id: id.0, name: game.name.to_owned() });
        staged.push((game, id));
    }
    // The replicas need the space of the scratch data.
    workers.end().await;
    job.replicate(&staged).await?;
    for (game, id) in staged {
        for player in erasures::pending(node, source, game.record, game.name, &journal, progress).await {
            node.staging().forget_in_staged(id, &player).await?;
        }
    }
    job.publish(publish).await?;
    for (name, position) in rewound {
        let Some(pipe) = node.meta().pipe(restored_name(request), &name).cloned() else { continue };
        if let Err(failure) = position.store(node, &pipe).await {
            progress.note(format!("source {name:?} may load its last batch twice: {failure}"));
        }
    }
    if request.purpose() != Purpose::Copy {
        erasures::keep_reporting(node, source, progress).await;
    }
    Ok(())
}

fn restored_name(request: &StartRestoreRequest) -> &str {
    if request.new_name.is_empty() { &request.game } else { &request.new_name }
}

fn check_target(node: &Node, request: &StartRestoreRequest) -> Result<(), RestoreError> {
    let meta = node.meta();
    let name = restored_name(request);
    let owners = meta.staged_games().filter_map(|game| Some(NodeId(game.restored.as_ref()?.staging_node)));
    if let Some(owner) =
        owners.filter(|owner| *owner != node.identity().node()).find(|owner| node.clock().is_reachable(*owner))
    {
        return refused(format!("{owner} is running a restore; wait for it, or cancel it on that node"));
    }
    if !name.is_empty() {
        return match meta.game(name) {
            Some(_) => refused(format!("game {name:?} already exists; drop it, or choose another name with --as")),
            None => Ok(()),
        };
    }
    let game = meta.games().find(|game| game.name != SYSTEM_GAME).map(|game| format!("game {:?}", game.name));
    match game.or_else(|| meta.topics().next().map(|topic| format!("topic {:?}", topic.name))) {
        Some(found) => refused(format!(
            "a whole cluster can be restored only into a cluster without games and topics, but this one has {found}; \
             restore single games with --game"
        )),
        None => Ok(()),
    }
}

fn check_size(description: &str, command: &impl Message) -> Result<(), RestoreError> {
    match command.encoded_len() {
        0..=COMMAND_BYTES_MAX => Ok(()),
        bytes => refused(format!("{description} have {bytes} bytes; the limit of a restore is {COMMAND_BYTES_MAX}")),
    }
}

struct Job<'a> {
    node: &'a Arc<Node>,
    scratch: &'a Arc<Scratch>,
    request: &'a StartRestoreRequest,
    progress: &'a Progress,
    source: &'a Source,
    /// The games that the restore of a cluster leaves for later.
    later: &'a [String],
    /// Whether this restores one of those games.
    is_part_of_cluster: bool,
    /// The number of nodes that could take a replica when the restore began.
    nodes_at_start: usize,
}

impl<'a> Job<'a> {
    fn replicas(&self, game: &GameRecord) -> Result<u32, RestoreError> {
        let nodes = self.node.staging().live_node_count();
        let wanted = self.request.replicas;
        let fits = |replicas: &u32| *replicas as usize <= nodes;
        // A node that fails during the restore must not silently cost the games their replication.
        let default = [game.replicas, 3, 1].into_iter().find(|replicas| *replicas as usize <= self.nodes_at_start);
        let chosen = if wanted == 0 { default.unwrap_or(1) } else { wanted };
        let replicas = Some(chosen).filter(fits);
        let Some(replicas) = replicas else {
            return refused(format!("replicas is {chosen}; the cluster has {nodes} reachable active nodes"));
        };
        if wanted == 0 && replicas < game.replicas {
            let name = &game.name;
            let had = game.replicas;
            self.progress.note(format!(
                "game {name:?} had {had} replicas and gets {replicas}, until this cluster has enough nodes"
            ));
        }
        Ok(replicas)
    }

    /// Returns the games to restore, without their shards, and each node's part of them.
    fn plan(&self, nodes: &[NodeId]) -> Result<(Vec<ReplayedGame<'a>>, Parts), RestoreError> {
        let only = &self.request.game;
        let is_wanted =
            |game: &&GameRecord| game.name == *only || (only.is_empty() && !self.later.contains(&game.name));
        let meta = self.node.meta();
        let unreachable = self.node.clock().unreachable_nodes();
        let candidates = Candidates::new(&meta, &unreachable);
        let mut games = Vec::new();
        let mut parts = Parts::new();
        let mut first_number = meta.next_shard().0 as usize;
        for record in self.source.catalogs.at.games().filter(is_wanted) {
            let name = if only.is_empty() { &record.name } else { restored_name(self.request) };
            let replicas = self.replicas(record)?;
            let all_groups = plan::whole_game(self.source, record, name)?;
            let node_of = |rank: usize| {
                let number = first_number + rank;
                let mut voters = candidates.of_new_group(number, replicas as usize).into_iter().map(NodeId);
                voters.find(|voter| nodes.contains(voter)).unwrap_or(nodes[number % nodes.len()])
            };
            for (node, part) in plan::divide(&all_groups, &self.source.catalogs.links, node_of) {
                parts.entry(node).or_default().push(part);
            }
            games.push(ReplayedGame { record, name, replicas, first_number, shards: Vec::new() });
            first_number += plan::initial_groups(&all_groups).len();
        }
        Ok((games, parts))
    }

    /// Lets the nodes replay the games to restore.
    async fn replay(&self, workers: &mut Workers) -> Result<Vec<ReplayedGame<'a>>, RestoreError> {
        let (mut games, parts) = self.plan(&workers.nodes())?;
        workers.retain(|node| parts.contains_key(&node));
        let groups = parts.values().flatten().map(|part| plan::initial_groups(part).len());
        self.progress.begin(Phase::Replaying, groups.sum());
        let point = &self.source.point;
        let replay = |node| {
            let games = parts[&node].clone();
            Step::Replay(ReplayPart {
                hlc: point.time.0,
                first_piece: point.pieces.start,
                end_piece: point.pieces.end,
                games,
            })
        };
        let mut results = workers.run(replay, self.progress).await?;

        // A transaction's locks and its decision can be in different parts.
        for step in [Step::Decide, Step::Resolve] {
            let transactions = results.into_iter().flat_map(|result| result.transactions).collect();
            let step = step(OpenTransactions { transactions });
            results = workers.run(|_| step.clone(), self.progress).await?;
        }

        let replayed: Vec<_> = results.into_iter().flat_map(|result| result.games).collect();
        for game in &mut games {
            let parts = replayed.iter().filter(|part| part.game == game.record.id);
            game.shards = parts.clone().flat_map(|part| part.shards.clone()).collect();
            game.shards.sort_by_key(|shard| shard.id);
            let range = |shard: &ReplayedShard| (shard.range.unwrap_or_default().into(), ShardId(shard.id));
            check_ring(game.shards.iter().map(range).collect())?;
            self.check_clock(game)?;
            check_size(&format!("the definitions of game {:?}", game.name), &self.stage_command(game)?.0)?;
            self.progress.lock().games.push(RestoredGame {
                name: game.name.to_owned(),
                shards: game.shards.len() as u32,
                replicas: game.replicas,
                events: game.shards.iter().map(|shard| shard.events).sum(),
                erasures: parts.map(|part| part.erasures).sum(),
            });
        }
        Ok(games)
    }

    /// Selects the objects that are restored with the games. For a single game with a source, this node replays the
    /// system game, which has the checkpoints.
    async fn read_dependents(&self, games: &[ReplayedGame<'_>]) -> Result<Dependents, RestoreError> {
        let Self { node, source, progress, .. } = *self;
        let catalog = &source.catalogs.at;
        let has_source = catalog.pipes().any(|pipe| pipe.game == self.request.game && pipe.is(PipeKind::Source));
        let Some(system_game) = catalog.game(SYSTEM_GAME).filter(|_| has_source) else {
            return Ok(self.dependents(games, &[]));
        };
        let all_groups = [plan::whole_game(source, system_game, SYSTEM_GAME)?];
        let dir = self.scratch.reserve(node).await;
        let read = async {
            let replays =
                shards::replay(node, (&source.repository, &source.point), &dir.path, &all_groups, progress).await?;
            let views = blocking(move || {
                let mut views = Vec::new();
                for mut replay in replays {
                    replay.finish()?;
                    views.extend(replay.views()?.into_iter().map(|(_, view)| view));
                }
                Ok(views)
            });
            Ok(self.dependents(games, &views.await?))
        };
        let dependents = read.await;
        self.scratch.release(node, dir).await;
        dependents
    }

    /// Fails if restored timestamps are in this cluster's future. New writes would get those timestamps too.
    fn check_clock(&self, game: &ReplayedGame<'_>) -> Result<(), RestoreError> {
        let newest_ms = game.shards.iter().map(|shard| Hlc(shard.hlc).millis()).max().unwrap_or(0);
        let ahead_ms = newest_ms.saturating_sub(self.node.clock().cluster_time_ms());
        if ahead_ms > self.node.config().clock.offset_max_ms {
            return refused(format!(
                "game {:?} has timestamps {ahead_ms} ms ahead of this cluster's time; correct the clocks, run \
                 `galoo cluster confirm-clock` if they are right, or restore an earlier time",
                game.record.name
            ));
        }
        Ok(())
    }

    fn dependents(&self, games: &[ReplayedGame<'_>], system_game: &[View]) -> Dependents {
        let catalogs = &self.source.catalogs;
        let target = self.node.meta();
        let mut dependents = match games.first().filter(|_| !self.request.game.is_empty()) {
            None => {
                // The random counter separates two restores in the same millisecond, in different clusters.
                let now =
                    Hlc(Hlc::from_millis(self.node.clock().cluster_time_ms()).0 | u64::from(rand::random::<u16>()));
                Dependents::of_cluster(catalogs, &target, self.later, now)
            }
            Some(game) => {
                let ends = game.shards.as_slice();
                let is_same_cluster = self.source.cluster_id() == self.node.identity().cluster_id;
                // Without the drop, the archive may also lack the last revocations.
                let is_current = match self.is_part_of_cluster {
                    true => catalogs.knows_end_of(&game.record.name),
                    false => is_same_cluster && catalogs.was_dropped(&game.record.name),
                };
                Dependents::of_game(catalogs, &target, is_current, (&game.record.name, game.name), ends, system_game)
            }
        };
        dependents.check_owners(&catalogs.at, &target);
        for pipe in &dependents.publish.pipes {
            dependents.notes.push(format!("{} {:?} of game {:?} is paused", pipe.kind().noun(), pipe.name, pipe.game));
        }
        for table in games.iter().flat_map(|game| &game.record.published_tables) {
            let location = table.location.split('?').next().unwrap_or_default();
            dependents.notes.push(format!("the Iceberg table {location} is not continued; publish to a new location"));
        }
        dependents
    }

    fn stage_command(&self, game: &ReplayedGame<'_>) -> Result<(StageGame, NewIds), RestoreError> {
        let earlier_name = game.record.restored.as_ref().map(|earlier| earlier.original_name.clone());
        let is_renamed = game.name != game.record.name;
        let is_v5 = self.node.local().cluster_version() >= galoo_proto::ClusterVersion::V5;
        let restored = Restored {
            cluster_id: self.source.cluster_id().to_owned(),
            game: game.record.id,
            hlc: self.source.point.time.0,
            staging_node: self.node.identity().node().0,
            retention_paused: true,
            root_game: game.record.root_game(),
            hashed_name: if is_v5 { game.record.hashed_name().to_owned() } else { String::new() },
            original_name: if is_renamed { game.record.name.clone() } else { earlier_name.unwrap_or_default() },
            // The range lies above all game ids, and within the integers that JavaScript represents exactly.
            event_id_prefix: rand::random_range(1 << 32..1 << 53),
        };
        let original = Original { catalog: &self.source.catalogs.at, game: game.record, shards: &game.shards };
        let grows = self.request.replicas == 0 && is_v5;
        let wanted_replicas = if grows { game.record.replicas.max(game.record.wanted_replicas) } else { 0 };
        Ok(identities::stage(original, self.node.meta().next_ids(), (game.replicas, wanted_replicas), restored)?)
    }

    /// Stages a game and lets the nodes start its groups. Returns its new id.
    async fn install(&self, game: &ReplayedGame<'_>, workers: &mut Workers) -> Result<GameId, RestoreError> {
        for _ in 0..STAGE_ATTEMPTS_MAX {
            let (stage, ids) = self.stage_command(game)?;
            let name = stage.game.as_ref().map(|game| game.name.clone()).unwrap_or_default();
            if !self.node.staging().stage_game(stage).await? {
                continue;
            }
            self.node.staging().stage_tables(&name, &self.source.catalogs.at, GameId(game.record.id)).await?;
            let documents: Vec<_> = self.source.catalogs.at.documents(GameId(game.record.id)).cloned().collect();
            self.node.staging().stage_documents(ids.game, documents).await?;
            let install = InstallPart {
                game: game.record.id,
                new_game: ids.game.0,
                shards: ids.shards.into_iter().collect(),
                rollups: ids.rollups.into_iter().collect(),
            };
            workers.run(|_| Step::Install(install.clone()), self.progress).await?;
            return Ok(ids.game);
        }
        refused("games, shards or rollups are being created too often; retry".to_owned())
    }

    async fn replicate(&self, games: &[(&ReplayedGame<'_>, GameId)]) -> Result<(), RestoreError> {
        self.progress.begin(Phase::Replicating, 0);
        let mut most_done = 0;
        let mut advanced = Instant::now();
        loop {
            self.progress.check()?;
            let mut done = 0;
            let mut all = 0;
            for (game, id) in games {
                let counts = self.node.staging().replicate_staged(*id, game.first_number).await?;
                (done, all) = (done + counts.0 as u64, all + counts.1 as u64);
            }
            {
                let mut status = self.progress.lock();
                (status.groups_done, status.groups_total) = (done, all);
            }
            if done == all {
                return Ok(());
            } else if done > most_done {
                (most_done, advanced) = (done, Instant::now());
            } else if advanced.elapsed() > UNREACHABLE_MAX
                && let Some(node) = self.lost_node(games)
            {
                return Err(RestoreError::Part { node, failure: Status::unavailable("it is unreachable") });
            } else if advanced.elapsed() > REPLICATION_STALL_MAX {
                return refused(format!(
                    "only {done} of {all} groups were replicated; check the nodes and their disks"
                ));
            }
            tokio::time::sleep(REPLICATION_POLL).await;
        }
    }

    /// Returns an unreachable node that is the only voter of a staged group.
    fn lost_node(&self, games: &[(&ReplayedGame<'_>, GameId)]) -> Option<NodeId> {
        let meta = self.node.meta();
        let unreachable = self.node.clock().unreachable_nodes();
        let staged = meta.shards().filter(|shard| games.iter().any(|(_, id)| id.0 == shard.game));
        let alone = staged.filter(|shard| shard.group == 0 && shard.voters.len() == 1);
        alone.map(|shard| NodeId(shard.voters[0])).find(|voter| unreachable.contains(voter))
    }

    async fn publish(&self, publish: PublishGames) -> Result<(), RestoreError> {
        let replaces_system_game = publish.games.iter().any(|game| game.name == SYSTEM_GAME);
        if !replaces_system_game && !publish.pipes.is_empty() {
            self.node.catalog().ensure_system_game().await?;
        }
        let audit = if replaces_system_game { self.read_audit_log().await? } else { Vec::new() };
        self.progress.check()?;
        self.node.staging().publish_games(publish.clone()).await?;

        if let Err(failure) = self.node.access().copy_audit(&audit).await {
            self.progress
                .note(format!("this cluster's earlier audit entries remain only in the nodes' logs: {failure}"));
        }
        let meta = self.node.meta();
        let pipes =
            publish.pipes.iter().filter(|pipe| meta.pipe(&pipe.game, &pipe.name).is_none()).map(|pipe| &pipe.name);
        let users = publish.users.iter().map(|user| &user.name).filter(|name| meta.user(name).is_none());
        let keys = publish.api_keys.iter().map(|key| &key.id).filter(|id| meta.api_key(id).is_none());
        for name in pipes.chain(users).chain(keys) {
            self.progress.note(format!("{name:?} is not restored, because the cluster has too many such objects"));
        }
        Ok(())
    }

    async fn read_audit_log(&self) -> Result<Vec<AuditEntry>, NodeError> {
        let mut pages = AuditPages::new(self.node.clone());
        let mut entries = VecDeque::new();
        while let Some(page) = pages.next_page().await? {
            entries.extend(page);
            entries.drain(..entries.len().saturating_sub(AUDIT_ENTRIES_MAX));
        }
        Ok(entries.into())
    }
}
