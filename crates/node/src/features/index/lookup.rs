//! Lookups in unique indexes, which read only the shard of the value's claim and that of its owner.

use std::{collections::BTreeSet, sync::Arc};

use galoo_proto::{
    Token,
    index::{Claim, Entry, Index, QueryIndexRequest, QueryIndexResponse},
};
use galoo_storage::{
    index::{
        claims,
        query::{Selection, read_entries},
    },
    view::View,
};

use crate::{NodeError, Reads, blocking};

/// How often a lookup follows a claim that changes meanwhile.
const ATTEMPTS_MAX: usize = 3;

/// Runs a read on this thread if it needs only a few lookups in a local view, and otherwise on a blocking thread.
async fn read_view<T: Send + 'static>(
    view: View,
    read: impl Fn(&View) -> galoo_storage::Result<T> + Send + 'static,
) -> Result<T, NodeError> {
    match View::bounded(std::slice::from_ref(&view)).map(|bounded| read(&bounded[0])) {
        None | Some(Err(galoo_storage::Error::Cancelled)) => {}
        Some(result) => return Ok(result?),
    }
    Ok(blocking(move || read(&view)).await??)
}

/// Returns whether a shard has an index. This node's catalog may still list one that has been dropped.
fn has_index(view: &View, id: u64) -> galoo_storage::Result<bool> {
    Ok(view.index_states()?.indexes.iter().any(|state| state.definition.as_ref().is_some_and(|index| index.id == id)))
}

impl Reads {
    /// Notes that an index is ready on all shards of the game with the id `game`. It then stays ready.
    pub(crate) fn note_ready_index(&self, game: u64, index: &Index) {
        if index.unique {
            self.ready_indexes.lock().expect("ready indexes lock poisoned").insert((game, index.id));
        }
    }

    /// Answers a query for one value of a unique index. Returns `None` if the query needs a snapshot of all shards.
    pub(crate) async fn look_up_unique(
        self: &Arc<Self>,
        query: &QueryIndexRequest,
    ) -> Result<Option<QueryIndexResponse>, NodeError> {
        let game = self.dispatcher.game(&query.game).await?;
        let Some(index) = game.record.indexes.as_ref().and_then(|declared| declared.named(&query.index)) else {
            return Ok(None);
        };
        // Until every shard has made its claims, a missing claim proves nothing.
        if !self.ready_indexes.lock().expect("ready indexes lock poisoned").contains(&(game.record.id, index.id)) {
            return Ok(None);
        }
        let Ok(selection) = Selection::new(index, query) else { return Ok(None) };
        let Some(values) = selection.unique_values().map(Arc::<[u8]>::from) else { return Ok(None) };

        let id = index.id;
        let mut previous = None;
        for _ in 0..ATTEMPTS_MAX {
            let view = self.token_view(&query.game, claims::token(id, &values)).await?;
            let claimed = values.clone();
            let read = move |view: &View| Ok((has_index(view, id)?, claims::ownership(view, id, &claimed)?));
            let (true, ownership) = read_view(view, read).await? else { return Ok(None) };

            // If the claim has not changed since its owner was found without the value, the value had no holder then.
            let Some(ownership) = ownership.filter(|ownership| previous.as_ref() != Some(ownership)) else {
                return Ok(Some(QueryIndexResponse::default()));
            };
            self.activity.count_operations(&game, std::iter::once(ownership.owner.as_str()));
            let Some(entries) = self.read_holder(query, index, &ownership.owner, &values).await? else {
                return Ok(None);
            };
            if !entries.is_empty() {
                return Ok(Some(QueryIndexResponse { entries, cursor: Vec::new() }));
            }
            previous = Some(ownership);
        }
        Ok(None)
    }

    /// Returns the names of the unique indexes in which another player holds the value of one of `wanted`.
    pub(crate) async fn violated_indexes(
        self: &Arc<Self>,
        game: &str,
        wanted: &[Claim],
    ) -> Result<BTreeSet<String>, NodeError> {
        let declared = self.dispatcher.game(game).await?.record.indexes.clone().unwrap_or_default();
        let query = QueryIndexRequest { game: game.to_owned(), ..QueryIndexRequest::default() };
        let mut violated = BTreeSet::new();
        for claim in wanted {
            let Some(index) = declared.indexes.iter().find(|index| index.id == claim.index) else { continue };
            let id = index.id;
            let values = Arc::<[u8]>::from(claim.values.as_slice());
            let claimed = values.clone();
            let view = self.token_view(game, claims::token(id, &values)).await?;
            let ownership = read_view(view, move |view: &View| claims::ownership(view, id, &claimed)).await?;
            if let Some(ownership) = ownership.filter(|ownership| ownership.owner != claim.owner)
                && self
                    .read_holder(&query, index, &ownership.owner, &values)
                    .await?
                    .is_some_and(|entries| !entries.is_empty())
            {
                violated.insert(index.name.clone());
            }
        }
        Ok(violated)
    }

    /// Returns the entry with which `player` holds `values`, if any, or `None` if the shard has dropped the index.
    async fn read_holder(
        self: &Arc<Self>,
        query: &QueryIndexRequest,
        index: &Index,
        player: &str,
        values: &Arc<[u8]>,
    ) -> Result<Option<Vec<Entry>>, NodeError> {
        let view = self.token_view(&query.game, Token::of(player)).await?;
        let index = index.clone();
        let player = player.to_owned();
        let values = values.clone();
        let families = query.families.clone();
        let read = move |view: &View| {
            if !has_index(view, index.id)? {
                return Ok(None);
            }
            let located = claims::holding(view, &index, &player, &values)?.map(|location| (view, location));
            read_entries(&index, located.into_iter().collect(), &families).map(Some)
        };
        read_view(view, read).await
    }

    /// Returns a linearizable view of the shard that owns `token`, which may be on another node.
    async fn token_view(self: &Arc<Self>, game: &str, token: Token) -> Result<View, NodeError> {
        if let Some(view) = self.try_player_view(&*self.dispatcher.game(game).await?, token) {
            return Ok(view);
        }
        Ok(Box::pin(self.resolved_views(game, &[token])).await?.remove(0))
    }
}
