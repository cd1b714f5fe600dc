//! A backup repository: a directory or an S3 prefix with the files of [`crate::format`].
//!
//! Every read checks the file, so the callers never see corrupt content.

mod catalog;
mod journal;
mod leases;
mod log_reader;
mod snapshot_reader;
mod verify;
mod writer;

use std::{collections::BTreeMap, path::Path as DiskPath, sync::Arc};

use futures::TryStreamExt;
use galoo_objects::{
    Location,
    encryption::{self, KeyId, Keyring},
};
use object_store::{ObjectStoreExt, path::Path};
use prost::Message;
use tokio::task::spawn_blocking;

pub(crate) use self::snapshot_reader::PART_BYTES;
pub use self::{
    catalog::{RestorePoint, Target},
    log_reader::{LogReader, Origin},
    verify::Verifier,
};
use crate::{
    Error, Result,
    format::{
        self, BACKUPS, ENCRYPTED_MAGIC, FILE_BYTES_MAX, Group, MARKER, Manifest, Marker, ObjectRef, Piece, Snapshot,
    },
};

/// Maximum bytes of a location.
const LOCATION_BYTES_MAX: usize = 1_024;
/// Maximum concurrent requests of one reader or writer.
pub(crate) const REQUESTS_MAX: usize = 8;

/// An open repository. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Repository {
    location: Location,
    marker: Marker,
    keys: Arc<Keyring>,
}

/// Returns the form of a location in which it is stored and compared.
///
/// # Errors
/// [`Error::Refused`] if it is neither an absolute directory nor an S3 location. The message omits a location that may
/// contain credentials.
pub fn normalized(location: &str) -> Result<String> {
    let refuse = |reason: &str| Err(Error::Refused(format!("invalid backup location: {reason}")));
    if location.len() > LOCATION_BYTES_MAX {
        return refuse(&format!("it has {} bytes, and the limit is {LOCATION_BYTES_MAX}", location.len()));
    }
    match location.strip_prefix("s3://") {
        Some(bucket_path) if bucket_path.contains(['?', '@']) => {
            refuse("pass S3 credentials in the nodes' AWS_* variables")
        }
        Some(bucket_path) => Ok(format!("s3://{}", bucket_path.trim_end_matches('/'))),
        None if location.starts_with('/') => {
            Ok(DiskPath::new(location).components().collect::<std::path::PathBuf>().display().to_string())
        }
        None => refuse("use an absolute directory or s3://bucket/prefix"),
    }
}

fn unavailable(error: object_store::Error) -> Error {
    Error::Unavailable(format!("the backup store failed: {error}"))
}

fn decode<M: Message + Default>(name: &str, content: &[u8]) -> Result<M> {
    M::decode(content).map_err(|error| Error::corrupt(name, error))
}

/// Removes the encryption of a file, if it has one.
///
/// A missing key is not corruption, so retention does not delete a backup because a node has the wrong key file.
fn decrypted(keys: &Keyring, name: &str, file: Vec<u8>) -> Result<Vec<u8>> {
    if name == MARKER {
        return Ok(file);
    }
    let header = file.strip_prefix(ENCRYPTED_MAGIC).and_then(|rest| rest.split_first_chunk());
    if header.is_none() && !file.starts_with(format::MAGIC) {
        return Err(Error::corrupt(name, "it is not a file of a Galoo backup"));
    }
    let key = keys.find(header.map(|(id, _)| KeyId(u64::from_le_bytes(*id))));
    match key.map_err(|reason| Error::Refused(format!("cannot read {name}: {reason}")))?.zip(header) {
        None => Ok(file),
        Some((key, (_, stored))) => {
            let bytes = encryption::content_bytes(stored.len() as u64);
            key.decrypt(name, bytes, 0..bytes, stored).map_err(|error| Error::corrupt(name, error))
        }
    }
}

impl Repository {
    /// Opens an existing repository of any cluster. It creates nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] if the location is invalid or has no repository.
    pub async fn open(location: &str, keys: &Arc<Keyring>) -> Result<Self> {
        let location = normalized(location)?;
        let absent = || Error::Refused(format!("there is no backup repository at {location}"));
        if location.starts_with('/') && matches!(tokio::fs::try_exists(&location).await, Ok(false)) {
            return Err(absent());
        }
        let mut repository = Self::connect(&location, keys).await?;
        repository.marker = match repository.message(MARKER).await {
            Err(Error::Missing(_)) => return Err(absent()),
            marker => marker?,
        };
        Ok(repository)
    }

    async fn connect(location: &str, keys: &Arc<Keyring>) -> Result<Self> {
        let target = location.to_owned();
        let opened = spawn_blocking(move || Location::open(&target)).await?;
        let location = opened.map_err(|error| Error::Refused(format!("cannot open {location}: {error}")))?;
        Ok(Self { location, marker: Marker::default(), keys: keys.clone() })
    }

    /// Returns the repository's id and that of its cluster.
    pub fn marker(&self) -> &Marker {
        &self.marker
    }

    /// Returns the id of the key that encrypts new files, or 0 if they are not encrypted.
    pub(crate) fn key_id(&self) -> u64 {
        self.keys.active().map_or(0, |key| key.id().0)
    }

    fn path(&self, name: &str) -> Path {
        self.location.path.parts().chain(Path::from(name).parts()).collect()
    }

    /// Returns the names and sizes of the files below a directory.
    pub(crate) async fn files(&self, dir: &str) -> Result<BTreeMap<String, u64>> {
        self.files_after(dir, dir).await
    }

    /// Like [`Self::files`], but lists only the names that follow `after`.
    pub(crate) async fn files_after(&self, dir: &str, after: &str) -> Result<BTreeMap<String, u64>> {
        let root = self.location.path.as_ref().len();
        let listed = match after == dir {
            true => self.location.store.list(Some(&self.path(dir))),
            false => self.location.store.list_with_offset(Some(&self.path(dir)), &self.path(after)),
        };
        let name = |path: &Path| path.as_ref().get(root..).unwrap_or_default().trim_start_matches('/').to_owned();
        listed.map_ok(|file| (name(&file.location), file.size)).try_collect().await.map_err(unavailable)
    }

    /// Reads a file's content. If `hash` is given, the content must have that hexadecimal hash.
    async fn content(&self, name: &str, hash: Option<String>) -> Result<Vec<u8>> {
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => Error::Missing(name.to_owned()),
            error => unavailable(error),
        };
        let found = self.location.store.get(&self.path(name)).await.map_err(failed)?;
        if found.meta.size > FILE_BYTES_MAX {
            return Err(Error::corrupt(name, format!("it exceeds {FILE_BYTES_MAX} bytes")));
        }
        let file = found.bytes().await.map_err(failed)?;
        let keys = self.keys.clone();
        let name = name.to_owned();
        let check = move || match format::unseal(&decrypted(&keys, &name, file.into())?) {
            Ok(content) if hash.is_none_or(|hash| hash == hex::encode(format::hash(&content))) => Ok(content),
            Ok(_) => Err(Error::corrupt(&name, "its content does not match its name")),
            Err(reason) => Err(Error::corrupt(&name, reason)),
        };
        spawn_blocking(check).await?
    }

    async fn message<M: Message + Default>(&self, name: &str) -> Result<M> {
        decode(name, &self.content(name, None).await?)
    }

    /// Reads an object's content.
    pub async fn object(&self, object: &ObjectRef) -> Result<Vec<u8>> {
        self.content(&object.name(), Some(hex::encode(&object.hash))).await
    }

    /// Returns the ids of the complete backups, oldest first.
    pub async fn backup_ids(&self) -> Result<Vec<u64>> {
        let id = |name: String| name.strip_prefix(BACKUPS)?.strip_prefix('/')?.parse().ok();
        Ok(self.files(BACKUPS).await?.into_keys().filter_map(id).collect())
    }

    /// Reads a backup's manifest.
    pub async fn manifest(&self, backup: u64) -> Result<Manifest> {
        let name = format::manifest_name(backup);
        let manifest: Manifest = self.message(&name).await?;
        if manifest.id == backup { Ok(manifest) } else { Err(Error::corrupt(&name, "it describes another backup")) }
    }

    /// Reads the index of a group's snapshot.
    pub async fn snapshot(&self, group: &Group) -> Result<Snapshot> {
        self.snapshot_at(&group.snapshot).await
    }

    /// Reads the index of a snapshot from its object.
    pub(crate) async fn snapshot_at(&self, index: &ObjectRef) -> Result<Snapshot> {
        decode(&index.name(), &self.object(index).await?)
    }

    /// Reads a piece of the log archive.
    pub async fn piece(&self, chain: u64, number: u64) -> Result<Piece> {
        let name = format::piece_name(chain, number);
        let piece: Piece = self.message(&name).await?;
        let is_right = (piece.chain, piece.number) == (chain, number);
        if is_right { Ok(piece) } else { Err(Error::corrupt(&name, "it is a copy of another piece")) }
    }
}
