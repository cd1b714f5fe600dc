//! Injects faults in rounds. A round injects one or two faults, heals them, and waits until the cluster has recovered.

mod environment;
mod placement;
mod replacement;
mod tolerance;

use std::{ops::Range, time::Duration};

use anyhow::{Context, Result, ensure};
use galoo_chaos_workloads::{Recorder, Target};
use galoo_proto::admin::StatusResponse;
use galoo_workload::Rng;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Options,
    availability::{ADAPTATION_TIME, Availability},
    fault::{self, Fault, Layer},
    health,
    nodes::Nodes,
    probes::Probes,
    report::seconds,
};

/// The time without faults before each round.
const QUIET: Duration = Duration::from_secs(2);
/// The duration of a kind's first fault. It exceeds the 5 s goal for unavailability, so that a miss shows.
const HOLD_MS_MAX: i64 = 8_000;
/// The shortest duration of a later fault. It is below an election timeout.
const HOLD_MS_MIN: i64 = 500;

/// The record of one round.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Round {
    /// The faults that took effect.
    pub(super) faults: Vec<Fault>,
    pub(super) description: String,
    pub(super) began_ns: u64,
    pub(super) healed_ns: u64,
    /// The longest gap between a probe's writes, from the start of the round until the recovery.
    pub(super) unavailable_ns: u64,
    pub(super) recovered_ns: u64,
}

impl Round {
    /// Returns the time in which the cluster was not healthy. Splits, merges and moves are normal operation.
    pub(super) fn unhealthy_ns(&self) -> Option<Range<u64>> {
        self.faults.iter().any(|fault| fault.layer() != Layer::Placement).then_some(self.began_ns..self.recovered_ns)
    }
}

/// The source of a run's faults.
pub(super) struct Nemesis<'a> {
    pub(super) options: &'a Options,
    pub(super) nodes: &'a Nodes,
    pub(super) target: &'a Target,
    pub(super) recorder: &'a Recorder,
    pub(super) probes: &'a Probes,
    pub(super) availability: &'a Availability,
}

/// One occurrence of a fault. Each of its methods injects a fault, heals it and returns a description.
struct Injection<'a> {
    nodes: &'a Nodes,
    target: &'a Target,
    probes: &'a Probes,
    availability: &'a Availability,
    fault: Fault,
    rng: Rng,
    /// The faulty node, which leads one of the game's shards.
    victim: usize,
    hold: Duration,
    /// The number of earlier faults of this kind in the run.
    occurrence: usize,
}

impl Nemesis<'_> {
    /// Runs rounds until the time is up. Fails if the cluster does not recover from one.
    pub(super) async fn run(&self, rounds: &mut Vec<Round>) -> Result<()> {
        let Options { nemesis, shared, ignore_syncs, .. } = self.options;
        let (mut rng, deadline) = (Rng::new(shared.seed), Instant::now() + shared.time);
        self.recover().await?;
        for node in self.nodes.members().into_iter().filter(|_| *ignore_syncs) {
            self.nodes.set_disk_fault(node, Some("ignore-syncs"))?;
        }
        for occurrence in 0.. {
            let mut schedule = nemesis.schedule(&mut rng);
            schedule.retain(|faults| occurrence == 0 || !faults.contains(&Fault::Upgrade));
            if self.options.hold.is_some_and(|hold| hold > ADAPTATION_TIME) {
                // Two faults together may take a majority.
                schedule = schedule.concat().into_iter().map(|fault| vec![fault]).collect();
            }
            if schedule.is_empty() {
                break;
            }
            for faults in schedule {
                sleep(QUIET).await;
                // An overlapping fault can keep a placement change from starting, so it gets further chances.
                let is_missing = |fault| !rounds.iter().any(|round: &Round| round.faults.contains(fault));
                let must_continue = occurrence < 3 && (rounds.is_empty() || nemesis.required().iter().any(is_missing));
                if self.recorder.is_stopped() || (Instant::now() >= deadline && !must_continue) {
                    return Ok(());
                }
                let round = self.round(&faults, occurrence, &mut rng, rounds).await;
                round.with_context(|| format!("after {}", fault::names(&faults)))?;
            }
        }
        sleep_until(deadline).await;
        Ok(())
    }

    async fn round(&self, faults: &[Fault], occurrence: usize, rng: &mut Rng, rounds: &mut Vec<Round>) -> Result<()> {
        if faults.contains(&Fault::Move) || faults.contains(&Fault::Membership) {
            self.nodes.add_spare().await?;
        }
        let leaders = self.leaders(&health::wait_until_healthy(self.nodes).await?);
        ensure!(!leaders.is_empty(), "the game has no shards");
        let injections = faults.iter().map(|fault| {
            let mut rng = Rng::new(rng.next_u64());
            let hold_ms = if occurrence == 0 { HOLD_MS_MAX } else { rng.within(HOLD_MS_MIN, HOLD_MS_MAX) };
            let hold = self.options.hold.unwrap_or(Duration::from_millis(hold_ms.unsigned_abs()));
            let victim = *rng.pick(&leaders);
            let Self { nodes, target, probes, availability, .. } = *self;
            Injection { nodes, target, probes, availability, fault: *fault, rng, victim, hold, occurrence }.run()
        });
        self.probes.take_longest_gap_ns();
        let began_ns = self.recorder.now_ns();
        let results = futures::future::join_all(injections).await;
        let healed_ns = self.recorder.now_ns();

        let described = faults.iter().zip(&results).filter_map(|(fault, result)| {
            Some((*fault, result.as_ref().map_or_else(|_| Some(format!("{fault} did not complete")), Clone::clone)?))
        });
        let (faults, descriptions): (Vec<_>, Vec<_>) = described.unzip();
        let recovered = match results.into_iter().find_map(Result::err) {
            Some(error) => Err(error),
            None => self.recover().await,
        };
        if !faults.is_empty() {
            let (description, unavailable_ns) = (descriptions.join("; "), self.probes.take_longest_gap_ns());
            eprintln!("{:6.1} s  {description} (longest gap {:.1} s)", seconds(began_ns), seconds(unavailable_ns));
            let recovered_ns = if recovered.is_ok() { self.recorder.now_ns() } else { u64::MAX };
            rounds.push(Round { faults, description, began_ns, healed_ns, unavailable_ns, recovered_ns });
        }
        recovered
    }

    /// Waits until the cluster reports no problem and accepts the writes of all probes.
    async fn recover(&self) -> Result<()> {
        health::wait_until_healthy(self.nodes).await?;
        self.probes.wait_for_writes(self.nodes.recovery).await
    }

    /// Returns the leader of each shard of the game.
    fn leaders(&self, status: &StatusResponse) -> Vec<usize> {
        let index = |id: u64| {
            let address = &status.nodes.iter().find(|node| node.id == id)?.grpc_addr;
            self.nodes.members().into_iter().find(|node| self.nodes.settings(*node).grpc.to_string() == *address)
        };
        status
            .shards
            .iter()
            .filter(|shard| shard.game == self.target.game)
            .filter_map(|shard| index(shard.leader))
            .collect()
    }
}

impl Injection<'_> {
    /// Returns `None` if the fault had no effect.
    async fn run(mut self) -> Result<Option<String>> {
        let description = match self.fault {
            Fault::Kill => self.kill().await?,
            Fault::Pause => self.pause().await?,
            Fault::PowerLoss => self.power_loss().await?,
            Fault::PartitionHalves => self.partition(self.nodes.members().len() / 2, 0).await,
            Fault::PartitionBridge => self.partition((self.nodes.members().len() - 1) / 2, 1).await,
            Fault::PartitionLeader => self.partition(1, 0).await,
            Fault::PartitionOneWay => self.partition_one_way().await,
            Fault::Loss => self.loss().await,
            Fault::Delay => self.delay().await,
            Fault::SlowCatchUp => self.slow_catch_up().await?,
            Fault::ClockJump => self.clock_jump().await?,
            Fault::ClockDrift => self.clock_drift().await?,
            Fault::DiskLow => self.disk_low().await?,
            Fault::DiskFull => self.disk_failure("full", "writes").await?,
            Fault::DiskError => self.disk_failure("error", "syncs").await?,
            Fault::DiskSlow => self.disk_slow().await?,
            Fault::DiskHang => self.disk_hang().await?,
            Fault::BitFlip => self.bit_flip().await?,
            Fault::Wipe => self.wipe().await?,
            Fault::OldCopy => self.old_copy().await?,
            Fault::Membership => self.membership().await?,
            Fault::ZoneLoss => self.zone_loss().await?,
            Fault::ReplaceAndStop => self.replace_and_stop().await?,
            Fault::RollingWipe => self.rolling_wipe().await?,
            Fault::Upgrade => self.upgrade().await?,
            Fault::Split => return Ok(self.storm("split", Self::split).await),
            Fault::Merge => return Ok(self.storm("merged", Self::merge).await),
            Fault::Move => return Ok(self.storm("moved", Self::move_replica).await),
        };
        Ok(Some(description))
    }

    /// Lets the fault of the nodes `faulty` last, and checks the availability if it lasts long enough.
    async fn last(&self, faulty: &[usize]) {
        self.availability.hold(self.nodes, self.target, &self.fault.to_string(), faulty, self.hold).await;
    }

    /// Returns the members other than the victim, in random order.
    fn others(&mut self) -> Vec<usize> {
        fault::shuffled(self.nodes.members().into_iter().filter(|node| *node != self.victim).collect(), &mut self.rng)
    }

    /// Runs a client command of the binary under test, as an operator would.
    async fn command(&self, line: &str, limit: Duration) -> Result<()> {
        let mut command = self.nodes.galoo.command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--addr", &self.nodes.addresses()]);
        let output = galoo_harness::output(command, limit).await?;
        ensure!(output.status.success(), "galoo {line}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}
