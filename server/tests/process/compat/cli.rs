//! The command line still accepts the released subcommands, flags and variables, and prints the released JSON keys.

use std::collections::{HashMap, HashSet};

use super::{deployment::Deployment, release::Release, source, transcript};
use crate::support;

/// Appends `--help` to a recorded command line, such as `galoo scan --limit=1`, and returns the help if it parses.
///
/// The parser rejects unknown arguments and invalid values before it reaches `--help`, and the command never runs.
/// Unlike a search in the help text, this also finds hidden aliases.
fn help(command_line: &str) -> Option<String> {
    let arguments: Vec<&str> = command_line.split(' ').skip(1).chain(["--help"]).collect();
    let output = support::galoo(&arguments);
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the recorded command lines that the parser rejects.
///
/// A process for each line would take minutes. The flags of a subcommand are therefore tried together, and one by one
/// only if that fails.
fn rejected(lines: &[String]) -> Vec<&str> {
    // The values of an enumerated flag go into different batches, because a flag may occur only once.
    let mut occurrences: HashMap<&str, usize> = HashMap::new();
    let mut batches: HashMap<(&str, usize), Vec<&str>> = HashMap::new();
    for line in lines {
        // The parser stops at `--help` and `--version`, so the flags after them would not be tested.
        let is_flag = |(_, flag): &(&str, &str)| !["help", "version"].contains(flag);
        let command = line.split_once(" --").filter(is_flag).map_or(line.as_str(), |(command, _)| command);
        let without_value = line.split_once('=').map_or(line.as_str(), |(start, _)| start);
        let occurrence = occurrences.entry(without_value).or_default();
        batches.entry((command, *occurrence)).or_default().push(line);
        *occurrence += 1;
    }
    batches.retain(|(command, _), batch| {
        let flags: String = batch.iter().map(|line| &line[command.len()..]).collect();
        help(&format!("{command}{flags}")).is_none()
    });
    batches.into_values().flatten().filter(|line| help(line).is_none()).collect()
}

#[test]
fn released_subcommands_and_flags_are_accepted() {
    for invalid in ["galoo no-such-command", "galoo scan --no-such-flag", "galoo scan --limit", "galoo scan --json=1"] {
        let lines = ["galoo scan --game=1".to_owned(), invalid.to_owned(), "galoo scan --addr=1".to_owned()];
        assert_eq!(rejected(&lines), [invalid], "this test would miss a removal");
    }
    // Each release repeats most lines of the others.
    let mut tried = HashSet::new();
    for release in Release::all() {
        let mut lines = release.surface("cli");
        lines.retain(|line| tried.insert(line.clone()));
        let regressions: Vec<_> = rejected(&lines).iter().map(|line| format!("no longer accepted: {line}")).collect();
        release.assert_compatible(&regressions);
    }
}

#[test]
fn released_environment_variables_are_read() {
    let files = source::product_files();
    let mut helps: HashMap<String, String> = HashMap::new();
    let mut is_read = |line: &str| match line.split_once(' ') {
        Some((variable, command)) => {
            let help = helps.entry(command.to_owned()).or_insert_with(|| help(command).unwrap_or_default());
            help.split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
                .any(|word| word == variable)
        }
        None => source::has_literals(&files, &[line]),
    };
    for release in Release::all() {
        let ignored = release.surface("environment").into_iter().filter(|line| !is_read(line));
        release.assert_compatible(&ignored.map(|line| format!("no longer read: {line}")).collect::<Vec<_>>());
    }
}

#[test]
fn released_json_keys_are_printed() {
    for release in Release::all() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Deployment::create(directory.path(), 3);
        release.assert_compatible(&transcript::replay(&release.surface("json"), directory.path(), Some(&mut cluster)));
    }
}

#[test]
fn released_json_keys_of_a_standalone_node_are_printed() {
    let releases: Vec<_> =
        Release::all().into_iter().filter(|release| release.has_surface("json-standalone")).collect();
    assert!(!releases.is_empty(), "no release has the json-standalone transcript");
    for release in releases {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = Deployment::create(directory.path(), 1);
        let lines = release.surface("json-standalone");
        release.assert_compatible(&transcript::replay(&lines, directory.path(), Some(&mut node)));
    }
}

#[test]
#[ignore = "full tier: slow"]
fn released_json_keys_of_the_demo_are_printed() {
    for release in Release::all() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        release.assert_compatible(&transcript::replay(&release.surface("demo"), directory.path(), None));
    }
}
