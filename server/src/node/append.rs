//! Writes: batches of events cut by shard, changes of one player, registrations.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use galoo_cluster::machine::Answer;
use galoo_proto::{
    Hlc, ShardId, Token,
    command::{
        AppendEvents, Appended, BatchId, MutatePlayer, Mutated, Outcome, PropertyKinds, RegisterProducer, Rejection,
        command::Body, outcome, rejection::Reason,
    },
    data,
    ids::producer_group,
    limits::{CLOCKS_APART_MS_MAX, JSON_DEPTH_MAX},
    validate::{self, Invalid},
    value::{Event, mutation::Change, value::Kind},
};
use galoo_storage::properties::{self, Kinds};
use serde::de::IgnoredAny;

use super::{
    Game, Node, NodeError,
    forward::{Proposal, Room, Unanswered, outcome_of},
    reroute::is_rerouted,
    unexpected,
};

/// The answer of one shard for its part of a batch.
pub struct PartResult {
    /// The shard.
    pub shard: ShardId,
    /// Events of the batch in the part.
    pub events: usize,
    /// What became of them.
    pub result: Result<Result<Appended, Rejection>, NodeError>,
}

impl PartResult {
    /// Events that were not there before.
    fn stored(&self) -> u64 {
        match self.result {
            Ok(Ok(Appended { count, duplicate: false, .. })) => count.into(),
            _ => 0,
        }
    }
}

/// The parts of a batch for the shards of one group.
struct Parts {
    proposal: Arc<Proposal>,
    /// Of each command its shard, and how many events it has.
    shards: Vec<(ShardId, usize)>,
}

/// What became of a shard's part of a batch.
pub(super) fn answered(shard: ShardId, events: usize, outcome: Result<Outcome, NodeError>) -> PartResult {
    let result = outcome.and_then(|outcome| match outcome.result {
        Some(outcome::Result::Appended(appended)) => Ok(Ok(appended)),
        Some(outcome::Result::Rejected(rejection)) => Ok(Err(rejection)),
        _ => Err(NodeError::OutcomeUnknown { shard }),
    });
    PartResult { shard, events, result }
}

/// Text that an error message shows of a value, at most.
const SHOWN_BYTES_MAX: usize = 80;

fn shown(text: &str) -> String {
    let mut end = text.len().min(SHOWN_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    if end < text.len() { format!("{}…", &text[..end]) } else { text.to_owned() }
}

fn check_batch(batch: Option<&BatchId>) -> Result<(), Invalid> {
    let Some(batch) = batch else { return Ok(()) };
    validate::producer_id(&batch.producer_id)?;
    if batch.acked_below > batch.number {
        let value = format!("{} above number {}", batch.acked_below, batch.number);
        return Err(Invalid::Pattern { field: "producer.acked_below", value, pattern: "acked_below <= number" });
    }
    Ok(())
}

/// Checks that what a change calls JSON is JSON.
fn check_json(request: &data::MutateRequest) -> Result<(), Invalid> {
    let put = request.mutations.iter().filter_map(|mutation| match mutation.change.as_ref()? {
        Change::Put(value) | Change::SetAdd(value) | Change::SetRemove(value) => Some(value),
        Change::Append(append) => append.value.as_ref(),
        Change::Increment(_) | Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_) => None,
    });
    let texts = put.filter_map(|value| match &value.kind {
        Some(Kind::Json(text)) => Some(text),
        _ => None,
    });
    for text in texts {
        let depth = properties::depth(text);
        let reason = match serde_json::from_str::<IgnoredAny>(text) {
            Err(error) => error.to_string(),
            Ok(_) if depth > JSON_DEPTH_MAX => format!("it nests {depth} deep; the limit is {JSON_DEPTH_MAX}"),
            Ok(_) => continue,
        };
        return Err(Invalid::Json { field: "value", value: shown(text), reason });
    }
    Ok(())
}

/// Names and kinds of one event's properties.
type EventKinds<'a> = Vec<(Cow<'a, str>, Kinds)>;

/// Checks every event of a batch and returns the kinds of each event's properties.
fn check_events(events: &[Event]) -> Result<Vec<EventKinds<'_>>, Invalid> {
    validate::batch(events)?;
    let check = |event| -> Result<EventKinds<'_>, Invalid> {
        let event: &Event = event;
        validate::event(event)?;
        properties::check(&event.properties).map_err(|error| Invalid::Json {
            field: "properties",
            value: shown(&event.properties),
            reason: error.to_string(),
        })
    };
    events.iter().map(check).collect()
}

/// Returns the union of each property's kinds, by name: a command's bytes are a function of its events.
fn all_kinds<'a>(kinds: impl Iterator<Item = &'a (Cow<'a, str>, Kinds)>) -> Vec<PropertyKinds> {
    let mut all: BTreeMap<&str, Kinds> = BTreeMap::new();
    for (name, kind) in kinds {
        let known = all.entry(name.as_ref()).or_default();
        *known = known.with(*kind);
    }
    all.into_iter().map(|(name, kinds)| PropertyKinds { name: name.to_owned(), kinds: kinds.0.into() }).collect()
}

/// Checks a batch and cuts it into its shards' commands, each with its number of events.
fn cut(game: &Game, request: data::AppendRequest) -> Result<Vec<(ShardId, usize, Body)>, Invalid> {
    check_batch(request.producer.as_ref())?;
    let parts = {
        let kinds = check_events(&request.events)?;
        let parts = game.cut(&request.events, |event| &event.player_id);
        let with_kinds = parts.into_iter().map(|(shard, range, places)| {
            let all = all_kinds(places.iter().flat_map(|place| &kinds[*place]));
            (shard, range, places, all)
        });
        with_kinds.collect::<Vec<_>>()
    };
    let batch_events = request.events.len();
    let mut events: Vec<Option<Event>> = request.events.into_iter().map(Some).collect();
    let commands = parts.into_iter().map(|(shard, range, places, properties)| {
        let mut append = AppendEvents {
            range: Some(range.into()),
            batch: request.producer.clone(),
            events: places.iter().filter_map(|place| events[*place].take()).collect(),
            properties,
            ..AppendEvents::default()
        };
        if request.producer.as_ref().is_some_and(|batch| batch.may_grow) {
            let number = |place: usize| u32::try_from(place).unwrap_or(u32::MAX);
            append.places = places.iter().map(|place| number(*place)).collect();
            append.batch_events = number(batch_events);
        }
        (shard, places.len(), Body::Append(append))
    });
    Ok(commands.collect())
}

impl Node {
    /// Stores a batch: each shard's part is atomic and answered on its own.
    ///
    /// # Errors
    /// An error means that nothing was stored.
    pub async fn append(self: &Arc<Self>, request: data::AppendRequest) -> Result<Vec<PartResult>, NodeError> {
        Ok(self.begin_append(request).await?.await)
    }

    /// Hands a batch over to be stored; the future that comes back ends with the answers of its parts.
    ///
    /// Batches that are handed over one after the other are proposed to each shard in that order.
    ///
    /// # Errors
    /// An error means that nothing was stored.
    pub async fn begin_append(
        self: &Arc<Self>,
        request: data::AppendRequest,
    ) -> Result<impl Future<Output = Vec<PartResult>> + use<>, NodeError> {
        let game = self.game(&request.game).await?;
        self.check_registration(&game, request.producer.as_ref())?;
        let mut begun = Vec::new();
        for parts in self.by_group(cut(&game, request)?) {
            let (node, game, answers) = (self.clone(), game.clone(), self.replicate(parts.proposal.clone()).await);
            begun.push(async move {
                let answers = async { answers?.await }.await;
                node.results(&game, parts, answers).await
            });
        }
        Ok(async move {
            let results: Vec<_> = join_all(begun).await.into_iter().flatten().collect();
            metrics::counter!("galoo_events_stored_total").increment(results.iter().map(PartResult::stored).sum());
            results
        })
    }

    /// Makes one proposal of the commands for each group.
    fn by_group(&self, commands: Vec<(ShardId, usize, Body)>) -> Vec<Parts> {
        let (meta, mut groups) = (self.meta(), BTreeMap::new());
        for (shard, events, body) in commands {
            let first = || (Proposal { shard, commands: Vec::new(), room: Room::Needed }, Vec::new());
            let (proposal, shards) = groups.entry(meta.group_of(shard)).or_insert_with(first);
            proposal.commands.push(Self::encoded(shard, body));
            shards.push((shard, events));
        }
        groups.into_values().map(|(proposal, shards)| Parts { proposal: proposal.into(), shards }).collect()
    }

    /// Returns what became of parts that were answered so; those that were cut for a shard as it was are stored now.
    async fn results(
        self: Arc<Self>,
        game: &Game,
        parts: Parts,
        answers: Result<Vec<Answer>, Unanswered>,
    ) -> Vec<PartResult> {
        let (mut results, mut answers) = (Vec::with_capacity(parts.shards.len()), answers.map(Vec::into_iter));
        for ((shard, events), command) in parts.shards.into_iter().zip(&parts.proposal.commands) {
            let outcome = match &mut answers {
                Ok(answers) => outcome_of(shard, answers.next()),
                Err(why) => Err((*why).into()),
            };
            if outcome.as_ref().is_ok_and(is_rerouted) {
                // In a box: every call's future would hold the room that this rare one needs.
                results.extend(Box::pin(self.clone().append_again(game.record.name.clone(), command.clone())).await);
            } else {
                results.push(answered(shard, events, outcome));
            }
        }
        results
    }

    /// Refuses a registration of the future: a shard that evicts a producer takes none that registered before it.
    fn check_registration(&self, game: &Game, batch: Option<&BatchId>) -> Result<(), Invalid> {
        let latest = |time: Hlc| Hlc::from_millis(time.millis() + CLOCKS_APART_MS_MAX).0;
        let (value, now) = (batch.map_or(0, |batch| batch.registered_at), self.now());
        if value <= latest(now) {
            return Ok(());
        }
        // A shard that a wrong clock once lifted stays ahead of all clocks for a while, and so do registrations there.
        let here = game.shards.iter().filter_map(|(shard, _)| self.stale_view(shard).ok());
        let max = latest(here.map(|view| view.hlc()).fold(now, Ord::max));
        if value <= max { Ok(()) } else { Err(Invalid::TooLarge { field: "producer.registered_at", value, max }) }
    }

    /// Changes one player's state atomically, and stores events of the player with it.
    pub async fn mutate(
        self: &Arc<Self>,
        request: data::MutateRequest,
    ) -> Result<Result<Mutated, Rejection>, NodeError> {
        let game = self.game(&request.game).await?;
        validate::change(&request)?;
        check_json(&request)?;
        check_batch(request.producer.as_ref())?;
        self.check_registration(&game, request.producer.as_ref())?;
        let properties = all_kinds(check_events(&request.events)?.iter().flatten());
        let events = request.events.len() as u64;
        let token = Token::of(&request.player_id);
        let body = Body::Mutate(MutatePlayer {
            range: None,
            batch: request.producer,
            player_id: request.player_id,
            preconditions: request.preconditions,
            mutations: request.mutations,
            events: request.events,
            properties,
        });
        let (shard, outcome) = self.propose_for(&request.game, token, body).await?;
        match outcome.result {
            Some(outcome::Result::Mutated(mutated)) => {
                let stored = if mutated.duplicate { 0 } else { events };
                metrics::counter!("galoo_events_stored_total").increment(stored);
                Ok(Ok(mutated))
            }
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() != Reason::Reroute => Ok(Err(rejection)),
            _ => Err(NodeError::OutcomeUnknown { shard }),
        }
    }

    /// Makes a producer known, or tells when it first was.
    pub async fn register_producer(self: &Arc<Self>, game: &str, producer_id: &str) -> Result<Hlc, NodeError> {
        validate::producer_id(producer_id)?;
        let register = RegisterProducer { range: None, producer_id: producer_id.to_owned() };
        let token = Token::of(producer_group(producer_id));
        let (shard, outcome) = self.propose_for(game, token, Body::RegisterProducer(register)).await?;
        match &outcome.result {
            Some(outcome::Result::Registered(registered)) => Ok(Hlc(registered.registered_at)),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Moves the time before which a shard's state cannot be read any more.
    pub async fn move_gc_time(self: &Arc<Self>, shard: ShardId, to: Hlc) -> Result<(), NodeError> {
        let outcome = self.propose(shard, Body::MoveGcTime(galoo_proto::command::MoveGcTime { to: to.0 })).await?;
        match &outcome.result {
            Some(outcome::Result::GcTimeMoved(_)) => Ok(()),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Moves the time before which a shard's events are not read any more.
    pub async fn drop_events_before(self: &Arc<Self>, shard: ShardId, time_ms: i64) -> Result<(), NodeError> {
        let body = Body::DropEventsBefore(galoo_proto::command::DropEventsBefore { time_ms });
        let outcome = self.propose(shard, body).await?;
        match &outcome.result {
            Some(outcome::Result::EventsDropped(_)) => Ok(()),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Seals a shard's open chunk, if it is still this one.
    pub async fn seal(self: &Arc<Self>, shard: ShardId, chunk: galoo_proto::ChunkId) -> Result<bool, NodeError> {
        let outcome = self.propose(shard, Body::Seal(galoo_proto::command::Seal { chunk: chunk.0 })).await?;
        match &outcome.result {
            Some(outcome::Result::Sealed(sealed)) => Ok(sealed.closed),
            _ => Err(unexpected(shard, &outcome)),
        }
    }
}
