//! `galoo topic`: creates, alters, lists and drops topics.

use clap::{ArgGroup, Args, Subcommand};
use galoo_proto::{
    Hlc,
    duration::{duration_or_never_ms, duration_text, retention_ms, retention_or_never_ms},
    pipes::{CleanupPolicy, PartitionStatus, Topic, TopicSettings, TopicStatus},
};
use serde_json::{Value, json};

use super::{Connection, Failure, output};

#[derive(Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    #[command(after_help = "Example: galoo topic create events --partitions 8 --retention 7d")]
    Create {
        /// Topic name: 1 to 249 letters, digits, dots, underscores and hyphens
        name: String,
        /// Number of partitions, 1 to 1024; it can only grow later [default: the node's kafka.partitions]
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change a topic's settings; deleted records cannot be restored
    #[command(after_help = "Example: galoo topic alter events --retention never")]
    #[command(group(ArgGroup::new("change").required(true).multiple(true)
        .args(["partitions", "retention", "retention_bytes", "batch_bytes_max", "cleanup_policy"])
        .args(["tombstone_retention", "compaction_lag_min", "compaction_lag_max"])))]
    Alter {
        /// Topic name
        name: String,
        /// Raise the number of partitions, up to 1024; later records of a key may go to another partition
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        connection: Connection,
    },
    /// List topics; --json includes the offsets of each partition
    #[command(after_help = "Example: galoo topic list")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a topic and all its records
    #[command(after_help = "Example: galoo topic drop events")]
    Drop {
        /// Topic name
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct Settings {
    /// Delete records this long after they were stored: 90s, 15min, 12h, 30d or never (7d in a new topic, unless the
    /// node sets kafka.retention_ms)
    #[arg(long, value_name = "TIME", value_parser = retention_or_never_ms)]
    retention: Option<u64>,
    /// Delete a partition's oldest records above this size; 0 means no limit (0 in a new topic)
    #[arg(long, value_name = "BYTES")]
    retention_bytes: Option<u64>,
    /// Maximum size of a record batch, 64 to 4194304 (1048588 in a new topic)
    #[arg(long, value_name = "BYTES")]
    batch_bytes_max: Option<u32>,
    /// How records are removed: delete (by the retention), compact (when a later record has the same key) or
    /// compact,delete (delete in a new topic)
    #[arg(long, value_name = "POLICY", value_parser = parse_policy)]
    cleanup_policy: Option<CleanupPolicy>,
    /// How long compaction keeps a record with a null value, or 0 (1d in a new topic)
    #[arg(long, value_name = "TIME", value_parser = duration_or_zero_ms)]
    tombstone_retention: Option<u64>,
    /// Do not compact records younger than this, or 0 (0 in a new topic)
    #[arg(long, value_name = "TIME", value_parser = duration_or_zero_ms)]
    compaction_lag_min: Option<u64>,
    /// Compact a partition once a record has waited this long, or never (never in a new topic)
    #[arg(long, value_name = "TIME", value_parser = duration_or_never_ms)]
    compaction_lag_max: Option<u64>,
}

fn parse_policy(text: &str) -> Result<CleanupPolicy, String> {
    CleanupPolicy::parse(text).ok_or_else(|| "expected delete, compact or compact,delete".to_owned())
}

fn duration_or_zero_ms(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { retention_ms(text) }
}

impl Settings {
    fn with(self, partitions: Option<u32>) -> TopicSettings {
        TopicSettings {
            partitions,
            retention_ms: self.retention,
            retention_bytes: self.retention_bytes,
            batch_bytes_max: self.batch_bytes_max,
            cleanup_policy: self.cleanup_policy.map(i32::from),
            tombstone_retention_ms: self.tombstone_retention,
            compaction_lag_ms_min: self.compaction_lag_min,
            compaction_lag_ms_max: self.compaction_lag_max,
        }
    }
}

fn object(topic: &Topic) -> Value {
    json!({
        "name": topic.name,
        "partitions": topic.partitions,
        "retention_ms": topic.retention_ms,
        "retention_bytes": topic.retention_bytes,
        "batch_bytes_max": topic.batch_bytes_max,
        "cleanup_policy": topic.cleanup_policy().text(),
        "tombstone_retention_ms": topic.effective_tombstone_retention_ms(),
        "compaction_lag_ms_min": topic.compaction_lag_ms_min,
        "compaction_lag_ms_max": topic.compaction_lag_ms_max,
        "created_ms": Hlc(topic.created_hlc).millis(),
    })
}

/// Returns the number of retained offsets, which includes the gaps of a compacted topic, and their size in bytes.
fn totals(partitions: &[PartitionStatus]) -> (u64, u64) {
    let records = partitions.iter().map(|partition| partition.end_offset.saturating_sub(partition.start_offset)).sum();
    (records, partitions.iter().map(|partition| partition.bytes).sum())
}

fn status_object(TopicStatus { topic, partitions }: TopicStatus) -> Value {
    let mut object = object(&topic.unwrap_or_default());
    let (records, bytes) = totals(&partitions);
    let offsets = partitions.iter().enumerate().map(|(index, partition)| {
        json!({
            "partition": index,
            "start_offset": partition.start_offset,
            "end_offset": partition.end_offset,
            "bytes": partition.bytes,
        })
    });
    (object["records"], object["bytes"], object["offsets"]) = (records.into(), bytes.into(), offsets.collect());
    object
}

fn size_limit_text(topic: &Topic) -> String {
    match topic.effective_retention() {
        (_, 0) => "none".to_owned(),
        (_, bytes) => format!("{bytes} bytes"),
    }
}

fn expiry_text(topic: &Topic) -> String {
    let expiry = duration_text(topic.effective_retention().0);
    if topic.is_compacted() { format!("{expiry}, compacted") } else { expiry }
}

fn row(TopicStatus { topic, partitions }: TopicStatus) -> Vec<String> {
    let (topic, (records, bytes)) = (topic.unwrap_or_default(), totals(&partitions));
    let (expiry, limit) = (expiry_text(&topic), size_limit_text(&topic));
    vec![topic.name, topic.partitions.to_string(), records.to_string(), bytes.to_string(), expiry, limit]
}

fn report(verb: &str, topic: &Topic, connection: &Connection) -> Result<(), Failure> {
    if connection.json {
        return output::line(object(topic));
    }
    output::line(format_args!(
        "{verb} topic {}: partitions: {}; records expire: {}; partition size limit: {}",
        topic.name,
        topic.partitions,
        expiry_text(topic),
        size_limit_text(topic)
    ))
}

pub(super) async fn run(command: TopicCommand) -> Result<(), Failure> {
    match command {
        TopicCommand::Create { name, partitions, settings, connection } => {
            let settings = settings.with(partitions);
            let topic = connection.connect().await?.create_topic(&name, settings).await?;
            report("created", &topic, &connection)
        }
        TopicCommand::Alter { name, partitions, settings, connection } => {
            let settings = settings.with(partitions);
            let topic = connection.connect().await?.alter_topic(&name, settings).await?;
            report("altered", &topic, &connection)
        }
        TopicCommand::List { connection } => {
            let topics = connection.connect().await?.list_topics().await?.into_iter();
            if connection.json {
                output::line(topics.map(status_object).collect::<Value>())
            } else {
                let titles = ["topic", "partitions", "records", "bytes", "records expire", "partition size limit"];
                output::table(&titles, topics.map(row))
            }
        }
        TopicCommand::Drop { name, connection } => {
            connection.connect().await?.drop_topic(&name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped topic {name}"))
            }
        }
    }
}
