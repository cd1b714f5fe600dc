//! The state machine of an alert. It is pure: the caller supplies each evaluation's outcome and time.
//!
//! | phase | breach | no breach |
//! |---|---|---|
//! | ok | pending | ok |
//! | pending | firing after the hold time | ok |
//! | firing | firing | recovering |
//! | recovering | firing, in the same incident | ok after the recovery time |
//!
//! A wait of zero is skipped. A wait counts only the time between consecutive successful evaluations: a failed
//! evaluation stops the count without resetting it.

/// The outcome of one evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Breach,
    Clear,
    Failed,
}

/// Where an alert is in the course of an incident.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Ok,
    /// In breach for less than the hold time.
    Pending,
    Firing,
    /// The incident is open, but there has been no breach for less than the recovery time.
    Recovering,
}

/// An alert's waiting times.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    pub(super) hold_ms: u64,
    pub(super) recover_ms: u64,
}

/// The state that evaluations change.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Machine {
    pub(super) phase: Phase,
    /// How long the alert has been pending or recovering.
    waited_ms: u64,
    /// The time of the previous evaluation, if it succeeded.
    previous_ms: Option<u64>,
}

impl Machine {
    /// Returns a machine in a persisted phase. A wait starts again, because the query was not observed meanwhile.
    pub(super) fn resume(phase: Phase) -> Self {
        Self { phase, ..Self::default() }
    }

    /// Returns the state after an evaluation at `now_ms`, which is a monotonic time.
    pub(super) fn step(self, timing: Timing, outcome: Outcome, now_ms: u64) -> Self {
        let waited_ms = self.waited_ms + self.previous_ms.map_or(0, |previous| now_ms.saturating_sub(previous));
        let hold = |waited| if waited >= timing.hold_ms { (Phase::Firing, 0) } else { (Phase::Pending, waited) };
        let recover = |waited| if waited >= timing.recover_ms { (Phase::Ok, 0) } else { (Phase::Recovering, waited) };
        let (phase, waited_ms) = match (outcome, self.phase) {
            (Outcome::Failed, _) => return Self { previous_ms: None, ..self },
            (Outcome::Breach, Phase::Ok) => hold(0),
            (Outcome::Breach, Phase::Pending) => hold(waited_ms),
            (Outcome::Breach, Phase::Firing | Phase::Recovering) => (Phase::Firing, 0),
            (Outcome::Clear, Phase::Ok | Phase::Pending) => (Phase::Ok, 0),
            (Outcome::Clear, Phase::Firing) => recover(0),
            (Outcome::Clear, Phase::Recovering) => recover(waited_ms),
        };
        Self { phase, waited_ms, previous_ms: Some(now_ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one evaluation per millisecond. Outcomes: `B`reach, `.` clear, `x` failed, `/` restart without evaluation.
    fn phases(hold_ms: u64, recover_ms: u64, outcomes: &str) -> String {
        let timing = Timing { hold_ms, recover_ms };
        let mut machine = Machine::default();
        let step = |(now_ms, outcome)| {
            machine = match outcome {
                'B' => machine.step(timing, Outcome::Breach, now_ms),
                '.' => machine.step(timing, Outcome::Clear, now_ms),
                'x' => machine.step(timing, Outcome::Failed, now_ms),
                _ => Machine::resume(machine.phase),
            };
            match machine.phase {
                Phase::Ok => '.',
                Phase::Pending => 'p',
                Phase::Firing => 'F',
                Phase::Recovering => 'r',
            }
        };
        (1_000..).zip(outcomes.chars()).map(step).collect()
    }

    #[test]
    fn phases_follow_the_outcomes() {
        for (case, hold_ms, recover_ms, outcomes, expected) in [
            ("no waits", 0, 0, ".BB..B.", ".FF..F."),
            ("hold", 2, 0, ".BBBB.", ".ppFF."),
            ("a gap resets the hold", 2, 0, "BB.BB.BBB", "pp.pp.ppF"),
            ("recovery", 0, 2, "B....", "Frr.."),
            ("a breach resets the recovery", 0, 2, "B..B...", "FrrFrr."),
            ("a new incident holds again", 1, 1, "BB..BB", "pFr.pF"),
            ("a relapse does not hold", 2, 2, "BBB.B", "ppFrF"),
            ("failures do not fire", 0, 0, ".xxx.", "....."),
            ("failures do not resolve", 0, 0, "Bxxx.", "FFFF."),
            ("failures do not count towards the hold", 2, 0, "BBxxxBB", "ppppppF"),
            ("failures do not count towards recovery", 0, 2, "B..xxx..", "Frrrrrr."),
            ("a restart begins the hold again", 2, 0, "BB/BBB", "pppppF"),
            ("a restart keeps the incident", 2, 1, "BBB/B./..", "ppFFFrrr."),
        ] {
            assert_eq!(phases(hold_ms, recover_ms, outcomes), expected, "{case}");
        }
    }
}
