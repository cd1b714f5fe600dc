//! `galoo import`: loads files exactly once, even if the import is repeated.
//!
//! A file is read in runs of consecutive lines, and each run is sent as one batch. The producer id comes from
//! `--source`, or else from the base name and first MiB that the file had at its first import. The batch number
//! is the run's index. A repeated import therefore stores only what is missing, whether the first one was killed or the
//! file has since been appended to or repaired. It fails if imported lines have changed.
//!
//! Three stages run concurrently: a thread parses runs, [`history`] compares and records them, and [`sender`] sends
//! them. [`command`] repeats this for each file, and [`report`] prints the results. [`aliases`] then merges anonymous
//! ids into their players, and [`undo`] deletes the events of an import. [`state`] loads player state instead.

mod aliases;
mod command;
mod history;
mod report;
mod sender;
mod state;
mod undo;

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use galoo_client::Client;
use galoo_import::{
    dead_letter::{DeadLetters, default_path},
    detect::MappingOptions,
    format::{DecimalMark, Delimiter, Format, FormatOptions, Store, TextEncoding},
    input::{Input, InputError},
    mapper::{Batch, Mapper},
    plan::PlanOptions,
    time_format::TimeFormat,
    time_zone::Zone,
    timestamp::TimeUnitOption,
    vendor::VendorOption,
};
use tokio::sync::mpsc;

pub(super) use self::command::run;
use self::{
    aliases::AliasQueue,
    history::{History, RECORDED_TOGETHER_MAX, Start},
    report::{Imported, Report},
    sender::Sender,
    state::StateArgs,
};
use super::{
    Connection, Failure,
    game_name::{Fallback, GameFlag, Policy},
};

#[derive(Args)]
pub struct ImportArgs {
    /// NDJSON, JSON, CSV, TSV or Parquet files (plain, gzip or zstd), directories, glob patterns, or `-` for standard
    /// input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    game: GameFlag<RequiredUnlessDryRun>,
    /// Read the input and report what would be imported, without connecting to a node or writing a file; with
    /// --undo, report what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Delete the events and aliases that an earlier import of the input stored; pass the options of that import
    #[arg(long)]
    undo: bool,
    /// With `--undo`, remove the aliases that the import created, unless they have other events; this is the default
    #[arg(long, requires = "undo")]
    remove_aliases: bool,
    /// Import player state instead of events: the output of `galoo export --state`, or a table with rows of players
    #[arg(long, conflicts_with_all = EVENT_OPTIONS)]
    state: bool,
    #[command(flatten)]
    table: StateArgs,
    /// Product or database that exported the input: posthog, mixpanel, amplitude, segment, ga4, firebase, unity,
    /// playfab, gameanalytics, aws, snowplow, galoo, dynamodb, mongodb, cassandra, postgres, mysql, none or auto
    #[arg(long, default_value = "auto", value_name = "NAME")]
    from: Origin,
    /// Format of the input: ndjson, json, csv, tsv or parquet [default: detected]
    #[arg(long)]
    format: Option<Format>,
    /// Text encoding, such as utf-16le, windows-1252 or shift_jis [default: that of a byte order mark, or else UTF-8]
    #[arg(long)]
    encoding: Option<TextEncoding>,
    /// Character that separates the cells of a CSV file, or `tab` [default: detected]
    #[arg(long)]
    delimiter: Option<Delimiter>,
    /// Decimal mark of the numbers in a CSV file: point or comma [default: detected]
    #[arg(long)]
    decimal: Option<DecimalMark>,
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
    /// Unit of the time field: s, ms, us, ns, ticks, filetime, rfc3339 or auto
    #[arg(long, default_value = "auto")]
    time_unit: TimeUnitOption,
    /// Spelling of the time field: day-first, month-first, excel, auto, or a strftime pattern such as '%d/%m/%Y %H:%M'
    #[arg(long, default_value = "auto", conflicts_with = "time_unit")]
    time_format: TimeFormat,
    /// Time zone of times without an offset, such as Asia/Tokyo or +09:00 [default: UTC]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<Zone>,
    /// Field that contains the event type [default: detected]
    #[arg(long)]
    type_field: Option<String>,
    /// Event type of the lines that have no field event_type
    #[arg(long, value_name = "NAME", conflicts_with = "type_field", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    event_type: Option<String>,
    /// Field that contains an event id; an event is skipped if any file or client stored the same id for the player
    /// within the game's event id window (31d by default) [default: the id of a recognised export]
    #[arg(long)]
    id_field: Option<String>,
    /// Field that contains an anonymous or device id, which stands in for a missing player and becomes an alias of the
    /// player on lines that have both [default: that of a recognised export]
    #[arg(long)]
    anonymous_id_field: Option<String>,
    /// Do not make anonymous ids aliases of their players
    #[arg(long)]
    no_aliases: bool,
    /// File that receives invalid lines [default: FILE.rejected.ndjson in the current directory]
    #[arg(long)]
    rejected: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

/// A value of `--from`. The name `firebase` is both a product and a database.
#[derive(Clone, Copy, Default)]
struct Origin {
    vendor: VendorOption,
    store: Store,
}

impl std::str::FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text.parse::<VendorOption>(), text.parse::<Store>()) {
            (Err(error), Err(_)) => {
                Err(format!("{error}, or one of the databases dynamodb, mongodb, cassandra, postgres and mysql"))
            }
            (vendor, store) => Ok(Self { vendor: vendor.unwrap_or_default(), store: store.unwrap_or_default() }),
        }
    }
}

/// The options that have no meaning for player state.
const EVENT_OPTIONS: [&str; 10] = [
    "undo",
    "time_field",
    "time_unit",
    "time_format",
    "time_zone",
    "type_field",
    "event_type",
    "id_field",
    "anonymous_id_field",
    "no_aliases",
];
/// The reasons why an input can differ from an earlier import.
const CONFLICT_CAUSES: &str =
    "The input has changed, or it was first imported with different fields, or this --source named another input.";
/// The advice for an input that differs from an earlier import.
const HOW_TO_STORE: &str = "\
An import cannot change stored events. To store new or corrected lines, copy only those lines to a file with another name \
and import that file. To continue the earlier import, use its input and the same --player-field, --time-field, \
--time-unit, --time-zone, --type-field, --id-field and format options. To replace the earlier import, repeat it with \
--undo first. To store the whole input as new events, pass --source with a new name.";
/// Maximum number of parsed runs that wait to be recorded.
const RUNS_AHEAD_MAX: usize = 8;
/// The context of errors from the dead-letter file.
const CANNOT_REJECT: &str = "cannot write the file of rejected lines";

fn refused(error: impl std::fmt::Display) -> Failure {
    Failure::Refused(error.to_string())
}

/// Reads and parses the runs of `input`, until it ends or `take` returns `false`. Blocks.
fn read_runs(mut input: Input, mut mapper: Mapper, mut take: impl FnMut(Batch) -> bool) -> Imported {
    let mut next = Ok(input.first.take());
    while let Ok(Some(run)) = &next {
        if !mapper.map_run(run).into_iter().all(&mut take) {
            break;
        }
        next = input.runs.next_run();
    }
    Imported::new(&input, mapper, next.map(drop).map_err(refused))
}

/// A dry run of an import does not connect to a node, so it needs no game. An undo is destructive, so it must name one.
struct RequiredUnlessDryRun;

impl Policy for RequiredUnlessDryRun {
    const HELP: &'static str =
        "Game name; required unless --dry-run is set; --undo ignores the variable [env: GALOO_GAME]";

    fn fallback(matches: &clap::ArgMatches) -> Fallback {
        match (matches.get_flag("undo"), matches.get_flag("dry_run")) {
            (true, _) => Fallback::Reject,
            (false, true) => Fallback::NoGame,
            (false, false) => Fallback::Environment,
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
    args: ImportArgs,
    input: Input,
}

impl ImportArgs {
    /// Returns arguments that import `file` with all fields detected and write invalid lines to `rejected`.
    pub(super) fn detecting(file: PathBuf, game: String, rejected: PathBuf, connection: Connection) -> Self {
        Self {
            files: vec![file],
            game: GameFlag::new(game),
            dry_run: false,
            undo: false,
            remove_aliases: false,
            state: false,
            table: StateArgs::default(),
            from: Origin::default(),
            format: None,
            encoding: None,
            delimiter: None,
            decimal: None,
            source: None,
            player_field: None,
            time_field: None,
            time_unit: TimeUnitOption::default(),
            time_format: TimeFormat::default(),
            time_zone: None,
            type_field: None,
            event_type: None,
            id_field: None,
            anonymous_id_field: None,
            no_aliases: false,
            rejected: Some(rejected),
            connection,
        }
    }

    /// Returns the game, which only a dry run may lack.
    fn game(&self) -> &str {
        &self.game
    }

    /// Opens a file with these options, and detects its format and fields.
    fn open(&self, file: &Path) -> Result<Input, InputError> {
        let fields = MappingOptions {
            player_field: self.player_field.clone(),
            time_field: self.time_field.clone(),
            time_unit: self.time_unit,
            type_field: self.type_field.clone(),
            id_field: self.id_field.clone(),
        };
        let plan = PlanOptions {
            fields,
            time_format: self.time_format.clone(),
            time_zone: self.time_zone,
            vendor: self.from.vendor,
            event_type: self.event_type.clone(),
            anonymous_id_field: self.anonymous_id_field.clone(),
            no_aliases: self.no_aliases,
            ..PlanOptions::default()
        };
        Input::open(file, self.source.as_deref(), self.format_options(), &plan)
    }

    fn format_options(&self) -> FormatOptions {
        let Self { format, encoding, delimiter, decimal, from: Origin { store, .. }, .. } = *self;
        FormatOptions { format, encoding, delimiter, decimal, store }
    }

    /// Prepares the dead-letter file, which by default is named after `name`.
    fn dead_letters(&self, name: &str) -> Result<DeadLetters, Failure> {
        DeadLetters::new(&self.rejected.clone().unwrap_or_else(|| default_path(name))).map_err(refused)
    }
}

impl Import {
    /// Opens the first file of `args`.
    pub(super) fn open(args: ImportArgs) -> Result<Self, Failure> {
        let input = args.open(args.files.first().context("no file to import")?).map_err(refused)?;
        Ok(Self { args, input })
    }

    /// Sends all events to an existing game, and calls `on_progress` with the progress after each run.
    pub(super) async fn send(self, client: &Client, on_progress: impl FnMut(Progress)) -> Result<Imported, Failure> {
        let mut dead_letters = self.args.dead_letters(&self.input.name)?;
        let imported = send(self.input, client, self.args.game(), &mut dead_letters, on_progress).await?;
        dead_letters.finish().context(CANNOT_REJECT)?;
        Ok(imported)
    }
}

/// Sends the events of `input` to an existing game, and calls `on_progress` with the progress after each run.
async fn send(
    input: Input,
    client: &Client,
    game: &str,
    dead_letters: &mut DeadLetters,
    mut on_progress: impl FnMut(Progress),
) -> Result<Imported, Failure> {
    let start = Start::of(&input)?;
    let history = History::open(client, game, start).await?;
    let mapper = Mapper::new(&input.plan).map_err(refused)?;
    let source = history.source().to_owned();
    let reuses_name = history.reuses_name;
    let meter = input.meter.clone();
    let mut sender = Sender::open(client, game, &source, input.plan.is_table).await?;

    // The pipeline has three stages: the reader parses runs on a blocking thread, the recorder stores their manifest
    // records, and this task sends their events. The bounded channels provide backpressure.
    let (to_recorder, parsed) = mpsc::channel(RUNS_AHEAD_MAX);
    let reader =
        tokio::task::spawn_blocking(move || read_runs(input, mapper, |batch| to_recorder.blocking_send(batch).is_ok()));
    let (to_sender, mut batches) = mpsc::channel(RECORDED_TOGETHER_MAX);
    let recorder = tokio::spawn(history.record(parsed, to_sender));

    let mut report = Report::default();
    let mut aliases = AliasQueue::default();
    while let Some(batch) = batches.recv().await {
        report.count(&batch);
        aliases.push(&batch.aliases)?;
        for (line, reason, text) in &batch.bad {
            dead_letters.add(*line, reason, text).context(CANNOT_REJECT)?;
        }
        sender.send(batch).await?;
        let events = sender.results.counts.stored + sender.results.counts.duplicates;
        on_progress(Progress { lines: report.lines, events, bytes: meter.bytes_read() });
    }

    // A recorder failure only closes the channel. Wait for the batches in flight before reporting it, so that the runs
    // before the failure are stored.
    let results = sender.finish().await?;
    recorder.await.context("the task that records runs failed")??;

    report.stored = results.counts.stored;
    report.duplicates = results.counts.duplicates;
    report.withheld = report.events.saturating_sub(report.stored + report.duplicates);
    let mut imported = reader.await.context("the reader thread failed")?;
    imported.source = source;
    imported.reuses_name = reuses_name;
    let refusal = aliases.send(client, game, &aliases::source_of(&imported.source), &mut report.aliases).await?;
    imported.warnings.extend(refusal);
    imported.finish(report);
    Ok(imported)
}
