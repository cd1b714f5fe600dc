//! Corrections: deletes the events that a query has chosen, or replaces them with changed copies.
//!
//! [`galoo_storage::deletion::plan`] builds the steps, each of which is atomic. The shards take the events that have
//! not moved concurrently. Moved events follow in one transaction after another, because a transaction reaches many
//! shards, and each of its deletions would make the plans of the others outdated.
//!
//! Cluster version 4 has no such transaction. There, a moved event takes two commands, and is hidden between them.

use std::{
    collections::{BTreeSet, HashSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream};
use galoo_proto::{
    ClusterVersion, GameId, ShardId, Token,
    command::{DeleteEvents, command::Body, outcome, rejection::Reason},
    limits::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX},
    pipes::PipeKind,
    validate::event_bytes,
};
use galoo_storage::{
    alias::plan::{AliasWrite, CORRECTED_ALIASES_MAX},
    deletion::plan::{self, EventChange, EventStatus, view_of},
    rollup::{definition::versions::RollupVersions, maintain::rebuild},
    view::View,
};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::append::{all_kinds, check_events};
use crate::{
    ErrorKind, NodeError, Writes, blocking,
    cluster::replication::DriverError,
    dispatcher::retry::Retry,
    error::unexpected,
    features::alias::writes::{Backlog, MOVE_TIME_MAX},
};

/// Maximum events that one command deletes. Its bitmap takes at most ten bytes for each, and usually two or fewer.
const DELETED_EVENTS_MAX: usize = 200_000;
/// Maximum shards that one correction changes concurrently.
const CONCURRENT_SHARDS_MAX: usize = 32;
/// How long a correction waits for the rebuilds of rollups to start. The rebuilder starts the remaining ones.
const REBUILD_WAIT_MAX: Duration = Duration::from_secs(10);

/// The result of [`Writes::correct_events`].
#[derive(Debug)]
pub struct Corrected {
    /// The number of changes that were applied. Without a failure, the other events were deleted, erased or expired.
    pub changed: usize,
    /// The first failure. If it is retryable, further changes may have been applied.
    pub failure: Option<NodeError>,
}

/// One correction, which the tasks of its shards share.
struct Correction<'c> {
    writes: &'c Arc<Writes>,
    game: &'c str,
    id: GameId,
    chosen: Chosen,
    changed: AtomicUsize,
}

/// How the events of a correction were chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chosen {
    /// By a query, which does not find a moved event once its copy is deleted.
    ByQuery,
    /// By their originals, so a repeat completes an interrupted correction.
    AsSent,
}

/// Changes that take one step, unless their shard splits or their aliases share a player.
struct Batch {
    changes: Vec<EventChange>,
    /// Whether an attempt with an unknown outcome may have applied changes that are still in the batch.
    is_in_doubt: bool,
    /// Whether the first of the two commands of cluster version 4 has been applied.
    are_copies_deleted: bool,
}

impl Batch {
    /// Takes the next batch from the end of `changes`. It has at most `tokens_max` runs of equal tokens.
    fn take(changes: &mut Vec<EventChange>, tokens_max: usize) -> Self {
        let mut batch: Vec<EventChange> = Vec::new();
        let mut bytes = 0;
        let mut tokens = 0;
        while let Some(change) = changes.last() {
            let events_max = if change.replacement.is_some() { BATCH_EVENTS_MAX } else { DELETED_EVENTS_MAX };
            tokens += usize::from(batch.last().is_none_or(|last| last.position().0 != change.position().0));
            if batch.len() >= events_max || bytes >= BATCH_BYTES_MAX / 2 || tokens > tokens_max {
                break;
            }
            bytes += change.replacement.as_deref().map_or(0, event_bytes);
            batch.extend(changes.pop());
        }
        Self { changes: batch, is_in_doubt: false, are_copies_deleted: false }
    }

    fn tokens(&self) -> Vec<Token> {
        let tokens: BTreeSet<Token> = self.changes.iter().map(|change| change.position().0).collect();
        tokens.into_iter().collect()
    }

    /// Removes the changes whose events are gone, and returns how many of them an attempt in doubt has applied. Blocks.
    ///
    /// # Errors
    /// Another correction has replaced some of the events.
    fn drop_gone(&mut self, views: &[View]) -> Result<usize, NodeError> {
        let mut gone = HashSet::new();
        let mut applied = 0;
        for view in views {
            let own = owned_by(view, &self.changes);
            let statuses = view.statuses(&own)?;
            let replaced = own.iter().zip(&statuses).filter_map(|(change, status)| match status {
                EventStatus::Replaced(by) => Some((*change, *by)),
                EventStatus::Stored | EventStatus::Gone => None,
            });

            // A step is atomic, so one replacement tells whether it was ours.
            let replaced: Vec<_> = replaced.collect();
            if let Some((change, by)) = replaced.first() {
                if !self.is_in_doubt || change.replacement.is_none() {
                    return Err(NodeError::EventsReplaced(replaced.len()));
                }
                if !view.has_replacement(change, *by)? {
                    return Err(NodeError::OutcomeUnknown { shard: view.shard() });
                }
            }
            for (change, status) in own.iter().zip(statuses).filter(|(_, status)| *status != EventStatus::Stored) {
                applied +=
                    usize::from(self.is_in_doubt && (status != EventStatus::Gone || change.replacement.is_none()));
                gone.insert(change.position());
            }
        }
        self.changes.retain(|change| !gone.contains(&change.position()));
        Ok(applied)
    }
}

/// Returns the changes that belong to the shard of `view`.
fn owned_by<'c>(view: &View, changes: &'c [EventChange]) -> Vec<&'c EventChange> {
    changes.iter().filter(|change| view.range().contains(change.position().0)).collect()
}

fn changing(shard: ShardId) -> NodeError {
    NodeError::Unavailable {
        shard,
        reason: DriverError::NotReady("a split, an erasure, a deletion, an alias or retention has changed it"),
    }
}

impl Correction<'_> {
    async fn apply(&self, changes: Vec<EventChange>) -> Result<(), NodeError> {
        let changes = self.check(changes).await?;
        let routed = self.writes.dispatcher.game(self.game).await?;
        let mut by_shard: Vec<Vec<EventChange>> = routed.shards.iter().map(|_| Vec::new()).collect();
        for change in changes {
            by_shard[routed.shards.position(change.position().0)].push(change);
        }

        // One shard's failure does not cancel the others, so that the count of applied changes is exact for them.
        let shards: Vec<_> = by_shard.into_iter().map(|changes| self.apply_shard(changes)).collect();
        let mut results: Vec<_> = stream::iter(shards).buffer_unordered(CONCURRENT_SHARDS_MAX).collect().await;
        results.sort_by_key(|result| !result.as_ref().is_err_and(NodeError::is_retryable));
        let mut moved = results.into_iter().collect::<Result<Vec<_>, _>>()?.concat();

        moved.sort_unstable_by_key(|change| std::cmp::Reverse(change.position()));
        while !moved.is_empty() {
            self.check_moved()?;
            let aliases_max = if self.has_transactions() { CORRECTED_ALIASES_MAX } else { 1 };
            self.apply_batch(Batch::take(&mut moved, aliases_max), None).await?;
        }
        Ok(())
    }

    /// Makes `changes` name the originals of moved events, and fails for what would stop their correction halfway.
    async fn check(&self, mut changes: Vec<EventChange>) -> Result<Vec<EventChange>, NodeError> {
        let views = self.writes.reads.resolved_game_views(self.game).await?;
        let check = move || -> galoo_storage::Result<_> {
            plan::name_originals(&views, &mut changes)?;
            let mut has_moved = false;
            let mut replaced = 0;
            for view in &views {
                let own = owned_by(view, &changes);
                has_moved |= view.are_moved(&own)?.contains(&true);
                if view.state().has_tie_keys {
                    replaced +=
                        view.statuses(&own)?.iter().filter(|status| matches!(status, EventStatus::Replaced(_))).count();
                }
            }
            Ok((changes, has_moved, replaced))
        };
        let (changes, has_moved, replaced) = blocking(check).await??;
        if has_moved {
            self.check_moved()?;
        }
        if replaced > 0 { Err(NodeError::EventsReplaced(replaced)) } else { Ok(changes) }
    }

    /// Returns whether every node can change both forms of a moved event atomically.
    fn has_transactions(&self) -> bool {
        self.writes.local.cluster_version() >= ClusterVersion::V5
    }

    /// Fails if an interruption could leave moved events hidden for good.
    fn check_moved(&self) -> Result<(), NodeError> {
        match self.chosen {
            Chosen::AsSent => Ok(()),
            Chosen::ByQuery => {
                self.writes.local.require_version(ClusterVersion::V5, "changing events that an alias has moved")
            }
        }
    }

    /// Applies the changes of one shard, oldest event first, so that a player's replacements keep their order. Returns
    /// those whose events have moved.
    async fn apply_shard(&self, mut changes: Vec<EventChange>) -> Result<Vec<EventChange>, NodeError> {
        let mut moved = Vec::new();
        changes.sort_unstable_by_key(|change| std::cmp::Reverse(change.position().1));
        while !changes.is_empty() {
            self.apply_batch(Batch::take(&mut changes, usize::MAX), Some(&mut moved)).await?;
        }
        Ok(moved)
    }

    /// Applies a batch with commands, and leaves its moved events in `moved`. Without that, it takes transactions.
    async fn apply_batch(&self, mut batch: Batch, mut moved: Option<&mut Vec<EventChange>>) -> Result<(), NodeError> {
        let mut retry = Retry::start();
        while !batch.changes.is_empty() {
            let views = match self.views(&batch.tokens()).await {
                Ok(views) => views,
                Err(error) => {
                    retry.pause_after(error).await?;
                    continue;
                }
            };

            let checked = blocking(move || (batch.drop_gone(&views), batch, views)).await?;
            let (applied, views);
            (applied, batch, views) = checked;
            let stepped = match (applied, moved.as_deref_mut()) {
                // No later view can tell more about the attempt in doubt.
                (Err(error @ NodeError::OutcomeUnknown { .. }), _) => return Err(error),
                (Err(error), _) => Err(error),
                (Ok(applied), moved) => {
                    self.changed.fetch_add(applied, Ordering::Relaxed);
                    match moved {
                        Some(moved) => self.propose_next(&mut batch, views, moved).await,
                        None => self.transact_next(&mut batch, views).await,
                    }
                }
            };
            match stepped {
                Ok(()) => retry = Retry::start(),
                Err(error) => {
                    batch.is_in_doubt |= error.kind() == ErrorKind::OutcomeUnknown;
                    retry.pause_after(error).await?;
                }
            }
        }
        Ok(())
    }

    /// Opens the shards of `tokens`, with all committed transactions of those players.
    async fn views(&self, tokens: &[Token]) -> Result<Vec<View>, NodeError> {
        let views = self.writes.reads.resolved_views(self.game, tokens).await?;
        if views.iter().any(|view| view.state().game != self.id.0) {
            return Err(NodeError::InvalidState(format!("game {:?} was replaced after the query", self.game)));
        }
        Ok(views)
    }

    /// Applies the changes in the shard of the batch's first one, except those of moved events, which go to `moved`.
    async fn propose_next(
        &self,
        batch: &mut Batch,
        views: Vec<View>,
        moved: &mut Vec<EventChange>,
    ) -> Result<(), NodeError> {
        let Some(first) = batch.changes.first() else { return Ok(()) };
        let view = view_of(&views, first.position().0).clone();
        let (shard, range) = (view.shard(), view.range());
        let own: Vec<_> = owned_by(&view, &batch.changes).into_iter().cloned().collect();
        let plan = move || -> galoo_storage::Result<_> {
            let are_moved = view.are_moved(&own.iter().collect::<Vec<_>>())?;
            let (moved, unmoved): (Vec<_>, Vec<_>) = own.iter().zip(are_moved).partition(|(_, is_moved)| *is_moved);
            let unmoved: Vec<_> = unmoved.into_iter().map(|(change, _)| change).collect();
            let moved: Vec<_> = moved.into_iter().map(|(change, _)| change.clone()).collect();
            Ok((view.deletion_of(&unmoved)?, unmoved.len(), moved))
        };
        let (command, count, left) = blocking(plan).await??;

        if count > 0 {
            self.propose(shard, command).await?;
        }
        self.changed.fetch_add(count, Ordering::Relaxed);
        batch.changes.retain(|change| !range.contains(change.position().0));
        moved.extend(left);
        Ok(())
    }

    async fn propose(&self, shard: ShardId, mut command: DeleteEvents) -> Result<(), NodeError> {
        command.properties = all_kinds(check_events(&command.replacements)?.iter().flatten())?;
        let outcome = self.writes.dispatcher.propose(shard, Body::DeleteEvents(command)).await?;
        match &outcome.result {
            Some(outcome::Result::Done(_)) => Ok(()),
            Some(outcome::Result::Rejected(rejection))
                if matches!(rejection.reason(), Reason::Reroute | Reason::PreconditionFailed) =>
            {
                Err(changing(shard))
            }
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Applies one write of a transaction as a command.
    async fn propose_write(&self, write: AliasWrite) -> Result<(), NodeError> {
        let (shard, range) = self.writes.dispatcher.game(self.game).await?.shards.find(Token::of(&write.0.player_id));
        self.propose(shard, plan::command_of(write, range)).await
    }

    /// Applies the changes of the batch's moved events, as far as their aliases have distinct players.
    async fn transact_next(&self, batch: &mut Batch, views: Vec<View>) -> Result<(), NodeError> {
        let (tokens, of_aliases) = (batch.tokens(), views.clone());
        let Some(shard) = views.first().map(View::shard) else { return Ok(()) };
        let choose = move || -> galoo_storage::Result<_> {
            let mut ids = HashSet::new();
            let mut chosen = Vec::new();
            let mut players = Vec::new();
            for token in tokens {
                let (alias, player) = view_of(&of_aliases, token).alias_at(token)?.unwrap_or_default();
                if ids.insert(alias) && (player.is_empty() || ids.insert(player.clone())) {
                    chosen.push(token);
                    players.extend((!player.is_empty()).then(|| Token::of(&player)));
                }
            }
            Ok((chosen, players))
        };
        let (chosen, players) = blocking(choose).await??;

        let targets = if players.is_empty() { Vec::new() } else { self.views(&players).await? };
        let is_chosen = |change: &EventChange| chosen.binary_search(&change.position().0).is_ok();
        let changes: Vec<_> = batch.changes.iter().filter(|change| is_chosen(change)).cloned().collect();
        let count = changes.len();
        let mut writes =
            blocking(move || plan::transaction(&views, &targets, &changes.iter().collect::<Vec<_>>())).await??;

        let replaced = writes.iter().filter(|(write, _)| !write.events.is_empty());
        let mut backlog: Vec<_> = replaced.map(|(write, _)| Backlog::new(write.player_id.clone())).collect();
        if !writes.is_empty() {
            if self.has_transactions() {
                self.writes.transact_aliases(self.game, writes).await?.map_err(|_| changing(shard))?;
            } else if writes.len() > 1 && !batch.are_copies_deleted {
                // The copies may be in the shard of the originals, whose command then needs a new plan.
                self.propose_write(writes.swap_remove(1)).await?;
                batch.are_copies_deleted = true;
                return Ok(());
            } else {
                self.propose_write(writes.swap_remove(0)).await?;
            }
            self.changed.fetch_add(count, Ordering::Relaxed);
        }
        batch.changes.retain(|change| !is_chosen(change));

        // The replacements are stored, so a failure from here on only leaves them to the mover.
        if let Ok(Err(failure)) = timeout(MOVE_TIME_MAX, self.writes.move_events(self.game, &mut backlog)).await {
            debug!(game = self.game, %failure, "moving updated events failed; retrying in the background");
        }
        Ok(())
    }
}

impl Writes {
    /// Returns the id of a game whose events are about to be chosen for a correction.
    pub async fn begin_correction(&self, game: &str) -> Result<GameId, NodeError> {
        Ok(GameId(self.dispatcher.game(game).await?.record.id))
    }

    /// Describes what a correction cannot change. `earliest_ms` is the earliest time of its events.
    pub async fn correction_receipt(&self, game: &str, earliest_ms: i64) -> Result<Vec<String>, NodeError> {
        let views = self.reads.game_views(game).await?;
        let has_debits = self.local.cluster_version() >= ClusterVersion::V5;
        let rollups = blocking(move || -> galoo_storage::Result<Vec<String>> {
            let uncorrected = |RollupVersions { newest, .. }: RollupVersions| {
                let from_ms = rebuild::correctable_from(&views, &newest).filter(|from_ms| earliest_ms < *from_ms)?;
                // Before version 5, a split leaves the cells in another shard than the events, without debits.
                let is_split =
                    !has_debits && !newest.groups_by_player() && views.iter().any(|view| view.state().split.is_some());
                if !is_split && newest.subtracts() {
                    return None;
                }
                let scope = if is_split { "" } else { ", except for their counts, sums, averages and quantiles" };
                Some(format!(
                    "rollup {:?} is not corrected in its buckets before {from_ms} (Unix ms), which have lost events \
                     to retention{scope}",
                    newest.name
                ))
            };
            Ok(RollupVersions::all(&views)?.into_iter().filter_map(uncorrected).collect())
        });
        let mut receipt = rollups.await??;

        let meta = self.local.meta();
        let sinks = meta.pipes().filter(|pipe| pipe.game == game && pipe.is(PipeKind::Sink));
        receipt.extend(
            sinks.map(|sink| format!("sink {:?} does not retract the events that it has delivered", sink.name)),
        );
        if meta.cluster_version() < galoo_proto::ClusterVersion::V5 {
            for table in meta.game(game).into_iter().flat_map(|record| &record.published_tables) {
                let location = &table.location;
                receipt.push(format!("Iceberg table {location:?} keeps its events until `galoo cluster upgrade`"));
            }
        }
        Ok(receipt)
    }

    /// Applies changes to distinct events of the game with the `id` from [`Self::begin_correction`], and starts the
    /// rebuilds that its rollups need. The changes must all be deletions, or all be replacements.
    pub async fn correct_events(self: &Arc<Self>, game: &str, id: GameId, changes: Vec<EventChange>) -> Corrected {
        self.correct(game, id, changes, Chosen::ByQuery).await
    }

    pub(crate) async fn correct(
        self: &Arc<Self>,
        game: &str,
        id: GameId,
        changes: Vec<EventChange>,
        chosen: Chosen,
    ) -> Corrected {
        let correction = Correction { writes: self, game, id, chosen, changed: AtomicUsize::new(0) };
        let failure = Box::pin(correction.apply(changes)).await.err();
        if let Ok(Err(failure)) = timeout(REBUILD_WAIT_MAX, self.rebuild_missed_rollups(game, None)).await {
            warn!(game, %failure, "rollup rebuild after a deletion failed; retrying");
        }
        Corrected { changed: correction.changed.into_inner(), failure }
    }
}
