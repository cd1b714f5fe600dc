//! Corrections: deletes the events that a query has chosen, or replaces them with changed copies.
//!
//! Each shard takes its part in commands of limited size, and each command is atomic. A deletion is idempotent. A
//! replacement is not, and it must not bring back an erased player's events. So the node first checks which originals
//! are still visible, and the shard applies the command only if nothing has been hidden since.
//!
//! An event that has [moved](galoo_storage::alias) has two forms. The form that the caller did not name is deleted
//! first, so that a repeated correction still finds an event whose deletion was interrupted.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, future::BoxFuture, stream};
use galoo_proto::{
    GameId, Seq, ShardId, Token, TokenRange,
    command::{DeleteEvents, command::Body, outcome, rejection::Reason},
    limits::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX},
    pipes::PipeKind,
    validate::event_bytes,
    value::Event,
};
use galoo_storage::{
    alias::{Attribution, twins::Position},
    deletion::{TOKENS_MAX, encode_seqs},
    rollup::{definition::versions::RollupVersions, maintain::rebuild},
    view::View,
};
use tokio::time::timeout;
use tracing::warn;

use super::append::{all_kinds, check_events};
use crate::{
    ErrorKind, NodeError, Writes, blocking, cluster::replication::DriverError, dispatcher::retry::Retry,
    error::unexpected,
};

/// Maximum events that one command deletes. Its bitmap takes at most ten bytes for each, and usually two or fewer.
const DELETED_EVENTS_MAX: usize = 200_000;
/// Maximum shards that one correction changes concurrently.
const CONCURRENT_SHARDS_MAX: usize = 32;
/// How long a correction waits for the rebuilds of rollups to start. The rebuilder starts the remaining ones.
const REBUILD_WAIT_MAX: Duration = Duration::from_secs(10);

/// The deletion or replacement of one event.
#[derive(Debug)]
pub struct EventChange {
    /// A token of the event's shard.
    token: Token,
    /// Whether `token` is that of the event's player. Only then may rollups look for the event under it.
    is_of_player: bool,
    seq: Seq,
    /// The event to store instead. It must have the same player.
    pub replacement: Option<Box<Event>>,
}

impl EventChange {
    /// Returns the change of an event of the player with the token `player`. `seq` is its number in her shard.
    pub fn of_player(player: Token, seq: Seq, replacement: Option<Box<Event>>) -> Self {
        Self { token: player, is_of_player: true, seq, replacement }
    }

    /// Returns the deletion of an event whose player is unknown. If the shard of `range` has split meanwhile, only its
    /// first half deletes the event.
    pub(super) fn deletion_in(range: TokenRange, seq: Seq) -> Self {
        Self { token: Token(range.start), is_of_player: false, seq, replacement: None }
    }

    /// Returns a key that identifies the event among the changes of one correction.
    pub fn position(&self) -> Position {
        (self.token, self.seq)
    }
}

/// The result of [`Writes::correct_events`].
#[derive(Debug)]
pub struct Corrected {
    /// The number of changes that were applied or skipped.
    pub done: usize,
    /// The number of replacements that were skipped, because their original was deleted, replaced, moved or erased first.
    pub skipped: usize,
    /// The first failure. Further changes may then have been applied.
    pub failure: Option<NodeError>,
}

/// The events that a correction changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// Those that the caller has named.
    Named,
    /// The other forms of moved events.
    Twins,
    /// The originals of an alias that is being removed.
    Originals,
}

/// One correction, which the tasks of its shards share.
struct Correction<'c> {
    writes: &'c Arc<Writes>,
    game: &'c str,
    id: GameId,
    target: Target,
    done: AtomicUsize,
    skipped: AtomicUsize,
}

fn deletion((token, seq): Position) -> EventChange {
    EventChange::of_player(token, seq, None)
}

/// Removes the changes of the next command from the end of `changes`, and returns them in reverse order.
fn take_batch(changes: &mut Vec<EventChange>) -> Vec<EventChange> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(change) = changes.pop() {
        let events_max = if change.replacement.is_some() { BATCH_EVENTS_MAX } else { DELETED_EVENTS_MAX };
        bytes += change.replacement.as_deref().map_or(0, event_bytes);
        batch.push(change);
        if batch.len() >= events_max || bytes >= BATCH_BYTES_MAX / 2 {
            break;
        }
    }
    batch
}

/// Deletes events whose other form is deleted next. They do not count as changes.
fn delete_twins<'c>(correction: &Correction<'c>, twins: Vec<Position>) -> BoxFuture<'c, Result<(), NodeError>> {
    let (done, skipped) = Default::default();
    let correction = Correction { done, skipped, target: Target::Twins, ..*correction };
    Box::pin(async move { correction.apply(twins.into_iter().map(deletion).collect()).await })
}

impl Correction<'_> {
    /// Applies changes to any shards, and returns the first failure.
    async fn apply(&self, changes: Vec<EventChange>) -> Result<(), NodeError> {
        let routed = self.writes.dispatcher.game(self.game).await?;
        let mut by_shard: Vec<Vec<EventChange>> = routed.shards.iter().map(|_| Vec::new()).collect();
        for change in changes {
            by_shard[routed.shards.position(change.token)].push(change);
        }

        // One shard's failure does not cancel the others, so that the count of applied changes is exact for them.
        let shards: Vec<_> = by_shard.into_iter().map(|changes| self.apply_shard(changes)).collect();
        let results: Vec<_> = stream::iter(shards).buffer_unordered(CONCURRENT_SHARDS_MAX).collect().await;
        results.into_iter().collect()
    }

    /// Deletes the originals of the copies among `changes`.
    async fn delete_originals(&self, changes: &[EventChange]) -> Result<(), NodeError> {
        let mut tokens: Vec<_> = changes.iter().map(|change| change.token).collect();
        tokens.sort_unstable();
        tokens.dedup();
        if tokens.is_empty() {
            return Ok(());
        }
        let views = self.writes.reads.open_views(self.game, Some(&tokens), &Default::default()).await?.views;
        let mut originals = Vec::new();
        for view in views.into_iter().filter(|view| view.state().has_aliases) {
            let own = changes.iter().filter(|change| view.range().contains(change.token));
            let seqs: Vec<_> = own.map(|change| change.seq).collect();
            originals.extend(blocking(move || view.originals_of(&seqs)).await??);
        }
        delete_twins(self, originals).await
    }

    /// Deletes the copies of the originals among `seqs`, and returns the number of those originals.
    async fn delete_copies(&self, view: View, seqs: Vec<Seq>) -> Result<u64, NodeError> {
        let originals = blocking(move || view.originals_among(&seqs)).await??;
        if originals.by_player.is_empty() {
            return Ok(originals.count);
        }
        let tokens: Vec<_> = originals.by_player.keys().map(|player| Token::of(player)).collect();
        let views = self.writes.reads.resolved_views(self.game, &tokens).await?;
        let find = move || -> galoo_storage::Result<Vec<Position>> {
            let mut copies = Vec::new();
            for (player, positions) in &originals.by_player {
                for view in views.iter().filter(|view| view.range().contains(Token::of(player))) {
                    copies.extend(view.copies_of(player, positions)?);
                }
            }
            Ok(copies)
        };
        delete_twins(self, blocking(find).await??).await?;
        Ok(originals.count)
    }

    /// Applies the changes of one shard, oldest event first, so that a player's replacements keep their order.
    async fn apply_shard(&self, mut changes: Vec<EventChange>) -> Result<(), NodeError> {
        changes.sort_unstable_by_key(|change| std::cmp::Reverse(change.seq));
        while !changes.is_empty() {
            let mut batch = take_batch(&mut changes);
            let retry = Retry::start();
            let mut may_be_applied = false;

            // After a split, the batch needs a command for each half.
            while let Some(first) = batch.first() {
                match self.apply_part(first.token, &batch, &mut may_be_applied).await {
                    Ok(range) => batch.retain(|change| !range.contains(change.token)),
                    Err(error) => retry.pause_after(error).await?,
                }
            }
        }
        Ok(())
    }

    /// Applies the changes in `batch` that belong to the shard of `token`, and returns that shard's range.
    async fn apply_part(
        &self,
        token: Token,
        batch: &[EventChange],
        may_be_applied: &mut bool,
    ) -> Result<TokenRange, NodeError> {
        let game = self.writes.dispatcher.game(self.game).await?;
        if game.record.id != self.id.0 {
            return Err(NodeError::InvalidState(format!("game {:?} was replaced after the query", self.game)));
        }
        let (shard, range) = game.shards.find(token);
        let mut part: Vec<_> = batch.iter().filter(|change| range.contains(change.token)).collect();
        let count = part.len();

        let mut command = DeleteEvents { range: Some(range.into()), ..DeleteEvents::default() };
        if part.iter().any(|change| change.replacement.is_some()) {
            let mut view = self.view(shard, &part).await?;
            if self.target == Target::Originals {
                // The copies may be in this shard, so the view must be from after their deletion.
                self.delete_copies(view, part.iter().map(|change| change.seq).collect()).await?;
                view = self.view(shard, &part).await?.attributed(Attribution::AsSent);
            } else {
                // An event that has moved since the query is not visible, so it is skipped.
                command.moved = Some(0);
            }
            command.hidden_hlc = Some(retain_visible(view.clone(), &mut part).await?);
            let seqs: Vec<_> =
                part.iter().filter(|change| change.replacement.is_some()).map(|change| change.seq).collect();
            command.tie_keys = blocking(move || view.tie_keys_of(&seqs)).await??;
            command.replacements = part.iter().filter_map(|change| change.replacement.as_deref()).cloned().collect();
        } else if self.target == Target::Named {
            let seqs = part.iter().map(|change| change.seq).collect();
            command.moved = Some(self.delete_copies(self.view(shard, &part).await?, seqs).await?);
        }
        if !command.replacements.is_empty() {
            command.properties = all_kinds(check_events(&command.replacements)?.iter().flatten())?;
        }

        // Originals that an earlier attempt has replaced are no longer visible either.
        let skipped = if *may_be_applied { 0 } else { count - part.len() };
        if !part.is_empty() {
            command.seqs = encode_seqs(part.iter().map(|change| change.seq));
            let tokens: BTreeSet<u64> = part.iter().map(|change| change.token.0).collect();
            if tokens.len() <= TOKENS_MAX && part.iter().all(|change| change.is_of_player) {
                command.tokens = tokens.into_iter().collect();
            }
            let proposed = self.writes.dispatcher.propose(shard, Body::DeleteEvents(command)).await;
            *may_be_applied |= proposed.as_ref().is_err_and(|error| error.kind() == ErrorKind::OutcomeUnknown);
            let outcome = proposed?;
            match &outcome.result {
                Some(outcome::Result::Done(_)) => {}
                Some(outcome::Result::Rejected(rejection))
                    if matches!(rejection.reason(), Reason::Reroute | Reason::PreconditionFailed) =>
                {
                    return Err(changing(shard));
                }
                _ => return Err(unexpected(shard, &outcome)),
            }
        }
        self.done.fetch_add(count, Ordering::Relaxed);
        self.skipped.fetch_add(skipped, Ordering::Relaxed);
        Ok(range)
    }

    /// Opens a view of `shard`, which must own all changes of `part`.
    async fn view(&self, shard: ShardId, part: &[&EventChange]) -> Result<View, NodeError> {
        let opened = self.writes.reads.open_views(self.game, Some(&[part[0].token]), &Default::default()).await?;
        // A view from after a split would lack the events of the other half.
        let is_whole =
            |view: &View| view.shard() == shard && part.iter().all(|change| view.range().contains(change.token));
        opened.views.into_iter().find(is_whole).ok_or_else(|| changing(shard))
    }
}

/// Removes the changes whose event a shard no longer shows. Returns the time of its last erasure or deletion.
async fn retain_visible(view: View, part: &mut Vec<&EventChange>) -> Result<u64, NodeError> {
    let last_hidden = view.last_hidden();
    let seqs: Vec<_> = part.iter().map(|change| change.seq).collect();
    let visible = blocking(move || view.has_events(&seqs)).await??;
    let mut visible = visible.into_iter();
    part.retain(|_| visible.next() == Some(true));
    Ok(last_hidden.0)
}

fn changing(shard: ShardId) -> NodeError {
    NodeError::Unavailable {
        shard,
        reason: DriverError::NotReady("a split, an erasure, a deletion, an alias or retention has changed it"),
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
        let rollups = blocking(move || -> galoo_storage::Result<Vec<String>> {
            let uncorrected = |RollupVersions { newest, .. }: RollupVersions| {
                let from_ms = rebuild::correctable_from(&views, &newest).filter(|from_ms| earliest_ms < *from_ms)?;
                // After a split, the cells may be in another shard than the events.
                let is_split = !newest.groups_by_player() && views.iter().any(|view| view.state().split.is_some());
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
        let tables = meta.game(game).into_iter().flat_map(|record| &record.published_tables);
        receipt.extend(tables.map(|table| format!("Iceberg table {:?} keeps the events that it has", table.location)));
        Ok(receipt)
    }

    /// Applies changes to distinct events of the game with the `id` from [`Self::begin_correction`], and starts the
    /// rebuilds that its rollups need.
    pub async fn correct_events(self: &Arc<Self>, game: &str, id: GameId, changes: Vec<EventChange>) -> Corrected {
        let (done, skipped) = Default::default();
        let correction = Correction { writes: self, game, id, target: Target::Named, done, skipped };
        let failure = match correction.delete_originals(&changes).await {
            Ok(()) => correction.apply(changes).await.err(),
            Err(failure) => Some(failure),
        };

        if let Ok(Err(failure)) = timeout(REBUILD_WAIT_MAX, self.rebuild_missed_rollups(game, None)).await {
            warn!(game, %failure, "rollup rebuild after a deletion failed; retrying");
        }
        Corrected { done: correction.done.into_inner(), skipped: correction.skipped.into_inner(), failure }
    }

    /// Deletes the copies of originals of an alias that no longer moves events, and replaces the originals.
    pub(crate) async fn replace_originals(
        self: &Arc<Self>,
        game: &str,
        id: GameId,
        changes: Vec<EventChange>,
    ) -> Result<(), NodeError> {
        let (done, skipped) = Default::default();
        Correction { writes: self, game, id, target: Target::Originals, done, skipped }.apply(changes).await
    }
}
