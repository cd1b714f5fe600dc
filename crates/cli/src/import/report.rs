//! The results of an import, as text and as JSON.

use std::{path::Path, time::Instant};

use galoo_import::{
    counted,
    format::Format,
    input::Input,
    mapper::{Batch, Mapper},
};
use galoo_proto::value::Event;
use serde_json::{Value, json};

use super::aliases::AliasCounts;
use crate::{Failure, output};

/// Number of invalid lines whose reasons are printed.
const REASONS_MAX: usize = 3;

/// Returns the failure of an import that has rejected `count` lines. `first` has the first one's number and reason.
pub(super) fn rejected_lines(count: u64, file: Option<&Path>, first: &str) -> Failure {
    let listed = file.map(|path| format!("; {} lists them", path.display())).unwrap_or_default();
    Failure::Refused(format!("rejected {}{listed}. The first is {first}", counted(count, "line")))
}

/// The counters of an import.
#[derive(Default)]
pub(crate) struct Report {
    pub(super) lines: u64,
    pub(super) bad_lines: u64,
    /// The number of valid events, whether or not they were stored.
    pub(super) events: u64,
    pub(crate) stored: u64,
    pub(crate) duplicates: u64,
    /// The events that the game's ingest policy has quarantined or dropped, or that precede their player's erasure.
    pub(super) withheld: u64,
    /// Why the first invalid lines were rejected.
    reasons: Vec<String>,
    first_event: Option<Event>,
    pub(super) aliases: AliasCounts,
}

impl Report {
    pub(super) fn count(&mut self, batch: &Batch) {
        self.lines += batch.lines;
        self.bad_lines += batch.bad.len() as u64;
        self.events += (batch.events.len() + batch.repairs.len()) as u64;
        self.aliases.found += batch.aliases.len() as u64;
        let bad = batch.bad.iter().take(REASONS_MAX - self.reasons.len());
        self.reasons.extend(bad.map(|(line, reason, _)| format!("line {line}: {reason}")));
        if self.first_event.is_none() {
            self.first_event = batch.events.first().cloned();
        }
    }

    fn json(&self, started: Instant, rejected: Option<&Path>, is_dry: bool) -> Value {
        // `unverified` is a documented key. It is 0, because every skipped line has been compared with the manifest.
        json!({
            "lines": self.lines, "bad_lines": self.bad_lines, "events": self.events,
            "events_stored": self.stored, "duplicates": self.duplicates, "unverified": 0,
            "seconds": started.elapsed().as_secs_f64(), "rejected": rejected.map(|path| path.display().to_string()),
            "dry_run": is_dry, "aliases": self.aliases, "withheld": self.withheld,
        })
    }

    fn summary(&self, started: Instant, is_dry: bool) -> String {
        let (lines, seconds) = (counted(self.lines, "line"), started.elapsed().as_secs_f64());
        if is_dry {
            let (events, bad) = (counted(self.events, "event"), counted(self.bad_lines, "invalid line"));
            return format!("dry run: found {events} and {bad} in {lines}; nothing was stored");
        }
        let (stored, duplicates) = (counted(self.stored, "event"), counted(self.duplicates, "duplicate"));
        format!("stored {stored} ({duplicates} skipped) from {lines} in {seconds:.1} s")
    }

    /// Fails if a line was rejected, because a script sees only the exit code.
    pub(super) fn check_rejected(&self, rejected: Option<&Path>) -> Result<(), Failure> {
        self.reasons.first().map_or(Ok(()), |first| Err(rejected_lines(self.bad_lines, rejected, first)))
    }

    pub(super) fn print_rejected(&self, rejected: Option<&Path>) -> Result<(), Failure> {
        let Some(path) = rejected else { return Ok(()) };
        output::line(format_args!("wrote {} to {}", counted(self.bad_lines, "invalid line"), path.display()))
    }
}

/// The result of importing one input.
pub(crate) struct Imported {
    pub(super) report: Report,
    pub(super) source: String,
    /// Whether the input was imported as a new file, although a file with its name was imported before.
    pub(super) reuses_name: bool,
    /// The read error that ended the import early, or the failure to accept any line. Earlier events are stored.
    pub(super) ended: Result<(), Failure>,
    format: Format,
    mapper: Mapper,
    /// The warnings that arose after the plan was printed.
    pub(super) warnings: Vec<String>,
}

impl Imported {
    /// Collects the results of reading `input`.
    pub(super) fn new(input: &Input, mapper: Mapper, ended: Result<(), Failure>) -> Self {
        let fields = &mapper.plan.detection.fields;
        let warnings = input.runs.warnings(&[&fields.player, &fields.time, &fields.event_type]);
        let (report, source, format) = (Report::default(), input.own_key.clone(), input.format);
        Self { report, source, reuses_name: false, ended, format, mapper, warnings }
    }

    /// Adds the counters and prints the warnings.
    pub(super) fn finish(&mut self, report: Report) {
        self.report = report;
        if self.report.withheld > 0 {
            let events = counted(self.report.withheld, "event");
            self.warnings.push(format!(
                "the game's ingest policy has quarantined or dropped {events}, or their players were erased since; see \
                 galoo.quarantine"
            ));
        }
        for warning in &self.warnings {
            output::stderr_line(format_args!("warning: {warning}"));
        }
        if let (Ok(()), 0, Some(reason)) = (&self.ended, self.report.events, self.report.reasons.first()) {
            let failure = Failure::Refused(format!("every line was rejected, so nothing was imported; {reason}"));
            self.ended = Err(failure);
        }
    }

    pub(super) fn json(&self, started: Instant, rejected: Option<&Path>, is_dry: bool) -> Value {
        let (plan, tally) = (&self.mapper.plan, &self.mapper.tally);
        let fields = &plan.detection.fields;
        let warnings: Vec<&String> = plan.warnings.iter().chain(&self.warnings).collect();
        let range = tally.times.map(|times| [times.min_ms, times.max_ms]);
        let own = json!({
            "source": self.source, "player_field": fields.player, "time_field": fields.time,
            "time_unit": fields.time_unit.name(), "type_field": fields.event_type, "id_field": plan.id_field(),
            "time_range_ms": range, "format": self.format.name(), "from": plan.vendor.map(|vendor| vendor.name),
            "non_finite_values": tally.non_finite, "truncated_times": tally.truncated_times,
            "wrong_time_unit": tally.wrong_unit, "fallback_players": tally.fallback_players, "warnings": warnings,
            "events_without_player": tally.pseudo_players,
        });
        let mut object = self.report.json(started, rejected, is_dry);
        if let (Value::Object(object), Value::Object(own)) = (&mut object, own) {
            object.extend(own);
        }
        object
    }

    pub(super) fn print(&self, started: Instant, is_dry: bool) -> Result<(), Failure> {
        let mut lines = Vec::new();
        if self.reuses_name {
            lines.push("imported as a new file: it starts differently from earlier files with this name".to_owned());
        }
        if let Some(event) = self.report.first_event.as_ref().filter(|_| is_dry) {
            let Event { player_id, event_type, properties, .. } = event;
            let time = output::time_text(event.event_time_ms);
            lines.push(format!("first event: player {player_id}, time {time}, type {event_type}, {properties}"));
        }
        lines.extend(self.mapper.tally.notes());
        lines.extend(self.report.reasons.iter().map(|reason| format!("rejected {reason}")));
        if let Some(times) = self.mapper.tally.times {
            let (from, to) = (output::time_text(times.min_ms), output::time_text(times.max_ms));
            lines.push(format!("event times from {from} to {to}"));
        }
        lines.extend(self.report.aliases.summary(is_dry));
        lines.push(self.report.summary(started, is_dry));
        output::line(lines.join("\n"))
    }

    /// Returns the counters, or the failure if the input was not imported completely.
    pub(crate) fn into_complete_report(self) -> Result<Report, Failure> {
        self.ended.map(|()| self.report)
    }
}

/// The results of importing several files.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) report: Report,
    files: Vec<Value>,
    pub(super) failed: Vec<Value>,
}

impl Totals {
    pub(super) fn add(&mut self, file: &Path, imported: &Imported, started: Instant, is_dry: bool) {
        let (total, added) = (&mut self.report, &imported.report);
        total.lines += added.lines;
        total.bad_lines += added.bad_lines;
        total.events += added.events;
        total.stored += added.stored;
        total.duplicates += added.duplicates;
        total.withheld += added.withheld;
        total.aliases.add(added.aliases);
        if total.reasons.is_empty() {
            total.reasons.extend(added.reasons.first().map(|reason| format!("in {}, {reason}", file.display())));
        }
        let mut object = imported.json(started, None, is_dry);
        object["file"] = file.display().to_string().into();
        self.files.push(object);
    }

    pub(super) fn add_failure(&mut self, file: &Path, message: &str) {
        self.failed.push(json!({ "file": file.display().to_string(), "error": message }));
    }

    pub(super) fn print(
        &self,
        started: Instant,
        rejected: Option<&Path>,
        as_json: bool,
        is_dry: bool,
    ) -> Result<(), Failure> {
        if as_json {
            let mut object = self.report.json(started, rejected, is_dry);
            object["files"] = self.files.clone().into();
            object["failed"] = self.failed.clone().into();
            return output::line(object);
        }
        let (files, summary) = (counted(self.files.len(), "file"), self.report.summary(started, is_dry));
        output::line(format_args!("total of {files}: {summary}"))?;
        self.report.print_rejected(rejected)
    }
}
