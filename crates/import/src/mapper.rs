//! Converts runs of lines into events according to a [`Plan`], and counts the values that it had to change.
//!
//! The player, time and type fields are extracted. Everything else, including the id field, becomes the event's
//! properties verbatim. The mapper also repairs near-JSON, falls back to other fields, rejects times in the wrong unit,
//! and copies the keys of envelopes.

use std::borrow::Cow;

use galoo_proto::{data::AliasPair, value::Event};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    aliases::{Pairs, is_placeholder},
    counted, envelope,
    fields::{FieldNameError, FieldPath, Found, Role},
    json::{JsonError, Kind, Members, Value},
    manifest::RunContent,
    mapping::{self, BadLine, EVENT_BYTES_MAX, EventTimes, MappedEvent, PROPERTIES_MAX, shown, text_of, time_text},
    plan::{Plan, TimeRule},
    repair,
    runs::{RUN_BYTES_MAX, Run},
    source::{LINE_BYTES_MAX, Line},
    time_format::{TimeFormat, is_finer_than_ms},
    timestamp::{EVENT_TIME_MS, TimeUnit, utc_ticks},
    vendor::{Entity, pseudo_player},
};

/// Maximum number of digits of an integer that every float holds exactly.
const EXACT_DIGITS_MAX: usize = 15;

/// Maximum size of the properties with their envelope keys, as a multiple of the line.
pub(crate) const GROWTH_MAX: usize = 3;

/// A run of lines, parsed into events and invalid lines.
#[derive(Debug)]
pub struct Batch {
    /// The batch number.
    pub number: u64,
    /// Whether the run is the incomplete last one.
    pub may_grow: bool,
    /// The hashes and positions of `events`.
    pub content: RunContent,
    /// The events of the run, until the caller moves the repairs out.
    pub events: Vec<Event>,
    /// The events of lines that were invalid or blank in an earlier import.
    pub repairs: Vec<Event>,
    /// The anonymous ids that the run links to players, without the pairs of earlier runs.
    pub aliases: Vec<AliasPair>,
    /// The number of the first line.
    pub line_first: u64,
    /// The number of the last line.
    pub line_last: u64,
    /// The number of lines, or of records if the input is not NDJSON.
    pub lines: u64,
    /// The number, the reason and the text of each invalid line.
    pub bad: Vec<(u64, String, Vec<u8>)>,
}

/// The counts of values that a mapper has read and changed.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    /// The time range of the events.
    pub times: Option<EventTimes>,
    /// NaN and infinite values that became null.
    pub non_finite: u64,
    /// Event times that lost digits below a millisecond.
    pub truncated_times: u64,
    /// Lines that were rejected because their time is in another unit.
    pub wrong_unit: u64,
    /// Events whose player id came from another field than the main one.
    pub fallback_players: u64,
    /// Events without a player that were stored under a pseudo-player.
    pub pseudo_players: u64,
    /// Events in which some envelope keys exceeded a limit.
    pub incomplete_envelopes: u64,
    /// Events in which a property hides an envelope key with the same name and another value.
    pub hidden_keys: u64,
    /// The first such key.
    pub hidden_key_first: Option<String>,
}

impl Tally {
    /// Describes the changes, one per line.
    pub fn notes(&self) -> Vec<String> {
        let hidden = format!(
            "with an envelope key that was not copied because another property has its name (the first is {:?})",
            shown(self.hidden_key_first.as_deref().unwrap_or_default())
        );
        let notes = [
            (self.non_finite, "NaN or infinite value", "stored as null"),
            (self.truncated_times, "event time", "truncated to milliseconds"),
            (self.wrong_unit, "line", "set aside because the time is in the wrong unit"),
            (self.fallback_players, "event", "without a player id stored under the anonymous or device id"),
            (self.pseudo_players, "event", "without a player, which game metrics do not count as players"),
            (self.incomplete_envelopes, "event", "with too many or too large envelope keys to copy all to properties"),
            (self.hidden_keys, "event", hidden.as_str()),
        ];
        notes
            .iter()
            .filter(|note| note.0 > 0)
            .map(|(count, noun, description)| format!("{} {description}", counted(*count, noun)))
            .collect()
    }
}

/// Converts lines into events.
#[derive(Debug, Clone)]
pub struct Mapper {
    /// The plan in effect.
    pub plan: Plan,
    /// The counters of all lines so far.
    pub tally: Tally,
    event_id: Option<FieldPath>,
    members: Members,
    pairs: Pairs,
    number_next: u64,
}

impl Mapper {
    /// Creates a mapper.
    ///
    /// # Errors
    /// A field's name is empty or too long.
    pub fn new(plan: &Plan) -> Result<Self, FieldNameError> {
        let fields = &plan.detection.fields;
        let event_id = fields.event_id.as_ref().map(|name| FieldPath::new(Role::EventId, name)).transpose()?;
        Ok(Self {
            plan: plan.clone(),
            tally: Tally::default(),
            event_id,
            members: Members::default(),
            pairs: Pairs::default(),
            number_next: 0,
        })
    }

    /// Maps the next run of the input to one batch, or to several if copying envelope keys could make one too large.
    pub fn map_run(&mut self, run: &Run) -> Vec<Batch> {
        let bytes_max = if self.plan.envelopes.is_empty() { u64::MAX } else { RUN_BYTES_MAX / GROWTH_MAX as u64 };
        let parts = run.split(bytes_max, self.number_next);
        self.number_next += parts.len() as u64;
        parts.iter().map(|part| self.batch(part)).collect()
    }

    fn batch(&mut self, run: &Run) -> Batch {
        let mut batch = Batch {
            number: run.index(),
            may_grow: run.may_grow(),
            content: RunContent::new(run.index(), run.may_grow()),
            events: Vec::with_capacity(run.line_count()),
            repairs: Vec::new(),
            aliases: Vec::new(),
            line_first: run.line_first(),
            line_last: run.line_last(),
            lines: run.line_count() as u64,
            bad: Vec::new(),
        };

        for (number, line) in run.lines() {
            let events_before = batch.events.len();

            let (mapped, text) = match line {
                Line::Blank { .. } => (Ok(None), &[][..]),
                Line::Text(text) => (self.map(text), text),
                Line::TooLong { head, bytes } => (Err(BadLine::LineBytes { bytes, max: LINE_BYTES_MAX }), head),
                Line::Invalid { text, reason } => (Err(BadLine::Other(reason.to_owned())), text),
            };

            match mapped {
                Ok(None) => {}
                Ok(Some(MappedEvent { player_id, event_time_ms, event_type, properties, event_id })) => {
                    let time = EventTimes { min_ms: event_time_ms, max_ms: event_time_ms };
                    self.tally.times = Some(self.tally.times.map_or(time, |times| times.merge(time)));
                    batch.events.push(Event { player_id, event_time_ms, event_type, properties, event_id });
                }
                Err(reason) => batch.bad.push((number, reason.to_string(), text.to_vec())),
            }

            // Record every line, with `None` if it has no event.
            batch.content.push(batch.events.get(events_before));
        }
        batch.aliases = std::mem::take(&mut self.pairs.found);
        batch
    }

    /// Maps a line, given without its terminator. Returns `None` for one that is neither an event nor an error.
    ///
    /// # Errors
    /// The first problem found. See [`BadLine`].
    pub fn map(&mut self, line: &[u8]) -> Result<Option<MappedEvent>, BadLine> {
        let line = std::str::from_utf8(line).map_err(|error| {
            let invalid = BadLine::NotUtf8 { at: error.valid_up_to() };
            BadLine::Other(format!("{invalid}; specify --encoding if the file has another encoding"))
        })?;
        let repaired = match repair::read(line, &mut self.members) {
            Ok(repaired) => repaired,
            Err(_) if repair::is_decoration(line, self.plan.is_framed) => return Ok(None),
            Err(JsonError::Members { .. }) => return Err(BadLine::Properties { max: PROPERTIES_MAX }),
            Err(other) => return Err(BadLine::Json(other)),
        };
        let line = repaired.as_ref().map_or(line, |repaired| &repaired.text);

        let Self { plan, members, tally, pairs, .. } = self;
        let player = pick(plan, Role::Player, line, members);
        let has_player = player.as_ref().is_ok_and(|player| !player.found.is_empty());
        let player = if has_player || !plan.has_pseudo_players() { Some(player?) } else { None };
        let player = player.and_then(|player| player_of_entity(plan, player, line, members));
        let time = pick(plan, Role::Time, line, members)?;
        let event_type = pick(plan, Role::Type, line, members)?;

        let player_id = match &player {
            Some(player) => id_of(Role::Player, player.path, player.found.value(), plan.is_table)?,
            None => pseudo_player(line, members),
        };
        let (event_time_ms, is_truncated) = time_of(plan, &time, line, members, tally)?;
        let type_text = text_of(Role::Type, event_type.path, event_type.found.value())?.into_owned();
        let id = self.event_id.as_ref().and_then(|path| Some((path, path.lookup(line, members)?)));
        let id = id.filter(|(_, found)| found.value().kind != Kind::Null);
        let event_id = id.map(|(path, found)| id_of(Role::EventId, path, found.value(), plan.is_table)).transpose()?;
        let event_id = event_id.or_else(|| export_id(plan, line, members, &type_text, event_time_ms));

        let taken = [player.as_ref().and_then(|player| player.taken), time.taken, event_type.taken];
        let (sink_id, original) = plan.reads_sinks.then(|| envelope::of_sink(line, members)).flatten().unzip();
        let mut properties = original.map_or_else(|| mapping::properties(line, members, taken), Ok)?;
        let fields_bytes = player_id.len() + type_text.len();
        if fields_bytes + properties.len() > EVENT_BYTES_MAX {
            return Err(BadLine::EventBytes { bytes: fields_bytes + properties.len(), max: EVENT_BYTES_MAX });
        }
        if !plan.envelopes.is_empty() && sink_id.is_none() {
            let bytes_max = (EVENT_BYTES_MAX - fields_bytes).min(GROWTH_MAX * line.len());
            let omitted = envelope::copy_keys(&mut properties, bytes_max, &plan.envelopes, line, members);
            tally.incomplete_envelopes += u64::from(omitted.exceeds_limit);
            tally.hidden_keys += u64::from(omitted.hidden.is_some());
            tally.hidden_key_first = tally.hidden_key_first.take().or(omitted.hidden);
        }

        // Count these only now that the line can no longer be rejected.
        tally.non_finite += repaired.as_ref().map_or(0, |repaired| repaired.non_finite);
        tally.truncated_times += u64::from(is_truncated);
        tally.fallback_players += u64::from(player.as_ref().is_some_and(|player| player.is_fallback));
        tally.pseudo_players += u64::from(player.is_none());
        if let (Some(rule), Some(_)) = (&plan.aliases, &player) {
            pairs.add(rule, (&player_id, &type_text), line, members, plan.is_table);
        }
        Ok(Some(MappedEvent {
            player_id,
            event_time_ms,
            event_type: type_text,
            properties,
            event_id: event_id.or(sink_id).unwrap_or_default(),
        }))
    }
}

/// Returns the event id that a product's export gives to a line. The user did not ask for it, so an invalid one is
/// ignored instead of rejecting the line.
fn export_id(plan: &Plan, line: &str, members: &Members, event_type: &str, time_ms: i64) -> Option<String> {
    plan.export_ids.iter().find_map(|field| {
        let found = field.path.lookup(line, members)?;
        let id = id_of(Role::EventId, &field.path, found.value(), plan.is_table).ok()?;
        if field.is_unique {
            return Some(id);
        }
        // Some formats of an export have only whole seconds.
        Some(format!("{:032x}", xxh3_128(format!("{id}\0{event_type}\0{}", time_ms / 1000).as_bytes())))
    })
}

/// The value of a role in one line.
struct Picked<'a> {
    path: &'a FieldPath,
    found: Found<'a>,
    /// The index of the main field among the line's members.
    taken: Option<usize>,
    is_fallback: bool,
}

/// Replaces a PlayFab character with its player. Returns `None` for a title, a group or a server.
fn player_of_entity<'a>(plan: &'a Plan, entity: Picked<'a>, line: &'a str, members: &Members) -> Option<Picked<'a>> {
    let path = &plan.character_owner;
    match Entity::of(entity.path.name(), plan.entity_types.iter().find_map(|path| path.lookup(line, members))) {
        Entity::Character if let Some(found) = path.lookup(line, members).filter(|found| !found.is_empty()) => {
            Some(Picked { path, taken: found.member, found, is_fallback: false })
        }
        Entity::Player | Entity::Character => Some(entity),
        Entity::Other => None,
    }
}

/// Returns whether a client has written a value because it had none.
fn stands_for_none(role: Role, value: Value<'_>) -> bool {
    match role {
        // A game that numbers its players may start at 0.
        Role::Player => Some(value.text.trim_matches('"')).is_some_and(|id| id != "0" && is_placeholder(id)),
        // The default of .NET's `DateTime`.
        Role::Time => value.text.starts_with("\"0001-01-01"),
        Role::Type | Role::EventId => false,
    }
}

/// Finds the first field of a role that has a value, or else the main field even if it is null or empty.
///
/// A placeholder yields to a later field. Without one it counts, because a player may really be called `guest`.
fn pick<'a>(plan: &'a Plan, role: Role, line: &'a str, members: &Members) -> Result<Picked<'a>, BadLine> {
    let chain = &plan.chains[role as usize];
    let at = |index: usize| Some((index, chain.paths[index].lookup(line, members)?));
    let values = || (0..chain.paths.len()).filter_map(at).filter(|(_, found)| !found.is_empty());
    let skips_placeholders = chain.paths.len() > 1;
    let (index, found) = values()
        .find(|(_, found)| !(skips_placeholders && stands_for_none(role, found.value())))
        .or_else(|| values().next())
        .or_else(|| at(chain.main))
        .ok_or_else(|| BadLine::Missing { role, field: chain.name().to_owned() })?;
    let taken = if index == chain.main { found.member } else { members.position(line, chain.name()) };
    Ok(Picked { path: &chain.paths[index], found, taken, is_fallback: index > chain.main })
}

/// Returns the digits of a whole number that is written with a fraction, as pandas writes ids: `12.0`.
pub(crate) fn whole_number(value: Value<'_>) -> Option<&str> {
    let (integer, fraction) = (value.kind == Kind::Decimal).then(|| value.text.split_once('.'))??;
    (integer.len() <= EXACT_DIGITS_MAX && fraction.bytes().all(|digit| digit == b'0')).then_some(integer)
}

/// Returns whether `text` is a long number as a spreadsheet shortens it: `1.23457E+17`.
pub(crate) fn is_shortened(text: &str) -> bool {
    text.bytes().any(|byte| byte == b'+')
        && text.split_once("E+").is_some_and(|(mantissa, exponent)| {
            mantissa.len() <= "1.23457".len()
                && mantissa.replace(',', ".").parse::<f64>().is_ok()
                && exponent.parse::<u8>().is_ok_and(|exponent| exponent >= 9)
        })
}

/// Rejects a value of a table whose last digits a spreadsheet has dropped.
fn check_digits(role: Role, path: &FieldPath, value: Value<'_>) -> Result<(), BadLine> {
    if !is_shortened(value.text.trim_matches('"')) {
        return Ok(());
    }
    Err(BadLine::Other(format!(
        "{role} field {} is {}: a spreadsheet rounded it to scientific notation; export the column as text",
        path.name(),
        value.text
    )))
}

pub(crate) fn id_of(role: Role, path: &FieldPath, value: Value<'_>, is_table: bool) -> Result<String, BadLine> {
    if is_table {
        check_digits(role, path, value)?;
    }
    whole_number(value).map_or_else(|| text_of(role, path, value), |digits| Ok(digits.into())).map(Cow::into_owned)
}

/// Returns the time in milliseconds since the Unix epoch, and whether finer digits were dropped.
fn time_of(
    plan: &Plan,
    time: &Picked<'_>,
    line: &str,
    members: &Members,
    tally: &mut Tally,
) -> Result<(i64, bool), BadLine> {
    let (TimeRule { unit, format, checks_unit, clock }, value) = (&plan.time, time.found.value());
    let (mut unit, field, shown) = (*unit, || time.path.name().to_owned(), || shown(value.text));
    let invalid = |problem: &str| BadLine::Other(format!("time field {} is {}, {problem}", field(), shown()));
    let text = time_text(value).ok_or_else(|| invalid("which is not a time"))?;
    if plan.is_table {
        check_digits(Role::Time, time.path, value)?;
    }
    let clock = clock.as_ref().and_then(|path| Some(path.lookup(line, members)?.value().string()?.into_owned()));
    // A fallback field, such as the time of arrival, has a unit of its own.
    let magnitude = (*checks_unit || time.is_fallback).then(|| TimeRule::any_magnitude(&text)).flatten();
    match magnitude {
        Some(own) if time.is_fallback => unit = own,
        Some(other) if other != unit => {
            tally.wrong_unit += 1;
            return Err(invalid(&format!(
                "which is in the wrong unit: it looks like {other}, but the input is read in {unit} (see --time-unit)"
            )));
        }
        _ => {}
    }
    let milliseconds = match unit {
        TimeUnit::Rfc3339 => {
            format.milliseconds_in(plan.zone, &text, clock.as_deref()).map_err(|problem| match &clock {
                Some(clock) => invalid(&format!("with the time of day {:?}, {problem}", mapping::shown(clock))),
                None => invalid(problem),
            })?
        }
        _ => unit.milliseconds(&text).ok_or_else(|| BadLine::NoTime { field: field(), shown: shown(), unit })?,
    };
    // Ticks have no zone of their own: those of `DateTime.Now` are local.
    let zone = plan.zone.filter(|_| unit == TimeUnit::Ticks && utc_ticks(&text).is_none());
    let milliseconds = zone.and_then(|zone| zone.utc_ms(milliseconds)).unwrap_or(milliseconds);
    if !EVENT_TIME_MS.contains(&milliseconds) {
        return Err(BadLine::TimeRange { field: field(), shown: shown(), unit });
    }
    Ok((milliseconds, *format != TimeFormat::Excel && is_finer_than_ms(clock.as_deref().unwrap_or(&text), unit)))
}

#[cfg(test)]
#[path = "mapper_tests.rs"]
mod tests;
