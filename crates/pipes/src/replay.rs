//! Delivers or loads a pipe's dead letters again.
//!
//! A replay runs on the node that receives the request, beside the pipe. It reads each event or record again instead of
//! using the dead letter's payload, which may be truncated, or belong to a player who has since been forgotten.
//!
//! Each successful step appends a `replayed` event to the pipe's row, whose property `seqs` lists the sequence numbers
//! of its dead letters. Later replays skip those. A step that is interrupted before that is repeated with the same ids.

use std::{collections::HashSet, sync::Arc, time::Duration};

use galoo_node::{
    Node, NodeError, ObjectKind,
    service::{AppendOptions, PartResult},
};
use galoo_proto::{
    Seq,
    data::{AppendRequest, event_notice::Status},
    pipes::{
        Alert, Pipe, ReplayDeadLettersRequest, ReplayDeadLettersResponse, Schedule, Sink, Source, Webhook,
        pipe::Definition, sink::Destination,
    },
    topic::SYSTEM_GAME,
    value::Event,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    checkpoint,
    error::blocking,
    journal::{DEAD_LETTER, DeadLetter, Pages, REPLAYED},
    schedule, sink, source,
    webhook::{self, Endpoint, Sender, WebhookSink},
};

/// A call starts no further step after this long, so that it ends before the client's deadline.
const CALL_DURATION: Duration = Duration::from_secs(3);
/// The size of the original events or records at which a step ends.
const STEP_BYTES: u64 = 1 << 20;

/// A dead letter with its position in the pipe's row.
struct Entry {
    letter: DeadLetter,
    seq: u64,
}

enum Target {
    Source(Source),
    Sink(Box<WebhookSink>),
    /// An alert or a schedule, whose dead letters are the bodies of its requests.
    Messages(Box<Endpoint>),
}

impl Target {
    fn of(node: &Arc<Node>, pipe: &Pipe, request: &ReplayDeadLettersRequest) -> Result<Self, NodeError> {
        let invalid = |reason: &str| Err(NodeError::InvalidRequest(reason.to_owned()));
        let endpoint = |hook: &Webhook, sender: Sender<'static>| {
            let endpoint = Endpoint::new(&node.config().webhook_allow, hook, sender);
            endpoint.map(Box::new).map(Self::Messages).map_err(NodeError::InvalidState)
        };
        match &pipe.definition {
            Some(Definition::Source(source)) => {
                let mapping = if request.mapping.is_empty() { &source.mapping } else { &request.mapping };
                let source = Source { mapping: mapping.clone(), ..source.clone() };
                source::check(&source).map(|()| Self::Source(source))
            }
            _ if !request.mapping.is_empty() => invalid("only a source has a mapping"),
            Some(Definition::Sink(Sink { destination: Some(Destination::Webhook(hook)), .. })) => {
                let sink = WebhookSink::new(node, pipe, hook);
                Ok(Self::Sink(Box::new(sink.map_err(|error| NodeError::InvalidState(error.to_string()))?)))
            }
            Some(Definition::Alert(Alert { webhook: Some(hook), .. })) => endpoint(hook, Sender::ALERT),
            Some(Definition::Schedule(Schedule { webhook: Some(hook), .. })) => endpoint(hook, Sender::REPORT),
            Some(Definition::Schedule(_)) => invalid("a schedule without a webhook has no dead letters"),
            _ => invalid("a sink to files or to a topic retries forever; its dead letters only report expired events"),
        }
    }

    /// Returns the most dead letters of one step.
    fn step_len(&self) -> usize {
        match self {
            Self::Source(_) => usize::MAX,
            Self::Sink(sink) => sink.batch_events_max(),
            Self::Messages(_) => 1,
        }
    }

    /// Replays `step`, and returns the sequence numbers of the dead letters that it has delivered or loaded.
    async fn replay(&mut self, node: &Arc<Node>, pipe: &Pipe, step: &[Entry]) -> Result<Vec<u64>, NodeError> {
        let (first, last) = (step[0].seq, step[step.len() - 1].seq);
        let id = format!("{}-replay-{first}-{last}", webhook::unique_name(pipe));
        match self {
            Self::Source(source) => {
                let mut found = Vec::new();
                for Entry { letter, seq } in step {
                    let Some(mut event) = source::map_again(node, source, letter).await? else { continue };
                    if event.event_id.is_empty() {
                        event.event_id = format!("replay:{}:{seq}", webhook::unique_name(pipe));
                    }
                    found.push((*seq, event));
                }
                let (seqs, events): (Vec<u64>, Vec<Event>) = found.into_iter().unzip();
                let rejected = append(node, &pipe.game, events).await?;
                Ok((0u32..).zip(seqs).filter(|(index, _)| !rejected.contains(index)).map(|(_, seq)| seq).collect())
            }
            Self::Sink(destination) => {
                let views = node.reads().game_views(&pipe.game).await?;
                let payloads: Vec<_> = step.iter().map(|entry| (entry.seq, entry.letter.payload.clone())).collect();
                let game_id = sink::event_id_prefix(node, &pipe.game);
                let read = move || {
                    let mut found = Vec::new();
                    for (seq, payload) in payloads {
                        found.extend(sink::read_again(&views, &payload, game_id)?.map(|event| (seq, event)));
                    }
                    Ok::<_, NodeError>(found)
                };
                let (seqs, events): (Vec<_>, Vec<_>) = blocking(read).await?.into_iter().unzip();
                if !events.is_empty() {
                    destination.replay(&pipe.game, &id, &events).await.map_err(NodeError::InvalidState)?;
                }
                Ok(seqs)
            }
            Self::Messages(endpoint) => {
                let body = &step[0].letter.payload;
                let Ok(parsed) = serde_json::from_str::<Value>(body) else { return Ok(Vec::new()) };
                let [incident, state, occurrence] =
                    ["incident", "state", "occurrence"].map(|name| parsed["data"][name].as_str().unwrap_or(&id));
                let message_id = match pipe.schedule() {
                    Some(_) => schedule::message_id(occurrence),
                    None => format!("msg_{incident}-{state}"),
                };
                let sent = endpoint.send_once(&message_id, body.clone()).await;
                sent.map(|()| vec![first]).map_err(NodeError::InvalidState)
            }
        }
    }
}

/// Appends events, and returns the indexes of those that the game's ingest policy has rejected.
async fn append(node: &Arc<Node>, game: &str, events: Vec<Event>) -> Result<HashSet<u32>, NodeError> {
    let mut rejected = HashSet::new();
    if events.is_empty() {
        return Ok(rejected);
    }
    let request = AppendRequest { game: game.to_owned(), events, ..AppendRequest::default() };
    let options = AppendOptions { rejects_singly: true, ..AppendOptions::default() };
    for PartResult { result, notices, .. } in node.writes().append_with(request, options).await? {
        result?.map_err(|rejection| NodeError::InvalidState(rejection.detail))?;
        rejected.extend(notices.iter().filter(|notice| notice.status() == Status::Rejected).map(|notice| notice.index));
    }
    Ok(rejected)
}

async fn replayed_seqs(node: &Arc<Node>, pipe: &Pipe) -> Result<HashSet<u64>, NodeError> {
    let parse = |_: &Pipe, event: &Event, _: Seq| {
        serde_json::from_value::<Vec<u64>>(serde_json::from_str::<Value>(&event.properties).ok()?["seqs"].take()).ok()
    };
    let mut pages = Pages::new(node, vec![pipe.clone()], REPLAYED, parse);
    let mut seqs = HashSet::new();
    while let Some(page) = pages.next_page().await? {
        seqs.extend(page.into_iter().flatten());
    }
    Ok(seqs)
}

/// Replays a pipe's dead letters, oldest first, for a few seconds. The response tells where to continue.
///
/// # Errors
/// [`NodeError::InvalidState`] if the webhook still fails. The steps before that remain replayed.
pub async fn replay_dead_letters(
    node: &Arc<Node>,
    request: &ReplayDeadLettersRequest,
) -> Result<ReplayDeadLettersResponse, NodeError> {
    node.catalog().refresh_meta().await?;
    node.dispatcher().game(&request.game).await?;
    let pipe = node.meta().pipe(&request.game, &request.name).filter(|pipe| pipe.is(request.kind())).cloned();
    let pipe = pipe.ok_or_else(|| NodeError::NotFound(ObjectKind::Pipe(request.kind()), request.name.clone()))?;
    let mut target = Target::of(node, &pipe, request)?;
    let replayed = replayed_seqs(node, &pipe).await?;

    let parse =
        |pipe: &Pipe, event: &Event, seq: Seq| Some(Entry { letter: DeadLetter::parse(pipe, event, seq)?, seq: seq.0 });
    let mut pages = Pages::new(node, vec![Pipe::clone(&pipe)], DEAD_LETTER, parse);
    pages.skip_through(request.after.map(|after| (after.time_ms, Seq(after.seq))));
    let mut response = ReplayDeadLettersResponse::default();
    let deadline = Instant::now() + CALL_DURATION;
    while let Some(mut page) = pages.next_page().await? {
        page.retain(|entry| !replayed.contains(&entry.seq) && entry.letter.time_ms >= request.from_ms);
        let mut remaining = page.as_slice();
        while !remaining.is_empty() {
            let mut bytes = 0;
            let has_capacity = |entry: &&Entry| {
                let is_full = bytes >= STEP_BYTES;
                bytes += entry.letter.payload_bytes;
                !is_full
            };
            let step;
            (step, remaining) =
                remaining.split_at(remaining.iter().take(target.step_len()).take_while(has_capacity).count());

            let seqs = target.replay(node, &pipe, step).await?;
            response.replayed += seqs.len() as u64;
            response.skipped += (step.len() - seqs.len()) as u64;
            let marker = (!seqs.is_empty()).then(|| Event {
                player_id: checkpoint::row(pipe.id),
                event_time_ms: node.clock().cluster_time_ms().cast_signed(),
                event_type: REPLAYED.to_owned(),
                properties: json!({ "seqs": seqs }).to_string(),
                event_id: String::new(),
            });
            append(node, SYSTEM_GAME, marker.into_iter().collect()).await?;

            if let Some(Entry { letter, seq }) = step.last().filter(|_| Instant::now() >= deadline) {
                response.next = Some(galoo_proto::pipes::DeadLetterPosition { time_ms: letter.time_ms, seq: *seq });
                return Ok(response);
            }
        }
    }
    Ok(response)
}
