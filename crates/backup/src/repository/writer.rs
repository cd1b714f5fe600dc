//! Creates a repository, and adds and deletes its files.

use std::sync::Arc;

use futures::{StreamExt, stream};
use galoo_objects::encryption::Keyring;
use object_store::{ObjectStoreExt, PutMode};
use prost::Message;
use tokio::task::spawn_blocking;

use super::{Repository, normalized, unavailable};
use crate::{
    Error, Result,
    format::{self, ENCRYPTED_MAGIC, MARKER, Marker, ObjectRef},
};

impl Repository {
    /// Returns the file `name` that holds `content`.
    pub(crate) async fn sealed(&self, name: &str, content: Vec<u8>) -> Result<Vec<u8>> {
        let keys = self.keys.clone();
        let name = name.to_owned();
        let seal = move || {
            let file = format::seal(&content)?;
            let Some(key) = keys.active().filter(|_| name != MARKER) else { return Ok(file) };
            let header = [ENCRYPTED_MAGIC.as_slice(), &key.id().0.to_le_bytes()].concat();
            key.encrypt(&name, &file).map(|stored| [header, stored].concat())
        };
        spawn_blocking(seal).await?.map_err(|error| Error::Refused(format!("cannot encode a backup file: {error}")))
    }

    /// Opens a cluster's repository, and creates it if there is none.
    ///
    /// # Errors
    /// [`Error::Refused`] if it belongs to another cluster.
    pub(crate) async fn create(location: &str, cluster_id: &str, keys: &Arc<Keyring>) -> Result<Self> {
        let mut repository = Self::connect(&normalized(location)?, keys).await?;
        if let Err(Error::Missing(_)) = repository.content(MARKER, None).await {
            repository.put_new(MARKER, &Marker { cluster_id: cluster_id.to_owned(), id: rand::random() }).await?;
        }
        repository.marker = repository.message(MARKER).await?;
        repository.owned_by(cluster_id, location)
    }

    /// Returns the repository if it belongs to the cluster.
    pub(crate) fn owned_by(self, cluster_id: &str, location: &str) -> Result<Self> {
        if self.marker.cluster_id == cluster_id {
            if let Some(dir) = self.location.uri.strip_prefix("file://") {
                galoo_objects::make_private(dir.as_ref());
            }
            return Ok(self);
        }
        Err(Error::Refused(format!(
            "{location} holds the backups of cluster {}, and this is cluster {cluster_id}; use another location",
            self.marker.cluster_id
        )))
    }

    /// Writes a file that is named by its content, so that replacing it changes nothing.
    pub(crate) async fn put_file(&self, name: &str, file: Vec<u8>) -> Result<()> {
        self.location.store.put(&self.path(name), file.into()).await.map(drop).map_err(unavailable)
    }

    /// Writes a file unless it exists. Returns whether it did not.
    pub(crate) async fn put_new(&self, name: &str, message: &impl Message) -> Result<bool> {
        // If the directory has been unmounted, a write would create it again on the local disk.
        if name != MARKER && self.location.uri.starts_with("file:") {
            let marker = self.content(MARKER, None).await;
            marker.map_err(|error| Error::Unavailable(format!("{}: {error}", self.location.uri)))?;
        }
        let file = self.sealed(name, message.encode_to_vec()).await?;
        match self.location.store.put_opts(&self.path(name), file.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Writes an object of a backup.
    pub(crate) async fn put_object(&self, backup: u64, content: Vec<u8>) -> Result<ObjectRef> {
        let (hash, content) = spawn_blocking(move || (format::hash(&content), content)).await?;
        let (object, file) = self.sealed_object(backup, hash, content).await?;
        self.put_file(&object.name(), file).await.map(|()| object)
    }

    /// Returns an object's reference and its file.
    pub(crate) async fn sealed_object(
        &self,
        backup: u64,
        hash: Vec<u8>,
        content: Vec<u8>,
    ) -> Result<(ObjectRef, Vec<u8>)> {
        let object = ObjectRef { backup, hash, stored_bytes: 0 };
        let file = self.sealed(&object.name(), content).await?;
        Ok((ObjectRef { stored_bytes: file.len() as u64, ..object }, file))
    }

    /// Deletes files. A missing one is skipped.
    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut deletions = self.location.store.delete_stream(stream::iter(paths).boxed());
        while let Some(deleted) = deletions.next().await {
            match deleted {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(unavailable(error)),
            }
        }
        Ok(())
    }
}
