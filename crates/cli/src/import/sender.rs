//! Sends an import's batches and counts the results. Without a manifest, it also reads skipped events back.

use std::collections::VecDeque;

use futures::TryStreamExt;
use galoo_client::{Answer, AppendStream, Client, Producer, Stored};
use galoo_import::{manifest::Manifest, read_back::ReadBack};
use galoo_proto::{
    command::{BatchId, rejection::Reason},
    data::{AppendRequest, EventFilter, ScanGameRequest},
    value::Event,
};

use super::{Batch, CONFLICT_CAUSES, HOW_TO_STORE};
use crate::Failure;

/// Maximum number of batches in flight.
const WINDOW: usize = 32;

/// The connection of one import to its game.
pub(super) struct Sender {
    stream: AppendStream,
    /// The results of the batches that have been acknowledged.
    pub(super) results: Results,
}

/// The results of an import's batches.
pub(super) struct Results {
    client: Client,
    game: String,
    /// The names of the source's repair producers.
    names: Manifest,
    is_recorded: bool,
    /// Whether the declared event types decide the types of the values.
    is_untyped: bool,
    /// Without a manifest: the events of each unacknowledged batch, with their line numbers.
    in_flight: VecDeque<Vec<(u64, Event)>>,
    pub(super) counts: Stored,
    pub(super) read_back: ReadBack,
}

impl Sender {
    /// Registers the source and opens its stream. `is_recorded` tells whether the source has a manifest.
    pub(super) async fn open(
        client: &Client,
        game: &str,
        source: &str,
        is_recorded: bool,
        is_table: bool,
    ) -> Result<Self, Failure> {
        // Without a manifest, the events are compared with the stored ones, so those must be the same.
        let is_untyped = is_table && is_recorded;
        let stream =
            Producer::register(client, game, source).await?.undoable().untyped(is_untyped).stream(WINDOW).await?;
        let results = Results {
            client: client.clone(),
            game: game.to_owned(),
            names: Manifest::of(source),
            is_recorded,
            is_untyped,
            in_flight: VecDeque::new(),
            counts: Stored::default(),
            read_back: ReadBack::default(),
        };
        Ok(Self { stream, results })
    }

    /// Sends a run's main batch, and stores its repairs.
    pub(super) async fn send(&mut self, batch: Batch) -> Result<(), Failure> {
        let Batch { number, may_grow, line_first, content, events, repairs, .. } = batch;
        if !events.is_empty() {
            // Without a manifest, a duplicate batch may differ from the stored one. Retain its events so that they can
            // be compared with the stored events.
            if !self.results.is_recorded {
                let lines = content.offsets().map(|offset| line_first + offset as u64);
                self.results.in_flight.push_back(lines.zip(events.iter().cloned()).collect());
            }
            let responses = self.stream.send(number, events, may_grow).await.map_err(append_failure)?;
            self.results.take(responses).await?;
        }
        self.results.store_repairs(number, repairs).await
    }

    /// Waits for the remaining batches, and checks the skipped events that have not been checked yet.
    pub(super) async fn finish(self) -> Result<Results, Failure> {
        let Self { stream, mut results } = self;
        let responses = stream.finish().await.map_err(append_failure)?;
        results.take(responses).await?;
        results.scan().await?;
        Ok(results)
    }
}

impl Results {
    fn count(&mut self, stored: Stored) {
        self.counts.stored += stored.stored;
        self.counts.duplicates += stored.duplicates;
    }

    async fn take(&mut self, responses: Vec<Answer>) -> Result<(), Failure> {
        for response in responses {
            self.count(response.stored);

            // Responses arrive in the order of the batches. The queue is empty if the source has a manifest.
            let events = self.in_flight.pop_front().unwrap_or_default();
            if response.stored.duplicates > 0 {
                events.iter().for_each(|(line, event)| self.read_back.add(*line, event));
            }
        }
        if self.read_back.is_full() { self.scan().await } else { Ok(()) }
    }

    async fn store_repairs(&mut self, run: u64, events: Vec<Event>) -> Result<(), Failure> {
        if events.is_empty() {
            return Ok(());
        }

        let (producer_id, number) = self.names.repair_batch(run);
        let stamp = Producer::register(&self.client, &self.game, &producer_id).await?.undoable().stamp(number, 0);
        let producer = Some(BatchId { may_grow: true, is_untyped: self.is_untyped, ..stamp });
        let request = AppendRequest { game: self.game.clone(), producer, events };

        let stored = self.client.append(request).await.map_err(append_failure)?;
        self.count(stored);
        Ok(())
    }

    /// Compares the skipped events with the stored ones.
    async fn scan(&mut self) -> Result<(), Failure> {
        scan(&self.client, &self.game, &mut self.read_back).await
    }
}

/// Scans the game for the events of `read_back`, and ends its round.
async fn scan(client: &Client, game: &str, read_back: &mut ReadBack) -> Result<(), Failure> {
    let Some(times_ms) = read_back.times_ms() else { return Ok(()) };
    let filter = EventFilter { from_ms: Some(times_ms.start), to_ms: Some(times_ms.end), ..Default::default() };
    let request = ScanGameRequest { game: game.to_owned(), filter: Some(filter), ..Default::default() };
    let mut pages = Box::pin(client.scan_game(request).await?);
    while let Some(page) = pages.try_next().await? {
        page.events.iter().filter_map(|stored| stored.event.as_ref()).for_each(|event| read_back.found(event));
    }
    read_back.end_round();
    Ok(())
}

/// Returns whether the game has at least one of `events`.
pub(super) async fn is_any_stored(client: &Client, game: &str, events: Vec<Event>) -> Result<bool, Failure> {
    let (mut read_back, count) = (ReadBack::default(), events.len() as u64);
    for (line, event) in (1..).zip(events) {
        // Without its id, an event is checked even if an earlier one has the same id.
        read_back.add(line, &Event { event_id: String::new(), ..event });
    }
    scan(client, game, &mut read_back).await?;
    Ok(read_back.missing.count() + read_back.unverified.count() < count)
}

/// Converts an append error, adding the likely causes of a conflict or a fence.
fn append_failure(error: galoo_client::Error) -> Failure {
    let reason = match &error {
        galoo_client::Error::Rejected { rejection, .. } => rejection.reason(),
        _ => Reason::Unspecified,
    };
    let is_conflict = reason == Reason::BatchConflict;
    match Failure::from(error) {
        Failure::Refused(message) if is_conflict => Failure::Refused(format!(
            "{message}. A batch has up to 1,000 lines, and the first is number 0. {CONFLICT_CAUSES}\n{HOW_TO_STORE}"
        )),
        Failure::Refused(message) if reason == Reason::ProducerFenced => Failure::Refused(format!(
            "{message}. An undo of this import has begun. Complete it with --undo, and then import the input again."
        )),
        Failure::Refused(message) if message.contains("ingest policy") => Failure::Refused(format!(
            "{message}. Change the policy and repeat the import. To correct the input instead, first undo this import \
             with --undo."
        )),
        failure => failure,
    }
}
