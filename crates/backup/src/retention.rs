//! Deletes expired backups, and the objects and archive pieces that no remaining backup needs.
//!
//! Manifests go first, so an interrupted run leaves only unreferenced files. The newest backup always stays, and so do
//! the objects of later backups, which may be running ([`crate::objects`]). The erasure journal is never deleted.

use galoo_proto::Hlc;
use tracing::info;

use crate::{
    Result,
    format::{self, OBJECTS},
    repository::Repository,
};

/// Deletes the backups that show a time before `expiry`. Unless one has expired or `sweep` is true, it does not look
/// for unreferenced files.
///
/// # Errors
/// If a manifest or an index of a remaining backup is damaged, no object is deleted.
pub(crate) async fn apply(repository: &Repository, expiry: Hlc, sweep: bool) -> Result<()> {
    let ids = repository.backup_ids().await?;
    let Some(&newest) = ids.last() else { return Ok(()) };
    let mut expired = Vec::new();
    let mut remaining = Vec::new();
    for id in ids {
        // A backup shows a time after its id, so only older ones need to be read. A damaged one expires by its id.
        let has_expired = id != newest
            && id < expiry.millis()
            && match repository.manifest(id).await {
                Err(error) if error.is_corruption() => true,
                manifest => manifest?.closed_hlc < expiry.0,
            };
        if has_expired { expired.push(id) } else { remaining.push(id) }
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
