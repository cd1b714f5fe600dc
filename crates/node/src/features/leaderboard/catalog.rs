//! Leaderboard declarations. Like families, they are committed in the meta group and then propagated to every shard of
//! the game.

use std::{sync::Arc, time::Duration};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    ClusterVersion, GameId,
    admin::{DeclareLeaderboardResponse, LeaderboardStatus},
    command::command::Body,
    leaderboard,
    meta::{CreateLeaderboard, DropLeaderboard, meta_command, meta_outcome, rejection::Reason},
    value::{self, Leaderboard},
};
use galoo_storage::{leaderboard::Leaderboards, view::View};
use tokio::time::Instant;

use crate::{Catalog, NodeError, ObjectKind, blocking, catalog::declaration::Declaration};

/// How long a creation waits for the backfill. It is well below the client's timeout.
const READY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between checks of the backfill.
const READY_POLL: Duration = Duration::from_millis(50);

/// Returns the command that gives a shard `declared`, in a cluster at `version`.
fn declaration(declared: &value::Leaderboards, version: ClusterVersion) -> Body {
    Body::DeclareLeaderboards(value::Leaderboards { keeps_history: version >= ClusterVersion::V5, ..declared.clone() })
}

impl Declaration for value::Leaderboards {
    fn limited(_: &meta_command::Body) -> &'static str {
        "leaderboards"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Leaderboards(record) = result else { return None };
        Some(record.declared.unwrap_or_default())
    }

    fn refusal(_: &Catalog, _: &str, name: &str, reason: Reason) -> Option<NodeError> {
        match reason {
            Reason::LeaderboardExists => Some(NodeError::Exists(ObjectKind::Leaderboard, name.to_owned())),
            Reason::LeaderboardUnknown => Some(NodeError::NotFound(ObjectKind::Leaderboard, name.to_owned())),
            _ => None,
        }
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let Some(declared) = meta.leaderboards(game) else { return Ok(Vec::new()) };
        let version = meta.cluster_version();
        let is_behind = view.leaderboards_revision()? < declared.revision
            || (version >= ClusterVersion::V5 && !view.leaderboards_keep_history()?);
        Ok(is_behind.then(|| declaration(declared, version)).into_iter().collect())
    }
}

impl Catalog {
    /// Creates a leaderboard. Returns once it is ready, or after ten seconds while the backfill continues.
    pub async fn create_leaderboard(
        self: &Arc<Self>,
        game: &str,
        definition: Leaderboard,
    ) -> Result<LeaderboardStatus, NodeError> {
        let definition = leaderboard::checked(definition)?;
        let name = definition.name.clone();
        let create = CreateLeaderboard { game: game.to_owned(), leaderboard: Some(definition) };
        let declared = self.change_leaderboards(game, &name, meta_command::Body::CreateLeaderboard(create)).await?;
        let created = declared.leaderboards.into_iter().find(|board| board.name == name);
        Ok(self.wait_for_backfill(game, created.ok_or(NodeError::NotFound(ObjectKind::Leaderboard, name))?).await)
    }

    /// Like [`Self::create_leaderboard`], but also succeeds if the leaderboard exists with an equal definition.
    pub async fn declare_leaderboard(
        self: &Arc<Self>,
        game: &str,
        definition: Leaderboard,
    ) -> Result<DeclareLeaderboardResponse, NodeError> {
        let definition = leaderboard::checked(definition)?;

        // Backends declare their leaderboards at every start, so the usual case writes nothing.
        let existing = match self.leaderboard(game, &definition.name).await {
            Err(NodeError::NotFound(ObjectKind::Leaderboard, _)) => match self
                .create_leaderboard(game, definition.clone())
                .await
            {
                // Another client has created it meanwhile.
                Err(NodeError::Exists(ObjectKind::Leaderboard, _)) => self.leaderboard(game, &definition.name).await?,
                created => return Ok(DeclareLeaderboardResponse { status: Some(created?), created: true }),
            },
            existing => existing?,
        };
        if let Some(difference) = existing.difference(&definition) {
            return Err(NodeError::LeaderboardDiffers { name: definition.name, difference });
        }
        Ok(DeclareLeaderboardResponse { status: Some(self.wait_for_backfill(game, existing).await), created: false })
    }

    /// Returns the latest definition of a leaderboard.
    pub(crate) async fn leaderboard(&self, game: &str, name: &str) -> Result<Leaderboard, NodeError> {
        let (meta, id) = self.read_latest_meta(game).await?;
        let mut boards = meta.leaderboards(id).into_iter().flat_map(|declared| &declared.leaderboards);
        boards
            .find(|board| board.name == name)
            .cloned()
            .ok_or_else(|| NodeError::NotFound(ObjectKind::Leaderboard, name.to_owned()))
    }

    /// Waits until a leaderboard is ready, or for [`READY_WAIT_MAX`].
    async fn wait_for_backfill(&self, game: &str, board: Leaderboard) -> LeaderboardStatus {
        let deadline = Instant::now() + READY_WAIT_MAX;
        loop {
            // The leaderboard exists, so a failed check must not look like a failed creation.
            let checked = tokio::time::timeout_at(deadline, self.leaderboard_statuses(game, vec![board.clone()])).await;
            let ready = matches!(checked, Ok(Ok(statuses)) if statuses.iter().all(|status| status.ready));
            if ready || Instant::now() >= deadline {
                return LeaderboardStatus { leaderboard: Some(board), ready };
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Drops a leaderboard with all its periods. Its cells remain.
    pub async fn drop_leaderboard(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        leaderboard::check_name(name)?;
        let command = DropLeaderboard { game: game.to_owned(), name: name.to_owned() };
        self.change_leaderboards(game, name, meta_command::Body::DropLeaderboard(command)).await.map(drop)
    }

    /// Returns a game's leaderboards, sorted by name.
    pub async fn leaderboards(&self, game: &str) -> Result<Vec<LeaderboardStatus>, NodeError> {
        let (meta, id) = self.read_latest_meta(game).await?;
        self.leaderboard_statuses(game, meta.leaderboards(id).cloned().unwrap_or_default().leaderboards).await
    }

    async fn leaderboard_statuses(
        &self,
        game: &str,
        definitions: Vec<Leaderboard>,
    ) -> Result<Vec<LeaderboardStatus>, NodeError> {
        if definitions.is_empty() {
            return Ok(Vec::new());
        }
        let views = self.reads.game_views(game).await?;
        let opened = blocking(move || Leaderboards::open(views.into())).await;
        let boards = opened??;
        let status =
            |board: Leaderboard| LeaderboardStatus { ready: boards.is_ready(&board), leaderboard: Some(board) };
        Ok(definitions.into_iter().map(status).collect())
    }

    /// Commits a change to the leaderboard `name` and propagates it. Returns the game's new declarations.
    async fn change_leaderboards(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<value::Leaderboards, NodeError> {
        let commands = |all: &value::Leaderboards| vec![declaration(all, self.local.cluster_version())];
        self.commit_and_propagate(game, name, change, commands).await
    }
}
