//! The covering set: each fault alone, and each workload under mixed faults on three to five nodes.
//!
//! `--minutes` replaces it with as many mixed runs as fit into that time.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};
use galoo_chaos_workloads::{Definition, WORKLOADS};

use super::{
    Interrupted, Summary,
    fault::{Fault, Selection},
    options::{self, Options, Shared},
    report::{junit, seconds},
};

/// The number of consecutive runs without a result at which a suite ends, because the cause is probably permanent.
const ERRORS_IN_A_ROW_MAX: usize = 3;

/// The options of `galoo-jepsen suite`.
#[derive(Args)]
pub struct Suite {
    #[command(flatten)]
    shared: Shared,
    /// Keep the histories of runs that pass
    #[arg(long)]
    keep: bool,
    /// The number of the first run, to continue an interrupted suite
    #[arg(long, default_value_t = 1)]
    from: usize,
    /// Instead of the covering set, start runs under mixed faults for this many minutes, each with a new seed
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    minutes: Option<u16>,
    /// The workloads that take turns in those runs [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = options::workload, requires = "minutes")]
    workloads: Vec<&'static Definition>,
}

/// Returns the workload that is most likely to expose a wrong response to a fault.
fn workload_for(fault: Fault) -> &'static str {
    match fault {
        Fault::Pause | Fault::PartitionLeader | Fault::PartitionOneWay | Fault::SlowCatchUp => "register",
        Fault::PowerLoss | Fault::ClockJump | Fault::BitFlip | Fault::RollingWipe | Fault::Upgrade => "log",
        Fault::PartitionBridge | Fault::Merge | Fault::OldCopy => "list-append",
        Fault::PartitionHalves | Fault::DiskError => "bank",
        Fault::Split | Fault::DiskFull => "trade",
        Fault::ClockDrift | Fault::Delay => "snapshot",
        Fault::Kill | Fault::Move => "kafka",
        Fault::ZoneLoss => "pipes",
        Fault::ReplaceAndStop => "archive",
        Fault::Loss | Fault::DiskHang => "redis-counter",
        Fault::Membership => "rollup",
        Fault::DiskLow => "leaderboard",
        Fault::Wipe => "erasure",
        Fault::DiskSlow => "backup",
    }
}

impl Suite {
    /// Runs the suite, and rewrites `summary.md` and `junit.xml` after each run. Returns whether every run passed.
    ///
    /// # Errors
    /// The options are invalid, the results cannot be written, or the suite was interrupted.
    pub async fn run(&self) -> Result<bool> {
        let runs: Box<dyn Iterator<Item = Options> + '_> = match self.minutes {
            Some(minutes) => {
                let deadline = Instant::now() + Duration::from_secs(60 * u64::from(minutes));
                self.nth_mixed(0).validate()?;
                Box::new((0..).map(|index| self.nth_mixed(index)).take_while(move |_| Instant::now() < deadline))
            }
            None => Box::new(self.covering_set()?.into_iter()),
        };
        let out = self.shared.create_out()?;
        let mut results: Vec<(Options, Result<Summary>)> = Vec::new();
        for (mut options, number) in runs.zip(1_u64..).skip(self.from.saturating_sub(1)) {
            let name = format!("{number:03}-{}-{}", options.workload.name, options.nemesis);
            eprintln!("run {name}");
            options.shared.out = Some(out.join(&name));
            options.shared.seed = self.shared.seed.wrapping_mul(100).wrapping_add(number);
            let result = super::run(&options).await;
            match &result {
                Ok(summary) => println!("{summary}"),
                Err(error) if error.is::<Interrupted>() => return Err(Interrupted.into()),
                Err(error) => println!("ERROR {name}: {error:#}"),
            }
            if !self.keep && result.as_ref().is_ok_and(Summary::passed) {
                ["history.jsonl", "history.edn"]
                    .iter()
                    .try_for_each(|file| fs::remove_file(out.join(&name).join(file)))?;
            }
            results.push((options, result));

            let cases =
                results.iter().map(|(run, result)| (run.workload.name, run.nemesis.to_string(), result.as_ref()));
            fs::write(out.join("junit.xml"), junit::render(&cases.collect::<Vec<_>>()))?;
            fs::write(out.join("summary.md"), totals(&results))?;
            if results.iter().rev().take_while(|(_, result)| result.is_err()).count() == ERRORS_IN_A_ROW_MAX {
                println!("STOP: {ERRORS_IN_A_ROW_MAX} runs in a row could not complete");
                break;
            }
        }
        print!("\n{}", totals(&results));
        Ok(results.iter().all(|(_, result)| result.as_ref().is_ok_and(Summary::passed)))
    }

    /// Returns the runs that together have every fault and every workload.
    fn covering_set(&self) -> Result<Vec<Options>> {
        let mut runs = Vec::new();
        for fault in Fault::value_variants() {
            if *fault == Fault::Upgrade && self.shared.previous.is_none() {
                println!("SKIP upgrade: it needs --previous");
                continue;
            }
            let workload = options::workload(workload_for(*fault))?;
            // A zone of one node would be the same as a kill.
            let nodes = if *fault == Fault::ZoneLoss { 5 } else { 3 };
            let mut run = Options::new(workload, Selection::Listed(vec![*fault]), nodes, self.shared.clone());
            run.secure = matches!(fault, Fault::ZoneLoss | Fault::ReplaceAndStop);
            run.cold = matches!(fault, Fault::Membership | Fault::Split | Fault::Wipe);
            runs.push(run);
        }
        runs.extend(WORKLOADS.iter().enumerate().map(|(variant, workload)| self.mixed(workload, variant)));
        // An old copy also refers to cold objects that have been deleted since, which only a workload of events shows.
        let old_copy = Selection::Listed(vec![Fault::OldCopy]);
        let mut run = Options::new(options::workload("log")?, old_copy, 3, self.shared.clone());
        run.cold = true;
        runs.push(run);
        // A mixed run may draw no split, after which moves, deletions, claims and cursors must follow their tokens.
        for workload in ["corrections", "accounts", "game"] {
            let splits = Selection::Listed(vec![Fault::Split, Fault::Merge, Fault::Kill, Fault::PartitionLeader]);
            let mut run = Options::new(options::workload(workload)?, splits, 3, self.shared.clone());
            run.secure = true;
            runs.push(run);
        }
        // The availability checker needs faults that last.
        let lasting = Selection::Listed(vec![
            Fault::PartitionBridge,
            Fault::Delay,
            Fault::SlowCatchUp,
            Fault::DiskLow,
            Fault::DiskHang,
        ]);
        let mut run = Options::new(options::workload("trade")?, lasting, 3, self.shared.clone());
        run.hold = Some(Duration::from_secs(40));
        runs.push(run);
        runs.iter().try_for_each(Options::validate)?;
        Ok(runs)
    }

    /// Returns the run of `--minutes` at `index`. The workloads take turns, each with another variant in each pass.
    fn nth_mixed(&self, index: usize) -> Options {
        let workloads: Vec<&'static Definition> =
            if self.workloads.is_empty() { WORKLOADS.iter().collect() } else { self.workloads.clone() };
        let (pass, position) = (index / workloads.len(), index % workloads.len());
        self.mixed(workloads[position], pass + position)
    }

    /// Returns a run under mixed faults. `variant` selects the number of nodes, secure mode and cold storage.
    fn mixed(&self, workload: &'static Definition, variant: usize) -> Options {
        let mut run = Options::new(workload, Selection::Mixed, [3, 5, 3, 4][variant % 4], self.shared.clone());
        run.secure = variant.is_multiple_of(2) && workload.requires.allows_secure_mode();
        run.cold = workload.stores_events && variant % 3 != 1;
        run
    }
}

/// Returns the totals, and a Markdown table of the longest unavailability by kind of fault.
fn totals(results: &[(Options, Result<Summary>)]) -> String {
    let summaries: Vec<&Summary> = results.iter().filter_map(|(_, result)| result.as_ref().ok()).collect();
    // A power loss stops all nodes at once, so no cluster can serve through it.
    let rounds = summaries.iter().flat_map(|summary| &summary.rounds);
    let single = rounds.filter(|round| round.faults.len() == 1 && round.faults[0] != Fault::PowerLoss);
    let longest_gap = single.max_by_key(|round| round.unavailable_ns).map_or_else(
        || "not measured".to_owned(),
        |round| format!("{:.1} s (`{}`)", seconds(round.unavailable_ns), round.faults[0]),
    );
    let sum = |count: fn(&Summary) -> usize| summaries.iter().map(|summary| count(summary)).sum::<usize>();
    let mut text = format!(
        "{} of {} runs passed. Operations: {} ({} succeeded, {} failed, {} unknown). Checked: {}.\n\
         Faults: {}. Anomalies: {}. Longest gap under one fault other than `power-loss`: {longest_gap}.\n\n\
         | Fault | Injected | Of those, alone | Longest gap alone |\n|---|---:|---:|---:|\n",
        summaries.iter().filter(|summary| summary.passed()).count(),
        results.len(),
        sum(|summary| summary.operations),
        sum(|summary| summary.succeeded),
        sum(|summary| summary.failed),
        sum(|summary| summary.unknown),
        sum(|summary| summary.checked),
        sum(Summary::faults),
        sum(|summary| summary.anomaly_count),
    );
    let mut by_fault = BTreeMap::<_, Vec<_>>::new();
    for round in summaries.iter().flat_map(|summary| &summary.rounds) {
        round.faults.iter().for_each(|fault| by_fault.entry(fault).or_default().push(round));
    }
    for (fault, rounds) in by_fault {
        let gaps: Vec<_> =
            rounds.iter().filter(|round| round.faults.len() == 1).map(|round| round.unavailable_ns).collect();
        let longest = gaps.iter().max().map(|gap| format!("{:.1} s", seconds(*gap))).unwrap_or_default();
        text += &format!("| `{fault}` | {} | {} | {longest} |\n", rounds.len(), gaps.len());
    }
    text
}
