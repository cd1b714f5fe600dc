//! Sinks: what a destination implements, and the form in which it receives events.
//!
//! [`run`] divides a game's events, or its state changes in the form of events, into numbered batches. It checkpoints a
//! batch's number, creation time and range of positions before the first attempt to deliver it, so every attempt on
//! every node covers the same range.

mod changes;
mod driver;
mod filter;
mod positions;
mod reader;
mod topic;

use std::{fmt::Write, time::Duration};

use async_trait::async_trait;
use chrono::{DateTime, SecondsFormat};
use galoo_proto::Token;

pub(crate) use self::{
    driver::{lag, run},
    reader::{read_again, start_positions},
    topic::TopicSink,
};
pub(crate) use crate::journal::Rejected;

/// The largest [`Thresholds::bytes`] that takes effect.
pub(crate) const BATCH_BYTES_MAX: usize = 64 << 20;
/// An upper bound on the bytes of an event's JSON form other than its player, type and properties.
const ENVELOPE_BYTES: usize = 320;
/// Precedes the sequence number in the id of a state change.
const CHANGE_MARKER: &str = "c";

/// When a batch is complete. The first threshold that is reached ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Thresholds {
    /// The maximum number of events, at least 1.
    pub(crate) events: usize,
    /// The sum of [`SinkEvent::size`] at which the batch ends. The last event may exceed it.
    pub(crate) bytes: usize,
    /// How long after it was stored the batch's oldest event may wait for others. Zero delivers at once.
    pub(crate) wait: Duration,
}

/// An event as a sink delivers it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SinkEvent {
    pub(crate) player_id: String,
    /// In Unix milliseconds.
    pub(crate) event_time_ms: i64,
    pub(crate) event_type: String,
    /// The text of a JSON object, on one line and never empty.
    pub(crate) properties: String,
    /// When the event was stored, in Unix milliseconds.
    pub(crate) ingest_time_ms: i64,
    /// The [`event_id_prefix`] of the game.
    pub(crate) game_id: u64,
    /// Increases with each event of a player.
    pub(crate) seq: u64,
    /// Whether it stands for a state change. Those have sequence numbers of their own.
    pub(crate) is_change: bool,
}

impl SinkEvent {
    /// Returns an id that no other event of the cluster has. It is the same in every sink and after every split.
    ///
    /// Players with the same token always share a shard, so a token and a sequence number identify an event.
    pub(crate) fn id(&self) -> String {
        let marker = if self.is_change { CHANGE_MARKER } else { "" };
        format!("{}-{:016x}-{marker}{}", self.game_id, Token::of(&self.player_id).0, self.seq)
    }

    /// Returns an upper bound on the length of the JSON form plus the player id, which is a Kafka record's key.
    pub(crate) fn size(&self) -> usize {
        let escaped = |text: &str| text.len() + 5 * text.bytes().filter(|b| matches!(b, ..b' ' | b'"' | b'\\')).count();
        let names = self.player_id.len() + escaped(&self.player_id) + escaped(&self.event_type);
        ENVELOPE_BYTES + names + self.properties.len()
    }

    /// Returns the JSON form that all destinations use, on one line. Times are RFC 3339 in UTC, with milliseconds.
    ///
    /// `{"id":…,"game":…,"player_id":…,"event_time":…,"event_type":…,"properties":{…},"ingest_time":…}`
    pub(crate) fn json(&self, game: &str) -> String {
        let quoted = |text: &str| serde_json::Value::from(text);
        let mut json = String::with_capacity(self.size());
        let _ = write!(
            json,
            concat!(
                r#"{{"id":"{}","game":{},"player_id":{},"event_time":"{}","#,
                r#""event_type":{},"properties":{},"ingest_time":"{}"}}"#
            ),
            self.id(),
            quoted(game),
            quoted(&self.player_id),
            rfc3339(self.event_time_ms),
            quoted(&self.event_type),
            self.properties,
            rfc3339(self.ingest_time_ms),
        );
        json
    }
}

/// Returns the first part of a game's event ids: its id, which no later game reuses, or a random number after a
/// restore.
pub(crate) fn event_id_prefix(node: &galoo_node::Node, game: &str) -> u64 {
    node.meta().game(game).map_or(0, |game| game.history_id())
}

/// Formats Unix milliseconds like `2026-12-26T04:35:08.250Z`.
pub(crate) fn rfc3339(unix_ms: i64) -> String {
    DateTime::from_timestamp_millis(unix_ms).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// The events of one range of positions that pass the sink's filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    /// The game's name.
    pub(crate) game: String,
    /// Starts at 1 and increases by 1 with each batch of the sink.
    pub(crate) number: u64,
    /// When the batch was formed, in Unix milliseconds. The same in every attempt.
    pub(crate) created_ms: u64,
    /// The number of partitions that the destination topic had then. 0 for other destinations, and if release 0.2.0
    /// formed the batch.
    pub(crate) partitions: u32,
    /// No run has sent the batch before, so the destination cannot have it.
    pub(crate) is_new: bool,
    /// Never empty. Each player's events are in the order in which they were stored.
    ///
    /// A later attempt has the same events, except those that expired or were erased in between. After a split, the
    /// events of different players may be in another order.
    pub(crate) events: Vec<SinkEvent>,
}

/// A failed attempt. The driver shows the message in the status, and tries the batch again after a delay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Retry {
    pub(crate) message: String,
    /// The delay, of at most an hour. `None` selects [`crate::backoff::delay`].
    pub(crate) after: Option<Duration>,
    /// The destination already had a new batch's number. The sink stops instead of trying again.
    pub(crate) is_behind: bool,
}

impl Retry {
    /// Returns a failure with the default backoff.
    pub(crate) fn new(message: impl ToString) -> Self {
        Self { message: message.to_string(), after: None, is_behind: false }
    }
}

/// Where a sink delivers its batches.
#[async_trait]
pub(crate) trait Destination: Send {
    /// Returns when a batch is complete.
    fn thresholds(&self) -> Thresholds;

    /// Makes one attempt to deliver a batch, and must not wait between retries of its own. `attempt` starts at 1, and
    /// continues after a failover. Heavy encoding belongs in `spawn_blocking`.
    ///
    /// `Ok` completes the batch. It holds one dead letter for each event that will never be delivered, at most
    /// [`crate::journal::DEAD_LETTERS_MAX`]. The call may be cancelled at any time, a completed batch may be delivered
    /// again, and two nodes may deliver the same batch at once.
    async fn deliver(&mut self, batch: Batch, attempt: u32) -> Result<Vec<Rejected>, Retry>;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_json_form_is_stable() {
        let (player_id, event_type, properties) = ("a\"b".into(), "buy".into(), r#"{"n":1.50}"#.into());
        let event = SinkEvent {
            player_id,
            event_time_ms: 1_500,
            event_type,
            properties,
            ingest_time_ms: 0,
            game_id: 3,
            seq: 7,
            is_change: false,
        };
        let expected = format!(
            r#"{{"id":"3-{:016x}-7","game":"g","player_id":"a\"b","event_time":"1970-01-01T00:00:01.500Z",{}"#,
            Token::of("a\"b").0,
            r#""event_type":"buy","properties":{"n":1.50},"ingest_time":"1970-01-01T00:00:00.000Z"}"#
        );
        assert_eq!(event.json("g"), expected);
    }

    proptest! {
        #[test]
        fn the_size_bounds_a_record(player_id in "(?s).{1,40}", event_type in "[\\x00-\\x30]{1,40}") {
            let game_id = u64::MAX;
            let seq = u64::MAX;
            let properties = "{}".to_owned();
            let event = SinkEvent { player_id, event_type, properties, game_id, seq, ..SinkEvent::default() };
            let json = event.json(&"g".repeat(galoo_proto::limits::GAME_NAME_BYTES_MAX));
            prop_assert!(json.len() + event.player_id.len() <= event.size());
            prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok());
        }
    }
}
