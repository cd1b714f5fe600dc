//! The directories to which exports and sinks write.

use std::path::Path as DiskPath;

use object_store::path::Path;

/// Returns the form of `target` that grants are compared with: a path relative to `root`, or `s3://bucket/prefix`.
pub fn normalized(target: &str, root: &DiskPath) -> String {
    let location = match target.strip_prefix("s3://") {
        // A query or user information is no part of a location, and may be a secret.
        Some(bucket_path)
            if bucket_path.contains('?') || bucket_path.split('/').next().is_some_and(|host| host.contains('@')) =>
        {
            None
        }
        Some(bucket_path) => {
            let (bucket, dir) = bucket_path.split_once('/').unwrap_or((bucket_path, ""));
            Path::parse(dir.trim_matches('/')).ok().map(|path| format!("s3://{bucket}/{path}"))
        }
        None => inside(target, root).map(|path| path.to_string()),
    };
    // A valid local path is relative, so only a grant for every destination covers this one.
    location.unwrap_or_else(|| "/(invalid location)".to_owned())
}

/// Returns the path of a local `target` relative to `root`, or `None` if it is not inside that directory.
pub fn inside(target: &str, root: &DiskPath) -> Option<Path> {
    let requested = DiskPath::new(target);
    let inside = requested.strip_prefix(root).unwrap_or(requested);
    let inside = inside.to_str().filter(|_| inside.is_relative())?;
    Path::parse(inside.trim_end_matches('/')).ok().filter(|inside| !inside.as_ref().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_normalized() {
        let normalized = |target| normalized(target, DiskPath::new("/exports"));
        assert_eq!(["a/b/", "/exports/a/b"].map(normalized), ["a/b"; 2]);
        assert_eq!(["s3://lake/a", "s3://lake//a/"].map(normalized), ["s3://lake/a"; 2]);
        for invalid in ["a/../b", "/a", "s3://lake/a/../b", "s3://lake/a?x", "s3://ann:x@lake", "https://a.example"] {
            assert_eq!(normalized(invalid), "/(invalid location)", "{invalid}");
        }
    }
}
