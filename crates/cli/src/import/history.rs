//! Finds the earlier imports of an input, compares each run with them, and records new runs before they are sent.
//!
//! [`galoo_import::manifest`] describes the records and makes the decisions. This module reads and writes the records.

use std::time::Duration;

use futures::future::try_join_all;
use galoo_client::Client;
use galoo_import::{
    identity,
    manifest::{self, Manifest, RunContent, RunRecord},
};
use galoo_proto::ids::producer_group;
use tokio::{sync::mpsc, time::Instant};

use super::{Batch, CONFLICT_CAUSES, HOW_TO_STORE};
use crate::Failure;

/// Maximum number of runs that are recorded together. Their records normally fit in one id.
pub(super) const RECORDED_TOGETHER_MAX: usize = 15;
/// Maximum time that a run waits for later runs to be recorded with.
const RECORD_DELAY: Duration = Duration::from_millis(200);

/// The earlier imports of one input.
pub(super) struct History {
    client: Client,
    game: String,
    /// The source key, which is the id of the main producer.
    pub(super) source: String,
    /// `None` if the source was first imported by a release that stored no records.
    pub(super) manifest: Option<Manifest>,
    /// Whether the input is new, although a file with the same name was imported before.
    pub(super) reuses_name: bool,
    /// Whether the source was first imported under the basic rules.
    pub(super) is_basic: bool,
    /// The group of the most recently read page, and its records.
    page: (String, Vec<RunRecord>),
}

impl History {
    /// Chooses the source to import under. `own_key` is used if the input continues no earlier import. `first` is
    /// the content of the first batch, and `first_basic` its content under the basic rules, if they can read the input.
    pub(super) async fn open(
        client: &Client,
        game: &str,
        own_key: String,
        name: &str,
        prefix: &[u8],
        first: Option<&RunContent>,
        first_basic: Option<&RunContent>,
    ) -> Result<Self, Failure> {
        // A marker is registered before its source, so listing in this order finds the marker of every known source.
        let existing = client.list_producers(game, producer_group(&own_key)).await?;
        let markers = client.list_producers(game, Manifest::of(&own_key).marker_group()).await?;

        let mut earlier =
            if existing.contains(&own_key) { Some(own_key.clone()) } else { identity::choose(&existing, name, prefix) };
        if earlier.is_none() {
            // A repair within the first MiB changes the file's identity, but not its recorded events.
            for key in &existing {
                let manifest = Manifest::of(key);
                let comparable = if markers.contains(&manifest.rules_marker()) { first } else { first_basic };
                if let Some(first) = comparable
                    && manifest.starts_in(&markers, first)
                    && first.continues(&read_page(client, game, &manifest.page(0)).await?)
                {
                    earlier = Some(key.clone());
                    break;
                }
            }
        }

        let is_new = earlier.is_none();
        let source = earlier.unwrap_or(own_key);
        let manifest = Manifest::of(&source);
        if is_new {
            client.register_producer(game, &manifest.rules_marker()).await?;
            client.register_producer(game, &manifest.marker(first)).await?;
        }

        // A source without a rules marker was imported under the basic rules.
        let is_basic = !is_new && !markers.contains(&manifest.rules_marker());
        Ok(Self {
            client: client.clone(),
            game: game.to_owned(),
            source,
            manifest: (is_new || manifest.is_marked(&markers)).then_some(manifest),
            reuses_name: is_new && !existing.is_empty(),
            is_basic,
            page: Default::default(),
        })
    }

    /// Passes the batches from `parsed` on to `recorded`, each after its record is stored and its repairs
    /// are separated. Fails at the first run that differs from an earlier import, after passing on the runs before it.
    pub(super) async fn record(
        mut self,
        mut parsed: mpsc::Receiver<Batch>,
        recorded: mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        while let Some(batch) = parsed.recv().await {
            // Collect several runs for a short time, so that their records are stored together.
            let mut batches = vec![batch];
            let deadline = Instant::now() + RECORD_DELAY;
            while batches.len() < RECORDED_TOGETHER_MAX
                && let Ok(Some(batch)) = tokio::time::timeout_at(deadline, parsed.recv()).await
            {
                batches.push(batch);
            }

            let unchanged = self.record_together(&mut batches).await?;
            let edited = batches.get(unchanged).map(|batch| self.edited(batch));
            for batch in batches.into_iter().take(unchanged) {
                if recorded.send(batch).await.is_err() {
                    return Ok(());
                }
            }
            if let Some(failure) = edited {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Records the batches up to the first one that differs from an earlier import, and returns their number.
    async fn record_together(&mut self, batches: &mut [Batch]) -> Result<usize, Failure> {
        let Some(manifest) = &self.manifest else { return Ok(batches.len()) };
        let (mut records, mut unchanged) = (Vec::new(), 0);
        for batch in batches {
            let group = manifest.page(batch.number);
            if self.page.0 != group {
                let stored = read_page(&self.client, &self.game, &group).await?;
                self.page = (group, stored);
            }
            let Some(plan) = batch.content.plan(&self.page.1) else { break };
            if !plan.repairs.is_empty() {
                let mut events = std::mem::take(&mut batch.events);
                batch.events = plan.main.iter().map(|index| std::mem::take(&mut events[*index])).collect();
                batch.repairs = plan.repairs.iter().map(|index| std::mem::take(&mut events[*index])).collect();
            }
            records.extend(plan.record);
            unchanged += 1;
        }
        let ids = manifest.ids(&records);
        let registrations: Vec<_> = ids.iter().map(|id| self.client.register_producer(&self.game, id)).collect();
        try_join_all(registrations).await?;
        Ok(unchanged)
    }

    fn edited(&self, batch: &Batch) -> Failure {
        let (first, last) = (batch.line_first, batch.line_last);
        Failure::Refused(format!(
            "lines {first} to {last} differ from an earlier import: their batch of {} was already used for different \
             content. {CONFLICT_CAUSES} The valid lines before line {first} are stored, and this import stored nothing \
             from that line on.\n{HOW_TO_STORE}",
            self.source
        ))
    }
}

async fn read_page(client: &Client, game: &str, group: &str) -> Result<Vec<RunRecord>, Failure> {
    let ids = client.list_producers(game, group).await?;
    manifest::records(&ids).map_err(|error| Failure::Refused(error.to_string()))
}
