//! Adds the next step to the message of a failed command.
//!
//! A node's messages serve every protocol, so they name no command of the CLI, and only their text identifies them. A
//! message that no rule matches is printed as it is. `server/tests/process/mistakes.rs` tests the rules on a node.

use galoo_proto::duration::duration_text;

use crate::output;

const MISSING: &str = "\" does not exist";

/// The next step after a message with the given start and end.
const STEPS: &[(&str, &str, &str)] = &[
    ("game \"", MISSING, "`galoo game list` shows the games, and `galoo game create` adds one"),
    ("database \"", "list them with \\l", "`galoo game list` also shows them"),
    ("game \"", "\" already exists", "choose another name, or change the game with `galoo game alter`"),
    ("game is \"", "[a-z][a-z0-9_]*", "use lower-case letters, digits and underscores, as in my_game"),
    ("topic \"", MISSING, "`galoo topic list` shows the topics"),
    ("topic \"", "\" already exists", "choose another name, or change the topic with `galoo topic alter`"),
    ("index \"", MISSING, "`galoo index list` shows a game's indexes"),
    ("index \"", "with a different definition", "choose another name, or run `galoo index drop` first"),
    ("leaderboard \"", MISSING, "`galoo leaderboard list` shows a game's leaderboards"),
    ("leaderboard \"", "\" already exists", "choose another name, or run `galoo leaderboard drop` first"),
    ("rollup \"", MISSING, "`galoo rollup list` shows a game's rollups and their tables"),
    ("source \"", MISSING, "`galoo source list` shows a game's sources"),
    ("sink \"", MISSING, "`galoo sink list` shows a game's sinks"),
    ("alert \"", MISSING, "`galoo alert list` shows a game's alerts"),
    ("schedule \"", MISSING, "`galoo schedule list` shows a game's schedules"),
    ("job \"", "does not exist (42704)", "`galoo job list` shows a game's jobs"),
    ("user \"", MISSING, "`galoo user list` shows the users, and `galoo user set` adds one"),
    ("family \"", "\" is not declared", "`galoo family list` shows the declarations, and `galoo family set` adds one"),
    ("property \"", "\" is not declared", "`galoo property list` shows the declarations"),
    ("the game has no API key", "", "`galoo key list GAME` shows a game's key ids, and `galoo key list` the others"),
    ("node n", "does not exist in this cluster", "`galoo node list` shows the nodes"),
    ("this cluster has no node", "", "`galoo node list` shows the nodes"),
    ("there is no backup repository at", "", "`galoo backup status` shows the cluster's repositories"),
    ("properties is not valid: not a JSON object", "", "write them as in '{\"level\":3,\"mode\":\"hard\"}'"),
    ("the password is empty", "", "type it at the prompt, or pass it on standard input"),
    ("the CA certificate is not in PEM format", "", "pass the ca.crt that `galoo cert init` has created"),
    ("this node's data directory was created without --join", "", "a single node is ready without `cluster init`"),
    ("data directory ", "is in use by another process", "stop the node that uses it, or name another directory"),
    ("", "node.json is missing", "name the directory that the node got as --data-dir"),
    ("", "is not the data directory of a node", "name the directory that the node got as --data-dir"),
    // A SQL error ends with its code only if the node has given no hint.
    ("relation \"", "(42P01)", "SHOW TABLES lists the tables, and a game's events are in the table events"),
    (
        "column \"",
        "does not exist (42703)",
        "SELECT * FROM events LIMIT 1 shows that table's columns, and text needs single quotes, as in 'login'",
    ),
    ("cannot compare timestamp", "(42883)", "write a time in quotes, as in '2026-03-01 12:00:00'"),
    (
        "syntax error: Expected: an SQL statement",
        "(42601)",
        "a statement starts with a word such as SELECT or SHOW TABLES; to run a file, pass it on standard input",
    ),
];

/// The next step after a message that contains the given text.
const STEPS_BY_PART: &[(&str, &str)] = &[
    ("\" has no entity kind \"", "`galoo entity-kind list` shows a game's kinds"),
    ("\" has no invariant \"", "`galoo invariant list` shows a game's invariants"),
    ("\" has no shard s", SHARDS),
    (": No such file or directory", "check the path, and that its directory exists"),
    (": Is a directory", "name a file instead"),
    (": Not a directory", "a part of the path is a file; name a directory instead"),
    (": File exists", "a file has this name; choose another path"),
    (": Permission denied", "run the command as a user who has access"),
    (": Address already in use", "stop the process that listens there, or choose another port"),
    (": Cannot assign requested address", "use an IP address of this machine"),
    (": stream did not contain valid UTF-8", "save the text in the encoding UTF-8"),
];

const SHARDS: &str = "`galoo shard list` shows the shards";

/// Returns the message for a person: without the error numbers of the operating system, and with a next step if one is
/// known.
pub(crate) fn explained(message: &str) -> String {
    let message = without_os_details(message);
    match step(&message).map(str::to_owned).or_else(|| readable_ms(&message)) {
        Some(step) => format!("{message}; {step}"),
        None => message,
    }
}

fn step(message: &str) -> Option<&'static str> {
    let framed = STEPS.iter().find(|(start, end, _)| message.starts_with(*start) && message.ends_with(*end));
    if let Some((_, _, step)) = framed {
        return Some(*step);
    }
    let shard = message.strip_prefix('s').and_then(|rest| rest.strip_suffix(" does not exist"));
    if shard.is_some_and(|shard| shard.parse::<u64>().is_ok()) {
        return Some(SHARDS);
    }

    // Text after a semicolon is already a next step.
    let last_clause = message.rsplit("; ").next()?;
    STEPS_BY_PART.iter().find(|(part, _)| last_clause.contains(*part)).map(|(_, step)| *step)
}

/// Restates a limit or a time, which the node gives in milliseconds, in the form that the options take.
fn readable_ms(message: &str) -> Option<String> {
    let number_after = |words: &str| -> Option<u64> {
        let (_, rest) = message.split_once(words)?;
        rest.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
    };
    if let Some(ms) = number_after(" is retained from ") {
        return Some(format!("the earliest time is {} UTC", output::time_text(ms.cast_signed())));
    }
    let limit_ms = number_after("; the limit is ").filter(|ms| *ms > 0 && message.contains("_ms is "))?;
    Some(format!("pass at most {}", duration_text(limit_ms)))
}

/// Removes each `(os error N)`, a cause that its context has already quoted, and the path of a temporary file.
fn without_os_details(message: &str) -> String {
    let mut text = String::new();
    let mut rest = message;
    while let Some((before, number)) = rest.split_once(" (os error ") {
        let Some((_, after)) = number.split_once(')') else { break };
        if !text.ends_with(before) {
            text.push_str(before);
        }
        let is_temporary_path = after.starts_with(" at path \"") && after.ends_with('"');
        rest = if is_temporary_path { "" } else { after };
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_operating_system_loses_its_number_and_gets_a_step() {
        for (message, expected) in [
            ("cannot read a: Is a directory (os error 21)", "cannot read a: Is a directory; name a file instead"),
            (
                "cannot create a: File exists (os error 17): File exists (os error 17)",
                "cannot create a: File exists; a file has this name; choose another path",
            ),
            (
                "cannot write a/b: No such file or directory (os error 2) at path \"/a/.tmp\"",
                "cannot write a/b: No such file or directory; check the path, and that its directory exists",
            ),
            ("a: Permission denied (os error 13); run chmod", "a: Permission denied; run chmod"),
        ] {
            assert_eq!(explained(message), expected);
        }
    }

    #[test]
    fn milliseconds_are_restated() {
        assert!(explained("ttl_ms is 604800000; the limit is 86400000").ends_with("; pass at most 1d"));
        let too_old = explained("as_of is too old: state history is retained from 1767225600000");
        assert!(too_old.ends_with("; the earliest time is 2026-01-01 00:00:00.000 UTC"), "{too_old}");
    }

    #[test]
    fn other_messages_are_unchanged() {
        for message in [
            "",
            "limit is 5000; the limit is 1000",
            "something does not exist",
            "relation \"sessions\" does not exist (42P01); CREATE GAME METRICS defines a view with this name",
            "a player's text with (os error and no end",
        ] {
            assert_eq!(explained(message), message);
        }
    }
}
