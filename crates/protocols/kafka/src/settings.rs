//! Translates between Kafka's topic configuration and a topic's settings.
//!
//! A key is applied, accepted because it cannot change what a client observes, or rejected. None is silently ignored.

use galoo_node::Node;
use galoo_proto::{
    limits::TTL_MS_MAX,
    pipes::{Topic, TopicSettings},
    topic::APPEND_BYTES_MAX,
};
use kafka_protocol::ResponseError;

use crate::Failure;

/// The lowest `max.message.bytes`, which a batch's header nearly fills.
const BATCH_BYTES_MIN: u32 = 64;

/// Keys for which only one value describes Galoo's behaviour, with their types.
const FIXED: [(&str, &str, Type); 3] = [
    ("cleanup.policy", "delete", Type::List),
    ("compression.type", "producer", Type::Text),
    ("message.timestamp.type", "CreateTime", Type::Text),
];

/// Keys that tune Kafka's replication, log files or compaction. Any value is accepted, and is not stored.
const WITHOUT_EFFECT: [&str; 15] = [
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
    "unclean.leader.election.enable",
];

/// The type of a value, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    List = 7,
}

/// A key with its value.
pub(crate) type Entry = (&'static str, String, Type);

/// Returns a topic with the settings that this node gives to new ones.
pub(crate) fn defaults(node: &Node) -> Topic {
    Topic::named("").with(&node.config().topic_defaults)
}

/// Formats a limit, for which Galoo uses 0 and Kafka uses -1 to mean none.
pub(crate) fn limit_text(limit: u64) -> String {
    if limit == 0 { "-1".to_owned() } else { limit.to_string() }
}

/// Returns a topic's configuration. The keys and their order are the same for every topic.
pub(crate) fn entries(topic: &Topic) -> Vec<Entry> {
    let mut entries = vec![
        ("max.message.bytes", topic.batch_bytes_max.to_string(), Type::Int),
        ("retention.bytes", limit_text(topic.retention_bytes), Type::Long),
        ("retention.ms", limit_text(topic.retention_ms), Type::Long),
    ];
    entries.extend(FIXED.map(|(key, value, kind)| (key, value.to_owned(), kind)));
    entries
}

/// Applies a key to `settings`. A null value is invalid, as in Kafka.
pub(crate) fn set(settings: &mut TopicSettings, key: &str, value: Option<&str>) -> Result<(), Failure> {
    let invalid = |expected: &str| {
        let message = format!("{key} must be {expected}, not {:?}", value.unwrap_or("null"));
        Failure::new(ResponseError::InvalidConfig, message)
    };
    let value = value.map(str::trim).ok_or_else(|| invalid("a value"))?;
    // Kafka's 0 retains as little as possible, which is 1 here.
    let limit = || match value.parse::<i64>() {
        Ok(-1) => Ok(0),
        Ok(limit @ 0..) => Ok(limit.cast_unsigned().max(1)),
        _ => Err(invalid("-1 or a number that is not negative")),
    };
    match key {
        // Applications write the highest number to mean forever.
        "retention.ms" => settings.retention_ms = Some(limit().map(|ms| if ms > TTL_MS_MAX { 0 } else { ms })?),
        "retention.bytes" => settings.retention_bytes = Some(limit()?),
        "max.message.bytes" => {
            let bytes =
                value.parse().ok().filter(|bytes| *bytes >= BATCH_BYTES_MIN && *bytes as usize <= APPEND_BYTES_MAX);
            settings.batch_bytes_max =
                Some(bytes.ok_or_else(|| invalid(&format!("{BATCH_BYTES_MIN} to {APPEND_BYTES_MAX}")))?);
        }
        _ if WITHOUT_EFFECT.contains(&key) => {}
        _ => match FIXED.iter().find(|(fixed, ..)| *fixed == key) {
            Some((_, only, _)) if value == *only => {}
            Some((_, only, _)) => return Err(invalid(&format!("{only:?} in Galoo"))),
            None => {
                return Err(Failure::new(ResponseError::InvalidConfig, format!("Galoo has no topic setting {key:?}")));
            }
        },
    }
    Ok(())
}

/// Returns a key to its default. Any key that is not stored already has it.
pub(crate) fn reset(settings: &mut TopicSettings, key: &str, defaults: &Topic) {
    match key {
        "retention.ms" => settings.retention_ms = Some(defaults.retention_ms),
        "retention.bytes" => settings.retention_bytes = Some(defaults.retention_bytes),
        "max.message.bytes" => settings.batch_bytes_max = Some(defaults.batch_bytes_max),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::topic::check_settings;

    use super::*;

    /// Sets a key, and returns the value that the topic then reports for it.
    fn round_trip(key: &str, value: &str) -> Option<String> {
        let mut settings = TopicSettings::default();
        set(&mut settings, key, Some(value)).ok()?;
        check_settings(&settings).unwrap();
        let reported = entries(&Topic::named("t").with(&settings)).into_iter().find(|entry| entry.0 == key);
        Some(reported.map(|entry| entry.1).unwrap_or_default())
    }

    #[test]
    fn a_key_is_applied_harmless_or_rejected() {
        for (key, value, reported) in [
            ("retention.ms", " 5000", Some("5000")),
            ("retention.ms", "-1", Some("-1")),
            ("retention.ms", "0", Some("1")),
            ("retention.ms", "9223372036854775807", Some("-1")),
            ("retention.ms", "-2", None),
            ("retention.bytes", "0", Some("1")),
            ("retention.bytes", "9223372036854775807", Some("9223372036854775807")),
            ("retention.bytes", "1e6", None),
            ("max.message.bytes", "64", Some("64")),
            ("max.message.bytes", "63", None),
            ("max.message.bytes", "4194304", Some("4194304")),
            ("max.message.bytes", "4194305", None),
            ("cleanup.policy", "delete", Some("delete")),
            ("cleanup.policy", "compact,delete", None),
            ("message.timestamp.type", "LogAppendTime", None),
            ("min.insync.replicas", "2", Some("")),
            ("retention.hours", "1", None),
        ] {
            assert_eq!(round_trip(key, value).as_deref(), reported, "{key}={value}");
        }
        assert!(set(&mut TopicSettings::default(), "retention.ms", None).is_err());
    }
}
