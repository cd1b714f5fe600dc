//! Locates the `galoo` binary under test and starts clusters of it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use galoo_harness::Galoo;
pub use galoo_harness::{Cluster, Replica};

/// Returns the binary under test: `GALOO_BIN` if set, otherwise the `galoo` in this test's Cargo profile directory.
///
/// # Errors
/// The binary does not exist. The test must then fail instead of being skipped.
pub fn binary() -> Result<PathBuf> {
    let named = std::env::var_os("GALOO_BIN").map(PathBuf::from);
    let built = || {
        let test = std::env::current_exe().context("failed to locate the test executable")?;
        // target/PROFILE/deps/NAME
        let profile = test.ancestors().nth(2).context("the test executable is not in a Cargo target directory")?;
        anyhow::Ok(profile.join("galoo"))
    };
    let binary = named.map_or_else(built, Ok)?;
    if !binary.is_file() {
        bail!("no galoo binary at {}: run the tests with --workspace, or set GALOO_BIN", binary.display());
    }
    Ok(binary)
}

/// Starts `count` nodes in `dir` with `config` as their configuration file, and bootstraps a cluster.
pub async fn start(dir: &Path, count: usize, config: &str) -> Result<Cluster> {
    let file = dir.join("galoo.toml");
    std::fs::write(&file, config)?;
    let file = file.to_str().context("directory name is not valid UTF-8")?;
    let mut cluster = Cluster::new(Galoo::new(binary()?), dir, count)?.with_arguments(&["--config", file]);
    cluster.form().await?;
    Ok(cluster)
}
