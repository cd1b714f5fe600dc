//! Sends an import's batches and counts the results.
use galoo_client::{Answer, AppendStream, Client, Producer, Stored};
use galoo_import::manifest::Manifest;
use galoo_proto::{
    command::{BatchId, rejection::Reason},
    data::AppendRequest,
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
    /// Whether the declared event types decide the types of the values.
    is_untyped: bool,
    pub(super) counts: Stored,
}

impl Sender {
    /// Registers the source and opens its stream. With `is_untyped`, the declared event types decide the types of the
    /// values.
    pub(super) async fn open(client: &Client, game: &str, source: &str, is_untyped: bool) -> Result<Self, Failure> {
        let stream =
            Producer::register(client, game, source).await?.undoable().untyped(is_untyped).stream(WINDOW).await?;
        let results = Results {
            client: client.clone(),
            game: game.to_owned(),
            names: Manifest::of(source),
            is_untyped,
            counts: Stored::default(),
        };
        Ok(Self { stream, results })
    }

    /// Sends a run's main batch, and stores its repairs.
    pub(super) async fn send(&mut self, batch: Batch) -> Result<(), Failure> {
        let Batch { number, may_grow, events, repairs, .. } = batch;
        if !events.is_empty() {
            let responses = self.stream.send(number, events, may_grow).await.map_err(append_failure)?;
            self.results.take(responses);
        }
        self.results.store_repairs(number, repairs).await
    }

    /// Waits for the remaining batches.
    pub(super) async fn finish(self) -> Result<Results, Failure> {
        let Self { stream, mut results } = self;
        let responses = stream.finish().await.map_err(append_failure)?;
        results.take(responses);
        Ok(results)
    }
}

impl Results {
    fn count(&mut self, stored: Stored) {
        self.counts.stored += stored.stored;
        self.counts.duplicates += stored.duplicates;
    }

    fn take(&mut self, responses: Vec<Answer>) {
        for response in responses {
            self.count(response.stored);
        }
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
