//! Deletes expired backups, and the objects and archive pieces that no remaining backup needs.
//!
//! Manifests go first, so an interrupted run leaves only unreferenced files. The newest backup always stays, and so do
//! the objects of later backups, which may be running ([`crate::objects`]). The erasure journal is never deleted.
//!
//! A schedule deletes only the backups that it has taken. Nothing is deleted while the repository has a lease.

use galoo_proto::Hlc;
use tracing::info;

use crate::{
    Error, Result,
    format::{self, Manifest, OBJECTS},
    repository::Repository,
};

/// The part of the log archive that stays with a backup.
#[derive(Clone, Copy)]
pub(crate) enum Pieces {
    /// Every piece from the backup's first one on.
    AllLater,
    /// The rest of the backup's chain, which an earlier schedule has written.
    OwnChain,
    /// None: a manual backup outlasts the schedule's retention, and must not keep the archive from expiring.
    None,
}

/// What the kept backups need from older ones.
#[derive(Default)]
struct Needs {
    /// Whether one of them can restore the time of expiry.
    has_base: bool,
    /// The games that they have omitted, and whose previous copy has not been found yet.
    omitted: Vec<String>,
}

impl Needs {
    /// Returns whether a backup stays. Call it for each backup, from the newest.
    fn keeps(&mut self, manifest: &Manifest, expiry: Hlc, is_newest: bool) -> bool {
        let is_old = manifest.closed_hlc < expiry.0;
        // The times between `expiry` and the next backup are restored from this one and its log archive.
        let is_base = is_old && !self.has_base && manifest.chain != 0;
        self.has_base |= is_old;
        let has_last_copy = self.omitted.iter().any(|game| manifest.games.contains(game));
        self.omitted.retain(|game| !manifest.games.contains(game));
        let is_restorable = is_newest || !is_old || is_base;
        if is_restorable {
            self.omitted.extend_from_slice(&manifest.omitted_games);
        }
        is_restorable || has_last_copy
    }
}

/// Deletes the backups that the schedule has taken since `since_ms`, and that no restore to `expiry` or a later time
/// needs. Unless one has expired or `sweep` is true, it does not look for unreferenced files.
///
/// # Errors
/// If a manifest or an index of a remaining backup is damaged, no object is deleted.
pub(crate) async fn apply(repository: &Repository, expiry: Hlc, since_ms: u64, sweep: bool) -> Result<()> {
    let ids = repository.backup_ids().await?;
    let Some(&newest) = ids.last() else { return Ok(()) };
    let mut expired = Vec::new();
    let mut remaining = Vec::new();
    let mut needs = Needs::default();
    for id in ids.into_iter().rev() {
        let is_earlier = id < since_ms;
        let (is_needed, is_manual) = match repository.manifest(id).await {
            // A backup shows a time after its id, so a damaged one expires by its id.
            Err(error) if error.is_corruption() => (id == newest || id >= expiry.millis(), false),
            manifest => manifest.map(|manifest| (needs.keeps(&manifest, expiry, id == newest), manifest.is_manual))?,
        };
        match (is_earlier, is_needed, is_manual) {
            (true, ..) => remaining.push((id, Pieces::OwnChain)),
            (_, true, _) => remaining.push((id, Pieces::AllLater)),
            (_, _, true) => remaining.push((id, Pieces::None)),
            _ => expired.push(id),
        }
    }
    if (expired.is_empty() && !sweep) || repository.is_leased().await? {
        return Ok(());
    }
    if !expired.is_empty() {
        // The others stay as long as the newest one is unreadable.
        repository.manifest(newest).await?;
        repository.delete(expired.iter().copied().map(format::manifest_name).collect()).await?;
        info!(backups = expired.len(), "deleted expired backups");
    }
    delete_unreferenced(repository, &remaining, newest).await
}

/// Deletes the manifest of a backup. Pass the result to [`delete_unreferenced`], and `backup` or a later id.
pub(crate) async fn delete(repository: &Repository, backup: u64) -> Result<Vec<(u64, Pieces)>> {
    let mut ids = repository.backup_ids().await?;
    if ids.extract_if(.., |id| *id == backup).count() == 0 {
        return Err(Error::Refused(format!("the repository has no backup {backup}")));
    }
    if repository.is_leased().await? {
        return Err(Error::Refused("a restore or a verification is reading the repository; retry later".to_owned()));
    }
    repository.delete(vec![format::manifest_name(backup)]).await?;
    Ok(ids.into_iter().map(|id| (id, Pieces::AllLater)).collect())
}

/// Deletes the pieces, and the objects of backups up to `newest`, that the `remaining` backups do not need.
pub(crate) async fn delete_unreferenced(
    repository: &Repository,
    remaining: &[(u64, Pieces)],
    newest: u64,
) -> Result<()> {
    let mut objects = repository.files(OBJECTS).await?;
    objects.split_off(&format!("{OBJECTS}/{:020}", newest.saturating_add(1)));
    let mut first_needed = None;
    let mut ended_chains = Vec::new();
    for &(id, pieces) in remaining {
        let manifest = repository.manifest(id).await?;
        for group in &manifest.groups {
            let snapshot = repository.snapshot(group).await?;
            for object in snapshot.objects().chain([&group.snapshot]) {
                objects.remove(&object.name());
            }
        }
        for object in &manifest.log {
            objects.remove(&object.name());
        }
        // The piece before the first one stays too: it may be the last, from which the archive continues.
        let first = (manifest.chain != 0).then_some((manifest.chain, manifest.first_piece.saturating_sub(1)));
        match pieces {
            Pieces::AllLater => first_needed = first_needed.into_iter().chain(first).min(),
            Pieces::OwnChain => ended_chains.extend(first),
            Pieces::None => {}
        }
    }
    let mut pieces = Vec::new();
    for (chain, numbers) in repository.chains().await? {
        let is_continuation = |number| ended_chains.iter().any(|(ended, first)| *ended == chain && number >= *first);
        let is_old = |number| remaining.is_empty() || Some((chain, number)) < first_needed;
        let unneeded = numbers.into_iter().filter(|number| is_old(*number) && !is_continuation(*number));
        pieces.extend(unneeded.map(|number| format::piece_name(chain, number)));
    }
    let files = objects.len() + pieces.len();
    repository.delete(objects.into_keys().chain(pieces).collect()).await?;
    if files > 0 {
        info!(files, "deleted unreferenced backup files");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copy_of_a_game_stays_while_a_retained_backup_omits_it() {
        let backup = |closed_hlc, games: &[&str], omitted: &[&str]| Manifest {
            closed_hlc,
            games: games.iter().map(|game| (*game).to_owned()).collect(),
            omitted_games: omitted.iter().map(|game| (*game).to_owned()).collect(),
            ..Manifest::default()
        };
        // The game was lost after the second backup, and dropped before the last.
        let backups = [
            backup(5, &[], &[]),
            backup(4, &[], &["g"]),
            backup(3, &[], &["g"]),
            backup(2, &["g"], &[]),
            backup(1, &["g"], &[]),
        ];
        let retained = |expiry| {
            let mut needs = Needs::default();
            let retained = backups.iter().filter(|backup| needs.keeps(backup, Hlc(expiry), backup.closed_hlc == 5));
            retained.map(|backup| backup.closed_hlc).collect::<Vec<_>>()
        };
        assert_eq!(retained(4), [5, 4, 2]);
        assert_eq!(retained(5), [5]);
    }
}
