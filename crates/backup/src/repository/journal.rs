//! The erasure journal. Each part is stored twice, and each manifest lists the parts, so that a deleted file neither
//! goes unnoticed nor brings a player back.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_objects::encryption::KeyId;
use prost::Message;

use super::{REQUESTS_MAX, Repository, decode};
use crate::{
    Error, Result,
    format::{self, ERASURE_COPIES, ERASURES, Journal, Manifest},
};

/// Returns the ids by which a manifest lists the parts with these hashes.
pub(super) fn part_ids(hashes: &BTreeSet<String>) -> BTreeSet<u64> {
    hashes.iter().filter_map(|hash| part_id(hash)).collect()
}

fn part_id(hash: &str) -> Option<u64> {
    u64::from_str_radix(hash.get(..16)?, 16).ok()
}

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
            // A changed key id looks like a missing key.
            Err(error) if error.is_corruption() || matches!(error, Error::Refused(_)) => {
                self.journal_file(ERASURE_COPIES, hash).await.map_err(|_| error)
            }
            content => content,
        }
    }

    async fn newest_readable_manifest(&self) -> Result<Option<Manifest>> {
        for id in self.backup_ids().await?.into_iter().rev() {
            match self.manifest(id).await {
                Err(Error::Missing(_) | Error::Corrupt { .. } | Error::Refused(_)) => {}
                manifest => return manifest.map(Some),
            }
        }
        Ok(None)
    }

    /// Returns the ids of the parts that the newest readable manifest lists. Call it before listing the journal.
    pub(super) async fn expected_journal_parts(&self) -> Result<BTreeSet<u64>> {
        Ok(self.newest_readable_manifest().await?.into_iter().flat_map(|manifest| manifest.journal_parts).collect())
    }

    /// Reads the whole journal, which takes about 150 bytes of memory per erasure. A lost part counts as one missed
    /// erasure.
    pub async fn erasures(&self) -> Result<Journal> {
        let expected = self.expected_journal_parts().await?;
        let hashes = self.all_journal_hashes().await?;
        let lost = expected.difference(&part_ids(&hashes)).count() as u64;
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

    /// Adds a part to the journal, under the key of the newest backup. Another cluster may own the repository, and it
    /// could restore nothing if it lacked the key of one part.
    pub(crate) async fn put_erasures(&self, part: &Journal) -> Result<()> {
        let key = |manifest: Manifest| self.keys.only((manifest.key != 0).then_some(KeyId(manifest.key)));
        let keys = self.newest_readable_manifest().await?.and_then(key).map_or_else(|| self.keys.clone(), Arc::new);
        Self { keys, ..self.clone() }.put_journal_part(part.encode_to_vec()).await
    }

    async fn put_journal_part(&self, content: Vec<u8>) -> Result<()> {
        let hash = hex::encode(format::hash(&content));
        // A verification expects the first file of every part that has the second.
        for name in [ERASURES, ERASURE_COPIES].map(|dir| format!("{dir}/{hash}")) {
            self.put_file(&name, self.sealed(&name, content.clone()).await?).await?;
        }
        Ok(())
    }

    /// Writes the missing copies of parts, or all parts if the key `has_changed`. Returns the ids of the parts that
    /// the journal must have from now on.
    pub(crate) async fn repair_journal(&self, has_changed: bool) -> Result<Vec<u64>> {
        let expected = self.expected_journal_parts().await?;
        let complete = &self.journal_hashes(ERASURE_COPIES).await? & &self.journal_hashes(ERASURES).await?;
        let hashes = self.all_journal_hashes().await?;
        // A part that no manifest lists yet can have an older key.
        let may_have_old_key =
            |hash: &str| self.key_id() != 0 && part_id(hash).is_none_or(|id| !expected.contains(&id));
        for hash in hashes.iter().filter(|hash| has_changed || may_have_old_key(hash) || !complete.contains(*hash)) {
            match self.journal_part(hash).await {
                // A verification reports it. The backup is still needed.
                Err(error) if error.is_corruption() => {}
                content => self.put_journal_part(content?).await?,
            }
        }
        Ok(expected.union(&part_ids(&hashes)).copied().collect())
    }
}
