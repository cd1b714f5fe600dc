//! Resumable subscriptions to the changes of player state.

use galoo_proto::data::{StateChange, WatchRequest, WatchResponse, state_change::Kind, watch_request::Start};

use super::{
    Error, Game, Result, Value, owned_names,
    pages::{Open, Pages},
    subscription::filter_list,
};

/// The first change of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchStart {
    /// The next change that is committed.
    Now,
    /// The current cells, and then every later change of each.
    Snapshot,
    /// The oldest retained change.
    Oldest,
    /// The change after a cursor of an earlier watch with the same filter.
    After(String),
}

/// Selects the changes of a watch. The default selects all players and all tracked families.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "a filter does nothing until it is passed to a watch"]
pub struct ChangeFilter {
    player_ids: Option<Vec<String>>,
    families: Option<Vec<String>>,
}

impl ChangeFilter {
    /// Selects only the changes of 1 to 1,000 players.
    pub fn players(self, player_ids: &[impl AsRef<str>]) -> Self {
        Self { player_ids: Some(owned_names(player_ids)), ..self }
    }

    /// Selects only the changes of 1 to 100 families, which must be [tracked](Game::track_changes).
    pub fn families(self, families: &[impl AsRef<str>]) -> Self {
        Self { families: Some(owned_names(families)), ..self }
    }
}

/// A change of one cell, or the erasure of a player.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Change {
    /// The player.
    pub player_id: String,
    /// The cause of the change.
    pub kind: ChangeKind,
    /// The column family. Empty for an erasure.
    pub family: String,
    /// The name within the family. Empty for an erasure.
    pub qualifier: String,
    /// The previous value. `None` if the cell did not exist, and for a snapshot or an erasure.
    pub old_value: Option<Value>,
    /// The value of a put or a snapshot.
    pub new_value: Option<Value>,
    /// The expiry time of the new value in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The version of the commit or of the expiry. All changes of one transaction have the same.
    pub version: u64,
    /// Increases with each change of a player, but not by 1. It is 0 in a snapshot.
    pub seq: u64,
}

/// The cause of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// A mutation has stored a value.
    Put,
    /// A mutation has deleted the cell.
    Delete,
    /// The cell has expired.
    Expiry,
    /// The player was erased. Discard all state of that player.
    Erasure,
    /// The current value of a cell, after [`WatchStart::Snapshot`].
    Snapshot,
    /// A kind that a later release has added.
    Other,
}

impl Change {
    fn from_proto(change: StateChange) -> Self {
        let kind = match Kind::try_from(change.kind) {
            Ok(Kind::Put) => ChangeKind::Put,
            Ok(Kind::Delete) => ChangeKind::Delete,
            Ok(Kind::Expiry) => ChangeKind::Expiry,
            Ok(Kind::Erasure) => ChangeKind::Erasure,
            Ok(Kind::Snapshot) => ChangeKind::Snapshot,
            Err(_) => ChangeKind::Other,
        };
        Self {
            player_id: change.player_id,
            kind,
            family: change.family,
            qualifier: change.qualifier,
            old_value: change.old_value.map(Value::from_proto),
            new_value: change.new_value.map(Value::from_proto),
            expires_ms: Some(change.expires_ms).filter(|expires_ms| *expires_ms > 0),
            version: change.version,
            seq: change.seq,
        }
    }
}

/// The changes of one response. A batch without changes advances the cursor, or reports that the watch has caught up.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// At most 1,000 changes, in commit order for each player.
    pub changes: Vec<Change>,
    /// Resumes after this batch. Store that of an empty batch too, because an old cursor expires with the retention.
    pub cursor: String,
    /// Whether the snapshot, if any, and all changes from before the start of the watch have been delivered.
    pub caught_up: bool,
}

/// Follows the changes of player state. It reconnects to any node without losing or repeating a change. Drop it to
/// close it.
///
/// ```no_run
/// use galoo_client::game::{ChangeFilter, WatchStart};
///
/// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
/// game.track_changes("inbox", None).await?;
/// let filter = ChangeFilter::default().players(&["ann"]).families(&["inbox"]);
/// let mut watch = game.watch(WatchStart::Snapshot, filter).await?;
/// loop {
///     let batch = watch.next_batch().await?;
///     for change in &batch.changes {
///         println!("{} is now {:?}", change.qualifier, change.new_value);
///     }
///     println!("resume after {}", batch.cursor);
/// }
/// # }
/// ```
pub struct Watch {
    /// Its cursor is that of the last response.
    request: WatchRequest,
    pages: Pages<WatchResponse>,
    /// The first batch, until it is delivered. It has no changes.
    first: Option<ChangeBatch>,
    /// Stays true after a reconnection, although the new stream has to catch up again.
    is_caught_up: bool,
}

impl Game {
    /// Subscribes to the changes of tracked families. With [`WatchStart::Now`], every change that is committed after
    /// this call returns is delivered.
    ///
    /// The code `out_of_range`, here or from [`Watch::next_batch`], means that changes after the cursor are missing.
    /// Start again with a snapshot. With a player token, the filter must name the player and the families.
    pub async fn watch(&self, start: WatchStart, filter: ChangeFilter) -> Result<Watch> {
        let (start, cursor) = match start {
            WatchStart::Now => (Start::Now, String::new()),
            WatchStart::Snapshot => (Start::Snapshot, String::new()),
            WatchStart::Oldest => (Start::Oldest, String::new()),
            // The node would start with the next change, and silently skip the earlier ones.
            WatchStart::After(cursor) if cursor.is_empty() => {
                return Err(Error::Invalid("the cursor is empty".to_owned()));
            }
            WatchStart::After(cursor) => (Start::Now, cursor),
        };
        let request = WatchRequest {
            game: self.name().to_owned(),
            player_ids: filter_list("players", filter.player_ids)?,
            families: filter_list("families", filter.families)?,
            cursor,
            start: start.into(),
            ..Default::default()
        };

        let mut watch = Watch { request, pages: Pages::new(&self.client), first: None, is_caught_up: false };
        let first = watch.next_batch().await?;
        watch.first = Some(first);
        Ok(watch)
    }
}

impl Watch {
    /// Waits for the next batch, which may be empty. Cancelling the future loses no change.
    ///
    /// Fails if no node has served the watch until the client's deadline. Call it again to keep trying.
    pub async fn next_batch(&mut self) -> Result<ChangeBatch> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        let request = &self.request;
        let page = self.pages.next(|client| Open::changes(client, request.clone())).await?;
        let WatchResponse { changes, cursor, caught_up } = page.ok_or(crate::Error::StreamEnded)?;

        self.request.cursor.clone_from(&cursor);
        self.is_caught_up |= caught_up;
        let changes = changes.into_iter().map(Change::from_proto).collect();
        Ok(ChangeBatch { changes, cursor, caught_up: self.is_caught_up })
    }

    /// Returns the position after the last batch, or the start before the first one.
    pub fn cursor(&self) -> &str {
        &self.request.cursor
    }
}
