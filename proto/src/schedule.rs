//! The rules of schedules that the meta group, nodes and clients share.

use std::fmt;

use crate::{
    Hlc,
    duration::duration_text,
    pipes::{Owner, Pipe, Schedule, owner::Kind, pipe::Definition, schedule::Timing},
};

/// The `timeout` of a schedule that does not set one: one hour.
pub const TIMEOUT_MS_DEFAULT: u64 = 3_600_000;

impl Pipe {
    /// Returns the pipe's definition if it is a schedule.
    pub fn schedule(&self) -> Option<&Schedule> {
        if let Some(Definition::Schedule(schedule)) = &self.definition { Some(schedule) } else { None }
    }

    /// Returns the pipe as it is after a pause or a resumption at the time `now`.
    pub fn with_paused(&self, paused: bool, now: Hlc) -> Self {
        let mut pipe = Self { paused, ..self.clone() };
        if let Some(Definition::Schedule(schedule)) = &mut pipe.definition
            && self.paused
            && !paused
        {
            schedule.resumed_ms = now.millis();
        }
        pipe
    }

    /// Pauses a schedule and removes its owner, which nothing undoes. Does nothing to other pipes.
    pub fn orphan(&mut self) {
        if let Some(Definition::Schedule(schedule)) = &mut self.definition {
            schedule.owner.get_or_insert_default().is_removed = true;
            self.paused = true;
        }
    }
}

impl Schedule {
    /// Returns the owner, unless it has been removed.
    pub fn current_owner(&self) -> Option<&Owner> {
        self.owner.as_ref().filter(|owner| !owner.is_removed)
    }

    /// Returns the timing as a clause of `CREATE SCHEDULE`, such as `CRON '0 6 * * *'` or `EVERY '15m'`.
    pub fn timing_text(&self) -> String {
        match &self.timing {
            Some(Timing::Cron(cron)) => format!("CRON '{cron}'"),
            Some(Timing::EveryMs(every_ms)) => format!("EVERY '{}'", duration_text(*every_ms)),
            None => String::new(),
        }
    }
}

impl fmt::Display for Owner {
    /// Writes the owner as the audit log names its principal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind() {
            Kind::Unspecified => f.write_str("unknown"),
            Kind::User => write!(f, "user {}", self.name),
            Kind::Key => write!(f, "key {}", self.name),
            Kind::Certificate => f.write_str("operator certificate"),
            Kind::Anonymous => f.write_str("anonymous"),
        }
    }
}
