//! The dead-letter file, which records rejected lines so that the user can inspect, fix and import them again.
//!
//! ```text
//! {"line":17,"reason":"missing player field player_id","text":"{\"ts\":1}"}
//! ```
//!
//! Each line is a JSON object with the input line number, the reason and the line's text. The text is truncated to 64
//! KiB, and invalid UTF-8 is replaced with U+FFFD.
//!
//! The file holds the bad lines of *one* import. They are written to a temporary file in the same directory, which
//! atomically replaces the old file in [`DeadLetters::finish`]. A reader therefore sees either the old or the new
//! lines, a repeated import does not duplicate them, and an import that fails before `finish` leaves the old file
//! unchanged. An import without bad lines creates no file and removes the file of an earlier import. An existing file
//! is replaced or removed only if it is empty or starts like a dead-letter file.

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use serde::Serialize;

use crate::source::LINE_HEAD_BYTES;

/// Maximum number of bytes recorded of a bad line.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

/// The source must retain at least as much of an overlong line as is recorded here.
const _: () = assert!(TEXT_BYTES_MAX <= LINE_HEAD_BYTES);

/// The prefix that identifies a dead-letter file.
const BEGINNING: &[u8] = b"{\"line\":";

/// An error writing the dead-letter file. Imported events are not affected.
#[derive(Debug, thiserror::Error)]
pub enum DeadLetterError {
    /// The path holds something other than a dead-letter file. Choose another path.
    #[error("{} is not a dead-letter file and will not be overwritten: choose another path", path.display())]
    NotOurs {
        /// The path.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    File {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// One record of the dead-letter file.
#[derive(Serialize)]
struct DeadLetter<'a> {
    line: u64,
    reason: &'a str,
    text: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
}

/// Writes the bad lines of one import, in the order in which they are added.
pub struct DeadLetters {
    path: PathBuf,
    temporary: PathBuf,
    /// The temporary file, created at the first bad line.
    writer: Option<BufWriter<File>>,
    count: u64,
    /// The input that is named in each record, if the import has several.
    input: Option<String>,
}

/// Returns the default dead-letter path: `NAME.rejected.ndjson` in the current directory.
pub fn default_path(input_name: &str) -> PathBuf {
    // A name from --source may contain path separators.
    let name = input_name.replace(['/', '\0'], "_");
    PathBuf::from(format!("{name}.rejected.ndjson"))
}

impl DeadLetters {
    /// Prepares to record bad lines at `path`, without creating a file yet.
    ///
    /// # Errors
    /// [`DeadLetterError::NotOurs`] if `path` exists and is neither an empty file nor a dead-letter file, for example
    /// if it is the import's own input.
    pub fn new(path: &Path) -> Result<DeadLetters, DeadLetterError> {
        is_ours(path)?;
        let name = path.file_name().ok_or_else(|| DeadLetterError::NotOurs { path: path.to_owned() })?;
        let mut temporary = name.to_owned();
        temporary.push(format!(".{}.tmp", std::process::id()));
        let temporary = path.with_file_name(temporary);
        Ok(DeadLetters { path: path.to_owned(), temporary, writer: None, count: 0, input: None })
    }

    /// Adds the key `file` with this path to the records that follow.
    pub fn name_input(&mut self, path: &Path) {
        self.input = Some(path.display().to_string());
    }

    /// Returns the number of bad lines added so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Records a bad line with its line number, the reason, and its text or the start of its text.
    ///
    /// # Errors
    /// [`DeadLetterError::File`], for example if the disk is full.
    pub fn add(&mut self, line: u64, reason: &dyn Display, text: &[u8]) -> Result<(), DeadLetterError> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let file = File::create(&self.temporary).map_err(file_error("create", &self.temporary))?;
                self.writer.insert(BufWriter::new(file))
            }
        };
        let reason = reason.to_string();
        let text = String::from_utf8_lossy(cut(text));
        serde_json::to_writer(
            &mut *writer,
            &DeadLetter { line, reason: &reason, text: &text, file: self.input.as_deref() },
        )
        .map_err(io::Error::from)
        .and_then(|()| writer.write_all(b"\n"))
        .map_err(file_error("write", &self.temporary))?;
        self.count += 1;
        Ok(())
    }

    /// Durably moves the file into place and returns its path. If there was no bad line, removes any earlier
    /// dead-letter file and returns `None`.
    ///
    /// # Errors
    /// See [`DeadLetterError`]. A failure before the rename leaves the previous file unchanged.
    pub fn finish(mut self) -> Result<Option<PathBuf>, DeadLetterError> {
        // Another process may have created a different file at the path since the import started.
        let exists = is_ours(&self.path)?;
        let Some(writer) = self.writer.as_mut() else {
            if exists {
                fs::remove_file(&self.path).map_err(file_error("remove", &self.path))?;
                sync_dir(&self.path)?;
            }
            return Ok(None);
        };
        writer.flush().and_then(|()| writer.get_ref().sync_all()).map_err(file_error("write", &self.temporary))?;
        fs::rename(&self.temporary, &self.path).map_err(file_error("replace", &self.path))?;
        self.writer = None;
        sync_dir(&self.path)?;
        Ok(Some(self.path.clone()))
    }
}

/// Removes the temporary file of an import that did not finish.
impl Drop for DeadLetters {
    fn drop(&mut self) {
        if self.writer.is_some() {
            // `drop` cannot report an error. A leftover file is recognizable by its `.tmp` suffix.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Returns whether a dead-letter file (or an empty file) exists at `path`. Fails if anything else is there.
fn is_ours(path: &Path) -> Result<bool, DeadLetterError> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(source) => return Err(file_error("open", path)(source)),
    };
    let mut beginning = Vec::with_capacity(BEGINNING.len());
    let not_ours = || DeadLetterError::NotOurs { path: path.to_owned() };
    if !file.metadata().map_err(file_error("open", path))?.is_file() {
        return Err(not_ours());
    }
    (&mut file).take(BEGINNING.len() as u64).read_to_end(&mut beginning).map_err(file_error("read", path))?;
    if beginning.is_empty() || beginning == BEGINNING { Ok(true) } else { Err(not_ours()) }
}

/// Syncs the directory that contains `path`, making a rename or removal durable.
fn sync_dir(path: &Path) -> Result<(), DeadLetterError> {
    let dir = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(file_error("sync", dir))
}

/// Returns a function that adds the operation and the path to an I/O error.
fn file_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DeadLetterError {
    let path = path.to_owned();
    move |source| DeadLetterError::File { operation, path, source }
}

/// Truncates `text` to at most [`TEXT_BYTES_MAX`] bytes without splitting a UTF-8 character.
fn cut(text: &[u8]) -> &[u8] {
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let prefix = &text[..TEXT_BYTES_MAX];
    // A character split by the truncation starts within the last three bytes.
    let Some(back) = prefix.iter().rev().take(3).position(|byte| *byte >= 0xc0) else { return prefix };
    let start = TEXT_BYTES_MAX - 1 - back;
    match std::str::from_utf8(&prefix[start..]) {
        Err(error) if error.error_len().is_none() => &prefix[..start],
        _ => prefix,
    }
}

#[cfg(test)]
#[path = "dead_letter_tests.rs"]
mod tests;
