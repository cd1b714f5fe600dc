//! Locates libfaketime, which shifts the wall clock of a process that preloads it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Returns the path of libfaketime's library for multi-threaded programs.
pub fn faketime() -> Result<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu/faketime", std::env::consts::ARCH);
    let directories = [debian.as_str(), "/usr/lib64/faketime", "/usr/lib/faketime", "/usr/local/lib/faketime"];
    let mut libraries = directories.into_iter().map(|dir| Path::new(dir).join("libfaketimeMT.so.1"));
    libraries.find(|file| file.exists()).context("clock faults need libfaketime; install the package of that name")
}
