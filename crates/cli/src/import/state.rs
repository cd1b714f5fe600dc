//! `galoo import --state`: loads player state, with many players in each transaction.
//!
//! The input is cut into chunks. The players of a chunk are sorted by token, so that nearly every transaction has one
//! shard. The transactions depend only on the input, and each has an idempotency key from its position and content. A
//! repeated import therefore skips those that have committed, even after a split, and keeps the game's later writes.

use std::{path::Path, time::Instant};

use anyhow::Context;
use futures::{StreamExt, stream};
use galoo_client::{Client, Error};
use galoo_import::{
    counted,
    dead_letter::DeadLetters,
    format::FormatOptions,
    identity::base_name,
    paths,
    source::SourceError,
    state::{StateInput, TableOptions},
};
use galoo_proto::{
    Token,
    data::TransactRequest,
    limits::{BATCH_BYTES_MAX, MUTATIONS_MAX, TRANSACTION_PLAYERS_MAX},
    validate,
    value::{Mutation, PlayerWrite},
};
use prost::Message;
use serde_json::json;
use tokio::sync::mpsc;
use tonic::Code;
use xxhash_rust::xxh3::xxh3_128;

use super::{CANNOT_REJECT, ImportArgs, command::progress_bar, refused};
use crate::{Failure, output};

/// The size of the lines at which a chunk ends. Changing it would make a resumed import repeat its writes.
const CHUNK_BYTES: usize = 8 << 20;
/// The size at which a write or a transaction ends. Together with one more cell and write, it fits in a request.
const PART_BYTES: usize = BATCH_BYTES_MAX / 8;
/// Maximum number of transactions in flight.
const CONCURRENT_MAX: usize = 8;

/// The number and the text of a line.
type Origin = (u64, Vec<u8>);

/// Some cells of one player.
struct Write {
    write: PlayerWrite,
    /// For each mutation, the index of its line in the chunk.
    lines: Vec<usize>,
}

/// Consecutive lines of the input.
#[derive(Default)]
struct Chunk {
    lines: Vec<Origin>,
    transactions: Vec<Vec<Write>>,
    /// The index of each invalid line, with the reason.
    invalid: Vec<(usize, String)>,
}

/// Reads the next chunk, which has no lines at the end of the input.
fn read_chunk(input: &mut StateInput, skips_periodic_leaderboards: bool) -> Result<Chunk, SourceError> {
    let mut chunk = Chunk::default();
    let mut rows = Vec::new();
    let mut bytes = 0;
    while bytes < CHUNK_BYTES
        && let Some(line) = input.next_line()?
    {
        bytes += line.text.len() + 1;
        let index = chunk.lines.len();
        chunk.lines.push((line.number, line.text));
        match line.write.and_then(checked) {
            Ok((player, mutations)) => rows.push((Token::of(&player), player, index, mutations)),
            Err(reason) => chunk.invalid.push((index, reason)),
        }
    }

    rows.sort_unstable_by(|left, right| (left.0, &left.1, left.2).cmp(&(right.0, &right.1, right.2)));
    let mut transaction_bytes = 0;
    for rows in rows.chunk_by_mut(|left, right| left.1 == right.1) {
        let mut cells = Vec::new();
        for (_, _, line, mutations) in rows.iter_mut().rev() {
            cells.extend(mutations.drain(..).rev().map(|put| (*line, Mutation { skips_periodic_leaderboards, ..put })));
        }
        for (part, write) in writes_of(&rows[0].1, cells).into_iter().enumerate() {
            // A transaction merges the writes of one player, so each part of a large row starts another one.
            let has_capacity =
                |open: &Vec<Write>| open.len() < TRANSACTION_PLAYERS_MAX && transaction_bytes < PART_BYTES;
            if part > 0 || !chunk.transactions.last().is_some_and(has_capacity) {
                chunk.transactions.push(Vec::new());
                transaction_bytes = 0;
            }
            transaction_bytes += write.write.encoded_len();
            chunk.transactions.last_mut().expect("a transaction is open").push(write);
        }
    }
    Ok(chunk)
}

fn checked((player, mutations): (String, Vec<Mutation>)) -> Result<(String, Vec<Mutation>), String> {
    let valid = validate::player_id(&player).and_then(|()| mutations.iter().try_for_each(validate::mutation));
    valid.map(|()| (player, mutations)).map_err(|invalid| invalid.to_string())
}

/// Divides a player's cells, which are given from the last line to the first. The last value of a cell wins.
fn writes_of(player: &str, mut cells: Vec<(usize, Mutation)>) -> Vec<Write> {
    fn name((_, put): &(usize, Mutation)) -> (&str, &str) {
        (&put.family, &put.qualifier)
    }
    cells.sort_by(|left, right| name(left).cmp(&name(right)));
    cells.dedup_by(|left, right| name(left) == name(right));

    let mut writes: Vec<Write> = Vec::new();
    let mut bytes = 0;
    for (line, mutation) in cells {
        if writes.last().is_none_or(|open| open.lines.len() == MUTATIONS_MAX || bytes >= PART_BYTES) {
            let write = PlayerWrite { player_id: player.to_owned(), ..PlayerWrite::default() };
            writes.push(Write { write, lines: Vec::new() });
            bytes = 0;
        }
        bytes += mutation.encoded_len();
        let open = writes.last_mut().expect("a write is open");
        open.write.mutations.push(mutation);
        open.lines.push(line);
    }
    writes
}

/// Numbers of cells.
#[derive(Default)]
struct Counts {
    stored: usize,
    /// An earlier import has stored them.
    duplicates: usize,
}

fn cell_count(writes: &[Write]) -> usize {
    writes.iter().map(|write| write.lines.len()).sum()
}

/// Commits writes, and returns the lines of the rejected ones. `position` identifies the input and the chunk.
async fn commit(
    client: &Client,
    args: &ImportArgs,
    position: &str,
    writes: &[Write],
) -> Result<(Counts, Vec<(usize, String)>), Failure> {
    let mut counts = Counts::default();
    let mut rejected = Vec::new();
    let mut pending = vec![writes];
    while let Some(writes) = pending.pop() {
        let mut request = TransactRequest {
            writes: writes.iter().map(|write| write.write.clone()).collect(),
            idempotency_key: position.to_owned(),
            source: true,
            sink: true,
            omit_put_values: true,
            game: args.game().to_owned(),
            ..TransactRequest::default()
        };
        request.idempotency_key = format!("import:{:032x}", xxh3_128(&request.encode_to_vec()));
        // The key omits this field, so that an import that an earlier release began is resumed and not repeated.
        request.is_maintenance = !args.count_as_play;
        let reason = match client.transact(request).await {
            Ok(Ok(committed)) => {
                *(if committed.duplicate { &mut counts.duplicates } else { &mut counts.stored }) += cell_count(writes);
                continue;
            }
            Ok(Err(rejection)) => rejection.detail,
            Err(Error::Status { code: Code::InvalidArgument, message }) => message,
            Err(error) => return Err(error.into()),
        };

        // Halving finds the writes that cause a rejection.
        match writes {
            [only] => rejected.extend(only.lines.iter().map(|line| (*line, reason.clone()))),
            _ => pending.extend(<[_; 2]>::from(writes.split_at(writes.len() / 2))),
        }
    }
    Ok((counts, rejected))
}

/// The state that the files of one command share.
struct Loader<'a> {
    args: &'a ImportArgs,
    /// `None` in a dry run, and until the first chunk has been read, so that an unreadable input creates no game.
    client: Option<Client>,
    /// `None` in a dry run.
    dead_letters: Option<DeadLetters>,
    counts: Counts,
    lines: usize,
    bad_lines: usize,
    first_problem: Option<String>,
}

impl Loader<'_> {
    async fn connect(&self) -> Result<Client, Failure> {
        let client = self.args.connection.connect().await?;
        client.create_game_if_missing(self.args.game()).await?;
        Ok(client)
    }

    async fn load(&mut self, file: &Path) -> Result<(), Failure> {
        let ImportArgs { format, encoding, delimiter, decimal, skip_periodic_leaderboards, .. } = *self.args;
        let options = TableOptions {
            format: FormatOptions { format, encoding, delimiter, decimal },
            player_field: self.args.player_field.clone(),
            family: self.args.family.clone(),
        };
        let mut input = StateInput::open(file, self.args.source.as_deref(), options).map_err(refused)?;
        let (source, meter) = (input.source_key.clone(), input.meter.clone());
        let bar = progress_bar(input.total_bytes, self.args.connection.json);

        let (sender, mut chunks) = mpsc::channel(1);
        let reader = tokio::task::spawn_blocking(move || {
            loop {
                let chunk = read_chunk(&mut input, skip_periodic_leaderboards)?;
                if chunk.lines.is_empty() || sender.blocking_send(chunk).is_err() {
                    return Ok::<_, SourceError>(input.warnings());
                }
            }
        });
        while let Some(chunk) = chunks.recv().await {
            self.store(&source, chunk).await?;
            bar.set_position(meter.bytes_read());
            bar.set_message(counted(self.lines, "line"));
        }
        bar.finish_and_clear();
        for warning in reader.await.context("the reader thread failed")?.map_err(refused)? {
            output::stderr_line(format_args!("warning: {warning}"));
        }
        Ok(())
    }

    /// Stores a whole chunk before the next one starts, because that may have later values of the same cells.
    async fn store(&mut self, source: &str, Chunk { lines, transactions, mut invalid }: Chunk) -> Result<(), Failure> {
        if self.client.is_none() && !self.args.dry_run && !transactions.is_empty() {
            self.client = Some(self.connect().await?);
        }
        if let Some(client) = &self.client {
            let position = format!("{} {source}", lines[0].0);
            let commits: Vec<_> =
                transactions.iter().map(|writes| commit(client, self.args, &position, writes)).collect();
            let mut results = stream::iter(commits).buffer_unordered(CONCURRENT_MAX);
            while let Some((counts, rejected)) = results.next().await.transpose()? {
                self.counts.stored += counts.stored;
                self.counts.duplicates += counts.duplicates;
                invalid.extend(rejected);
            }
        } else {
            self.counts.stored += transactions.iter().map(|writes| cell_count(writes)).sum::<usize>();
        }

        invalid.sort_by_key(|(index, _)| *index);
        invalid.dedup_by_key(|(index, _)| *index);
        self.lines += lines.len();
        self.bad_lines += invalid.len();
        for (index, reason) in invalid {
            let (number, text) = &lines[index];
            self.first_problem.get_or_insert_with(|| format!("line {number}: {reason}"));
            if let Some(dead_letters) = &mut self.dead_letters {
                dead_letters.add(*number, &reason, text).context(CANNOT_REJECT)?;
            }
        }
        Ok(())
    }

    fn finish(self, started: Instant) -> Result<(), Failure> {
        if self.lines == 0 {
            return Err(refused("the input is empty: it has no players"));
        }
        let Self { args, counts: Counts { stored, duplicates }, lines, bad_lines, .. } = self;
        let rejected = self.dead_letters.map(DeadLetters::finish).transpose().context(CANNOT_REJECT)?.flatten();
        let seconds = started.elapsed().as_secs_f64();
        if args.connection.json {
            output::line(json!({
                "lines": lines,
                "stored": stored,
                "duplicates": duplicates,
                "bad_lines": bad_lines,
                "rejected": rejected.as_ref().map(|path| path.display().to_string()),
                "dry_run": args.dry_run,
                "seconds": seconds,
            }))?;
        } else {
            let verb = if args.dry_run { "would store" } else { "stored" };
            let (cells, lines) = (counted(stored, "cell"), counted(lines, "line"));
            output::line(format_args!("{verb} {cells} from {lines} in {seconds:.1} s"))?;
            if duplicates > 0 {
                output::line(format_args!(
                    "skipped {} that an earlier import stored; to store them again, pass --source with a new name",
                    counted(duplicates, "cell")
                ))?;
            }
        }

        // Unlike a missing event, a missing cell changes a player's game, so a script must notice it.
        let Some(problem) = self.first_problem else { return Ok(()) };
        let listed = rejected.map(|path| format!("; {} lists them", path.display())).unwrap_or_default();
        Err(refused(format_args!("rejected {}{listed}. The first is {problem}", counted(bad_lines, "line"))))
    }
}

pub(super) async fn run(args: &ImportArgs, files: &[std::path::PathBuf]) -> Result<(), Failure> {
    let started = Instant::now();
    let name = if let [only] = files { base_name(only) } else { paths::set_name(&args.files) };
    let name = if name == "-" { "standard input" } else { &name };
    let dead_letters = if args.dry_run { None } else { Some(args.dead_letters(name)?) };
    let mut loader = Loader {
        args,
        client: None,
        dead_letters,
        counts: Counts::default(),
        lines: 0,
        bad_lines: 0,
        first_problem: None,
    };
    for file in files {
        if let Some(dead_letters) = loader.dead_letters.as_mut().filter(|_| files.len() > 1) {
            dead_letters.name_input(file);
        }
        loader.load(file).await?;
    }
    loader.finish(started)
}
