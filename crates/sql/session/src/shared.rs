//! The state that all sessions of one protocol share.

use std::sync::Arc;

use galoo_node::{NodeError, ObjectKind};

use crate::{
    Activity, PgLimits, SqlBackend, SqlError, backend::sql_error, catalog::Catalogs, plan::coalesce::QueryCoalescer,
};

/// The backend, limits and caches that all sessions of one protocol share.
#[derive(Clone)]
pub struct Shared {
    /// Supplies the tables and runs DDL.
    pub backend: Arc<dyn SqlBackend>,
    /// The limits of connections and statements.
    pub limits: PgLimits,
    /// The registry of open connections and running statements.
    pub activity: Arc<Activity>,
    pub(crate) catalogs: Arc<Catalogs>,
    pub(crate) coalescer: Arc<QueryCoalescer>,
}

impl Shared {
    /// Creates the state with empty caches.
    pub fn new(backend: Arc<dyn SqlBackend>, activity: Arc<Activity>, limits: PgLimits) -> Self {
        Self { backend, limits, activity, catalogs: Arc::default(), coalescer: Arc::default() }
    }

    /// Returns whether the game exists. It may just have been created through another node, so this node catches up
    /// with the meta group before it says no.
    ///
    /// # Errors
    /// The node does not know the game and cannot reach the meta group.
    pub async fn has_game(&self, game: &str) -> Result<bool, SqlError> {
        if let Some(node) = self.backend.node() {
            match node.dispatcher().game(game).await {
                Ok(_) | Err(NodeError::NotFound(ObjectKind::Game, _)) => {}
                Err(error) => return Err(sql_error(&error)),
            }
        }
        Ok(self.backend.games().iter().any(|name| name == game))
    }
}
