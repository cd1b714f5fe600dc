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
use prost::encoding::message::encoded_len_repeated;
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

/// Bytes of a proposal of several commands; further ones begin the next, so that none is larger than a message between nodes.
const PROPOSAL_BYTES_MAX: usize = 1 << 20;
/// Bytes of the list of properties in one command; with more the call is refused: the names stand there beside the events, a second time.
const PROPERTY_LIST_BYTES_MAX: usize = 2 << 20;

/// Parts of a batch for shards of one group.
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
fn all_kinds<'a>(kinds: impl Iterator<Item = &'a (Cow<'a, str>, Kinds)>) -> Result<Vec<PropertyKinds>, Invalid> {
    let mut all: BTreeMap<&str, Kinds> = BTreeMap::new();
    for (name, kind) in kinds {
        let known = all.entry(name.as_ref()).or_default();
        *known = known.with(*kind);
    }
    let all: Vec<_> =
        all.into_iter().map(|(name, kinds)| PropertyKinds { name: name.to_owned(), kinds: kinds.0.into() }).collect();
    let (value, max) = (encoded_len_repeated(1, &all) as u64, PROPERTY_LIST_BYTES_MAX as u64);
    if value <= max {
        Ok(all)
    } else {
        Err(Invalid::TooLarge { field: "bytes of the different names of properties", value, max })
    }
}

/// Checks a batch and cuts it into its shards' commands, each with its number of events.
fn cut(game: &Game, request: data::AppendRequest) -> Result<Vec<(ShardId, usize, Body)>, Invalid> {
    check_batch(request.producer.as_ref())?;
    let parts = {
        let kinds = check_events(&request.events)?;
        let parts = game.cut(&request.events, |event| &event.player_id);
        let with_kinds = parts.into_iter().map(|(shard, range, places)| {
            let all = all_kinds(places.iter().flat_map(|place| &kinds[*place]))?;
            Ok((shard, range, places, all))
        });
        with_kinds.collect::<Result<Vec<_>, Invalid>>()?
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

/// Makes as few proposals of shards' commands as their groups allow.
fn by_group(commands: Vec<(ShardId, usize, Body)>, group_of: impl Fn(ShardId) -> ShardId) -> Vec<Parts> {
    let encode = |(shard, events, body)| (group_of(shard), shard, events, Node::encoded(shard, body));
    let mut commands: Vec<_> = commands.into_iter().map(encode).collect();
    commands.sort_unstable_by_key(|(group, shard, ..)| (*group, *shard));
    let (mut left, mut all) = (commands.into_iter().peekable(), Vec::new());
    while let Some((group, shard, events, command)) = left.next() {
        let (mut bytes, mut commands, mut shards) = (command.len(), vec![command], vec![(shard, events)]);
        while let Some((_, shard, events, command)) =
            left.next_if(|(of, .., next)| *of == group && bytes + next.len() <= PROPOSAL_BYTES_MAX)
        {
            bytes += command.len();
            commands.push(command);
            shards.push((shard, events));
        }
        all.push(Parts { proposal: Arc::new(Proposal { shard, commands, room: Room::Needed }), shards });
    }
    all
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
        let (meta, mut begun) = (self.meta(), Vec::new());
        for parts in by_group(cut(&game, request)?, |shard| meta.group_of(shard)) {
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

    /// Returns what became of parts that were answered so; those that were cut for a shard as it was are stored now.
    async fn results(
        self: Arc<Self>,
        game: &Game,
        parts: Parts,
        answers: Result<Vec<Answer>, Unanswered>,
    ) -> Vec<PartResult> {
        let (mut results, mut answers) = (Vec::with_capacity(parts.shards.len()), answers.map(Vec::into_iter));
        let mut again = Vec::new();
        for ((shard, events), command) in parts.shards.into_iter().zip(&parts.proposal.commands) {
            let outcome = match &mut answers {
                Ok(answers) => outcome_of(shard, answers.next()),
                Err(why) => Err((*why).into()),
            };
            if outcome.as_ref().is_ok_and(is_rerouted) {
                again.push(self.clone().append_again(game.record.name.clone(), command.clone()));
            } else {
                results.push(answered(shard, events, outcome));
            }
        }
        results.extend(join_all(again).await.into_iter().flatten());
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
        let properties = all_kinds(check_events(&request.events)?.iter().flatten())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_of_one_group_and_bounded() {
        let part = |(shard, bytes)| {
            let events = vec![Event { properties: " ".repeat(bytes), ..Event::default() }];
            (ShardId(shard), 1, Body::Append(AppendEvents { events, ..AppendEvents::default() }))
        };
        let half = PROPOSAL_BYTES_MAX / 2;
        let parts = [(11, half), (20, 1), (12, 1), (13, half), (21, 1), (14, 4 * half)].map(part);
        let all = by_group(parts.into(), |shard| ShardId(shard.0 / 10));
        let shards: Vec<Vec<_>> =
            all.iter().map(|parts| parts.shards.iter().map(|(shard, _)| shard.0).collect()).collect();
        assert_eq!(shards, [vec![11, 12], vec![13], vec![14], vec![20, 21]]);
    }

    #[test]
    fn names_that_no_message_between_nodes_would_hold_are_refused() {
        let names: EventKinds<'_> = (0..16_000).map(|name| (format!("{name:0250}").into(), Kinds::default())).collect();
        assert!(all_kinds(names.iter().take(8_000)).is_ok());
        assert!(matches!(all_kinds(names.iter()), Err(Invalid::TooLarge { .. })));
    }
}
