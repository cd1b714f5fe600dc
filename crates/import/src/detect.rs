//! The basic rules that choose an input's player, time and type fields, from the options or from a sample of its lines.
//!
//! For each role, the first line that has a commonly used field name with a valid value decides. For example, `time:
//! 35` (seconds into a match) is not a plausible timestamp, so it does not win over a valid `timestamp` field. If that
//! line has several candidates, a fixed order of preference decides. The time unit comes from the suffix of the field's
//! name, or else from the magnitude of its value in that line. Strings are also tried as RFC 3339.
//!
//! A detected field must be valid in 95% of the sample, which is at most the first [`SAMPLE_LINES_MAX`] lines that are
//! JSON objects. Appending lines to a short file can therefore make detection fail, but can never change the choice, so
//! lines that were already imported keep their meaning.
//!
//! Detection is never silent. A [`Detection`] prints each choice with its reason, and an error lists the fields that
//! were seen and the option to specify.

use std::fmt;

use crate::{
    counted,
    fields::{FieldNameError, FieldPath, Fields, Role},
    json::{Kind, Members, Value},
    mapping::{EVENT_TYPE_BYTES_MAX, PLAYER_ID_BYTES_MAX, shown, time_text},
    timestamp::{EVENT_TIME_MS, TimeUnit, TimeUnitOption},
};

/// Maximum number of lines sampled.
pub const SAMPLE_LINES_MAX: usize = 1_000;

/// Maximum number of field names listed in an error.
pub const FIELDS_SEEN_MAX: usize = 40;

/// Percentage of the sampled lines in which a chosen field must be valid.
const NEARLY_ALL_PERCENT: usize = 95;

/// Candidate names for the player field, in order of preference.
const PLAYER_NAMES: &[&str] = &[
    "player_id",
    "playerId",
    "player",
    "user_id",
    "userId",
    "user",
    "uid",
    "account_id",
    "accountId",
    "account",
    "actor",
    "actor_id",
    "player.id",
    "user.id",
    "account.id",
    "actor.id",
    "username",
];

/// Candidate names for the time field, in order of preference.
const TIME_NAMES: &[&str] = &[
    "ts_ms",
    "ts",
    "time",
    "timestamp",
    "timestamp_ms",
    "time_ms",
    "event_time",
    "eventTime",
    "event_time_ms",
    "created_at",
    "createdAt",
    "occurred_at",
    "at",
    "date",
    "datetime",
    "@timestamp",
];

/// Candidate names for the type field, in order of preference.
const TYPE_NAMES: &[&str] =
    &["event_type", "type", "event", "eventType", "event_name", "eventName", "action", "kind", "name"];

/// The command-line options that select fields.
#[derive(Debug, Clone, Default)]
pub struct MappingOptions {
    /// `--player-field`.
    pub player_field: Option<String>,
    /// `--time-field`.
    pub time_field: Option<String>,
    /// `--time-unit`.
    pub time_unit: TimeUnitOption,
    /// `--type-field`.
    pub type_field: Option<String>,
    /// `--id-field`. The basic rules never detect the id field.
    pub id_field: Option<String>,
}

impl MappingOptions {
    pub(crate) fn given(&self, role: Role) -> Option<&str> {
        match role {
            Role::Player => self.player_field.as_deref(),
            Role::Time => self.time_field.as_deref(),
            Role::Type => self.type_field.as_deref(),
            Role::EventId => self.id_field.as_deref(),
        }
    }
}

/// Why the fields cannot be chosen. The message names the option to specify.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DetectError {
    /// An option's field name is empty or too long.
    #[error(transparent)]
    FieldName(#[from] FieldNameError),
    /// The sample contains no JSON object.
    #[error("cannot detect the {role} field: the first lines contain no JSON object; specify {}", role.option())]
    NoLines {
        /// The first role whose field was not specified.
        role: Role,
    },
    /// No candidate name has a valid value in any sampled line.
    #[error("cannot detect the {role} field in {} (top-level fields: {seen}); specify {}", counted(*sampled, "line"), role.option())]
    Unknown {
        /// The role for which no field was found.
        role: Role,
        /// Number of lines sampled.
        sampled: usize,
        /// The top-level fields in the sample.
        seen: FieldsSeen,
    },
    /// The detected field is valid in too few of the sampled lines.
    #[error(
        "detected {role} field {field} is valid in only {lines} of {sampled} lines (top-level fields: \
         {seen}); specify {}",
        role.option()
    )]
    Rare {
        /// The field's role.
        role: Role,
        /// The field's name.
        field: String,
        /// Number of lines in which the field is valid.
        lines: usize,
        /// Number of lines sampled.
        sampled: usize,
        /// The top-level fields in the sample.
        seen: FieldsSeen,
    },
    /// The field named by an option occurs in no sampled line.
    #[error("{} {field} was not found in {} (top-level fields: {seen})", role.option(), counted(*sampled, "line"))]
    Absent {
        /// The field's role.
        role: Role,
        /// The specified name.
        field: String,
        /// Number of lines sampled.
        sampled: usize,
        /// The top-level fields in the sample.
        seen: FieldsSeen,
    },
    /// The field named by `--anonymous-id-field` occurs in no sampled line.
    #[error("--anonymous-id-field {field} was not found in {} (top-level fields: {seen})", counted(*sampled, "line"))]
    AbsentAnonymousId {
        /// The specified name.
        field: String,
        /// Number of lines sampled.
        sampled: usize,
        /// The top-level fields in the sample.
        seen: FieldsSeen,
    },
    /// The values of the time field have no consistent, recognizable unit.
    #[error("cannot detect the unit of time field {field} from values like {shown}; specify --time-unit")]
    TimeUnit {
        /// The field's name.
        field: String,
        /// An example value, truncated.
        shown: String,
    },
    /// Several fields could have the role.
    #[error("the {role} field is ambiguous: it could be {}; specify {}", fields.join(" or "), role.option())]
    Ambiguous {
        /// The role.
        role: Role,
        /// The candidates.
        fields: Vec<String>,
    },
    /// The values of the time field cannot be read without an option.
    #[error("time field {field} has values like {shown}, {problem}")]
    TimeFormat {
        /// The field's name.
        field: String,
        /// An example value, truncated.
        shown: String,
        /// The cause and the option to specify.
        problem: &'static str,
    },
}

/// Top-level field names in order of first occurrence, at most [`FIELDS_SEEN_MAX`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldsSeen(pub Vec<String>);

impl fmt::Display for FieldsSeen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            0 => f.write_str("none"),
            FIELDS_SEEN_MAX => write!(f, "{} and perhaps more", self.0.join(", ")),
            _ => f.write_str(&self.0.join(", ")),
        }
    }
}

/// Why a field was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldReason {
    /// An option specified it.
    Given,
    /// It was the first candidate with a valid value.
    Fits {
        /// Number of lines in which the field is valid.
        lines: usize,
        /// Number of lines sampled.
        sampled: usize,
    },
}

impl fmt::Display for FieldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldReason::Given => f.write_str("specified"),
            FieldReason::Fits { lines: 1, sampled: 1 } => f.write_str("valid in the only line"),
            FieldReason::Fits { lines, sampled } => write!(f, "valid in {lines} of the first {sampled} lines"),
        }
    }
}

/// Why a unit was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitReason {
    /// `--time-unit` specified it.
    Given,
    /// The field's name ends with the unit.
    Suffix,
    /// The first value is a plausible timestamp in this unit.
    Magnitude,
    /// The values are RFC 3339 strings.
    Text,
}

impl fmt::Display for UnitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UnitReason::Given => "specified",
            UnitReason::Suffix => "from the field name's suffix",
            UnitReason::Magnitude => "from the magnitude of the values",
            UnitReason::Text => "the values are strings",
        })
    }
}

/// The chosen fields and the reasons for them. Displays as one line per field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Detection {
    /// The chosen fields.
    pub fields: Fields,
    /// The reason for each field, in the order of [`Role::ALL`].
    pub why: [FieldReason; 3],
    /// The reason for the time unit.
    pub why_unit: UnitReason,
}

impl fmt::Display for Detection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fields { player, time, time_unit, event_type, event_id } = &self.fields;
        let [why_player, why_time, why_type] = self.why;
        writeln!(f, "player field: {player} ({why_player})")?;
        writeln!(f, "time field: {time} ({why_time}), unit {time_unit} ({})", self.why_unit)?;
        write!(f, "type field: {event_type} ({why_type})")?;
        event_id.as_ref().map_or(Ok(()), |event_id| write!(f, "\nid field: {event_id} (specified)"))
    }
}

/// Statistics of one candidate field over the sample.
#[derive(Debug)]
struct FieldStats {
    path: FieldPath,
    present: usize,
    /// Number of lines in which the value is valid for the role. For a time field, only values in `unit` count.
    fits: usize,
    /// The first sampled line with a valid value, counted from 1.
    first_fit: Option<usize>,
    /// For a time field, the unit of the first valid value.
    unit: Option<TimeUnit>,
    /// The first value seen, truncated.
    example: Option<String>,
}

/// Samples lines and chooses the fields.
#[derive(Debug)]
pub struct Detector {
    options: MappingOptions,
    tallies: [Vec<FieldStats>; 3],
    sampled: usize,
    seen: Vec<String>,
    members: Members,
}

impl Detector {
    /// Creates a detector with an empty sample.
    ///
    /// # Errors
    /// An option's field name is empty or too long.
    pub fn new(options: MappingOptions) -> Result<Detector, DetectError> {
        let tallies = [
            tallies(Role::Player, &options, PLAYER_NAMES)?,
            tallies(Role::Time, &options, TIME_NAMES)?,
            tallies(Role::Type, &options, TYPE_NAMES)?,
        ];
        options.id_field.as_ref().map(|name| FieldPath::new(Role::EventId, name)).transpose()?;
        Ok(Detector { options, tallies, sampled: 0, seen: Vec::new(), members: Members::default() })
    }

    /// Returns whether the sample is complete, so that further lines are ignored.
    pub fn is_full(&self) -> bool {
        self.sampled == SAMPLE_LINES_MAX
    }

    /// Adds a line to the sample. A line that is not a JSON object is skipped.
    pub fn observe(&mut self, line: &[u8]) {
        let Ok(line) = std::str::from_utf8(line) else { return };
        if self.is_full() || self.members.read(line).is_err() {
            return;
        }
        self.sampled += 1;
        for member in self.members.list() {
            let name = member.name(line);
            if self.seen.len() < FIELDS_SEEN_MAX && !self.seen.iter().any(|seen| *seen == shown(&name)) {
                self.seen.push(shown(&name));
            }
        }
        for (role, tallies) in Role::ALL.into_iter().zip(&mut self.tallies) {
            for tally in tallies {
                let Some(found) = tally.path.find(line, &self.members) else { continue };
                tally.present += 1;
                tally.example.get_or_insert_with(|| shown(found.value.text));
                let fits = match role {
                    Role::Time => {
                        let unit = unit_of(tally.path.name(), found.value, self.options.time_unit);
                        tally.unit = tally.unit.or(unit);
                        unit.is_some() && unit == tally.unit
                    }
                    Role::Player | Role::Type | Role::EventId => text_fits(role, found.value),
                };
                if fits {
                    tally.fits += 1;
                    tally.first_fit = tally.first_fit.or(Some(self.sampled));
                }
            }
        }
    }

    /// Chooses the fields from the sample.
    ///
    /// # Errors
    /// See [`DetectError`].
    pub fn decide(self) -> Result<Detection, DetectError> {
        let (player, why_player) = self.choose(Role::Player, &[])?;
        let (time, why_time) = self.choose(Role::Time, &[player])?;
        let (time_unit, why_unit) = self.choose_unit(time)?;
        let (event_type, why_type) = self.choose(Role::Type, &[player, time])?;
        let name = |tally: &FieldStats| tally.path.name().to_owned();
        let (player, time, event_type) = (name(player), name(time), name(event_type));
        let fields = Fields { player, time, time_unit, event_type, event_id: self.options.id_field.clone() };
        Ok(Detection { fields, why: [why_player, why_time, why_type], why_unit })
    }

    /// Chooses the field for `role`. Detection skips fields that another role uses.
    fn choose(&self, role: Role, chosen: &[&FieldStats]) -> Result<(&FieldStats, FieldReason), DetectError> {
        let tallies = &self.tallies[role as usize];
        let (sampled, seen) = (self.sampled, || FieldsSeen(self.seen.clone()));
        if let Some(given) = self.options.given(role) {
            let tally = &tallies[0];
            if sampled > 0 && tally.present == 0 {
                return Err(DetectError::Absent { role, field: given.to_owned(), sampled, seen: seen() });
            }
            return Ok((tally, FieldReason::Given));
        }
        if sampled == 0 {
            return Err(DetectError::NoLines { role });
        }
        let free = |tally: &&FieldStats| {
            let name = tally.path.name();
            chosen.iter().all(|other| other.path.name() != name)
                && Role::ALL.into_iter().all(|role| self.options.given(role) != Some(name))
        };
        // The candidate that is valid earliest wins. Ties go to the preferred name.
        let first = tallies.iter().filter(free).filter(|tally| tally.fits > 0).min_by_key(|tally| tally.first_fit);
        let Some(tally) = first else {
            return Err(DetectError::Unknown { role, sampled, seen: seen() });
        };
        let lines = tally.fits;
        if !nearly_all(lines, sampled) {
            let field = tally.path.name().to_owned();
            return Err(DetectError::Rare { role, field, lines, sampled, seen: seen() });
        }
        Ok((tally, FieldReason::Fits { lines, sampled }))
    }

    /// Chooses the unit of the time field.
    fn choose_unit(&self, time: &FieldStats) -> Result<(TimeUnit, UnitReason), DetectError> {
        if let TimeUnitOption::Given(unit) = self.options.time_unit {
            return Ok((unit, UnitReason::Given));
        }
        match time.unit {
            Some(unit) if nearly_all(time.fits, time.present) => {
                let why = match unit {
                    TimeUnit::Rfc3339 => UnitReason::Text,
                    _ if TimeUnit::of_suffix(time.path.name()).is_some() => UnitReason::Suffix,
                    _ => UnitReason::Magnitude,
                };
                Ok((unit, why))
            }
            _ => Err(DetectError::TimeUnit {
                field: time.path.name().to_owned(),
                shown: time.example.clone().unwrap_or_else(|| "none".to_owned()),
            }),
        }
    }
}

/// Chooses the fields from a sample of `lines`.
///
/// # Errors
/// See [`DetectError`].
pub fn detect<'a>(
    options: MappingOptions,
    lines: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Detection, DetectError> {
    let mut detector = Detector::new(options)?;
    for line in lines {
        if detector.is_full() {
            break;
        }
        detector.observe(line);
    }
    detector.decide()
}

/// Returns empty statistics for a role's candidates: the specified name, or else all of `default_names`.
fn tallies(role: Role, options: &MappingOptions, default_names: &[&str]) -> Result<Vec<FieldStats>, DetectError> {
    let tally = |path| FieldStats { path, present: 0, fits: 0, first_fit: None, unit: None, example: None };
    match options.given(role) {
        Some(name) => Ok(vec![tally(FieldPath::new(role, name)?)]),
        None => Ok(default_names.iter().map(|name| tally(FieldPath::from_name(name))).collect()),
    }
}

pub(crate) fn nearly_all(lines: usize, of: usize) -> bool {
    lines * 100 >= of * NEARLY_ALL_PERCENT
}

/// Returns whether a value is a valid player id or event type.
pub(crate) fn text_fits(role: Role, value: Value<'_>) -> bool {
    let max = if role == Role::Player { PLAYER_ID_BYTES_MAX } else { EVENT_TYPE_BYTES_MAX };
    match value.kind {
        Kind::Integer => role == Role::Player && value.text.len() <= max,
        _ => value.string().is_some_and(|text| (1..=max).contains(&text.len())),
    }
}

/// Returns the unit in which a value of `field` is a valid event time, if there is one.
fn unit_of(field: &str, value: Value<'_>, option: TimeUnitOption) -> Option<TimeUnit> {
    let text = time_text(value)?;
    let number = matches!(value.kind, Kind::Integer | Kind::Decimal);
    let unit = match option {
        TimeUnitOption::Given(TimeUnit::Rfc3339) if number => return None,
        TimeUnitOption::Given(unit) => unit,
        TimeUnitOption::Auto if !number && TimeUnit::Rfc3339.milliseconds(&text).is_some() => TimeUnit::Rfc3339,
        TimeUnitOption::Auto => match TimeUnit::of_suffix(field) {
            Some(unit) => unit,
            // Parsing the number as milliseconds yields its integer part.
            None => TimeUnit::of_magnitude(TimeUnit::Milliseconds.milliseconds(&text)?)?,
        },
    };
    EVENT_TIME_MS.contains(&unit.milliseconds(&text)?).then_some(unit)
}

#[cfg(test)]
#[path = "detect_tests.rs"]
mod tests;
