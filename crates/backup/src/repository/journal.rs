//! The erasure journal. Each part is stored twice, and each manifest counts the parts, so that a deleted file neither
//! goes unnoticed nor brings a player back.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;

use super::{REQUESTS_MAX, Repository, decode};
use crate::{
    Error, Result,
    format::{self, ERASURE_COPIES, ERASURES, Journal},
};

impl Repository {
    /// Returns the hashes that name the parts in one of the journal's directories.
    pub(super) async fn journal_hashes(&self, dir: &str) -> Result<BTreeSet<String>> {
        let hash = |name: String| name.rsplit('/').next().unwrap_or_default().to_owned();
        Ok(self.files(dir).await?.into_keys().map(hash).collect())
    }

    /// Returns the hashes of all parts that have at least one copy.
    pub(super) async fn all_journal_hashes(&self) -> Result<BTreeSet<String>> {
        Ok(&self.journal_hashes(ERASURE_COPIES).await? | &self.journal_hashes(ERASURES).await?)
    }

    pub(super) async fn journal_file(&self, dir: &str, hash: &str) -> Result<Vec<u8>> {
        self.content(&format!("{dir}/{hash}"), Some(hash.to_owned())).await
    }

    /// Reads a part from whichever copy is intact.
    async fn journal_part(&self, hash: &str) -> Result<Vec<u8>> {
        match self.journal_file(ERASURES, hash).await {
            Err(error) if error.is_corruption() => self.journal_file(ERASURE_COPIES, hash).await.map_err(|_| error),
            content => content,
        }
    }

    /// Returns the number of parts that the newest readable manifest has counted.
    pub(super) async fn journal_parts_min(&self) -> Result<u64> {
        for id in self.backup_ids().await?.into_iter().rev() {
            match self.manifest(id).await {
                Err(Error::Missing(_) | Error::Corrupt { .. } | Error::Refused(_)) => {}
                manifest => return Ok(manifest?.journal_parts),
            }
        }
        Ok(0)
    }

    /// Reads the whole journal, which takes about 150 bytes of memory per erasure. A lost part counts as one missed
    /// erasure.
    pub async fn erasures(&self) -> Result<Journal> {
        // The count is read first, because both it and the journal only grow.
        let parts_min = self.journal_parts_min().await?;
        let hashes = self.all_journal_hashes().await?;
        let lost = parts_min.saturating_sub(hashes.len() as u64);
        let read = |hash: String| async move { decode::<Journal>(&hash, &self.journal_part(&hash).await?) };
        let mut parts = stream::iter(hashes).map(read).buffered(REQUESTS_MAX).boxed();
        let mut all = Journal::default();
        while let Some(part) = parts.try_next().await? {
            all.erasures.extend(part.erasures);
            all.missed = all.missed.max(part.missed);
        }
        all.missed += lost;
        Ok(all)
    }

    /// Adds a part to the journal.
    pub(crate) async fn put_erasures(&self, part: &Journal) -> Result<()> {
        self.put_journal_part(part.encode_to_vec()).await
    }

    async fn put_journal_part(&self, content: Vec<u8>) -> Result<()> {
        let hash = hex::encode(format::hash(&content));
        // A verification expects the first file of every part that has the second.
        for name in [ERASURES, ERASURE_COPIES].map(|dir| format!("{dir}/{hash}")) {
            self.put_file(&name, self.sealed(&name, content.clone()).await?).await?;
        }
        Ok(())
    }

    /// Writes the missing copies of parts, or all parts if the key `has_changed`. Returns the number of parts that the
    /// journal must have from now on.
    pub(crate) async fn repair_journal(&self, has_changed: bool) -> Result<u64> {
        let parts_min = self.journal_parts_min().await?;
        let complete = &self.journal_hashes(ERASURE_COPIES).await? & &self.journal_hashes(ERASURES).await?;
        let hashes = self.all_journal_hashes().await?;
        for hash in hashes.iter().filter(|hash| has_changed || !complete.contains(*hash)) {
            match self.journal_part(hash).await {
                // A verification reports it. The backup is still needed.
                Err(error) if error.is_corruption() => {}
                content => self.put_journal_part(content?).await?,
            }
        }
        Ok(parts_min.max(hashes.len() as u64))
    }
}
