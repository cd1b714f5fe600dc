//! Compares the checksums of a shard's replicas in the background, and reports divergence (P5, replicas agree).
//!
//! A shard's leader compares its replica with each other voter's. Checksums are comparable only at the same *position*,
//! the number of log entries that the shard has applied. An idle shard has the same position everywhere. For a busy
//! shard, the leader collects views for a moment and offers their positions, and the follower picks one that it
//! reaches. Nothing is proposed, so a hibernating group stays asleep.
//!
//! Only shards that changed since their last comparison are read, at the scrubber's rate. A mismatch is reported only
//! if a second comparison confirms it. Nothing is repaired, because a checksum does not show which replica is right.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_proto::{
    NodeId, ShardId,
    peer::{ChecksumReplicaRequest, ChecksumReplicaResponse, peer_client::PeerClient},
};
use galoo_storage::{scan::Step, shard::Checksum, view::View};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use tracing::{debug, error, info};

use crate::{
    LocalNode, Maintenance, NodeError, blocking,
    runtime::{components, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads, maintenance: Maintenance);

/// Minimum pause before each pass over the changed shards.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// Maximum pause between two passes.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The pause after a pass is this multiple of its duration, so comparisons run for about 2% of the time.
const PAUSE_FACTOR: u32 = 50;
/// While clients write, a checksum pauses for this multiple of its working time.
const BUSY_PAUSE_FACTOR: u32 = 3;
/// Interval between two views of a busy shard.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// Number of views that the leader of a busy shard takes for one offer.
const OFFER_SAMPLES: usize = 50;
/// Number of views that a follower takes before it gives up on an offer.
const FOLLOWER_SAMPLES: usize = 250;
/// Maximum offers per comparison. After that, the shard waits for the next pass.
const OFFERS_MAX: usize = 8;
/// Maximum checksums that a node computes for other nodes at once. A rejected leader retries in its next pass.
const SERVED_MAX: usize = 4;

/// The responses to one `ChecksumReplica` call.
pub(crate) type ChecksumStream = ReceiverStream<Result<ChecksumReplicaResponse, Status>>;

/// The divergence that this node has found, and its limit on checksums for other nodes.
pub(crate) struct Divergence {
    /// The applied index of the latest mismatch, by shard and peer.
    found: Mutex<BTreeMap<(ShardId, NodeId), u64>>,
    serving: Arc<Semaphore>,
}

impl Default for Divergence {
    fn default() -> Self {
        Self { found: Mutex::default(), serving: Arc::new(Semaphore::new(SERVED_MAX)) }
    }
}

impl Divergence {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(ShardId, NodeId), u64>> {
        self.found.lock().expect("divergence lock poisoned")
    }
}

/// Returns the number of log entries that a view's shard has applied, or `None` if one is partly applied.
fn position(view: &View) -> Option<u64> {
    let state = view.state();
    (state.applied_commands == 0).then_some(state.entries_before + state.applied)
}

/// Computes a view's checksum at the scrubber's rate, until the node stops or `is_cancelled` returns true.
async fn checksum(
    local: &LocalNode,
    view: View,
    stopping: watch::Receiver<bool>,
    is_cancelled: impl Fn() -> bool + Send + 'static,
) -> Result<Checksum, NodeError> {
    let rate = local.config().scrub_bytes_per_second;
    let mut worker = ThrottledWorker::new(local.throttle().clone(), BUSY_PAUSE_FACTOR).with_rate(rate);
    let computed = blocking(move || {
        let mut throttle = |bytes: usize| if is_cancelled() { Step::Cancel } else { worker.pause(bytes, &stopping) };
        Checksum::throttled(&view, &mut throttle)
    });
    Ok(computed.await??)
}

/// Compares replicas until `stopped` becomes true. Returns at once if scrubbing is disabled.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    if node.local.config().scrub_bytes_per_second == 0 {
        return;
    }
    let mut comparer =
        Comparer { node, stopping: stopped.clone(), change: 0, pending: BTreeSet::new(), agreed: HashMap::new() };
    let passes = async {
        let mut pause = PAUSE_MIN;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            comparer.pass().await;
            pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    };
    tokio::select! {
        () = passes => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// The result of comparing two replicas at one position.
#[derive(Clone, Copy)]
struct Comparison {
    position: u64,
    own: Checksum,
    agrees: bool,
}

struct Comparer {
    node: Arc<Components>,
    stopping: watch::Receiver<bool>,
    /// The latest change number that `pending` reflects.
    change: u64,
    /// The shards that have changed since they were compared with all their replicas.
    pending: BTreeSet<ShardId>,
    /// The position at which a peer's replica last agreed with this node's.
    agreed: HashMap<(ShardId, NodeId), u64>,
}

impl Comparer {
    /// Compares the changed shards that this node leads, and the replicas that it has reported as diverged.
    async fn pass(&mut self) {
        let node = self.node.clone();
        self.pending.extend(node.local.store().changes.since(&mut self.change).into_iter().map(|(shard, _)| shard));
        let is_shared = |&(shard, peer): &(ShardId, NodeId)| {
            node.local.keyspace(shard).is_some() && node.local.other_replicas(shard).contains(&peer)
        };
        self.agreed.retain(|pair, _| is_shared(pair));
        node.maintenance.divergence.lock().retain(|pair, _| is_shared(pair));
        let mut pairs: BTreeSet<(ShardId, NodeId)> = node.maintenance.divergence.lock().keys().copied().collect();
        // A change of leader counts as a change, so a shard that is dropped here returns when this node leads it.
        for shard in std::mem::take(&mut self.pending).into_iter().filter(|shard| node.local.leads(*shard)) {
            pairs.extend(node.local.other_replicas(shard).into_iter().map(|peer| (shard, peer)));
        }
        let mut previous: Option<(ShardId, Comparison)> = None;
        for (shard, peer) in pairs {
            // A shard without a view has never been written, or has left this node.
            let Ok(now) = node.reads.stale_view(shard).map(|view| position(&view)) else { continue };
            if now.is_some() && now == self.agreed.get(&(shard, peer)).copied() {
                continue;
            }
            let cached = previous.filter(|(of, _)| *of == shard).map(|(_, comparison)| comparison);
            match self.confirmed(shard, peer, cached).await {
                Ok(comparison) => {
                    self.record(shard, peer, comparison);
                    previous = Some((shard, comparison));
                }
                // The peer runs another release or has scrubbing disabled.
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => {
                    debug!(%shard, %peer, reason = status.message(), "replica comparison postponed");
                    self.pending.insert(shard);
                }
            }
        }
        self.publish();
    }

    fn publish(&self) {
        metrics::gauge!("galoo_replicas_diverged").set(self.node.maintenance.divergence.lock().len() as f64);
    }

    fn record(&mut self, shard: ShardId, peer: NodeId, Comparison { position, own, agrees }: Comparison) {
        metrics::counter!("galoo_replica_comparisons_total").increment(1);
        if agrees {
            self.agreed.insert((shard, peer), position);
            if self.node.maintenance.divergence.lock().remove(&(shard, peer)).is_some() {
                info!(%shard, %peer, "replicas agree again");
            }
        } else if self.node.maintenance.divergence.lock().insert((shard, peer), own.applied).is_none() {
            error!(%shard, %peer, applied = own.applied, "replicas have diverged: their checksums differ");
        }
        self.publish();
    }

    /// Compares two replicas, and repeats the comparison from scratch if they differ.
    async fn confirmed(&self, shard: ShardId, peer: NodeId, cached: Option<Comparison>) -> Result<Comparison, Status> {
        let both = async {
            let first = self.compare(shard, peer, cached).await?;
            if first.agrees { Ok(first) } else { self.compare(shard, peer, None).await }
        };
        // Each comparison holds a read snapshot, which expires after `read_age_max`.
        let compared: Result<Result<Comparison, Status>, _> =
            timeout(self.node.local.config().read_age_max * 2, both).await;
        compared.map_err(|_| Status::deadline_exceeded("the comparison outlasted its read snapshots"))?
    }

    /// Compares two replicas once. Reuses this node's checksum from `cached` if the position is the same.
    async fn compare(&self, shard: ShardId, peer: NodeId, cached: Option<Comparison>) -> Result<Comparison, Status> {
        let peer = self.node.local.transport().peer(peer).ok_or_else(|| Status::unavailable("the peer is unknown"))?;
        let mut client = PeerClient::new(peer.channel().map_err(|error| Status::unavailable(error.to_string()))?);
        let incomplete = || Status::unavailable("the peer's response is incomplete");
        for offer in 0..OFFERS_MAX {
            let mut views = self.sample(shard, if offer == 0 { 1 } else { OFFER_SAMPLES }).await?;
            let positions = views.keys().copied().collect();
            let request = ChecksumReplicaRequest { shard: shard.0, positions, version: Checksum::VERSION };
            let mut responses = match client.checksum_replica(peer.request(request)).await {
                Ok(responses) => responses.into_inner(),
                Err(status) if status.code() == Code::Aborted => continue,
                Err(status) => return Err(status),
            };
            let position = responses.message().await?.ok_or_else(incomplete)?.position;
            let view = views.remove(&position).ok_or_else(incomplete)?;
            drop(views);
            let own = match cached.filter(|cached| cached.position == position) {
                Some(cached) => cached.own,
                None => checksum(&self.node.local, view, self.stopping.clone(), || false).await?,
            };
            let theirs = responses.message().await?.ok_or_else(incomplete)?;
            let agrees = (own.events, own.sum) == (theirs.events, theirs.checksum);
            return Ok(Comparison { position, own, agrees });
        }
        Err(Status::aborted("the replicas reached no common position"))
    }

    /// Takes `samples` views of a shard, and returns one for each position.
    async fn sample(&self, shard: ShardId, samples: usize) -> Result<BTreeMap<u64, View>, NodeError> {
        let mut views = BTreeMap::new();
        for sample in 0..samples {
            if sample > 0 {
                sleep(SAMPLE_INTERVAL).await;
            }
            let view = self.node.reads.stale_view(shard)?;
            if let Some(position) = position(&view) {
                views.insert(position, view);
            }
        }
        Ok(views)
    }
}

impl Maintenance {
    /// Describes each pair of replicas that this node has found to differ.
    pub(crate) fn describe_divergence(&self) -> Vec<String> {
        let me = self.local.identity().node();
        let describe = |((shard, peer), applied): (&(ShardId, NodeId), &u64)| {
            format!("{shard} differs between {me} and {peer} at log index {applied}")
        };
        self.divergence.lock().iter().map(describe).collect()
    }

    /// Serves a `ChecksumReplica` call. The computation ends when the caller drops the stream.
    pub(crate) async fn checksum_replica(
        self: &Arc<Self>,
        request: ChecksumReplicaRequest,
        stopping: watch::Receiver<bool>,
    ) -> Result<ChecksumStream, Status> {
        if request.version != Checksum::VERSION || self.local.config().scrub_bytes_per_second == 0 {
            return Err(Status::unimplemented("this node has scrubbing disabled, or another checksum version"));
        }
        let permit = self.divergence.serving.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many checksums are being computed"))?;
        let reached = self.view_at_any(ShardId(request.shard), &request.positions).await?;
        let (position, view) = reached.ok_or_else(|| Status::aborted("the replica is at none of the positions"))?;
        let maintenance = self.clone();
        let (sender, responses) = mpsc::channel(2);
        tokio::spawn(async move {
            // A failed send means that the caller is gone, which also cancels the checksum.
            let _ = sender.send(Ok(ChecksumReplicaResponse { position, events: 0, checksum: 0 })).await;
            let watched = sender.clone();
            let computed = checksum(&maintenance.local, view, stopping, move || watched.is_closed()).await;
            drop(permit);
            let response =
                computed.map(|own| ChecksumReplicaResponse { position, events: own.events, checksum: own.sum });
            let _ = sender.send(response.map_err(Status::from)).await;
        });
        Ok(ReceiverStream::new(responses))
    }

    /// Waits briefly for a local shard to be at one of `positions`, and returns that position and the view.
    async fn view_at_any(&self, shard: ShardId, positions: &[u64]) -> Result<Option<(u64, View)>, NodeError> {
        for _ in 0..FOLLOWER_SAMPLES {
            let view = self.reads.stale_view(shard)?;
            match position(&view) {
                Some(now) if positions.contains(&now) => return Ok(Some((now, view))),
                Some(now) if positions.iter().all(|offered| *offered < now) => break,
                _ => drop(view),
            }
            sleep(SAMPLE_INTERVAL).await;
        }
        Ok(None)
    }
}
