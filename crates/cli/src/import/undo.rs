//! `galoo import --undo`: finds the import of each file, and has a node delete the events that it stored.

use std::path::{Path, PathBuf};

use galoo_client::Client;
use galoo_import::{
    counted,
    input::{Input, InputError},
};
use galoo_proto::admin::UndoImportRequest;
use serde_json::{Value, json};

use super::{
    ImportArgs, aliases,
    command::open,
    history::{Start, find_import},
    refused,
};
use crate::{Failure, output};

/// The results of undoing the files of one command.
#[derive(Default)]
struct Totals {
    events: u64,
    aliases: u64,
    files: Vec<Value>,
    failed: Vec<Value>,
    /// The distinct entries of the files' receipts.
    receipt: Vec<String>,
}

/// Undoes the import of each of `files`. Unless the user named a single one, a refused file does not stop the others.
pub(super) async fn run(args: &ImportArgs, files: &[PathBuf], is_single: bool) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let mut totals = Totals::default();
    for file in files {
        let undone = match open(args, file) {
            Ok(input) => totals.undo(&client, args, file, input).await,
            Err(InputError::Empty(_)) if !is_single => continue,
            Err(error) => Err(refused(error)),
        };
        match undone {
            Ok(()) => {}
            Err(Failure::Refused(message)) if !is_single => {
                output::stderr_line(format_args!("error: {}: {message}", file.display()));
                totals.failed.push(json!({ "file": file.display().to_string(), "error": message }));
            }
            Err(failure) => return Err(failure),
        }
    }

    let printed = totals.print(args);
    match totals.failed.len() {
        0 => printed,
        failed => Err(refused(format_args!("{failed} of {} could not be undone", counted(files.len(), "file")))),
    }
}

impl Totals {
    async fn undo(&mut self, client: &Client, args: &ImportArgs, file: &Path, input: Input) -> Result<(), Failure> {
        let manifest = find_import(client, args.game(), Start::of(&input)?).await?;

        let mut events = 0;
        if let Some(manifest) = &manifest {
            let mut producer_ids = manifest.producers();
            producer_ids.push(aliases::source_of(manifest.producer()));
            let request = UndoImportRequest {
                game: args.game().to_owned(),
                producer_ids,
                completion_id: manifest.undo_marker(),
                dry_run: args.dry_run,
            };
            let response = client.undo_import(request).await.map_err(undo_failure)?;
            events = response.events;
            self.aliases += response.aliases_removed;
            for entry in response.receipt {
                if !self.receipt.contains(&entry) {
                    self.receipt.push(entry);
                }
            }
        }

        let file = file.display().to_string();
        if !args.connection.json {
            let result = if manifest.is_some() { counted(events, "event") } else { "already undone".to_owned() };
            // The undo continues even if standard output is closed.
            let _ = output::line(format_args!("{file}: {result}"));
        }
        self.events += events;
        self.files.push(json!({ "file": file, "events": events, "already_undone": manifest.is_none() }));
        Ok(())
    }

    fn print(&self, args: &ImportArgs) -> Result<(), Failure> {
        if args.connection.json {
            return output::line(json!({
                "events": self.events, "receipt": self.receipt, "files": self.files, "failed": self.failed,
                "dry_run": args.dry_run, "aliases_removed": self.aliases,
            }));
        }
        let events = counted(self.events, "event");
        let mut lines: Vec<String> = self.receipt.iter().map(|entry| format!("not corrected: {entry}")).collect();
        lines.extend((self.aliases > 0).then(|| format!("aliases: {} removed", self.aliases)));
        lines.push(if args.dry_run { format!("dry run: would delete {events}") } else { format!("deleted {events}") });
        output::line(lines.join("\n"))
    }
}

fn undo_failure(error: galoo_client::Error) -> Failure {
    match Failure::from(error) {
        Failure::Unreachable(message) => Failure::Unreachable(format!("{message}; repeat the undo to complete it")),
        failure => failure,
    }
}
