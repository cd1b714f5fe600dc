//! Checks lines that the shards skipped as duplicates against the stored events.
//!
//! This is needed only for a source without a [manifest](crate::manifest), for which a skipped batch may have been
//! edited since it was stored. The caller adds the batch's events, scans the game over their time range, and ends the
//! round. A line without a stored event is *missing*, or *unverified* if erasure or retention can explain its absence.
//! Neither is stored automatically: it may be a changed version of a stored line, or belong to an erased player.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
};

use galoo_proto::value::Event;
use serde_json::Value;

/// The number of events that one scan checks. They take about 50 MiB.
const ROUND_EVENTS: usize = 500_000;
/// The maximum number of line ranges that a [`LineSet`] lists.
const RANGES_MAX: usize = 1_000;
/// The magnitude below which every integer is exact as a float: 2^53.
const EXACT_INTEGERS: f64 = 9_007_199_254_740_992.0;

/// A set of line numbers, of which the first 1,000 ranges are listed.
#[derive(Debug, Default)]
pub struct LineSet {
    count: u64,
    /// The first and the last line of each range.
    ranges: Vec<(u64, u64)>,
}

impl LineSet {
    fn add(&mut self, line: u64) {
        self.count += 1;
        if let Some((_, last)) = self.ranges.last_mut()
            && *last + 1 == line
        {
            *last = line;
        } else if self.ranges.len() < RANGES_MAX {
            self.ranges.push((line, line));
        }
    }

    /// Returns the number of lines.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the lowest line number.
    pub fn first(&self) -> Option<u64> {
        self.ranges.first().map(|(first, _)| *first)
    }

    /// Returns a script for `sed -n` that prints the listed lines.
    pub fn sed_script(&self) -> String {
        self.ranges.iter().map(|(first, last)| format!("{first},{last}p")).collect::<Vec<_>>().join(";")
    }
}

struct Expected {
    line: u64,
    time_ms: i64,
    player: u64,
    fingerprint: u64,
}

/// The events that one scan checks.
#[derive(Default)]
struct Round {
    expected: Vec<Expected>,
    /// The number of stored events with each expected fingerprint.
    copies: HashMap<u64, u32>,
    /// Whether each expected player has a stored event.
    players: HashMap<u64, bool>,
    event_ids: HashSet<u64>,
}

/// A comparison of lines with stored events, in rounds of bounded size.
#[derive(Default)]
pub struct ReadBack {
    /// The lines that are not stored, although their player has stored events and older events are retained.
    pub missing: LineSet,
    /// The other lines that are not stored.
    pub unverified: LineSet,
    round: Round,
    /// The time of the oldest stored event seen in any round.
    oldest_ms: Option<i64>,
}

impl ReadBack {
    /// Adds the event of a line. Lines must be added in ascending order.
    pub fn add(&mut self, line: u64, event: &Event) {
        let round = &mut self.round;
        // Only the first event with an id was stored.
        if !event.event_id.is_empty() && !round.event_ids.insert(hash((&event.player_id, &event.event_id))) {
            return;
        }
        let (player, fingerprint) = (hash(&event.player_id), fingerprint(event));
        round.expected.push(Expected { line, time_ms: event.event_time_ms, player, fingerprint });
        round.copies.insert(fingerprint, 0);
        round.players.insert(player, false);
    }

    /// Returns whether the round should end before more lines are added.
    pub fn is_full(&self) -> bool {
        self.round.expected.len() >= ROUND_EVENTS
    }

    /// Returns the event times to scan in Unix milliseconds, or `None` if the round has no lines.
    pub fn times_ms(&self) -> Option<Range<i64>> {
        let times = || self.round.expected.iter().map(|expected| expected.time_ms);
        Some(times().min()?..times().max()? + 1)
    }

    /// Takes one event of the scan into account.
    pub fn found(&mut self, event: &Event) {
        self.oldest_ms = Some(self.oldest_ms.unwrap_or(i64::MAX).min(event.event_time_ms));
        let Some(has_events) = self.round.players.get_mut(&hash(&event.player_id)) else { return };
        *has_events = true;
        if let Some(copies) = self.round.copies.get_mut(&fingerprint(event)) {
            *copies = copies.saturating_add(1);
        }
    }

    /// Ends the round after a complete scan, and classifies the lines that were not found.
    pub fn end_round(&mut self) {
        let mut round = std::mem::take(&mut self.round);
        for Expected { line, time_ms, player, fingerprint } in round.expected {
            let copies = round.copies.entry(fingerprint).or_default();
            if *copies > 0 {
                *copies -= 1;
            } else if round.players.get(&player) == Some(&true) && self.oldest_ms.is_some_and(|ms| ms <= time_ms) {
                self.missing.add(line);
            } else {
                self.unverified.add(line);
            }
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Hashes the parts of an event that storage preserves, which exclude its id, member order and number spelling.
fn fingerprint(event: &Event) -> u64 {
    let properties = serde_json::from_str::<Value>(&event.properties).map_or(0, |value| json_hash(&value));
    hash((&event.player_id, event.event_time_ms, &event.event_type, properties))
}

fn json_hash(value: &Value) -> u64 {
    match value {
        Value::Null => 1,
        Value::Bool(value) => hash(value),
        Value::String(text) => hash(text),
        Value::Number(number) => {
            // Adding zero turns -0 into 0.
            let number = number.as_f64().unwrap_or_default() + 0.0;
            // The parser may round two spellings of a fraction differently in the last bit.
            let is_exact = number.fract() == 0.0 && number.abs() < EXACT_INTEGERS;
            hash(if is_exact { number.to_bits() } else { u64::from((number as f32).to_bits()) })
        }
        Value::Array(elements) => hash(elements.iter().map(json_hash).collect::<Vec<_>>()),
        Value::Object(members) => {
            members.iter().map(|(name, value)| hash((name, json_hash(value)))).fold(0, u64::wrapping_add)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(player: &str, event_time_ms: i64, properties: &str) -> Event {
        Event { player_id: player.to_owned(), event_time_ms, properties: properties.to_owned(), ..Event::default() }
    }

    #[test]
    fn an_absent_line_is_missing_unless_erasure_or_retention_explains_it() {
        let with_id = |time_ms| Event { event_id: "id".to_owned(), ..event("ann", time_ms, "") };
        let lines = [
            event("ann", 1, "{}"),
            event("ann", 2, r#"{"a":1.50,"b":[2.0]}"#),
            event("ann", 2, r#"{"a":1.50,"b":[2.0]}"#),
            event("ann", 3, r#"{"a":1}"#),
            event("erased", 4, "{}"),
            with_id(5),
            with_id(6),
            event("ann", 7, "{}"),
        ];
        let mut check = ReadBack::default();
        (1..).zip(&lines).for_each(|(line, event)| check.add(line, event));
        assert_eq!(check.times_ms(), Some(1..8));
        for stored in [event("ann", 2, r#"{"b":[2],"a":1.5}"#), event("ann", 3, r#"{"a":2}"#), event("ann", 5, "{}")] {
            check.found(&stored);
        }
        check.end_round();
        assert_eq!((check.missing.count(), check.missing.sed_script().as_str()), (3, "3,4p;8,8p"));
        assert_eq!(check.unverified.sed_script(), "1,1p;5,5p");
        assert_eq!(check.times_ms(), None);
    }
}
