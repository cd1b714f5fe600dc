//! Undoes an import: deletes the events that its named sources have stored, by their sequence numbers.
//!
//! The shards know those numbers, so equal events of other clients stay. Each step is idempotent, and the steps are
//! repeated until the shards report the same appends before and after them, and none of their events. That covers a
//! split, a concurrent update, and an import that was still running.

use std::sync::Arc;

use futures::future::try_join_all;
use galoo_proto::{
    Hlc, ShardId, Token, TokenRange,
    admin::{UndoImportRequest, UndoImportResponse},
    command::{CloseSource, command::Body, outcome},
    ids::producer_group,
    record::SourceAppend,
    validate,
};
use galoo_storage::{deletion::plan::view_of, view::View};

use super::{corrections::Chosen, reroute::is_rerouted};
use crate::{EventChange, NodeError, Writes, blocking, error::unexpected};

/// Maximum number of sources in a request.
const SOURCES_MAX: usize = 100;
/// Maximum number of events in one correction, which bounds the memory.
const CORRECTED_EVENTS_MAX: usize = 4_000_000;
/// Maximum number of times that the steps are run.
const ATTEMPTS_MAX: usize = 10;

const QUARANTINE_NOTE: &str =
    "events that were quarantined stay, even if they were replayed; run PURGE QUARANTINE before a new import";
const UPDATED_NOTE: &str =
    "the import is from before cluster version 5; those of its events that were updated back then may stay";

/// The appends of one source in one shard.
#[derive(PartialEq)]
struct Part {
    shard: ShardId,
    range: TokenRange,
    producer_id: String,
    registered_at: Hlc,
    appends: Vec<SourceAppend>,
}

/// The appends of an import, as the shards have recorded them.
#[derive(Default)]
struct Import {
    parts: Vec<Part>,
    events: u64,
    /// A rollup that counts some of the events although they have expired.
    outliving_rollup: Option<String>,
    /// Whether a shard may have replaced some of the events without a trace.
    may_be_updated: bool,
    /// The deletions of the first [`CORRECTED_EVENTS_MAX`] events that remain, or of their replacements.
    deletions: Vec<EventChange>,
}

impl Import {
    /// Reads the appends of the sources from the views of all shards. Blocks.
    fn read(views: &[View], producer_ids: &[String]) -> Result<Self, NodeError> {
        let mut import = Self::default();
        for id in producer_ids {
            let home = view_of(views, Token::of(producer_group(id)));
            let Some(registered_at) = home.source_registration(id)? else { continue };
            for view in views {
                let shard = view.shard();
                let appends = view.source_appends(id, registered_at)?.ok_or_else(|| unknown(shard, registered_at))?;
                import.events += view.count_appended(&appends)?;
                import.outliving_rollup = import.outliving_rollup.or(view.rollup_with_expired(id, &appends)?);
                let replaced_hlc = view.state().replaced_hlc;
                import.may_be_updated |=
                    appends.iter().any(|append| !append.has_traced_replacements && append.hlc < replaced_hlc);
                import.parts.push(Part { shard, range: view.range(), producer_id: id.clone(), registered_at, appends });
            }
        }
        for view in views {
            let own = import.parts.iter().filter(|part| part.shard == view.shard());
            let appends: Vec<_> = own.flat_map(|part| &part.appends).collect();
            import.deletions.extend(view.deletions_of(&appends, CORRECTED_EVENTS_MAX - import.deletions.len())?);
        }
        Ok(import)
    }

    /// Returns a lower bound of the event times, or `None` if the import stored nothing.
    fn earliest_ms(&self) -> Option<i64> {
        self.parts.iter().flat_map(|part| &part.appends).map(|append| append.time_min_ms).min()
    }
}

fn unknown(shard: ShardId, registered_at: Hlc) -> NodeError {
    NodeError::InvalidState(format!(
        "{shard} does not know which events the import stored: a release before 0.3.0 began it, or it exceeds a \
         limit. Delete them with DELETE FROM events and a condition on ingest_time; the import began at {} (Unix ms)",
        registered_at.millis()
    ))
}

fn check(request: &UndoImportRequest) -> Result<(), NodeError> {
    let count = request.producer_ids.len();
    if !(1..=SOURCES_MAX).contains(&count) {
        return Err(NodeError::InvalidRequest(format!("producer_ids has {count} ids, not 1 to {SOURCES_MAX}")));
    }
    let completion_id = Some(&request.completion_id).filter(|id| !id.is_empty());
    for id in request.producer_ids.iter().chain(completion_id) {
        validate::producer_id(id)?;
        if !id.starts_with("file:") && !id.starts_with("source:") {
            return Err(NodeError::InvalidRequest(format!("producer {id:?} is not a named source")));
        }
    }
    Ok(())
}

impl Writes {
    /// Deletes the events of an import, frees their event ids, removes its aliases and fences the import. Idempotent.
    ///
    /// # Errors
    /// A shard does not know which events the import stored, or a rollup counts some that have expired. After a
    /// transient error, some of the events may be deleted.
    pub async fn undo_import(self: &Arc<Self>, request: UndoImportRequest) -> Result<UndoImportResponse, NodeError> {
        check(&request)?;
        let game = request.game.as_str();
        let id = self.begin_correction(game).await?;
        let mut import = self.read_import(&request).await?;
        if let Some(rollup) = &import.outliving_rollup {
            return Err(NodeError::InvalidState(format!(
                "rollup {rollup:?} counts events of the import that have expired, so an undo cannot subtract them, \
                 and a new import would count them twice. Drop the rollup or the game metrics first, or delete the \
                 remaining events with DELETE FROM events"
            )));
        }
        if request.dry_run {
            return self.undo_response(game, &import).await;
        }

        let mut attempts = 0;
        let mut response = loop {
            let response = self.undo_response(game, &import).await?;
            let closings: Vec<_> = import.parts.iter().map(|part| self.close_source(part)).collect();
            let is_closed = !try_join_all(closings).await?.contains(&false);
            let has_all = import.deletions.len() < CORRECTED_EVENTS_MAX;
            let failure = self.correct(game, id, std::mem::take(&mut import.deletions), Chosen::AsSent).await.failure;
            failure.filter(|failure| !matches!(failure, NodeError::EventsReplaced(_))).map_or(Ok(()), Err)?;

            let after = self.read_import(&request).await?;
            if is_closed && after.parts == import.parts && after.deletions.is_empty() {
                break response;
            }
            attempts += usize::from(has_all);
            if attempts >= ATTEMPTS_MAX {
                return Err(NodeError::InvalidState(
                    "the game's shards or events keep changing; repeat the undo".to_owned(),
                ));
            }
            import = after;
        };

        let (removed, remaining) = self.remove_imported_aliases(game, &request.producer_ids).await?;
        response.aliases_removed = removed;
        if remaining > 0 {
            response.receipt.push(format!(
                "{remaining} of the aliases that the import created stay, because they have other events; remove one \
                 with galoo alias --remove"
            ));
        }

        if !request.completion_id.is_empty() {
            self.register_producer(game, &request.completion_id).await?;
        }
        Ok(response)
    }

    async fn read_import(&self, request: &UndoImportRequest) -> Result<Import, NodeError> {
        let views = self.reads.resolved_game_views(&request.game).await?;
        let producer_ids = request.producer_ids.clone();
        blocking(move || Import::read(&views, &producer_ids)).await?
    }

    async fn undo_response(&self, game: &str, import: &Import) -> Result<UndoImportResponse, NodeError> {
        let mut receipt = match import.earliest_ms() {
            Some(earliest_ms) => self.correction_receipt(game, earliest_ms).await?,
            None => Vec::new(),
        };
        if import.may_be_updated {
            receipt.push(UPDATED_NOTE.to_owned());
        }
        if self.dispatcher.game(game).await?.record.ingest_policy.is_some() {
            receipt.push(QUARANTINE_NOTE.to_owned());
        }
        Ok(UndoImportResponse { events: import.events, receipt, aliases_removed: 0 })
    }

    /// Closes a source in one shard. Returns false if the shard has split since the part was read.
    async fn close_source(&self, part: &Part) -> Result<bool, NodeError> {
        let close = CloseSource {
            range: Some(part.range.into()),
            producer_id: part.producer_id.clone(),
            registered_at: part.registered_at.0,
            append_hlcs: part.appends.iter().map(|append| append.hlc).collect(),
        };
        let outcome = self.dispatcher.propose(part.shard, Body::CloseSource(close)).await?;
        match &outcome.result {
            Some(outcome::Result::Done(_)) => Ok(true),
            _ if is_rerouted(&outcome) => Ok(false),
            _ => Err(unexpected(part.shard, &outcome)),
        }
    }
}
