//! Idempotent producers append batches that span shards, while a subscriber keeps resuming `Tail` (P1, P3 and P6).
//!
//! Each player's events are one log, because an event keeps its sequence number but not its shard in a split. The game
//! has a retention period, so a node that trusts a wrong clock loses events.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use anyhow::Result;
use async_trait::async_trait;
use futures::TryStreamExt;
use galoo_checkers::{
    Anomaly,
    history::Operation,
    log::{self, Span},
};
use galoo_client::Client;
use galoo_proto::{
    admin::AlterGameRequest,
    data::{ScanGameRequest, ScanResponse, ShardPosition, TailRequest},
};
use serde_json::json;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    writer::{Writer, event, parse},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "log",
    summary: "Appended events are stored and delivered exactly once, in order",
    requires: Requirement::None,
    stores_events: true,
    clients: 64,
    essential: &["append", "poll", "scan"],
    create: || Box::<Log>::default(),
};

const PLAYERS: u64 = 16;
const RETENTION_MS: u64 = 90 * 86_400_000;
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Log {
    subscriber: Mutex<Reader>,
}

/// The progress of a subscription or a scan.
#[derive(Default)]
pub(crate) struct Reader {
    /// The last delivered sequence number of each shard.
    positions: BTreeMap<u64, u64>,
    /// For each player, the delivered events that are not in the history yet.
    spans: BTreeMap<u64, Span>,
}

impl Reader {
    fn span(&mut self, key: u64) -> &mut Span {
        self.spans.entry(key).or_insert(Span { key, ..Default::default() })
    }

    fn receive(&mut self, page: ScanResponse) {
        self.positions.extend(page.positions.iter().map(|position| (position.shard, position.seq)));
        for stored in page.events {
            self.positions.insert(stored.shard, stored.seq);
            let (key, value) = parse(stored.event);
            self.span(key).entries.push((stored.seq, value));
        }
    }

    /// Removes and returns the delivered events. A complete read also reports the players without events.
    fn take(&mut self, complete: bool) -> Vec<Span> {
        for key in 0..PLAYERS {
            self.span(key).complete = complete;
        }
        let take = |span: &mut Span| {
            let from = span.entries.last().map_or(span.from, |last| last.0 + 1);
            std::mem::replace(span, Span { key: span.key, from, ..Default::default() })
        };
        self.spans.values_mut().filter(|span| complete || !span.entries.is_empty()).map(take).collect()
    }

    /// Resumes the subscription for `period`, or up to the current end without one. After an error, the next call
    /// returns the events that were delivered before it.
    pub(crate) async fn tail(
        &mut self,
        client: &Client,
        game: &str,
        period: Option<Duration>,
    ) -> Result<Vec<Span>, Failure> {
        let after = self.positions.iter().map(|(&shard, &seq)| ShardPosition { shard, seq }).collect();
        let until_now = period.is_none();
        let request = TailRequest { game: game.to_owned(), after, from_start: true, until_now, ..Default::default() };
        let mut pages = pin!(client.tail(request).await?);
        let deadline = Instant::now() + period.unwrap_or(SCAN_TIMEOUT);
        while let Ok(page) = timeout_at(deadline, pages.try_next()).await {
            let Some(page) = page? else { return Ok(self.take(until_now)) };
            self.receive(page);
        }
        if until_now { Err(Failure::Unknown("the tail did not end".to_owned())) } else { Ok(self.take(false)) }
    }
}

async fn produce(target: &Target, process: &mut Process) -> Option<()> {
    let mut writer = Writer::register(target, process).await?;
    let mut values = process.id as u64 * 1_000_000_000..;
    loop {
        let first = process.rng.next_below(PLAYERS);
        let batch: Vec<_> =
            (first..=first + process.rng.next_below(3)).map(|key| key % PLAYERS).zip(&mut values).collect();
        let events = batch.iter().map(|&(key, value)| event(key, value)).collect();
        writer.append(process, "append", json!(batch), events).await?;
    }
}

#[async_trait]
impl Workload for Log {
    async fn setup(&self, target: &Target) -> Result<()> {
        let (name, events_retention_ms) = (target.game.clone(), Some(RETENTION_MS));
        target
            .client(0)
            .await?
            .alter_game(AlterGameRequest { name, events_retention_ms, ..Default::default() })
            .await?;
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id > 0 {
            produce(target, process).await;
            return;
        }
        let mut subscriber = self.subscriber.lock().await;
        while process.proceed().await {
            let node = process.rng.next_below(target.nodes.len() as u64) as usize;
            let period = Some(Duration::from_millis(20 + process.rng.next_below(400)));
            let input = json!({ "after": subscriber.positions });
            let tail = async { subscriber.tail(&target.client(node).await?, &target.game, period).await };
            let _ = process.call("poll", input, tail).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let client = target.client(0).await?;
        let scan = async {
            let request = ScanGameRequest { game: target.game.clone(), ..Default::default() };
            let (mut pages, mut reader) = (pin!(client.scan_game(request).await?), Reader::default());
            while let Some(page) = pages.try_next().await? {
                reader.receive(page);
            }
            Ok(reader.take(true))
        };
        process.call_within(SCAN_TIMEOUT, "scan", (), scan).await.map_err(Failure::into_error)?;
        let mut subscriber = self.subscriber.lock().await;
        let input = json!({ "after": subscriber.positions });
        let rest = subscriber.tail(&client, &target.game, None);
        process.call_within(SCAN_TIMEOUT, "poll", input, rest).await.map(drop).map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        log::check(history)
    }
}
