//! Decides when a background worker visits each shard: at once after a change, and ever more rarely while it is idle.
//!
//! A shard's pending work depends on its content and on its age. Changes are reported to the [`ChangeTracker`]. Each
//! worker revisits a shard after one eighth of its idle time, which bounds how late age-triggered work runs. If no such
//! work is pending, the worker returns after [`VISIT_INTERVAL_MAX`]. Thousands of idle shards therefore cost almost
//! nothing.
//!
//! Thousands of shards with a trickle of writes are cheap too: shards that only aged or had a [minor
//! change](Change::Minor) are visited round-robin, limited by [`VISITS_PER_SECOND_MAX`].

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_proto::ShardId;

/// A shard is revisited after its idle time divided by this.
const IDLE_TIME_DIVISOR: u32 = 8;
/// Maximum interval between visits to a shard.
const VISIT_INTERVAL_MAX: Duration = Duration::from_secs(15 * 60);

/// Maximum non-urgent visits per second by one worker. Other shards wait: a pass over 10,000 shards takes 80 s plus the
/// working time.
const VISITS_PER_SECOND_MAX: u128 = 128;

/// How urgently a change to a shard needs the workers' attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A small write, the opening of the shard, or a leader change. These can affect thousands of shards at once.
    Minor,
    /// The shard may have pending work.
    Major,
}

/// A node's shards, ordered by their most recent change.
#[derive(Debug, Default)]
pub struct ChangeTracker(Mutex<TrackerState>);

#[derive(Debug, Default)]
struct TrackerState {
    last: u64,
    /// The latest change number at the last call to [`ChangeTracker::since`].
    last_polled: u64,
    /// Maps each shard's latest change number to the shard and the number of its latest major change.
    shards: BTreeMap<u64, (ShardId, u64)>,
    changes: HashMap<ShardId, u64>,
}

impl ChangeTracker {
    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.0.lock().expect("change tracker lock poisoned")
    }

    /// Reports a major change, so that every worker visits the shard in its next round.
    pub fn notify_major_change(&self, shard: ShardId) {
        self.notify_change(shard, Change::Major);
    }

    /// Reports a change to a shard.
    pub fn notify_change(&self, shard: ShardId, change: Change) {
        let mut state = self.lock();
        let before = state.changes.get(&shard).copied();
        if change == Change::Minor && before.is_some_and(|before| before > state.last_polled) {
            // No worker has seen the shard's previous change yet, so all of them will visit it anyway.
            return;
        }
        state.last += 1;
        let last = state.last;
        let last_major = before.and_then(|before| state.shards.remove(&before)).map_or(0, |(_, last_major)| last_major);
        state.changes.insert(shard, last);
        state.shards.insert(last, (shard, if change == Change::Major { last } else { last_major }));
    }

    /// Stops tracking a shard that has left this node.
    pub fn forget(&self, shard: ShardId) {
        let mut state = self.lock();
        if let Some(change) = state.changes.remove(&shard) {
            state.shards.remove(&change);
        }
    }

    /// Returns the shards that changed after change number `change`, and advances `change` to the latest number.
    pub fn since(&self, change: &mut u64) -> Vec<(ShardId, Change)> {
        let mut state = self.lock();
        let how = |last_major: u64| if last_major > *change { Change::Major } else { Change::Minor };
        let shards =
            state.shards.range(*change + 1..).map(|(_, (shard, last_major))| (*shard, how(*last_major))).collect();
        state.last_polled = state.last;
        *change = state.last;
        shards
    }
}

/// One worker's schedule of shard visits.
#[derive(Debug)]
pub struct ShardScheduler {
    changes: Arc<ChangeTracker>,
    /// The latest change number that this worker has seen.
    last_seen: u64,
    /// Minimum interval between visits to an unchanged shard.
    every: Duration,
    due: BTreeSet<(Instant, ShardId)>,
    /// For each shard, the approximate time of its last change and the time of its next visit.
    shards: HashMap<ShardId, (Instant, Instant)>,
}

impl ShardScheduler {
    /// Creates a schedule in which all shards are due.
    pub fn new(changes: Arc<ChangeTracker>, every: Duration) -> Self {
        Self { changes, last_seen: 0, every, due: BTreeSet::new(), shards: HashMap::new() }
    }

    /// Returns the shards to visit now, and schedules their next visits.
    pub fn take_due(&mut self, now: Instant) -> Vec<ShardId> {
        let mut urgent = BTreeSet::new();
        for (shard, change) in self.changes.since(&mut self.last_seen) {
            match self.shards.get_mut(&shard) {
                // The shard is already due and keeps its position in the queue.
                Some((changed, at)) if *at <= now => *changed = now,
                _ => self.put(shard, now, now),
            }
            urgent.extend((change == Change::Major).then_some(shard));
        }
        let visits =
            usize::try_from((self.every.as_millis() * VISITS_PER_SECOND_MAX).div_ceil(1_000)).unwrap_or(usize::MAX);
        let waiting = self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, shard)| shard);
        let waiting = waiting.filter(|shard| !urgent.contains(shard)).take(visits);
        let taken: Vec<_> = waiting.chain(&urgent).copied().collect();
        for shard in &taken {
            let changed = self.shards.get(shard).map_or(now, |(changed, _)| *changed);
            let interval = (now - changed) / IDLE_TIME_DIVISOR;
            self.put(*shard, changed, now + interval.clamp(self.every, VISIT_INTERVAL_MAX));
        }
        taken
    }

    /// Makes a shard with unfinished work due at once, after the shards that are already waiting.
    pub fn reschedule_now(&mut self, shard: ShardId, now: Instant) {
        self.reschedule_after(shard, now, Duration::ZERO);
    }

    /// Makes a shard due after `delay` or [`VISIT_INTERVAL_MAX`], whichever is shorter, unless it changes earlier.
    pub fn reschedule_after(&mut self, shard: ShardId, now: Instant, delay: Duration) {
        if let Some((changed, _)) = self.shards.get(&shard).copied() {
            self.put(shard, changed, now + delay.min(VISIT_INTERVAL_MAX));
        }
    }

    /// Postpones a shard that has no pending or upcoming work until it changes, or for [`VISIT_INTERVAL_MAX`].
    pub fn postpone_until_change(&mut self, shard: ShardId, now: Instant) {
        self.reschedule_after(shard, now, VISIT_INTERVAL_MAX);
    }

    /// Removes a shard that has left this node from the schedule.
    pub fn forget(&mut self, shard: ShardId) {
        if let Some((_, at)) = self.shards.remove(&shard) {
            self.due.remove(&(at, shard));
        }
    }

    fn put(&mut self, shard: ShardId, changed: Instant, at: Instant) {
        if let Some((_, before)) = self.shards.insert(shard, (changed, at)) {
            self.due.remove(&(before, shard));
        }
        self.due.insert((at, shard));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_millis(250);
    const ONE: ShardId = ShardId(1);
    const TWO: ShardId = ShardId(2);

    #[test]
    fn every_worker_sees_every_change() {
        let changes = ChangeTracker::default();
        let since =
            |last_seen: &mut u64| changes.since(last_seen).into_iter().map(|(shard, _)| shard).collect::<Vec<_>>();
        let mut quick = 0;
        let mut slow = 0;
        changes.notify_major_change(ONE);
        changes.notify_major_change(ONE);
        assert_eq!(since(&mut quick), [ONE]);
        changes.notify_major_change(TWO);
        changes.notify_major_change(ONE);
        assert_eq!(since(&mut quick), [TWO, ONE]);
        assert_eq!(since(&mut quick), []);
        // Another worker polled between the changes.
        assert_eq!(since(&mut slow), [TWO, ONE]);
        changes.notify_major_change(ONE);
        assert_eq!((since(&mut slow), since(&mut quick)), (vec![ONE], vec![ONE]));
        changes.notify_major_change(TWO);
        changes.forget(TWO);
        assert_eq!((since(&mut slow), since(&mut 0)), (vec![], vec![ONE]));
    }

    #[test]
    fn visits_to_an_idle_shard_back_off() {
        let changes = Arc::new(ChangeTracker::default());
        let mut scheduler = ShardScheduler::new(changes.clone(), EVERY);
        changes.notify_major_change(ONE);
        let start = Instant::now();
        let visits = |scheduler: &mut ShardScheduler, from: u64, to: u64| {
            let at = |quarter: u64| start + EVERY * u32::try_from(quarter).expect("small");
            (from..to).filter(|quarter| !scheduler.take_due(at(*quarter)).is_empty()).count()
        };
        assert_eq!(visits(&mut scheduler, 0, 8), 8, "two seconds: every time");
        let minute = 240;
        let hour = 240 * 60;
        let day = 240 * 60 * 24;
        assert!((20..40).contains(&visits(&mut scheduler, 8, minute)), "each time an eighth later");
        assert!((30..40).contains(&visits(&mut scheduler, minute, hour)));
        assert!((90..=100).contains(&visits(&mut scheduler, hour, day)), "every quarter of an hour");
        changes.notify_major_change(ONE);
        assert_eq!(visits(&mut scheduler, day, day + 8), 8, "it changed");
    }

    #[test]
    fn minor_changes_are_visited_round_robin_and_a_major_change_at_once() {
        let changes = Arc::new(ChangeTracker::default());
        let mut scheduler = ShardScheduler::new(changes.clone(), EVERY);
        let start = Instant::now();
        let busy = ShardId(320);
        let mut seen = BTreeSet::new();
        for round in 0..10 {
            changes.notify_major_change(busy);
            // Another worker polls in between.
            changes.since(&mut 0);
            (0..=320).for_each(|shard| changes.notify_change(ShardId(shard), Change::Minor));
            let due = scheduler.take_due(start + EVERY * round);
            assert!(due.len() == 33 && due.contains(&busy), "{due:?}");
            seen.extend(due);
        }
        assert_eq!(seen.len(), 321, "none is passed over");
    }

    #[test]
    fn a_postponed_shard_is_due_after_a_change_or_the_maximum_interval() {
        let changes = Arc::new(ChangeTracker::default());
        let mut scheduler = ShardScheduler::new(changes.clone(), EVERY);
        changes.notify_major_change(ONE);
        let now = Instant::now();
        assert_eq!(scheduler.take_due(now), [ONE]);
        scheduler.postpone_until_change(ONE, now);
        assert_eq!(scheduler.take_due(now + VISIT_INTERVAL_MAX - EVERY), []);
        changes.notify_major_change(ONE);
        assert_eq!(scheduler.take_due(now + EVERY), [ONE]);
        scheduler.postpone_until_change(ONE, now + EVERY);
        assert_eq!(scheduler.take_due(now + EVERY + VISIT_INTERVAL_MAX), [ONE]);
    }

    #[test]
    fn a_rescheduled_shard_is_due_at_once() {
        let changes = Arc::new(ChangeTracker::default());
        let mut scheduler = ShardScheduler::new(changes.clone(), EVERY);
        [ONE, TWO].into_iter().for_each(|shard| changes.notify_major_change(shard));
        let now = Instant::now();
        assert_eq!(scheduler.take_due(now), [ONE, TWO]);
        scheduler.reschedule_now(TWO, now);
        assert_eq!(scheduler.take_due(now), [TWO]);
        assert_eq!(scheduler.take_due(now), []);
        scheduler.forget(ONE);
        scheduler.reschedule_now(ONE, now);
        assert_eq!(scheduler.take_due(now + EVERY), [TWO]);
    }
}
