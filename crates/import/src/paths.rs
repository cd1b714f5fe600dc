//! Expands the directories and glob patterns on the command line into files.

use std::{
    collections::HashSet,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use walkdir::WalkDir;

/// Maximum number of files in one import.
pub const FILES_MAX: usize = 1_000_000;

/// The endings of files that accompany exports, or that an import writes.
const SKIPPED_ENDINGS: &[&str] = &[
    ".rejected.ndjson",
    ".tmp",
    ".crc",
    ".md5",
    ".md",
    "manifest.json",
    "manifest-files.json",
    "manifest-summary.json",
    "thumbs.db",
    "desktop.ini",
];

/// Why the files cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum PathError {
    /// A directory cannot be read, or a pattern is malformed.
    #[error("cannot list {}: {cause}", path.display())]
    List {
        /// The directory or pattern.
        path: PathBuf,
        /// The underlying error.
        cause: String,
    },
    /// A directory or pattern has no files.
    #[error("no files to import in {}", .0.display())]
    NoFiles(PathBuf),
    /// There are too many files.
    #[error("more than {FILES_MAX} files: import them in parts")]
    TooMany,
}

/// Returns whether a name belongs to a hidden file, a marker such as `_SUCCESS`, or another file without events.
fn is_skipped(name: &OsStr) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    name.starts_with(['.', '_']) || SKIPPED_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Returns the files that `arguments` name, each once. Directories are listed recursively, in the order of the names.
///
/// An argument that exists is never taken for a pattern, and a file that is named alone is never skipped.
///
/// # Errors
/// See [`PathError`].
pub fn expand(arguments: &[PathBuf]) -> Result<Vec<PathBuf>, PathError> {
    let mut files = Vec::new();
    for argument in arguments {
        let list = |cause: &dyn ToString| PathError::List { path: argument.clone(), cause: cause.to_string() };
        let roots: Vec<PathBuf> =
            match argument.to_str().filter(|text| text.contains(['*', '?', '[']) && !argument.exists()) {
                Some(pattern) => {
                    let matches = glob::glob(pattern).map_err(|error| list(&error))?.take(FILES_MAX + 1);
                    let matches: Vec<PathBuf> = matches.collect::<Result<_, _>>().map_err(|error| list(&error))?;
                    matches.into_iter().filter(|path| !path.file_name().is_some_and(is_skipped)).collect()
                }
                None if argument.is_dir() => vec![argument.clone()],
                None => {
                    // The shell has expanded a pattern, which also matches these files.
                    let is_extra =
                        argument.ends_with("_SUCCESS") || argument.to_string_lossy().ends_with(SKIPPED_ENDINGS[0]);
                    files.extend((arguments.len() == 1 || !is_extra).then(|| argument.clone()));
                    continue;
                }
            };
        let count_before = files.len();
        for root in roots {
            let entries = WalkDir::new(root).follow_links(true).sort_by_file_name().into_iter();
            for entry in entries.filter_entry(|entry| entry.depth() == 0 || !is_skipped(entry.file_name())) {
                let entry = entry.map_err(|error| list(&error))?;
                files.extend(entry.file_type().is_file().then(|| entry.into_path()));
                if files.len() > FILES_MAX {
                    return Err(PathError::TooMany);
                }
            }
        }
        if files.len() == count_before {
            return Err(PathError::NoFiles(argument.clone()));
        }
    }
    let mut seen = HashSet::new();
    files.retain(|file| seen.insert(file.clone()));
    Ok(files)
}

/// Returns whether `arguments` is one file or standard input, as opposed to a set of files of any size.
pub fn is_single(arguments: &[PathBuf], files: &[PathBuf]) -> bool {
    arguments.len() == 1 && arguments == files
}

/// Returns the name after which the dead-letter file of a set of files is named.
pub fn set_name(arguments: &[PathBuf]) -> String {
    let name = |directory: &Path| Some(directory.canonicalize().ok()?.file_name()?.to_string_lossy().into_owned());
    match arguments {
        [directory] if directory.is_dir() => name(directory),
        _ => None,
    }
    .unwrap_or_else(|| "import".to_owned())
}
