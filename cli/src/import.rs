//! `galoo import`: loads an NDJSON file exactly once, even if the import is repeated.
//!
//! The file is read in runs of consecutive lines, and each run is sent as one batch. The producer id comes from
//! `--source`, or else from the file's base name and first MiB, so a renamed file is imported again. The batch number
//! is the run's index, regardless of the options. A repeated import therefore stores only what is missing, whether the
//! first one was killed or the file has since been appended to or repaired. It fails if imported lines have changed.
//!
//! Three stages run concurrently: a thread parses runs, [`history`] compares and records them, and [`sender`] sends
//! them.

mod history;
mod sender;

use std::{
    io::IsTerminal,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use galoo_client::Client;
use galoo_import::{
    compression::Meter,
    dead_letter::{DeadLetters, default_path},
    detect::{Detection, MappingOptions, detect},
    fields::Fields,
    manifest::RunContent,
    mapping::{EventTimes, Mapping},
    read_back::LineSet,
    runs::{Run, RunReader},
    source::{Line, Source, SourceError},
    timestamp::TimeUnitOption,
};
use galoo_proto::value::Event;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::sync::mpsc;

use self::{
    history::{History, RECORDED_TOGETHER_MAX},
    sender::Sender,
};
use super::{Connection, Failure, output};

#[derive(Args)]
pub struct ImportArgs {
    /// NDJSON file (plain, gzip or zstd), or `-` for standard input
    file: PathBuf,
    /// Game name
    #[arg(long)]
    game: String,
    /// Name that identifies the input for deduplication instead of the file's name and content; required for standard
    /// input
    ///
    /// A compressed file is read twice: once to verify it, and once to import the verified part. Standard input can be
    /// read only once, so lines that precede corruption are stored, and they may be wrong if only a checksum reveals
    /// the corruption.
    #[arg(long)]
    source: Option<String>,
    /// Field that contains the player id [default: detected]
    #[arg(long)]
    player_field: Option<String>,
    /// Field that contains the event time [default: detected]
    #[arg(long)]
    time_field: Option<String>,
    /// Unit of the time field: s, ms, us, ns, rfc3339 or auto
    #[arg(long, default_value = "auto")]
    time_unit: TimeUnitOption,
    /// Field that contains the event type [default: detected]
    #[arg(long)]
    type_field: Option<String>,
    /// Field that contains an event id; an event is skipped if any file or client stored the same id for the player
    /// within the game's event id window (24h by default)
    #[arg(long)]
    id_field: Option<String>,
    /// File that receives invalid lines [default: FILE.rejected.ndjson in the current directory]
    #[arg(long)]
    rejected: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

/// The reasons why an input can differ from an earlier import.
const CONFLICT_CAUSES: &str =
    "The input has changed, or it was first imported with different fields, or this --source named another input.";
/// The advice for an input that differs from an earlier import.
const HOW_TO_STORE: &str = "\
Stored events cannot be changed. To store new or corrected lines, copy only those lines to a file with another name \
and import that file. To continue the earlier import, use its input and the same --player-field, --time-field, \
--time-unit, --type-field and --id-field. To store the whole input as new events, pass --source with a new name.";
/// Maximum number of parsed runs that wait to be recorded.
const RUNS_AHEAD_MAX: usize = 8;
/// Redraw interval of the spinner.
const SPINNER_TICK: Duration = Duration::from_millis(100);

/// A run of lines, parsed into events and invalid lines.
struct Batch {
    number: u64,
    may_grow: bool,
    content: RunContent,
    /// All events of the run, until [`History::record`] moves the repairs out.
    events: Vec<Event>,
    /// The events of lines that were invalid or blank in an earlier import.
    repairs: Vec<Event>,
    line_first: u64,
    lines: u64,
    bad: Vec<(u64, String, Vec<u8>)>,
}

/// The counters of an import.
#[derive(Default)]
pub(super) struct Report {
    lines: u64,
    pub(super) bad_lines: u64,
    pub(super) stored: u64,
    pub(super) duplicates: u64,
}

fn source_failure(error: SourceError) -> Failure {
    Failure::Refused(error.to_string())
}

/// Describes lines that the shards skipped as duplicates, but that are not stored.
fn missing_failure(missing: &LineSet) -> Failure {
    Failure::Refused(format!(
        "{} lines were skipped as duplicates but are not stored: the input was edited since an earlier import, or the \
         field options differ. To store them, extract them from the uncompressed input with\n  \
         sed -n '{}' INPUT > missing.ndjson\n\
         and import that file, without the lines of players who were erased. Then repeat this import, which lists any \
         further lines.",
        missing.count(),
        missing.sed_script()
    ))
}

/// Detects the field names and the time unit from the first run.
fn detected(args: &ImportArgs, first: Option<&Run>) -> Result<Detection, Failure> {
    let options = MappingOptions {
        player_field: args.player_field.clone(),
        time_field: args.time_field.clone(),
        time_unit: args.time_unit,
        type_field: args.type_field.clone(),
        id_field: args.id_field.clone(),
    };
    let lines = first.into_iter().flat_map(Run::lines).filter_map(|(_, line)| match line {
        Line::Text(text) => Some(text),
        Line::Blank { .. } | Line::TooLong { .. } => None,
    });
    detect(options, lines).map_err(|error| Failure::Refused(error.to_string()))
}

fn map_run(mapping: &mut Mapping, run: &Run) -> Batch {
    let mut batch = Batch {
        number: run.index(),
        may_grow: run.may_grow(),
        content: RunContent::new(run.index(), run.may_grow()),
        events: Vec::new(),
        repairs: Vec::new(),
        line_first: run.line_first(),
        lines: 0,
        bad: Vec::new(),
    };
    for (number, line) in run.lines() {
        batch.lines += 1;
        let events_before = batch.events.len();
        match mapping.map_line(line) {
            None => {}
            Some(Ok(event)) => batch.events.push(Event {
                player_id: event.player_id,
                event_time_ms: event.event_time_ms,
                event_type: event.event_type,
                properties: event.properties,
                event_id: event.event_id,
            }),
            Some(Err(reason)) => {
                let text = match line {
                    Line::Text(text) => text.to_vec(),
                    Line::TooLong { head, .. } => head.to_vec(),
                    Line::Blank { .. } => Vec::new(),
                };
                batch.bad.push((number, reason.to_string(), text));
            }
        }
        batch.content.push(batch.events.get(events_before));
    }
    batch
}

/// Reads and parses runs on a blocking thread. Returns the range of event times and the read error, if any.
fn read_runs(
    mut first: Option<Run>,
    mut runs: RunReader,
    mut mapping: Mapping,
    batches: &mpsc::Sender<Batch>,
) -> (Option<EventTimes>, Result<(), SourceError>) {
    loop {
        let run = match first.take() {
            Some(run) => run,
            None => match runs.next_run() {
                Ok(Some(run)) => run,
                Ok(None) => return (mapping.times(), Ok(())),
                Err(error) => return (mapping.times(), Err(error)),
            },
        };
        if batches.blocking_send(map_run(&mut mapping, &run)).is_err() {
            return (mapping.times(), Ok(()));
        }
    }
}

/// The progress of an import: lines parsed, events acknowledged and bytes read from the file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub(super) lines: u64,
    pub(super) events: u64,
    pub(super) bytes: u64,
}

/// An opened input whose fields have been detected, ready to be sent.
pub(super) struct Import {
    pub(super) detection: Detection,
    /// File size before decompression, or `None` for standard input.
    pub(super) total_bytes: Option<u64>,
    args: ImportArgs,
    name: String,
    prefix: Bytes,
    meter: Arc<Meter>,
    own_key: String,
    first: Option<Run>,
    runs: RunReader,
}

/// The result of an import.
pub(super) struct Imported {
    pub(super) report: Report,
    source: String,
    fields: Fields,
    times: Option<EventTimes>,
    rejected: Option<PathBuf>,
    /// Whether the input was imported as a new file, although a file with its name was imported before.
    reuses_name: bool,
    /// The skipped lines that are not stored, possibly because they were erased or have expired.
    unverified: LineSet,
    /// The read error that ended the import early, if any. The events before it are stored.
    ended: Result<(), Failure>,
}

impl ImportArgs {
    /// Returns arguments that import `file` with all fields detected and write invalid lines to `rejected`.
    pub(super) fn detecting(file: PathBuf, game: String, rejected: PathBuf, connection: Connection) -> Self {
        let (source, player_field, time_field, type_field, id_field) = (None, None, None, None, None);
        let (time_unit, rejected) = (TimeUnitOption::default(), Some(rejected));
        Self { file, game, source, player_field, time_field, time_unit, type_field, id_field, rejected, connection }
    }
}

impl Import {
    /// Opens the input and detects its fields. A compressed file is first read to its end to verify it.
    pub(super) fn open(args: ImportArgs) -> Result<Self, Failure> {
        let source = Source::open(&args.file, args.source.as_deref()).map_err(source_failure)?;
        let (name, prefix, meter) = (source.identity().name.clone(), source.prefix(), source.meter());
        let (own_key, total_bytes) = (source.source_key(), source.total_bytes());
        let mut runs = RunReader::new(source);
        let first = runs.next_run().map_err(source_failure)?;
        let detection = detected(&args, first.as_ref())?;
        Ok(Self { detection, total_bytes, args, name, prefix, meter, own_key, first, runs })
    }

    /// Sends all events to an existing game, and calls `tell` with the progress after each run.
    pub(super) async fn send(self, client: &Client, mut tell: impl FnMut(Progress)) -> Result<Imported, Failure> {
        let Self { detection, args, name, prefix, meter, own_key, first, runs, .. } = self;
        let fields = detection.fields;
        let mapping = Mapping::new(fields.clone()).map_err(|error| Failure::Refused(error.to_string()))?;
        let rejected = args.rejected.clone().unwrap_or_else(|| default_path(&name));
        let mut dead_letters = DeadLetters::new(&rejected).map_err(|error| Failure::Refused(error.to_string()))?;

        let (to_recorder, mut parsed) = mpsc::channel(RUNS_AHEAD_MAX);
        let reader = tokio::task::spawn_blocking(move || read_runs(first, runs, mapping, &to_recorder));
        let first = parsed.recv().await;
        let content = first.as_ref().map(|batch| &batch.content);
        let history = History::open(client, &args.game, own_key, &name, &prefix, content).await?;
        let (source, reuses_name) = (history.source.clone(), history.reuses_name);
        let mut sender = Sender::open(client, &args.game, &source, history.manifest.clone()).await?;
        let (to_sender, mut batches) = mpsc::channel(RECORDED_TOGETHER_MAX);
        let recorder = tokio::spawn(history.record(first, parsed, to_sender));
        let mut report = Report::default();
        while let Some(batch) = batches.recv().await {
            report.lines += batch.lines;
            report.bad_lines += batch.bad.len() as u64;
            for (line, reason, text) in &batch.bad {
                dead_letters.add(*line, reason, text).context("cannot write the file of rejected lines")?;
            }
            sender.send(batch).await?;
            let events = sender.results.counts.stored + sender.results.counts.duplicates;
            tell(Progress { lines: report.lines, events, bytes: meter.bytes_read() });
        }
        let results = sender.finish().await?;
        recorder.await.context("the task that records runs failed")??;
        if results.read_back.missing.count() > 0 {
            return Err(missing_failure(&results.read_back.missing));
        }
        (report.stored, report.duplicates) = (results.counts.stored, results.counts.duplicates);
        let unverified = results.read_back.unverified;
        let (times, ended) = reader.await.context("the reader thread failed")?;
        let rejected = dead_letters.finish().context("cannot write the file of rejected lines")?;
        let ended = ended.map_err(source_failure);
        Ok(Imported { report, source, fields, times, rejected, reuses_name, unverified, ended })
    }
}

pub(super) async fn run(args: ImportArgs) -> Result<(), Failure> {
    let started = Instant::now();
    let (quiet, connection, game) = (args.connection.json, args.connection.clone(), args.game.clone());
    let spinner = spinner(&args);
    let opened = Import::open(args);
    spinner.finish_and_clear();
    let import = opened?;
    // The import continues even if standard output is closed.
    let say = |text: String| if quiet { Ok(()) } else { output::line(text) };
    let _ = say(import.detection.to_string());
    let client = connection.connect().await?;
    if let Some(game) = client.create_game_if_missing(&game).await? {
        let _ = say(format!("created game {} with {} shards", game.name, game.shards));
    }
    let bar = progress_bar(import.total_bytes, quiet);
    let tell = |progress: Progress| {
        bar.set_position(progress.bytes);
        #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
        let rate = progress.events as f64 / started.elapsed().as_secs_f64();
        bar.set_message(format!("{} lines, {rate:.0} events/s", progress.lines));
    };
    let imported = import.send(&client, tell).await?;
    bar.finish_and_clear();
    let printed = imported.print(started, quiet);
    imported.ended.and(printed)
}

impl Imported {
    fn print(&self, started: Instant, quiet: bool) -> Result<(), Failure> {
        let Self { report, fields, times, rejected, .. } = self;
        let seconds = started.elapsed().as_secs_f64();
        if let Some(first) = self.unverified.first() {
            output::say(format_args!(
                "warning: {} of the skipped lines are not stored, the first of them line {first}. This is expected if \
                 their events have expired or their players were erased. If you edited them, import them from a file \
                 with another name.",
                self.unverified.count()
            ));
        }
        if quiet {
            let range = times.map(|times| json!([times.min_ms, times.max_ms]));
            return output::line(json!({
                "source": self.source, "player_field": fields.player, "time_field": fields.time,
                "time_unit": fields.time_unit.name(), "type_field": fields.event_type,
                "id_field": fields.event_id,
                "lines": report.lines, "bad_lines": report.bad_lines,
                "events_stored": report.stored, "duplicates": report.duplicates, "time_range_ms": range,
                "unverified": self.unverified.count(),
                "seconds": seconds, "rejected": rejected.as_ref().map(|path| path.display().to_string()),
            }));
        }
        if self.reuses_name {
            output::line("imported as a new file: it starts differently from earlier files with this name")?;
        }
        if let Some(times) = times {
            let (from, to) = (output::time_text(times.min_ms), output::time_text(times.max_ms));
            output::line(format_args!("event times from {from} to {to}"))?;
        }
        let (stored, duplicates, lines) = (report.stored, report.duplicates, report.lines);
        output::line(format_args!(
            "stored {stored} events ({duplicates} duplicates skipped) from {lines} lines in {seconds:.1} s"
        ))?;
        match rejected {
            Some(path) => output::line(format_args!("wrote {} invalid lines to {}", report.bad_lines, path.display())),
            None => Ok(()),
        }
    }

    /// Returns the counters, or the read error if the input was not read completely.
    pub(super) fn whole(self) -> Result<Report, Failure> {
        self.ended.map(|()| self.report)
    }
}

/// Returns the spinner that is shown while a compressed file is verified.
fn spinner(args: &ImportArgs) -> ProgressBar {
    if args.connection.json || args.file.as_os_str() == "-" || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let spinner = ProgressBar::new_spinner().with_message("checking the integrity of the file");
    spinner.enable_steady_tick(SPINNER_TICK);
    spinner
}

fn progress_bar(total_bytes: Option<u64>, quiet: bool) -> ProgressBar {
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
