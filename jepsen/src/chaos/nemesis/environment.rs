//! Temporary faults of processes, links, clocks and disks, after which a node continues with its own data.

use std::time::Duration;

use anyhow::{Result, anyhow};
use galoo_proto::value::{Null, Value, mutation::Change, value::Kind};
use galoo_workload::Rng;
use nix::sys::signal::Signal;
use tokio::time::sleep;

use super::Injection;
use crate::{
    chaos::{
        health::eventually,
        network::{Condition, Link},
        nodes::{DISK_RESERVE_BYTES, name},
        probes,
    },
    disk::Loss,
};

/// The delay of the first slow link, which makes a round trip of 300 ms.
const FIRST_DELAY_MS: u64 = 150;
/// The value that each of the eight probes' players gets while a node is down. Together they outlast a minute of
/// catching up.
const BALLAST_BYTES: usize = 768 << 10;
const CATCH_UP_BYTES_PER_SECOND: u32 = 64 << 10;
/// A node whose disk hangs for about this long may exit.
const HANG_EXIT_AFTER: Duration = Duration::from_secs(40);
const DAY_MS: i64 = 86_400_000;
/// Successive clock jumps: beyond the jump limit, beyond the offset limit, and within both.
const JUMPS_MS: [i64; 8] = [365 * DAY_MS, -1_500, -365 * DAY_MS, 1_500, 10 * DAY_MS, -60_000, 60_000, -DAY_MS];

/// Returns the links in both directions between two sets of nodes.
fn between(left: &[usize], right: &[usize]) -> Vec<Link> {
    left.iter().flat_map(|node| right.iter().flat_map(|other| [(*node, *other), (*other, *node)])).collect()
}

fn names(nodes: &[usize]) -> String {
    nodes.iter().copied().map(name).collect::<Vec<_>>().join(", ")
}

impl Injection<'_> {
    pub(super) async fn kill(&mut self) -> Result<String> {
        self.stagger().await;
        self.nodes.kill(&[self.victim]).await?;
        self.last(&[self.victim]).await;
        self.nodes.start(self.victim).await?;
        Ok(format!("killed {}", name(self.victim)))
    }

    pub(super) async fn pause(&mut self) -> Result<String> {
        self.stagger().await;
        self.nodes.signal(self.victim, Signal::SIGSTOP).await?;
        self.last(&[self.victim]).await;
        self.nodes.signal(self.victim, Signal::SIGCONT).await?;
        Ok(format!("paused {}", name(self.victim)))
    }

    pub(super) async fn power_loss(&mut self) -> Result<String> {
        self.stagger().await;
        let (members, loses_all) = (self.nodes.members(), self.occurrence.is_multiple_of(2));
        self.nodes.kill(&members).await?;
        for node in members {
            let loss = if loses_all { Loss::Unsynced } else { Loss::Some(Rng::new(self.rng.next_u64())) };
            self.nodes.lose_power(node, loss)?;
            self.nodes.start(node).await?;
        }
        Ok(format!("cut the power of all nodes, losing {} unsynced writes", if loses_all { "all" } else { "some" }))
    }

    /// Waits for up to a second, so that the fault can hit an overlapping split, merge or move halfway.
    async fn stagger(&mut self) {
        sleep(Duration::from_millis(self.rng.next_below(1_000))).await;
    }

    /// Separates `size` nodes, including the victim, from the others. `bridges` nodes reach both sides.
    pub(super) async fn partition(&mut self, size: usize, bridges: usize) -> String {
        let nodes = [vec![self.victim], self.others()].concat();
        let (left, right) = (&nodes[..size], &nodes[size + bridges..]);
        let faulty = match (bridges, nodes.len()) {
            (0, count) if 2 * size < count => left.to_vec(),
            // The bridge has a replica of every shard, so it can lead them all and both sides can serve.
            (1, 3) => Vec::new(),
            _ => [left, right].concat(),
        };
        self.impair(between(left, right), Condition::Blocked, &faulty).await;
        format!("separated {} from {}", names(left), names(right))
    }

    pub(super) async fn partition_one_way(&mut self) -> String {
        let (mut links, is_outgoing) = (self.victim_links(), self.rng.percent(50));
        links.retain(|(from, _)| (*from == self.victim) == is_outgoing);
        self.impair(links, Condition::Blocked, &[self.victim]).await;
        format!("blocked the traffic {} {}", if is_outgoing { "from" } else { "to" }, name(self.victim))
    }

    pub(super) async fn loss(&mut self) -> String {
        let links = self.victim_links();
        self.stagger().await;
        self.nodes.network.impair(links, Condition::Lossy);
        // A connection that closes at random fails the write that it carries, so availability is not checked.
        sleep(self.hold).await;
        self.nodes.network.heal();
        format!("made the links of {} lossy", name(self.victim))
    }

    pub(super) async fn delay(&mut self) -> String {
        let (links, delay_ms) = (self.victim_links(), 20 + self.rng.next_below(281));
        let delay = Duration::from_millis(if self.occurrence == 0 { FIRST_DELAY_MS } else { delay_ms });
        self.impair(links, Condition::Delayed(delay), &[self.victim]).await;
        format!("delayed the traffic of {} by {delay:?}", name(self.victim))
    }

    pub(super) async fn slow_catch_up(&mut self) -> Result<String> {
        let (nodes, victim) = (self.nodes, self.victim);
        nodes.kill(&[victim]).await?;
        let client = self.target.client(self.others()[0]).await?;
        let change = async |player: &str, change| {
            let mut request = probes::write(&self.target.game, player);
            (request.mutations[0].qualifier, request.mutations[0].change) = ("ballast".to_owned(), Some(change));
            let write = async || Ok(client.mutate(request.clone()).await?.map(drop));
            eventually("a write of ballast", nodes.recovery, write).await?.map_err(|rejection| anyhow!("{rejection:?}"))
        };
        for player in probes::players() {
            let mut rng = Rng::new(self.rng.next_u64());
            let bytes = (0..BALLAST_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            change(&player, Change::Put(Value { kind: Some(Kind::Bytes(bytes)) })).await?;
        }

        nodes.network.impair(between(&[victim], &nodes.members()), Condition::Throttled(CATCH_UP_BYTES_PER_SECOND));
        nodes.start(victim).await?;
        self.last(&[victim]).await;
        nodes.network.heal();
        for player in probes::players() {
            change(&player, Change::Delete(Null::Null.into())).await?;
        }
        Ok(format!("let {} catch up over slow links", name(victim)))
    }

    fn victim_links(&mut self) -> Vec<Link> {
        between(&[self.victim], &self.others())
    }

    async fn impair(&mut self, links: Vec<Link>, condition: Condition, faulty: &[usize]) {
        self.stagger().await;
        self.nodes.network.impair(links, condition);
        self.last(faulty).await;
        self.nodes.network.heal();
    }

    pub(super) async fn clock_jump(&self) -> Result<String> {
        let offset_ms = JUMPS_MS[self.occurrence % JUMPS_MS.len()];
        self.nodes.set_clock_offset(self.victim, offset_ms)?;
        // libfaketime reads the offset once a second.
        sleep(self.hold + Duration::from_secs(1)).await;
        self.nodes.set_clock_offset(self.victim, 0)?;
        Ok(format!("shifted the clock of {} by {:+} s", name(self.victim), offset_ms as f64 / 1e3))
    }

    pub(super) async fn clock_drift(&mut self) -> Result<String> {
        let step_ms = self.rng.within(100, 900) * self.rng.pick(&[-1, 1]);
        for second in 0..=self.hold.as_secs().cast_signed() {
            self.nodes.set_clock_offset(self.victim, (second + 1) * step_ms)?;
            sleep(Duration::from_secs(1)).await;
        }
        self.nodes.set_clock_offset(self.victim, 0)?;
        Ok(format!("let the clock of {} drift by {step_ms:+} ms per second", name(self.victim)))
    }

    /// The node reads the free space without the C library, so this raises its reserve instead.
    pub(super) async fn disk_low(&self) -> Result<String> {
        let restart = async |reserve_bytes| {
            self.nodes.kill(&[self.victim]).await?;
            self.nodes.set_disk_reserve(self.victim, reserve_bytes)?;
            self.nodes.start(self.victim).await
        };
        restart(1 << 60).await?;
        self.last(&[self.victim]).await;
        restart(DISK_RESERVE_BYTES).await?;
        Ok(format!("left {} with less free space than its reserve", name(self.victim)))
    }

    /// Fails the victim's `calls`, and then restarts it as the operations guide says.
    pub(super) async fn disk_failure(&self, fault: &str, calls: &str) -> Result<String> {
        // Record earlier panics, which this fault does not explain.
        self.nodes.crashes().await;
        self.impair_disk(fault).await?;
        let response = if self.nodes.kill_failing(self.victim).await { "exited" } else { "kept running" };
        self.nodes.start(self.victim).await?;
        Ok(format!("failed the {calls} of {}, which {response}", name(self.victim)))
    }

    pub(super) async fn disk_slow(&mut self) -> Result<String> {
        let delay_ms = self.rng.within(50, 400);
        self.impair_disk(&delay_ms.to_string()).await?;
        Ok(format!("delayed the syncs of {} by {delay_ms} ms", name(self.victim)))
    }

    pub(super) async fn disk_hang(&self) -> Result<String> {
        if self.hold >= HANG_EXIT_AFTER {
            return self.disk_failure("hang", "disk").await;
        }
        self.impair_disk("hang").await?;
        Ok(format!("blocked the disk of {}", name(self.victim)))
    }

    async fn impair_disk(&self, fault: &str) -> Result<()> {
        self.nodes.set_disk_fault(self.victim, Some(fault))?;
        self.last(&[self.victim]).await;
        self.nodes.set_disk_fault(self.victim, None)
    }
}
