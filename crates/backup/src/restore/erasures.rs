//! Keeps forgotten players forgotten, by repeating the erasures that followed the restored time.
//!
//! They come from the repository's journal, from this cluster's queue for that journal, and from the shards of this
//! cluster's games of the same origin. Erasures pass from a game to its copies, but not back. The system game is
//! exempt: its erasures remove the data of pipes that were dropped after the restored time, and those pipes are
//! restored.

use std::{collections::BTreeSet, sync::Arc};

use galoo_node::Node;
use galoo_proto::{
    ClusterVersion, Hlc, Token,
    backup::{Erasure, RepositoryRecord, backup_change::Change},
    backup_peer::GamePart,
    meta::GameRecord,
    restore::{StartRestoreRequest, start_restore_request::Purpose},
    topic::{QUARANTINE_ROW_PREFIX, SYSTEM_GAME},
};
use galoo_storage::{erasure::late::player_hash, shard::Replay};

use super::{Progress, RestoreError, blocking, source::Source};
use crate::repository::Repository;

/// Returns the names of the games whose erasures apply when `original` is restored as `name`: those two, and the game
/// of which `original` is a copy. An erasure in any other copy must not change it.
fn erasing_games<'a>(original: &'a GameRecord, name: &'a str) -> BTreeSet<&'a str> {
    let ancestor = original.restored.as_ref().map(|restored| restored.original_name.as_str());
    [original.name.as_str(), name].into_iter().chain(ancestor).collect()
}

/// Returns whether an erasure of the journal applies when `original` is restored as `name`.
///
/// A game that was created under the name of a dropped one has other players. If either origin is unknown, the name
/// decides, because a player who returns is worse than one who is missing.
fn applies(erasure: &Erasure, original: &GameRecord, name: &str) -> bool {
    let roots = [erasure.root_game, original.root_game()];
    (roots.contains(&0) || roots[0] == roots[1]) && erasing_games(original, name).contains(erasure.game.as_str())
}

/// Returns the names of this cluster's games that are `original`, or share their origin with it through a restore.
fn related_games(node: &Node, source: &Source, original: &GameRecord) -> Vec<String> {
    let cluster_id = &node.identity().cluster_id;
    let is_related = |game: &GameRecord| game.shares_origin(cluster_id, original, source.cluster_id());
    node.catalog()
        .games()
        .into_iter()
        .filter(is_related)
        .map(|game| game.name)
        .filter(|name| name != SYSTEM_GAME)
        .collect()
}

/// Returns the erasures in the repository's journal and those that this cluster has yet to write to it.
pub(super) async fn journal(
    node: &Node,
    repository: &Repository,
    accepts_missed: bool,
) -> Result<Vec<Erasure>, RestoreError> {
    // The queue is read first, because an erasure leaves it once it is in the journal.
    node.catalog().refresh_meta().await?;
    let meta = node.meta();
    let id = repository.marker().id;
    let record = meta.backups().repositories.iter().find(|repository| repository.id == id);
    let mut journal = repository.erasures().await?;
    journal.erasures.extend(meta.pending_erasures(0).filter(|_| record.is_some()).map(|(_, erasure)| erasure.clone()));
    let missed = journal.missed.max(record.map_or(0, |record| record.erasures_missed));
    if missed > 0 && !accepts_missed {
        return Err(RestoreError::Corrupt(format!(
            "its journal lacks {missed} erasures; to restore anyway, pass --accept-missed-erasures and repeat them"
        )));
    }
    Ok(journal.erasures)
}

/// Repeats a game's later erasures in its finished replay. Returns the number of erased players.
pub(super) fn repeat(
    game: &GamePart,
    journal: &[Erasure],
    version: ClusterVersion,
    replay: &mut Replay,
) -> Result<usize, RestoreError> {
    let Some(record) = game.record.as_ref() else { return Ok(0) };
    // The system game's other erasures removed the rows of dropped pipes, which the restore brings back.
    let is_personal = |row: &str| record.name != SYSTEM_GAME || row.starts_with(QUARANTINE_ROW_PREFIX);
    let of_game: Vec<_> = journal.iter().filter(|erasure| applies(erasure, record, &game.name)).collect();
    let times: Vec<_> = of_game.iter().map(|erasure| (Token(erasure.token), Hlc(erasure.hlc))).collect();
    let is_player = |index: usize, player: &str| of_game[index].player_hash == player_hash(player);
    let count = replay.forget(&times, is_player, is_personal)?;
    if version >= ClusterVersion::V5 && record.name != SYSTEM_GAME {
        let erased = of_game.iter().map(|erasure| (Token(erasure.token), &erasure.player_hash[..], Hlc(erasure.hlc)));
        replay.discard_late_events(erased)?;
    }
    Ok(count)
}

/// Returns the players that related games have erased since the restored time and still list as pending. These include
/// the erasures during the restore.
///
/// It omits the players that [`repeat`] has erased for `journal`. A second erasure would have the current time, so a
/// later restore would take it for a new one and delete the data of a player who has returned.
pub(super) async fn pending(
    node: &Node,
    source: &Source,
    original: &GameRecord,
    name: &str,
    journal: &[Erasure],
    progress: &Progress,
) -> BTreeSet<String> {
    let time = source.point.time;
    let mut players = BTreeSet::new();
    let erasing = erasing_games(original, name);
    for game in related_games(node, source, original).iter().filter(|game| erasing.contains(game.as_str())) {
        let read = async {
            let views = node.reads().game_views(game).await?;
            blocking(move || {
                let mut found = Vec::new();
                for view in views {
                    let erasures = view.erasures()?;
                    found.extend(erasures.players().filter(|(_, at)| *at > time).map(|(player, _)| player.to_owned()));
                }
                Ok(found)
            })
            .await
        };
        // An unavailable game may be the reason for the restore.
        match read.await {
            Ok(found) => players.extend(found),
            Err(failure) => progress.note(format!("cannot read the pending erasures of game {game:?}: {failure}")),
        }
    }
    let later = journal.iter().filter(|erasure| erasure.hlc > time.0 && applies(erasure, original, name));
    let repeated: BTreeSet<_> = later.map(|erasure| &erasure.player_hash).collect();
    players.retain(|player| !repeated.contains(&player_hash(player)));
    players
}

/// Returns whether this cluster writes its erasures to the repository.
fn is_reporting(node: &Node, source: &Source) -> bool {
    node.meta().backups().repositories.iter().any(|existing| existing.id == source.repository.marker().id)
}

/// Fails unless a restore from another cluster's repository states its purpose. Neither default is safe: a copy's
/// erasures would remove active players from the original's backups, and a replacement's must apply to them.
pub(super) fn check_purpose(node: &Node, source: &Source, request: &StartRestoreRequest) -> Result<(), RestoreError> {
    if request.dry_run || source.cluster_id() == node.identity().cluster_id {
        return Ok(());
    }
    let refusal = match request.purpose() {
        Purpose::Unspecified => {
            "the repository belongs to another cluster; pass --successor if this cluster replaces that one, or --copy \
             if it is a copy, such as staging, whose erasures must not change the original's backups"
        }
        Purpose::Copy if is_reporting(node, source) => {
            "this cluster already adds its erasures to the repository; pass --successor, or if it is a copy, run \
             `galoo backup release` first"
        }
        Purpose::Copy | Purpose::Successor => return Ok(()),
    };
    Err(RestoreError::Refused(refusal.to_owned()))
}

/// Makes this cluster write its future erasures to the repository, so that they hold in a second restore from it.
pub(super) async fn keep_reporting(node: &Arc<Node>, source: &Source, progress: &Progress) {
    if is_reporting(node, source) {
        return;
    }
    let location = source.location.clone();
    let id = source.repository.marker().id;
    let record = RepositoryRecord { location, id, ..RepositoryRecord::default() };
    progress.note(match node.backups().change_backups(Change::Register(record)).await {
        Ok(_) => "this cluster now adds its erasures to the repository; `galoo backup release` stops that".to_owned(),
        Err(failure) => format!("this cluster's future erasures will not reach the repository: {failure}"),
    });
}
