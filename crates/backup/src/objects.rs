//! Uploads the objects of one snapshot, skipping those that its [bases](crate::bases) or an earlier attempt have stored.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_proto::record;
use prost::Message;
use tokio::task::{JoinSet, spawn_blocking};

use crate::{
    Result,
    format::{self, OBJECTS, ObjectRef, SegmentSnapshot, Snapshot},
    repository::{REQUESTS_MAX, Repository},
};

/// Returns a hash that identifies a segment's file without reading it. The record has the file's length, the CRC of
/// each block, and the ranges of its sequence numbers, times and tokens.
fn fingerprint(record: &record::Segment) -> Vec<u8> {
    format::hash(&record.encode_to_vec())
}

/// The objects that a snapshot can reference. It takes about 300 bytes of memory per object of the bases.
pub(crate) struct Objects {
    store: Arc<Store>,
    /// The parts of the stored segment files, by [`fingerprint`].
    segments: HashMap<Vec<u8>, Vec<ObjectRef>>,
    /// The running uploads. Each returns its index in `added`, its object, and the bytes that it has uploaded.
    uploads: JoinSet<Result<(usize, ObjectRef, u64)>>,
    /// The objects since the last call of [`Self::take_added`]. Those of running uploads are still empty.
    added: Vec<ObjectRef>,
    /// The bytes that have been uploaded.
    pub(crate) bytes_uploaded: u64,
}

/// The state that the uploads share.
struct Store {
    repository: Repository,
    backup: u64,
    /// The stored objects by hash.
    stored: Mutex<HashMap<Vec<u8>, ObjectRef>>,
    /// The sizes of the files that earlier attempts uploaded, by name.
    resumed: BTreeMap<String, u64>,
}

impl Store {
    fn stored(&self) -> MutexGuard<'_, HashMap<Vec<u8>, ObjectRef>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Uploads an object unless it is stored. Returns it with the number of bytes uploaded.
    async fn upload(&self, content: Vec<u8>) -> Result<(ObjectRef, u64)> {
        let (hash, content) = spawn_blocking(move || (format::hash(&content), content)).await?;
        if let Some(object) = self.stored().get(&hash) {
            return Ok((object.clone(), 0));
        }
        let (object, file) = self.repository.sealed_object(self.backup, hash, content).await?;
        // An earlier attempt may have run on a node with another key, which gives a file of the same size.
        if self.repository.key_id() == 0 && self.resumed.get(&object.name()) == Some(&object.stored_bytes) {
            return Ok((object, 0));
        }
        self.repository.put_file(&object.name(), file).await?;
        self.stored().insert(object.hash.clone(), object.clone());
        let bytes = object.stored_bytes;
        Ok((object, bytes))
    }
}

impl Objects {
    /// Reads the indexes of `bases`, which belong to the snapshot's game. With `is_retry`, it also lists the backup's
    /// own objects.
    pub(crate) async fn load(repository: Repository, backup: u64, bases: &[ObjectRef], is_retry: bool) -> Result<Self> {
        let resumed = match is_retry {
            true => repository.files(&format!("{OBJECTS}/{backup:020}")).await?,
            false => BTreeMap::new(),
        };
        let mut stored = HashMap::new();
        let mut segments = HashMap::new();
        for index in bases {
            let snapshot = repository.snapshot_at(index).await?;
            stored.extend(snapshot.objects().chain([index]).map(|object| (object.hash.clone(), object.clone())));
            let files = snapshot.keyspaces.into_iter().flat_map(|keyspace| keyspace.segments);
            segments.extend(files.map(|SegmentSnapshot { record, parts }| (fingerprint(&record), parts)));
        }
        let store = Arc::new(Store { repository, backup, stored: Mutex::new(stored), resumed });
        Ok(Self { store, segments, uploads: JoinSet::new(), added: Vec::new(), bytes_uploaded: 0 })
    }

    /// Returns the parts of a segment's file, if it is stored.
    pub(crate) fn segment(&self, record: &record::Segment) -> Option<Vec<ObjectRef>> {
        self.segments.get(&fingerprint(record)).cloned()
    }

    /// Starts hashing, compressing and uploading an object, while the caller reads the next one.
    pub(crate) async fn add(&mut self, content: Vec<u8>) -> Result<()> {
        self.wait(REQUESTS_MAX - 1).await?;
        let store = self.store.clone();
        let index = self.added.len();
        self.added.push(ObjectRef::default());
        self.uploads.spawn(async move { store.upload(content).await.map(|(object, bytes)| (index, object, bytes)) });
        Ok(())
    }

    /// Waits until at most `running` uploads are left.
    async fn wait(&mut self, running: usize) -> Result<()> {
        while self.uploads.len() > running
            && let Some(uploaded) = self.uploads.join_next().await
        {
            let (index, object, bytes) = uploaded??;
            self.added[index] = object;
            self.bytes_uploaded += bytes;
        }
        Ok(())
    }

    /// Waits until the objects that were added since the last call are stored, and returns them in that order.
    pub(crate) async fn take_added(&mut self) -> Result<Vec<ObjectRef>> {
        self.wait(0).await?;
        Ok(std::mem::take(&mut self.added))
    }

    /// Uploads the index of a snapshot whose objects are stored.
    pub(crate) async fn finish(&mut self, snapshot: &Snapshot) -> Result<ObjectRef> {
        let (index, bytes) = self.store.upload(snapshot.encode_to_vec()).await?;
        self.bytes_uploaded += bytes;
        Ok(index)
    }
}
