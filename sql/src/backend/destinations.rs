//! Resolves the target of `COPY (query) TO 'directory'` to an object store.

mod durable;
mod store;

use std::{path::Path as DiskPath, sync::Arc};

use object_store::{ObjectStore, aws::AmazonS3Builder, path::Path};

use self::store::ExportStore;
use crate::SqlError;

/// A directory that a statement may write to.
pub struct ExportDir {
    /// The object store that contains the directory.
    pub store: Arc<dyn ObjectStore>,
    /// The path within `store`.
    pub path: Path,
    /// The absolute `file://` or `s3://` URI, for use by other programs.
    pub uri: String,
}

/// Opens `target`, which is either a subdirectory of `below` on this node's disk or `s3://bucket/prefix`.
///
/// S3 access is configured only by the `AWS_*` variables that `docs/export.md` lists, in the server's environment. AWS
/// profiles and configuration files are not read.
pub fn open(target: &str, below: &DiskPath) -> Result<ExportDir, SqlError> {
    let invalid = |why: &str| SqlError::new("22023", format!("COPY TO {target:?}: {why}"));
    let failed = |error: object_store::Error| SqlError::new("58030", format!("COPY TO {target:?}: {error}"));
    if let Some(place) = target.strip_prefix("s3://") {
        let (bucket, dir) = place.split_once('/').unwrap_or((place, ""));
        if bucket.is_empty() {
            return Err(invalid("the URL has no bucket name"));
        }
        // The name goes into request URLs unescaped, and `object_store` panics on an invalid URL.
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "-._:".contains(character);
        if bucket.starts_with('.') || !bucket.chars().all(is_plain) {
            return Err(invalid("a bucket name can have only letters, digits and - . _ : and cannot start with a dot"));
        }
        let dir = Path::parse(dir.trim_matches('/')).map_err(|error| invalid(&error.to_string()))?;
        let store = AmazonS3Builder::from_env().with_bucket_name(bucket).build().map_err(failed)?;
        let uri = format!("s3://{bucket}/{dir}");
        return Ok(ExportDir { store: Arc::new(ExportStore::remote(Arc::new(store))), path: dir, uri });
    }
    if target.contains("://") {
        return Err(invalid("unsupported URL scheme; use a directory on the node or s3://bucket/prefix"));
    }
    let asked = DiskPath::new(target);
    let inside = asked.strip_prefix(below).unwrap_or(asked);
    let inside = inside.to_str().filter(|_| inside.is_relative());
    let inside = inside
        .and_then(|inside| Path::parse(inside.trim_end_matches('/')).ok())
        .filter(|inside| !inside.as_ref().is_empty());
    let inside = inside.ok_or_else(|| {
        let hint = format!("specify a subdirectory of {}", below.display());
        invalid("the path is not inside the export directory").with_hint(hint)
    })?;
    let below = durable::create_root(below);
    let below =
        below.map_err(|error| SqlError::new("58030", format!("could not open the export directory: {error}")))?;
    let uri = format!("file://{}/{inside}", below.display());
    Ok(ExportDir { store: Arc::new(ExportStore::local(below).map_err(failed)?), path: inside, uri })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_below_the_one_for_copies_or_in_a_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let opened =
            |target: &str| open(target, dir.path()).map(|dir| dir.path.to_string()).map_err(|error| error.code);
        assert_eq!(opened("daily/players/"), Ok("daily/players".to_owned()));
        assert_eq!(opened(dir.path().join("daily").to_str().unwrap()), Ok("daily".to_owned()));
        for outside in ["/etc", "../x", "a/../../x", "", "gs://bucket/x", "s3:///x"] {
            assert_eq!(opened(outside), Err("22023"), "{outside:?}");
        }
        for invalid in ["s3://<bucket>/x", "s3://my bucket/x", "s3://a#/x", "s3://a?b", "s3://../x"] {
            assert_eq!(opened(invalid), Err("22023"), "{invalid:?}");
        }
    }
}
