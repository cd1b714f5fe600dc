//! Moves segment files to the cold tier.

use std::{fs, path::Path, sync::Arc};

use galoo_proto::{GameId, Keyspace, SegmentId, ShardId, record};

use super::{SegmentFiles, remove_if_present, sync_dirs};
use crate::{
    Error, Result,
    segment::{
        blocks::Backing,
        cold::{ColdOptions, ColdStore, ColdTier, Object, marker},
    },
};

impl SegmentFiles {
    /// Returns the locations that the markers in the segment directory `dir` name. A store that is moving has two.
    pub fn cold_locations(dir: &Path) -> Result<std::collections::BTreeSet<String>> {
        Ok(marker::read_all(dir)?.into_iter().filter_map(|(_, marker)| Some(marker.ok()?.location)).collect())
    }

    /// Enables the cold tier. Does not contact the store.
    ///
    /// # Errors
    /// [`Error::DataDir`] if a marker names another location.
    pub fn with_cold(self, store: Arc<dyn ColdStore>, options: ColdOptions) -> Result<Self> {
        let cold = Some(Arc::new(ColdTier::open(&self.dir, store, options)?));
        Ok(Self { cold, ..self })
    }

    /// Returns the cold tier, if it is enabled.
    pub fn cold(&self) -> Option<&Arc<ColdTier>> {
        self.cold.as_ref()
    }

    /// Returns whether a segment's file has moved to the cold tier.
    pub fn is_cold(&self, keyspace: Keyspace, segment: SegmentId) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.holds(keyspace, segment))
    }

    /// Returns the object of a cold segment.
    pub(crate) fn object(&self, keyspace: Keyspace, segment: SegmentId) -> Option<Arc<Object>> {
        self.cold.as_ref()?.marker((keyspace, segment))?.ok()
    }

    /// Moves a segment's file to the cold tier, or copies its inherited object below this directory's prefix. Readers
    /// that have it open are not affected. Holds the file in memory, and waits for other uploads.
    ///
    /// `is_live` must return whether the shard still has the segment. Returns false if it does not, if the segment has
    /// already moved, or if the cold tier is disabled.
    ///
    /// # Errors
    /// [`Error::Remote`] if the store fails. The segment stays readable.
    pub fn offload(
        &self,
        (game, shard, keyspace): (GameId, ShardId, Keyspace),
        record: &record::Segment,
        is_live: impl FnOnce() -> Result<bool>,
    ) -> Result<bool> {
        let Some(cold) = &self.cold else { return Ok(false) };
        let key = (keyspace, SegmentId(record.id));
        let path = self.path(key.0, key.1);
        let contents = || {
            if !is_live()? {
                return Ok(None);
            }
            let length = usize::try_from(record.file_bytes).map_err(|error| Error::row("segment", error))?;
            self.open_bytes(shard, keyspace, record)?.bytes(0, length).map(Some)
        };
        if !cold.upload((key, &path), game, record, contents)? {
            return Ok(false);
        }
        sync_dirs(&path)?;
        remove_if_present(&path, |path| fs::remove_file(path))?;
        self.lock().retain(|open| *open != key);
        self.property_indexes.remove_copies(key.0, key.1)?;
        Ok(true)
    }

    /// Checks that a cold segment's object exists and has the right size, without fetching it. Quarantines the segment
    /// otherwise.
    pub fn probe(&self, shard: ShardId, keyspace: Keyspace, record: &record::Segment) -> Result<()> {
        let origin = self.origin(shard, keyspace, record);
        match origin.open(record)? {
            Backing::Cold(file) => file.probe(&origin),
            Backing::File(_) => Ok(()),
        }
    }
}
