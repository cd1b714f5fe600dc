//! `galoo completions` and `galoo man`: files generated from the definition of the command line.

use std::{fs, path::PathBuf};

use anyhow::Context;
use clap::Args;
use clap_complete::Shell;
use galoo_cli::{Failure, output};

#[derive(Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate the script for
    shell: Shell,
}

#[derive(Args)]
pub(crate) struct ManArgs {
    /// The directory to write to; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Prints the completion script.
pub(crate) fn completions(args: &CompletionsArgs, mut command: clap::Command) -> Result<(), Failure> {
    // The generator panics on a write error, so it writes to memory and not to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "galoo", &mut script);
    output::line(String::from_utf8_lossy(&script).trim_end())
}

/// Writes `galoo.1` and one page for each subcommand.
pub(crate) fn man_pages(args: &ManArgs, command: clap::Command) -> Result<(), Failure> {
    let written = fs::create_dir_all(&args.out).and_then(|()| clap_mangen::generate_to(command, &args.out));
    Ok(written.with_context(|| format!("cannot write man pages to {}", args.out.display()))?)
}
