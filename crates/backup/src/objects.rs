//! Uploads the objects of one backup, skipping those that the repository has.
//!
//! A backup shares objects only with the newest complete backup, which retention never deletes, and with its own
//! earlier attempts. It writes new objects to its own directory. Retention therefore cannot delete an object that a
//! running backup has found, however long a deposed coordinator delays the deletion.

use std::collections::{BTreeMap, HashMap};

use galoo_proto::{backup::Job, record};
use prost::Message;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::warn;

use crate::{
    Result,
    format::{self, OBJECTS, ObjectRef, SegmentSnapshot, Snapshot},
    repository::{REQUESTS_MAX, Repository},
};

/// Returns a hash that identifies a segment's file without reading it. The record has the file's length, the CRC of
/// each block, and the ranges of its sequence numbers, times and tokens.
fn fingerprint(game: u64, record: &record::Segment) -> Vec<u8> {
    format::hash(&[&game.to_le_bytes()[..], &record.encode_to_vec()].concat())
}

/// The objects that a backup can reference. It takes about 300 bytes of memory per object of the repository.
pub(crate) struct Objects {
    repository: Repository,
    backup: u64,
    /// The stored objects by hash.
    stored: HashMap<Vec<u8>, ObjectRef>,
    /// The sizes of the files that earlier attempts uploaded, by name.
    resumed: BTreeMap<String, u64>,
    /// The parts of the stored segment files, by [`fingerprint`].
    segments: HashMap<Vec<u8>, Vec<ObjectRef>>,
    /// The replica from which the previous backup read each group.
    pub(crate) previous_nodes: HashMap<u64, u64>,
    uploads: JoinSet<Result<ObjectRef>>,
    /// The bytes that have been uploaded.
    pub(crate) bytes_uploaded: u64,
}

impl Objects {
    /// Lists the repository and reads the indexes of the newest backup.
    pub(crate) async fn load(repository: &Repository, job: &Job) -> Result<Self> {
        let mut files = repository.files(OBJECTS).await?;
        let mut objects = Self {
            repository: repository.clone(),
            backup: job.id,
            stored: HashMap::new(),
            resumed: files.split_off(&format!("{OBJECTS}/{:020}", job.id)),
            segments: HashMap::new(),
            previous_nodes: HashMap::new(),
            uploads: JoinSet::new(),
            bytes_uploaded: 0,
        };
        if let Some(previous) = repository.backup_ids().await?.pop().filter(|_| !job.full) {
            match objects.share(previous, &files).await {
                Err(error) if error.is_corruption() => warn!(previous, %error, "the previous backup is damaged"),
                shared => shared?,
            }
        }
        Ok(objects)
    }

    async fn share(&mut self, previous: u64, files: &BTreeMap<String, u64>) -> Result<()> {
        let is_present = |object: &ObjectRef| files.get(&object.name()) == Some(&object.stored_bytes);
        let manifest = self.repository.manifest(previous).await?;
        if manifest.key != self.repository.key_id() {
            // The new backup must not depend on the old key.
            return Ok(());
        }
        for group in manifest.groups {
            self.previous_nodes.insert(group.id, group.node);
            let snapshot = self.repository.snapshot(&group).await?;
            for object in snapshot.objects().chain([&group.snapshot]).filter(|object| is_present(object)) {
                self.stored.insert(object.hash.clone(), object.clone());
            }
            let segments = snapshot.keyspaces.into_iter().flat_map(|keyspace| keyspace.segments);
            for SegmentSnapshot { record, parts } in segments.filter(|segment| segment.parts.iter().all(is_present)) {
                self.segments.insert(fingerprint(group.game, &record), parts);
            }
        }
        Ok(())
    }

    /// Returns the parts of a segment's file, if it is stored.
    pub(crate) fn segment(&self, game: u64, record: &record::Segment) -> Option<Vec<ObjectRef>> {
        self.segments.get(&fingerprint(game, record)).cloned()
    }

    /// Starts uploading an object unless it is stored. The result is valid once [`Self::finish`] has succeeded.
    pub(crate) async fn add(&mut self, content: Vec<u8>) -> Result<ObjectRef> {
        let (hash, content) = spawn_blocking(move || (format::hash(&content), content)).await?;
        if let Some(object) = self.stored.get(&hash) {
            return Ok(object.clone());
        }
        let (object, file) = self.repository.sealed_object(self.backup, hash, content).await?;
        // An earlier attempt may have run on a node with another key, which gives a file of the same size.
        if self.repository.key_id() != 0 || self.resumed.get(&object.name()) != Some(&object.stored_bytes) {
            self.wait(REQUESTS_MAX - 1).await?;
            let repository = self.repository.clone();
            let object = object.clone();
            self.uploads.spawn(async move { repository.put_file(&object.name(), file).await.map(|()| object) });
        }
        Ok(object)
    }

    /// Waits until at most `running` uploads are left.
    async fn wait(&mut self, running: usize) -> Result<()> {
        while self.uploads.len() > running
            && let Some(uploaded) = self.uploads.join_next().await
        {
            let object = uploaded??;
            self.bytes_uploaded += object.stored_bytes;
            self.stored.insert(object.hash.clone(), object);
        }
        Ok(())
    }

    /// Uploads the index of a snapshot, and waits until all of its objects are stored.
    pub(crate) async fn finish(&mut self, game: u64, snapshot: &Snapshot) -> Result<ObjectRef> {
        let index = self.add(snapshot.encode_to_vec()).await?;
        self.wait(0).await?;
        for segment in snapshot.keyspaces.iter().flat_map(|keyspace| &keyspace.segments) {
            self.segments.insert(fingerprint(game, &segment.record), segment.parts.clone());
        }
        Ok(index)
    }
}
