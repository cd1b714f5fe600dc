//! Sources: load the records of a topic into a game's events exactly once.
//!
//! A source first commits the offset ranges of a batch as an *intent*, with the dead letters of its bad records. It
//! then appends the events as a named producer with the batch's number, and confirms the batch with the next commit.
//! Mapping is deterministic, so a run that finds an open intent sends the same events under the same number, and the
//! shards that already have them skip them. Unlike event ids, a producer's numbers do not expire with time.
//!
//! A shard may evict an idle producer, and then rejects its batches. If the batch cannot have been stored there, the
//! source commits a new producer name and sends the rejected part again. Otherwise the part's records become dead
//! letters, because sending them could store them twice.
//!
//! A record whose event the game's ingest policy rejects becomes a dead letter with the batch's confirmation.
//!
//! The checkpoint's state is the protobuf encoding of [`State`].

mod draft;
mod partitions;
mod rewind;

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use galoo_import::message::MessageMapper;
use galoo_node::{ErrorKind, Node, NodeError, service::AppendOptions};
use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{self, BatchId, rejection::Reason},
    data::{AppendRequest, event_notice::Status},
    pipes::{MappingOption, Pipe, Source, Topic},
    value::Event,
};
use prost::Message;
use tokio::time::sleep;

pub use self::rewind::Rewound;
use self::{
    draft::{Draft, Loaded, Range},
    partitions::Partitions,
};
use crate::{
    backoff,
    checkpoint::{Change, Checkpoint},
    error::{PipeError, blocking},
    journal::DeadLetter,
    runner::Context,
};

/// Attempts of one append before the run fails, which releases its memory.
const ATTEMPTS_MAX: u32 = 3;
/// Partitions whose lag one status reads concurrently.
const LAG_READS_MAX: usize = 8;

#[derive(Clone, PartialEq, Message)]
struct State {
    /// The first offset of each partition that is not yet known to be loaded or rejected.
    #[prost(uint64, repeated, tag = "1")]
    offsets: Vec<u64>,
    /// The number of the open batch, or else of the last one.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// The records of the open batch, in the order of its events. Empty if no batch is open.
    #[prost(message, repeated, tag = "3")]
    intent: Vec<Range>,
    /// The players of the open batch whose events an earlier producer has stored.
    #[prost(message, repeated, tag = "4")]
    stored: Vec<command::TokenRange>,
    /// The number of producers so far, which is part of the current one's name.
    #[prost(uint64, tag = "5")]
    producers: u64,
    /// The registration of the current producer.
    #[prost(fixed64, tag = "6")]
    registered_at: u64,
    /// The start of the producers' names, if the source was [rewound](Rewound). Otherwise empty.
    #[prost(string, tag = "7")]
    producer_stem: String,
    /// The game has later batches of this source than the checkpoint; see [`PipeError::Behind`].
    #[prost(bool, tag = "8")]
    is_behind: bool,
    /// The mapping with which the open batch was formed, because the source may have been altered since.
    #[prost(message, optional, tag = "9")]
    intent_mapping: Option<Mapping>,
}

#[derive(Clone, PartialEq, Message)]
struct Mapping {
    #[prost(message, repeated, tag = "1")]
    options: Vec<MappingOption>,
}

fn producer_stem(state: &State, pipe: &Pipe) -> String {
    match state.producer_stem.as_str() {
        "" => format!("source:pipe/{}/{:x}", pipe.id, pipe.created_hlc),
        stem => stem.to_owned(),
    }
}

fn decode(source: &Source, topic: &Topic, state: &[u8]) -> Result<State, NodeError> {
    let corrupt = |error| NodeError::Internal(format!("the source's checkpoint is corrupt: {error}"));
    let mut state = State::decode(state).map_err(corrupt)?;
    if state.offsets.is_empty() {
        state.offsets.clone_from(&source.start_offsets);
    }
    state.offsets.resize(topic.partitions as usize, 0);
    Ok(state)
}

fn mapper(source: &Source, mapping: &[MappingOption]) -> Result<MessageMapper, NodeError> {
    let options = mapping.iter().map(|option| (option.name.as_str(), option.value.as_str()));
    MessageMapper::new(options, &source.topic, source.detects_fields)
        .map_err(|reason| NodeError::InvalidRequest(format!("invalid mapping: {reason}")))
}

/// Checks a source's mapping.
pub(crate) fn check(source: &Source) -> Result<(), NodeError> {
    mapper(source, &source.mapping).map(drop)
}

/// Returns the number of records that a source has not processed, and when the oldest was stored in Unix milliseconds.
pub(crate) async fn lag(node: &Arc<Node>, source: &Source, state: &[u8]) -> Result<(u64, Option<u64>), NodeError> {
    let topic = node.catalog().topic(&source.topic).await?;
    let offsets = decode(source, &topic, state)?.offsets;
    let starts: Vec<_> =
        (0..).zip(offsets).filter_map(|(index, offset)| Some((topic.partition(index)?, offset))).collect();
    let of_partition = |(id, offset)| async move {
        let mut page = node.writes().read_partition(id, offset, 0).await?;
        if offset < page.start_offset {
            page = node.writes().read_partition(id, page.start_offset, 0).await?;
        }
        let oldest_ms = page.batches.first().map(|batch| Hlc(batch.hlc).millis());
        Ok::<_, NodeError>((page.end_offset.saturating_sub(offset.max(page.start_offset)), oldest_ms))
    };
    let lags: Vec<_> = stream::iter(starts).map(of_partition).buffered(LAG_READS_MAX).try_collect().await?;
    Ok((lags.iter().map(|(lag, _)| lag).sum(), lags.iter().filter_map(|(_, oldest_ms)| *oldest_ms).min()))
}

/// Reads the record of a dead letter from the topic, and maps it. Returns `None` if it has expired or is invalid.
pub(crate) async fn map_again(
    node: &Arc<Node>,
    source: &Source,
    letter: &DeadLetter,
) -> Result<Option<Event>, NodeError> {
    let topic = node.catalog().topic(&source.topic).await?;
    let (Some(partition), Some(start)) = (letter.partition, letter.offset) else { return Ok(None) };
    let Some(id) = topic.partition(partition) else { return Ok(None) };
    let page = node.writes().read_partition(id, start, 0).await?;
    let mut draft = Draft::new(mapper(source, &source.mapping)?, true);
    let map = move || {
        let added = draft.add(Range { partition, start, end: start + 1 }, &page);
        added.map_err(|error| NodeError::InvalidState(error.to_string()))?;
        Ok(draft.events.pop().map(|loaded| loaded.event))
    };
    blocking(map).await
}

/// Loads records until an error occurs or the call is cancelled. A paused source only completes its open batch.
pub(crate) async fn run(context: &Context, source: &Source, checkpoint: &mut Checkpoint) -> Result<(), PipeError> {
    let topic = context.node.catalog().topic(&source.topic).await?;
    let state = decode(source, &topic, checkpoint.state())?;
    if state.is_behind {
        return if context.pipe.paused { Ok(()) } else { Err(PipeError::Behind) };
    }
    let mut partitions = Partitions::new(context, topic, mapper(source, &source.mapping)?);
    let mut loader = Loader { context, source, checkpoint, state, confirmation: None };
    if !loader.state.intent.is_empty() {
        let mapping = loader.state.intent_mapping.as_ref().map_or(&source.mapping, |mapping| &mapping.options);
        let (draft, _reservation) = partitions.read_again(&loader.state.intent, mapper(source, mapping)?).await?;
        context.set_oldest(draft.oldest_ms);
        loader.load(draft.events, true).await?;
        loader.change().dead_letters.extend(draft.rejected);
        loader.commit().await?;
    }
    if context.pipe.paused {
        return Ok(());
    }
    loop {
        loader.state.offsets.resize(partitions.refresh(), 0);
        let (draft, reservation) = partitions.read(&loader.state.offsets).await?;
        context.set_oldest(draft.oldest_ms);
        if !draft.ranges.is_empty() {
            loader.process(draft).await?;
            continue;
        }
        drop(reservation);
        if loader.confirmation.is_some() || !loader.checkpoint.error().is_empty() {
            loader.commit().await?;
        }
        partitions.wait().await;
    }
}

struct Loader<'a> {
    context: &'a Context,
    source: &'a Source,
    checkpoint: &'a mut Checkpoint,
    state: State,
    /// The counts and dead letters that the next commit stores.
    confirmation: Option<Change>,
}

/// The shards' responses to one append.
#[derive(Default)]
struct Responses {
    /// The players whose events are stored.
    stored: Vec<TokenRange>,
    /// The number of those events, except the ones with a repeated event id.
    count: u64,
    /// A failure other than an evicted producer.
    failure: Option<PipeError>,
    has_unknown_outcome: bool,
}

impl Loader<'_> {
    fn change(&mut self) -> &mut Change {
        self.confirmation.get_or_insert_default()
    }

    async fn commit(&mut self) -> Result<(), PipeError> {
        let change = self.confirmation.take().unwrap_or_default();
        self.checkpoint.commit(Change { state: self.state.encode_to_vec(), ..change }).await
    }

    fn producer_id(&self) -> String {
        format!("{}/{}", producer_stem(&self.state, &self.context.pipe), self.state.producers)
    }

    /// Switches to a new producer, which takes effect with the next commit.
    async fn register(&mut self) -> Result<(), PipeError> {
        self.state.producers += 1;
        let Context { node, pipe, .. } = self.context;
        self.state.registered_at = node.writes().register_producer(&pipe.game, &self.producer_id()).await?.0;
        Ok(())
    }

    /// Commits a draft as the next batch, and loads it.
    async fn process(&mut self, draft: Draft) -> Result<(), PipeError> {
        if self.state.producers == 0 {
            self.register().await?;
        }
        self.state.number += 1;
        self.state.intent = draft.ranges;
        self.state.intent_mapping = Some(Mapping { options: self.source.mapping.clone() });
        self.change().dead_letters.extend(draft.rejected);
        if draft.events.is_empty() {
            self.close_batch();
            return self.commit().await;
        }
        self.commit().await?;
        self.load(draft.events, false).await
    }

    fn close_batch(&mut self) {
        self.state.stored.clear();
        self.state.intent_mapping = None;
        for range in std::mem::take(&mut self.state.intent) {
            if let Some(offset) = self.state.offsets.get_mut(range.partition as usize) {
                *offset = range.end;
            }
        }
    }

    /// Stores the events of the open batch, and leaves its confirmation for the next commit.
    async fn load(&mut self, mut events: Vec<Loaded>, mut may_be_stored: bool) -> Result<(), PipeError> {
        let mut stored: Vec<TokenRange> = self.state.stored.iter().map(|range| (*range).into()).collect();
        let mut count = 0;
        let mut attempts = 0;
        retain_outside(&mut events, &stored);
        while !events.is_empty() {
            let responses = self.append(&events, may_be_stored).await?;
            count += responses.count;
            attempts += 1;
            may_be_stored |= responses.has_unknown_outcome;
            // Each shard's part stays the same when the parts of other shards are removed.
            retain_outside(&mut events, &responses.stored);
            stored.extend(responses.stored);
            match responses.failure {
                None if events.is_empty() => break,
                Some(failure) if attempts >= ATTEMPTS_MAX => return Err(failure),
                Some(_) => {}
                None if may_be_stored => {
                    let reason = "the record may or may not be loaded: the source was interrupted, and the game has \
                                  evicted its producer since";
                    self.change().dead_letters.extend(events.drain(..).map(|event| event.rejected(reason)));
                    break;
                }
                None => {
                    self.register().await?;
                    self.state.stored = stored.iter().map(|range| (*range).into()).collect();
                    self.change().delivered += std::mem::take(&mut count);
                    self.commit().await?;
                }
            }
            sleep(backoff::delay(attempts)).await;
        }
        self.change().delivered += count;
        self.close_batch();
        Ok(())
    }

    /// Records that the source is behind, and returns the error that ends the run.
    async fn stop_behind(&mut self) -> PipeError {
        self.state.is_behind = true;
        self.commit().await.err().unwrap_or(PipeError::Behind)
    }

    /// Sends the open batch once. `may_be_stored` says whether an earlier attempt may have reached a shard.
    async fn append(&mut self, events: &[Loaded], may_be_stored: bool) -> Result<Responses, PipeError> {
        // The game may have been dropped, and its name reused.
        self.checkpoint.check_declaration()?;
        let (producer_id, State { number, registered_at, .. }) = (self.producer_id(), &self.state);
        let number = *number;
        let registered_at = *registered_at;
        let request = AppendRequest {
            game: self.context.pipe.game.clone(),
            producer: Some(BatchId { producer_id, number, acked_below: number, registered_at, ..BatchId::default() }),
            events: events.iter().map(|loaded| loaded.event.clone()).collect(),
        };
        let mut responses = Responses::default();
        let options = AppendOptions { rejects_singly: true, ..AppendOptions::default() };
        let parts = self.context.node.writes().append_with(request, options).await?;
        for part in parts {
            let accepted = part.accepted() as u64;
            let repeated = match part.result {
                // A duplicate without a time is older than the batches whose outcomes the shard still has.
                Ok(Ok(appended)) if appended.duplicate && appended.hlc == 0 => return Err(self.stop_behind().await),
                Ok(Ok(appended)) => appended.repeated.into(),
                // The shard stored this batch before retention or compaction removed some of its records.
                Ok(Err(rejection)) if rejection.reason() == Reason::BatchConflict && may_be_stored => 0,
                Ok(Err(rejection)) if rejection.reason() == Reason::BatchConflict => {
                    return Err(self.stop_behind().await);
                }
                Ok(Err(rejection)) if rejection.reason() == Reason::ProducerExpired => continue,
                Ok(Err(rejection)) => {
                    responses.failure = Some(PipeError::Failed(format!("{}: {}", part.shard, rejection.detail)));
                    continue;
                }
                Err(error) => {
                    responses.has_unknown_outcome |= error.kind() == ErrorKind::OutcomeUnknown;
                    responses.failure = Some(error.into());
                    continue;
                }
            };
            for notice in part.notices.iter().filter(|notice| notice.status() == Status::Rejected) {
                // The properties have not passed the rules. A replay reads them from the topic again.
                let mut loaded = events[notice.index as usize].clone();
                "{}".clone_into(&mut loaded.event.properties);
                self.change().dead_letters.push(loaded.rejected(&notice.message));
            }
            responses.count += accepted.saturating_sub(repeated);
            responses.stored.push(part.range);
        }
        Ok(responses)
    }
}

/// Removes the events of the players in `ranges`.
fn retain_outside(events: &mut Vec<Loaded>, ranges: &[TokenRange]) {
    events.retain(|loaded| {
        let token = Token::of(&loaded.event.player_id);
        !ranges.iter().any(|range| range.contains(token))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_state_is_stable() {
        let intent = vec![Range { partition: 1, start: 2, end: 3 }];
        let stored = vec![command::TokenRange::default()];
        let state = State {
            offsets: vec![0, 2],
            number: 4,
            intent,
            stored,
            producers: 5,
            registered_at: 6,
            ..State::default()
        };
        let golden = [10, 2, 0, 2, 16, 4, 26, 6, 8, 1, 16, 2, 24, 3, 34, 0, 40, 5, 49, 6, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(state.encode_to_vec(), golden);
        let source = Source { start_offsets: vec![7, 8], ..Source::default() };
        let topic = Topic { partitions: 2, ..Topic::named("t") };
        assert_eq!(decode(&source, &topic, &golden).unwrap(), state);
        assert_eq!(decode(&source, &topic, &[]).unwrap().offsets, [7, 8]);
    }
}
