//! The size, seed and time range of a workload.

use galoo_proto::limits::EVENT_TIME_MS_END;

/// The default end of the simulated time, 2026-01-01. It is fixed so that a seed gives the same results on any day.
pub const END_MS_DEFAULT: i64 = 1_767_225_600_000;
/// The number of distinct player ids.
const PLAYERS_MAX: u32 = 1 << 24;
/// Ten years. The limit bounds the run time, since every simulated minute takes one step.
const DAYS_MAX: u32 = 3_653;
/// A day in milliseconds.
pub(crate) const DAY_MS: i64 = 86_400_000;

/// The parameters of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The random seed.
    pub seed: u64,
    /// The exact number of events to generate.
    pub events: u64,
    /// The number of players. Players with high indexes rarely play.
    pub players: u32,
    /// The number of days that the events span.
    pub days: u32,
    /// The exclusive end of the simulated time, in Unix milliseconds.
    pub end_ms: i64,
}

/// An invalid workload configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A number is out of range.
    #[error("{field} is {value}; it must be {min} to {max}")]
    Range {
        /// The name of the field.
        field: &'static str,
        /// The given value.
        value: i64,
        /// The minimum, inclusive.
        min: i64,
        /// The maximum, inclusive.
        max: i64,
    },
}

impl Config {
    /// Returns a two-week workload with one player per 100 events, limited to between 50 and 200,000 players.
    pub fn new(seed: u64, events: u64) -> Self {
        let players = u32::try_from((events / 100).clamp(50, 200_000)).unwrap_or(200_000);
        Self { seed, events, players, days: 14, end_ms: END_MS_DEFAULT }
    }

    /// Returns the start of the simulated time, in Unix milliseconds.
    pub fn start_ms(&self) -> i64 {
        self.end_ms - i64::from(self.days) * DAY_MS
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        check_range("players", self.players.into(), 1, PLAYERS_MAX.into())?;
        check_span(self.days, self.end_ms)
    }
}

pub(crate) fn check_range(field: &'static str, value: i64, min: i64, max: i64) -> Result<(), ConfigError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(ConfigError::Range { field, value, min, max }) }
}

/// Checks that all times of the days before `end_ms` are valid event times.
pub(crate) fn check_span(days: u32, end_ms: i64) -> Result<(), ConfigError> {
    check_range("days", days.into(), 1, DAYS_MAX.into())?;
    check_range("end_ms", end_ms, i64::from(days) * DAY_MS, EVENT_TIME_MS_END)
}
