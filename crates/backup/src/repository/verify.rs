//! Reads and checks the files that backups need, and reports every one that is damaged or missing.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet},
};

use futures::{StreamExt, stream};
use galoo_proto::{Hlc, backup::VerifyBackupsResponse};

use super::{REQUESTS_MAX, Repository, RestorePoint, decode, journal::part_ids};
use crate::{
    Error, Result,
    format::{ERASURE_COPIES, ERASURES, Journal, Manifest, ObjectRef},
};

/// Maximum problems that one verification reports. It stops at this number.
const PROBLEMS_MAX: usize = 1_000;

/// A verification in progress. It reads a file that several backups share only once.
///
/// Its methods fail if the store does not respond. Damage is reported in the progress instead.
pub struct Verifier<'a> {
    repository: &'a Repository,
    /// Called after each file.
    on_progress: Box<dyn FnMut(&VerifyBackupsResponse) + Send + 'a>,
    progress: VerifyBackupsResponse,
    checked: HashSet<ObjectRef>,
}

impl<'a> Verifier<'a> {
    /// Starts a verification. `on_progress` receives the totals and all problems so far.
    pub fn new(repository: &'a Repository, on_progress: impl FnMut(&VerifyBackupsResponse) + Send + 'a) -> Self {
        let (progress, checked) = Default::default();
        Self { repository, on_progress: Box::new(on_progress), progress, checked }
    }

    /// Checks one backup or all of them, with the log archive that continues them and the journal.
    pub async fn backups(mut self, backup: Option<u64>) -> Result<VerifyBackupsResponse> {
        let repository = self.repository;
        let mut ids = repository.backup_ids().await?;
        ids.retain(|id| backup.is_none_or(|backup| backup == *id));
        if ids.is_empty() {
            let which = backup.map_or_else(|| "complete backup".to_owned(), |id| format!("backup {id}"));
            return Err(Error::Refused(format!("the repository has no {which}")));
        }
        let chains = repository.chains().await?;
        let mut pieces = BTreeSet::new();
        let mut oldest_hlc = u64::MAX;
        for id in ids {
            let Some(manifest) = self.count(repository.manifest(id).await, 0)? else { continue };
            oldest_hlc = oldest_hlc.min(manifest.closed_hlc);
            self.snapshots(&manifest).await?;
            self.objects(manifest.log.clone()).await?;
            // Only the oldest backup of a chain reads its pieces, because they include those of the later backups.
            let chain = manifest.chain;
            let mut range = manifest.pieces(&chains);
            if !pieces.insert(chain) {
                range.end = range.end.min(range.start.saturating_add(1));
            }
            if !self.log(&RestorePoint { pieces: range.clone(), ..RestorePoint::of_backup(manifest) }).await? {
                // The reader stops at the first problem.
                for number in range {
                    self.count(repository.piece(chain, number).await, 0)?;
                }
            }
        }
        self.finish(oldest_hlc).await
    }

    /// Checks that the journal is intact and has every erasure after `hlc`.
    async fn finish(mut self, hlc: u64) -> Result<VerifyBackupsResponse> {
        // Erasures were discarded just before the earliest one that was written with the highest count.
        let mut hole = (0, Reverse(0));
        let expected = self.repository.expected_journal_parts().await?;
        let copies = self.repository.journal_hashes(ERASURE_COPIES).await?;
        let hashes = self.repository.all_journal_hashes().await?;
        let lost = expected.difference(&part_ids(&hashes)).count();
        if lost > 0 {
            let reason = format!("both copies of {lost} of its parts were deleted");
            self.count::<()>(Err(Error::corrupt("the erasure journal", reason)), 0)?;
        }
        for hash in hashes {
            if copies.contains(&hash) {
                self.count(self.repository.journal_file(ERASURE_COPIES, &hash).await, 0)?;
            }
            let content = self.repository.journal_file(ERASURES, &hash).await;
            let bytes = content.as_ref().map_or(0, Vec::len) as u64;
            let part = content.and_then(|content| decode::<Journal>(&hash, &content));
            let part = self.count(part, bytes)?.unwrap_or_default();
            let first = part.erasures.iter().map(|erasure| erasure.hlc).min();
            hole = hole.max((part.missed, Reverse(first.unwrap_or(u64::MAX))));
        }
        if let (missed @ 1.., Reverse(until)) = hole
            && hlc < until
        {
            let reason = format!(
                "it lacks {missed} erasures from before {} (Unix ms), when the repository was unreachable",
                Hlc(until).millis()
            );
            self.count::<()>(Err(Error::corrupt("the erasure journal", reason)), 0)?;
        }
        Ok(VerifyBackupsResponse { done: true, ..self.progress })
    }

    /// Counts a file, and records its damage, if any.
    fn count<T>(&mut self, read: Result<T>, bytes: u64) -> Result<Option<T>> {
        self.progress.files += 1;
        self.progress.bytes = self.progress.bytes.saturating_add(bytes);
        let found = match read {
            Err(error) if error.is_corruption() => {
                let problem = error.to_string();
                let problems = &mut self.progress.problems;
                if problems.len() >= PROBLEMS_MAX {
                    return Err(Error::corrupt("the repository", format!("it has over {PROBLEMS_MAX} problems")));
                }
                if !problems.contains(&problem) {
                    problems.push(problem);
                }
                None
            }
            read => Some(read?),
        };
        (self.on_progress)(&self.progress);
        Ok(found)
    }

    async fn snapshots(&mut self, manifest: &Manifest) -> Result<()> {
        for group in &manifest.groups {
            if self.checked.insert(group.snapshot.clone()) {
                let snapshot = self.count(self.repository.snapshot(group).await, group.snapshot.stored_bytes)?;
                self.objects(snapshot.unwrap_or_default().objects().cloned().collect()).await?;
            }
        }
        self.progress.backups += 1;
        Ok(())
    }

    async fn objects(&mut self, mut objects: Vec<ObjectRef>) -> Result<()> {
        let repository = self.repository;
        objects.retain(|object| self.checked.insert(object.clone()));
        let read = |object: ObjectRef| async move { (repository.object(&object).await.map(drop), object.stored_bytes) };
        let mut reads = stream::iter(objects).map(read).buffer_unordered(REQUESTS_MAX).boxed();
        while let Some((read, bytes)) = reads.next().await {
            self.count(read, bytes)?;
        }
        Ok(())
    }

    /// Returns whether the log up to `point` is intact and has no gap.
    async fn log(&mut self, point: &RestorePoint) -> Result<bool> {
        let mut reader = self.repository.log(point);
        loop {
            match reader.next().await {
                Ok(Some(_)) => (self.on_progress)(&self.progress),
                Ok(None) => break,
                Err(error) => return self.count::<()>(Err(error), 0).map(|_| false),
            }
        }
        self.progress.files += point.pieces.end.saturating_sub(point.pieces.start);
        Ok(true)
    }
}
