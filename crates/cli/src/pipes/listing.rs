//! Prints sources, sinks and alerts as tables or JSON. The JSON keys are the columns of the SQL system tables.

use galoo_proto::{
    Hlc,
    pipes::{Pipe, PipeKind, PipeStatus, pipe::Definition, sink::Destination},
};
use serde_json::{Map, Value, json};

use super::GameArgs;
use crate::{Failure, output};

fn text_or_null(text: &str) -> Value {
    Some(text).filter(|text| !text.is_empty()).into()
}

/// Returns a pipe's definition.
pub(super) fn object(pipe: &Pipe) -> Value {
    let mut object = match &pipe.definition {
        Some(Definition::Source(source)) => {
            let mapping = source.mapping.iter().map(|option| (option.name.clone(), json!(option.value)));
            json!({"topic": source.topic, "mapping": mapping.collect::<Map<_, _>>()})
        }
        Some(Definition::Sink(sink)) => {
            let (destination, target) = match &sink.destination {
                Some(Destination::Topic(topic)) => ("topic", topic.as_str()),
                Some(Destination::Webhook(webhook)) => ("webhook", webhook.url.as_str()),
                Some(Destination::Files(files)) => ("files", files.location.as_str()),
                None => ("unknown", ""),
            };
            json!({"destination": destination, "target": target, "filter": text_or_null(&sink.filter_text)})
        }
        Some(Definition::Alert(alert)) => json!({
            "query": alert.query,
            "url": alert.webhook.as_ref().map(|webhook| &webhook.url),
            "every_ms": alert.every_ms,
            "hold_ms": alert.hold_ms,
            "recover_ms": alert.recover_ms,
            "max_staleness_ms": alert.max_staleness_ms,
        }),
        Some(Definition::Schedule(schedule)) => json!({
            "timing": schedule.timing_text(),
            "time_zone": schedule.time_zone,
            "statement": schedule.query,
            "url": schedule.webhook.as_ref().map(|webhook| &webhook.url),
            "owner": schedule.owner.as_ref().map(ToString::to_string),
        }),
        None => json!({}),
    };
    (object["game"], object["name"], object["paused"]) = (json!(pipe.game), json!(pipe.name), json!(pipe.paused));
    object["created_ms"] = json!(Hlc(pipe.created_hlc).millis());
    object
}

/// Returns a pipe's definition and progress.
fn status_object(status: PipeStatus) -> Value {
    let pipe = status.pipe.unwrap_or_default();
    let mut object = object(&pipe);
    let count = match pipe.kind() {
        PipeKind::Source => "loaded",
        PipeKind::Alert => "incidents",
        PipeKind::Schedule => "runs",
        PipeKind::Sink | PipeKind::Any => "delivered",
    };
    (object[count], object["dead_letters"]) = (json!(status.delivered), json!(status.dead_letters));
    (object["state"], object["error"]) = (json!(status.state), text_or_null(&status.error));
    if pipe.kind() == PipeKind::Schedule {
        object["next_run_ms"] = json!((status.next_run_ms > 0).then_some(status.next_run_ms));
    } else if pipe.kind() != PipeKind::Alert {
        (object["lag"], object["lag_ms"]) = (json!(status.lag), json!(status.lag_ms));
    }
    object
}

pub(super) async fn list(kind: PipeKind, GameArgs { game, connection }: GameArgs) -> Result<(), Failure> {
    let pipes = connection.connect().await?.list_pipes(&game, kind).await?.into_iter().map(status_object);
    if connection.json {
        return output::line(pipes.collect::<Value>());
    }
    let keys: &[&str] = match kind {
        PipeKind::Source => &["name", "topic", "state", "lag", "lag_ms", "loaded", "dead_letters", "error"],
        PipeKind::Alert => &["name", "url", "state", "incidents", "dead_letters", "error"],
        PipeKind::Schedule => &["name", "timing", "time_zone", "owner", "state", "runs", "dead_letters", "error"],
        PipeKind::Sink | PipeKind::Any => {
            &["name", "destination", "target", "state", "lag", "lag_ms", "delivered", "dead_letters", "error"]
        }
    };
    let cell = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    output::table(keys, pipes.map(|pipe| keys.iter().map(|key| cell(&pipe[*key])).collect()))
}
