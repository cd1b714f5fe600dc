//! SQL views. They are stored only in the meta group and are not propagated to shards.

use std::sync::Arc;

use galoo_cluster::META_GROUP;
use galoo_proto::{
    GameId, ShardId,
    limits::VIEW_BYTES_MAX,
    meta::{CreateView, DropViews, MetaOutcome, ViewDefinition, meta_command, meta_outcome, rejection::Reason},
};

use crate::{Catalog, NodeError, ObjectKind};

impl Catalog {
    /// Creates a view, or replaces one of the same name if `replace` is true.
    ///
    /// The view is visible on this node when the call returns, and shortly afterwards on the others.
    pub async fn create_view(
        self: &Arc<Self>,
        game: &str,
        view: ViewDefinition,
        replace: bool,
    ) -> Result<(), NodeError> {
        if view.query.len() > VIEW_BYTES_MAX {
            let bytes = view.query.len();
            return Err(NodeError::InvalidRequest(format!(
                "the view's query has {bytes} bytes; the limit is {VIEW_BYTES_MAX}"
            )));
        }
        let names = vec![view.name.clone()];
        let create = CreateView { game: game.to_owned(), view: Some(view), replace };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::CreateView(create)).await?;
        self.views_changed(game, &names, outcome).await
    }

    /// Drops views atomically.
    pub async fn drop_views(self: &Arc<Self>, game: &str, names: Vec<String>) -> Result<(), NodeError> {
        let drop = DropViews { game: game.to_owned(), names: names.clone() };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::DropViews(drop)).await?;
        self.views_changed(game, &names, outcome).await
    }

    /// Returns a game's views from this node's meta replica, sorted by name.
    pub fn named_queries(&self, game: &str) -> Vec<ViewDefinition> {
        let meta = self.local.meta_watch().borrow();
        meta.game(game).map_or_else(Vec::new, |game| meta.views(GameId(game.id)).cloned().collect())
    }

    /// Returns an error that names a view that depends on one of `tables`, if there is such a view.
    pub fn dependent_view(&self, game: &str, tables: &[String]) -> Option<NodeError> {
        let meta = self.local.meta_watch().borrow();
        let (name, by) = meta.reader_of(GameId(meta.game(game)?.id), tables)?;
        Some(NodeError::HasDependents { name: name.to_owned(), by: by.to_owned() })
    }

    async fn views_changed(&self, game: &str, names: &[String], outcome: MetaOutcome) -> Result<(), NodeError> {
        let rejection = match outcome.result {
            // Wait until the change is applied locally, so that the next request to this node sees it.
            Some(meta_outcome::Result::View(_)) => {
                return self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.map(drop);
            }
            Some(meta_outcome::Result::Rejected(rejection)) => rejection,
            _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        };
        let limit = rejection.limit;
        let found = rejection.found;
        let listed = names.join(", ");
        Err(match rejection.reason() {
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game.to_owned()),
            Reason::TableExists => NodeError::Exists(ObjectKind::Table, listed),
            Reason::ViewUnknown => {
                let existing = self.named_queries(game);
                let unknown = names.iter().find(|name| !existing.iter().any(|view| view.name == **name));
                NodeError::NotFound(ObjectKind::View, unknown.cloned().unwrap_or(listed))
            }
            Reason::TableIsRead => {
                let unknown = || NodeError::InvalidState(format!("a view depends on {listed:?}; drop that view first"));
                self.dependent_view(game, names).unwrap_or_else(unknown)
            }
            Reason::ViewInvalid => NodeError::InvalidRequest(format!(
                "view {listed:?} is invalid: it reads a dropped table, is recursive, or makes a view expand to more than {limit} views"
            )),
            _ => NodeError::InvalidState(format!("too many views: game {game:?} has {found}; the limit is {limit}")),
        })
    }
}
