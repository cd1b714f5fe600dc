//! Measures unavailability with one writer for each eighth of the token ring.
//!
//! A workload's own history would hide the outage of one shard behind the successes on the others. A probe always
//! writes to the same player, and moves to the next node after an error or a timeout, like a client behind a load
//! balancer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use galoo_chaos_workloads::{PROBE_FAMILY, Recorder, Target};
use galoo_proto::{
    Token,
    data::{MutateRequest, data_client::DataClient, mutate_response},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::health::eventually;
use crate::calls;

/// The number of leading token bits that select a probe.
const TOKEN_BITS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns a player of each eighth of the token ring.
pub(super) fn players() -> impl Iterator<Item = String> {
    (0..1 << TOKEN_BITS).map(|part: u64| {
        let mut players = (0..u32::MAX).map(|number| format!("probe-{number}"));
        let player = players.find(|player| Token::of(player).0 >> (u64::BITS - TOKEN_BITS) == part);
        player.expect("tokens are spread over the ring")
    })
}

/// Returns a write that no checker sees.
pub(super) fn write(game: &str, player: &str) -> MutateRequest {
    let mut request = calls::increment(game, player, None);
    request.mutations[0].family = PROBE_FAMILY.to_owned();
    request
}

/// The running probes. Dropping it stops them.
pub(super) struct Probes {
    state: Arc<State>,
    _tasks: JoinSet<()>,
}

struct State {
    target: Arc<Target>,
    recorder: Arc<Recorder>,
    /// The time of each probe's last acknowledged write.
    acknowledged_ns: [AtomicU64; 1 << TOKEN_BITS],
    longest_gap_ns: AtomicU64,
}

impl Probes {
    pub(super) fn start(target: &Arc<Target>, recorder: &Arc<Recorder>) -> Self {
        let (acknowledged_ns, longest_gap_ns) = Default::default();
        let state =
            Arc::new(State { target: target.clone(), recorder: recorder.clone(), acknowledged_ns, longest_gap_ns });
        let tasks = players().enumerate().map(|(probe, player)| state.clone().run(probe, player)).collect();
        Self { state, _tasks: tasks }
    }

    /// Waits until every probe has had a further write acknowledged.
    pub(super) async fn wait_for_writes(&self, limit: Duration) -> Result<()> {
        let since_ns = self.state.recorder.now_ns();
        let written = async || (self.acknowledged_ns() > since_ns).then_some(()).context("a probe cannot write");
        eventually("writes to all shards", limit, written).await
    }

    /// Returns the latest time since which every probe has had a write acknowledged.
    fn acknowledged_ns(&self) -> u64 {
        self.state.acknowledged_ns.iter().map(|time| time.load(Ordering::SeqCst)).min().unwrap_or_default()
    }

    /// Returns the longest time that a probe has waited between acknowledgements since the last call.
    pub(super) fn take_longest_gap_ns(&self) -> u64 {
        let current = self.state.recorder.now_ns().saturating_sub(self.acknowledged_ns());
        self.state.longest_gap_ns.swap(0, Ordering::SeqCst).max(current)
    }
}

impl State {
    async fn run(self: Arc<Self>, probe: usize, player: String) {
        for node in self.target.nodes.iter().cycle().skip(probe) {
            let _failed = self.write_until_error(probe, &player, &node.grpc).await;
            sleep(PAUSE).await;
        }
    }

    async fn write_until_error(&self, probe: usize, player: &str, address: &str) -> Result<()> {
        let request = write(&self.target.game, player);
        let mut node = DataClient::new(timeout(TIMEOUT, self.target.connect(address)).await??.channel()?);
        loop {
            let response = timeout(TIMEOUT, node.mutate(request.clone())).await??.into_inner();
            ensure!(matches!(response.result, Some(mutate_response::Result::Mutated(_))), "rejected");
            let (now_ns, acknowledged_ns) = (self.recorder.now_ns(), &self.acknowledged_ns[probe]);
            self.longest_gap_ns.fetch_max(now_ns - acknowledged_ns.load(Ordering::SeqCst), Ordering::SeqCst);
            acknowledged_ns.store(now_ns, Ordering::SeqCst);
            sleep(PAUSE).await;
        }
    }
}
