//! The rules of topics and pipes that clients and nodes share: names, limits, defaults and the placement of partitions.

use crate::{
    Token,
    command::{PartitionId, TrimPartition, trim_partition::Action},
    limits::TTL_MS_MAX,
    pipes::{CleanupPolicy, Pipe, PipeKind, Topic, TopicSettings, pipe::Definition, sink::Destination},
    record::StoredBatch,
    validate::Invalid,
};

/// The game whose shards store topics, consumer groups and the progress of pipes. Users cannot create this name.
pub const SYSTEM_GAME: &str = "_system";
/// Families with this prefix hold Galoo's own cells. Their qualifiers do not become SQL columns.
pub const INTERNAL_FAMILY_PREFIX: &str = "_galoo.";
/// The start of the system game's rows that hold a player's quarantined events.
pub const QUARANTINE_ROW_PREFIX: &str = "quarantine/";

/// Maximum number of topics in a cluster.
pub const TOPICS_MAX: usize = 1_000;
/// Maximum length of a topic's name, as in Kafka.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Maximum number of partitions of a topic.
pub const PARTITIONS_MAX: u32 = 1_024;
/// Maximum number of partitions in a cluster.
pub const CLUSTER_PARTITIONS_MAX: u64 = 10_000;
/// Default retention of a topic: 7 days, as in Kafka.
pub const RETENTION_MS_DEFAULT: u64 = 7 * 86_400_000;
/// Default time for which compaction keeps a tombstone: 24 hours, as in Kafka.
pub const TOMBSTONE_RETENTION_MS_DEFAULT: u64 = 86_400_000;
/// Default limit on the size of a record batch, as in Kafka.
pub const BATCH_BYTES_DEFAULT: u32 = (1 << 20) + 12;
/// Maximum size of the record batches that one command appends to a partition.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// Maximum number of record batches that one command appends to a partition.
pub const APPEND_BATCHES_MAX: usize = 1_024;
/// Maximum number of idempotent producers that a partition tracks. Further ones wait until older ones are forgotten.
pub const PARTITION_PRODUCERS_MAX: u64 = 20_000;
/// Maximum number of sources, sinks and alerts of a game.
pub const GAME_PIPES_MAX: usize = 100;
/// Maximum number of sources, sinks and alerts in a cluster.
pub const PIPES_MAX: usize = 1_000;
/// Maximum length of a pipe's name.
pub const PIPE_NAME_BYTES_MAX: usize = 63;
/// Maximum encoded size of a pipe's definition.
pub const PIPE_BYTES_MAX: usize = 64 << 10;

/// Returns how long after its retention a record may still be readable. Deleting in steps keeps deletions cheap.
pub fn retention_slack_ms(retention_ms: u64) -> u64 {
    (retention_ms / 10).min(300_000)
}

fn check_name(field: &'static str, name: &str, max: usize, extra: &[u8], pattern: &'static str) -> Result<(), Invalid> {
    if name.len() > max {
        return Err(Invalid::TooLong { field, bytes: name.len(), bytes_max: max });
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || extra.contains(&byte);
    if matches!(name, "" | "." | "..") || !name.bytes().all(is_allowed) {
        return Err(Invalid::Pattern { field, value: name.to_owned(), pattern });
    }
    Ok(())
}

/// Checks a topic's name under Kafka's rules.
pub fn check_topic_name(name: &str) -> Result<(), Invalid> {
    check_name("topic", name, TOPIC_NAME_BYTES_MAX, b"._-", "[A-Za-z0-9._-]+, other than . and ..")
}

/// Checks the name of a topic that is to be created. Tools expect Kafka's own records in its internal topics, so those
/// names are reserved. Release 0.2.0 created them on request, and such a topic remains usable.
pub fn check_new_topic_name(name: &str) -> Result<(), Invalid> {
    if matches!(name, "__consumer_offsets" | "__transaction_state") {
        let pattern = "a name that Kafka does not use for an internal topic";
        return Err(Invalid::Pattern { field: "topic", value: name.to_owned(), pattern });
    }
    check_topic_name(name)
}

/// Checks the name of a source, sink or alert.
pub fn check_pipe_name(name: &str) -> Result<(), Invalid> {
    check_name("name", name, PIPE_NAME_BYTES_MAX, b"_-", "[A-Za-z0-9_-]+")
}

/// Checks the settings that are present.
pub fn check_settings(settings: &TopicSettings) -> Result<(), Invalid> {
    let check = |field, value: Option<u64>, min, max, pattern| match value {
        Some(value) if !(min..=max).contains(&value) => {
            Err(Invalid::Pattern { field, value: value.to_string(), pattern })
        }
        _ => Ok(()),
    };
    check("partitions", settings.partitions.map(u64::from), 1, PARTITIONS_MAX.into(), "1 to 1024")?;
    check("retention_ms", settings.retention_ms, 0, TTL_MS_MAX, "at most 100 years")?;
    check("retention_bytes", settings.retention_bytes, 0, i64::MAX.cast_unsigned(), "below 2^63")?;
    check("tombstone_retention_ms", settings.tombstone_retention_ms, 0, TTL_MS_MAX, "at most 100 years")?;
    check("compaction_lag_ms_min", settings.compaction_lag_ms_min, 0, TTL_MS_MAX, "at most 100 years")?;
    check("compaction_lag_ms_max", settings.compaction_lag_ms_max, 0, TTL_MS_MAX, "at most 100 years")?;
    if let Some(policy) = settings.cleanup_policy.filter(|policy| CleanupPolicy::try_from(*policy).is_err()) {
        return Err(Invalid::Pattern { field: "cleanup_policy", value: policy.to_string(), pattern: "0, 1 or 2" });
    }
    let batch_bytes = settings.batch_bytes_max.map(u64::from);
    check("batch_bytes_max", batch_bytes, 64, APPEND_BYTES_MAX as u64, "64 to 4194304")
}

impl CleanupPolicy {
    /// Parses Kafka's notation: `delete`, `compact`, or both with a comma.
    pub fn parse(text: &str) -> Option<Self> {
        let has = |policy: &str| text.split(',').any(|part| part.trim() == policy);
        if !text.split(',').all(|part| matches!(part.trim(), "compact" | "delete")) {
            return None;
        }
        Some(match (has("compact"), has("delete")) {
            (true, true) => Self::CompactDelete,
            (true, false) => Self::Compact,
            (false, _) => Self::Delete,
        })
    }

    /// Returns the policy in Kafka's notation.
    pub fn text(self) -> &'static str {
        match self {
            Self::Delete => "delete",
            Self::Compact => "compact",
            Self::CompactDelete => "compact,delete",
        }
    }
}

impl TopicSettings {}

impl Topic {
    /// Returns a new topic with one partition and the default settings.
    pub fn named(name: &str) -> Self {
        let (retention_ms, batch_bytes_max) = (RETENTION_MS_DEFAULT, BATCH_BYTES_DEFAULT);
        Self { name: name.to_owned(), partitions: 1, retention_ms, batch_bytes_max, ..Self::default() }
    }

    /// Returns the topic with the settings that are present.
    pub fn with(self, settings: &TopicSettings) -> Self {
        Self {
            partitions: settings.partitions.unwrap_or(self.partitions),
            retention_ms: settings.retention_ms.unwrap_or(self.retention_ms),
            retention_bytes: settings.retention_bytes.unwrap_or(self.retention_bytes),
            batch_bytes_max: settings.batch_bytes_max.unwrap_or(self.batch_bytes_max),
            cleanup_policy: settings.cleanup_policy.unwrap_or(self.cleanup_policy),
            tombstone_retention_ms: settings.tombstone_retention_ms.or(self.tombstone_retention_ms),
            compaction_lag_ms_min: settings.compaction_lag_ms_min.unwrap_or(self.compaction_lag_ms_min),
            compaction_lag_ms_max: settings.compaction_lag_ms_max.unwrap_or(self.compaction_lag_ms_max),
            ..self
        }
    }

    /// Returns whether a record is removed once a later one has the same key.
    pub fn is_compacted(&self) -> bool {
        self.cleanup_policy() != CleanupPolicy::Delete
    }

    /// Returns the retention time in milliseconds and the size limit that the cleanup policy applies. 0 means none.
    pub fn effective_retention(&self) -> (u64, u64) {
        if self.cleanup_policy() == CleanupPolicy::Compact { (0, 0) } else { (self.retention_ms, self.retention_bytes) }
    }

    /// Returns how long compaction keeps a tombstone, in milliseconds.
    pub fn effective_tombstone_retention_ms(&self) -> u64 {
        self.tombstone_retention_ms.unwrap_or(TOMBSTONE_RETENTION_MS_DEFAULT)
    }

    /// Returns the id of a partition, or `None` if the topic does not have it.
    pub fn partition(&self, index: u32) -> Option<PartitionId> {
        (index < self.partitions).then_some(PartitionId { topic: self.id, index })
    }
}

impl PartitionId {
    /// Returns the partition's token in the system game. The function is part of the storage format.
    ///
    /// Multiples of the golden ratio spread any number of consecutive partitions evenly over the ring.
    pub fn token(self) -> Token {
        let first = Token::of(&format!("topic/{}", self.topic)).0;
        Token(first.wrapping_add(u64::from(self.index).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }
}

impl TrimPartition {
    /// Returns whether the command writes batches, and does not only delete.
    pub fn stores_batches(&self) -> bool {
        matches!(&self.action, Some(Action::Rewrite(rewrite)) if !rewrite.stored.is_empty())
    }
}

impl StoredBatch {
    /// Returns the offset after the batch's last record.
    pub fn end_offset(&self) -> u64 {
        self.base_offset + u64::from(self.count)
    }
}

impl Pipe {
    /// Returns the kind of the pipe's definition.
    pub fn kind(&self) -> PipeKind {
        match self.definition {
            None => PipeKind::Any,
            Some(Definition::Source(_)) => PipeKind::Source,
            Some(Definition::Sink(_)) => PipeKind::Sink,
            Some(Definition::Alert(_)) => PipeKind::Alert,
            Some(Definition::Schedule(_)) => PipeKind::Schedule,
        }
    }

    /// Returns whether the pipe is of this kind.
    pub fn is(&self, kind: PipeKind) -> bool {
        kind == PipeKind::Any || kind == self.kind()
    }

    /// Returns the topic that the pipe reads or writes.
    pub fn topic(&self) -> Option<&str> {
        match &self.definition {
            Some(Definition::Source(source)) => Some(&source.topic),
            Some(Definition::Sink(sink)) => match &sink.destination {
                Some(Destination::Topic(topic)) => Some(topic),
                _ => None,
            },
            _ => None,
        }
    }
}

impl PipeKind {
    /// Returns the kind's name in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Any => "source, sink or alert",
            Self::Source => "source",
            Self::Sink => "sink",
            Self::Alert => "alert",
            Self::Schedule => "schedule",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_spread_over_the_ring() {
        let topic = Topic { id: 7, partitions: 16, ..Topic::named("t") };
        let mut eighths = [0; 8];
        for partition in (0..17).filter_map(|index| topic.partition(index)) {
            eighths[(partition.token().0 >> 61) as usize] += 1;
        }
        assert_eq!(eighths.iter().sum::<u32>(), 16);
        assert!(eighths.iter().all(|count| (1..=3).contains(count)), "{eighths:?}");
    }

    #[test]
    fn names_and_settings_have_limits() {
        assert_eq!(check_topic_name("Game.events_v-1"), Ok(()));
        for wrong in ["", ".", "..", "a b", "a/b", "é", &"x".repeat(250)] {
            assert!(check_topic_name(wrong).is_err(), "{wrong:?} passed");
        }
        assert!(check_pipe_name("a.b").is_err());
        assert!(check_topic_name("__consumer_offsets").is_ok() && check_new_topic_name("__consumer_offsets").is_err());
        assert!(check_settings(&TopicSettings { cleanup_policy: Some(3), ..Default::default() }).is_err());
        assert_eq!(check_settings(&TopicSettings::default()), Ok(()));
        for partitions in [0, PARTITIONS_MAX + 1] {
            assert!(check_settings(&TopicSettings { partitions: Some(partitions), ..Default::default() }).is_err());
        }
    }
}
