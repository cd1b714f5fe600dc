//! Shifts the wall clock of a node with libfaketime.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

/// The variables that a node needs if it preloads libfaketime.
pub const FAKETIME_VARIABLES: [(&str, &str); 2] = [
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    // The timed waits of jemalloc's background thread would end at once, so that it would occupy a core.
    ("_RJEM_MALLOC_CONF", "background_thread:false"),
];

/// Returns the environment of a node whose wall clock is shifted by an offset such as `+365d`.
pub fn shifted_clock(offset: &str) -> Result<Vec<(String, OsString)>> {
    let mut variables = vec![("LD_PRELOAD".to_owned(), faketime()?.into()), ("FAKETIME".to_owned(), offset.into())];
    variables.extend(FAKETIME_VARIABLES.map(|(name, value)| (name.to_owned(), value.into())));
    Ok(variables)
}

/// Returns the path of libfaketime's library for multi-threaded programs.
pub fn faketime() -> Result<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu/faketime", std::env::consts::ARCH);
    let directories = [debian.as_str(), "/usr/lib64/faketime", "/usr/lib/faketime", "/usr/local/lib/faketime"];
    let mut libraries = directories.into_iter().map(|dir| Path::new(dir).join("libfaketimeMT.so.1"));
    libraries.find(|file| file.exists()).context("clock faults need libfaketime; install the package of that name")
}
