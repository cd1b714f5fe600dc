//! The command line still accepts the released subcommands, flags and variables, and prints the released JSON keys.

use std::collections::{HashMap, HashSet};

use super::{
    changelog::{BREAKS, Regression, removals},
    deployment::Deployment,
    release::Release,
    source, transcript,
};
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

/// Returns a regression for each recorded command line that the parser rejects.
fn regressions(lines: &[String]) -> Vec<Regression> {
    let rejected = rejected(lines);
    removals(lines, str::to_owned, &[' ', '='], |line| !rejected.contains(&line))
}

/// Returns the recorded subcommand that `arguments` select, such as `galoo game create`.
pub fn command_of(lines: &[String], arguments: &[String]) -> String {
    let mut command = "galoo".to_owned();
    for argument in arguments.iter().take_while(|argument| !argument.starts_with('-')) {
        let longer = format!("{command} {argument}");
        if !lines.contains(&longer) {
            break;
        }
        command = longer;
    }
    command
}

/// Returns whether `arguments` use a subcommand or a flag that has been removed and that the changelog lists.
pub fn uses_listed_removal(lines: &[String], arguments: &[String]) -> bool {
    let command = format!("{} ", command_of(lines, arguments));
    regressions(lines).iter().filter(|regression| BREAKS.lists(&regression.name)).any(|Regression { name, .. }| {
        let (subcommand, flag) = name.split_at(name.find(" -").unwrap_or(name.len()));
        let mut words = flag.split([' ', '=']).skip(1);
        command.starts_with(&format!("{subcommand} ")) && words.all(|word| arguments.iter().any(|used| used == word))
    })
}

#[test]
fn released_subcommands_and_flags_are_accepted() {
    for invalid in ["galoo no-such-command", "galoo scan --no-such-flag", "galoo scan --limit", "galoo scan --json=1"] {
        let lines = ["galoo scan --game=1".to_owned(), invalid.to_owned(), "galoo scan --addr=1".to_owned()];
        assert_eq!(rejected(&lines), [invalid], "this test would miss a removal");
    }
    let release = Release::last();
    release.assert_compatible(&BREAKS.unlisted(regressions(&release.surface("cli"))));
}

#[test]
fn released_environment_variables_are_read() {
    let release = Release::last();
    let mut lines = release.surface("environment");
    let commands: HashSet<&str> = lines.iter().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
    let helps: HashMap<String, String> =
        commands.into_iter().filter_map(|command| Some((command.to_owned(), help(command)?))).collect();
    // The test of the subcommands reports a removed one.
    lines.retain(|line| line.split_once(' ').is_none_or(|(_, command)| helps.contains_key(command)));

    let files = source::product_files();
    let is_read = |line: &str| match line.split_once(' ') {
        Some((variable, command)) => helps[command]
            .split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
            .any(|word| word == variable),
        None => source::has_literals(&files, &[line]),
    };
    release.assert_compatible(&BREAKS.unlisted(removals(&lines, str::to_owned, &[' '], is_read)));
}

/// Replays a transcript of the last release on new nodes, or without any if `node_count` is 0.
fn replay(list: &str, node_count: usize) {
    let release = Release::last();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut deployment = (node_count > 0).then(|| Deployment::create(directory.path(), node_count));
    release.assert_compatible(&transcript::replay(&release, list, directory.path(), deployment.as_mut()));
}

#[test]
fn released_json_keys_are_printed() {
    replay("json", 3);
}

#[test]
fn released_json_keys_of_a_standalone_node_are_printed() {
    replay("json-standalone", 1);
}

#[test]
#[ignore = "full tier: slow"]
fn released_json_keys_of_the_demo_are_printed() {
    replay("demo", 0);
}
