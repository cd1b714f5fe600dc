//! `galoo source create` and `galoo sink create`. The node validates the definitions.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, ValueEnum, value_parser};
use galoo_proto::{
    data::EventFilter,
    duration::duration_ms,
    pipes::{
        ChangeFeed, Files, MappingOption, Pipe, Sink, Source, Webhook, files, pipe::Definition, sink::Destination,
        webhook,
    },
};

use super::{PipeArgs, listing};
use crate::Failure;

/// The variable that holds a webhook's signing key. A flag would show the key in the process list.
const SECRET_VARIABLE: &str = "GALOO_WEBHOOK_SECRET";

#[derive(Args)]
pub struct NewSource {
    /// Topic to load
    #[arg(long)]
    topic: String,
    /// Skip the records that the topic already has
    #[arg(long)]
    from_end: bool,
    #[command(flatten)]
    mapping: MappingArgs,
    #[command(flatten)]
    pipe: PipeArgs,
}

#[derive(Args)]
pub struct MappingArgs {
    /// Field that contains the player id [default: detected, or else the record's key]
    #[arg(long)]
    player_field: Option<String>,
    /// Field that contains the event time [default: detected, or else the record's timestamp]
    #[arg(long)]
    time_field: Option<String>,
    /// Unit of the time field: s, ms, us, ns, ticks, filetime, rfc3339 or auto
    #[arg(long)]
    time_unit: Option<String>,
    /// Spelling of the time field: day-first, month-first, excel, auto, or a strftime pattern such as '%d/%m/%Y %H:%M'
    #[arg(long, conflicts_with = "time_unit")]
    time_format: Option<String>,
    /// Time zone of times without an offset, such as Asia/Tokyo or +09:00 [default: UTC]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<String>,
    /// Field that contains the event type [default: detected, or else the topic's name]
    #[arg(long)]
    type_field: Option<String>,
    /// Field that contains an event id; an event is skipped if the same id was stored for the player within the game's
    /// event id window
    #[arg(long)]
    id_field: Option<String>,
    /// Product whose export format the records have: posthog, mixpanel, amplitude, segment, ga4, firebase, unity,
    /// playfab, gameanalytics, aws, snowplow, galoo or none [default: detected]
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
}

impl MappingArgs {
    pub(super) fn into_options(self) -> Vec<MappingOption> {
        let flags = [
            ("player_field", self.player_field),
            ("time_field", self.time_field),
            ("time_unit", self.time_unit),
            ("time_format", self.time_format),
            ("time_zone", self.time_zone),
            ("type_field", self.type_field),
            ("id_field", self.id_field),
            ("from", self.from),
        ];
        let given =
            |(name, value): (&str, Option<String>)| Some(MappingOption { name: name.to_owned(), value: value? });
        flags.into_iter().filter_map(given).collect()
    }
}

impl NewSource {
    pub(super) async fn create(self) -> Result<(), Failure> {
        let mapping = self.mapping.into_options();
        let source = Source { topic: self.topic, mapping, from_end: self.from_end, ..Source::default() };
        create(self.pipe, Definition::Source(source)).await
    }
}

#[derive(Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["topic", "webhook", "files"])))]
pub struct NewSink {
    /// Deliver to this topic, exactly once, keyed by player
    #[arg(long)]
    topic: Option<String>,
    /// Deliver to this URL, at least once; the signing key is read from GALOO_WEBHOOK_SECRET
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Deliver to dated files in a subdirectory of the nodes' export directory, or in s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    files: Option<String>,
    /// Deliver only events of this type; may be repeated
    #[arg(long = "type", value_name = "TYPE", value_parser = crate::doubts::single)]
    event_types: Vec<String>,
    /// Deliver the changes of tracked families instead of events
    #[arg(long, conflicts_with = "event_types")]
    changes: bool,
    /// Deliver only the changes of this family; may be repeated
    #[arg(long = "family", value_name = "NAME", requires = "changes")]
    families: Vec<String>,
    /// Also deliver the events that the game already has
    #[arg(long)]
    from_start: bool,
    /// Maximum number of events in a webhook request
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    #[arg(conflicts_with_all = ["topic", "files"])]
    batch_events: Option<u32>,
    /// Number of attempts after which a webhook request becomes a dead letter
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    #[arg(conflicts_with_all = ["topic", "files"])]
    attempts: Option<u32>,
    /// File with custom headers of webhook requests, as lines of the form `Name: value`
    #[arg(long, value_name = "PATH", conflicts_with_all = ["topic", "files"])]
    headers_file: Option<PathBuf>,
    /// File with the template of a webhook request's body
    #[arg(long, value_name = "PATH", conflicts_with_all = ["topic", "files"])]
    body_file: Option<PathBuf>,
    /// Format of the body, which decides how values are escaped [default: json]
    #[arg(long, requires = "body_file", conflicts_with_all = ["topic", "files"])]
    body_format: Option<BodyFormat>,
    /// Format of the files [default: parquet]
    #[arg(long, conflicts_with_all = ["topic", "webhook"])]
    format: Option<Format>,
    /// Compress NDJSON files with gzip
    #[arg(long, requires = "format")]
    gzip: bool,
    /// Write files once this many bytes are buffered
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(u64).range(1..))]
    #[arg(conflicts_with_all = ["topic", "webhook"])]
    flush_bytes: Option<u64>,
    /// Write files once the oldest buffered event has waited this long: 30s, 15m or 1h
    #[arg(long, value_name = "TIME", value_parser = duration_ms, conflicts_with_all = ["topic", "webhook"])]
    flush_interval: Option<u64>,
    #[command(flatten)]
    pipe: PipeArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Parquet,
    Ndjson,
}

#[derive(Clone, Copy, ValueEnum)]
enum BodyFormat {
    Json,
    Form,
    Text,
}

/// Returns the text of a flag's file, or an empty string without the flag.
fn read_file(path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else { return Ok(String::new()) };
    match std::fs::read_to_string(path) {
        Ok(text) if text.is_empty() => Err(Failure::Refused(format!("{} is empty", path.display()))),
        Ok(text) => Ok(text),
        Err(error) => Err(Failure::Refused(format!("cannot read {}: {error}", path.display()))),
    }
}

impl NewSink {
    pub(super) async fn create(self) -> Result<(), Failure> {
        let destination = match (self.topic, self.webhook) {
            (Some(topic), _) => Destination::Topic(topic),
            (None, Some(url)) => Destination::Webhook(Webhook {
                url,
                secret: std::env::var(SECRET_VARIABLE)
                    .map_err(|_| Failure::Refused(format!("set {SECRET_VARIABLE} to the webhook's signing key")))?,
                batch_events_max: self.batch_events.unwrap_or(0),
                attempts_max: self.attempts.unwrap_or(0),
                headers: read_file(self.headers_file.as_deref())?,
                body: read_file(self.body_file.as_deref())?,
                resolved_body: String::new(),
                body_format: match self.body_format {
                    None | Some(BodyFormat::Json) => webhook::BodyFormat::Json.into(),
                    Some(BodyFormat::Form) => webhook::BodyFormat::Form.into(),
                    Some(BodyFormat::Text) => webhook::BodyFormat::Text.into(),
                },
            }),
            (None, None) => Destination::Files(Files {
                location: self.files.unwrap_or_default(),
                format: match self.format {
                    None | Some(Format::Parquet) => files::Format::Parquet.into(),
                    Some(Format::Ndjson) => files::Format::Ndjson.into(),
                },
                flush_bytes: self.flush_bytes.unwrap_or(0),
                flush_ms: self.flush_interval.unwrap_or(0),
                gzip: self.gzip,
            }),
        };
        let mut sink = Sink { from_start: self.from_start, destination: Some(destination), ..Sink::default() };
        if !self.event_types.is_empty() {
            let quoted: Vec<_> =
                self.event_types.iter().map(|name| format!("'{}'", name.replace('\'', "''"))).collect();
            sink.filter_text = format!("event_type IN ({})", quoted.join(", "));
            sink.filter = Some(EventFilter { event_types: self.event_types, ..EventFilter::default() });
        }
        if self.changes {
            let families = self.pipe.connection.connect().await?.list_families(&self.pipe.game).await?;
            if families.iter().all(|family| family.changes_retention_ms == 0) {
                return Err(Failure::Refused("the game has no tracked family; run `galoo family track`".to_owned()));
            }
            sink.changes = Some(ChangeFeed { families: self.families });
        }
        create(self.pipe, Definition::Sink(sink)).await
    }
}

async fn create(args: PipeArgs, definition: Definition) -> Result<(), Failure> {
    let game = args.game.to_string();
    let name = args.name.clone();
    let client = args.connection.connect().await?;
    let pipe = client.create_pipe(Pipe { game, name, definition: Some(definition), ..Pipe::default() }).await?;
    args.report("created", pipe.kind(), &listing::object(&pipe))
}
