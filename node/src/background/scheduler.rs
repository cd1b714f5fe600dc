//! Which shards whoever works on all of them looks at: one that changed at once, and the others less and less often.
//!
//! What a worker finds to do depends on what was applied to a shard, or made of it, and on its age. A shard that changed is told
//! here, and everybody comes back to it after an eighth of the time that it has been at rest: so much later at most is done what
//! is due at an age. Where a worker waits for no age, it comes back after [`LOOK_EVERY_MAX`]. Thousands of shards that nobody uses
//! cost next to nothing.
//!
//! Nor do thousands that each get a trickle: shards that are only older, or have [changed little](Change::Minor), take turns, at
//! [`LOOKS_PER_SECOND_MAX`].

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_proto::ShardId;

/// A shard is looked at again after its rest divided by this.
const IDLE_TIME_DIVISOR: u32 = 8;
/// A shard is looked at so often, however long it has been at rest.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(15 * 60);

/// Looks of one worker at shards where nothing presses; further ones wait their turn, of 10,000 shards 80 s beside the time that it works.
const LOOKS_PER_SECOND_MAX: u128 = 128;

/// How a shard has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Callers wrote a little to it, it was opened, or has another leader: that happens to thousands at once.
    Minor,
    /// There may be something to do.
    Major,
}

/// The shards of a node in the order in which they changed last.
#[derive(Debug, Default)]
pub struct ChangeTracker(Mutex<TrackerState>);

#[derive(Debug, Default)]
struct TrackerState {
    last: u64,
    /// The last change when somebody last asked.
    asked: u64,
    /// By its last change each shard, with the last one that was notable.
    shards: BTreeMap<u64, (ShardId, u64)>,
    changes: HashMap<ShardId, u64>,
}

impl ChangeTracker {
    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.0.lock().expect("change tracker lock poisoned")
    }

    /// A shard has changed notably, or somebody wants it to be looked at.
    pub fn tell(&self, shard: ShardId) {
        self.notify_change(shard, Change::Major);
    }

    /// A shard has changed so.
    pub fn notify_change(&self, shard: ShardId, change: Change) {
        let mut known = self.lock();
        let before = known.changes.get(&shard).copied();
        if change == Change::Minor && before.is_some_and(|before| before > known.asked) {
            // Whoever asks next learns of it anyway.
            return;
        }
        known.last += 1;
        let last = known.last;
        let notable = before.and_then(|before| known.shards.remove(&before)).map_or(0, |(_, notable)| notable);
        known.changes.insert(shard, last);
        known.shards.insert(last, (shard, if change == Change::Major { last } else { notable }));
    }

    /// A shard is not here any more.
    pub fn forget(&self, shard: ShardId) {
        let mut known = self.lock();
        if let Some(change) = known.changes.remove(&shard) {
            known.shards.remove(&change);
        }
    }

    /// The shards that changed after a change, which becomes the last one.
    pub fn since(&self, change: &mut u64) -> Vec<(ShardId, Change)> {
        let mut known = self.lock();
        let how = |notable: u64| if notable > *change { Change::Major } else { Change::Minor };
        let shards = known.shards.range(*change + 1..).map(|(_, (shard, notable))| (*shard, how(*notable))).collect();
        known.asked = known.last;
        *change = known.last;
        shards
    }
}

/// What one worker looks at, and when.
#[derive(Debug)]
pub struct ShardScheduler {
    changes: Arc<ChangeTracker>,
    /// The last change that it knows of.
    known: u64,
    /// Between two looks at a shard, at least.
    every: Duration,
    due: BTreeSet<(Instant, ShardId)>,
    /// When each shard changed last, about, and when it is due.
    shards: HashMap<ShardId, (Instant, Instant)>,
}

impl ShardScheduler {
    /// Begins with all shards.
    pub fn new(changes: Arc<ChangeTracker>, every: Duration) -> Self {
        Self { changes, known: 0, every, due: BTreeSet::new(), shards: HashMap::new() }
    }

    /// The shards to be looked at now.
    pub fn take_due(&mut self, now: Instant) -> Vec<ShardId> {
        let mut pressing = BTreeSet::new();
        for (shard, change) in self.changes.since(&mut self.known) {
            match self.shards.get_mut(&shard) {
                // It keeps its place among those that wait.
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

    /// Something is left to do for a shard: it is due at once, behind those that wait already.
    pub fn again(&mut self, shard: ShardId, now: Instant) {
        if let Some((changed, _)) = self.shards.get(&shard).copied() {
            self.put(shard, changed, now);
        }
    }

    /// Nothing is left to do for a shard, and its age brings nothing soon.
    pub fn settled(&mut self, shard: ShardId, now: Instant) {
        if let Some((changed, _)) = self.shards.get(&shard).copied() {
            self.put(shard, changed, now + LOOK_EVERY_MAX);
        }
    }

    /// A shard is not here any more.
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
        // Between a change and the next one, somebody else has asked.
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
            // Another worker asks in between.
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
