//! The applications of the AWS Game Analytics Pipeline API. An application is a game with a registration in its record,
//! and its id is the game's name.

use std::sync::Arc;

use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    limits::PLAYER_PATH_BYTES_MAX,
    meta::{Application, SetApplication, meta_command::Body, meta_outcome},
    validate::{self, Invalid},
};

use super::api_keys::check_labels;
use crate::{Catalog, NodeError, ObjectKind};

fn check(application: &Application) -> Result<(), Invalid> {
    check_labels(&application.name, &application.description)?;
    let path = &application.player_path;
    if path.len() > PLAYER_PATH_BYTES_MAX {
        return Err(Invalid::TooLong { field: "player path", bytes: path.len(), bytes_max: PLAYER_PATH_BYTES_MAX });
    }
    let names: Vec<&str> = path.split('.').collect();
    if !path.is_empty() && (names.len() > 4 || names.contains(&"") || names[0] == "$") {
        let pattern = "1 to 4 keys of event_data, separated by dots, such as user.id";
        return Err(Invalid::Pattern { field: "player path", value: path.clone(), pattern });
    }
    Ok(())
}

impl Catalog {
    /// Creates a game with a random name and default settings, and registers it. Returns the name and the registration.
    ///
    /// These are two commands, so a failure can leave an empty game that is not an application.
    pub async fn create_application(
        self: &Arc<Self>,
        application: Application,
    ) -> Result<(String, Application), NodeError> {
        check(&application)?;
        let game = format!("app_{:016x}", rand::random::<u64>());
        self.create_game(&game, 0, 0, 0).await?;
        let application = self.register_application(&game, application).await?;
        Ok((game, application))
    }

    /// Registers a game as an application, or replaces its registration.
    pub async fn register_application(
        self: &Arc<Self>,
        game: &str,
        application: Application,
    ) -> Result<Application, NodeError> {
        check(&application)?;
        Ok(self.set_application(game, Some(application)).await?.unwrap_or_default())
    }

    /// Removes an application's registration and its ingest keys, and keeps the game. Any other game is unchanged.
    pub async fn deregister_application(self: &Arc<Self>, game: &str) -> Result<(), NodeError> {
        self.set_application(game, None).await.map(drop)
    }

    async fn set_application(
        self: &Arc<Self>,
        game: &str,
        application: Option<Application>,
    ) -> Result<Option<Application>, NodeError> {
        validate::game_name(game)?;
        let set = SetApplication { game: game.to_owned(), application };
        match self.dispatcher.propose_meta(Body::SetApplication(set)).await?.result {
            Some(meta_outcome::Result::Game(record)) => {
                // The change is committed, so a lagging local replica is no reason to report a failure.
                let _lags = self.sync_catalog().await;
                Ok(record.application)
            }
            Some(meta_outcome::Result::Rejected(_)) => Err(NodeError::NotFound(ObjectKind::Game, game.to_owned())),
            _ => Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        }
    }

    /// Returns a game's registration from this node's meta replica, which may lag. See
    /// [`crate::Catalog::sync_catalog`].
    pub fn application(&self, game: &str) -> Option<Application> {
        self.local.meta_watch().borrow().game(game)?.application.clone()
    }
}
