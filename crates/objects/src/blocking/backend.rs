//! The requests of a [`super::BlockingStore`], on a directory or a bucket.
//!
//! A directory is accessed without `object_store`, which needs it to exist from the start, does not sync deletions, and
//! hides the temporary files of interrupted writes.

use std::{
    fs, io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path as DiskPath, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use object_store::{
    ClientConfigKey, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    path::Path,
};
use tokio::task::spawn_blocking;

use crate::{
    Error, Location,
    durable::{self, StagedFile},
};

/// How often the S3 client repeats a request after a transient failure.
const RETRIES_MAX: usize = 3;
/// The suffix of the temporary file `.NAME#1` of an object that is written only once.
const TEMPORARY_SUFFIX: &str = "#1";

pub(super) enum Backend {
    Directory(PathBuf),
    Bucket(Location),
}

/// The last name components of the entries directly below a prefix.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) objects: Vec<String>,
    pub(super) prefixes: Vec<String>,
}

fn key(bucket: &Location, name: &str) -> io::Result<Path> {
    Path::parse(format!("{}/{name}", bucket.path)).map_err(io::Error::other)
}

/// Runs blocking work on `path`, and names the path in its error.
async fn on_disk<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&DiskPath) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let work =
        move || work(&path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())));
    spawn_blocking(work).await?
}

/// Turns "not found" into `None`.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn delete_file(path: &DiskPath) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    if_present(fs::remove_file(path))?;
    if_present(fs::remove_file(dir.join(format!(".{}{TEMPORARY_SUFFIX}", name.display()))))?;
    if_present(durable::sync_dir(dir))?;
    // A prefix ends with its last object, as in a bucket. This fails while the directory has other entries.
    let _ = fs::remove_dir(dir);
    Ok(())
}

fn list_dir(dir: &DiskPath) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in if_present(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if entry.file_type()?.is_dir() {
            listing.prefixes.push(name);
        } else {
            let unfinished = name.strip_prefix('.').and_then(|name| name.strip_suffix(TEMPORARY_SUFFIX));
            listing.objects.push(unfinished.unwrap_or(&name).to_owned());
        }
    }
    Ok(listing)
}

impl Backend {
    pub(super) fn open(target: &str, timeout: Duration) -> Result<Self, Error> {
        let Some(bucket_path) = target.strip_prefix("s3://") else {
            return crate::absolute(target).map(|dir| Self::Directory(dir.to_owned()));
        };
        // Retries end before the timeout, so that the caller gets the cause. The caller also limits each request.
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: timeout / 2, ..RetryConfig::default() };
        let client = AmazonS3Builder::from_env().with_retry(retry);
        let client = client.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "1h");
        Location::with_client(bucket_path, client).map(Self::Bucket)
    }

    pub(super) async fn size(self: Arc<Self>, name: String) -> io::Result<Option<u64>> {
        match &*self {
            Self::Directory(root) => {
                on_disk(root.join(name), |path| Ok(if_present(fs::metadata(path))?.map(|file| file.len()))).await
            }
            Self::Bucket(bucket) => match bucket.store.head(&key(bucket, &name)?).await {
                Ok(object) => Ok(Some(object.size)),
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error.into()),
            },
        }
    }

    pub(super) async fn read(self: Arc<Self>, name: String, range: Range<u64>) -> io::Result<Bytes> {
        match &*self {
            Self::Directory(root) => {
                let read = move |path: &DiskPath| {
                    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
                    fs::File::open(path)?.read_exact_at(&mut bytes, range.start)?;
                    Ok(bytes.into())
                };
                on_disk(root.join(name), read).await
            }
            Self::Bucket(bucket) => Ok(bucket.store.get_range(&key(bucket, &name)?, range).await?),
        }
    }

    pub(super) async fn write(self: Arc<Self>, name: String, bytes: Bytes) -> io::Result<()> {
        match &*self {
            Self::Directory(root) => {
                let write = move |root: &DiskPath| {
                    let root = durable::create_root(root, crate::Readers::Owner)?;
                    let file = StagedFile::create(root.clone(), root.join(name), crate::Readers::Owner)?;
                    file.write_at(&bytes.into(), 0)?;
                    file.commit()
                };
                on_disk(root.clone(), write).await
            }
            Self::Bucket(bucket) => Ok(bucket.store.put(&key(bucket, &name)?, bytes.into()).await.map(drop)?),
        }
    }

    pub(super) async fn delete(self: Arc<Self>, name: String) -> io::Result<()> {
        match &*self {
            Self::Directory(root) => on_disk(root.join(name), delete_file).await,
            Self::Bucket(bucket) => match bucket.store.delete(&key(bucket, &name)?).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            },
        }
    }

    pub(super) async fn list(self: Arc<Self>, prefix: String) -> io::Result<Listing> {
        match &*self {
            Self::Directory(root) => on_disk(root.join(prefix), list_dir).await,
            Self::Bucket(bucket) => {
                let found = bucket.store.list_with_delimiter(Some(&key(bucket, &prefix)?)).await?;
                let name = |path: &Path| path.filename().map(str::to_owned);
                Ok(Listing {
                    objects: found.objects.iter().filter_map(|object| name(&object.location)).collect(),
                    prefixes: found.common_prefixes.iter().filter_map(name).collect(),
                })
            }
        }
    }
}
