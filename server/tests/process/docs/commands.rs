//! Checks that the `galoo` commands of a script parse, without running them.
//!
//! Shell variables are not expanded, so an argument such as a number or a listen address must be a literal.

use std::mem;

use clap::{FromArgMatches, Subcommand};

use crate::support;

/// Returns the parser's error for the first invalid `galoo` command in `script`.
pub fn check(script: &str) -> Result<(), String> {
    for command in split(script) {
        let is_prefix = |word: &&str| matches!(*word, "sudo" | "do" | "then") || word.contains('=');
        let words: Vec<&str> = command.iter().map(String::as_str).skip_while(is_prefix).collect();
        if words.len() > 1 && matches!(words[0], "galoo" | "bin/galoo") {
            parse(&words).map_err(|error| format!("`{}` does not parse: {error}", words.join(" ")))?;
        }
    }
    Ok(())
}

fn parse(words: &[&str]) -> Result<(), String> {
    if galoo_cli::Command::has_subcommand(words[1]) {
        let parser = galoo_cli::Command::augment_subcommands(clap::Command::new("galoo"));
        // A missing game or operand is only detected when the matches are converted.
        let matches = parser.try_get_matches_from(words.iter().copied());
        return match matches.and_then(|matches| galoo_cli::Command::from_arg_matches(&matches)) {
            // clap also reports `--help` as an error, but prints it to standard output.
            Err(error) if error.use_stderr() => Err(error.to_string()),
            _ => Ok(()),
        };
    }
    // The server's own commands are private. With `--help`, the binary rejects unknown arguments and runs nothing.
    let arguments: Vec<&str> = words.iter().copied().skip(1).chain(["--help"]).collect();
    let output = support::galoo(&arguments);
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// Splits a script into the words of its simple commands. A redirection ends a command.
fn split(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", "").replace(" 2>", " >") + "\n";
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut characters = script.chars();
    while let Some(character) = characters.next() {
        match character {
            '\'' | '"' => {
                word.get_or_insert_default().extend(characters.by_ref().take_while(|next| *next != character));
            }
            '\\' => word.get_or_insert_default().extend(characters.next()),
            ' ' | '\t' => words.extend(word.take()),
            '#' if word.is_none() => {
                let _ = characters.find(|next| *next == '\n');
                commands.push(mem::take(&mut words));
            }
            '\n' | ';' | '|' | '&' | '<' | '>' | '(' | ')' => {
                words.extend(word.take());
                commands.push(mem::take(&mut words));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    commands
}

#[test]
fn invalid_commands_are_found() {
    let valid = [
        "A=1 galoo sql --game g \\\n  -c 'select 1; select 2' 2>log | head  # galoo nonsense",
        "galoo server --data-dir data &",
        "sudo systemctl restart galoo --now",
    ];
    for script in valid {
        assert_eq!(check(script), Ok(()), "{script}");
    }
    for script in ["galoo nonsense", "true | bin/galoo get ann", "# it's wrong\ngaloo server --nonsense"] {
        assert!(check(script).is_err(), "{script}");
    }
}
