//! Removes [aliases](galoo_storage::alias), and returns their events to them.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{GameId, admin::RemoveAliasResponse, limits::BATCH_EVENTS_MAX, validate};
use galoo_storage::alias::plan::{self, next_returns};
use tokio::time::{Instant, sleep};

use super::writes::Backlog;
use crate::{
    NodeError, Writes, blocking,
    node::{DEADLINE, RETRY_DELAY},
    reads::locks::still_locked,
    writes::corrections::Chosen,
};

/// Maximum aliases that the undo of an import removes concurrently.
const CONCURRENT_REMOVALS_MAX: usize = 32;

impl Writes {
    /// Removes an alias, and returns the events that it has sent to it. Does nothing if the id is not an alias.
    ///
    /// # Errors
    /// The removal may be incomplete, and some of the events still the player's until it is repeated.
    pub async fn remove_alias(self: &Arc<Self>, game: &str, alias: &str) -> Result<RemoveAliasResponse, NodeError> {
        validate::player_id(alias)?;
        let id = GameId(self.dispatcher.game(game).await?.record.id);

        // Each round reads the alias again and takes the next step, so a concurrent change only costs a round.
        let mut response = RemoveAliasResponse::default();
        let mut deadline = Instant::now() + DEADLINE;
        loop {
            let (mut views, mut rows) = self.read_identities(game, vec![alias.to_owned()]).await?;
            let (view, identity) = (views.remove(0), rows.remove(0));
            if identity.alias_of.is_empty() {
                return Ok(response);
            }
            if Instant::now() >= deadline {
                return Err(still_locked(view.shard()));
            }
            response.player_id.clone_from(&identity.alias_of);

            let writes = if identity.is_leaving {
                let name = alias.to_owned();
                let changes = blocking(move || next_returns(&view, &name, BATCH_EVENTS_MAX)).await??;
                if !changes.is_empty() {
                    // An event that a concurrent update has replaced has returned too.
                    let corrected = self.correct(game, id, changes, Chosen::AsSent).await;
                    corrected
                        .failure
                        .filter(|failure| !matches!(failure, NodeError::EventsReplaced(_)))
                        .map_or(Ok(()), Err)?;
                    response.events += corrected.changed as u64;
                    deadline = Instant::now() + DEADLINE;
                    continue;
                }
                plan::detach(alias, &identity).into()
            } else {
                if identity.is_partly_moved {
                    self.move_events(game, &mut vec![Backlog::new(alias.to_owned())]).await?;
                }
                vec![plan::leave(alias, &identity.alias_of)]
            };
            match self.transact_aliases(game, writes).await? {
                Ok(()) if identity.is_leaving => return Ok(response),
                Ok(()) => deadline = Instant::now() + DEADLINE,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Removes the aliases that an import has created, unless they have events from elsewhere. Its own events must have
    /// been deleted. Returns the numbers of the removed and of the remaining aliases.
    pub(crate) async fn remove_imported_aliases(
        self: &Arc<Self>,
        game: &str,
        sources: &[String],
    ) -> Result<(u64, u64), NodeError> {
        let (mut removed, mut remaining) = (0, 0);
        for view in self.reads.game_views(game).await?.into_iter().filter(|view| view.state().has_aliases) {
            let sources = sources.to_vec();
            let find = move || -> galoo_storage::Result<_> {
                let mut unused = Vec::new();
                let aliases = view.aliases_from(&sources)?;
                let count = aliases.len();
                for alias in aliases {
                    if next_returns(&view, &alias, 1)?.is_empty() {
                        unused.push(alias);
                    }
                }
                Ok((count, unused))
            };
            let (count, unused) = blocking(find).await??;
            removed += unused.len() as u64;
            remaining += (count - unused.len()) as u64;
            let removals = stream::iter(unused).map(|alias| async move { self.remove_alias(game, &alias).await });
            removals.buffer_unordered(CONCURRENT_REMOVALS_MAX).try_for_each(|_| async { Ok(()) }).await?;
        }
        Ok((removed, remaining))
    }
}
