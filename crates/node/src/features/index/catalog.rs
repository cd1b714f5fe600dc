//! Declaring indexes on player state. A change is committed in the meta group, and then the game's whole list is
//! propagated to every shard, whose leader builds the new index in the background.

use std::{sync::Arc, time::Duration};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId,
    command::command::Body,
    index::{self, CreateIndexRequest, DropIndexRequest, Index, IndexStatus, Indexes},
    meta::{meta_command, meta_outcome, rejection::Reason},
};
use galoo_storage::{
    index::{claims::duplicates, ready_indexes},
    view::View,
};
use tokio::time::Instant;

use crate::{Catalog, NodeError, ObjectKind, blocking, catalog::declaration::Declaration};

/// How long a creation waits for the index to be built. It is well below the client's timeout.
const READY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between checks of the build.
const READY_POLL: Duration = Duration::from_millis(50);

impl Declaration for Indexes {
    fn limited(_: &meta_command::Body) -> &'static str {
        "indexes"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Game(record) = result else { return None };
        Some(record.indexes.unwrap_or_default())
    }

    fn refusal(_: &Catalog, _: &str, name: &str, reason: Reason) -> Option<NodeError> {
        match reason {
            Reason::IndexExists => Some(NodeError::Exists(ObjectKind::Index, name.to_owned())),
            Reason::IndexUnknown => Some(NodeError::NotFound(ObjectKind::Index, name.to_owned())),
            _ => None,
        }
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let Some(declared) = meta.game_with_id(game).and_then(|record| record.indexes.as_ref()) else {
            return Ok(Vec::new());
        };
        let is_behind = view.index_states()?.revision < declared.revision;
        Ok(is_behind.then(|| Body::DeclareIndexes(declared.clone())).into_iter().collect())
    }
}

impl Catalog {
    /// Creates an index, unless an equal one exists. Returns once it is ready or has met duplicates, or after ten
    /// seconds while the build continues.
    pub async fn create_index(self: &Arc<Self>, game: &str, definition: Index) -> Result<IndexStatus, NodeError> {
        index::check(&definition)?;
        let name = definition.name.clone();
        let create = CreateIndexRequest { game: game.to_owned(), index: Some(Index { id: 0, ..definition }) };
        let declared = self.change_indexes(game, &name, meta_command::Body::CreateIndex(create)).await?;
        let created: Vec<Index> = declared.named(&name).cloned().into_iter().collect();

        let deadline = Instant::now() + READY_WAIT_MAX;
        loop {
            // The index exists, so a failed check must not look like a failed creation.
            let checked = tokio::time::timeout_at(deadline, self.index_statuses(game, created.clone())).await;
            let status = checked.ok().and_then(Result::ok).and_then(|mut statuses| statuses.pop());
            if let Some(status) = status.filter(|status| status.ready || !status.duplicates.is_empty()) {
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Ok(IndexStatus { index: created.into_iter().next(), ..IndexStatus::default() });
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Drops an index. Its cells remain.
    pub async fn drop_index(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        index::check_name(name)?;
        let command = DropIndexRequest { game: game.to_owned(), name: name.to_owned() };
        self.change_indexes(game, name, meta_command::Body::DropIndex(command)).await.map(drop)
    }

    /// Returns a game's indexes, sorted by name.
    pub async fn indexes(&self, game: &str) -> Result<Vec<IndexStatus>, NodeError> {
        self.index_statuses(game, self.declared_indexes(game).await?.indexes).await
    }

    /// Returns the latest definitions of a game's indexes, without asking the shards.
    pub async fn declared_indexes(&self, game: &str) -> Result<Indexes, NodeError> {
        let (meta, _) = self.read_latest_meta(game).await?;
        Ok(meta.game(game).and_then(|record| record.indexes.clone()).unwrap_or_default())
    }

    async fn index_statuses(&self, game: &str, definitions: Vec<Index>) -> Result<Vec<IndexStatus>, NodeError> {
        if definitions.is_empty() {
            return Ok(Vec::new());
        }
        let views = self.reads.game_views(game).await?;
        let read = move || -> Result<Vec<IndexStatus>, NodeError> {
            let all_ready = ready_indexes(&views)?;
            let mut statuses = Vec::new();
            for index in definitions {
                let ready = all_ready.iter().any(|other| other.id == index.id);
                let duplicates = if ready { Vec::new() } else { duplicates(&views, &index)? };
                statuses.push(IndexStatus { index: Some(index), ready, duplicates });
            }
            Ok(statuses)
        };
        blocking(read).await?
    }

    /// Commits a change to the index `name` and propagates it. Returns the game's new declarations.
    async fn change_indexes(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<Indexes, NodeError> {
        self.commit_and_propagate(game, name, change, |all: &Indexes| vec![Body::DeclareIndexes(all.clone())]).await
    }
}
