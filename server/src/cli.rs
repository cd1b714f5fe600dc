//! The command line: the client commands of [`galoo_cli`], and the commands that need the server's code.

use std::{process::ExitCode, sync::LazyLock};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use galoo_cli::{Failure, output, usage};
use tracing_subscriber::filter::LevelFilter;

use crate::{debug, generate, recover, serve, telemetry};

/// The text that `--version` prints after the program's name.
///
/// Packaged builds set `GALOO_COMMIT`. Only this file reads it, so that a commit recompiles no other crate.
static VERSION: LazyLock<String> = LazyLock::new(|| version_text(option_env!("GALOO_COMMIT")));

/// Returns `1.2.3 (abc1234)`, or `1.2.3` if the commit is absent or empty.
fn version_text(commit: Option<&str>) -> String {
    let version = env!("CARGO_PKG_VERSION");
    match commit {
        None | Some("") => version.to_owned(),
        Some(commit) => format!("{version} ({commit})"),
    }
}

/// Galoo: a distributed storage engine for game events.
#[derive(Parser)]
#[command(name = "galoo", after_help = "Example: galoo demo --once")]
#[command(version = VERSION.as_str(), propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure, 2 usage error, \
                          3 rejected (invalid input, conflicting state or access denied), \
                          4 cluster unavailable (the command can be retried), \
                          5 outcome unknown (a plain retry can apply a write twice)";

#[derive(Subcommand)]
enum Command {
    /// Run a node
    #[command(after_help = "Example: galoo server --data-dir /var/lib/galoo")]
    Server(serve::ServerArgs),
    #[command(flatten)]
    Client(galoo_cli::Command),
    /// Collect a debug bundle, verify derived data, or inspect the data directory of a stopped node without modifying it
    #[command(subcommand, after_help = "Example: galoo debug check /var/lib/galoo")]
    Debug(debug::DebugCommand),
    /// Rebuild a cluster from the data directories of a surviving minority; may lose acknowledged writes
    #[command(after_help = "Example: galoo recover /var/lib/galoo --out /var/lib/galoo-recovered --dry-run")]
    Recover(recover::RecoverArgs),
    /// Print a shell completion script
    #[command(after_help = "Example: galoo completions bash > ~/.local/share/bash-completion/completions/galoo")]
    Completions(generate::CompletionsArgs),
    /// Write the man pages into a directory
    #[command(after_help = "Example: galoo man --out ~/.local/share/man/man1")]
    Man(generate::ManArgs),
}

/// Appends the exit codes to the help of a command and of all its subcommands.
fn with_exit_codes(command: clap::Command) -> clap::Command {
    let example = command.get_after_help().map(|example| format!("{example}\n\n")).unwrap_or_default();
    command.after_help(format!("{example}{EXIT_CODES}")).mut_subcommands(with_exit_codes)
}

/// Returns the definition of the whole command line.
fn command() -> clap::Command {
    with_exit_codes(Cli::command())
}

/// Parses the process's arguments and runs the command.
pub fn run() -> ExitCode {
    let cli = match command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return usage::report(&error, &command()),
    };
    let done = match cli.command {
        Command::Server(args) => serve::run(args),
        Command::Debug(command) => {
            telemetry::start_logs(LevelFilter::WARN, false);
            debug::run(command)
        }
        Command::Recover(args) => {
            telemetry::start_logs(LevelFilter::WARN, false);
            recover::run(args)
        }
        Command::Completions(args) => generate::completions(&args, command()),
        Command::Man(args) => generate::man_pages(&args, command()),
        Command::Client(command) => {
            telemetry::start_logs(LevelFilter::WARN, false);
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
            runtime
                .map_err(|error| Failure::Failed(error.into()))
                .and_then(|runtime| runtime.block_on(galoo_cli::run(command)))
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !matches!(failure, Failure::BrokenPipe | Failure::Check(_)) {
                output::stderr_line(format_args!("galoo: {}", failure.explained()));
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the help of a command and of all its subcommands, and returns the number of commands checked.
    fn check_help(mut command: clap::Command) -> usize {
        for help in [command.render_help(), command.render_long_help()] {
            let help = help.to_string();
            assert!(help.contains("Example: galoo "), "{} has no example: {help}", command.get_name());
            assert!(help.contains(EXIT_CODES), "{} has no exit codes: {help}", command.get_name());
        }
        // Rendering adds clap's `help` subcommand, which has no example.
        let children = command.get_subcommands().filter(|command| command.get_name() != "help").cloned();
        1 + children.map(check_help).sum::<usize>()
    }

    #[test]
    fn every_help_ends_with_an_example_and_the_exit_codes() {
        let commands = check_help(with_exit_codes(Cli::command()));
        assert!(commands > 20, "{commands} commands");
    }

    #[test]
    fn the_version_is_that_of_galoo() {
        assert_eq!(Cli::command().render_version(), format!("galoo {}\n", VERSION.as_str()));
    }

    #[test]
    fn the_version_includes_the_commit_if_the_build_has_one() {
        assert_eq!(version_text(Some("abc1234")), concat!(env!("CARGO_PKG_VERSION"), " (abc1234)"));
        assert_eq!(version_text(Some("")), env!("CARGO_PKG_VERSION"));
        assert_eq!(version_text(None), env!("CARGO_PKG_VERSION"));
    }
}
