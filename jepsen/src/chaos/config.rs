//! The configuration that all nodes of a run share.

use std::{
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::Result;
use galoo_chaos_workloads::Target;
use serde_json::json;

use super::Options;

/// Small limits, so that a short run builds segments, truncates logs, sends snapshots and expires data.
const STORAGE: &str = "[storage]\nseal_bytes = 65536\nsegment_bytes_min = 65536\nsegment_bytes_max = 1048576\n\
    seal_age_ms = 2000\nsegment_age_ms = 5000\nlog_bytes = 4194304\nhistory_ms = 10000\n";

/// Returns the directory of the cold store.
pub(super) fn cold_store(target: &Target) -> PathBuf {
    target.scratch.join("cold")
}

/// Returns a path as a TOML string, whose escapes include those of JSON.
fn quoted(path: &Path) -> String {
    json!(path.to_string_lossy()).to_string()
}

/// Returns the text of the configuration, which ends within `[storage]`, and creates the files that it names.
pub(super) fn create(options: &Options, target: &Target) -> Result<String> {
    let mut text = String::new();
    if options.secure {
        let path = target.scratch.join("encryption.keys");
        // The data is synthetic, so the key need not be secret.
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        writeln!(file, "{:064x}", options.shared.seed)?;
        text += &format!("encryption_key_file = {}\n", quoted(&path));
    }
    text += &format!("[query]\ncopy_folder = {}\n", quoted(&target.copy_dir()));
    if options.cold {
        fs::create_dir(cold_store(target))?;
        // The smallest cache, so that reads go to the store.
        text += &format!("[cold]\nlocation = {}\nafter_ms = 0\ncache_bytes = 1048576\n", quoted(&cold_store(target)));
    }
    Ok(text + STORAGE)
}
