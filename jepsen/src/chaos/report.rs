//! The result of a run, and the files that report it.

mod edn;
mod html;
pub(super) mod junit;

use std::{
    fmt,
    fs::{self, File},
    io::{BufWriter, Write},
    path::PathBuf,
};

use anyhow::Result;
use galoo_chaos_workloads::UNCHECKED_OPERATIONS;
use galoo_checkers::{Anomaly, history::Operation};
use serde::Serialize;

use super::{Options, nemesis::Round};

/// The number of anomalies of one kind that the reports show. The others are only counted.
const SHOWN_OF_KIND_MAX: usize = 10;

/// The result of a run, as `result.json` has it.
#[derive(Serialize)]
pub struct Summary {
    workload: &'static str,
    nemesis: String,
    replay: String,
    out: PathBuf,
    pub(super) duration_ns: u64,
    pub(super) operations: usize,
    pub(super) succeeded: usize,
    /// The successful operations that the workload's checker examined.
    pub(super) checked: usize,
    pub(super) failed: usize,
    pub(super) unknown: usize,
    pub(super) rounds: Vec<Round>,
    pub(super) anomaly_count: usize,
    anomalies: Vec<Anomaly>,
}

/// Converts nanoseconds to seconds.
pub(super) fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Escapes text for XML and HTML, and replaces the control characters that XML cannot represent.
fn escape(text: &str) -> String {
    let is_invalid = |character: char| character.is_control() && character != '\n';
    quick_xml::escape::escape(text).replace(is_invalid, "\u{fffd}")
}

impl Summary {
    pub(super) fn new(
        options: &Options,
        out: PathBuf,
        history: &[Operation],
        rounds: Vec<Round>,
        found: Vec<Anomaly>,
    ) -> Self {
        let (anomaly_count, mut anomalies) = (found.len(), Vec::<Anomaly>::new());
        for anomaly in found {
            if anomalies.iter().filter(|shown| shown.kind == anomaly.kind).count() < SHOWN_OF_KIND_MAX {
                anomalies.push(anomaly);
            }
        }
        let succeeded = history.iter().filter_map(Operation::output).count();
        let examined = history.iter().filter(|operation| !UNCHECKED_OPERATIONS.contains(&operation.f.as_str()));
        let checked = examined.filter_map(Operation::output).count();
        let failed = history.iter().filter(|operation| operation.failed()).count();
        let ends = history.iter().map(|operation| operation.ended_ns).chain(rounds.iter().map(|round| round.healed_ns));
        Self {
            workload: options.workload.name,
            nemesis: options.nemesis.to_string(),
            replay: options.replay(),
            out,
            duration_ns: ends.max().unwrap_or_default(),
            operations: history.len(),
            succeeded,
            checked,
            failed,
            unknown: history.len() - succeeded - failed,
            rounds,
            anomaly_count,
            anomalies,
        }
    }

    /// Returns whether the run found no anomaly.
    pub fn passed(&self) -> bool {
        self.anomaly_count == 0
    }

    /// Returns the number of injected faults.
    pub(super) fn faults(&self) -> usize {
        self.rounds.iter().map(|round| round.faults.len()).sum()
    }

    /// Writes the history and the reports.
    pub(super) fn write(&self, history: &[Operation]) -> Result<()> {
        let mut lines = BufWriter::new(File::create(self.out.join("history.jsonl"))?);
        for operation in history {
            serde_json::to_writer(&mut lines, operation)?;
            writeln!(lines)?;
        }
        lines.flush()?;
        edn::write(BufWriter::new(File::create(self.out.join("history.edn"))?), history, &self.rounds)?;
        fs::write(self.out.join("result.json"), serde_json::to_string_pretty(self)? + "\n")?;
        fs::write(self.out.join("replay.txt"), format!("{}\n", self.replay))?;
        fs::write(self.out.join("junit.xml"), junit::render(&[(self.workload, self.nemesis.clone(), Ok(self))]))?;
        Ok(fs::write(self.out.join("report.html"), html::render(self, history))?)
    }

    fn counts(&self) -> String {
        let Self { operations, succeeded, checked, failed, unknown, anomaly_count, .. } = self;
        let outcomes = format!("{succeeded} succeeded, {failed} failed, {unknown} unknown");
        let faults = self.faults();
        format!(
            "operations: {operations} ({outcomes}), checked: {checked}, faults: {faults}, anomalies: {anomaly_count}"
        )
    }

    fn title(&self) -> String {
        format!("{} {} with nemesis {}", if self.passed() { "PASS" } else { "FAIL" }, self.workload, self.nemesis)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}\n  {}", self.title(), self.counts())?;
        for Anomaly { kind, message, .. } in &self.anomalies {
            writeln!(formatter, "  {kind}: {message}")?;
        }
        if !self.passed() {
            writeln!(formatter, "  replay: {}", self.replay)?;
        }
        write!(formatter, "  report: {}", self.out.join("report.html").display())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use galoo_checkers::history::Outcome;

    use super::*;

    fn parse(line: &str) -> Options {
        let words = shlex::split(line).unwrap().into_iter().skip(1);
        Options::from_arg_matches(&Options::augment_args(Command::new("run")).get_matches_from(words)).unwrap()
    }

    #[test]
    fn only_successful_operations_that_a_checker_examines_count_as_checked() {
        let history = [
            ("register", Outcome::Ok(0.into())),
            ("append", Outcome::Ok(0.into())),
            ("append", Outcome::Fail(String::new())),
            ("poll", Outcome::Unknown(String::new())),
        ];
        let history = history.map(|(f, outcome)| Operation {
            process: 0,
            f: f.into(),
            input: 0.into(),
            began_ns: 0,
            ended_ns: 0,
            outcome,
        });
        let options = parse("galoo-jepsen run --workload log");
        let summary = Summary::new(&options, PathBuf::new(), &history, Vec::new(), Vec::new());
        assert_eq!((summary.succeeded, summary.checked, summary.failed, summary.unknown), (2, 1, 1, 1));
    }

    #[test]
    fn text_from_the_cluster_and_the_command_line_is_escaped() {
        let text = "</pre><script>'\"&\u{1b}";
        let options = parse("galoo-jepsen run --workload log --nemesis kill,pause --time 90s --binary 'a b;$(c)'");
        let outcome = Outcome::Fail(text.into());
        let history = [Operation { process: 0, f: text.into(), input: text.into(), began_ns: 0, ended_ns: 0, outcome }];
        let out = tempfile::tempdir().unwrap();
        let anomalies = vec![Anomaly::new("lost-write", text, [0])];
        let summary = Summary::new(&options, out.path().into(), &history, Vec::new(), anomalies);
        summary.write(&history).unwrap();
        for file in ["report.html", "junit.xml"] {
            let page = fs::read_to_string(out.path().join(file)).unwrap();
            assert!(page.contains("&lt;script&gt;") && !page.contains("<script") && !page.contains('\u{1b}'), "{page}");
        }
        let replayed = parse(&summary.replay);
        assert_eq!(replayed.shared.binary, Some("a b;$(c)".into()));
        assert_eq!((replayed.nemesis, replayed.shared.time), (options.nemesis, options.shared.time));
    }
}
