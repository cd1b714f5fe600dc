//! `galoo-workload`: writes the generated events to standard output as NDJSON, or measures the generation rate.

use std::{
    io::{BufWriter, Write},
    time::Instant,
};

use clap::Parser;
use galoo_workload::{Config, END_MS_DEFAULT, Simulation, Step, ndjson};

/// Generates the events of a simulated game, one JSON object per line.
#[derive(Parser)]
#[command(version, after_help = "Example: galoo-workload --events 20000000 > game.ndjson")]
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
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let sized = Config::new(args.seed, args.events);
    let config =
        Config { players: args.players.unwrap_or(sized.players), days: args.days, end_ms: args.end_ms, ..sized };
    let simulation = Simulation::new(config)?;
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
    let mut out = BufWriter::with_capacity(1 << 20, std::io::stdout().lock());
    let mut line = String::new();
    for step in simulation {
        if let Step::Event(event) = step {
            line.clear();
            ndjson::push_line(&mut line, &event);
            match out.write_all(line.as_bytes()) {
                // The reader closed the pipe, which is not an error.
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
                written => written?,
            }
        }
    }
    Ok(out.flush()?)
}
