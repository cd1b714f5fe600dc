//! The gauges that need file access: disk size, certificate expiry, compaction debt and rollup lag.
//! It also measures the [backlog](crate::runtime::resources::backlog) that slows imports.
//!
//! A shard is read only after it has changed, at the rate that [`ShardScheduler`] allows.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use galoo_proto::{Hlc, RollupId, ShardId, record::Chunk};
use galoo_storage::{
    compaction::{self, Choice},
    rollup::maintain::watermark,
    view::Source,
};
use metrics::gauge;
use tokio::time::sleep;

use super::{Components, INTERVAL};
use crate::{NodeError, blocking, runtime::scheduler::ShardScheduler};

/// The pending background work of one local replica, as of its last change.
struct Backlog {
    game: u64,
    /// The sealed chunks that are not in a segment yet.
    sealed: Vec<Chunk>,
    segments: u64,
    /// Each rollup's name, and the sealed events after its watermark.
    rollups: Vec<(String, u64)>,
}

impl Backlog {
    fn read(node: &Components, shard: ShardId) -> Result<Self, NodeError> {
        let view = node.reads.stale_view(shard)?;
        let open = view.state().open.map(|open| open.id);
        let mut backlog = Self { game: view.state().game, sealed: Vec::new(), segments: 0, rollups: Vec::new() };
        let mut sealed_seq = 0;
        for source in view.sources()? {
            match source {
                Source::Chunk(chunk) if Some(chunk.id) == open => continue,
                Source::Chunk(chunk) => backlog.sealed.push(*chunk),
                Source::Segment(segment) => backlog.segments += u64::from(segment.rows > 0),
            }
            sealed_seq = source.last_seq().0;
        }
        for rollup in view.rollups()?.iter() {
            let events = sealed_seq.saturating_sub(watermark::of(&view, RollupId(rollup.id))?.seq);
            backlog.rollups.push((rollup.name.clone(), events));
        }
        Ok(backlog)
    }
}

struct Sampler {
    scheduler: ShardScheduler,
    shards: HashMap<ShardId, Backlog>,
    /// The game and rollup names of the series that the last round published.
    published: HashSet<(String, String)>,
}

/// Updates the gauges until the future is dropped.
pub(super) async fn run(node: &Arc<Components>) {
    let mut sampler =
        Sampler { scheduler: node.local.new_scheduler(INTERVAL), shards: HashMap::new(), published: HashSet::new() };
    loop {
        let node = node.clone();
        let round = blocking(move || {
            publish_files(&node);
            sampler.refresh(&node);
            sampler.publish(&node);
            sampler
        });
        // The round fails only if the runtime stops, or after a panic that the panic hook has reported.
        let Ok(returned) = round.await else { return std::future::pending().await };
        sampler = returned;
        sleep(INTERVAL).await;
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn publish_files(node: &Components) {
    gauge!("galoo_disk_reserve_bytes").set(node.local.config().disk_reserve_bytes as f64);
    gauge!("galoo_row_files").set(node.local.files().rows().count() as f64);
    gauge!("galoo_row_file_bytes").set(node.local.files().rows().bytes() as f64);
    metrics::counter!("galoo_row_files_corrupt_total").increment(0);
    if let Ok(disk) = rustix::fs::statvfs(&node.local.config().data_dir) {
        gauge!("galoo_disk_size_bytes").set(disk.f_blocks.saturating_mul(disk.f_frsize) as f64);
    }
    if let Some(expiry) = node.local.config().security.certificates().map(|certificates| certificates.expiry()) {
        for (certificate, at_s) in [("node", expiry.node_s), ("ca", expiry.ca_s)] {
            gauge!("galoo_certificate_expiry_timestamp_seconds", "certificate" => certificate).set(at_s as f64);
        }
    }
}

impl Sampler {
    fn refresh(&mut self, node: &Components) {
        for (shard, _) in node.local.take_due_shards(&mut self.scheduler) {
            // A shard that cannot be read stays on the schedule. The workers that need its data report the error.
            if let Ok(backlog) = Backlog::read(node, shard) {
                self.shards.insert(shard, backlog);
                self.scheduler.postpone_until_change(shard, Instant::now());
            }
        }
        let open = node.local.lock_open();
        self.shards.retain(|shard, _| open.contains_key(shard));
    }

    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    fn publish(&mut self, node: &Components) {
        let meta = node.local.meta();
        let now = Hlc::from_millis(node.clock.cluster_time_ms());
        let names: HashMap<u64, &str> = meta.games().map(|game| (game.id, game.name.as_str())).collect();
        let mut debt_bytes = 0;
        let mut overdue_bytes = 0;
        let mut segments = 0;
        let mut lags: HashMap<(&str, &str), u64> = HashMap::new();
        for backlog in self.shards.values() {
            segments += backlog.segments;
            overdue_bytes += compaction::overdue_bytes(&node.local.config().compaction, &backlog.sealed);
            // Chunks that are still too small and too young for a segment are not debt.
            let choices = compaction::choose(&node.local.config().compaction, &Chunk::default(), &backlog.sealed, now);
            if choices.iter().any(|choice| matches!(choice, Choice::Build { .. })) {
                debt_bytes += backlog.sealed.iter().map(|chunk| chunk.bytes).sum::<u64>();
            }
            let Some(game) = names.get(&backlog.game) else { continue };
            for (rollup, events) in &backlog.rollups {
                *lags.entry((*game, rollup.as_str())).or_default() += events;
            }
        }
        gauge!("galoo_compaction_debt_bytes").set(debt_bytes as f64);
        node.local.compaction_backlog().set(overdue_bytes);
        gauge!("galoo_segments").set(segments as f64);

        let set = |game: &str, rollup: &str, value: f64| {
            gauge!("galoo_rollup_lag_events", "game" => game.to_owned(), "rollup" => rollup.to_owned()).set(value);
        };
        let current = lags.keys().map(|(game, rollup)| ((*game).to_owned(), (*rollup).to_owned())).collect();
        self.published.difference(&current).for_each(|(game, rollup)| set(game, rollup, f64::NAN));
        lags.iter().for_each(|((game, rollup), events)| set(game, rollup, *events as f64));
        self.published = current;
    }
}
