//! `galoo-workload`: writes the generated events to standard output as NDJSON, or measures the generation rate.

use std::{
    io::{BufWriter, Write},
    time::Instant,
};

use clap::{Parser, Subcommand};
use galoo_workload::{Config, END_MS_DEFAULT, Simulation, Step, ndjson, reference};

/// Generates the events of a simulated game, one JSON object per line.
#[derive(Parser)]
#[command(
    version,
    args_conflicts_with_subcommands = true,
    after_help = "Example: galoo-workload --events 20000000 > game.ndjson"
)]
struct Args {
    /// Total number of events
    #[arg(long, default_value_t = 1_000_000)]
    events: u64,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of players [default: one per 100 events, from 50 to 200,000]
    #[arg(long)]
    players: Option<u32>,
    /// Number of days that the events span
    #[arg(long, default_value_t = 14)]
    days: u32,
    /// The end of the last day, in Unix milliseconds
    #[arg(long, default_value_t = END_MS_DEFAULT)]
    end_ms: i64,
    /// Report the generation rate instead of writing events
    #[arg(long)]
    measure: bool,
    #[command(subcommand)]
    game: Option<Game>,
}

#[derive(Subcommand)]
enum Game {
    /// Generate the wide events of the reference game instead
    Reference(ReferenceArgs),
}

#[derive(clap::Args)]
struct ReferenceArgs {
    /// Number of custom event types
    #[arg(long, default_value_t = 80)]
    types: u32,
    /// Number of days of history
    #[arg(long, default_value_t = 60)]
    days: u32,
    /// Number of sessions per day, of 40 events each
    #[arg(long, default_value_t = 4_000)]
    sessions: u32,
    /// Write this many live batches of 20 events in the format of the HTTP API, instead of the history
    #[arg(long, conflicts_with_all = ["days", "sessions"])]
    batches: Option<u64>,
    /// Omit the event ids
    #[arg(long)]
    no_ids: bool,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The end of all event times, in Unix milliseconds
    #[arg(long, default_value_t = END_MS_DEFAULT)]
    end_ms: i64,
}

/// Writes text to standard output until `push` returns `false` or the reader closes the pipe.
fn print_all(mut push: impl FnMut(&mut String) -> bool) -> std::io::Result<()> {
    let mut out = BufWriter::with_capacity(1 << 20, std::io::stdout().lock());
    let mut text = String::new();
    let mut written = Ok(());
    while written.is_ok() && push(&mut text) {
        written = out.write_all(text.as_bytes());
        text.clear();
    }
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

fn print_reference(args: &ReferenceArgs) -> anyhow::Result<()> {
    let ReferenceArgs { types, days, sessions, batches, no_ids, seed, end_ms } = *args;
    let config = reference::Config { seed, types, has_ids: !no_ids, days, sessions_per_day: sessions, end_ms };
    let mut generator = reference::Generator::new(config)?;
    let mut batches = batches.map(|count| 0..count);
    Ok(print_all(|text| match &mut batches {
        Some(remaining) => remaining.next().inspect(|_| generator.push_batch(text)).is_some(),
        None => generator.push_history(text),
    })?)
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    if let Some(Game::Reference(args)) = &args.game {
        return print_reference(args);
    }
    let sized = Config::new(args.seed, args.events);
    let config =
        Config { players: args.players.unwrap_or(sized.players), days: args.days, end_ms: args.end_ms, ..sized };
    let mut simulation = Simulation::new(config)?;
    if args.measure {
        let started = Instant::now();
        let (mut events, mut bytes, mut changes) = (0u64, 0u64, 0u64);
        for step in simulation {
            match step {
                Step::Event(event) => {
                    events += 1;
                    bytes += galoo_proto::validate::event_bytes(&event) as u64;
                }
                Step::State(_) => changes += 1,
            }
        }
        let seconds = started.elapsed().as_secs_f64();
        #[expect(clippy::cast_precision_loss, reason = "approximate statistics")]
        let (rate, mean) = (events as f64 / seconds, bytes as f64 / events as f64);
        eprintln!("{events} events of {mean:.0} bytes, {changes} state changes, {seconds:.2} s, {rate:.0} events/s");
        return Ok(());
    }
    Ok(print_all(|line| {
        let step = simulation.next();
        if let Some(Step::Event(event)) = &step {
            ndjson::push_line(line, event);
        }
        step.is_some()
    })?)
}
