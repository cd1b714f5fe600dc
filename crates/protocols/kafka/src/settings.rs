//! Translates between Kafka's topic configuration and a topic's settings.
//!
//! A key is applied, accepted because it cannot change what a client observes, or rejected. None is silently ignored.

use galoo_node::Node;
use galoo_proto::{
    limits::TTL_MS_MAX,
    pipes::{CleanupPolicy, Topic, TopicSettings},
    topic::APPEND_BYTES_MAX,
};
use kafka_protocol::ResponseError;

use crate::Failure;

/// The lowest `max.message.bytes`, which a batch's header nearly fills.
const BATCH_BYTES_MIN: u32 = 64;

/// Kafka's notation for a time without a limit.
const UNLIMITED_MS: &str = "9223372036854775807";

/// Keys for which only one value describes Galoo's behaviour, with their types.
const FIXED: [(&str, &str, Type); 4] = [
    ("compression.type", "producer", Type::Text),
    ("message.timestamp.after.max.ms", UNLIMITED_MS, Type::Long),
    ("message.timestamp.before.max.ms", UNLIMITED_MS, Type::Long),
    ("message.timestamp.type", "CreateTime", Type::Text),
];

/// The values of `compression.type` with which Kafka recompresses batches. Consumers get the same records without that.
const CODECS: [&str; 5] = ["gzip", "lz4", "snappy", "uncompressed", "zstd"];

/// The keys that only affect a compacted topic.
const COMPACTION_TIMES: [&str; 3] = ["delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms"];

/// Keys that tune Kafka's replication or log files. Any value is accepted, and is not stored. MirrorMaker copies those
/// that a topic has, and cannot create the topic if one is rejected.
const WITHOUT_EFFECT: &[&str] = &[
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "follower.replication.throttled.replicas",
    "index.interval.bytes",
    "leader.replication.throttled.replicas",
    "local.retention.bytes",
    "local.retention.ms",
    "message.downconversion.enable",
    "message.format.version",
    "min.cleanable.dirty.ratio",
    "min.insync.replicas",
    "preallocate",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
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
    let lag_ms_max = Some(topic.compaction_lag_ms_max).filter(|ms| *ms != 0);
    let mut entries = vec![
        ("cleanup.policy", topic.cleanup_policy().text().to_owned(), Type::List),
        ("delete.retention.ms", topic.effective_tombstone_retention_ms().to_string(), Type::Long),
        ("max.compaction.lag.ms", lag_ms_max.map_or_else(|| UNLIMITED_MS.to_owned(), |ms| ms.to_string()), Type::Long),
        ("min.compaction.lag.ms", topic.compaction_lag_ms_min.to_string(), Type::Long),
        ("max.message.bytes", topic.batch_bytes_max.to_string(), Type::Int),
        ("retention.bytes", limit_text(topic.retention_bytes), Type::Long),
        ("retention.ms", limit_text(topic.retention_ms), Type::Long),
    ];
    entries.extend(FIXED.map(|(key, value, kind)| (key, value.to_owned(), kind)));
    entries
}

/// Applies keys and values to `settings`. `is_compacted` describes the topic before the change.
pub(crate) fn set_all<'a>(
    mut settings: TopicSettings,
    is_compacted: bool,
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<TopicSettings, Failure> {
    let mut invalid_time = None;
    for (key, value) in configs {
        match set(&mut settings, key, value) {
            Err(failure) if value.is_some() && COMPACTION_TIMES.contains(&key) => invalid_time = Some(failure),
            result => result?,
        }
    }
    // These keys have no effect on a topic that is not compacted, so any value is accepted there.
    let compacts = settings.cleanup_policy.map_or(is_compacted, |policy| policy != i32::from(CleanupPolicy::Delete));
    invalid_time.filter(|_| compacts).map_or(Ok(settings), Err)
}

/// Returns the settings if they are within Galoo's limits.
pub(crate) fn checked(settings: TopicSettings) -> Result<TopicSettings, Failure> {
    let checked = galoo_proto::topic::check_settings(&settings);
    checked.map(|()| settings).map_err(|error| Failure::new(ResponseError::InvalidConfig, error.to_string()))
}

/// Applies a key to `settings`. A null value is invalid, as in Kafka.
fn set(settings: &mut TopicSettings, key: &str, value: Option<&str>) -> Result<(), Failure> {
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
    let time_ms = |min: i64| {
        let ms = value.parse::<i64>().ok().filter(|ms| *ms >= min);
        ms.map(i64::cast_unsigned).ok_or_else(|| invalid(&format!("a number that is at least {min}")))
    };
    match key {
        "cleanup.policy" => {
            let policy = CleanupPolicy::parse(value).ok_or_else(|| invalid("delete, compact, or both with a comma"))?;
            settings.cleanup_policy = Some(policy.into());
        }
        "delete.retention.ms" => settings.tombstone_retention_ms = Some(time_ms(0)?.min(TTL_MS_MAX)),
        "min.compaction.lag.ms" => settings.compaction_lag_ms_min = Some(time_ms(0)?.min(TTL_MS_MAX)),
        "max.compaction.lag.ms" => {
            settings.compaction_lag_ms_max = Some(time_ms(1).map(|ms| if ms > TTL_MS_MAX { 0 } else { ms })?);
        }
        "compression.type" if CODECS.contains(&value) => {}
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
        "cleanup.policy" => settings.cleanup_policy = Some(defaults.cleanup_policy),
        "delete.retention.ms" => settings.tombstone_retention_ms = Some(defaults.effective_tombstone_retention_ms()),
        "min.compaction.lag.ms" => settings.compaction_lag_ms_min = Some(defaults.compaction_lag_ms_min),
        "max.compaction.lag.ms" => settings.compaction_lag_ms_max = Some(defaults.compaction_lag_ms_max),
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
            ("cleanup.policy", "compact", Some("compact")),
            ("cleanup.policy", "delete, compact", Some("compact,delete")),
            ("cleanup.policy", "compact,", None),
            ("cleanup.policy", "", None),
            ("delete.retention.ms", "0", Some("0")),
            ("delete.retention.ms", "-1", None),
            ("min.compaction.lag.ms", "5", Some("5")),
            ("max.compaction.lag.ms", UNLIMITED_MS, Some(UNLIMITED_MS)),
            ("max.compaction.lag.ms", "0", None),
            ("compression.type", "lz4", Some("producer")),
            ("compression.type", "brotli", None),
            ("message.timestamp.after.max.ms", "3600000", None),
            ("message.timestamp.type", "LogAppendTime", None),
            ("min.insync.replicas", "2", Some("")),
            ("retention.hours", "1", None),
        ] {
            assert_eq!(round_trip(key, value).as_deref(), reported, "{key}={value}");
        }
        assert!(set(&mut TopicSettings::default(), "retention.ms", None).is_err());
    }

    #[test]
    fn an_invalid_time_of_compaction_is_rejected_only_for_a_compacted_topic() {
        let is_accepted = |is_compacted, policy: Option<&'static str>| {
            let policy = policy.map(|policy| ("cleanup.policy", Some(policy)));
            let configs = [("delete.retention.ms", Some("-1"))].into_iter().chain(policy);
            set_all(TopicSettings::default(), is_compacted, configs).is_ok()
        };
        assert!(is_accepted(false, None) && is_accepted(true, Some("delete")));
        assert!(!is_accepted(true, None) && !is_accepted(false, Some("compact")));
    }
}
