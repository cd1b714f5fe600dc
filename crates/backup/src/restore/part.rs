//! A node's part in a restore: it downloads, replays and installs some Raft groups, in the steps that the restoring node
//! requests ([`super::workers`]). The restoring node runs its own part in the same way.
//!
//! The part ends with its requests, after a failure, or when the restoring node stays unreachable. It then removes its
//! scratch data. The restoring node discards the groups that were installed.

use std::{collections::BTreeSet, path::Path, pin::pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt};
use galoo_node::{Node, NodeError};
use galoo_proto::{
    GameId, Hlc, NodeId, ShardId, Token,
    backup_peer::{
        GamePart, InstallPart, OpenPart, OpenTransaction, PartRequest, PartResponse, ReplayPart, ReplayedPart,
        ReplayedShard, part_request::Step,
    },
};
use galoo_storage::{
    shard::{NewIds, Replay},
    view::View,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Progress, RestoreError, Scratch, blocking, erasures, shards};
use crate::{
    format::Manifest,
    peers::HEARTBEAT_INTERVAL,
    repository::{Repository, RestorePoint},
};

/// A part ends once the restoring node has been unreachable for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

type Responses = mpsc::Sender<Result<PartResponse, Status>>;

/// Starts a part for the node `owner`, and returns its responses.
pub(crate) fn serve(
    node: &Arc<Node>,
    scratch: &Arc<Scratch>,
    owner: NodeId,
    stopping: watch::Receiver<bool>,
    requests: impl Stream<Item = PartRequest> + Send + 'static,
) -> ReceiverStream<Result<PartResponse, Status>> {
    let node = node.clone();
    let scratch = scratch.clone();
    let (responses, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let dir = scratch.reserve(&node).await;
        let progress = Progress::new(false, stopping);
        let (steps, next_steps) = mpsc::channel(1);
        let part = Part { node: &node, dir: &dir.path, progress: &progress, backup: None, games: Vec::new() };
        let supervise = async {
            tokio::select! {
                () = forward(requests, steps) => {}
                () = send_heartbeats(&node, owner, &progress, &responses) => {}
            }
            // The step is not dropped, because its blocking work must end before the directory is removed.
            progress.cancel();
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = part.run(next_steps, &responses) => ended,
            never = supervise => never,
        };
        scratch.release(&node, dir).await;
        if let Err(failure) = ended {
            let _ = responses.send(Err(failure.into())).await;
        }
    });
    ReceiverStream::new(receiver)
}

async fn forward(requests: impl Stream<Item = PartRequest>, steps: mpsc::Sender<Step>) {
    let mut requests = pin!(requests);
    while let Some(PartRequest { step: Some(step) }) = requests.next().await
        && steps.send(step).await.is_ok()
    {}
}

/// Returns when the restoring node is gone.
async fn send_heartbeats(node: &Node, owner: NodeId, progress: &Progress, responses: &Responses) {
    let mut reached = Instant::now();
    while reached.elapsed() < ABANDONED_AFTER && !responses.is_closed() {
        sleep(HEARTBEAT_INTERVAL).await;
        if owner == node.identity().node() || node.clock().is_reachable(owner) {
            reached = Instant::now();
        }
        // The restoring node reads nothing between the steps.
        if let Ok(permit) = responses.try_reserve() {
            permit.send(Ok(with_progress(progress, PartResponse::default())));
        }
    }
}

/// Moves the progress since the previous response into `response`.
fn with_progress(progress: &Progress, response: PartResponse) -> PartResponse {
    let mut status = progress.lock();
    let bytes_read = std::mem::take(&mut status.bytes_read);
    PartResponse { bytes_read, groups_done: std::mem::take(&mut status.groups_done), ..response }
}

fn out_of_order() -> RestoreError {
    NodeError::Internal("the steps of a restore are out of order".to_owned()).into()
}

fn game_id(game: &GamePart) -> u64 {
    game.record.as_ref().map_or(0, |record| record.id)
}

struct Part<'a> {
    node: &'a Arc<Node>,
    dir: &'a Path,
    progress: &'a Progress,
    backup: Option<(Repository, Manifest)>,
    games: Vec<(GamePart, Replay)>,
}

impl Part<'_> {
    async fn run(mut self, mut steps: mpsc::Receiver<Step>, responses: &Responses) -> Result<(), RestoreError> {
        while let Some(step) = steps.recv().await {
            let mut result = PartResponse { is_done: true, ..PartResponse::default() };
            match step {
                Step::Open(open) => self.open(open).await?,
                Step::Replay(replay) => result.transactions = self.replay(replay).await?,
                Step::Decide(open) => result.transactions = self.decide(open.transactions).await?,
                Step::Resolve(decided) => result.games = self.resolve(decided.transactions).await?,
                Step::Install(install) => self.install(install).await?,
            }
            let _ = responses.send(Ok(with_progress(self.progress, result))).await;
        }
        Ok(())
    }

    async fn open(&mut self, open: OpenPart) -> Result<(), RestoreError> {
        let repository = Repository::open(&open.location, &self.node.config().encryption).await?;
        if repository.marker().id != open.repository {
            return Err(RestoreError::Refused(format!("it has another repository at {}", open.location)));
        }
        let manifest = repository.manifest(open.backup).await?;
        self.backup = Some((repository, manifest));
        Ok(())
    }

    async fn replay(&mut self, replay: ReplayPart) -> Result<Vec<OpenTransaction>, RestoreError> {
        let (repository, manifest) = self.backup.as_ref().ok_or_else(out_of_order)?;
        let pieces = replay.first_piece..replay.end_piece;
        let point = RestorePoint { manifest: manifest.clone(), time: Hlc(replay.hlc), pieces };
        let replays = shards::replay(self.node, (repository, &point), self.dir, &replay.games, self.progress).await?;
        self.games = replay.games.into_iter().zip(replays).collect();
        self.for_each_game(|game, replay| {
            let open = replay.end_logs()?.into_iter();
            let game = game_id(game);
            Ok(open.map(|(home, abort)| OpenTransaction { game, home: home.0, resolve: Some(abort) }).collect())
        })
        .await
    }

    async fn decide(&mut self, open: Vec<OpenTransaction>) -> Result<Vec<OpenTransaction>, RestoreError> {
        self.for_each_game(move |game, replay| {
            let mut decided = Vec::new();
            for transaction in open.iter().filter(|transaction| transaction.game == game_id(game)) {
                let abort = transaction.resolve.as_ref().ok_or_else(out_of_order)?;
                if let Some(decision) = replay.decide(Token(transaction.home), abort)? {
                    decided.push(OpenTransaction { resolve: Some(decision), ..*transaction });
                }
            }
            Ok(decided)
        })
        .await
    }

    async fn resolve(&mut self, decided: Vec<OpenTransaction>) -> Result<Vec<ReplayedPart>, RestoreError> {
        // The restoring node has read the journal earlier, and has checked that it may be used.
        let (repository, _) = self.backup.as_ref().ok_or_else(out_of_order)?;
        let journal = erasures::journal(self.node, repository, true).await?;
        let version = self.node.local().cluster_version();
        let node = self.node.identity().node();
        self.for_each_game(move |game, replay| {
            let own = decided.iter().filter(|transaction| transaction.game == game_id(game));
            replay.resolve(own.filter_map(|transaction| transaction.resolve.clone()).collect())?;
            let erasures = erasures::repeat(game, &journal, version, replay)? as u64;
            let views = replay.views()?;
            let shards = views.iter().map(|(group, view)| describe(node, *group, view)).collect::<Result<_, _>>()?;
            Ok(vec![ReplayedPart { game: game_id(game), erasures, shards }])
        })
        .await
    }

    /// Runs blocking work on each game, and concatenates the results.
    async fn for_each_game<T: Send + 'static>(
        &mut self,
        work: impl Fn(&GamePart, &mut Replay) -> Result<Vec<T>, RestoreError> + Send + 'static,
    ) -> Result<Vec<T>, RestoreError> {
        let mut games = std::mem::take(&mut self.games);
        let results;
        (self.games, results) = blocking(move || {
            let results: Result<Vec<_>, _> = games.iter_mut().map(|(game, replay)| work(game, replay)).collect();
            Ok((games, results?))
        })
        .await?;
        Ok(results.into_iter().flatten().collect())
    }

    async fn install(&mut self, install: InstallPart) -> Result<(), RestoreError> {
        let Some(index) = self.games.iter().position(|(game, _)| game_id(game) == install.game) else { return Ok(()) };
        let replay = Arc::new(self.games.swap_remove(index).1);
        let ids = Arc::new(NewIds {
            game: GameId(install.new_game),
            shards: install.shards.into_iter().collect(),
            rollups: install.rollups.into_iter().collect(),
        });
        self.node.catalog().refresh_meta().await?;
        for group in replay.views()?.into_iter().map(|(group, _)| group).collect::<BTreeSet<_>>() {
            self.progress.check()?;
            let replay = replay.clone();
            let new_ids = ids.clone();
            let export = blocking(move || Ok(replay.export(group, &new_ids)?)).await?;
            self.node.staging().install_group(ids.game, ShardId(ids.shard(group.0)?), export).await?;
            self.progress.finish_group();
            metrics::counter!("galoo_restore_groups_installed_total").increment(1);
        }
        Ok(())
    }
}

fn describe(node: NodeId, group: ShardId, view: &View) -> galoo_storage::Result<ReplayedShard> {
    let declared = view.declared()?.revision.max(view.leaderboards_revision()?);
    Ok(ReplayedShard {
        id: view.shard().0,
        group: group.0,
        range: Some(view.range().into()),
        node: node.0,
        events: view.state().events,
        last_seq: view.state().last_seq,
        last_change_seq: view.change_log().last_seq,
        hlc: view.hlc().0,
        rollups: view.rollups()?.iter().flat_map(|rollup| [rollup.id, rollup.replaces]).collect(),
        revision: view.families()?.values().map(|family| family.revision).fold(declared, u64::max),
        invariants_revision: view.invariants()?.revision,
        indexes_revision: view.index_states()?.revision,
    })
}
