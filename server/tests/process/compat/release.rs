//! Finds the recorded releases and reads their files.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The recordings of one release: a subdirectory of `server/tests/fixtures`.
pub struct Release {
    directory: PathBuf,
}

impl Release {
    /// Returns every recorded release. There is at least one.
    pub fn all() -> Vec<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
        let entries = fs::read_dir(&root).expect("the fixtures directory");
        let mut directories: Vec<PathBuf> =
            entries.map(|entry| entry.expect("a directory entry").path()).filter(|path| path.is_dir()).collect();
        directories.sort();
        assert!(!directories.is_empty(), "{} contains no release", root.display());
        directories.into_iter().map(|directory| Self { directory }).collect()
    }

    /// Returns the last release, which is the only one whose interfaces are recorded.
    pub fn last() -> Self {
        let mut releases = Self::all();
        releases.retain(|release| release.path("surface").is_dir());
        assert_eq!(releases.len(), 1, "exactly one release must have a surface directory");
        releases.remove(0)
    }

    /// Returns whether this is the release with the given abbreviated commit id.
    pub fn is(&self, commit: &str) -> bool {
        self.directory.ends_with(commit)
    }

    /// Returns the path of a recorded file.
    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.join(file)
    }

    /// Returns the contents of a recorded file.
    pub fn read(&self, file: &str) -> String {
        let path = self.path(file);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
    }

    /// Returns the lines of `surface/LIST.txt` without comments. There is at least one.
    pub fn surface(&self, list: &str) -> Vec<String> {
        let text = self.read(&format!("surface/{list}.txt"));
        let lines: Vec<String> = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
        assert!(!lines.is_empty(), "the {list} list in {} is empty", self.directory.display());
        lines
    }

    /// Fails the test if there are regressions, and lists all of them. Does not consult the changelog.
    #[track_caller]
    pub fn assert_compatible(&self, regressions: &[String]) {
        assert!(
            regressions.is_empty(),
            "incompatible with the release in {} (see docs/contributing/compatibility.md):\n{}",
            self.directory.display(),
            regressions.join("\n"),
        );
    }
}
