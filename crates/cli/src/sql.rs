//! `galoo sql`: a SQL client for the node's Postgres protocol.
//!
//! It runs a command given with `-c`, a script from standard input, or an interactive prompt with history. Statements
//! run in order. Commands and scripts stop at the first error, like `psql -v ON_ERROR_STOP=1`.

pub mod jobs;
mod login;
mod tls;

use std::{error::Error as _, io::IsTerminal};

use anyhow::{Context, anyhow};
use clap::Args;
use futures::TryStreamExt;
use galoo_tokens::Offsets;
use rustyline::{DefaultEditor, error::ReadlineError};
use serde_json::{Value, json};
use sqlparser::tokenizer::Token;
use tokio::task::block_in_place;
use tokio_postgres::{SimpleQueryMessage, types::Type};

use super::{Connection, Failure, game_name::GameFlag, output};

#[derive(Args)]
pub struct SqlArgs {
    /// Run this SQL and exit
    #[arg(short, long)]
    command: Option<String>,
    #[command(flatten)]
    session: SessionArgs,
}

/// The options of a SQL session.
#[derive(Args)]
#[command(mut_arg("user", |user| user.env("PGUSER").help(
    "Log in as this user, with the password from --password-file, GALOO_PASSWORD, PGPASSWORD or a prompt [default: \
     GALOO_USER, or galoo]"
)))]
pub struct SessionArgs {
    #[command(flatten)]
    pub(super) game: GameFlag,
    /// Address of the Postgres port, if it differs from the one that the node reports
    #[arg(long, value_name = "HOST:PORT")]
    pg_addr: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(args: SqlArgs) -> Result<(), Failure> {
    let session = Session::open(&args.session).await?;
    match args.command {
        Some(command) => session.run(&command).await,
        None if std::io::stdin().is_terminal() => session.interactive(&args.session.game).await,
        None => session.script().await,
    }
}

fn failure(error: tokio_postgres::Error) -> Failure {
    match error.as_db_error() {
        Some(db) => {
            let hint = db.hint().map(|hint| format!("; {hint}")).unwrap_or_default();
            failure_of(db.code().code(), format!("{} ({}){hint}", db.message(), db.code().code()))
        }
        // A client-side error that is not an I/O error, such as a missing password.
        None if error.source().is_some_and(|cause| !cause.is::<std::io::Error>()) => {
            Failure::Refused(error.to_string())
        }
        None => Failure::Unreachable(error.to_string()),
    }
}

/// Maps a server error to a [`Failure`] by its SQLSTATE class.
fn failure_of(sqlstate: &str, message: String) -> Failure {
    match sqlstate.get(..2) {
        _ if sqlstate == "40003" => Failure::OutcomeUnknown(message),
        // Connection exception, rolled back, insufficient resources or operator intervention: a retry may succeed.
        Some("08" | "40" | "53" | "57") => Failure::Unreachable(message),
        // System error or internal error.
        Some("58" | "XX") => Failure::Failed(anyhow!(message)),
        _ => Failure::Refused(message),
    }
}

/// A Postgres connection and the output format for its results.
pub(super) struct Session {
    client: tokio_postgres::Client,
    json: bool,
}

/// A result's column names and its rows as text.
type Rows = (Vec<String>, Vec<Vec<Option<String>>>);

impl Session {
    /// Connects to the node's Postgres port.
    pub(super) async fn open(args: &SessionArgs) -> Result<Self, Failure> {
        Ok(Self { client: login::connect(args).await?, json: args.connection.json })
    }

    /// Runs one statement. Fails if it returns more than `rows_max` rows.
    pub(super) async fn query(&self, statement: &str, rows_max: usize) -> Result<Rows, Failure> {
        let (mut header, mut rows) = Rows::default();
        let mut messages = Box::pin(self.client.simple_query_raw(statement).await.map_err(failure)?);
        // Without an answer from the server, the statement may have been committed.
        let unanswered = |error: tokio_postgres::Error| match error.as_db_error() {
            Some(_) => failure(error),
            None => Failure::OutcomeUnknown(format!("{error}; if the statement writes, check whether it took effect")),
        };
        while let Some(message) = messages.try_next().await.map_err(unanswered)? {
            if rows.len() > rows_max {
                return Err(Failure::Refused(format!("a result has more than {rows_max} rows; add a LIMIT")));
            }
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    header = columns.iter().map(|column| column.name().to_owned()).collect();
                }
                SimpleQueryMessage::Row(row) => {
                    rows.push((0..row.len()).map(|index| row.get(index).map(str::to_owned)).collect());
                }
                _ => {}
            }
        }
        Ok((header, rows))
    }

    /// Runs the statements in `text` and prints their results, stopping at the first error.
    async fn run(&self, text: &str) -> Result<(), Failure> {
        for statement in statements(text) {
            // The client library does not expose column types for simple queries.
            let types = if self.json { self.types(statement).await? } else { Vec::new() };
            let (header, rows) = self.query(statement, usize::MAX).await?;
            if self.json {
                rows.iter().try_for_each(|row| output::line(object(&header, &types, row)))?;
            } else if !header.is_empty() {
                let header: Vec<_> = header.iter().map(String::as_str).collect();
                let count = rows.len();
                let shown = |cell: Option<String>| cell.unwrap_or_default();
                output::table(&header, rows.into_iter().map(|row| row.into_iter().map(shown).collect()))?;
                let noun = if count == 1 { "row" } else { "rows" };
                output::line(format_args!("({count} {noun})"))?;
            }
        }
        Ok(())
    }

    /// Prepares a statement to get the types of its columns.
    pub(super) async fn types(&self, statement: &str) -> Result<Vec<Type>, Failure> {
        let prepared = self.client.prepare(statement).await.map_err(failure)?;
        Ok(prepared.columns().iter().map(|column| column.type_().clone()).collect())
    }

    /// Runs the statements from standard input, including a final one without `;`.
    async fn script(&self) -> Result<(), Failure> {
        let mut lines = std::io::stdin().lines();
        let mut text = String::new();
        // The read blocks this thread, so the connection task runs on other threads.
        while let Some(line) = block_in_place(|| lines.next()) {
            match entered(&mut text, &line.context("cannot read standard input")?) {
                InputState::Incomplete => {}
                InputState::Complete => {
                    self.run(&text).await?;
                    text.clear();
                }
                InputState::Quit => return Ok(()),
            }
        }
        self.run(&text).await
    }

    /// Runs the interactive prompt. A failed statement does not end the session.
    async fn interactive(&self, game: &str) -> Result<(), Failure> {
        let mut editor = DefaultEditor::new().context("cannot open the terminal")?;
        let history = std::env::var_os("HOME").map(|home| std::path::Path::new(&home).join(".galoo_history"));
        if let Some(history) = &history {
            // The file does not exist before the first session.
            let _ = editor.load_history(history);
        }
        let mut text = String::new();
        loop {
            let prompt = if text.is_empty() { format!("{game}=> ") } else { format!("{game}-> ") };
            // The read blocks this thread, so the connection task runs on other threads.
            let line = match block_in_place(|| editor.readline(&prompt)) {
                Ok(line) => line,
                Err(ReadlineError::Interrupted) => {
                    text.clear();
                    continue;
                }
                Err(ReadlineError::Eof) => break,
                Err(error) => return Err(Failure::Failed(error.into())),
            };
            match entered(&mut text, &line) {
                InputState::Incomplete => {}
                InputState::Complete => {
                    // The history is saved to a file, which must not hold a password, or a webhook's URL and secrets.
                    let lower = text.to_ascii_lowercase();
                    if !["password", "webhook"].into_iter().any(|word| lower.contains(word)) {
                        let _ = editor.add_history_entry(text.trim());
                    }
                    match self.run(&text).await {
                        Ok(()) => {}
                        Err(Failure::BrokenPipe) => return Err(Failure::BrokenPipe),
                        Err(error) => output::stderr_line(error.explained()),
                    }
                    text.clear();
                }
                InputState::Quit => break,
            }
        }
        if let Some(history) = &history {
            let _ = editor.save_history(history);
        }
        Ok(())
    }
}

/// The state of the input buffer after a line was added.
enum InputState {
    /// More lines are needed.
    Incomplete,
    /// The buffer ends with `;` and can be run.
    Complete,
    Quit,
}

/// Appends a line to the input buffer and returns the buffer's state.
fn entered(text: &mut String, line: &str) -> InputState {
    text.push_str(line);
    text.push('\n');
    let typed = text.trim();
    if typed.is_empty() {
        text.clear();
        InputState::Incomplete
    } else if matches!(typed, "quit" | "exit" | "\\q") {
        InputState::Quit
    } else if typed.ends_with(';') {
        InputState::Complete
    } else {
        InputState::Incomplete
    }
}

/// Splits `text` at each `;` outside strings, quoted identifiers and comments. Text that cannot be tokenized is
/// returned whole, so that the server reports the error.
pub(super) fn statements(text: &str) -> Vec<&str> {
    let Ok(tokens) = galoo_tokens::tokenize(text) else { return vec![text] };
    let mut offsets = Offsets::new(text);
    let mut start = 0;
    let mut found = Vec::new();
    for semicolon in tokens.iter().filter(|token| token.token == Token::SemiColon) {
        let end = offsets.of(semicolon.span.start);
        found.push(&text[start..end]);
        start = end + 1;
    }
    found.push(&text[start..]);
    found.retain(|statement| !statement.trim().is_empty());
    found
}

/// Formats a row as a JSON object, preserving the column order.
fn object(header: &[String], types: &[Type], row: &[Option<String>]) -> String {
    let columns = header.iter().zip(types).zip(row);
    let members = columns.map(|((name, kind), text)| format!("{}:{}", json!(name), cell(kind, text.as_deref())));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Converts a cell to JSON. Integers, finite floats, booleans and null keep their type; other values become strings.
fn cell(kind: &Type, text: Option<&str>) -> Value {
    let Some(text) = text else { return Value::Null };
    let value = match *kind {
        Type::BOOL if text == "t" => Some(Value::Bool(true)),
        Type::BOOL if text == "f" => Some(Value::Bool(false)),
        Type::INT2 | Type::INT4 | Type::INT8 => text.parse::<i64>().ok().map(Value::from),
        Type::FLOAT4 | Type::FLOAT8 => text.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from),
        _ => None,
    };
    value.unwrap_or_else(|| json!(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_split_into_statements() {
        assert_eq!(statements("select 1"), ["select 1"]);
        assert_eq!(statements(" ;; \n"), [""; 0]);
        let split = statements("select 'é;';\nselect \";\" -- ;\n; /* ; */ show x");
        assert_eq!(split, ["select 'é;'", "\nselect \";\" -- ;\n", " /* ; */ show x"]);
        assert_eq!(statements("select 1; select 'open"), ["select 1; select 'open"]);
    }

    #[test]
    fn lines_become_statements() {
        let mut text = String::new();
        assert!(matches!(entered(&mut text, " "), InputState::Incomplete) && text.is_empty());
        assert!(matches!(entered(&mut text, "select"), InputState::Incomplete));
        assert!(matches!(entered(&mut text, "1; "), InputState::Complete));
        assert_eq!(text, "select\n1; \n");
        assert!(matches!(entered(&mut String::new(), "\\q"), InputState::Quit));
    }

    #[test]
    fn cells_are_json_of_their_types() {
        for (kind, text, json) in [
            (Type::INT8, "9007199254740993", "9007199254740993"),
            (Type::INT4, "-1", "-1"),
            (Type::FLOAT8, "0.1", "0.1"),
            (Type::FLOAT8, "NaN", "\"NaN\""),
            (Type::FLOAT8, "-Infinity", "\"-Infinity\""),
            (Type::BOOL, "t", "true"),
            (Type::BOOL, "f", "false"),
            (Type::NUMERIC, "2.50", "\"2.50\""),
            (Type::TEXT, "1", "\"1\""),
        ] {
            assert_eq!(cell(&kind, Some(text)).to_string(), json, "{kind} {text}");
            assert_eq!(cell(&kind, None), Value::Null);
        }
        let header = ["z".to_owned(), "a".to_owned()];
        let row = [Some("1".to_owned()), None];
        assert_eq!(object(&header, &[Type::INT8, Type::TEXT], &row), r#"{"z":1,"a":null}"#);
    }

    #[test]
    fn an_error_has_the_exit_code_of_its_class() {
        for (code, sqlstates) in
            [(1, ["XX000", "XX001", "58030"]), (3, ["42601", "25006", "3D000"]), (4, ["57P03", "53200", "57014"])]
        {
            for sqlstate in sqlstates {
                assert_eq!(failure_of(sqlstate, String::new()).exit_code(), code, "{sqlstate}");
            }
        }
        assert_eq!(
            ["57P01", "08006", "40003"].map(|sqlstate| failure_of(sqlstate, String::new()).exit_code()),
            [4, 4, 5]
        );
    }
}
