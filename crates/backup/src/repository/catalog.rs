//! Lists backups with the times to which they can be restored, and chooses the backup and the pieces for a restore.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use galoo_proto::{
    Hlc,
    backup::{BackupSummary, ListBackupsResponse},
};

use super::Repository;
use crate::{
    Error, Result,
    format::{self, ARCHIVE, Manifest},
};

/// The piece numbers of each chain of the log archive.
pub(crate) type Chains = BTreeMap<u64, BTreeSet<u64>>;

/// The state that a restore should produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The backup with this id, without the log archive.
    Backup(u64),
    /// The newest backup, and all of the log archive that continues it.
    Latest,
    /// The state at this time.
    Time(Hlc),
}

/// The files that lead to a [`Target`].
#[derive(Clone, Debug, PartialEq)]
pub struct RestorePoint {
    /// The backup to start from.
    pub manifest: Manifest,
    /// The time of the result. Archived entries with a later HLC must not be applied.
    pub time: Hlc,
    /// The pieces of the backup's chain to replay. Empty for the backup alone.
    pub pieces: Range<u64>,
}

impl RestorePoint {
    /// Returns the point of a backup without the log archive.
    pub fn of_backup(manifest: Manifest) -> Self {
        Self { time: Hlc(manifest.closed_hlc), pieces: 0..0, manifest }
    }
}

impl Manifest {
    /// Describes the backup without the log archive.
    pub(crate) fn summary(&self) -> BackupSummary {
        let time_ms = Hlc(self.closed_hlc).millis();
        let games = self.games.clone();
        let bytes = self.bytes;
        let bytes_new = self.bytes_new;
        BackupSummary {
            id: self.id,
            time_ms,
            restorable_until_ms: time_ms,
            games,
            bytes,
            bytes_new,
            omitted_games: self.omitted_games.clone(),
        }
    }

    /// Returns whether a game was unavailable for the backup.
    pub(crate) fn omits(&self, game: &str) -> bool {
        self.omitted_games.iter().any(|omitted| omitted == game)
    }

    /// Returns the range of pieces that continue the backup. Some of them may be missing.
    pub(super) fn pieces(&self, chains: &Chains) -> Range<u64> {
        // Retention keeps the piece before a backup's first one, so a lost piece does not look like an expired archive.
        let has_expired =
            |numbers: &BTreeSet<u64>| self.is_manual && numbers.first().is_some_and(|first| *first > self.first_piece);
        let last = chains.get(&self.chain).filter(|numbers| !has_expired(numbers)).and_then(BTreeSet::last);
        self.first_piece..last.map_or(0, |last| last.saturating_add(1)).max(self.first_piece)
    }
}

impl Repository {
    /// Lists the log archive.
    pub(crate) async fn chains(&self) -> Result<Chains> {
        self.chains_after(ARCHIVE).await
    }

    /// Lists the log archive from the last piece before a backup on.
    async fn chains_since(&self, manifest: &Manifest) -> Result<Chains> {
        self.chains_after(&format::piece_name(manifest.chain, manifest.first_piece.saturating_sub(2))).await
    }

    /// Returns the newest chain and the number of its last piece. It lists only the pieces since the newest backup, so
    /// its cost does not grow with the retention.
    pub(crate) async fn last_piece(&self) -> Result<Option<(u64, u64)>> {
        let last = |mut chains: Chains| chains.pop_last().and_then(|(chain, pieces)| Some((chain, *pieces.last()?)));
        if let Some(id) = self.backup_ids().await?.pop()
            && let Ok(manifest) = self.manifest(id).await
            && let Some(found) = last(self.chains_since(&manifest).await?)
        {
            return Ok(Some(found));
        }
        Ok(last(self.chains().await?))
    }

    async fn chains_after(&self, name: &str) -> Result<Chains> {
        let mut chains = Chains::new();
        for name in self.files_after(ARCHIVE, name).await?.keys() {
            let mut numbers = name.split('/').skip(1).map(str::parse);
            if let (Some(Ok(chain)), Some(Ok(number))) = (numbers.next(), numbers.next()) {
                chains.entry(chain).or_default().insert(number);
            }
        }
        Ok(chains)
    }

    /// Lists the backups. It reads only the manifests and the ends of the archive, so it finds little damage.
    pub async fn list(&self) -> Result<ListBackupsResponse> {
        let ids = self.backup_ids().await?;
        let chains = self.chains().await?;
        let mut backups = Vec::new();
        let mut problems = BTreeSet::new();
        let mut ends = BTreeMap::new();
        let newest = ids.last().copied();
        for id in ids {
            let manifest = match self.manifest(id).await {
                // An older backup may have a key that has been retired.
                Err(error) if error.is_corruption() || (matches!(error, Error::Refused(_)) && Some(id) != newest) => {
                    problems.insert(error.to_string());
                    continue;
                }
                manifest => manifest?,
            };
            let chain = manifest.chain;
            let mut pieces = manifest.pieces(&chains);
            let mut summary = manifest.summary();
            if let Some(missing) = pieces.clone().find(|number| !chains[&chain].contains(number)) {
                problems.insert(Error::Missing(format::piece_name(chain, missing)).to_string());
                pieces.end = missing;
            }
            if let Some(last) = pieces.next_back() {
                let closed = match ends.get(&(chain, last)) {
                    Some(closed) => *closed,
                    None => match self.piece(chain, last).await {
                        Err(error) if error.is_corruption() => {
                            problems.insert(error.to_string());
                            0
                        }
                        piece => piece?.closed_hlc,
                    },
                };
                ends.insert((chain, last), closed);
                summary.restorable_until_ms = summary.time_ms.max(Hlc(closed).millis());
            }
            backups.push(summary);
        }
        let cluster_id = self.marker.cluster_id.clone();
        let problems = problems.into_iter().collect();
        Ok(ListBackupsResponse { cluster_id, backups, problems })
    }

    /// Chooses the backup and the pieces for a restore. It does not check them; see [`super::Verifier`].
    ///
    /// Backups that have omitted `game` are skipped. An empty name skips none.
    ///
    /// # Errors
    /// [`Error::Refused`] if the repository cannot reach the target.
    pub async fn restore_point(&self, target: Target, game: &str) -> Result<RestorePoint> {
        let ids = self.backup_ids().await?;
        let refused =
            |reason: String| Error::Refused(format!("{reason}; `galoo backup list` shows what can be restored"));
        match target {
            Target::Backup(id) if ids.contains(&id) => match self.manifest(id).await? {
                manifest if manifest.omits(game) => {
                    Err(refused(format!("game {game:?} was unavailable for backup {id}")))
                }
                manifest => Ok(RestorePoint::of_backup(manifest)),
            },
            Target::Backup(id) => Err(refused(format!("the repository has no backup {id}"))),
            Target::Latest => self.last_point(Hlc(u64::MAX), game).await?.ok_or_else(|| match ids.is_empty() {
                true => refused("the repository has no complete backup".to_owned()),
                false => refused(format!("game {game:?} was unavailable for every backup")),
            }),
            Target::Time(time) => {
                // A backup's id is the time at which it began.
                for id in ids.into_iter().rev().filter(|id| *id <= time.millis()) {
                    let manifest = self.manifest(id).await?;
                    if manifest.closed_hlc > time.0 || manifest.omits(game) {
                        continue;
                    }
                    if Hlc(manifest.closed_hlc).millis() == time.millis() {
                        return Ok(RestorePoint::of_backup(manifest));
                    }
                    let pieces = self.all_pieces(&manifest).await?;
                    if let Some(last) = self.first_closing(manifest.chain, pieces, time).await? {
                        return Ok(RestorePoint { time, pieces: manifest.first_piece..last + 1, manifest });
                    }
                }
                Err(refused(format!("no backup and log archive cover the time {} (Unix ms)", time.millis())))
            }
        }
    }

    /// Returns the newest backup up to `time` that has not omitted `game`, with all of the archive that continues it.
    pub(crate) async fn last_point(&self, time: Hlc, game: &str) -> Result<Option<RestorePoint>> {
        for id in self.backup_ids().await?.into_iter().rev().filter(|id| *id <= time.millis()) {
            let manifest = self.manifest(id).await?;
            if manifest.closed_hlc > time.0 || manifest.omits(game) {
                continue;
            }
            let pieces = self.all_pieces(&manifest).await?;
            let closed = match pieces.clone().next_back() {
                Some(last) => self.piece(manifest.chain, last).await?.closed_hlc,
                None => 0,
            };
            return Ok(Some(match closed > manifest.closed_hlc {
                true => RestorePoint { manifest, time: Hlc(closed).min(time), pieces },
                false => RestorePoint::of_backup(manifest),
            }));
        }
        Ok(None)
    }

    /// Returns all pieces that continue a backup.
    pub(crate) async fn all_pieces(&self, manifest: &Manifest) -> Result<Range<u64>> {
        Ok(manifest.pieces(&self.chains_since(manifest).await?))
    }

    /// Finds the first of `pieces` that is complete up to `time`, by binary search.
    async fn first_closing(&self, chain: u64, mut pieces: Range<u64>, time: Hlc) -> Result<Option<u64>> {
        let mut found = Ok(None);
        while !pieces.is_empty() {
            let middle = pieces.start.midpoint(pieces.end);
            match self.piece(chain, middle).await {
                Ok(piece) if piece.closed_hlc < time.0 => pieces.start = middle + 1,
                Ok(_) => (found, pieces.end) = (Ok(Some(middle)), middle),
                // Damage matters only if no earlier piece suffices.
                Err(error) if error.is_corruption() => (found, pieces.end) = (Err(error), middle),
                Err(error) => return Err(error),
            }
        }
        found
    }
}
