//! Opens a local directory or an S3 bucket as an object store whose writes are durable when they return.

mod blocking;
mod conditional;
mod durable;
pub mod encryption;
mod modes;
mod store;

use std::{
    path::{Path as DiskPath, PathBuf},
    sync::Arc,
};

use object_store::{ObjectStore, aws::AmazonS3Builder, path::Path};

use self::store::DurableStore;
pub use self::{
    blocking::BlockingStore,
    modes::{Readers, make_new_files_private, make_private},
};

/// A location could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The directory could not be created.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The store's configuration is invalid.
    #[error(transparent)]
    Store(#[from] object_store::Error),
}

/// A directory in an object store.
#[derive(Clone, Debug)]
pub struct Location {
    /// The object store that contains the directory.
    pub store: Arc<dyn ObjectStore>,
    /// The path within `store`.
    pub path: Path,
    /// The absolute `file://` or `s3://` URI, for use by other programs.
    pub uri: String,
}

impl Location {
    /// Opens `s3://bucket/prefix` or an absolute directory, which is created if necessary.
    pub fn open(target: &str) -> Result<Self, Error> {
        if let Some(bucket_path) = target.strip_prefix("s3://") {
            return Self::in_bucket(bucket_path);
        }
        let (store, root) = local(absolute(target)?, Readers::Owner)?;
        Ok(Self { store, path: Path::default(), uri: format!("file://{}", root.display()) })
    }

    /// Opens `bucket/prefix`.
    ///
    /// Access is configured only by the `AWS_*` variables that `docs/moving-data/export.md` lists, in the process's
    /// environment. AWS profiles and configuration files are not read.
    pub fn in_bucket(bucket_path: &str) -> Result<Self, Error> {
        Self::with_client(bucket_path, AmazonS3Builder::from_env())
    }

    fn with_client(bucket_path: &str, client: AmazonS3Builder) -> Result<Self, Error> {
        let invalid = |why: &str| Error::Invalid(why.to_owned());
        let (bucket, dir) = bucket_path.split_once('/').unwrap_or((bucket_path, ""));
        if bucket.is_empty() {
            return Err(invalid("the URL has no bucket name"));
        }
        // The name goes into request URLs unescaped, and `object_store` panics on an invalid URL.
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "-._:".contains(character);
        if bucket.starts_with('.') || !bucket.chars().all(is_plain) {
            return Err(invalid("a bucket name can have only letters, digits and - . _ : and cannot start with a dot"));
        }
        let path = Path::parse(dir.trim_matches('/')).map_err(|error| invalid(&error.to_string()))?;
        let store = client.with_bucket_name(bucket).build()?;
        let uri = format!("s3://{bucket}/{path}");
        Ok(Self { store: Arc::new(DurableStore::remote(Arc::new(store))), path, uri })
    }
}

fn absolute(target: &str) -> Result<&DiskPath, Error> {
    let dir = Some(DiskPath::new(target)).filter(|dir| dir.is_absolute());
    dir.ok_or_else(|| Error::Invalid("use an absolute directory or s3://bucket/prefix".to_owned()))
}

/// Opens a directory, which is created if necessary. Returns the store and the directory's canonical path.
pub fn local(dir: &DiskPath, readers: Readers) -> Result<(Arc<dyn ObjectStore>, PathBuf), Error> {
    let root = durable::create_root(dir, readers)?;
    Ok((Arc::new(DurableStore::local(root.clone(), readers)?), root))
}
