//! Deletes expired backups, and the objects and archive pieces that no remaining backup needs.
//!
//! Manifests go first, so an interrupted run leaves only unreferenced files. The newest backup always stays, and so do
//! the objects of later backups, which may be running ([`crate::objects`]). The erasure journal is never deleted.

use galoo_proto::Hlc;
use tracing::info;

use crate::{
    Result,
    format::{self, Manifest, OBJECTS},
    repository::Repository,
};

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

/// Deletes the backups that no restore to `expiry` or a later time needs. Unless one has expired or `sweep` is true, it
/// does not look for unreferenced files.
///
/// # Errors
/// If a manifest or an index of a remaining backup is damaged, no object is deleted.
pub(crate) async fn apply(repository: &Repository, expiry: Hlc, sweep: bool) -> Result<()> {
    let ids = repository.backup_ids().await?;
    let Some(&newest) = ids.last() else { return Ok(()) };
    let mut expired = Vec::new();
    let mut remaining = Vec::new();
    let mut needs = Needs::default();
    for id in ids.into_iter().rev() {
        let manifest = match repository.manifest(id).await {
            // A backup shows a time after its id, so a damaged one expires by its id.
            Err(error) if error.is_corruption() => {
                if id != newest && id < expiry.millis() {
                    expired.push(id)
                } else {
                    remaining.push(id)
                }
                continue;
            }
            manifest => manifest?,
        };
        if needs.keeps(&manifest, expiry, id == newest) { remaining.push(id) } else { expired.push(id) }
    }
    if expired.is_empty() && !sweep {
        return Ok(());
    }
    if !expired.is_empty() {
        // The others stay as long as the newest one is unreadable.
        repository.manifest(newest).await?;
        repository.delete(expired.iter().copied().map(format::manifest_name).collect()).await?;
    }

    let mut objects = repository.files(OBJECTS).await?;
    objects.split_off(&format!("{OBJECTS}/{:020}", newest.saturating_add(1)));
    let mut first_needed = None;
    for id in remaining {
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
        first_needed = first_needed.into_iter().chain(first).min();
    }
    let mut pieces = Vec::new();
    for (chain, numbers) in repository.chains().await? {
        let unneeded = numbers.into_iter().filter(|number| Some((chain, *number)) < first_needed);
        pieces.extend(unneeded.map(|number| format::piece_name(chain, number)));
    }
    let backups = expired.len();
    let files = objects.len() + pieces.len();
    repository.delete(objects.into_keys().chain(pieces).collect()).await?;
    if backups + files > 0 {
        info!(backups, files, "deleted expired backup files");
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
