//! Runs the examples of the README and the guides, one test per page.
//!
//! A page's blocks run in order, in an empty directory that contains `examples/` and `bin/galoo`.
//!
//! | Markdown | meaning |
//! |---|---|
//! | `sh` block | Runs in the page's bash, with `set -euo pipefail`. |
//! | `sql` block | Runs in psql, on the first node that the page started and that still runs. |
//! | `sh no-run` block | Does not run, but its `galoo` commands must parse. |
//! | `sql no-run` block, other languages | Ignored. |
//! | `text output` block | Each line must occur in the preceding block's output. `...` matches any text. |
//! | `<!-- test: game NAME -->` | Selects the game for the following `sql` blocks. |
//! | `<!-- test: node -->` | Starts a single node on the default ports before the page's first block. |
//!
//! After a block that runs `galoo server ... &`, the test waits until each new node has printed its addresses. The
//! documented ports are replaced with free ones; see [`ports`].

mod commands;
mod links;
mod markdown;
mod ports;
mod shell;

use std::{fs, path::Path};

use self::{markdown::Element, shell::Shell};

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the repository")
}

fn run_examples(page: &str) {
    let text = fs::read_to_string(repository().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
    let elements = markdown::parse(&text);
    let mut shell = Shell::start(&repository().join("examples"));
    if elements.iter().any(|(_, element)| matches!(element, Element::Directive("node"))) {
        shell.run(page, "galoo server --data-dir ../node --kafka 127.0.0.1:9092 --redis 127.0.0.1:6379 &");
    }

    let mut game = None;
    // The output of the last `sh` or `sql` block, or `None` if that block did not run.
    let mut output = Some(String::new());
    let mut blocks_run = 0;
    for (line, element) in elements {
        let location = format!("{page}:{line}");
        match element {
            Element::Prose(_) | Element::Directive("node") => {}
            Element::Directive(directive) => {
                game = directive.strip_prefix("game ");
                assert!(game.is_some(), "{location}: unknown directive {directive:?}");
            }
            Element::Code { info: "sh", body } => {
                output = Some(shell.run(&location, &body));
                blocks_run += 1;
            }
            Element::Code { info: "sql", body } => {
                let game = game.unwrap_or_else(|| panic!("{location}: no `<!-- test: game NAME -->` precedes the SQL"));
                output = Some(shell.run_sql(&location, game, &body));
                blocks_run += 1;
            }
            Element::Code { info: "sh no-run", body } => {
                commands::check(&body).unwrap_or_else(|error| panic!("{location}: {error}"));
                output = None;
            }
            Element::Code { info: "sql no-run", .. } => output = None,
            Element::Code { info: "text output", body } => {
                let Some(output) = &output else { continue };
                for expected in body.lines() {
                    // A number that looks like a port may be a count, so either spelling matches.
                    let found = has_line(output, expected) || has_line(output, &shell.replace_ports(expected));
                    assert!(found, "{location}: no line matches {expected:?} in:\n{output}");
                }
            }
            Element::Code { info, .. } => {
                // A mistyped info string would otherwise leave an example untested.
                let is_example = matches!(info.split(' ').next(), Some("sh" | "sql" | "bash" | "shell" | "console"));
                assert!(!is_example, "{location}: unknown block {info:?}; use `sh` or `sql`, with or without `no-run`");
            }
        }
    }
    assert!(blocks_run > 0, "{page} has no runnable block");
}

/// Returns whether a line of `output` contains `expected`, with whitespace normalised and `...` matching any text.
fn has_line(output: &str, expected: &str) -> bool {
    let normalise = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected = normalise(expected);
    output.split('\n').map(normalise).any(|line| {
        let mut rest = Some(line.as_str());
        for part in expected.split("...") {
            rest = rest.and_then(|rest| rest.split_once(part.trim())).map(|(_, after)| after);
        }
        rest.is_some()
    })
}

#[test]
fn expected_lines_ignore_spacing_and_have_wildcards() {
    let output = " login  |  12\nstored 5 events in 0.3 s\n";
    for expected in ["login | 12", "stored 5 events in ... s", "...", ""] {
        assert!(has_line(output, expected), "{expected}");
    }
    for expected in ["login | 13", "events ... stored", "login ... stored"] {
        assert!(!has_line(output, expected), "{expected}");
    }
}

#[test]
fn readme() {
    run_examples("README.md");
}

#[test]
fn backend() {
    run_examples("docs/backends/backend.md");
}

#[test]
fn transactions() {
    run_examples("docs/backends/transactions.md");
}

#[test]
fn http() {
    run_examples("docs/reference/http.md");
}

#[test]
fn support_tools() {
    run_examples("docs/backends/support-tools.md");
}

#[test]
fn player_data() {
    run_examples("docs/backends/backend.md");
}

#[test]
fn import() {
    run_examples("docs/moving-data/import.md");
}

#[test]
fn sql() {
    run_examples("docs/analytics/sql.md");
}

#[test]
fn sql_reference() {
    run_examples("docs/reference/sql.md");
}

#[test]
fn sql_writes() {
    run_examples("docs/analytics/sql.md");
}

#[test]
fn rollups() {
    run_examples("docs/analytics/rollups.md");
}

#[test]
fn leaderboards() {
    run_examples("docs/backends/leaderboards.md");
}

#[test]
fn game_metrics() {
    run_examples("docs/analytics/game-metrics.md");
}

#[test]
fn api_keys() {
    run_examples("docs/operating/security.md");
}

#[test]
fn aws_pipeline() {
    run_examples("docs/reference/aws.md");
}

#[test]
fn export() {
    run_examples("docs/moving-data/export.md");
}

#[test]
fn operations() {
    run_examples("docs/operating/cluster.md");
}

#[test]
fn kafka() {
    run_examples("docs/reference/kafka.md");
}

#[test]
fn redis() {
    run_examples("docs/reference/redis.md");
}

#[test]
fn pipes() {
    run_examples("docs/moving-data/pipes.md");
}

#[test]
fn sinks() {
    run_examples("docs/moving-data/pipes.md");
}

#[test]
fn alerts() {
    run_examples("docs/moving-data/alerts.md");
}

#[test]
fn security() {
    run_examples("docs/operating/security.md");
}

#[test]
fn recovery() {
    run_examples("docs/operating/recovery.md");
}

#[test]
fn tls() {
    run_examples("docs/operating/tls.md");
}

#[test]
fn backup() {
    run_examples("docs/operating/backup.md");
}

#[test]
fn restore() {
    run_examples("docs/operating/backup.md");
}

#[test]
fn cold_storage() {
    run_examples("docs/operating/cold-storage.md");
}

#[test]
fn monitoring() {
    run_examples("docs/operating/monitoring.md");
}
