//! The write path: event batches partitioned by shard, player mutations and producer registrations.

use std::{borrow::Cow, collections::HashMap, net::IpAddr, sync::Arc};

use bytes::Bytes;
use foldhash::fast::RandomState;
use futures::future::join_all;
use galoo_cluster::{
    pipeline::Plan,
    router::{Game, ShardPart},
};
use galoo_proto::{
    ClusterVersion, Hlc, ShardId, Token, TokenRange,
    command::{
        AppendEvents, AppendParts, Appended, BatchId, Idempotency, MutatePlayer, Mutated, Outcome, PropertyKinds,
        RegisterProducer, Rejection, Verdict, WithheldEvent, append_parts, command::Body, outcome, rejection::Reason,
    },
    data,
    ids::producer_group,
    limits::{CLOCKS_APART_MS_MAX, EVENT_TIME_UNSET, JSON_DEPTH_MAX},
    validate::{self, Invalid},
    value::{Event, Mutation, mutation::Change, value::Kind},
};
use galoo_storage::properties::{self, Profile};
use prost::{Message, encoding::message::encoded_len_repeated};
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    expiries, idempotency,
    reroute::{is_out_of_order, is_rerouted, parts_of},
};
use crate::{
    Dispatcher, NodeError, Writes,
    dispatcher::forward::{CapacityCheck, Proposal, ProposeFailure, outcome_of},
    error::unexpected,
    ingest::batch::Screened,
    service::append_stream::StreamPosition,
};

/// The properties of an append that are not in its request.
#[derive(Clone, Debug, Default)]
pub struct AppendOptions {
    /// An idempotency key, instead of a producer.
    pub key: Option<String>,
    /// The time of the events without one, which a retry need not repeat. Without it, such events are invalid.
    pub default_time_ms: Option<i64>,
    /// The client's clock when it sent this attempt, in Unix milliseconds.
    pub sent_at_ms: Option<i64>,
    /// The result of [`crate::Access::player_address`]. It is only used to look up a location.
    pub address: Option<IpAddr>,
    /// An event that the game's ingest policy rejects gets a notice, instead of failing the batch.
    pub rejects_singly: bool,
    /// The game's ingest policy does not apply, because the events have already passed it.
    pub is_exempt: bool,
}

/// The result of one shard's part of a batch.
pub struct PartResult {
    /// The shard.
    pub shard: ShardId,
    /// The tokens of the part's players are in this range, and those of the batch's other players are not.
    pub range: TokenRange,
    /// Number of events in the part.
    pub events: usize,
    /// The shard's acceptance or rejection, or an error if it returned neither.
    pub result: Result<Result<Appended, Rejection>, NodeError>,
    /// The events that the game's ingest policy has flagged, in batch order.
    pub notices: Vec<data::EventNotice>,
    /// The shard's record of the quarantined and rejected events. After a split, it includes those of other parts.
    pub(super) withheld: Vec<WithheldEvent>,
}

/// Returns the error of a batch if the game's ingest policy has rejected all its parts.
pub fn batch_rejection(parts: &[PartResult]) -> Option<NodeError> {
    let mut detail = None;
    for part in parts {
        match &part.result {
            Ok(Err(rejection)) if rejection.reason() == Reason::EventRejected => detail = Some(&rejection.detail),
            _ => return None,
        }
    }
    Some(Invalid::Rejected(detail?.clone()).into())
}

impl PartResult {
    /// Creates a result without notices.
    pub fn new(
        shard: ShardId,
        range: TokenRange,
        events: usize,
        result: Result<Result<Appended, Rejection>, NodeError>,
    ) -> Self {
        Self { shard, range, events, result, notices: Vec::new(), withheld: Vec::new() }
    }

    /// Returns the number of events that were neither dropped, quarantined nor rejected by the game's ingest policy.
    pub fn accepted(&self) -> usize {
        let withheld = self.notices.iter().filter(|notice| notice.status() != data::event_notice::Status::Warned);
        self.events - withheld.count()
    }

    /// Returns the number of newly stored events, which is 0 for a duplicate.
    fn stored(&self) -> u64 {
        match self.result {
            Ok(Ok(Appended { count, duplicate: false, .. })) => count.into(),
            _ => 0,
        }
    }

    /// Returns whether the part was stored or permanently rejected, so that the client has no reason to resend it.
    pub(crate) fn is_decided(&self) -> bool {
        match &self.result {
            Ok(Ok(_)) => true,
            Ok(Err(rejection)) => rejection.reason() != Reason::Reroute,
            Err(_) => false,
        }
    }
}

/// Maximum bytes of events in a multi-shard command. Further parts start a new command, so that no command exceeds the
/// message limit between nodes.
const PARTS_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of a command's property list, which repeats the names in its events. A larger request is rejected.
const PROPERTY_LIST_BYTES_MAX: usize = 2 << 20;

/// One command with the parts of a batch for shards of the same group.
struct Parts {
    command: Bytes,
    shards: Vec<PartTarget>,
}

/// The destination and the size of one part.
#[derive(Clone, Copy)]
pub(crate) struct PartTarget {
    pub(crate) shard: ShardId,
    pub(crate) range: TokenRange,
    pub(crate) events: usize,
}

/// Converts a shard's outcome into a [`PartResult`].
pub(super) fn part_result(target: PartTarget, outcome: Result<Outcome, NodeError>) -> PartResult {
    let PartTarget { shard, range, events } = target;
    let mut withheld = Vec::new();
    let result = outcome.and_then(|outcome| match outcome.result {
        Some(outcome::Result::Appended(appended)) => Ok(Ok(appended)),
        Some(outcome::Result::AppendedExcept(except)) => {
            withheld = except.withheld;
            Ok(Ok(except.appended.unwrap_or_default()))
        }
        Some(outcome::Result::Rejected(rejection)) => Ok(Err(rejection)),
        _ => Err(NodeError::OutcomeUnknown { shard }),
    });
    PartResult { withheld, ..PartResult::new(shard, range, events, result) }
}

/// Returns whether the node, rather than the client, retries a part with this outcome.
fn needs_retry(outcome: &Outcome) -> bool {
    is_rerouted(outcome) || is_out_of_order(outcome)
}

/// Maximum bytes of a value that an error message quotes.
const QUOTED_BYTES_MAX: usize = 80;

pub(crate) fn truncate_for_message(text: &str) -> String {
    let mut end = text.len().min(QUOTED_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    if end < text.len() { format!("{}…", &text[..end]) } else { text.to_owned() }
}

/// Returns whether a batch comes from an import, whose producer is named after its file or source.
pub(super) fn is_import(batch: &BatchId) -> bool {
    ["file:", "source:"].iter().any(|prefix| batch.producer_id.starts_with(prefix))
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

/// Checks that the JSON values in a mutation are well-formed and within the depth limit.
pub(crate) fn check_json(mutations: &[Mutation]) -> Result<(), Invalid> {
    let put = mutations.iter().filter_map(|mutation| match mutation.change.as_ref()? {
        Change::Put(value) | Change::SetAdd(value) | Change::SetRemove(value) => Some(value),
        Change::MergePatch(patch) => Some(patch),
        Change::Min(_) | Change::Max(_) => None,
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
            Ok(_) if depth > JSON_DEPTH_MAX => format!("nesting depth is {depth}; the limit is {JSON_DEPTH_MAX}"),
            Ok(_) => continue,
        };
        return Err(Invalid::Json { field: "value", value: truncate_for_message(text), reason });
    }
    Ok(())
}

/// Fails if a client has set a field that only the node may set. The node knows whether every replica applies it.
pub(super) fn refuse_server_fields(mutations: &[Mutation]) -> Result<(), NodeError> {
    let has_server_field = |mutation: &Mutation| {
        mutation.is_maintenance || mutation.uses_own_expiry || !mutation.restored_entries.is_empty()
    };
    if mutations.iter().any(has_server_field) {
        let message = "only the server sets mutations.is_maintenance, mutations.restored_entries and \
                       mutations.uses_own_expiry; set is_maintenance on the transaction, or roll the player back";
        return Err(NodeError::InvalidRequest(message.to_owned()));
    }
    Ok(())
}

/// Names and kinds of one event's properties.
pub(crate) type EventKinds<'a> = Vec<(Cow<'a, str>, Profile)>;

/// Checks every event of a batch and returns the kinds of each event's properties.
pub(super) fn check_events(events: &[Event]) -> Result<Vec<EventKinds<'_>>, Invalid> {
    validate::batch(events)?;
    check_each(events)
}

fn check_each(events: &[Event]) -> Result<Vec<EventKinds<'_>>, Invalid> {
    events.iter().map(|event| validate::event(event).and_then(|()| check_properties(event))).collect()
}

pub(crate) fn check_properties(event: &Event) -> Result<EventKinds<'_>, Invalid> {
    properties::check_profiles(&event.properties).map_err(|error| Invalid::Json {
        field: "properties",
        value: truncate_for_message(&event.properties),
        reason: error.to_string(),
    })
}

/// Checks one event as [`crate::Writes::append_with`] does, so that a protocol can reject it without its whole
/// batch.
pub fn check_event(event: &Event) -> Result<(), Invalid> {
    validate::event_ids_and_size(event)?;
    if event.event_time_ms != EVENT_TIME_UNSET {
        validate::event_time(event.event_time_ms)?;
    }
    check_properties(event).map(drop)
}

/// Returns the union of each property's kinds, sorted by name so that a command's bytes depend only on its events.
pub(crate) fn all_kinds<'a>(
    kinds: impl Iterator<Item = &'a (Cow<'a, str>, Profile)>,
) -> Result<Vec<PropertyKinds>, Invalid> {
    // A batch of wide events repeats about a hundred names, so they are sorted once instead of searched in order.
    let mut all: HashMap<&str, Profile, RandomState> = HashMap::with_capacity_and_hasher(128, RandomState::default());
    for (name, kind) in kinds {
        let merged = all.entry(name.as_ref()).or_default();
        *merged = merged.with(*kind);
    }
    let mut all: Vec<_> =
        all.into_iter().map(|(name, kinds)| PropertyKinds { name: name.to_owned(), kinds: kinds.bits() }).collect();
    all.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    let value = encoded_len_repeated(1, &all) as u64;
    let max = PROPERTY_LIST_BYTES_MAX as u64;
    if value <= max {
        Ok(all)
    } else {
        Err(Invalid::TooLarge { field: "total bytes of distinct property names", value, max })
    }
}

/// Validates a batch and partitions it into as few commands as its shards' groups allow.
///
/// `plan` receives the ranges of the parts in token order. Its result is returned with the commands.
fn partition_batch(
    version: ClusterVersion,
    game: &Game,
    request: data::AppendRequest,
    idempotency: Option<Idempotency>,
    screened: Option<&Screened>,
    plan: impl FnOnce(&[TokenRange]) -> Plan,
) -> Result<(Vec<Parts>, Plan), Invalid> {
    let data::AppendRequest { producer: batch, mut events, .. } = request;
    check_batch(batch.as_ref())?;
    // The size of a screened batch was checked before the rules changed it.
    let kinds = if screened.is_some() { check_each(&events)? } else { check_events(&events)? };
    let is_stored = |index: &usize| screened.is_none_or(|screened| screened.verdict(*index) == Verdict::Store);

    // Partition the events by shard, and order the parts so that those of one group are adjacent.
    let partition = game.partition(events.iter().map(|event| event.player_id.as_str()));
    let bytes = |part: &ShardPart<'_>| part.indexes().map(|index| validate::event_bytes(&events[index])).sum::<usize>();
    let mut parts: Vec<_> = partition.parts().map(|part| (part, bytes(&part))).collect();
    parts.sort_unstable_by_key(|(part, _)| (part.group, part.shard));

    // Adjacent parts share a command until the group changes or the command would exceed its size limit.
    let mut command_bytes = 0;
    let batches = parts.chunk_by(|(before, bytes), (next, next_bytes)| {
        command_bytes += bytes;
        let fits = before.group == next.group && command_bytes + next_bytes <= PARTS_BYTES_MAX;
        if !fits {
            command_bytes = 0;
        }
        fits
    });

    // `kinds` borrows the events, so every property list is built before the events move into their commands.
    let with_properties = batches.map(|parts| {
        let indexes = parts.iter().flat_map(|(part, _)| part.indexes()).filter(is_stored);
        all_kinds(indexes.flat_map(|index| &kinds[index])).map(|properties| (parts, properties))
    });
    let batches = with_properties.collect::<Result<Vec<_>, Invalid>>()?;
    drop(kinds);

    // In a stream, the plan gives each part the predecessor that its shard must have stored first.
    let ranges: Vec<_> = partition.parts().map(|part| part.range).collect();
    let plan = plan(&ranges);
    let after = |range: &TokenRange| match &plan {
        Plan::Now(after) => *after.get(ranges.binary_search(range).ok()?)?,
        Plan::Deferred => None,
    };

    let may_grow = batch.as_ref().is_some_and(|batch| batch.may_grow);
    // The indexes of the events place the notices. A shard also needs them to find the new events of a batch that has
    // grown since before a split.
    let number = |index: usize| u32::try_from(index).unwrap_or(u32::MAX);
    let batch_events = if may_grow { number(events.len()) } else { 0 };

    let commands = batches.into_iter().map(|(parts, properties)| {
        let target =
            |part: &ShardPart<'_>| PartTarget { shard: part.shard, range: part.range, events: part.indexes().len() };
        let shards: Vec<_> = parts.iter().map(|(part, _)| target(part)).collect();
        let parts = parts.iter().map(|(part, _)| append_parts::Part {
            shard: part.shard.0,
            range: Some(part.range.into()),
            events: part.indexes().map(|index| std::mem::take(&mut events[index])).collect(),
            places: part.indexes().map(number).collect(),
            after: after(&part.range),
            screening: None,
        });
        let parts = parts.map(|mut part| {
            part.screening = screened.map(|screened| screened.screening(&part.places, &part.events));
            part
        });
        let batch = batch.clone();

        // A single part is sent as a plain append.
        let body = match <[append_parts::Part; 1]>::try_from(parts.collect::<Vec<_>>()) {
            Ok([append_parts::Part { range, events, places: indexes, after, screening, .. }]) => {
                Body::Append(AppendEvents {
                    range,
                    batch,
                    events,
                    properties,
                    places: indexes,
                    batch_events,
                    after,
                    idempotency,
                    screening,
                })
            }
            Err(parts) => Body::AppendParts(AppendParts { batch, properties, batch_events, parts, idempotency }),
        };
        Parts { command: Dispatcher::encode_command(version, shards[0].shard, body), shards }
    });
    let commands: Vec<Parts> = commands.collect();
    Ok((commands, plan))
}

impl Writes {
    /// Stores a batch. Each shard's part is atomic and has its own result.
    ///
    /// # Errors
    /// An error means that nothing was stored.
    pub async fn append(self: &Arc<Self>, request: data::AppendRequest) -> Result<Vec<PartResult>, NodeError> {
        self.append_with(request, AppendOptions::default()).await
    }

    /// Like [`Self::append`], with an idempotency key instead of a producer.
    pub async fn append_once(
        self: &Arc<Self>,
        request: data::AppendRequest,
        key: &str,
    ) -> Result<Vec<PartResult>, NodeError> {
        let default_time_ms = Some(self.clock.cluster_time_ms().cast_signed());
        let options = AppendOptions { key: Some(key.to_owned()), default_time_ms, ..AppendOptions::default() };
        self.append_with(request, options).await
    }

    /// Like [`Self::append`], with options.
    pub async fn append_with(
        self: &Arc<Self>,
        request: data::AppendRequest,
        options: AppendOptions,
    ) -> Result<Vec<PartResult>, NodeError> {
        if let Some(key) = &options.key {
            validate::idempotency_key(key)?;
            if request.producer.is_some() {
                return Err(Invalid::Together { fields: "producer and idempotency-key" }.into());
            }
        }

        let parts = self.begin_append(request, options, None).await?.await;
        batch_rejection(&parts).map_or(Ok(parts), Err)
    }

    /// Submits a batch and returns a future of the results of its parts.
    ///
    /// A batch with a `position` is stored after the earlier batches of its stream.
    ///
    /// # Errors
    /// An error means that nothing was stored.
    pub(crate) async fn begin_append(
        self: &Arc<Self>,
        mut request: data::AppendRequest,
        options: AppendOptions,
        position: Option<StreamPosition>,
    ) -> Result<impl Future<Output = Vec<PartResult>> + use<>, NodeError> {
        let game = self.dispatcher.game(&request.game).await?;
        self.check_registration(&game, request.producer.as_ref())?;
        if request.producer.as_ref().is_some_and(is_import) {
            self.local.compaction_backlog().admit_import().await;
        }

        // The hash comes first, because the times and the policy can differ between retries.
        let idempotency = options.key.as_deref().map(|key| idempotency::of_append(key, &request.events));
        self.renew_blocked_aliases(&game).await;
        let screened = self.screen_append(&game, &mut request, &options)?.map(Arc::new);

        let version = self.local.cluster_version();
        self.activity.sample_players(&game, request.events.iter().map(|event| event.player_id.as_str()));
        let (commands, plan) =
            partition_batch(version, &game, request, idempotency, screened.as_deref(), |ranges| match &position {
                Some(position) => position.plan(ranges),
                None => Plan::Now(Vec::new()),
            })?;
        self.activity
            .count_shards(commands.iter().flat_map(|parts| &parts.shards).map(|part| (part.shard, part.events)));

        // The plan names no predecessors, so the batch waits here to keep the order of its stream.
        if let (Plan::Deferred, Some(position), Some(first)) = (&plan, &position, commands.first()) {
            position.wait_for_predecessors().await.map_err(|blocked| blocked.error(first.shards[0].shard))?;
        }

        // Submit every command before awaiting any outcome, so that the groups replicate in parallel and a later batch
        // is queued after this one.
        let count = commands.iter().map(|parts| parts.shards.len()).sum();
        let mut submitted = Vec::with_capacity(commands.len());
        for parts in commands {
            let shard = parts.shards[0].shard;
            let command = parts.command.clone();
            let writes = self.clone();
            let game = game.clone();
            let position = position.clone();
            let screened = screened.clone();
            let pending = self
                .dispatcher
                .replicate_proposal(Proposal { shard, command, capacity: CapacityCheck::Required })
                .await;
            submitted.push(async move {
                let outcome = async { outcome_of(shard, pending?.await?) }.await;
                let screened = screened.as_deref();
                let command = parts.command.clone();
                let mut results = writes.collect_part_results(&game, parts, outcome, position.as_ref(), screened).await;
                if screened.is_some_and(|screened| !screened.is_clean())
                    || results.iter().any(|part| !part.withheld.is_empty())
                {
                    // Boxed, so that this rare path does not enlarge the future of every command.
                    Box::pin(writes.finish_screening(screened, &command, &mut results)).await;
                }
                results
            });
        }
        Ok(async move {
            let mut results = Vec::with_capacity(count);
            join_all(submitted).await.iter_mut().for_each(|of_command| results.append(of_command));
            metrics::counter!("galoo_events_stored_total").increment(results.iter().map(PartResult::stored).sum());
            results
        })
    }

    /// Converts a command's outcome into one result per part, and retries the parts that had a stale token range or
    /// arrived before their predecessor.
    async fn collect_part_results(
        self: &Arc<Self>,
        game: &Game,
        parts: Parts,
        outcome: Result<Outcome, ProposeFailure>,
        position: Option<&StreamPosition>,
        screened: Option<&Screened>,
    ) -> Vec<PartResult> {
        let count = parts.shards.len();
        let outcomes = match outcome {
            Ok(Outcome { result: Some(outcome::Result::PartsAnswered(all)) }) if all.outcomes.len() == count => {
                all.outcomes
            }
            // The command has one part, or the group rejected it as a whole.
            Ok(outcome) => vec![outcome; count],
            Err(failure) => {
                let failed = |target| part_result(target, Err(failure.into()));
                return parts.shards.into_iter().map(failed).collect();
            }
        };

        // The command is decoded only if a part must be retried, which is rare.
        let sent = if outcomes.iter().any(needs_retry) { parts_of(&parts.command) } else { Vec::new() };
        let mut sent = sent.into_iter();
        let mut results = Vec::with_capacity(count);
        let mut retries = Vec::new();
        debug_assert_eq!(outcomes.len(), count, "each part has one outcome");
        for (target, outcome) in parts.shards.into_iter().zip(outcomes) {
            match sent.next() {
                // Boxed, so that this rare path does not enlarge the future of every command.
                Some(part) if needs_retry(&outcome) => {
                    retries.push(Box::pin(self.retry_part(&game.record.name, target, part, position, screened)));
                }
                _ => results.push(part_result(target, Ok(outcome))),
            }
        }

        if !retries.is_empty() {
            results.extend(join_all(retries).await.into_iter().flatten());
        }
        results
    }

    /// Rejects a registration time in the future. After a shard evicts a producer, it rejects every producer that
    /// registered earlier.
    fn check_registration(&self, game: &Game, batch: Option<&BatchId>) -> Result<(), Invalid> {
        let latest = |time: Hlc| Hlc::from_millis(time.millis() + CLOCKS_APART_MS_MAX).0;
        let value = batch.map_or(0, |batch| batch.registered_at);
        let now = self.clock.now();
        if value <= latest(now) {
            return Ok(());
        }

        // A shard whose HLC was advanced by a wrong clock stays ahead for a while, and so do its registration times.
        let here = game.shards.iter().filter_map(|(shard, _)| self.reads.stale_view(shard).ok());
        let max = latest(here.map(|view| view.hlc()).fold(now, Ord::max));
        if value <= max { Ok(()) } else { Err(Invalid::TooLarge { field: "producer.registered_at", value, max }) }
    }

    /// Atomically changes one player's state and stores the accompanying events.
    pub async fn mutate(
        self: &Arc<Self>,
        request: data::MutateRequest,
    ) -> Result<Result<Mutated, Rejection>, NodeError> {
        let game = self.dispatcher.game(&request.game).await?;
        validate::change(&request)?;
        check_json(&request.mutations)?;
        refuse_server_fields(&request.mutations)?;
        self.check_conditions(&request.preconditions, &request.mutations)?;
        check_batch(request.producer.as_ref())?;
        self.check_registration(&game, request.producer.as_ref())?;

        self.activity.count_operations(&game, std::iter::once(request.player_id.as_str()));
        let token = Token::of(&request.player_id);
        let mut mutate = MutatePlayer {
            player_id: request.player_id,
            preconditions: request.preconditions,
            mutations: request.mutations,
            events: request.events,
            ..MutatePlayer::default()
        };
        if !mutate.events.is_empty() {
            self.renew_blocked_aliases(&game).await;
        }
        // The hash precedes every change by this node, which a retry through another node may not repeat.
        mutate.content_hash = request.producer.is_some().then(|| xxh3_64(&mutate.encode_to_vec()));
        self.screen_mutation(&game, &mut mutate, request.producer.is_some())?;
        expiries::check_conserved(&game.record, &mutate.mutations, |_| false)?;
        expiries::mark_own(&mut mutate.mutations, self.local.cluster_version());
        let properties = all_kinds(check_events(&mutate.events)?.iter().flatten())?;
        let events = mutate.events.len() as u64;
        let body = Body::Mutate(MutatePlayer { batch: request.producer, properties, ..mutate });
        let (shard, outcome, command) = self.propose_and_keep(&request.game, token, body).await?;

        match outcome.result {
            Some(outcome::Result::ClaimsNeeded(needed)) => {
                Box::pin(self.mutate_with_claims(game, &command, needed)).await
            }
            Some(outcome::Result::Mutated(mutated)) => {
                let stored = if mutated.duplicate { 0 } else { events };
                metrics::counter!("galoo_events_stored_total").increment(stored);
                Ok(Ok(mutated))
            }
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::EventRejected => {
                Err(Invalid::Rejected(rejection.detail).into())
            }
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() != Reason::Reroute => Ok(Err(rejection)),
            _ => Err(NodeError::OutcomeUnknown { shard }),
        }
    }

    /// Registers a producer and returns the time of its first registration. Idempotent.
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

    /// Advances a shard's GC time, before which its state can no longer be read.
    pub async fn move_gc_time(self: &Arc<Self>, shard: ShardId, to: Hlc) -> Result<(), NodeError> {
        let outcome =
            self.dispatcher.propose(shard, Body::MoveGcTime(galoo_proto::command::MoveGcTime { to: to.0 })).await?;
        match &outcome.result {
            Some(outcome::Result::GcTimeMoved(_)) => Ok(()),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Advances a shard's retention cutoff, before which its events can no longer be read.
    pub async fn drop_events_before(self: &Arc<Self>, shard: ShardId, time_ms: i64) -> Result<(), NodeError> {
        let body = Body::DropEventsBefore(galoo_proto::command::DropEventsBefore { time_ms });
        let outcome = self.dispatcher.propose(shard, body).await?;
        match &outcome.result {
            Some(outcome::Result::EventsDropped(_)) => Ok(()),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Seals `chunk` if it is still the shard's open chunk. Returns whether it was sealed.
    pub async fn seal_chunk(self: &Arc<Self>, shard: ShardId, chunk: galoo_proto::ChunkId) -> Result<bool, NodeError> {
        let outcome = self.dispatcher.propose(shard, Body::Seal(galoo_proto::command::Seal { chunk: chunk.0 })).await?;
        match &outcome.result {
            Some(outcome::Result::Sealed(sealed)) => Ok(sealed.closed),
            _ => Err(unexpected(shard, &outcome)),
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::shard_map::ShardRanges;

    use super::*;

    #[test]
    fn each_command_targets_one_group_and_is_bounded_in_size() {
        let half = PARTS_BYTES_MAX / 2;
        let sizes = [(11, half), (20, 2), (12, 2), (13, half), (21, 2), (14, half + half / 2)];
        let ranges = TokenRange::cut(6);
        let shards = ranges.iter().zip(sizes).map(|(range, (shard, _))| (*range, ShardId(shard)));
        let shards = ShardRanges::new(shards.collect()).expect("a ring");
        let groups = shards.iter().map(|(shard, _)| ShardId(shard.0 / 10)).collect();
        let game = Game { record: Default::default(), shards, groups, rollups: Vec::new() };
        let event = |(range, (_, bytes)): (&TokenRange, (u64, usize))| Event {
            player_id: (0..).map(|n| format!("p{n}")).find(|id| range.contains(Token::of(id))).expect("some player"),
            event_type: "e".to_owned(),
            properties: format!("{{{}}}", " ".repeat(bytes)),
            ..Event::default()
        };
        let events: Vec<_> = ranges.iter().zip(sizes).map(event).collect();
        let request = data::AppendRequest { events: events.clone(), ..Default::default() };
        let plan = |ranges: &[TokenRange]| Plan::Now((0..ranges.len() as u64).map(Some).collect());
        let (all, _) = partition_batch(ClusterVersion::NEWEST, &game, request, None, None, plan).expect("is valid");
        let after = all.iter().flat_map(|parts| parts_of(&parts.command)).map(|part| part.after);
        assert!(after.eq([0, 2, 3, 5, 1, 4].map(Some)));
        let shards: Vec<Vec<_>> =
            all.iter().map(|parts| parts.shards.iter().map(|target| target.shard.0).collect()).collect();
        assert_eq!(shards, [vec![11, 12], vec![13], vec![14], vec![20, 21]]);
        let sent = all.iter().flat_map(|parts| parts_of(&parts.command)).flat_map(|part| part.events);
        assert!(sent.eq([0, 2, 3, 5, 1, 4].map(|index| events[index].clone())));
    }

    #[test]
    fn an_oversized_property_list_is_rejected() {
        let names: EventKinds<'_> =
            (0..16_000).map(|name| (format!("{name:0250}").into(), Profile::default())).collect();
        assert!(all_kinds(names.iter().take(8_000)).is_ok());
        assert!(matches!(all_kinds(names.iter()), Err(Invalid::TooLarge { .. })));
    }
}
