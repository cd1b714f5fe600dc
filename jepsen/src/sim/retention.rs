//! Retention while wall clocks [jump](super::clock) by days or years.
//!
//! A client appends current events, which must outlive the run, and backdated events that are about to expire. Shard
//! leaders advance the retention cutoff as the server's compactor does. By true time, no cutoff may be further ahead
//! than [`galoo_cluster::clock`] allows, and every backdated event must expire once the clocks are corrected.

use galoo_cluster::{
    clock::{ClockLimits, EXPIRY_RATE, EXPIRY_SLACK_MS},
    router::Game,
};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc,
    command::{DropEventsBefore, command::Body},
};
use galoo_storage::{compaction, view::View};

use super::{
    Bug, Report, Violation, World,
    node::{EPOCH_MS, SKEW_MS_MAX},
    workload::{Workload, Writer, event_ids, random_event},
};

/// The game's retention. It exceeds the time by which expiry may run ahead within one run.
const RETENTION_MS: u64 = 15 * 60 * 1_000;
/// A backdated event reaches its retention within this time after it is sent.
const REMAINING_MS_MAX: u64 = 5_000;
/// Interval between the compactor's rounds.
const ROUND_MS: u64 = 500;

struct Retention {
    writer: Writer,
    /// The number of events sent, which is also the id of the last one.
    sent: u64,
    /// The ids of the events that were not backdated, in ascending order.
    current: Vec<u64>,
}

pub(super) fn new() -> Box<dyn Workload> {
    Box::new(Retention { writer: Writer::new(0), sent: 0, current: Vec::new() })
}

/// Checks a replica's retention cutoff and latest timestamp against true time.
fn check_times(now: u64, node: u64, view: &View) -> Result<(), Violation> {
    let (shard, true_ms) = (view.shard(), EPOCH_MS + now);
    // Expiry catches up by the monotonic clock, which runs up to 5% fast. Another 5% covers rounding.
    let expiry_ms_max = EPOCH_MS + SKEW_MS_MAX + EXPIRY_SLACK_MS + EXPIRY_RATE * now * 110 / 100;
    let expiry_ms = view.state().events_from_ms.unsigned_abs() + RETENTION_MS;
    if expiry_ms > expiry_ms_max {
        return Err(Violation(format!(
            "P1: {shard} on node {node} expires events {} ms early; the limit is {} ms",
            expiry_ms - true_ms,
            expiry_ms_max - true_ms
        )));
    }
    let (ahead_ms, ahead_ms_max) = (view.hlc().millis().saturating_sub(true_ms), ClockLimits::default().jump_max_ms);
    if ahead_ms > ahead_ms_max {
        return Err(Violation(format!(
            "{shard} on node {node} has a timestamp {ahead_ms} ms ahead of true time; the limit is {ahead_ms_max} ms"
        )));
    }
    Ok(())
}

/// Checks a node's replicas, and proposes the retention that is due in the shards that it leads.
fn expire(world: &mut World, at: usize) -> Result<(), Violation> {
    let (now, node) = (world.now, &mut world.nodes[at]);
    let local = node.local_time(now);
    let expiry_ms = match world.bug {
        Bug::ExpiryByWallClock => Some(local.wall_ms),
        _ => node.cluster_clock().and_then(|clock| clock.expiry_time_ms(local)),
    };
    for view in node.workload_views() {
        check_times(now, node.id, &view)?;
        let shard = GroupId(view.shard().0);
        let Some(expiry_ms) = expiry_ms.filter(|_| node.leads_shard(shard)) else { continue };
        let cutoff = compaction::events_from(RETENTION_MS, &view, Hlc::from_millis(expiry_ms));
        if let Some(time_ms) = cutoff.expect("engine read succeeds") {
            // A lost proposal is repeated in a later round.
            node.propose(now, shard, Body::DropEventsBefore(DropEventsBefore { time_ms }), None);
        }
    }
    Ok(())
}

impl Workload for Retention {
    fn step(&mut self, world: &mut World, game: &Game) -> Result<(), Violation> {
        if !world.faults {
            world.correct_clocks();
        }
        (0..world.nodes.len()).for_each(|at| world.run_clock(at));
        self.writer.poll(world, game)?;
        if world.faults && self.writer.is_idle() {
            self.sent += 1;
            let mut time_ms = EPOCH_MS + world.now;
            if world.rng.one_in(2) {
                self.current.push(self.sent);
            } else {
                time_ms -= RETENTION_MS - world.rng.next_below(REMAINING_MS_MAX);
            }
            self.writer.append(random_event(&mut world.rng, self.sent, time_ms.cast_signed()));
        }
        for at in 0..world.nodes.len() {
            if world.now.is_multiple_of(ROUND_MS) && world.nodes[at].runs(world.now) {
                expire(world, at)?;
            }
        }
        Ok(())
    }

    /// The cluster does not converge unless retention advances past every backdated event.
    fn is_done(&self, world: &World) -> bool {
        let is_current = |id: &u64| self.current.binary_search(id).is_ok();
        self.writer.is_idle() && world.present().all(|node| event_ids(&node.workload_views()).iter().all(is_current))
    }

    fn check(&self, views: &[View], report: &mut Report) -> Result<(), Violation> {
        let (found, expected) = (event_ids(views), &self.current);
        if found != *expected {
            return Err(Violation(format!("P1: retention left the events {found:?}, expected {expected:?}")));
        }
        report.expired = self.sent - found.len() as u64;
        Ok(())
    }
}
