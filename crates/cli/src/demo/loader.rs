//! The demo's load: appends events over one stream, applies state mutations in parallel lanes, and counts each write
//! when it is acknowledged.
//!
//! A player's mutations stay in order because each player maps to one lane and each lane has one mutation in flight.
//! Every write carries a producer batch number, so retries during the outage neither lose nor duplicate data.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    io::IsTerminal,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use anyhow::{Context, anyhow};
use futures::future::try_join_all;
use galoo_client::{Answer, AppendStream, Client, Producer};
use galoo_proto::{data::MutateRequest, value::Event};
use galoo_workload::{Config, Simulation, StateChange, StateTally, Step, Tally};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    GAME,
    reporter::{Reporter, grouped},
};
use crate::{
    Connection, Failure,
    import::{Import, ImportArgs},
};

/// Events per batch.
const BATCH_EVENTS: usize = 1_000;
/// Maximum number of batches in flight.
const WINDOW: usize = 32;
/// An upper bound on the number of unacknowledged events.
pub(super) const ON_THE_WAY_MAX: u64 = (BATCH_EVENTS * WINDOW * 2) as u64;
/// Maximum number of generated batches and mutations that wait to be sent.
const PIECES_AHEAD_MAX: usize = 64;
/// Number of lanes, which is the maximum number of mutations in flight.
const LANES: usize = 64;
/// Maximum number of mutations queued in one lane.
const LANE_CHANGES_MAX: usize = 16;

/// The data that the demo loads.
#[derive(Clone)]
pub(super) enum Source {
    /// A simulated game.
    Game(Config),
    /// An NDJSON file, loaded like `galoo import` does.
    File(PathBuf),
}

impl Source {
    pub(super) fn title(&self) -> String {
        match self {
            Self::Game(config) => format!(
                "three nodes, {} events from {} simulated players (seed {}), one kill -9",
                grouped(config.events),
                grouped(u64::from(config.players)),
                config.seed
            ),
            Self::File(file) => format!("three nodes, events from {}, one kill -9", file.display()),
        }
    }
}

/// The progress of the load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Acknowledged events.
    pub(super) events: u64,
    /// Completed fraction of the load, in thousandths.
    pub(super) permille: u64,
}

/// Publishes the load's progress to the progress bar and to a watch channel.
pub(super) struct Meter {
    progress: watch::Sender<Progress>,
    bar: ProgressBar,
    total: u64,
    started: Instant,
}

impl Meter {
    /// Records that `events` are acknowledged. `position` is in events for a simulation and in bytes for a file.
    fn reached(&self, events: u64, position: u64) {
        self.bar.set_position(position);
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the rate is only displayed"
        )]
        let rate = (events as f64 / self.started.elapsed().as_secs_f64()) as u64;
        self.bar.set_message(format!("{} events, {} events/s", grouped(events), grouped(rate)));
        let permille = (position.min(self.total) * 1_000).checked_div(self.total).unwrap_or(1_000);
        self.progress.send_replace(Progress { events, permille });
    }
}

/// Creates the meter for a load. Its progress bar is shown only for human-readable output on a terminal.
pub(super) fn meter(source: &Source, reporter: &mut Reporter) -> anyhow::Result<(Meter, watch::Receiver<Progress>)> {
    let total = match source {
        Source::Game(config) => config.events,
        Source::File(file) => std::fs::metadata(file).with_context(|| format!("cannot read {}", file.display()))?.len(),
    };
    let bar = if reporter.is_human_output() && std::io::stderr().is_terminal() {
        let style = ProgressStyle::with_template("{bar:40} {percent}% {msg}, {eta} left");
        let bar = ProgressBar::new(total);
        if let Ok(style) = style { bar.with_style(style) } else { bar }
    } else {
        ProgressBar::hidden()
    };
    reporter.show(&bar);
    let (progress, watched) = watch::channel(Progress::default());
    Ok((Meter { progress, bar, total, started: Instant::now() }, watched))
}

/// The writes that the cluster acknowledged.
pub(super) struct Loaded {
    pub(super) events: u64,
    /// Number of state mutations.
    pub(super) changes: u64,
    /// The expected event counts and player state. Only a simulation has them.
    pub(super) tally: Option<(Tally, StateTally)>,
}

/// Loads all data from `source`. Invalid lines of a file are written to `rejected.ndjson` in `dir`.
pub(super) async fn load(source: Source, client: Client, dir: PathBuf, meter: Meter) -> Result<Loaded, Failure> {
    match source {
        Source::Game(config) => simulated(config, client, meter).await,
        Source::File(file) => {
            // The import uses `client`, and prints nothing, so the connection options are unused.
            let connection = Connection::default();
            let args = ImportArgs::detecting(file, GAME.to_owned(), dir.join("rejected.ndjson"), connection);
            let import =
                tokio::task::spawn_blocking(|| Import::open(args)).await.context("the reader thread failed")??;
            let imported = import.send(&client, |progress| meter.reached(progress.events, progress.bytes)).await?;
            let report = imported.into_complete_report()?;
            Ok(Loaded { events: report.stored + report.duplicates, changes: 0, tally: None })
        }
    }
}

/// A unit of work produced by the simulation thread.
enum LoadItem {
    Events(Vec<Event>),
    State(StateChange),
}

/// Runs the simulation on a blocking thread and sends its output to `pieces`.
fn play(config: Config, pieces: &mpsc::Sender<LoadItem>) -> anyhow::Result<()> {
    let mut events = Vec::with_capacity(BATCH_EVENTS);
    for step in Simulation::new(config)? {
        let piece = match step {
            Step::State(change) => LoadItem::State(change),
            Step::Event(event) => {
                events.push(event);
                if events.len() < BATCH_EVENTS {
                    continue;
                }
                LoadItem::Events(std::mem::replace(&mut events, Vec::with_capacity(BATCH_EVENTS)))
            }
        };
        if pieces.blocking_send(piece).is_err() {
            return Ok(());
        }
    }
    if !events.is_empty() {
        // The receiver is closed only if the load has already failed.
        let _ = pieces.blocking_send(LoadItem::Events(events));
    }
    Ok(())
}

/// The batches in flight, and the tally of the acknowledged ones.
struct Batches {
    next: u64,
    waiting: VecDeque<Vec<Event>>,
    tally: Tally,
    meter: Meter,
}

impl Batches {
    async fn send(&mut self, stream: &mut AppendStream, events: Vec<Event>) -> Result<(), Failure> {
        self.waiting.push_back(events.clone());
        let responses = stream.send(self.next, events, false).await?;
        self.next += 1;
        self.acknowledged(responses)
    }

    fn acknowledged(&mut self, responses: Vec<Answer>) -> Result<(), Failure> {
        for response in responses {
            let batch = self.waiting.pop_front().context("received a response without a pending batch")?;
            let stored = response.stored.stored + response.stored.duplicates;
            if stored != batch.len() as u64 {
                return Err(
                    anyhow!("batch {} has {} events, but {stored} were stored", response.number, batch.len()).into()
                );
            }
            batch.iter().for_each(|event| self.tally.fold(event));
            self.meter.reached(self.tally.events(), self.tally.events());
        }
        Ok(())
    }
}

/// The number of acknowledged mutations and the state that they produce.
type Acknowledged = Arc<Mutex<(u64, StateTally)>>;

/// Applies one lane's mutations sequentially.
async fn lane(
    client: Client,
    producer: Producer,
    mut changes: mpsc::Receiver<StateChange>,
    acknowledged: Acknowledged,
) -> Result<(), Failure> {
    let mut number = 0;
    while let Some(change) = changes.recv().await {
        let stamp = producer.stamp(number, number);
        let request = MutateRequest {
            game: GAME.to_owned(),
            producer: Some(stamp),
            player_id: change.player_id.clone(),
            mutations: change.mutations.clone(),
            ..Default::default()
        };
        let mutated = client.mutate(request).await?;
        if let Err(rejection) = mutated {
            return Err(anyhow!("a mutation of player {} was rejected: {}", change.player_id, rejection.detail).into());
        }
        number += 1;
        let mut state = acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        state.0 += 1;
        state.1.fold(&change);
    }
    Ok(())
}

async fn simulated(config: Config, client: Client, meter: Meter) -> Result<Loaded, Failure> {
    let (sender, mut pieces) = mpsc::channel(PIECES_AHEAD_MAX);
    let played = tokio::task::spawn_blocking(move || play(config, &sender));
    let producer = Producer::register(&client, GAME, "demo:events").await?;
    let mut stream = producer.stream(WINDOW).await?;
    let mut batches = Batches { next: 0, waiting: VecDeque::new(), tally: Tally::default(), meter };
    let state = Acknowledged::default();
    let (mut lanes, mut running) = (Vec::new(), JoinSet::new());
    let names: Vec<_> = (0..LANES).map(|number| format!("demo:state:{number}")).collect();
    for producer in try_join_all(names.iter().map(|name| Producer::register(&client, GAME, name))).await? {
        let (sender, changes) = mpsc::channel(LANE_CHANGES_MAX);
        running.spawn(lane(client.clone(), producer, changes, state.clone()));
        lanes.push(sender);
    }
    while let Some(piece) = pieces.recv().await {
        match piece {
            LoadItem::Events(events) => batches.send(&mut stream, events).await?,
            LoadItem::State(change) => {
                let mut hash = DefaultHasher::new();
                change.player_id.hash(&mut hash);
                let lane = usize::try_from(hash.finish() % LANES as u64).unwrap_or(0);
                if lanes[lane].send(change).await.is_err() {
                    // The lane has failed. Joining its task below returns the error.
                    break;
                }
            }
        }
    }
    batches.acknowledged(stream.finish().await?)?;
    drop((lanes, pieces));
    while let Some(ended) = running.join_next().await {
        ended.context("a mutation task failed")??;
    }
    played.await.context("the simulation thread failed")??;
    let (changes, state) = std::mem::take(&mut *state.lock().unwrap_or_else(PoisonError::into_inner));
    Ok(Loaded { events: batches.tally.events(), changes, tally: Some((batches.tally, state)) })
}
