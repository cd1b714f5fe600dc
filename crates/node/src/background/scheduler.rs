//! Decides when a background worker visits each shard: at once after a change, and ever more rarely while it is idle.
//!
//! A shard's pending work depends on its content and on its age. Changes are reported to the [`ChangeTracker`]. Each
//! worker revisits a shard after one eighth of its idle time, which bounds how late age-triggered work runs. If no such
//! work is pending, the worker returns after [`LOOK_EVERY_MAX`]. Thousands of idle shards therefore cost almost
//! nothing.
//!
//! Thousands of shards with a trickle of writes are cheap too: shards that only aged or had a [minor
//! change](Change::Minor) are visited round-robin, limited by [`LOOKS_PER_SECOND_MAX`].

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_proto::ShardId;

/// A shard is revisited after its idle time divided by this.
const IDLE_TIME_DIVISOR: u32 = 8;
/// Maximum interval between visits to a shard.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(15 * 60);

/// Maximum non-urgent visits per second by one worker. Other shards wait: a pass over 10,000 shards takes 80 s plus the
/// working time.
const LOOKS_PER_SECOND_MAX: u128 = 128;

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
    asked: u64,
    /// Maps each shard's latest change number to the shard and the number of its latest major change.
    shards: BTreeMap<u64, (ShardId, u64)>,
    changes: HashMap<ShardId, u64>,
}

impl ChangeTracker {
    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.0.lock().expect("change tracker lock poisoned")
    }

    /// Reports a major change, so that every worker visits the shard in its next round.
    pub fn tell(&self, shard: ShardId) {
        self.notify_change(shard, Change::Major);
    }

    /// Reports a change to a shard.
    pub fn notify_change(&self, shard: ShardId, change: Change) {
        let mut known = self.lock();
        let before = known.changes.get(&shard).copied();
        if change == Change::Minor && before.is_some_and(|before| before > known.asked) {
            // No worker has seen the shard's previous change yet, so all of them will visit it anyway.
            return;
        }
        known.last += 1;
        let last = known.last;
        let notable = before.and_then(|before| known.shards.remove(&before)).map_or(0, |(_, notable)| notable);
        known.changes.insert(shard, last);
        known.shards.insert(last, (shard, if change == Change::Major { last } else { notable }));
    }

    /// Stops tracking a shard that has left this node.
    pub fn forget(&self, shard: ShardId) {
        let mut known = self.lock();
        if let Some(change) = known.changes.remove(&shard) {
            known.shards.remove(&change);
        }
    }

    /// Returns the shards that changed after change number `change`, and advances `change` to the latest number.
    pub fn since(&self, change: &mut u64) -> Vec<(ShardId, Change)> {
        let mut known = self.lock();
        let how = |notable: u64| if notable > *change { Change::Major } else { Change::Minor };
        let shards = known.shards.range(*change + 1..).map(|(_, (shard, notable))| (*shard, how(*notable))).collect();
        known.asked = known.last;
        *change = known.last;
        shards
    }
}

/// One worker's schedule of shard visits.
#[derive(Debug)]
pub struct ShardScheduler {
    changes: Arc<ChangeTracker>,
    /// The latest change number that this worker has seen.
    known: u64,
    /// Minimum interval between visits to an unchanged shard.
    every: Duration,
    due: BTreeSet<(Instant, ShardId)>,
    /// For each shard, the approximate time of its last change and the time of its next visit.
    shards: HashMap<ShardId, (Instant, Instant)>,
}

impl ShardScheduler {
    /// Creates a schedule in which all shards are due.
    pub fn new(changes: Arc<ChangeTracker>, every: Duration) -> Self {
        Self { changes, known: 0, every, due: BTreeSet::new(), shards: HashMap::new() }
    }

    /// Returns the shards to visit now, and schedules their next visits.
    pub fn take_due(&mut self, now: Instant) -> Vec<ShardId> {
        let mut pressing = BTreeSet::new();
        for (shard, change) in self.changes.since(&mut self.known) {
            match self.shards.get_mut(&shard) {
                // The shard is already due and keeps its position in the queue.
                Some((changed, at)) if *at <= now => *changed = now,
                _ => self.put(shard, now, now),
            }
            pressing.extend((change == Change::Major).then_some(shard));
        }
        let looks =
            usize::try_from((self.every.as_millis() * LOOKS_PER_SECOND_MAX).div_ceil(1_000)).unwrap_or(usize::MAX);
        let waiting = self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, shard)| shard);
        let waiting = waiting.filter(|shard| !pressing.contains(shard)).take(looks);
        let taken: Vec<_> = waiting.chain(&pressing).copied().collect();
        for shard in &taken {
            let changed = self.shards.get(shard).map_or(now, |(changed, _)| *changed);
            let rest = (now - changed) / IDLE_TIME_DIVISOR;
            self.put(*shard, changed, now + rest.clamp(self.every, LOOK_EVERY_MAX));
        }
        taken
    }

    /// Makes a shard with unfinished work due at once, after the shards that are already waiting.
    pub fn again(&mut self, shard: ShardId, now: Instant) {
        if let Some((changed, _)) = self.shards.get(&shard).copied() {
            self.put(shard, changed, now);
        }
    }

    /// Postpones a shard that has no pending or upcoming work until it changes, or for [`LOOK_EVERY_MAX`].
    pub fn settled(&mut self, shard: ShardId, now: Instant) {
        if let Some((changed, _)) = self.shards.get(&shard).copied() {
            self.put(shard, changed, now + LOOK_EVERY_MAX);
        }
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
    fn everybody_learns_of_every_change() {
        let changes = ChangeTracker::default();
        let since = |known: &mut u64| changes.since(known).into_iter().map(|(shard, _)| shard).collect::<Vec<_>>();
        let (mut quick, mut slow) = (0, 0);
        changes.tell(ONE);
        changes.tell(ONE);
        assert_eq!(since(&mut quick), [ONE]);
        changes.tell(TWO);
        changes.tell(ONE);
        assert_eq!(since(&mut quick), [TWO, ONE]);
        assert_eq!(since(&mut quick), []);
        // Another worker polled between the changes.
        assert_eq!(since(&mut slow), [TWO, ONE]);
        changes.tell(ONE);
        assert_eq!((since(&mut slow), since(&mut quick)), (vec![ONE], vec![ONE]));
        changes.tell(TWO);
        changes.forget(TWO);
        assert_eq!((since(&mut slow), since(&mut 0)), (vec![], vec![ONE]));
    }

    #[test]
    fn a_shard_at_rest_is_looked_at_less_and_less() {
        let changes = Arc::new(ChangeTracker::default());
        let mut rounds = ShardScheduler::new(changes.clone(), EVERY);
        changes.tell(ONE);
        let start = Instant::now();
        let looks = |rounds: &mut ShardScheduler, from: u64, to: u64| {
            let at = |quarter: u64| start + EVERY * u32::try_from(quarter).expect("small");
            (from..to).filter(|quarter| !rounds.take_due(at(*quarter)).is_empty()).count()
        };
        assert_eq!(looks(&mut rounds, 0, 8), 8, "two seconds: every time");
        let (minute, hour, day) = (240, 240 * 60, 240 * 60 * 24);
        assert!((20..40).contains(&looks(&mut rounds, 8, minute)), "each time an eighth later");
        assert!((30..40).contains(&looks(&mut rounds, minute, hour)));
        assert!((90..=100).contains(&looks(&mut rounds, hour, day)), "every quarter of an hour");
        changes.tell(ONE);
        assert_eq!(looks(&mut rounds, day, day + 8), 8, "it changed");
    }

    #[test]
    fn shards_with_a_trickle_take_turns_and_a_notable_change_does_not_wait() {
        let changes = Arc::new(ChangeTracker::default());
        let mut rounds = ShardScheduler::new(changes.clone(), EVERY);
        let (start, busy, mut seen) = (Instant::now(), ShardId(320), BTreeSet::new());
        for round in 0..10 {
            changes.tell(busy);
            // Another worker polls in between.
            changes.since(&mut 0);
            (0..=320).for_each(|shard| changes.notify_change(ShardId(shard), Change::Minor));
            let due = rounds.take_due(start + EVERY * round);
            assert!(due.len() == 33 && due.contains(&busy), "{due:?}");
            seen.extend(due);
        }
        assert_eq!(seen.len(), 321, "none is passed over");
    }

    #[test]
    fn what_is_settled_waits_for_a_change() {
        let changes = Arc::new(ChangeTracker::default());
        let mut rounds = ShardScheduler::new(changes.clone(), EVERY);
        changes.tell(ONE);
        let now = Instant::now();
        assert_eq!(rounds.take_due(now), [ONE]);
        rounds.settled(ONE, now);
        assert_eq!(rounds.take_due(now + LOOK_EVERY_MAX - EVERY), []);
        changes.tell(ONE);
        assert_eq!(rounds.take_due(now + EVERY), [ONE]);
        rounds.settled(ONE, now + EVERY);
        assert_eq!(rounds.take_due(now + EVERY + LOOK_EVERY_MAX), [ONE]);
    }

    #[test]
    fn what_is_left_to_do_is_due_in_the_next_round() {
        let changes = Arc::new(ChangeTracker::default());
        let mut rounds = ShardScheduler::new(changes.clone(), EVERY);
        [ONE, TWO].into_iter().for_each(|shard| changes.tell(shard));
        let now = Instant::now();
        assert_eq!(rounds.take_due(now), [ONE, TWO]);
        rounds.again(TWO, now);
        assert_eq!(rounds.take_due(now), [TWO]);
        assert_eq!(rounds.take_due(now), []);
        rounds.forget(ONE);
        rounds.again(ONE, now);
        assert_eq!(rounds.take_due(now + EVERY), [TWO]);
    }
}
