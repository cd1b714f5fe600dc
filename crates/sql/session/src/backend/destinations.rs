//! Resolves the target of `COPY (query) TO 'directory'` to an object store.

use std::path::Path as DiskPath;

pub use galoo_objects::Location as ExportDir;
use galoo_operations::directory::inside;
use galoo_pgtypes::sqlstate;

use crate::SqlError;

/// Opens `target`, which is either a subdirectory of `root` on this node's disk or `s3://bucket/prefix`.
pub fn open(target: &str, root: &DiskPath) -> Result<ExportDir, SqlError> {
    let invalid = |why: &str| SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, format!("COPY TO {target:?}: {why}"));
    let failed = |error| match error {
        galoo_objects::Error::Invalid(why) => invalid(&why),
        galoo_objects::Error::Io(error) => {
            SqlError::new(sqlstate::IO_ERROR, format!("could not open the export directory: {error}"))
        }
        galoo_objects::Error::Store(error) => SqlError::new(sqlstate::IO_ERROR, format!("COPY TO {target:?}: {error}")),
    };
    if let Some(bucket_path) = target.strip_prefix("s3://") {
        return ExportDir::in_bucket(bucket_path).map_err(failed);
    }
    if target.contains("://") {
        return Err(invalid("unsupported URL scheme; use a directory on the node or s3://bucket/prefix"));
    }
    let inside = inside(target, root).ok_or_else(|| {
        let hint = format!("specify a subdirectory of {}", root.display());
        invalid("the path is not inside the export directory").with_hint(hint)
    })?;
    let (store, root) = galoo_objects::local(root, galoo_objects::Readers::Umask).map_err(failed)?;
    let uri = format!("file://{}/{inside}", root.display());
    Ok(ExportDir { store, path: inside, uri })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_must_be_inside_the_export_directory_or_a_bucket() {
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
