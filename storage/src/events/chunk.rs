//! Chunks: recent events that are not yet in a segment, stored as engine rows in arrival order.
//!
//! Events that are appended to a chunk together share one row, called a *run*, because an engine insert costs about the
//! same for one event as for a hundred. A run's key holds the sequence number of its first event, and the other events
//! are numbered consecutively. Run boundaries may differ between replicas.
//!
//! ```text
//! run      0x01 | event*
//! event    event_time u64 | ingest HLC u64 | player length u32 | type length u32 | properties length u32
//!          | player | type | properties (JSON)                                        (integers big-endian)
//! ```
//!
//! Lookups by player use an in-memory [`index`] of the events that are not yet in a [row file](crate::row_file).
//! Lookups by an indexed property use one of the same kind.

pub mod index;

use galoo_proto::{Hlc, Seq, value::Event};

use crate::{Error, Result, key};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 28;

/// An event in a chunk. Its strings borrow from the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRow<'a> {
    /// The player id.
    pub player: &'a str,
    /// The event time, in Unix milliseconds.
    pub time_ms: i64,
    /// The sequence number.
    pub seq: Seq,
    /// Commit HLC.
    pub ingest: Hlc,
    /// The event's type.
    pub event_type: &'a str,
    /// A JSON object, or empty.
    pub properties: &'a str,
}

impl EventRow<'_> {
    /// Returns the event's encoded size in its run, in bytes.
    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.player.len() + self.event_type.len() + self.properties.len()
    }
}

/// Appends an event to a run. Writes the version byte first if the run is empty.
pub fn push(run: &mut Vec<u8>, ingest: Hlc, event: &Event) {
    let texts = [&event.player_id, &event.event_type, &event.properties];
    run.reserve(1 + HEADER_BYTES + texts.iter().map(|text| text.len()).sum::<usize>());
    if run.is_empty() {
        run.push(VERSION);
    }
    run.extend_from_slice(&event.event_time_ms.cast_unsigned().to_be_bytes());
    run.extend_from_slice(&ingest.0.to_be_bytes());
    for text in texts {
        let length = u32::try_from(text.len()).expect("a command is far smaller than 4 GiB");
        run.extend_from_slice(&length.to_be_bytes());
    }
    for text in texts {
        run.extend_from_slice(text.as_bytes());
    }
}

/// An iterator over the events of a run, in sequence order.
#[derive(Clone, Debug)]
pub struct Run<'a> {
    next: Seq,
    rest: &'a [u8],
}

impl<'a> Run<'a> {
    /// Opens a run from a row of the chunks column family.
    pub fn of(key: &[u8], value: &'a [u8]) -> Result<Self> {
        Self::starting_at(key::run_seq(key).ok_or_else(malformed)?, value)
    }

    /// Opens the value of the run whose first event is `next`.
    pub(crate) fn starting_at(next: Seq, value: &'a [u8]) -> Result<Self> {
        match value.split_first() {
            Some((&VERSION, rest)) => Ok(Self { next, rest }),
            _ => Err(malformed()),
        }
    }

    /// Returns the next event's sequence number. After the last event, this is where the next run starts.
    pub fn next_seq(&self) -> Seq {
        self.next
    }

    /// Returns the event `seq`, which starts `offset` bytes after the run's first event. Parses no other event.
    pub(crate) fn event_at(&self, seq: Seq, offset: u32) -> Result<EventRow<'a>> {
        let rest = self.rest.get(offset as usize..).ok_or_else(|| missing(seq))?;
        Self { next: seq, rest }.parse().ok_or_else(|| missing(seq))
    }

    fn parse(&mut self) -> Option<EventRow<'a>> {
        fn length(rest: &mut &[u8]) -> Option<usize> {
            let length = rest.split_off(..4)?.try_into().ok()?;
            usize::try_from(u32::from_be_bytes(length)).ok()
        }
        let rest = &mut self.rest;
        let time_ms = key::take_u64(rest)?.cast_signed();
        let ingest = Hlc(key::take_u64(rest)?);
        let [player, event_type, properties] = [length(rest)?, length(rest)?, length(rest)?];
        // Validate the three strings in one call: UTF-8 validation is cheap per byte but has a high setup cost.
        let texts = rest.split_off(..player.checked_add(event_type)?.checked_add(properties)?)?;
        let (player, texts) = std::str::from_utf8(texts).ok()?.split_at_checked(player)?;
        let (event_type, properties) = texts.split_at_checked(event_type)?;
        let seq = self.next;
        self.next.0 += 1;
        Some(EventRow { player, time_ms, seq, ingest, event_type, properties })
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = Result<EventRow<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.parse().ok_or_else(malformed))
    }
}

fn malformed() -> Error {
    Error::row("run of events", "malformed")
}

/// Returns the corruption error for an event whose run is missing.
pub(crate) fn missing(seq: Seq) -> Error {
    Error::row("chunk", format!("no run contains event {seq}"))
}

#[cfg(test)]
mod tests {
    use galoo_proto::{ChunkId, Keyspace};
    use proptest::prelude::*;

    use super::*;

    fn event() -> impl Strategy<Value = Event> {
        (".{1,20}", 0i64..1 << 50, ".{1,9}", ".{0,20}").prop_map(
            |(player_id, event_time_ms, event_type, properties)| Event {
                player_id,
                event_time_ms,
                event_type,
                properties,
                ..Default::default()
            },
        )
    }

    proptest! {
        #[test]
        fn events_round_trip(events in prop::collection::vec((event(), any::<u64>()), 1..5), first in 1u64..1 << 60) {
            let mut value = Vec::new();
            events.iter().for_each(|(event, hlc)| push(&mut value, Hlc(*hlc), event));
            let key = key::run(Keyspace(7), ChunkId(3), Seq(first));
            let found: Vec<_> = Run::of(&key, &value).expect("a run").map(|event| event.expect("parses")).collect();
            prop_assert_eq!(found.len(), events.len());
            for (position, (found, (event, hlc))) in found.iter().zip(&events).enumerate() {
                prop_assert_eq!((found.seq, found.ingest, found.time_ms), (Seq(first + position as u64), Hlc(*hlc), event.event_time_ms));
                let Event { player_id, event_type, properties, .. } = event;
                prop_assert_eq!((found.player, found.event_type, found.properties), (&**player_id, &**event_type, &**properties));
            }
            prop_assert_eq!(found.iter().map(EventRow::bytes).sum::<usize>() + 1, value.len());
            let (run, mut offset) = (Run::of(&key, &value).expect("a run"), 0);
            for event in &found {
                prop_assert_eq!(run.event_at(event.seq, offset).expect("parses"), *event);
                offset += event.bytes() as u32;
            }
            prop_assert!(run.event_at(Seq(first), offset).is_err() && run.event_at(Seq(first), offset + 1).is_err());
            for end in 0..value.len() {
                let truncated = Run::of(&key, &value[..end]).and_then(|run| run.collect::<Result<Vec<_>>>());
                prop_assert!(truncated.is_err() || truncated.is_ok_and(|truncated| truncated.len() < events.len()), "truncated at {}", end);
            }
        }
    }
}
