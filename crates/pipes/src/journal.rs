//! The dead letters and the history of a pipe, which are the events of its row in the system game.
//!
//! | event type | properties |
//! |---|---|
//! | `dead_letter` | `reason`, `payload`, `payload_bytes`, and for a record `partition` and `offset` |
//! | `history` | defined by the alert or the schedule |
//! | `replayed` | `seqs`; see [`crate::replay`] |
//!
//! The event type is the format's version: an incompatible format gets a new type.

use std::{collections::VecDeque, sync::Arc};

use galoo_node::{Node, NodeError};
use galoo_proto::{
    Seq,
    pipes::{Pipe, PipeKind},
    topic::SYSTEM_GAME,
    value::Event,
};
use galoo_storage::{
    engine::Direction,
    scan::{Column, EventFilter},
};
use serde_json::{Value, json};

use crate::{checkpoint, error::blocking};

pub(crate) const DEAD_LETTER: &str = "dead_letter";
pub(crate) const REPLAYED: &str = "replayed";
pub(crate) const HISTORY: &str = "history";
/// Maximum number of dead letters in one commit.
pub(crate) const DEAD_LETTERS_MAX: usize = 9_000;
/// Maximum stored length of a dead letter's payload.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Maximum stored length of a dead letter's reason.
const REASON_BYTES_MAX: usize = 512;
/// Maximum size of the dead letters of one commit, which leaves 1 MiB of a request for the rest.
pub(crate) const COMMIT_BYTES_MAX: usize = 3 << 20;
/// Maximum number of entries in a page.
const PAGE_ENTRIES_MAX: usize = 256;

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes.
pub(crate) fn prefix(text: &str, bytes_max: usize) -> &str {
    let end = (0..=bytes_max.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// A record or an event that a pipe has given up on, before it is stored as a [`DeadLetter`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rejected {
    reason: String,
    payload: String,
    payload_bytes: u64,
    /// The partition and the offset of a source's record.
    record: Option<(u32, u64)>,
}

impl Rejected {
    /// Keeps the start of `reason` and of `payload`, which is a record's value or an event's JSON form.
    pub(crate) fn new(reason: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Self {
        let payload = payload.as_ref();
        // Three further bytes complete a character that the limit cuts, so that it is dropped and not replaced.
        let text = String::from_utf8_lossy(&payload[..payload.len().min(PAYLOAD_BYTES_MAX + 3)]);
        Self {
            reason: prefix(reason.as_ref(), REASON_BYTES_MAX).to_owned(),
            payload: prefix(&text, PAYLOAD_BYTES_MAX).to_owned(),
            payload_bytes: payload.len() as u64,
            record: None,
        }
    }

    /// Names the record that was rejected.
    pub(crate) fn at(self, partition: u32, offset: u64) -> Self {
        Self { record: Some((partition, offset)), ..self }
    }

    /// Returns the properties of the stored event, with the reason and the payload truncated to `bytes_max` each.
    pub(crate) fn properties(&self, bytes_max: usize) -> String {
        let reason = prefix(&self.reason, bytes_max);
        let payload = prefix(&self.payload, bytes_max);
        let mut properties = json!({ "payload": payload, "payload_bytes": self.payload_bytes, "reason": reason });
        if let Some((partition, offset)) = self.record {
            properties["offset"] = offset.into();
            properties["partition"] = partition.into();
        }
        properties.to_string()
    }
}

/// Returns the events of one commit. Dead letters are truncated further if they exceed [`COMMIT_BYTES_MAX`] together.
pub(crate) fn events(row: &str, time_ms: i64, dead_letters: &[Rejected], history: Vec<String>) -> Vec<Event> {
    let event = |event_type: &str, properties| {
        let player_id = row.to_owned();
        let event_type = event_type.to_owned();
        Event { player_id, event_time_ms: time_ms, event_type, properties, ..Event::default() }
    };
    let mut bytes_max = PAYLOAD_BYTES_MAX;
    let mut events = loop {
        let mut total = 0;
        let fitting = dead_letters.iter().map(|letter| {
            let event = event(DEAD_LETTER, letter.properties(bytes_max));
            total += galoo_proto::validate::event_bytes(&event);
            (total <= COMMIT_BYTES_MAX || bytes_max == 0).then_some(event)
        });
        match fitting.collect::<Option<Vec<_>>>() {
            Some(events) => break events,
            None => bytes_max /= 2,
        }
    };
    events.extend(history.into_iter().map(|properties| event(HISTORY, properties)));
    events
}

/// A record that a source could not load, or an event or a notification that could not be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The pipe's name.
    pub pipe: String,
    /// The pipe's kind.
    pub kind: PipeKind,
    /// When the pipe gave up, in Unix milliseconds.
    pub time_ms: i64,
    /// The topic that the pipe reads or writes.
    pub topic: Option<String>,
    /// The partition of a source's record.
    pub partition: Option<u32>,
    /// The offset of a source's record, or the first offset of a gap.
    pub offset: Option<u64>,
    /// Why the pipe gave up.
    pub reason: String,
    /// Up to 16 KiB of the record's value or the event's JSON form. Invalid UTF-8 is replaced with U+FFFD.
    pub payload: String,
    /// The size of the payload before it was truncated.
    pub payload_bytes: u64,
}

impl DeadLetter {
    pub(crate) fn parse(pipe: &Pipe, event: &Event, _: Seq) -> Option<Self> {
        let properties: Value = serde_json::from_str(&event.properties).ok()?;
        Some(Self {
            pipe: pipe.name.clone(),
            kind: pipe.kind(),
            time_ms: event.event_time_ms,
            topic: pipe.topic().map(str::to_owned),
            partition: properties["partition"].as_u64().and_then(|partition| partition.try_into().ok()),
            offset: properties["offset"].as_u64(),
            reason: properties["reason"].as_str()?.to_owned(),
            payload: properties["payload"].as_str()?.to_owned(),
            payload_bytes: properties["payload_bytes"].as_u64()?,
        })
    }
}

/// Reads the dead letters or the history of a game's pipes in pages: by pipe name, and oldest first within a pipe.
pub struct Pages<T> {
    node: Arc<Node>,
    event_type: &'static str,
    parse: fn(&Pipe, &Event, Seq) -> Option<T>,
    /// The pipes that are not yet read completely.
    pipes: VecDeque<Pipe>,
    /// The last entry returned of the first of them.
    after: Option<(i64, Seq)>,
}

impl<T: Send + 'static> Pages<T> {
    pub(crate) fn new(
        node: &Arc<Node>,
        pipes: Vec<Pipe>,
        event_type: &'static str,
        parse: fn(&Pipe, &Event, Seq) -> Option<T>,
    ) -> Self {
        Self { node: node.clone(), event_type, parse, pipes: pipes.into(), after: None }
    }

    /// Continues after the entry with this time and sequence number.
    pub(crate) fn skip_through(&mut self, entry: Option<(i64, Seq)>) {
        self.after = entry;
    }

    /// Returns the next 1 to 256 entries, or `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<Vec<T>>, NodeError> {
        Ok(self.next_sized().await?.map(|(entries, _)| entries))
    }

    /// Returns the next page with its stored size.
    pub(crate) async fn next_sized(&mut self) -> Result<Option<(Vec<T>, usize)>, NodeError> {
        while let Some(pipe) = self.pipes.front().cloned() {
            let row = checkpoint::row(pipe.id);
            let views = self.node.reads().game_views(SYSTEM_GAME).await?;
            let view = views.into_iter().find(|view| view.range().contains(galoo_proto::Token::of(&row)));
            let view = view.ok_or_else(|| NodeError::Internal(format!("no shard holds the row {row:?}")))?;
            let filter =
                EventFilter { event_types: Some(vec![self.event_type.to_owned()]), ..EventFilter::player(&row) };
            let after = self.after;
            let parse = self.parse;
            let read = move || {
                let page =
                    view.player_page(&filter, &Column::event(None), Direction::Forward, after, PAGE_ENTRIES_MAX)?;
                let mut entries = Vec::new();
                let mut bytes = 0;
                let mut last = after;
                for (seq, event) in page.events.into_iter().filter_map(|stored| Some((stored.seq, stored.event?))) {
                    let unreadable =
                        || NodeError::Internal(format!("an entry of {:?} has an unsupported format", pipe.name));
                    entries.push(parse(&pipe, &event, Seq(seq)).ok_or_else(unreadable)?);
                    bytes += event.properties.len() + size_of::<T>();
                    last = Some((event.event_time_ms, Seq(seq)));
                }
                Ok::<_, NodeError>((entries, bytes, last, page.more))
            };
            let (entries, bytes, last, more) = blocking(read).await?;
            self.after = last.filter(|_| more);
            if !more {
                self.pipes.pop_front();
            }
            if !entries.is_empty() {
                return Ok(Some((entries, bytes)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_letter_is_stored_and_read_back() {
        let rejected = Rejected::new("bad", b"a\xffb").at(2, 9);
        let stored = events("pipe/1", 5, &[rejected], vec!["{}".to_owned()]);
        assert_eq!(
            stored.iter().map(|event| event.event_type.as_str()).collect::<Vec<_>>(),
            ["dead_letter", "history"]
        );
        let golden = json!({"offset": 9, "partition": 2, "payload": "a\u{fffd}b", "payload_bytes": 3, "reason": "bad"});
        assert_eq!(serde_json::from_str::<Value>(&stored[0].properties).unwrap(), golden);
        let letter = DeadLetter::parse(&Pipe::default(), &stored[0], Seq(1)).unwrap();
        assert_eq!((letter.partition, letter.offset, letter.time_ms, letter.payload_bytes), (Some(2), Some(9), 5, 3));
    }

    #[test]
    fn a_payload_is_truncated_between_characters() {
        let rejected = Rejected::new("r", format!("a{}", "😀".repeat(PAYLOAD_BYTES_MAX)));
        assert_eq!(rejected.payload, format!("a{}", "😀".repeat(PAYLOAD_BYTES_MAX / 4 - 1)));
    }

    #[test]
    fn the_maximum_number_of_dead_letters_fits_one_commit() {
        let worst = Rejected::new("\u{1}".repeat(1_000), [1; 1_000]).at(u32::MAX, u64::MAX);
        let stored = events(&checkpoint::row(u64::MAX), 0, &vec![worst; DEAD_LETTERS_MAX], Vec::new());
        assert_eq!(stored.len(), DEAD_LETTERS_MAX);
        assert!(stored.iter().map(galoo_proto::validate::event_bytes).sum::<usize>() <= COMMIT_BYTES_MAX);
    }
}
