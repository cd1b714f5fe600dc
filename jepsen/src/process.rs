//! Locates the `galoo` binary under test and the preload libraries, and starts clusters.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use galoo_harness::Galoo;
pub use galoo_harness::{Cluster, Replica};

/// Returns the directory of this program, or Cargo's profile directory for a test.
fn program_dir() -> Result<PathBuf> {
    let program = std::env::current_exe().context("cannot locate this program")?;
    let dir = program.parent().context("this program is in no directory")?;
    // A test is in PROFILE/build/PACKAGE/HASH/out.
    let build = dir.ancestors().nth(3).filter(|build| build.ends_with("build") && dir.ends_with("out"));
    Ok(build.and_then(Path::parent).unwrap_or(dir).to_owned())
}

/// Returns the binary under test: `GALOO_BIN` if set, otherwise the `galoo` that was built with this program.
///
/// # Errors
/// The binary does not exist. A test must then fail instead of being skipped.
pub fn binary() -> Result<PathBuf> {
    let binary = std::env::var_os("GALOO_BIN").map_or(program_dir()?.join("galoo"), PathBuf::from);
    ensure!(binary.is_file(), "no galoo binary at {}: build with --workspace, or set GALOO_BIN", binary.display());
    Ok(binary)
}

/// Returns the path of an `LD_PRELOAD` library, which is beside this program or among Cargo's examples.
///
/// # Errors
/// The library does not exist, or the dynamic linker would ignore its path.
pub fn library(name: &str) -> Result<PathBuf> {
    let dir = program_dir()?;
    ensure!(!dir.to_string_lossy().contains([' ', ':']), "cannot preload from {dir:?}, which has a space or a colon");
    // `cargo test` builds the libraries only without target selection: `--all-targets` turns them into test
    // executables.
    let library = [dir.join(name), dir.join("examples").join(name)].into_iter().find(|library| library.is_file());
    library.with_context(|| format!("no {name} in {}: run `make jepsen`, or build with --examples", dir.display()))
}

/// Starts `count` nodes in `dir` with `config` as their configuration file, and bootstraps a cluster.
pub async fn start(dir: &Path, count: usize, config: &str) -> Result<Cluster> {
    let file = dir.join("galoo.toml");
    std::fs::write(&file, config)?;
    let file = file.to_str().context("directory name is not valid UTF-8")?;
    let mut cluster = Cluster::new(Galoo::new(binary()?), dir, count)?.with_arguments(&["--config", file]).verified();
    cluster.form().await?;
    Ok(cluster)
}
