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
//! | `python title="NAME"` block | Is saved as the file NAME in the shell's directory. Any language can have a title. |
//! | `text output` block | Each line must occur in the preceding block's output. `...` matches any text. |
//! | `<!-- test: game NAME -->` | Selects the game for the following `sql` blocks. |
//! | `<!-- test: node -->` | Starts a single node on the default ports before the page's first block. |
//! | `<!-- test: python -->` | Makes `python` an interpreter that imports the SDK from `sdk/python`. |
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
use crate::clients::python_that_can;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the repository")
}

/// Runs the blocks of `page`, a path relative to the repository. Panics if one fails or prints unexpected output.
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
            Element::Directive("python") => {
                // This stands in for `pip install`, which needs a package registry.
                let Some(python) = python_that_can(page, "import httpx") else { return };
                let sdk = repository().join("sdk/python/src");
                shell.run(&location, &format!("export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH='{}'", sdk.display()));
                shell.run(&location, &format!(r#"python() {{ command '{python}' "$@"; }}"#));
            }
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
            Element::Code { info, body } => {
                if let Some(name) = markdown::title(info) {
                    shell.save(&location, name, &body);
                    continue;
                }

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
fn readme_examples_run() {
    run_examples("README.md");
}

#[test]
#[ignore = "full tier: slow"]
fn tutorial_backend_survives_the_loss_of_a_node() {
    run_examples("docs/start/tutorial.md");
}

#[test]
fn backend_examples_run() {
    run_examples("docs/backends/backend.md");
}

#[test]
fn transaction_examples_run() {
    run_examples("docs/backends/transactions.md");
}

#[test]
fn retry_examples_run() {
    run_examples("docs/backends/retries.md");
}

#[test]
fn leaderboard_examples_run() {
    run_examples("docs/backends/leaderboards.md");
}

#[test]
fn bulk_update_examples_run() {
    run_examples("docs/backends/bulk-updates.md");
}

#[test]
fn support_tool_examples_run() {
    run_examples("docs/backends/support-tools.md");
}

#[test]
fn erasure_examples_run() {
    run_examples("docs/backends/erasure.md");
}

#[test]
fn import_examples_run() {
    run_examples("docs/moving-data/import.md");
}

#[test]
fn export_examples_run() {
    run_examples("docs/moving-data/export.md");
}

#[test]
fn state_import_examples_run() {
    run_examples("docs/moving-data/state.md");
}

#[test]
fn pipe_examples_run() {
    run_examples("docs/moving-data/pipes.md");
}

#[test]
fn index_examples_run() {
    run_examples("docs/backends/indexes.md");
}

#[test]
fn property_index_examples_run() {
    run_examples("docs/backends/property-indexes.md");
}

#[test]
fn entity_examples_run() {
    run_examples("docs/backends/entities.md");
}

#[test]
fn player_token_examples_run() {
    run_examples("docs/backends/player-tokens.md");
}

#[test]
fn alias_examples_run() {
    run_examples("docs/backends/aliases.md");
}

#[test]
fn change_examples_run() {
    run_examples("docs/backends/changes.md");
}

#[test]
fn data_quality_examples_run() {
    run_examples("docs/moving-data/data-quality.md");
}

#[test]
fn webhook_template_examples_run() {
    run_examples("docs/moving-data/webhook-templates.md");
}

#[test]
fn prometheus_examples_run() {
    run_examples("docs/analytics/prometheus.md");
}

#[test]
fn schedule_examples_run() {
    run_examples("docs/analytics/schedules.md");
}

#[test]
fn document_examples_run() {
    run_examples("docs/reference/documents.md");
}

#[test]
fn alert_examples_run() {
    run_examples("docs/moving-data/alerts.md");
}

#[test]
fn sql_guide_examples_run() {
    run_examples("docs/analytics/sql.md");
}

#[test]
fn rollup_examples_run() {
    run_examples("docs/analytics/rollups.md");
}

#[test]
fn analysis_examples_run() {
    run_examples("docs/analytics/analysis.md");
}

#[test]
fn game_metrics_examples_run() {
    run_examples("docs/analytics/game-metrics.md");
}

#[test]
fn operations_examples_run() {
    run_examples("docs/operating/cluster.md");
}

#[test]
fn security_examples_run() {
    run_examples("docs/operating/security.md");
}

#[test]
fn tls_examples_run() {
    run_examples("docs/operating/tls.md");
}

#[test]
fn backup_examples_run() {
    run_examples("docs/operating/backup.md");
}

#[test]
fn recovery_examples_run() {
    run_examples("docs/operating/recovery.md");
}

#[test]
fn cold_storage_examples_run() {
    run_examples("docs/operating/cold-storage.md");
}

#[test]
fn monitoring_examples_run() {
    run_examples("docs/operating/monitoring.md");
}

#[test]
fn dbt_examples_run() {
    run_examples("docs/analytics/dbt.md");
}

#[test]
fn sql_reference_examples_run() {
    run_examples("docs/reference/sql.md");
}

#[test]
fn http_examples_run() {
    run_examples("docs/reference/http.md");
}

#[test]
fn kafka_examples_run() {
    run_examples("docs/reference/kafka.md");
}

#[test]
fn redis_examples_run() {
    run_examples("docs/reference/redis.md");
}

#[test]
fn aws_examples_run() {
    run_examples("docs/reference/aws.md");
}

#[test]
fn kinesis_examples_run() {
    run_examples("docs/reference/kinesis.md");
}
