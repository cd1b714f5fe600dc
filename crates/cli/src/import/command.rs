//! Runs `galoo import` on each file in turn.
//!
//! Among several files, one that is refused does not stop the others, but makes the command fail at its end. All files
//! share one dead-letter file.

use std::{
    fmt::Display,
    io::IsTerminal,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Context;
use galoo_client::Client;
use galoo_import::{
    counted,
    dead_letter::DeadLetters,
    identity::base_name,
    input::{Input, InputError},
    mapper::Mapper,
    paths,
};
use indicatif::{ProgressBar, ProgressStyle};

use super::{
    CANNOT_REJECT, ImportArgs, Progress, read_runs, refused,
    report::{Imported, Report, Totals},
    send, state, undo,
};
use crate::{Failure, output};

/// Redraw interval of the spinner.
const SPINNER_TICK: Duration = Duration::from_millis(100);

/// The state that the files of one command share.
struct Session<'a> {
    args: &'a ImportArgs,
    /// `None` until the first file has been opened, so that an unreadable input creates no game.
    client: Option<Client>,
    /// `None` in a dry run.
    dead_letters: Option<DeadLetters>,
}

pub(crate) async fn run(args: ImportArgs) -> Result<(), Failure> {
    let (started, quiet) = (Instant::now(), args.connection.json);
    let files = paths::expand(&args.files).map_err(refused)?;
    if files.len() > 1 && args.source.is_some() {
        return Err(refused(format_args!("--source names one input, but there are {} files", files.len())));
    }
    if args.state {
        return state::run(&args, &files).await;
    }
    let single = files.first().filter(|_| paths::is_single(&args.files, &files));
    if args.undo {
        return undo::run(&args, &files, single.is_some()).await;
    }
    let name = match single {
        Some(file) if file.as_os_str() == "-" => "standard input".to_owned(),
        Some(file) => base_name(file),
        None => paths::set_name(&args.files),
    };
    let dead_letters = if args.dry_run { None } else { Some(args.dead_letters(&name)?) };
    let mut session = Session { args: &args, client: None, dead_letters };

    if let Some(file) = single {
        let imported = session.import(open(&args, file).map_err(refused)?).await?;
        let rejected = session.finish()?;
        let printed = if quiet {
            output::line(imported.json(started, rejected.as_deref(), args.dry_run))
        } else {
            imported.print(started, args.dry_run).and_then(|()| imported.report.print_rejected(rejected.as_deref()))
        };
        return imported.ended.and(printed).and_then(|()| imported.report.check_rejected(rejected.as_deref()));
    }

    let mut totals = Totals::default();
    for file in &files {
        session.print_note(format_args!("{}:", file.display()));
        if let Some(dead_letters) = &mut session.dead_letters {
            dead_letters.name_input(file);
        }
        let file_started = Instant::now();
        let outcome = match open(&args, file) {
            Ok(input) => session.import(input).await,
            Err(InputError::Empty(_)) => {
                output::stderr_line(format_args!("warning: skipped {}, which has no events", file.display()));
                continue;
            }
            Err(error) => Err(refused(error)),
        };
        let ended = outcome.and_then(|imported| {
            if !quiet {
                let _ = imported.print(file_started, args.dry_run);
            }
            totals.add(file, &imported, file_started, args.dry_run);
            imported.ended
        });

        // A rejected file does not stop the remaining files. Any other failure, such as an unreachable cluster, ends
        // the import.
        match ended {
            Ok(()) => {}
            Err(Failure::Refused(message)) => {
                output::stderr_line(format_args!("error: {}: {message}", file.display()));
                totals.add_failure(file, &message);
            }
            Err(failure) => return Err(failure),
        }
    }

    let rejected = session.finish()?;
    let printed = totals.print(started, rejected.as_deref(), quiet, args.dry_run);
    match totals.failed.len() {
        0 if totals.report.events == 0 => Err(refused("no file has any events")),
        0 => printed.and_then(|()| totals.report.check_rejected(rejected.as_deref())),
        failed => Err(refused(format_args!("{failed} of {} could not be imported", counted(files.len(), "file")))),
    }
}

impl Session<'_> {
    /// Prints a line unless the output is JSON. The import continues even if standard output is closed.
    fn print_note(&self, text: impl Display) {
        if !self.args.connection.json {
            let _ = output::line(text);
        }
    }

    /// Imports one input, or only reads it in a dry run.
    async fn import(&mut self, input: Input) -> Result<Imported, Failure> {
        let started = Instant::now();
        let args = self.args;

        if !input.is_verbatim {
            self.print_note(format_args!("format: {}", input.format.name()));
        }
        self.print_note(&input.plan);
        for warning in &input.plan.warnings {
            output::stderr_line(format_args!("warning: {warning}"));
        }

        // Connect only after an input has been opened, so that unreadable input creates no game.
        if self.client.is_none() && !args.dry_run {
            let client = args.connection.connect().await?;
            if let Some(game) = client.create_game_if_missing(args.game()).await? {
                self.print_note(format_args!("created game {} with {} shards", game.name, game.shards));
            }
            self.client = Some(client);
        }
        let (Some(client), Some(dead_letters)) = (&self.client, &mut self.dead_letters) else {
            return dry_run(input);
        };

        let bar = progress_bar(input.total_bytes, args.connection.json);
        let on_progress = |progress: Progress| {
            bar.set_position(progress.bytes);
            #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
            let rate = progress.events as f64 / started.elapsed().as_secs_f64();
            bar.set_message(format!("{} lines, {rate:.0} events/s", progress.lines));
        };
        let imported = send(input, client, args.game(), dead_letters, on_progress).await;
        bar.finish_and_clear();
        imported
    }

    /// Moves the dead-letter file into place, and returns its path if there were invalid lines.
    fn finish(self) -> Result<Option<std::path::PathBuf>, Failure> {
        let finished = self.dead_letters.map(DeadLetters::finish).transpose().context(CANNOT_REJECT)?;
        Ok(finished.flatten())
    }
}

/// Opens a file and detects its format and fields. A compressed file is first read to its end to verify it.
pub(super) fn open(args: &ImportArgs, file: &Path) -> Result<Input, InputError> {
    let spinner = spinner(file, args.connection.json);
    let opened = args.open(file);
    spinner.finish_and_clear();
    opened
}

fn dry_run(input: Input) -> Result<Imported, Failure> {
    let mapper = Mapper::new(&input.plan).map_err(refused)?;
    let mut report = Report::default();
    let mut imported = read_runs(input, mapper, |batch| {
        report.count(&batch);
        true
    });
    imported.finish(report);
    Ok(imported)
}

/// Returns the spinner that is shown while a compressed file is verified.
fn spinner(file: &Path, quiet: bool) -> ProgressBar {
    if quiet || file.as_os_str() == "-" || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let spinner = ProgressBar::new_spinner().with_message("checking the integrity of the file");
    spinner.enable_steady_tick(SPINNER_TICK);
    spinner
}

pub(super) fn progress_bar(total_bytes: Option<u64>, quiet: bool) -> ProgressBar {
    if quiet || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = total_bytes.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    let template = "{bar:30} {bytes}/{total_bytes} {msg} {eta}";
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
