//! `galoo import --state`: loads player state, with many players in each transaction.
//!
//! A thread reads [chunks](chunk), whose transactions [commit] concurrently. Each put has its conditions, which the shard
//! evaluates, so the game can keep writing.

mod chunk;
mod commit;

use std::{
    collections::HashMap,
    fmt::Display,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::Context;
use clap::{Args, ValueEnum};
use futures::{StreamExt, stream};
use galoo_client::{Client, Error};
use galoo_import::{
    counted,
    dead_letter::DeadLetters,
    format::Store,
    identity::base_name,
    paths,
    source::SourceError,
    state::{ColumnType, SeenCells, StateInput, StateOptions},
    vendor::VendorOption,
};
use galoo_proto::{
    ClusterVersion,
    data::TransactRequest,
    lossless, validate,
    value::{Mutation, Precondition, ValueKind, mutation::Change, precondition::Test},
};
use serde_json::json;
use tokio::sync::mpsc;
use tonic::Code;

use self::{
    chunk::{Chunk, Template},
    commit::{Counts, cell_count, commit},
};
use super::{CANNOT_REJECT, ImportArgs, command::progress_bar, refused, report::rejected_lines};
use crate::{Failure, output};

/// Maximum number of transactions in flight.
const CONCURRENT_MAX: usize = 8;
/// The number of rows that a dry run shows, and the most characters of each.
const SHOWN_ROWS: usize = 5;
const SHOWN_CHARS_MAX: usize = 1_000;

/// The options of an import of state.
#[derive(Args, Default)]
#[group(requires = "state")]
pub(super) struct StateArgs {
    /// With --state, the family of the cells that are not named FAMILY:QUALIFIER
    #[arg(long, value_name = "NAME")]
    family: Option<String>,
    /// With --state, the column that names the cell of each row; if repeated, the values are joined with colons
    #[arg(long = "qualifier-field", value_name = "COLUMN")]
    qualifier_fields: Vec<String>,
    /// With --qualifier-field, the column that names the cell's family
    #[arg(long, value_name = "COLUMN", requires = "qualifier_fields", conflicts_with = "family")]
    family_field: Option<String>,
    /// With --qualifier-field, the column that has the cell's value [default: the only other column, or else a JSON
    /// object of all others]
    #[arg(long, value_name = "COLUMN", requires = "qualifier_fields")]
    value_field: Option<String>,
    /// With --state, the key under which a JSON document has its rows [default: detected]
    #[arg(long, value_name = "KEY")]
    rows_field: Option<String>,
    /// With --state, the type of a column: string, int, float, bool, bytes, json or any; may be repeated [default: in
    /// CSV the family's kind, or else detected]
    #[arg(long = "type", value_name = "COLUMN=TYPE")]
    types: Vec<ColumnType>,
    /// With --state, the text that stands for no value in a CSV file, besides an empty field [default: \N]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    null: Option<String>,
    /// With --state, what happens to an existing cell with another value [default: keep it, and exit with code 3]
    #[arg(long, value_name = "ACTION")]
    on_conflict: Option<OnConflict>,
    /// With --state, skip the players who have this cell
    #[arg(long, value_name = "FAMILY:QUALIFIER", value_parser = absent_cell)]
    unless_cell: Option<Precondition>,
    /// With --state, leave the scores of daily, weekly, monthly and seasonal leaderboards unchanged
    #[arg(long)]
    skip_periodic_leaderboards: bool,
    /// With --state, count the values in leaderboards as results of play in the current period
    #[arg(long)]
    count_as_play: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnConflict {
    Keep,
    Update,
}

fn absent_cell(text: &str) -> Result<Precondition, String> {
    let (family, qualifier) = text.split_once(':').ok_or("expected FAMILY:QUALIFIER")?;
    let condition = Precondition { family: family.into(), qualifier: qualifier.into(), test: Some(Test::Absent(0)) };
    validate::cell(family, qualifier).map(|()| condition).map_err(|invalid| invalid.to_string())
}

/// Connects, and returns the kinds of the game's families.
async fn connect(args: &ImportArgs) -> Result<(Client, HashMap<String, ValueKind>), Failure> {
    let client = args.connection.connect().await?;
    // A node of an earlier release would ignore the conditions of the puts, and overwrite the game's writes.
    if ClusterVersion::from_number(client.topology().await?.cluster_version) < ClusterVersion::V5 {
        return Err(refused(
            "an import of state needs cluster version 5; upgrade every node, then run `galoo cluster upgrade`",
        ));
    }
    let families = match client.list_families(args.game()).await {
        Err(Error::Status { code: Code::NotFound, .. }) => Vec::new(),
        listed => listed?,
    };
    Ok((client, families.iter().map(|family| (family.name.clone(), family.kind())).collect()))
}

/// The state that the files of one command share.
struct Loader<'a> {
    args: &'a ImportArgs,
    options: StateOptions,
    /// `None` in a dry run.
    client: Option<Client>,
    /// `None` in a dry run.
    dead_letters: Option<DeadLetters>,
    /// Whether the game is known to exist. It is created with the first write, so that unreadable input creates none.
    has_game: bool,
    seen: SeenCells,
    counts: Counts,
    lines: usize,
    bad_lines: u64,
    first_problem: Option<String>,
    /// How the first file is read.
    choices: Vec<String>,
    warnings: Vec<String>,
}

impl Loader<'_> {
    /// Prints a line unless the output is JSON. The import continues even if standard output is closed.
    fn print_note(&self, text: impl Display) {
        if !self.args.connection.json {
            let _ = output::line(text);
        }
    }

    /// Prints how a file is read, unless the first file is read alike, and in a dry run its first rows.
    fn print_start(&mut self, input: &StateInput) {
        if input.choices == self.choices {
            return;
        }
        self.print_note(input.choices.join("\n"));
        if self.choices.is_empty() {
            self.choices.clone_from(&input.choices);
        }
        let rows = input.upcoming().iter().filter_map(|line| line.write.as_ref().ok());
        for (player, puts) in rows.take(if self.args.dry_run { SHOWN_ROWS } else { 0 }) {
            let cell = |put: &Mutation| match &put.change {
                Some(Change::Put(value)) => format!(" {}:{}={}", put.family, put.qualifier, lossless::encode(value)),
                _ => String::new(),
            };
            let cells: String = puts.iter().map(cell).collect();
            self.print_note(format_args!("player {player:?}:{cells:.SHOWN_CHARS_MAX$}"));
        }
    }

    async fn load(&mut self, file: &Path) -> Result<(), Failure> {
        let mut input = StateInput::open(file, self.args.source.as_deref(), &self.options).map_err(refused)?;
        self.print_start(&input);
        let (source, meter) = (input.source_key.clone(), input.meter.clone());
        let bar = progress_bar(input.total_bytes, self.args.connection.json);

        let table = &self.args.table;
        let put = Mutation {
            skips_periodic_leaderboards: table.skip_periodic_leaderboards,
            if_absent: table.on_conflict != Some(OnConflict::Update),
            unless_erased: true,
            ..Mutation::default()
        };
        let template = Template { put, precondition: table.unless_cell.clone() };
        let mut seen = std::mem::take(&mut self.seen);
        let (sender, mut chunks) = mpsc::channel(1);
        let reader = tokio::task::spawn_blocking(move || {
            loop {
                let chunk = chunk::read(&mut input, &mut seen, &template)?;
                if chunk.lines.is_empty() || sender.blocking_send(chunk).is_err() {
                    return Ok::<_, SourceError>((seen, input.warnings()));
                }
            }
        });
        while let Some(chunk) = chunks.recv().await {
            self.store(&source, chunk).await?;
            bar.set_position(meter.bytes_read());
            bar.set_message(counted(self.lines, "line"));
        }
        bar.finish_and_clear();

        let warnings;
        (self.seen, warnings) =
            reader.await.context("the reader thread failed")?.map_err(|error| match self.counts.stored {
                1.. if !self.args.dry_run => {
                    refused(format_args!("{error}. Stored before that: {}", counted(self.counts.stored, "cell")))
                }
                _ => refused(error),
            })?;
        for warning in warnings {
            output::stderr_line(format_args!("warning: {warning}"));
            self.warnings.push(warning);
        }
        Ok(())
    }

    async fn store(&mut self, source: &str, Chunk { lines, transactions, mut invalid }: Chunk) -> Result<(), Failure> {
        if let Some(client) = self.client.as_ref().filter(|_| !transactions.is_empty()) {
            if !std::mem::replace(&mut self.has_game, true) {
                client.create_game_if_missing(self.args.game()).await?;
            }
            let request = TransactRequest {
                game: self.args.game().to_owned(),
                idempotency_key: format!("{} {source}", lines[0].0),
                source: true,
                sink: true,
                is_maintenance: !self.args.table.count_as_play,
                ..TransactRequest::default()
            };
            let commits: Vec<_> = transactions.into_iter().map(|writes| commit(client, &request, writes)).collect();
            let mut results = stream::iter(commits).buffer_unordered(CONCURRENT_MAX);
            while let Some((counts, rejected)) = results.next().await.transpose()? {
                self.counts.add(counts);
                invalid.extend(rejected);
            }
        } else {
            self.counts.stored += transactions.iter().map(|writes| cell_count(writes)).sum::<usize>();
        }

        invalid.sort_by_key(|(index, _)| *index);
        invalid.dedup_by_key(|(index, _)| *index);
        self.lines += lines.len();
        self.bad_lines += invalid.len() as u64;
        for (index, reason) in invalid {
            let (number, text) = &lines[index];
            self.first_problem.get_or_insert_with(|| format!("line {number}: {reason}"));
            if let Some(dead_letters) = &mut self.dead_letters {
                dead_letters.add(*number, &reason, text).context(CANNOT_REJECT)?;
            }
        }
        Ok(())
    }

    fn summary(&self, seconds: f64) -> String {
        let Counts { stored, duplicates, unchanged, conflicts, marked, erased, .. } = self.counts;
        let verb = if self.args.dry_run { "would store" } else { "stored" };
        let (cells, lines) = (counted(stored, "cell"), counted(self.lines, "line"));
        let mut summary = format!("{verb} {cells} from {lines} in {seconds:.1} s");
        for (count, reason) in [
            (duplicates, "that an earlier import stored; to store them again, pass --source with a new name"),
            (unchanged, "that had the same value already"),
            (conflicts, "that had another value already"),
            (marked, "of players who have the cell of --unless-cell"),
            (erased, "of players who have been erased"),
        ] {
            summary.extend((count > 0).then(|| format!("\nskipped {} {reason}", counted(count, "cell"))));
        }
        summary
    }

    fn finish(mut self, started: Instant) -> Result<(), Failure> {
        if self.lines == 0 {
            return Err(refused("the input is empty: it has no players"));
        }
        let dead_letters = self.dead_letters.take();
        let rejected = dead_letters.map(DeadLetters::finish).transpose().context(CANNOT_REJECT)?.flatten();
        let seconds = started.elapsed().as_secs_f64();
        if self.args.connection.json {
            let mut report = json!(self.counts);
            report["lines"] = self.lines.into();
            report["bad_lines"] = self.bad_lines.into();
            report["rejected"] = rejected.as_ref().map(|path| path.display().to_string()).into();
            report["choices"] = self.choices.into();
            report["warnings"] = self.warnings.into();
            report["dry_run"] = self.args.dry_run.into();
            report["seconds"] = seconds.into();
            output::line(report)?;
        } else {
            output::line(self.summary(seconds))?;
        }

        if let Some(problem) = &self.first_problem {
            return Err(rejected_lines(self.bad_lines, rejected.as_deref(), problem));
        }
        match self.counts.conflict.filter(|_| self.args.table.on_conflict.is_none()) {
            None => Ok(()),
            Some(cell) => Err(refused(format_args!(
                "kept {} with another value than in the input, such as {cell}. The rest is stored. Specify \
                 --on-conflict keep to accept this, or --on-conflict update to overwrite them",
                counted(self.counts.conflicts, "existing cell")
            ))),
        }
    }
}

pub(super) async fn run(args: &ImportArgs, files: &[PathBuf]) -> Result<(), Failure> {
    let started = Instant::now();
    if let (VendorOption::Given(vendor), Store::Auto) = (args.from.vendor, args.from.store) {
        return Err(refused(format_args!("--from {} names an export of events, not of state", vendor.name)));
    }
    let name = if let [only] = files { base_name(only) } else { paths::set_name(&args.files) };
    let name = if name == "-" { "standard input" } else { &name };
    let dead_letters = if args.dry_run { None } else { Some(args.dead_letters(name)?) };
    let (client, family_kinds) = if args.dry_run { None } else { Some(connect(args).await?) }.unzip();

    let table = &args.table;
    let options = StateOptions {
        format: args.format_options(),
        rows_field: table.rows_field.clone(),
        player_field: args.player_field.clone(),
        family: table.family.clone(),
        family_field: table.family_field.clone(),
        qualifier_fields: table.qualifier_fields.clone(),
        value_field: table.value_field.clone(),
        types: table.types.clone(),
        null: table.null.clone(),
        family_kinds: family_kinds.unwrap_or_default(),
    };
    let mut loader = Loader {
        args,
        options,
        client,
        dead_letters,
        has_game: false,
        seen: SeenCells::default(),
        counts: Counts::default(),
        lines: 0,
        bad_lines: 0,
        first_problem: None,
        choices: Vec::new(),
        warnings: Vec::new(),
    };
    for file in files {
        if let Some(dead_letters) = loader.dead_letters.as_mut().filter(|_| files.len() > 1) {
            dead_letters.name_input(file);
        }
        loader.load(file).await?;
    }
    loader.finish(started)
}
