//! `galoo-jepsen`: the command line of the chaos runner and the simulator.

use std::{
    collections::VecDeque,
    fmt::Debug,
    process::ExitCode,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use clap::{Args, Parser, ValueEnum};
use galoo_chaos_workloads::WORKLOADS;
use galoo_jepsen::{
    chaos,
    sim::{Bug, Failure, Report, SCENARIOS, Scenario, Settings, run},
};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Interval between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// Number of trace events shown before a failure.
const SHOWN_MAX: usize = 40;
/// Number of failures shown in detail. Further failures are only counted.
const FAILURES_SHOWN_MAX: u64 = 5;

/// Fault-injection tests for Galoo.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Run a workload on real nodes under faults; exit with code 1 after an anomaly, or 3 if the run cannot complete
    Run(chaos::Options),
    /// Run each fault alone, and each workload under mixed faults, or only mixed faults for --minutes; exit with
    /// code 1 unless all runs pass
    Suite(chaos::Suite),
    /// Simulate a cluster with faults for each seed; exit with code 1 if an invariant is violated
    Sim(Sim),
    /// List the workloads and faults, and the simulator's scenarios and deliberate bugs
    List,
}

#[derive(Args)]
struct Sim {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of clients [default: derived from the seed]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    clients: Option<u64>,
    /// Maximum concurrent calls per client [default: derived from the seed]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100))]
    calls: Option<u64>,
    /// Scenario that targets a known bug of another system, such as R6
    #[arg(long, value_parser = scenario)]
    scenario: Option<&'static Scenario>,
    /// Deliberate bug to inject, which the run should detect
    #[arg(long, default_value = "none")]
    bug: Bug,
    /// Print every trace event with its virtual time in milliseconds, and always exit with code 0
    #[arg(long)]
    verbose: bool,
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    let expected = || SCENARIOS.iter().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ");
    Scenario::named(name).ok_or_else(|| format!("unknown scenario; expected one of {}", expected()))
}

fn bug_name(bug: Bug) -> String {
    bug.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

impl Sim {
    fn settings(&self) -> Settings {
        Settings { bug: self.bug, clients: self.clients, calls: self.calls, scenario: self.scenario, trace_sink: None }
    }

    /// Runs the seeds on all cores, and passes each result to `take` as it completes.
    fn run_all(&self, mut take: impl FnMut(u64, Result<Report, Failure>)) {
        let (next, end) = (AtomicU64::new(self.from), self.from.saturating_add(self.seeds));
        let (sender, results) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= end || sender.send((seed, run(seed, &self.settings()))).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);
            results.into_iter().for_each(|(seed, result)| take(seed, result));
        });
    }

    /// Prints a failure, the command that replays it, and its last trace events.
    fn explain(&self, seed: u64, failure: &Failure) {
        println!("seed {seed}: {failure}");
        let scenario = self.scenario.map(|scenario| format!(" --scenario {}", scenario.name)).unwrap_or_default();
        let bug = if self.bug == Bug::None { String::new() } else { format!(" --bug {}", bug_name(self.bug)) };
        let clients = self.clients.map(|clients| format!(" --clients {clients}")).unwrap_or_default();
        let calls = self.calls.map(|calls| format!(" --calls {calls}")).unwrap_or_default();
        println!("  galoo-jepsen sim --from {seed} --seeds 1{scenario}{bug}{clients}{calls} --verbose");
        let last = Arc::new(Mutex::new(VecDeque::new()));
        let recent = last.clone();
        let trace_sink = move |at: u64, event: &dyn Debug| {
            let mut recent = recent.lock().unwrap_or_else(PoisonError::into_inner);
            if recent.len() == SHOWN_MAX {
                recent.pop_front();
            }
            recent.push_back(format!("{at:>8} ms  {event:?}"));
        };
        // Runs are deterministic, so a second run with tracing reproduces the failure.
        let _ = run(seed, &Settings { trace_sink: Some(Arc::new(trace_sink)), ..self.settings() });
        last.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(|line| println!("    {line}"));
    }
}

fn sim(args: &Sim) -> ExitCode {
    if args.verbose {
        let trace_sink = |at: u64, event: &dyn Debug| println!("{at:>8} ms  {event:?}");
        for seed in args.from..args.from.saturating_add(args.seeds) {
            let settings = Settings { trace_sink: Some(Arc::new(trace_sink)), ..args.settings() };
            println!("seed {seed}: {:?}", run(seed, &settings));
        }
        return ExitCode::SUCCESS;
    }
    let began = Instant::now();
    let mut reported_at = Instant::now();
    let mut all = Report::default();
    let mut violations = 0;
    let mut seeds = 0;
    args.run_all(|seed, result| {
        seeds += 1;
        match result {
            Ok(report) => all.add(&report),
            Err(failure) => {
                violations += 1;
                if violations <= FAILURES_SHOWN_MAX {
                    args.explain(seed, &failure);
                }
            }
        }
        if reported_at.elapsed() >= PROGRESS_EVERY {
            reported_at = Instant::now();
            eprintln!("{seeds} of {} seeds, {violations} violations", args.seeds);
        }
    });
    println!("{all}");
    if args.scenario.is_some() && all.triggers == 0 && violations == 0 {
        println!("the scenario was never triggered: run more seeds");
        return ExitCode::FAILURE;
    }
    let (simulated, seconds) = (all.simulated_ms / 1_000, began.elapsed().as_secs_f64());
    println!("{seeds} seeds, {simulated} simulated seconds in {seconds:.1} s, {violations} violations");
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a test of real nodes, which returns whether it passed.
fn verdict(test: impl Future<Output = anyhow::Result<bool>>) -> ExitCode {
    match tokio::runtime::Runtime::new().map_err(Into::into).and_then(|runtime| runtime.block_on(test)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(3)
        }
    }
}

fn main() -> ExitCode {
    // Print only the panic message. The failure is reported separately with its seed.
    std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
    match Command::parse() {
        Command::Run(options) => verdict(async {
            let summary = chaos::run(&options).await?;
            println!("{summary}");
            Ok(summary.passed())
        }),
        Command::Suite(suite) => verdict(suite.run()),
        Command::Sim(args) => sim(&args),
        Command::List => {
            WORKLOADS.iter().for_each(|workload| println!("--workload {:<16} {}", workload.name, workload.summary));
            for fault in chaos::Fault::value_variants().iter().filter_map(ValueEnum::to_possible_value) {
                println!("--nemesis {:<17} {}", fault.get_name(), fault.get_help().cloned().unwrap_or_default());
            }
            SCENARIOS.iter().for_each(|scenario| println!("--scenario {:<4} {}", scenario.name, scenario.known_bug));
            Bug::value_variants().iter().for_each(|bug| println!("--bug {}", bug_name(*bug)));
            ExitCode::SUCCESS
        }
    }
}
