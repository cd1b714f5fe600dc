//! Chooses the backup and the time of a restore, and rebuilds the meta group's state, the *catalog*, from the
//! repository.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_consensus::entry;
use galoo_node::{Node, service::end_of_millisecond};
use galoo_proto::{
    Hlc,
    backup::{RepositoryRecord, backup_change::Change},
    limits::GAMES_MAX,
    meta::{GameRecord, MetaCommand, ShardRecord, meta_command::Body},
    restore::StartRestoreRequest,
};
use galoo_storage::shard::joiner;
use prost::Message;

use super::{Progress, RestoreError};
use crate::{
    Error, archive,
    repository::{self, Origin, Repository, RestorePoint, Target},
};

/// How long a restore waits for this cluster's own log archive to reach the time that it needs.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(30);
/// Interval between checks of the archive during that wait.
const ARCHIVE_POLL: Duration = Duration::from_millis(250);
/// The number of older backups that are searched for a dropped game of the same name.
const NAMESAKE_BACKUPS_MAX: usize = 14;

/// What a restore reads.
pub(super) struct Source {
    pub(super) location: String,
    pub(super) repository: Repository,
    pub(super) point: RestorePoint,
    pub(super) catalogs: Catalogs,
}

/// The catalog at the restored time, and what happened to it later.
pub(super) struct Catalogs {
    pub(super) at: MetaState,
    /// The newest catalog in the repository.
    pub(super) latest: MetaState,
    /// The initial shards of the games that were created between the backup and the restored time, by game id.
    pub(super) created: BTreeMap<u64, Vec<ShardRecord>>,
    /// The pairs of groups between which a split or a merge in the log moves a shard.
    pub(super) links: BTreeSet<(u64, u64)>,
    /// The drops in the log archive, by game id. Beyond [`GAMES_MAX`], those of the oldest games are left out.
    drops: BTreeMap<u64, DroppedGame>,
    /// The games whose archived logs end before the restored time, each with its last restorable time.
    incomplete: BTreeMap<u64, Hlc>,
}

struct DroppedGame {
    name: String,
    hlc: Hlc,
    /// The catalog just before the drop.
    before: MetaState,
}

fn corrupt(error: impl ToString) -> RestoreError {
    RestoreError::Corrupt(error.to_string())
}

impl Catalogs {
    /// Replays the meta group up to the end of a point's pieces. Records only the drops of `only`, unless that is
    /// empty.
    async fn read(
        repository: &Repository,
        point: &RestorePoint,
        only: &str,
        progress: &Progress,
    ) -> Result<Self, RestoreError> {
        let records = repository.meta_records(&point.manifest).await?;
        let mut state = MetaState::load(records.iter().map(|(key, value)| (&key[..], &value[..]))).map_err(corrupt)?;
        let mut at = None;
        let mut created = BTreeMap::new();
        let mut drops = BTreeMap::new();
        let mut links = BTreeSet::new();
        let mut log = repository.log(point);
        while let Some((origin, run)) = log.next().await? {
            progress.check()?;
            if run.group != META_GROUP {
                let commands = run.entries.iter().flat_map(|data| entry::commands(data).unwrap_or_default());
                links.extend(commands.filter_map(joiner).map(|shard| (run.group, shard.0)));
                links.extend(archive::children(&run).into_iter().map(|(child, _)| (run.group, child)));
                continue;
            }
            for data in &run.entries {
                for bytes in entry::commands(data).ok_or_else(|| corrupt("an entry of the meta group is malformed"))? {
                    let MetaCommand { hlc, body, .. } = MetaCommand::decode(bytes).map_err(corrupt)?;
                    let is_archived = origin == Origin::Archive;
                    if is_archived && hlc > point.time.0 && at.is_none() {
                        at = Some(state.clone());
                    }
                    if let Some(Body::DropGame(drop)) = &body
                        && let Some(game) =
                            state.game(&drop.name).filter(|game| !galoo_cluster::meta::is_protected(game))
                        && is_archived
                        && (only.is_empty() || only == game.name)
                    {
                        drops.insert(
                            game.id,
                            DroppedGame { name: game.name.clone(), hlc: Hlc(hlc), before: state.clone() },
                        );
                        if drops.len() > GAMES_MAX {
                            drops.pop_first();
                        }
                    }
                    let (_, changes) = state.apply(bytes).map_err(corrupt)?;
                    let create = match &body {
                        Some(Body::CreateGame(create)) => Some(create),
                        Some(Body::CreatePlacedGame(placed)) => placed.game.as_ref(),
                        _ => None,
                    };
                    if let Some(create) = create
                        && let Some(game) = state.game(&create.name)
                        && is_archived
                        && !changes.is_empty()
                    {
                        created
                            .insert(game.id, state.shards().filter(|shard| shard.game == game.id).cloned().collect());
                    }
                }
            }
        }
        let mut incomplete = log.incomplete_games();
        incomplete.retain(|_, until| *until < point.time);
        Ok(Self { at: at.unwrap_or_else(|| state.clone()), latest: state, created, links, drops, incomplete })
    }

    /// Returns the last drop of a game with this name up to `time`.
    fn last_drop(&self, game: &str, time: Hlc) -> Option<&DroppedGame> {
        self.drops.values().rfind(|drop| drop.name == game && drop.hlc <= time)
    }

    /// Returns whether the archive has the drop of a restored game.
    pub(super) fn was_dropped(&self, game: &str) -> bool {
        self.at.game(game).is_some_and(|game| self.drops.contains_key(&game.id))
    }

    fn end_of(&self, game: &str) -> Option<&MetaState> {
        let Some(id) = self.at.game(game).map(|game| game.id) else { return Some(&self.latest) };
        let exists = self.latest.game(game).is_some_and(|game| game.id == id);
        if exists { Some(&self.latest) } else { self.drops.get(&id).map(|drop| &drop.before) }
    }

    /// Returns whether a restored game is in the newest catalog, or its drop is in the archive.
    pub(super) fn knows_end_of(&self, game: &str) -> bool {
        self.end_of(game).is_some()
    }

    /// Returns the newest known catalog that has a restored game.
    pub(super) fn last_with(&self, game: &str) -> &MetaState {
        self.end_of(game).unwrap_or(&self.at)
    }
}

impl Source {
    /// Returns the id of the cluster that wrote the repository.
    pub(super) fn cluster_id(&self) -> &str {
        &self.repository.marker().cluster_id
    }

    /// Returns whether the backup and its log archive have a game's data up to the restored time.
    pub(super) fn covers(&self, game: &GameRecord) -> bool {
        let has_start = self.catalogs.created.contains_key(&game.id)
            || self.point.manifest.groups.iter().any(|group| group.game == game.id);
        has_start && !self.catalogs.incomplete.contains_key(&game.id)
    }

    /// With `accepts_earlier`, a game that was unavailable at the requested time gets its last restorable time.
    pub(super) async fn choose(
        node: &Arc<Node>,
        request: &StartRestoreRequest,
        accepts_earlier: bool,
        progress: &Progress,
    ) -> Result<Self, RestoreError> {
        let location = repository::normalized(&request.location)?;
        let game = request.game.as_str();
        let repository = Repository::open(&location, &node.config().encryption).await?;
        let target = match (request.backup, request.at_ms) {
            (0, None) => Target::Latest,
            (0, Some(at_ms)) => Target::Time(end_of_millisecond(at_ms)),
            (backup, _) => Target::Backup(backup),
        };
        let is_own = node.meta().backups().schedule.as_ref().is_some_and(|schedule| schedule.location == location)
            && repository.marker().cluster_id == node.identity().cluster_id;
        if is_own && request.backup == 0 {
            let now_ms = node.clock().cluster_time_ms();
            // The archive of an idle cluster rarely advances. This changes nothing, but adds an entry to archive.
            let record =
                RepositoryRecord { location: location.clone(), id: repository.marker().id, ..Default::default() };
            node.backups().change_backups(Change::Register(record)).await?;
            wait_for_archive(&repository, request.at_ms.map_or(now_ms, |at_ms| at_ms.min(now_ms)), progress).await?;
        }
        let (mut point, is_outdated) = find_point(&repository, target, game, accepts_earlier).await?;
        let mut catalogs = Catalogs::read(&repository, &point, game, progress).await?;
        let has_lagged = match catalogs.at.game(game) {
            Some(record) => catalogs.incomplete.contains_key(&record.id),
            None => game.is_empty() && !catalogs.incomplete.is_empty(),
        };
        if target != Target::Latest && has_lagged {
            // A game that lagged in the piece with the restored time may have caught up in a later one.
            point.pieces = repository.all_pieces(&point.manifest).await?;
            catalogs = Catalogs::read(&repository, &point, game, progress).await?;
        }

        if target != Target::Latest || repository.backup_ids().await?.last() != Some(&point.manifest.id) {
            let newest = async {
                Catalogs::read(&repository, &repository.restore_point(Target::Latest, "").await?, game, progress).await
            };
            match newest.await {
                Ok(newest) => {
                    catalogs.latest = newest.latest;
                    catalogs.drops.extend(newest.drops);
                }
                // Damage to newer files may be the reason for the choice of an older time.
                Err(RestoreError::Repository(failure)) if failure.is_corruption() => {
                    progress
                        .note(format!("later revocations of users, keys and grants are unknown, because {failure}"));
                }
                Err(failure) => return Err(failure),
            }
        }
        let outdated_since = (is_outdated && catalogs.at.game(game).is_some()).then_some(point.time);
        if !game.is_empty() && catalogs.at.game(game).is_none() {
            if target != Target::Latest {
                return Err(RestoreError::Refused(format!(
                    "game {game:?} did not exist at that time; without --at and --backup, a dropped game is restored to \
                     just before its drop"
                )));
            }
            (point, catalogs) = last_existence(&repository, game, point, catalogs, progress).await?;
        }
        // An application that creates its game at startup leaves an empty namesake after an accidental drop.
        if let Some(drop) = catalogs.last_drop(game, point.time) {
            let before_ms = drop.hlc.millis().saturating_sub(1);
            progress.note(format!("an earlier game {game:?} was dropped; restore that one with --at {before_ms}"));
        } else if target == Target::Latest
            && let Some(record) = catalogs.at.game(game)
            && let Some(backup) = backup_with_namesake(&repository, record, point.manifest.id).await
        {
            progress.note(format!("an earlier game {game:?} was dropped; restore that one with --backup {backup}"));
        }
        let lagged_since = catalogs.at.game(game).and_then(|record| catalogs.incomplete.get(&record.id)).copied();
        if let Some(until) = lagged_since.or(outdated_since) {
            let reason = format!("game {game:?} was unavailable or not archived after {} (Unix ms)", until.millis());
            if target != Target::Latest && !accepts_earlier {
                return Err(RestoreError::Refused(format!("{reason}; restore that time or an earlier one")));
            }
            progress.note(format!("{reason}, and is restored to that time"));
            point = if until.0 > point.manifest.closed_hlc {
                RestorePoint { time: until, ..point }
            } else {
                RestorePoint::of_backup(point.manifest)
            };
            let earlier = Catalogs::read(&repository, &point, game, progress).await?;
            catalogs = Catalogs { latest: catalogs.latest, drops: catalogs.drops, ..earlier };
            if catalogs.at.game(game).is_none() {
                return Err(RestoreError::Refused(format!("{reason}, which was before its creation")));
            }
        }
        Ok(Self { location, repository, point, catalogs })
    }
}

/// Chooses the files for a target. Also returns whether they end before it, because later backups have omitted `game`.
async fn find_point(
    repository: &Repository,
    target: Target,
    game: &str,
    accepts_earlier: bool,
) -> Result<(RestorePoint, bool), Error> {
    match (repository.restore_point(target, game).await, target) {
        (Err(refusal @ Error::Refused(_)), Target::Time(time)) if accepts_earlier => {
            Ok((repository.last_point(time, game).await?.ok_or(refusal)?, true))
        }
        (Ok(point), Target::Latest) => {
            let newer = repository.backup_ids().await?.pop().filter(|newest| *newest != point.manifest.id);
            let is_outdated = match newer {
                Some(id) => {
                    repository.manifest(id).await.map(|newer| newer.omits(game) && newer.closed_hlc > point.time.0)?
                }
                None => false,
            };
            Ok((point, is_outdated))
        }
        (point, _) => Ok((point?, false)),
    }
}

/// Returns the newest restorable time that the log archive has reached. A backup can be newer, but it lacks the last
/// writes of a game that was dropped before it.
async fn archived_time(repository: &Repository) -> Result<Hlc, Error> {
    let restorable = repository.restore_point(Target::Latest, "").await?.time;
    let Some((chain, last)) = repository.last_piece().await? else { return Ok(restorable) };
    Ok(restorable.min(Hlc(repository.piece(chain, last).await?.closed_hlc)))
}

/// Waits until the archive has the time `time_ms`, so that a restore right after a mistake has the last writes before
/// it.
async fn wait_for_archive(repository: &Repository, time_ms: u64, progress: &Progress) -> Result<(), RestoreError> {
    let began = Instant::now();
    loop {
        progress.check()?;
        match archived_time(repository).await {
            Ok(time) if time < end_of_millisecond(time_ms) && began.elapsed() < ARCHIVE_WAIT_MAX => {}
            Ok(time) if time < end_of_millisecond(time_ms) => {
                let lag_ms = time_ms - time.millis();
                progress.note(format!("the log archive ends {lag_ms} ms early; see `galoo backup status`"));
                return Ok(());
            }
            // The caller meets any error again, unless it does not need the newest backup.
            _ => return Ok(()),
        }
        tokio::time::sleep(ARCHIVE_POLL).await;
    }
}

/// Returns the newest of the last few backups before `before` that has another game with the name of `game`.
///
/// This is only advice, so a backup that cannot be read ends the search.
async fn backup_with_namesake(repository: &Repository, game: &GameRecord, before: u64) -> Option<u64> {
    let older = repository.backup_ids().await.ok()?.into_iter().rev().filter(|backup| *backup < before);
    for backup in older.take(NAMESAKE_BACKUPS_MAX) {
        let records = repository.meta_records(&repository.manifest(backup).await.ok()?).await.ok()?;
        let state = MetaState::load(records.iter().map(|(key, value)| (&key[..], &value[..]))).ok()?;
        if state.game(&game.name).is_some_and(|other| other.id != game.id && other.root_game() != game.root_game()) {
            return Some(backup);
        }
    }
    None
}

/// Finds the last restorable time of a game that the newest point lacks, searching the backups from the newest.
async fn last_existence(
    repository: &Repository,
    game: &str,
    mut point: RestorePoint,
    mut catalogs: Catalogs,
    progress: &Progress,
) -> Result<(RestorePoint, Catalogs), RestoreError> {
    let latest = catalogs.latest.clone();
    let mut older = repository.list().await?.backups;
    loop {
        if let Some(drop) = catalogs.last_drop(game, point.time) {
            point.time = Hlc(drop.hlc.0.saturating_sub(1));
            catalogs = Catalogs::read(repository, &point, game, progress).await?;
            if catalogs.at.game(game).is_some() {
                progress.note(format!("game {game:?} was dropped, and is restored to just before that"));
                return Ok((point, Catalogs { latest, ..catalogs }));
            }
        } else if catalogs.at.game(game).is_some() {
            progress.note(format!("game {game:?} was dropped later; the repository lacks its writes until then"));
            return Ok((point, Catalogs { latest, ..catalogs }));
        }
        older.retain(|backup| {
            backup.id < point.manifest.id && backup.omitted_games.iter().all(|omitted| omitted != game)
        });
        let Some(backup) = older.pop() else {
            return Err(Error::Refused(format!("no backup in the repository has a game {game:?}")).into());
        };
        // Later times belong to the next backup.
        let until_ms = backup.restorable_until_ms.min(Hlc(point.manifest.closed_hlc).millis()).saturating_sub(1);
        let target = if until_ms > backup.time_ms {
            Target::Time(end_of_millisecond(until_ms))
        } else {
            Target::Backup(backup.id)
        };
        point = repository.restore_point(target, game).await?;
        catalogs = Catalogs::read(repository, &point, game, progress).await?;
    }
}
