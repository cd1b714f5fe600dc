//! Reports a command line that does not parse, with an example of the command that it names.

use std::{ffi::OsString, process::ExitCode};

use clap::{Command, Error, error::ErrorKind};

use crate::output;

const EXIT_CODE: u8 = 2;

const WHOLE_NUMBER: &str = "expected a whole number in digits, without a unit or separators";
const NUMBER: &str = "expected a number in digits, without a unit";

/// The messages of the standard library's parsers, and their replacements.
const CAUSES: [(&str, &str); 7] = [
    ("invalid digit found in string", WHOLE_NUMBER),
    ("cannot parse integer from empty string", WHOLE_NUMBER),
    ("number too large to fit in target type", "the number is too large"),
    ("number too small to fit in target type", "the number is too small"),
    ("invalid float literal", NUMBER),
    ("cannot parse float from empty string", NUMBER),
    (
        "invalid socket address syntax",
        "expected IP:PORT, without a scheme or a host name; the IP is 127.0.0.1 for this machine, or 0.0.0.0 for all \
         its addresses",
    ),
];

/// Prints a usage error of the process's arguments, and returns the exit code. `root` is the whole command line.
///
/// clap also reports `--help` and `--version` as errors. For those, it prints the text and ends the process.
pub fn report(error: &Error, root: &Command) -> ExitCode {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        error.exit();
    }
    output::stderr_line(message(error, named_command(root, std::env::args_os().skip(1))));
    ExitCode::from(EXIT_CODE)
}

/// Returns the innermost command that the leading words name.
fn named_command(root: &Command, words: impl Iterator<Item = OsString>) -> &Command {
    let mut command = root;
    for word in words {
        let Some(subcommand) = command.find_subcommand(word) else { break };
        command = subcommand;
    }
    command
}

fn message(error: &Error, command: &Command) -> String {
    let mut text = error.to_string().trim_end().to_owned();
    for (cause, replacement) in CAUSES {
        text = text.replace(cause, replacement);
    }

    if error.kind() == ErrorKind::InvalidSubcommand {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let names: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        return format!("{text}\n\n{about}\nCommands: {}", names.join(", "));
    }
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    match after_help.lines().find(|line| line.starts_with("Example: ")) {
        Some(example) => format!("{text}\n{example}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use clap::Subcommand;

    use super::*;

    #[test]
    fn a_usage_error_has_plain_words_and_an_example() {
        let root = crate::Command::augment_subcommands(Command::new("galoo"));
        for (line, expected) in [
            ("game create g --shards many", WHOLE_NUMBER),
            ("game create g --shards 99999999999999999999", "the number is too large"),
            ("bench get --rate fast", NUMBER),
            ("append rpg ann login", "Example: galoo append --game rpg ann login"),
            ("game delete rpg", "Commands: create, alter, "),
            ("alert create sales", "CREATE ALERT"),
        ] {
            let words = || line.split(' ').map(OsString::from);
            let parsed = root.clone().try_get_matches_from(std::iter::once(OsString::from("galoo")).chain(words()));
            let text = message(&parsed.expect_err(line), named_command(&root, words()));
            assert!(text.contains(expected), "{line}: {text}");
        }
    }
}
